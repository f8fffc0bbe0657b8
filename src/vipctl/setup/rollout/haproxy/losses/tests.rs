use super::*;

fn service(invocation: &str, pids: &[u32]) -> ServiceReport {
    ServiceReport {
        invocation: invocation.to_owned(),
        processes: pids.iter().map(|pid| (*pid, 0)).collect(),
        master: pids.first().map(|pid| (*pid, 0)),
        proxies: None,
    }
}

#[test]
fn a_reload_keeps_the_master_and_adds_a_worker() {
    let before = service("a", &[1, 2]);
    assert_eq!(describe_death(&before, &service("a", &[1, 2, 3])), None);
    assert_eq!(describe_death(&service("", &[]), &service("b", &[4, 5])), None, "the rollout has started it");
    for now in [service("a", &[]), service("b", &[1, 3]), service("a", &[4, 5]), service("a", &[1, 2])] {
        assert!(describe_death(&before, &now).is_some(), "{now:?}");
    }
}

#[test]
fn only_a_backend_that_had_a_server_and_still_exists_is_lost() {
    let with = |backends: &[(&str, bool)]| {
        let backends = backends.iter().map(|(name, is_up)| ((*name).to_owned(), *is_up)).collect();
        ServiceReport {
            proxies: Some(ProxyReading { backends, ..ProxyReading::default() }),
            ..ServiceReport::default()
        }
    };
    let before = with(&[("lost", true), ("kept", true), ("dropped", true), ("down", false)]);
    let now = with(&[("lost", false), ("kept", true), ("new", false), ("down", false)]);
    assert_eq!(lost_backends(&before, &now).collect::<Vec<_>>(), ["lost"]);
}

#[test]
fn a_frontend_is_worse_only_if_its_successes_have_turned_into_failures() {
    let traffic =
        |(served, failed), seconds| FrontendTraffic { served, failed, time: Duration::from_secs(seconds) };
    for (before, after, is_worse, story) in [
        ((100, 0), (0, 30), true, "everybody is denied"),
        ((100, 0), (5, 25), true, "most requests fail"),
        ((100, 0), (30, 0), false, "all is well"),
        ((100, 0), (30, 500), false, "a scanner joins the clients"),
        ((3, 0), (0, 500), false, "a scanner finds a quiet frontend"),
        ((100, 0), (0, 0), false, "the clients have left"),
        ((40, 60), (0, 30), false, "it has failed before"),
    ] {
        assert_eq!(traffic(after, 3).is_worse_than(&traffic(before, 10)), is_worse, "{story}");
    }
}
