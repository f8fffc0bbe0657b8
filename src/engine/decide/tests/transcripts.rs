//! Transcripts of one member's events and effects in the three usual moves. A change of behaviour shows up as a diff of
//! the files in `transcripts/`. `UPDATE_EXPECT=1` rewrites them.
//!
//! The member is a. Lines with `<-` are events, and each is followed by its effects. Times are in milliseconds.

use expect_test::expect_file;

use super::former_owner::{LIMIT, has_relay, owner};
use super::world::*;
use crate::decide::*;
use crate::ledger::LedgerCommand;
use vipd_model::*;

pub(super) struct Transcript {
    start: Time,
    text: String,
    /// The log entry that the next `Event::Applied` delivers.
    pub entry: String,
}

impl Transcript {
    /// Records one step. Ticks and heartbeats appear only if they have an effect other than renewing the permit.
    pub(super) fn note(&mut self, now: Time, event: &Event, was_open: bool, effects: &[Effect]) {
        let is_renewal = |effect: &&Effect| was_open && matches!(effect, Effect::Gate(Some(_)));
        let effects: Vec<String> =
            effects.iter().filter(|effect| !is_renewal(effect)).map(describe_effect).collect();
        if effects.is_empty() && matches!(event, Event::Tick | Event::Acknowledged { .. }) {
            return;
        }
        self.text +=
            &format!("{:5} <- {}\n", now.since(self.start).as_millis(), describe_event(event, &self.entry));
        self.text.extend(effects.iter().map(|effect| format!("         {effect}\n")));
    }
}

fn describe_event(event: &Event, entry: &str) -> String {
    match event {
        Event::Raft(view) => format!("{:?} in term {}", view.role, view.term),
        Event::Acknowledged { .. } => "a heartbeat is acknowledged".to_owned(),
        Event::Applied { .. } => format!("applied {entry}"),
        Event::Relay(view) => format!("connections on this host: {}", view.connections.unwrap_or_default().1),
        Event::Addresses(present) => format!("addresses on the interface: {}", present.len()),
        Event::PeerReported(name, report) => format!("{name} reports: {:?}", report.health),
        Event::RoutesRead { result: Ok(observed), .. } => {
            let target = |target: &ObservedRoute| match target {
                ObservedRoute::Active(Some(eni)) => eni.to_string(),
                other => format!("{other:?}"),
            };
            format!("the routes lead to {}", list(observed.routes.values().map(target)))
        }
        Event::Swapped { swap, outcome, .. } => {
            format!("the swap in {} ends: {}", swap.route.id(), variant(outcome))
        }
        other => variant(other),
    }
}

fn describe_effect(effect: &Effect) -> String {
    match effect {
        Effect::Gate(permit) => format!("{} the gate", if permit.is_some() { "open" } else { "close" }),
        Effect::Propose(LedgerCommand::Assign { reasons, .. }) => {
            format!("propose an assignment: {}", list(reasons.values()))
        }
        Effect::Transfer(to) => format!("transfer the leadership to member {}", to.0),
        Effect::Relay(RelayPlan { directions, directed_hosts: directed, .. }) => format!(
            "relay: new connections to [{}], open ones to [{}], directing [{}]",
            list(&directions.new_connections_to),
            list(&directions.holders),
            list(directed.iter().map(|(host, _)| host))
        ),
        Effect::Propose(command) => format!("propose {command}"),
        Effect::Swap(swap, _) => format!("point {} at {}", swap.route.id(), swap.eni),
        Effect::Respond(_, answer) => format!("answer {answer:?}"),
        Effect::Notify(notice) => format!("log {}", variant(notice)),
        other => variant(other),
    }
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}

/// The name of an enum's variant.
fn variant(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric).collect()
}

fn transcript_of(mut w: World, story: impl FnOnce(&mut World)) -> String {
    w.transcript = Some(Transcript { start: w.now, text: String::new(), entry: String::new() });
    story(&mut w);
    w.transcript.expect("a transcript").text
}

#[test]
fn a_failover_is_as_recorded() {
    let mut w = World::with(|setup| setup.relay_limit = LIMIT);
    w.peer("b", has_relay);
    w.peer("c", has_relay);
    w.relay_finds(|view| view.connections = None);
    w.claimed_long_ago_by("b", 1);
    w.end_move(true);
    w.follow(1, Some(B));
    let transcript = transcript_of(w, |w| {
        w.event(Event::LeaderDied { term: Term(1) });
        w.lead(2);
        w.run(ms(50));
    });
    expect_file!["transcripts/failover.txt"].assert_eq(&transcript);
}

#[test]
fn a_handover_is_as_recorded() {
    let transcript = transcript_of(owner(), |w| {
        w.ask(1, Some("b"), TransferMode::Execute);
        w.run(ms(10));
        w.follow(3, Some(B));
        w.claimed_by("b", 3, &[]);
        w.run(ms(100));
        w.routes_lead_to("eni-b");
        w.end_move(true);
        w.relay_counts(5);
        w.run(secs(2));
        w.relay_counts(0);
        w.run(ms(10));
    });
    expect_file!["transcripts/handover.txt"].assert_eq(&transcript);
}

#[test]
fn a_reassignment_is_as_recorded() {
    let transcript = transcript_of(World::in_zones(), |w| {
        w.reports("b", |report| report.health = Health::Unhealthy("dead".into()));
        w.run(ms(700));
    });
    expect_file!["transcripts/reassignment.txt"].assert_eq(&transcript);
}
