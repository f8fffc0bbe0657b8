//! The report of `vipctl import`: the files written, the input that was not converted, and the checks to install.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;
use vipctl_common::render::{TextStyle, clean, tone};

use crate::account::UnconvertedInput;
use crate::checks::ImportedExternalCheck;
use crate::groups::ImportedCluster;
use crate::page::MARK;

#[derive(Serialize)]
pub(crate) struct ImportOutput {
    files: Vec<WrittenConfigOutput>,
    left_out: Vec<UnconvertedOutput>,
    checks: Vec<ExternalCheckOutput>,
}

#[derive(Serialize)]
struct WrittenConfigOutput {
    path: String,
    group: String,
    /// The instance or sync group in keepalived's configuration.
    from: String,
    /// The numbers of the lines where the user has to fill in a value.
    fill_in: Vec<usize>,
    /// What the user still has to do before the cluster can use its Elastic IPs.
    needs: Vec<String>,
}

#[derive(Serialize)]
struct UnconvertedOutput {
    file: String,
    line: usize,
    last_line: usize,
    what: String,
    why: String,
}

impl From<UnconvertedInput> for UnconvertedOutput {
    fn from(input: UnconvertedInput) -> Self {
        let UnconvertedInput { at, last_line, what, why } = input;
        Self { file: at.file.to_string(), line: at.line, last_line, what, why }
    }
}

/// An external check that the user has to install.
#[derive(Serialize)]
struct ExternalCheckOutput {
    name: String,
    group: String,
    path: String,
    script: String,
    unit: String,
    /// A systemd drop-in that points the check's unit at `vipd@GROUP`. Set only if the host has several groups.
    drop_in: Option<String>,
}

impl ImportOutput {
    pub(crate) fn new(left_out: Vec<UnconvertedInput>) -> Self {
        Self {
            files: Vec::new(),
            left_out: left_out.into_iter().map(UnconvertedOutput::from).collect(),
            checks: Vec::new(),
        }
    }

    /// Adds `group` to the report. `path` and `text` are the location and contents of its `vipd.toml`.
    pub(crate) fn add(&mut self, group: &ImportedCluster, path: &Path, text: &str) {
        let marked = (1..).zip(text.lines()).skip(1).filter(|(_, line)| line.contains(MARK));
        self.files.push(WrittenConfigOutput {
            path: path.display().to_string(),
            group: group.name.clone(),
            from: group.origin.clone(),
            fill_in: marked.map(|(number, _)| number).collect(),
            needs: needs(group),
        });
        let drop_in = group.layout.is_named.then(|| {
            let name = &group.name;
            let endpoint = format!("VIPCTL_ENDPOINTS=unix:/run/vipd-{name}/admin.sock");
            format!("[Unit]\nBefore=vipd@{name}.service\n[Service]\nEnvironment={endpoint}\n")
        });
        self.checks.extend(group.health.external.iter().map(
            |check @ ImportedExternalCheck { name, .. }| ExternalCheckOutput {
                name: name.clone(),
                group: group.name.clone(),
                path: format!("/etc/vipd/checks/{name}"),
                script: script(check),
                unit: format!("vipd-check@{name}"),
                drop_in: drop_in.clone(),
            },
        ));
    }

    pub(crate) fn in_words(&self) -> String {
        let mut page = String::new();
        for file in &self.files {
            let lines = file.fill_in.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            let path = tone(TextStyle::Bold, &file.path);
            page.push_str(&format!("{path}  from {}; fill in lines {lines}\n", clean(&file.from)));
        }
        for file in self.files.iter().filter(|file| !file.needs.is_empty()) {
            page.push_str(&format!(
                "\nThe Elastic IPs of {} still need (docs/MIGRATION.md#with-an-elastic-ip):\n\n",
                file.group
            ));
            page.extend(file.needs.iter().map(|need| format!("  - {need}\n")));
        }
        if !self.left_out.is_empty() {
            page.push_str("\nNot taken over:\n");
        }
        for (why, entries) in grouped(&self.left_out, |entry| &entry.why) {
            page.push('\n');
            for (what, entries) in grouped(entries, |entry| &entry.what) {
                page.push_str(&format!(
                    "  {}  {}\n",
                    tone(TextStyle::Bold, what),
                    tone(TextStyle::Dim, &places(&entries))
                ));
            }
            page.push_str(&format!("    {}\n", clean(why)));
        }
        if !self.checks.is_empty() {
            page.push_str("\nInstall these checks as root, on every host that runs HAProxy:\n");
        }
        for ExternalCheckOutput { path, script, unit, drop_in, .. } in &self.checks {
            page.push('\n');
            page.push_str(&install(path, "755", script));
            if let Some(drop_in) = drop_in {
                page.push_str(&install(
                    &format!("/etc/systemd/system/{unit}.service.d/group.conf"),
                    "644",
                    drop_in,
                ));
            }
            page.push_str(&format!("systemctl enable --now {unit}\n"));
        }
        page
    }
}

fn needs(group: &ImportedCluster) -> Vec<String> {
    let count = group.elastic_ips.len();
    if count == 0 {
        return Vec::new();
    }
    let mut needs = vec![
        format!(
            "a secondary address for each Elastic IP on every host with HAProxy: aws ec2 assign-private-ip-addresses \
             --network-interface-id ENI --secondary-private-ip-address-count {count}"
        ),
        "a path to EC2 that does not depend on an Elastic IP, such as a VPC endpoint".to_owned(),
        "the permissions that vipctl iam-policy prints".to_owned(),
    ];
    if group.hosts.all.len() < 3 {
        needs.push(
            "a third member, if there are only two hosts. A witness only votes: write witness = true"
                .to_owned(),
        );
    }
    if group.failback {
        needs.push(
            "a decision on policy.failback: each return resets the open connections, and false avoids that"
                .to_owned(),
        );
    }
    needs
}

fn script(ImportedExternalCheck { command, obstacle, .. }: &ImportedExternalCheck) -> String {
    let mark = obstacle.as_ref().map_or_default(|obstacle| format!("# FILL IN: {obstacle}\n"));
    // Start the shell through `env`. With `#!/bin/sh` the process would be named after the check, so a `pgrep` in the
    // script might match the script itself.
    format!("#!/usr/bin/env sh\n{mark}{command}\n")
}

/// Returns the command that creates a file. The command is not indented, because an indented `EOF` would not end the
/// here-document.
fn install(path: &str, mode: &str, text: &str) -> String {
    format!("install -D -m {mode} /dev/stdin {path} <<'EOF'\n{text}EOF\n")
}

/// Groups `entries` by `key`. The groups are in order of first appearance.
fn grouped<'a>(
    entries: impl IntoIterator<Item = &'a UnconvertedOutput>,
    key: fn(&UnconvertedOutput) -> &String,
) -> Vec<(&'a str, Vec<&'a UnconvertedOutput>)> {
    let mut groups: Vec<(&str, Vec<&UnconvertedOutput>)> = Vec::new();
    let mut positions = BTreeMap::new();
    for entry in entries {
        let position = *positions.entry(key(entry)).or_insert(groups.len());
        match groups.get_mut(position) {
            Some((_, group)) => group.push(entry),
            None => groups.push((key(entry), vec![entry])),
        }
    }
    groups
}

/// Formats the entries' source locations, for example `keepalived.conf:12, 30-34`.
fn places(entries: &[&UnconvertedOutput]) -> String {
    let mut previous = "";
    let places = entries.iter().map(|UnconvertedOutput { file, line, last_line, .. }| {
        let lines = if last_line == line { line.to_string() } else { format!("{line}-{last_line}") };
        if std::mem::replace(&mut previous, file) == file { lines } else { format!("{file}:{lines}") }
    });
    places.collect::<Vec<_>>().join(", ")
}
