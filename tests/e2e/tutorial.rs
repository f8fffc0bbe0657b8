//! Pastes the commands of docs/TUTORIAL.md without a pause, and compares their output with the page.

use std::process::Command;

use crate::harness::lab::{Lab, programs_dir, text};
use crate::harness::machine;

const PAGE: &str = include_str!("../../docs/TUTORIAL.md");
const LAB_DIRECTORY: &str = "/run/vip-lab/vip";

/// Returns each command of the page, with the lines that follow it.
fn commands() -> Vec<(&'static str, Vec<&'static str>)> {
    let blocks = PAGE.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let mut commands = Vec::new();
    for line in blocks.flat_map(str::lines) {
        match line.strip_prefix("$ ") {
            Some(command) => commands.push((command, Vec::new())),
            None => commands.last_mut().unwrap().1.push(line),
        }
    }
    commands
}

/// Removes what differs from run to run: numbers other than 0, checksums, bars, the columns' widths, and the choice of az-b or
/// az-c.
fn normalize(line: &str) -> String {
    let word = |word: &str| match word {
        _ if word != "0" && word.starts_with(|c: char| c.is_ascii_digit()) => "N".to_owned(),
        _ if word.len() == 8 && word.chars().all(|c| c.is_ascii_hexdigit()) => "N".to_owned(),
        _ => word.replace("az-c", "az-b"),
    };
    line.replace(['█', '▏'], "").split_whitespace().map(word).collect::<Vec<_>>().join(" ")
}

/// Returns true if the output matches the page. `...` stands for any lines, or for the rest of one.
fn matches_page(shown: &[&str], printed: &[String]) -> bool {
    match (shown, printed) {
        (["...", rest @ ..], _) => (0..=printed.len()).any(|skipped| matches_page(rest, &printed[skipped..])),
        ([line, rest @ ..], [first, more @ ..]) => {
            let line = normalize(line);
            line.strip_suffix("...").map_or(line == *first, |start| first.starts_with(start))
                && matches_page(rest, more)
        }
        _ => shown.is_empty() && printed.is_empty(),
    }
}

#[test]
#[ignore = "release: it needs the whole machine"]
fn the_tutorial_matches_the_real_output() {
    machine::whole("the page has the default timings, and expects no other election");
    assert!(PAGE.contains(env!("CARGO_PKG_VERSION")), "the page shows another version");
    let mut commands = commands().into_iter();
    assert_eq!(commands.next().unwrap().0, "vip-lab up >/dev/null");
    let lab = Lab::up_with_timings("tutorial", &[]);
    let dir = lab.dir.display().to_string();
    let mut exports = format!("PATH={}:$PATH", programs_dir().display());
    for (command, shown) in commands {
        let own = format!("vip-lab --name {} --dir {dir} ", lab.name);
        let command = command.replace(LAB_DIRECTORY, &dir).replace("vip-lab ", &own);
        if command.starts_with("export ") {
            exports += &format!("; {command}");
            continue;
        }
        let script = format!("exec 2>&1; {exports}; timeout 90 {command}");
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        let printed = text(&output.stdout);
        // The exit code of `status` tells the cluster's state.
        assert!(output.status.success() || command == "vipctl status", "{command}: {printed}");
        let lines: Vec<_> = printed.replace(&dir, LAB_DIRECTORY).lines().map(normalize).collect();
        assert!(matches_page(&shown, &lines), "{command} printed:\n{printed}");
    }
}
