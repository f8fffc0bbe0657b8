use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::entries::ROUTINE_BYTES_MAX;
use super::*;
use vipd_api::verdict::Verdict;
use vipd_engine::decide::StepTime;
use vipd_model::Time;

/// The wall clock at the start of each test.
const START_MS: u64 = 1_800_000_000_000;

/// The cause of a suspicion whose last requests have not failed.
const FADING: &str = "fading";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Leader,
    FollowerOf(&'static str),
    Alone,
}

struct Member {
    timeline: EventTimeline,
    watch: OutageRecorder,
    absences: AbsenceRecorder,
    answered_routes: Option<RouteShare>,
    silent: Option<&'static str>,
    clock_error_ms: u64,
}

fn wall(second: u64) -> WallMs {
    WallMs(START_MS + second * 1000)
}

fn member(name: &str, start: u64) -> Member {
    Member {
        timeline: EventTimeline::since(name.parse().unwrap(), wall(start)),
        watch: OutageRecorder::default(),
        absences: AbsenceRecorder::default(),
        answered_routes: None,
        silent: None,
        clock_error_ms: 0,
    }
}

impl Member {
    /// Looks four times in each of the `seconds`. The clients fail for the reason `cause`, if there is one.
    fn sees(&mut self, seconds: std::ops::Range<u64>, role: Role, cause: Option<&str>) {
        let first_sign = Time::from_millis(seconds.start * 1000);
        for ms in (seconds.start * 1000..seconds.end * 1000).step_by(250) {
            self.looks(ms, role, cause, first_sign);
        }
    }

    fn looks(&mut self, ms: u64, role: Role, cause: Option<&str>, first_sign: Time) {
        let failure = cause.map(|cause| ServiceFailure {
            verdict: Verdict::ProbablyNotServed,
            cause: cause.to_owned(),
            first_sign,
            is_fading: cause == FADING,
        });
        let leader = match role {
            Role::Leader => Some(self.timeline.me.clone()),
            Role::FollowerOf(leader) => leader.parse().ok(),
            Role::Alone => None,
        };
        let observation = ServiceObservation {
            has_majority: role != Role::Alone,
            leader,
            leader_silence: Duration::ZERO,
            failure,
            answered_routes: self.answered_routes,
        };
        let now = StepTime { time: Time::from_millis(ms), wall: WallMs(START_MS + ms + self.clock_error_ms) };
        self.watch.observe(now, observation, &self.timeline);
        let silence = || MemberAbsence { state: "is silent".to_owned(), lasted: Duration::ZERO };
        let absent = self.silent.iter().map(|name| (name.parse().unwrap(), silence())).collect();
        let judges = !matches!(role, Role::FollowerOf(_));
        self.absences.observe(now, judges.then_some(absent), role != Role::Alone, &self.timeline);
    }

    fn meets(&self, other: &Self) {
        other.timeline.merge(self.timeline.to_proto());
        self.timeline.merge(other.timeline.to_proto());
    }

    fn history(&self) -> proto::History {
        let mut history = proto::History::default();
        self.timeline.add_to_history(WallMs(0), usize::MAX, &mut history);
        history
    }

    /// Each event, newest first, with its length in seconds.
    fn events(&self) -> Vec<String> {
        let length = |event: &proto::ClusterEvent| {
            event.total_ms.map_or("open".to_owned(), |ms| (ms / 1000).to_string())
        };
        self.history()
            .events
            .iter()
            .map(|event| format!("{}: {}", length(event), event.description))
            .collect()
    }

    /// Each outage, newest first, with its times in seconds.
    fn outages(&self) -> Vec<String> {
        let second = |text: &String| ((WallMs::of_rfc3339(text).unwrap().0 - START_MS) / 1000).to_string();
        let in_words = |outage: &proto::Outage| {
            let causes: Vec<&str> = outage.causes.iter().map(|of| of.cause.as_str()).collect();
            let until = outage.until.as_ref().map_or_default(second);
            format!("{}..{until} {}", second(&outage.at), causes.join(", "))
        };
        self.history().outages.iter().map(in_words).collect()
    }
}

#[test]
fn an_outage_has_its_beginning_end_and_causes() {
    let mut a = member("a", 0);
    a.sees(0..10, Role::Leader, None);
    a.sees(10..20, Role::Leader, Some("silent"));
    assert_eq!(a.outages(), ["10.. silent"]);
    a.sees(20..30, Role::Leader, Some("denied"));
    a.sees(30..60, Role::Leader, None);
    a.sees(60..70, Role::Leader, Some("backend"));
    a.sees(70..71, Role::Leader, None);
    assert_eq!(a.outages(), ["60..70 backend", "10..30 silent, denied"]);
}

#[test]
fn an_outage_begins_with_its_first_sign() {
    let mut a = member("a", 0);
    a.looks(16_000, Role::Leader, Some("backend"), Time::from_millis(10_000));
    assert_eq!(a.outages(), ["10.. backend"]);
}

#[test]
fn an_election_and_a_quick_move_are_no_outage() {
    let mut a = member("a", 0);
    a.sees(10..12, Role::Alone, Some("silent"));
    a.sees(12..20, Role::FollowerOf("b"), None);
    a.sees(21..30, Role::Leader, None);
    a.sees(30..31, Role::Leader, Some("silent"));
    a.sees(31..40, Role::Leader, None);
    assert_eq!(a.outages(), [""; 0]);
}

#[test]
fn the_next_leader_continues_and_ends_a_lost_leaders_outage() {
    let (mut a, mut b) = (member("a", 0), member("b", 0));
    a.sees(10..20, Role::Leader, Some("backend"));
    a.meets(&b);
    b.sees(0..20, Role::FollowerOf("a"), None);
    assert_eq!(b.outages(), ["10.. backend"]);
    b.sees(20..22, Role::Leader, None);
    b.sees(22..40, Role::Leader, Some("backend"));
    assert_eq!(b.outages(), ["10.. backend"]);
    b.sees(40..41, Role::Leader, None);
    assert_eq!(b.outages(), ["10..40 backend"]);
}

#[test]
fn a_follower_ends_a_lost_leaders_outage_too() {
    let (mut a, mut c) = (member("a", 0), member("c", 0));
    a.sees(10..20, Role::Leader, Some("backend"));
    a.meets(&c);
    c.sees(15..20, Role::FollowerOf("a"), None);
    c.sees(20..30, Role::FollowerOf("b"), None);
    assert_eq!(c.outages(), ["10..20 backend"]);
}

#[test]
fn the_suspicion_of_a_member_that_was_cut_off_is_struck_out() {
    let (mut a, mut b) = (member("a", 0), member("b", 0));
    a.sees(0..10, Role::Leader, None);
    a.sees(10..60, Role::Alone, Some("silent"));
    a.sees(60..61, Role::FollowerOf("b"), None);
    b.sees(0..10, Role::FollowerOf("a"), None);
    b.sees(10..11, Role::Alone, None);
    b.sees(11..40, Role::Leader, None);
    b.sees(40..50, Role::Alone, None);
    b.sees(50..61, Role::Leader, None);
    a.meets(&b);
    b.sees(61..62, Role::Leader, None);
    a.meets(&b);
    assert_eq!([a.outages(), b.outages()], [[""; 0]; 2]);
}

/// b has lacked the majority for so long that it has made a record. For c that was an election, so c strikes the record out.
#[test]
fn a_slow_election_leaves_the_beginning_of_an_outage() {
    let (mut b, mut c) = (member("b", 0), member("c", 0));
    b.sees(0..10, Role::FollowerOf("a"), None);
    b.sees(10..14, Role::Alone, Some("silent"));
    b.looks(14_000, Role::Leader, Some("denied"), Time::from_millis(10_000));
    c.sees(0..12, Role::FollowerOf("a"), None);
    c.sees(14..20, Role::FollowerOf("b"), None);
    b.sees(15..20, Role::Leader, Some("denied"));
    b.meets(&c);
    c.sees(20..21, Role::FollowerOf("b"), None);
    assert_eq!(c.outages(), ["10.. denied"]);
}

#[test]
fn an_outage_without_a_majority_stays() {
    let (mut frozen, mut survivor, mut rebooted) = (member("a", 0), member("b", 0), member("c", 60));
    frozen.sees(0..10, Role::Leader, None);
    survivor.sees(0..10, Role::FollowerOf("a"), None);
    survivor.meets(&frozen);
    survivor.sees(10..60, Role::Alone, Some("silent"));
    survivor.sees(60..61, Role::FollowerOf("c"), None);
    for (other, role) in [(&mut frozen, Role::FollowerOf("c")), (&mut rebooted, Role::Leader)] {
        other.meets(&survivor);
        other.sees(60..70, role, None);
        assert_eq!(other.outages(), ["10..60 silent"]);
        assert_eq!(other.history().known_since, Some(wall(0).rfc3339_ms()));
    }
}

#[test]
fn a_flapping_cause_takes_few_entries() {
    let mut a = member("a", 0);
    for turn in 0..500 {
        a.sees(turn * 2..turn * 2 + 2, Role::Leader, Some(&turn.to_string()));
    }
    assert_eq!(a.outages(), ["0.. 0, 1, 2, 3"]);
}

#[test]
fn the_limit_leaves_out_the_oldest_of_each_kind() {
    let mut a = member("a", 0);
    a.sees(0..1, Role::Leader, None);
    for second in 1..=5 {
        a.timeline.record_request(wall(second), "alice".to_owned(), second.to_string());
    }
    let mut history = proto::History::default();
    a.timeline.add_to_history(wall(2), 2, &mut history);
    let commands: Vec<&str> = history.requests.iter().map(|request| request.command.as_str()).collect();
    assert_eq!((commands, history.entries_left_out), (vec!["5", "4"], 3));
    assert_eq!(history.known_since, Some(wall(3).rfc3339_ms()));
}

/// The texts have every length up to twice the limit, in characters of one to four bytes.
#[test]
fn members_agree_after_any_order_of_exchanges() {
    for seed in 0..10 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut members = [member("a", 1), member("b", 2), member("c", 3)];
        members[0].sees(1..2, Role::Leader, None);
        for second in 10..150 {
            let text = ["x", "ü", "🦀"][rng.random_range(0..3)].repeat(rng.random_range(0..800));
            let at = wall(second - rng.random_range(0..5));
            members[rng.random_range(0..3)].timeline.record_request(at, "alice".to_owned(), text);
            if rng.random_bool(0.1) {
                members[rng.random_range(0..3)].meets(&members[rng.random_range(0..3)]);
            }
        }
        let [a, b, c] = &members;
        [(a, b), (b, c), (a, b)].into_iter().for_each(|(one, other)| one.meets(other));
        for other in [b, c] {
            assert_eq!(
                (a.timeline.digest(), a.history()),
                (other.timeline.digest(), other.history()),
                "{seed}"
            );
        }
        let history = a.history();
        let oldest = &history.requests.last().unwrap().at;
        assert!(history.known_since.is_some_and(|since| wall(10).rfc3339_ms() < since && since < *oldest));
        let request = proto::ForwardRequest {
            verb: Some(vipd_raft::DelegatedCommand::Timeline(a.timeline.to_proto())),
            ..Default::default()
        };
        let bytes = prost::Message::encode_to_vec(&request);
        assert!(bytes.len() > ROUTINE_BYTES_MAX / 2);
        vipd_api::unpack::check::<proto::ForwardRequest>(&bytes).unwrap();
    }
}

#[test]
fn routine_work_neither_drops_nor_hides_an_outage() {
    let mut a = member("a", 0);
    a.sees(0..10, Role::Leader, None);
    a.sees(10..20, Role::Leader, Some("backend"));
    a.sees(20..21, Role::Leader, None);
    for second in 30..600 {
        a.timeline.record_request(wall(second), "alice".to_owned(), "x".repeat(100));
    }
    let mut history = proto::History::default();
    a.timeline.add_to_history(wall(595), 10, &mut history);
    assert_eq!((history.outages.len(), history.requests.len()), (1, 4));
    assert_eq!(
        [history.outages_known_since, history.known_since],
        [0, 595].map(|second| Some(wall(second).rfc3339_ms()))
    );
}

#[test]
fn nothing_is_known_from_before_the_first_leader() {
    let mut a = member("a", 0);
    a.sees(0..30, Role::Alone, None);
    a.sees(30..31, Role::Leader, None);
    assert_eq!(a.history().outages_known_since, Some(wall(30).rfc3339_ms()));
}

#[test]
fn a_lost_leaders_fast_clock_leaves_no_outage_open() {
    let (mut a, mut b) = (Member { clock_error_ms: 60_000, ..member("a", 0) }, member("b", 0));
    a.sees(10..20, Role::Leader, Some("backend"));
    a.meets(&b);
    b.sees(20..30, Role::Leader, Some("backend"));
    b.sees(30..31, Role::Leader, None);
    assert_eq!(b.outages(), ["70..71 backend", "20..30 backend"]);
}

#[test]
fn answered_clients_refute_a_suspicion_only_for_all_routes_and_all_the_time() {
    let answered = ["30: no member had a majority, but a answered the clients throughout".to_owned()];
    for (routes, answers_until, outages, events) in
        [(2, 40, 0, &answered[..]), (1, 40, 1, &[]), (2, 12, 1, &[])]
    {
        let (mut a, mut b) = (member("a", 0), member("b", 0));
        a.answered_routes = Some(RouteShare { routes, all_routes: 2 });
        a.sees(10..answers_until, Role::Alone, None);
        a.answered_routes = None;
        a.sees(answers_until..40, Role::Alone, None);
        a.sees(40..41, Role::Leader, None);
        b.sees(9..41, Role::Alone, Some("a is silent"));
        b.sees(41..42, Role::FollowerOf("a"), None);
        a.meets(&b);
        assert_eq!(
            (a.outages().len(), &a.events()[..]),
            (outages, events),
            "{routes} routes until {answers_until}"
        );
    }
}

#[test]
fn an_absence_outlasts_its_leader_and_a_restart_is_none() {
    let (mut a, mut b) = (member("a", 0), member("b", 0));
    for (seconds, silent) in [(0..3, Some("c")), (3..10, None), (10..30, Some("c"))] {
        a.silent = silent;
        a.sees(seconds, Role::Leader, None);
    }
    a.meets(&b);
    b.silent = Some("c");
    b.sees(30..50, Role::Leader, None);
    assert_eq!(b.events(), ["open: c is silent"]);
    b.silent = None;
    b.sees(50..51, Role::Leader, None);
    assert_eq!(b.events(), ["40: c is silent"]);
}

#[test]
fn a_move_has_waited_only_if_no_member_had_a_majority() {
    for (others_role, has_waited) in [(Role::Alone, true), (Role::Leader, false)] {
        let (mut b, mut c) = (Member { silent: Some("a"), ..member("b", 0) }, member("c", 0));
        b.sees(10..40, Role::Alone, None);
        c.sees(0..40, others_role, None);
        b.meets(&c);
        c.sees(40..41, Role::Leader, None);
        let phases_ms = Some(proto::Phases { detect: Some(30_000.0), ..proto::Phases::default() });
        let moves = vec![proto::Move { at: wall(40).rfc3339(), phases_ms, ..proto::Move::default() }];
        let mut history = proto::History { moves, ..proto::History::default() };
        c.timeline.add_to_history(WallMs(0), 10, &mut history);
        assert_eq!(
            (history.moves[0].waited_for_majority, history.events.len()),
            (has_waited, has_waited.into())
        );
    }
}

#[test]
fn one_rollout_is_one_row() {
    let members = ["a", "b", "c"].map(|name| member(name, 0));
    for (second, host, files) in
        [(10, 1, "new"), (20, 2, "new"), (30, 0, "new"), (40, 0, "old"), (50, 0, "new")]
    {
        let change = TimelineEvent::Change { files: files.to_owned(), operator: "alice".to_owned() };
        members[host].timeline.add(wall(second), change);
        members[0].meets(&members[host]);
    }
    let expected =
        ["0: HAProxy on a runs new", "0: HAProxy on a runs old", "20: HAProxy on b, c and a runs new"];
    assert_eq!(members[0].events(), expected);
}

#[test]
fn two_failed_rollouts_keep_their_own_hosts() {
    let members = ["a", "b"].map(|name| member(name, 0));
    for (second, host, files) in
        [(10, 1, "new"), (20, 1, "old"), (30, 1, "new"), (40, 0, "new"), (50, 0, "old"), (60, 1, "old")]
    {
        let change = TimelineEvent::Change { files: files.to_owned(), operator: "alice".to_owned() };
        members[host].timeline.add(wall(second), change);
        members[0].meets(&members[host]);
    }
    let expected = [
        "10: HAProxy on a and b runs old",
        "10: HAProxy on b and a runs new",
        "0: HAProxy on b runs old",
        "0: HAProxy on b runs new",
    ];
    assert_eq!(members[0].events(), expected);
}

#[test]
fn a_frontend_that_fails_on_and_off_takes_one_entry() {
    let mut a = member("a", 0);
    for turn in 1..=500 {
        a.sees(turn * 10..turn * 10 + 2, Role::Leader, Some("errors"));
        a.sees(turn * 10 + 2..turn * 10 + 10, Role::Leader, Some(FADING));
    }
    a.sees(5010..5011, Role::Leader, None);
    assert_eq!(a.outages(), ["10..5002 errors"]);
}

#[test]
fn an_absence_that_is_struck_out_is_not_recorded_again() {
    let (mut b, mut c) = (member("b", 0), Member { silent: Some("a"), ..member("c", 0) });
    for second in 0..200 {
        b.sees(second..second + 1, Role::FollowerOf("a"), None);
        c.sees(second..second + 1, Role::Alone, None);
        b.meets(&c);
    }
    assert_eq!((b.timeline.to_proto().entries.len(), b.events().len()), (1, 0));
}

#[test]
fn a_dropped_outage_is_not_known_until_its_end() {
    let mut a = member("a", 0);
    a.sees(0..1, Role::Leader, None);
    let cause = "x".repeat(400);
    for turn in 1..100 {
        a.sees(turn * 20..turn * 20 + 10, Role::Leader, Some(&cause));
        a.sees(turn * 20 + 10..turn * 20 + 11, Role::Leader, None);
    }
    let history = a.history();
    let oldest = WallMs::of_rfc3339(&history.outages.last().unwrap().at).unwrap();
    assert_eq!(history.outages_known_since, Some(WallMs(oldest.0 - 10_000).rfc3339_ms()));
}
