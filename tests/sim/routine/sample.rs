//! The cells that the default tier plays. They are chosen by hand: each kind of action and each flaw comes at least once, where
//! possible in a state that makes vipd choose.

use std::collections::BTreeSet;

use super::cells::{Action, Cell, Flaw, State};

const NAMES: [&str; 42] = [
    "single routing / no action / az-a has one more backend down",
    "a witness / pause and resume / az-a is at maxconn",
    "single routing / transfer to az-b / az-b has a closed port",
    "zonal routing / stop and start vipd on az-b / az-a has no path to EC2",
    "an Elastic IP / stop and start every vipd, az-a first / all is well",
    "single routing / reload HAProxy, az-a last / az-b has not started HAProxy",
    "zonal routing / add a port, az-a first / az-b is drained",
    "an Elastic IP / remove a port, az-a first / az-b has just restarted",
    "a witness / add a backend, az-a first / az-b has a slow disk",
    "zonal routing / remove a backend, az-a last / az-b has one more backend down",
    "single routing / add a table, az-a first / az-a has no path to EC2",
    "single routing / add a denied table, az-a last / all is well",
    "zonal routing / remove a table, az-a first / az-b is denied a table",
    "targets: single routing / kill vipd on az-a / az-b has a required backend down",
    "targets: single routing / az-a loses power / az-b has no frontend",
    "targets: zones and Elastic IPs / drain and undrain az-a / az-b lacks a required backend",
    "returns: single routing / vipd stalls on az-a / each standby lacks a declared port",
    "returns: an Elastic IP / HAProxy crashes on az-a / each standby lacks a required backend",
    "returns: zones and Elastic IPs / reboot az-a / each standby lacks a declared port",
    "differences: single routing / az-a loses a required backend / each standby is at maxconn",
    "differences: single routing / az-a loses one of two ports / each standby has an undeclared backend down",
    "differences: single routing / Spot interruption of az-a / each standby has an undeclared backend down",
    "differences: single routing / event on az-a in ten minutes / az-a alone has an undeclared port",
    "differences: zones and Elastic IPs / az-a loses an undeclared backend / all is well",
    "differences: zones and Elastic IPs / Auto Scaling terminates az-a / az-a alone has a new declared port",
    "differences: zones and Elastic IPs / event on az-a in two minutes / all is well",
    "rollouts: single routing / add a required backend, az-a first / all is well",
    "rollouts: a witness / remove a required backend, az-a last / all is well",
    "rollouts: single routing / an image that does not bind the VIP, az-a last / all is well",
    "rollouts: single routing / an image that has a required backend empty, az-a first / all is well",
    "lost servers: zones and Elastic IPs / az-a gets a required backend empty / all is well",
    "empty backends: single routing / no action / all have a required backend empty",
    "firewall: single routing / az-a loses a required backend / a firewall has shut out the probes host by host",
    "slow checks: an Elastic IP / a required backend stops for all / the servers are checked every six seconds",
    "hiccups: an Elastic IP / HAProxy restarts on az-a / all is well",
    "hiccups: an Elastic IP / HAProxy keeps stalling on az-a / all is well",
    "backups: single routing / drain and undrain az-a / az-b runs on backup servers",
    "an Elastic IP / restart every vipd, az-a last / all is well",
    "zonal routing / restart vipd on az-b / all is well",
    "restarts: single routing / restart vipd on az-a / az-b still serves connections from before a move",
    "restarts: single routing / HAProxy crashes on az-a / az-a restarts a vipd that does not come back",
    "rules: single routing / a reload loses the rules of az-a / all is well",
];

pub fn cells() -> impl Iterator<Item = Cell> + Send {
    Cell::all().filter(|cell| NAMES.contains(&cell.to_string().as_str()))
}

/// The action without its host, its order and its image.
fn kind(cell: Cell) -> String {
    match cell.action {
        Action::Rollout(change, _) => format!("{change:?}"),
        Action::Fault(fault) => format!("{fault:?}"),
        Action::Notice(notice) => format!("{notice:?}"),
        action => format!("{action:?}").chars().take_while(char::is_ascii_alphabetic).collect(),
    }
}

fn flaw(cell: Cell) -> Option<Flaw> {
    match (cell.action, cell.state) {
        (Action::NewImage(flaw, _), _) => flaw,
        (_, State::BadStandby(flaw) | State::BadStandbys(flaw)) => Some(flaw),
        _ => None,
    }
}

#[test]
fn the_sample_has_each_action_and_each_flaw() {
    assert_eq!(cells().count(), NAMES.len(), "a name belongs to no cell");
    assert_eq!(BTreeSet::from_iter(cells().map(kind)), BTreeSet::from_iter(Cell::all().map(kind)));
    let flaws: Vec<Flaw> = cells().filter_map(flaw).collect();
    assert!(Flaw::ALL.iter().all(|flaw| flaws.contains(flaw)), "{flaws:?}");
}
