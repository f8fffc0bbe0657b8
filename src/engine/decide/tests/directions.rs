//! Where each kernel forwards the packets that it cannot serve, and the moves that rely on forwarding.

use super::former_owner::{LIMIT, has_relay, owner, silent};
use super::world::*;
use crate::decide::*;
use crate::ledger::MoveKind;
use vipd_model::route::{CloudError, SwapOutcome};
use vipd_model::*;

impl World {
    fn holders(&self) -> Vec<String> {
        self.relay_plan().directions.holders.iter().map(Name::to_string).collect()
    }

    fn target_of_new_connections(&self) -> Option<String> {
        self.relay_plan().directions.new_connections_to.as_ref().map(Name::to_string)
    }

    fn directions_for(&self, host: &str) -> RelayDirections {
        self.relay_plan().directed_hosts.into_iter().find(|(directed, _)| *directed == name(host)).unwrap().1
    }

    fn directed_hosts(&self) -> Vec<String> {
        let hosts = self.relay_plan().directed_hosts.into_iter().map(|(host, _)| host);
        hosts.filter(|host| *host != self.settings.me).map(String::from).collect()
    }
}

/// Returns this member as the owner, after b and c have each owned the VIP.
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
    w.relay_finds(|_| {});
    w
}

/// Returns this member just after a failover from b. b's vipd is silent, but its kernel answered the last probe.
fn failed_over() -> World {
    let mut w = World::with(|s| s.relay_limit = LIMIT);
    w.peer("c", has_relay);
    w.peer("b", |p| {
        has_relay(p);
        p.is_reachable = false;
    });
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.follow(1, Some(B));
    w.relay_finds(|_| {});
    w.jump(ms(300));
    w.lead(2);
    w.acknowledge();
    w.apply_all();
    assert_eq!(w.claim().kind, MoveKind::Failover);
    w
}

#[test]
fn the_owner_directs_hosts_only_with_a_permit() {
    let mut w = third_owner();
    assert_eq!(w.target_of_new_connections().as_deref(), Some("a"));
    assert_eq!(w.directed_hosts(), ["b", "c"]);
    w.relay_finds(silent("b", secs(3)));
    assert_eq!(w.directed_hosts(), ["c"]);
    w.jump(secs(5));
    assert_eq!(
        (w.relay_plan().claim, w.directed_hosts().len(), w.target_of_new_connections()),
        (None, 0, None)
    );
}

#[test]
fn an_owner_that_cannot_serve_takes_no_connections() {
    let mut w = failed_over();
    assert!(w.present.is_empty() && w.open());
    assert_eq!((w.relay_plan().claim, w.directed_hosts().len()), (None, 0));
    w.change_addresses();
    assert_eq!(
        (w.target_of_new_connections().as_deref(), w.directed_hosts()),
        (Some("a"), vec!["b".to_owned(), "c".to_owned()])
    );
    w.order(9, OperatorOrder::Pause, PausedMovePolicy::Refuse);
    w.apply_all();
    w.unhealthy();
    assert_eq!(w.target_of_new_connections(), None);
}

#[test]
fn former_owners_hold_connections_until_the_limit() {
    let mut w = third_owner();
    w.peer("b", |p| p.relay = Some(RelayReport { open_connections: 3, ..RelayReport::default() }));
    assert_eq!(w.holders(), ["a", "b", "c"]);
    assert!(w.relay_plan().directions.is_searching(&name("a")));
    assert_eq!(w.engine.relay_status(w.now, &name("b")).remaining_connections.map(|(open, _)| open), Some(3));
    w.run_by(LIMIT + secs(1), ms(100));
    assert_eq!(w.holders(), ["a"]);
    assert!(!w.relay_plan().directions.is_searching(&name("a")), "the owner is at rest");
    assert_eq!(w.engine.relay_status(w.now, &name("b")).remaining_connections, None);
}

#[test]
fn a_former_owner_that_cannot_serve_is_no_holder() {
    let cases: [fn(&mut World); 4] = [
        |w| w.relay_finds(silent("b", secs(3))),
        |w| {
            w.relay_finds(|view| {
                view.tunnel_probes.get_mut(&name("b")).unwrap().state = Some(ProbedHostState::default())
            })
        },
        |w| {
            drop(w.peer("b", |p| {
                (p.ineligible, p.is_reachable) = (Some("its interface is detached".into()), false)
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
            has_relay(p);
            p.is_reachable = false;
        });
        w.relay_finds(|_| {});
        assert_eq!(w.holders(), ["a", "b", "c"], "its HAProxy serves without vipd");
    }
}

#[test]
fn a_lost_owners_kernel_must_answer_within_the_grace() {
    let mut w = failed_over();
    assert_eq!(w.holders(), ["a", "b"]);
    w.run(ms(1_800));
    w.relay_finds(silent("b", ms(2_101)));
    assert_eq!(w.holders(), ["a", "b"], "its machine may only have paused");
    assert!(w.relay_plan().probe_interval(&name("a"), w.engine.relay.view()) < timing::PROBE_INTERVAL);
    w.run(ms(250));
    w.relay_finds(silent("b", ms(2_352)));
    assert_eq!(w.holders(), ["a"]);
    w.relay_finds(|_| {});
    assert_eq!(w.holders(), ["a", "b"]);
}

#[test]
fn a_holder_that_missed_a_probe_comes_last() {
    let mut w = third_owner();
    w.relay_finds(silent("b", ms(10)));
    assert_eq!(w.relay_plan().directions.likely_holders.len(), 3);
    w.relay_finds(silent("b", secs(1)));
    assert_eq!(
        (w.holders().len(), w.relay_plan().directions.likely_holders),
        (3, [name("a"), name("c")].into())
    );
}

#[test]
fn a_lost_holder_comes_last_on_slow_networks() {
    let mut w = third_owner();
    w.relay_finds(|view| {
        silent("b", secs(1))(view);
        silent("c", ms(200))(view);
    });
    assert_eq!(w.relay_plan().directions.likely_holders, [name("a"), name("c")].into());
}

#[test]
fn probes_are_frequent_while_connections_depend_on_them() {
    let interval = |w: &World| w.relay_plan().probe_interval(&name("a"), w.engine.relay.view());
    let mut w = owner();
    assert_eq!(interval(&w), secs(1));
    w.relay_finds(silent("b", secs(3)));
    assert_eq!(interval(&w), ms(250), "b may return");
    assert_eq!(interval(&failed_over()), secs(1), "no holder comes after b");
    assert_eq!(interval(&third_owner()), ms(250), "b would swallow the packets for c");
}

#[test]
fn directions_omit_unreachable_holders() {
    let mut w = third_owner();
    let holders_of_b = |w: &World| w.directions_for("b").holders.len();
    for (who_misses, who_reports, holders) in [("b", "bc", 2), ("c", "bc", 3), ("c", "c", 2), ("bc", "", 3)] {
        for (one, other) in [("b", "c"), ("c", "b")] {
            w.peer(one, |p| {
                has_relay(p);
                p.is_reachable = who_reports.contains(one);
                p.relay.as_mut().unwrap().unreached.extend(who_misses.contains(one).then(|| name(other)));
            });
        }
        assert_eq!((holders_of_b(&w), w.holders().len()), (holders, 3));
    }
}

#[test]
fn a_host_with_stalled_forwarding_serves_locally() {
    let stalls = |has_address| {
        move |view: &mut RelayView| {
            view.tunnel_probes.get_mut(&name("b")).unwrap().state =
                Some(ProbedHostState { has_address, has_traffic: true, is_stalled: true });
        }
    };
    let mut w = third_owner();
    let target = |w: &World, host: &str| {
        let target = w.directions_for(host).new_connections_to;
        assert_eq!(w.engine.relay_status(w.now, &name(host)).forwards_to, target);
        target
    };
    w.relay_finds(stalls(true));
    assert_eq!((target(&w, "b"), target(&w, "c")), (None, Some(name("a"))));
    w.relay_finds(stalls(false));
    assert_eq!(target(&w, "b"), Some(name("a")));
    assert!(w.engine.relay_status(w.now, &name("b")).is_stalled);
    w.peer("b", |p| {
        has_relay(p);
        p.health = Health::Unhealthy("down".into());
    });
    w.relay_finds(stalls(true));
    assert_eq!(target(&w, "b"), Some(name("a")));

    let mut former = World::former_owner();
    former.relay_finds(|view| view.is_stalled = true);
    assert_eq!(former.target_of_new_connections(), None);
    former.unhealthy();
    assert_eq!(former.target_of_new_connections().as_deref(), Some("b"));
}

#[test]
fn a_follower_forwards_only_to_a_serving_owner() {
    assert_eq!(World::former_owner().target_of_new_connections().as_deref(), Some("b"));
    let cases: [fn(&mut World); 4] = [
        |w| w.relay_finds(silent("b", secs(3))),
        |w| drop(w.peer("b", |p| p.relay = None)),
        |w| {
            w.peer("b", |p| {
                has_relay(p);
                p.health = Health::Unhealthy("down".into());
            });
        },
        |w| {
            w.peer("b", |p| {
                has_relay(p);
                p.is_reachable = false;
            });
        },
    ];
    for change in cases {
        let mut w = World::former_owner();
        change(&mut w);
        assert_eq!((w.target_of_new_connections(), w.directed_hosts().len()), (None, 0));
    }
}

#[test]
fn an_unhealthy_follower_forwards_to_a_silent_owner() {
    let mut w = World::former_owner();
    w.peer("b", |p| {
        has_relay(p);
        p.is_reachable = false;
    });
    w.unhealthy();
    assert_eq!(w.target_of_new_connections().as_deref(), Some("b"));
}

#[test]
fn an_unhealthy_owner_hands_over_without_ec2() {
    let mut w = owner();
    w.peer("c", |p| p.is_reachable = false);
    w.peer("b", |p| p.ec2_problem = Some("timed out".into()));
    assert!(w.engine.why_unfit(&name("b")).is_some() && !w.engine.is_handing_over());
    w.unhealthy();
    w.apply_all();
    assert_eq!(w.transfers(), [B]);
}

/// Another move would change no route, and would start the `relay.limit_s` countdown for the connections served here.
#[test]
fn forwarding_prevents_a_turn_while_ec2_hangs() {
    for (is_forwarded, hands_over) in [(true, false), (false, true)] {
        let mut w = failed_over();
        (w.hands.swap, w.hands.look) = (false, false);
        w.change_addresses();
        w.relay_finds(silent("b", if is_forwarded { ms(0) } else { secs(3) }));
        let silence = CloudError::Timeout { action: "ReplaceRoute", ms: 1_000 };
        for _ in 0..8 {
            w.finish(&SwapOutcome::Unknown(silence.clone()));
            w.looks_fail(secs(1), &silence);
        }
        assert_eq!(!w.transfers().is_empty(), hands_over);
    }
}

#[test]
fn an_unreported_host_is_directed_if_it_answers() {
    let mut w = failed_over();
    w.peer("b", |p| p.is_reachable = false);
    w.change_addresses();
    w.relay_finds(|_| {});
    assert_eq!(
        (w.directed_hosts(), w.holders().contains(&"b".to_owned())),
        (vec!["b".to_owned(), "c".to_owned()], true)
    );
}

/// One route has moved. The clients of the other route need an owner that reaches EC2.
#[test]
fn a_member_of_unknown_health_gets_a_turn() {
    let mut w = failed_over();
    w.peer("b", |p| (p.is_reachable, p.eni) = (false, Some(eni("eni-b"))));
    w.peer("c", |p| {
        has_relay(p);
        p.health = Health::Unknown("its socket cannot be read".into());
    });
    (w.hands.swap, w.hands.look) = (false, false);
    w.change_addresses();
    w.relay_finds(silent("b", secs(3)));
    let silence = CloudError::Timeout { action: "ReplaceRoute", ms: 1_000 };
    let (swap, permit) = w.air.remove(0);
    w.finish_one(swap, permit, done());
    for _ in 0..20 {
        w.finish(&SwapOutcome::Unknown(silence.clone()));
        w.looks_fail(secs(1), &silence);
    }
    assert_eq!(w.transfers().first(), Some(&C));
}

/// All routes pointed to b, which forwards. Then c became the owner, and was lost in the middle of its move. So some
/// routes may point to c, and this member hands over if its own calls to EC2 keep failing.
#[test]
fn a_possibly_stranded_route_starts_a_turn() {
    let mut w = World::with(|s| s.relay_limit = LIMIT);
    w.peer("b", |p| {
        has_relay(p);
        (p.has_addresses, p.applied) = (false, u64::MAX);
        p.health = Health::Unknown("its socket cannot be read".into());
    });
    w.peer("c", |p| p.is_reachable = false);
    w.claimed_by("b", 1, &[]);
    w.end_move(true);
    w.claimed_by("c", 2, &[]);
    w.end_move(false);
    w.follow(2, Some(C));
    (w.hands.swap, w.hands.look) = (false, false);
    w.lead(3);
    w.acknowledge();
    w.apply_all();
    w.change_addresses();
    w.relay_finds(silent("c", secs(3)));
    let silence = CloudError::Timeout { action: "ReplaceRoute", ms: 1_000 };
    for _ in 0..20 {
        w.finish(&SwapOutcome::Unknown(silence.clone()));
        w.looks_fail(secs(1), &silence);
    }
    assert_eq!(w.transfers().first(), Some(&B));
}

/// EC2 throttles the whole account, so another owner would do no better.
#[test]
fn a_throttled_but_forwarded_route_starts_no_turn() {
    for (is_forwarded, hands_over) in [(true, false), (false, true)] {
        let mut w = failed_over();
        w.peer("b", |p| (p.is_reachable, p.eni) = (false, Some(eni("eni-b"))));
        w.hands.swap = false;
        w.change_addresses();
        w.relay_finds(silent("b", if is_forwarded { ms(0) } else { secs(3) }));
        for _ in 0..80 {
            w.finish(&SwapOutcome::Refused(CloudError::Throttled { action: "ReplaceRoute" }));
            w.run(ms(100));
        }
        assert_eq!(!w.transfers().is_empty(), hands_over);
    }
}

/// In the first case, the responses of c are only slow.
#[test]
fn an_isolated_owner_keeps_its_holders_briefly() {
    let mut w = third_owner();
    w.run(secs(20));
    for (b, c, holders) in [(5, 1, 2), (5, 5, 3), (16, 16, 1)] {
        w.relay_finds(|view| {
            silent("b", secs(b))(view);
            silent("c", secs(c))(view);
        });
        assert_eq!(w.holders().len(), holders, "silent for {b} s and {c} s");
    }
}

/// Like a witness, c has never answered a probe.
#[test]
fn a_host_without_a_relay_proves_no_isolation() {
    let mut w = third_owner();
    w.run(secs(20));
    w.relay_finds(|view| {
        silent("b", secs(5))(view);
        silent("c", secs(20))(view);
        view.tunnel_probes.get_mut(&name("c")).unwrap().state = None;
    });
    assert_eq!(w.holders(), ["a"]);
}
