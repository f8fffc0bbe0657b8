//! Where the kernels send the packets that they cannot serve, and moves that rely on it.

use super::former_owner::{LIMIT, owner, silent, takes_part};
use super::world::*;
use crate::decide::*;
use crate::ledger::Kind;
use vipd_model::route::{CloudError, Outcome};
use vipd_model::*;

impl World {
    fn holders(&self) -> Vec<String> {
        self.plan().directions.holders.iter().map(Name::to_string).collect()
    }

    fn takes_new(&self) -> Option<String> {
        self.plan().directions.new.as_ref().map(Name::to_string)
    }

    fn directions_for(&self, host: &str) -> Directions {
        self.plan().directed.into_iter().find(|(directed, _)| *directed == name(host)).unwrap().1
    }

    fn directs(&self) -> Vec<String> {
        let hosts = self.plan().directed.into_iter().map(|(host, _)| host);
        hosts.filter(|host| *host != self.settings.me).map(String::from).collect()
    }
}

/// a owns the VIP; b and c have owned it before.
fn third_owner() -> World {
    let mut w = owner();
    w.moves_to_b();
    w.hand_over("b", "c", 3);
    w.claimed_by("c", 4, &[]);
    w.hand_over("c", "a", 4);
    w.lead(5);
    w.acknowledge();
    w.apply_all();
    w.run(secs(1));
    w.finds(|_| {});
    w
}

/// a has taken over from b, whose vipd has fallen silent. b's kernel has answered the last probe before that.
fn failed_over() -> World {
    let mut w = World::with(|s| s.relay_limit = LIMIT);
    w.peer("c", takes_part);
    w.peer("b", |p| {
        takes_part(p);
        p.reachable = false;
    });
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.follow(1, Some(B));
    w.finds(|_| {});
    w.pass(ms(300));
    w.lead(2);
    w.acknowledge();
    w.apply_all();
    assert_eq!(w.claim().kind, Kind::Failover);
    w
}

#[test]
fn the_owner_directs_every_host_that_answers_while_it_has_a_permit() {
    let mut w = third_owner();
    assert_eq!(w.takes_new().as_deref(), Some("a"));
    assert_eq!(w.directs(), ["b", "c"]);
    w.finds(silent("b", secs(3)));
    assert_eq!(w.directs(), ["c"]);
    w.pass(secs(5));
    assert_eq!((w.plan().claim, w.directs().len(), w.takes_new()), (None, 0, None));
}

#[test]
fn an_owner_takes_no_new_connection_that_it_could_not_answer() {
    let mut w = failed_over();
    assert!(w.present.is_empty() && w.open());
    assert_eq!((w.plan().claim, w.directs().len()), (None, 0));
    w.try_addresses();
    assert_eq!((w.takes_new().as_deref(), w.directs()), (Some("a"), vec!["b".to_owned(), "c".to_owned()]));
    w.order(9, Directive::Pause, WhilePaused::Refuse);
    w.apply_all();
    w.unhealthy();
    assert_eq!(w.takes_new(), None);
}

#[test]
fn former_owners_hold_connections_until_the_limit() {
    let mut w = third_owner();
    w.peer("b", |p| p.relay = Some(RelayReport { open: 3, ..RelayReport::default() }));
    assert_eq!(w.holders(), ["a", "b", "c"]);
    assert!(w.plan().directions.is_searching(&name("a")));
    assert_eq!(w.engine.relay_status(w.now, &name("b")).remaining.map(|(open, _)| open), Some(3));
    w.run_by(LIMIT + secs(1), ms(100));
    assert_eq!(w.holders(), ["a"]);
    assert!(!w.plan().directions.is_searching(&name("a")), "the owner is at rest");
    assert_eq!(w.engine.relay_status(w.now, &name("b")).remaining, None);
}

#[test]
fn a_former_owner_whose_clients_get_no_answer_is_no_holder() {
    let cases: [fn(&mut World); 4] = [
        |w| w.finds(silent("b", secs(3))),
        |w| w.finds(|view| view.probed.get_mut(&name("b")).unwrap().state = Some(HostState::default())),
        |w| {
            drop(w.peer("b", |p| {
                (p.ineligible, p.reachable) = (Some("its interface is detached".into()), false)
            }))
        },
        |w| drop(w.peer("b", |p| p.relay = None)),
    ];
    for change in cases {
        let mut w = third_owner();
        w.run(secs(5));
        change(&mut w);
        assert_eq!(w.holders(), ["a", "c"]);
        w.peer("b", |p| {
            takes_part(p);
            p.reachable = false;
        });
        w.finds(|_| {});
        assert_eq!(w.holders(), ["a", "b", "c"], "its HAProxy serves without vipd");
    }
}

#[test]
fn a_lost_owner_holds_connections_only_if_its_kernel_answers_at_once() {
    let mut w = failed_over();
    assert_eq!(w.holders(), ["a", "b"]);
    w.run(ms(100));
    w.finds(silent("b", ms(401)));
    assert_eq!(w.holders(), ["a", "b"], "one probe may get lost");
    w.run(ms(200));
    w.finds(silent("b", ms(602)));
    assert_eq!(w.holders(), ["a"]);
    w.finds(|_| {});
    assert_eq!(w.holders(), ["a", "b"]);
}

#[test]
fn a_holder_that_has_missed_a_probe_is_asked_last() {
    let mut w = third_owner();
    w.finds(silent("b", ms(10)));
    assert_eq!(w.plan().directions.likely.len(), 3);
    w.finds(silent("b", secs(1)));
    assert_eq!((w.holders().len(), w.plan().directions.likely), (3, [name("a"), name("c")].into()));
}

#[test]
fn a_lost_holder_is_asked_last_on_a_slow_network_too() {
    let mut w = third_owner();
    w.finds(|view| {
        silent("b", secs(1))(view);
        silent("c", ms(200))(view);
    });
    assert_eq!(w.plan().directions.likely, [name("a"), name("c")].into());
}

#[test]
fn probes_are_frequent_while_connections_depend_on_them() {
    let interval = |w: &World| w.plan().probe_interval(&name("a"), w.engine.relay.view());
    let mut w = owner();
    assert_eq!(interval(&w), secs(1));
    w.finds(silent("b", secs(3)));
    assert_eq!(interval(&w), ms(250), "b may return");
    assert_eq!(interval(&failed_over()), secs(1), "no holder comes after b");
    assert_eq!(interval(&third_owner()), ms(250), "b would swallow the packets for c");
}

#[test]
fn a_host_is_not_directed_to_a_holder_that_it_does_not_reach() {
    let mut w = third_owner();
    let holders_of_b = |w: &World| w.directions_for("b").holders.len();
    for (who_misses, who_reports, holders) in [("b", "bc", 2), ("c", "bc", 3), ("c", "c", 2), ("bc", "", 3)] {
        for (one, other) in [("b", "c"), ("c", "b")] {
            w.peer(one, |p| {
                takes_part(p);
                p.reachable = who_reports.contains(one);
                p.relay.as_mut().unwrap().unreached.extend(who_misses.contains(one).then(|| name(other)));
            });
        }
        assert_eq!((holders_of_b(&w), w.holders().len()), (holders, 3));
    }
}

#[test]
fn a_host_whose_forwarded_handshakes_stall_serves_itself_if_it_can() {
    let stalls = |has_address| {
        move |view: &mut RelayView| {
            view.probed.get_mut(&name("b")).unwrap().state =
                Some(HostState { has_address, has_traffic: true, is_stalled: true });
        }
    };
    let mut w = third_owner();
    let target = |w: &World, host: &str| {
        let target = w.directions_for(host).new;
        assert_eq!(w.engine.relay_status(w.now, &name(host)).forwards_to, target);
        target
    };
    w.finds(stalls(true));
    assert_eq!((target(&w, "b"), target(&w, "c")), (None, Some(name("a"))));
    w.finds(stalls(false));
    assert_eq!(target(&w, "b"), Some(name("a")));
    assert!(w.engine.relay_status(w.now, &name("b")).is_stalled);
    w.peer("b", |p| {
        takes_part(p);
        p.health = Health::Unhealthy("down".into());
    });
    w.finds(stalls(true));
    assert_eq!(target(&w, "b"), Some(name("a")));

    let mut former = World::former();
    former.finds(|view| view.is_stalled = true);
    assert_eq!(former.takes_new(), None);
    former.unhealthy();
    assert_eq!(former.takes_new().as_deref(), Some("b"));
}

#[test]
fn a_follower_passes_new_connections_only_to_an_owner_that_serves() {
    assert_eq!(World::former().takes_new().as_deref(), Some("b"));
    let cases: [fn(&mut World); 4] = [
        |w| w.finds(silent("b", secs(3))),
        |w| drop(w.peer("b", |p| p.relay = None)),
        |w| {
            w.peer("b", |p| {
                takes_part(p);
                p.health = Health::Unhealthy("down".into());
            });
        },
        |w| {
            w.peer("b", |p| {
                takes_part(p);
                p.reachable = false;
            });
        },
    ];
    for change in cases {
        let mut w = World::former();
        change(&mut w);
        assert_eq!((w.takes_new(), w.directs().len()), (None, 0));
    }
}

#[test]
fn a_follower_that_cannot_serve_relies_on_a_silent_owners_haproxy() {
    let mut w = World::former();
    w.peer("b", |p| {
        takes_part(p);
        p.reachable = false;
    });
    w.unhealthy();
    assert_eq!(w.takes_new().as_deref(), Some("b"));
}

#[test]
fn an_owner_that_serves_nobody_hands_over_without_ec2() {
    let mut w = owner();
    w.peer("c", |p| p.reachable = false);
    w.peer("b", |p| p.cut_off = Some("timed out".into()));
    assert!(w.engine.unfit(&name("b")).is_some() && !w.engine.is_handing_over());
    w.unhealthy();
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
}

/// Another move would change no route, and would start `relay.limit_s` for the connections that are served here.
#[test]
fn an_owner_that_is_forwarded_to_gives_no_turn_while_ec2_does_not_answer() {
    for (is_forwarded, hands_over) in [(true, false), (false, true)] {
        let mut w = failed_over();
        (w.hands.swap, w.hands.look) = (false, false);
        w.try_addresses();
        w.finds(silent("b", if is_forwarded { ms(0) } else { secs(3) }));
        let silence = CloudError::Timeout { action: "ReplaceRoute", ms: 1_000 };
        for _ in 0..8 {
            w.finish(&Outcome::Unknown(silence.clone()));
            w.looks_fail(secs(1), &silence);
        }
        assert_eq!(!w.transfers().is_empty(), hands_over);
    }
}

#[test]
fn a_host_whose_vipd_has_never_reported_is_directed_if_its_kernel_answers() {
    let mut w = failed_over();
    w.peer("b", |p| p.reachable = false);
    w.try_addresses();
    w.finds(|_| {});
    assert_eq!(
        (w.directs(), w.holders().contains(&"b".to_owned())),
        (vec!["b".to_owned(), "c".to_owned()], true)
    );
}

/// One route has moved. The clients of the other wait for a member that reaches EC2.
#[test]
fn an_owner_without_ec2_gives_a_turn_to_a_member_of_unknown_health() {
    let mut w = failed_over();
    w.peer("b", |p| (p.reachable, p.eni) = (false, Some(eni("eni-b"))));
    w.peer("c", |p| {
        takes_part(p);
        p.health = Health::Unknown("its socket cannot be read".into());
    });
    (w.hands.swap, w.hands.look) = (false, false);
    w.try_addresses();
    w.finds(silent("b", secs(3)));
    let silence = CloudError::Timeout { action: "ReplaceRoute", ms: 1_000 };
    let (swap, permit) = w.air.remove(0);
    w.finish_one(swap, permit, done());
    for _ in 0..20 {
        w.finish(&Outcome::Unknown(silence.clone()));
        w.looks_fail(secs(1), &silence);
    }
    assert_eq!(w.transfers().first(), Some(&C));
}

/// b has had every route, and forwards. c may have moved some before its host was lost.
#[test]
fn an_owner_without_ec2_gives_a_turn_if_routes_may_lead_to_a_lost_host() {
    let mut w = World::with(|s| s.relay_limit = LIMIT);
    w.peer("b", |p| {
        takes_part(p);
        (p.has_addresses, p.applied) = (false, u64::MAX);
        p.health = Health::Unknown("its socket cannot be read".into());
    });
    w.peer("c", |p| p.reachable = false);
    w.claimed_by("b", 1, &[]);
    w.moved(true);
    w.claimed_by("c", 2, &[]);
    w.moved(false);
    w.follow(2, Some(C));
    (w.hands.swap, w.hands.look) = (false, false);
    w.lead(3);
    w.acknowledge();
    w.apply_all();
    w.try_addresses();
    w.finds(silent("c", secs(3)));
    let silence = CloudError::Timeout { action: "ReplaceRoute", ms: 1_000 };
    for _ in 0..20 {
        w.finish(&Outcome::Unknown(silence.clone()));
        w.looks_fail(secs(1), &silence);
    }
    assert_eq!(w.transfers().first(), Some(&B));
}

/// EC2 throttles the whole account, so another owner would do no better.
#[test]
fn a_throttled_route_gives_no_turn_while_it_is_forwarded() {
    for (is_forwarded, hands_over) in [(true, false), (false, true)] {
        let mut w = failed_over();
        w.peer("b", |p| (p.reachable, p.eni) = (false, Some(eni("eni-b"))));
        w.hands.swap = false;
        w.try_addresses();
        w.finds(silent("b", if is_forwarded { ms(0) } else { secs(3) }));
        for _ in 0..80 {
            w.finish(&Outcome::Refused(CloudError::Throttled { action: "ReplaceRoute" }));
            w.run(ms(100));
        }
        assert_eq!(!w.transfers().is_empty(), hands_over);
    }
}
