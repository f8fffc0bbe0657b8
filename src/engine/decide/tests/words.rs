//! Short words for the nouns of every test.

use std::time::Duration;

use crate::decide::*;
use crate::ledger::LedgerCommand;
use vipd_model::route::{CloudError, SwapOutcome};
use vipd_model::*;

pub const ME: Incarnation = Incarnation(1);
pub const B: Incarnation = Incarnation(2);
pub const C: Incarnation = Incarnation(3);

pub fn name(text: &str) -> Name {
    text.parse().expect("a name")
}

pub fn table<T: std::str::FromStr<Err = ParseError>>(text: &str) -> T {
    text.parse().expect("a table")
}

pub fn eni(text: &str) -> EniId {
    text.parse().expect("an eni")
}

pub fn vip() -> Vip {
    "192.168.77.10/32".parse().expect("a vip")
}

pub fn route(text: &str) -> RouteKey {
    RouteKey::Overlay { table: table(text), vip: vip() }
}

pub fn at(eni_id: &str) -> ObservedRoute {
    ObservedRoute::Active(Some(eni(eni_id)))
}

pub fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

pub fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

pub fn done() -> SwapOutcome {
    SwapOutcome::Done { request_id: Some("req".into()) }
}

pub fn timeout() -> CloudError {
    CloudError::Timeout { action: "ReplaceRoute", ms: 1000 }
}

pub fn unreachable() -> CloudError {
    let (endpoint, message) = ("http://ec2".to_owned(), "connection refused".to_owned());
    CloudError::Unreachable { action: "DescribeRouteTables", endpoint, message }
}

pub fn unauthorized(table: &RouteResource) -> CloudError {
    CloudError::Unauthorized {
        action: "ReplaceRoute",
        resource: format!("arn:aws:ec2:eu-west-1:123456789012:route-table/{table}"),
        message: "no".into(),
    }
}

pub fn healthy() -> PeerReport {
    PeerReport {
        is_reachable: true,
        health: Health::Healthy,
        applied: 0,
        is_quarantined: false,
        ineligible: None,
        eni: None,
        has_addresses: false,
        serves_some: false,
        proxies_down: None,
        refused_vips: Default::default(),
        ec2_reached_at: None,
        ec2_problem: None,
        denied_resources: Default::default(),
        self_description: None,
        relay: None,
        disk_problem: None,
        ..PeerReport::default()
    }
}

pub fn member(n: &str, priority: u32) -> MemberDescription {
    let peer = format!("{n}:7400");
    MemberDescription { name: name(n), peer, admin: None, zone: None, priority, witness: false }
}

/// A member's settings, and the group that it is in.
#[derive(Clone)]
pub struct Setup {
    pub settings: MemberSettings,
    pub members: Vec<MemberDescription>,
}

impl std::ops::Deref for Setup {
    type Target = MemberSettings;

    fn deref(&self) -> &MemberSettings {
        &self.settings
    }
}

impl std::ops::DerefMut for Setup {
    fn deref_mut(&mut self) -> &mut MemberSettings {
        &mut self.settings
    }
}

pub fn setup() -> Setup {
    Setup { settings: settings(), members: vec![member("a", 100), member("b", 90), member("c", 80)] }
}

fn settings() -> MemberSettings {
    MemberSettings {
        me: name("a"),
        my_incarnation: ME,
        vips: vec![vip()],
        elastic_ips: Vec::new(),
        zone_id: None,
        eni: Some(eni("eni-a")),
        margin: ms(10),
        election_max: ms(200),
        attempt_timeout: ms(1000),
        address_lifetime: None,
        relay_limit: Duration::ZERO,
        reloadable: ReloadableSettings {
            own_description: member("a", 100),
            routing: RoutingMode::Single,
            table_zones: Default::default(),
            tables: vec![table("rtb-1"), table("rtb-2")],
            create_missing: false,
            reconcile_interval: secs(10),
            on_unreachable: UnreachablePortPolicy::Move,
            service_ports: Default::default(),
            required_backends: ["app", "db"].map(String::from).into(),
            shutdown_wait: secs(30),
            on_quorum_loss: QuorumLossPolicy::Hold,
            failback: false,
            min_hold: secs(10),
        },
    }
}

pub fn swapped(effects: &[Effect]) -> Vec<&str> {
    let of = |e| match e {
        &Effect::Swap(ref swap, _) => Some(swap.route.id()),
        _ => None,
    };
    effects.iter().filter_map(of).collect()
}

pub fn proposed(effects: &[Effect]) -> Vec<&LedgerCommand> {
    let of = |e| match e {
        &Effect::Propose(ref command) => Some(command),
        _ => None,
    };
    effects.iter().filter_map(of).collect()
}

pub fn is_swap(effect: &Effect) -> bool {
    matches!(effect, Effect::Swap(..))
}

pub fn is_rehearsal(effect: &Effect) -> bool {
    matches!(effect, Effect::DryRun(_))
}

pub fn is_look(effect: &Effect) -> bool {
    matches!(effect, Effect::ReadRoutes)
}
