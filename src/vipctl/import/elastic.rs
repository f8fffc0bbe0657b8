//! Finds the Elastic IPs that a cluster's notify scripts associate, for `vip.elastic_ips`.
//!
//! The search resolves shell variables without executing the script. If a variable is assigned in several places, all
//! of its values are considered.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use vipctl_common::keepalived::split_command;
use vipd_model::AllocationId;

use crate::blocks::KeepalivedStatement;
use crate::effects::{ScannedScripts, addresses_in, words_of};

/// The keywords of the scripts that run on a transition to MASTER. Other scripts are ignored: if they associate an
/// Elastic IP, it is not the service's address.
const KEYWORDS: [&str; 2] = ["notify", "notify_master"];

/// The maximum number of `AssociateAddress` calls to analyse per command. A cluster has far fewer Elastic IPs.
const CALLS_MAX: usize = 64;

/// How a script identifies an Elastic IP.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum ElasticIpReference {
    Allocation(AllocationId),
    Public(Ipv4Addr),
    /// The script determines the address at run time.
    Unknown,
}

/// What a cluster's notify scripts do with Elastic IPs.
#[derive(Default)]
pub(crate) struct ScriptElasticIpUsage {
    pub ips: Vec<ElasticIpReference>,
    /// The ids of the notify statements whose scripts associate an Elastic IP.
    lines: Vec<usize>,
    changes_routes: bool,
    moves_private_address: bool,
}

impl ScriptElasticIpUsage {
    pub(crate) fn find(blocks: &[&KeepalivedStatement]) -> Self {
        let mut found = Self::default();
        // If a block has several scripts for the same event, use only the first, as keepalived does.
        let lines =
            blocks.iter().flat_map(|block| KEYWORDS.map(|keyword| block.all(&[keyword]).first().copied()));
        for line in lines.flatten() {
            let scripts = ScannedScripts::read(line, &split_command(line.word(1)).unwrap_or_default());
            found.changes_routes |= scripts.changes_routes();
            found.moves_private_address |= scripts.moves_private_address();
            for ip in associated(&scripts.text().replace("\\\n", " "), line.word(1)) {
                found.lines.push(line.id);
                if !found.ips.contains(&ip) {
                    found.ips.push(ip);
                }
            }
        }
        found
    }

    pub(crate) fn comes_from(&self, line: &KeepalivedStatement) -> bool {
        self.lines.contains(&line.id)
    }

    /// Returns true if the scripts move the VIPs as private addresses instead of changing routes.
    pub(crate) fn assigns_vips(&self) -> bool {
        self.moves_private_address && !self.changes_routes
    }

    /// Returns true if `address` is a dummy VIP, configured only because VRRP requires one. This applies only to groups
    /// whose scripts move an Elastic IP. In such a cluster, no packet reaches `address` unless a script also changes
    /// routes.
    pub(crate) fn is_placeholder(&self, address: IpAddr) -> bool {
        let is_public_ip = |ip: &ElasticIpReference| matches!(ip, ElasticIpReference::Public(ip) if IpAddr::V4(*ip) == address);
        !self.ips.is_empty() && (!self.changes_routes || self.ips.iter().any(is_public_ip))
    }
}

/// Returns the Elastic IPs that the script `text` associates. `arguments` supplies the values of `$1`, `$2` and so on.
fn associated(text: &str, arguments: &str) -> Vec<ElasticIpReference> {
    let lines = text.lines().map(|line| line.split(" #").next().unwrap_or(line));
    let commands: Vec<&str> =
        lines.flat_map(|line| line.split([';', '&'])).flat_map(|part| part.split("||")).collect();
    let variables = ShellVariables::of(&commands, arguments);
    let all_ids = allocations(&commands.join("\n"));
    let mut found = Vec::new();
    for operand in commands.iter().filter_map(|command| operand(command)).take(CALLS_MAX) {
        let values = variables.expand(&operand);
        // As a last resort, use every allocation id in the text. Variable expansion misses ids in a multi-line list, or
        // in a program that is not a shell script.
        let candidates = [allocations(&values), public_ips(&values), all_ids.clone()];
        found.extend(
            candidates.into_iter().find(|ips| !ips.is_empty()).unwrap_or(vec![ElasticIpReference::Unknown]),
        );
    }
    found
}

/// Returns the part of `command` that identifies the Elastic IP, or `None` if `command` does not call
/// `AssociateAddress`.
fn operand(command: &str) -> Option<String> {
    let words: Vec<&str> = command.split_whitespace().collect();
    if words.iter().take(2).any(|word| ["echo", "printf", "logger"].contains(word)) {
        return None;
    }
    let at = words.iter().position(|word| {
        let is_method = word.contains(".associate_address(") || word.contains(".associateAddress(");
        is_method || *word == "associate-address" || word.ends_with("ec2-associate-address")
    })?;
    let (before, call) = words.split_at(at);
    let is_quoted = before.concat().matches(['"', '\'']).count() % 2 == 1;
    let is_message = is_quoted && call.first() == Some(&"associate-address") && !before.contains(&"ec2");
    if is_message {
        return None;
    }
    let parts = call.iter().flat_map(|word| word.splitn(2, '='));
    let value = parts.skip_while(|part| !["--allocation-id", "-a", "--public-ip"].contains(part)).nth(1);
    Some(value.map_or_else(|| call.join(" "), str::to_owned))
}

fn allocations(text: &str) -> Vec<ElasticIpReference> {
    // Strip leading hyphens, so that an id is also found in a shell default of the form `${NAME:-VALUE}`.
    let ids = words_of(text, "-").filter_map(|word| word.trim_start_matches('-').parse().ok());
    ids.collect::<BTreeSet<_>>().into_iter().map(ElasticIpReference::Allocation).collect()
}

fn public_ips(text: &str) -> Vec<ElasticIpReference> {
    let public = addresses_in(text).into_iter().filter_map(|ip| match ip {
        IpAddr::V4(ip) if !is_local(ip) => Some(ElasticIpReference::Public(ip)),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    });
    public.collect()
}

fn is_local(ip: Ipv4Addr) -> bool {
    ip.is_private() || ip.is_link_local() || ip.is_loopback() || ip.is_unspecified()
}

/// All values that a script assigns to each shell variable.
struct ShellVariables<'a> {
    values: BTreeMap<&'a str, Vec<&'a str>>,
    arguments: &'a str,
}

impl<'a> ShellVariables<'a> {
    fn of(commands: &[&'a str], arguments: &'a str) -> Self {
        let mut values = BTreeMap::<_, Vec<_>>::new();
        for command in commands {
            let in_loop = command.trim_start().strip_prefix("for ").and_then(|rest| rest.split_once(" in "));
            if let Some((left, value)) = in_loop.or_else(|| command.split_once('='))
                && let Some(name) = words_of(left, "_").last()
            {
                values.entry(name).or_default().push(value);
            }
        }
        Self { values, arguments }
    }

    /// Returns `text`, followed by the values of all variables that it references directly or indirectly.
    fn expand(&self, text: &str) -> String {
        let mut expanded = Vec::new();
        let mut waiting = vec![text];
        let mut seen = BTreeSet::new();
        while let Some(text) = waiting.pop() {
            expanded.push(text);
            let names = text.split('$').skip(1).filter_map(|rest| {
                rest.trim_start_matches('{').split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()
            });
            for name in names.filter(|name| seen.insert(*name)) {
                if name.parse::<u8>().is_ok() {
                    waiting.push(self.arguments);
                }
                waiting.extend(self.values.get(name).into_iter().flatten());
            }
        }
        expanded.join("\n")
    }
}
