//! `vipctl drain`, `undrain`, `pause` and `resume`, and the option `--force`.

use tokio::io::BufReader;
use vipd_api::proto::order_request::Order;
use vipd_api::proto::{Move, StandingOrders};

use super::*;

fn moved() -> Move {
    Move {
        kind: "switchover".into(),
        from: Some("az-b".into()),
        to: "az-a".into(),
        term: 8,
        reason: "az-b is drained".into(),
        total_ms: Some(63.0),
        ..Move::default()
    }
}

#[tokio::test]
async fn each_order_is_sent_once_and_confirmed() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    for (arguments, words) in [
        (&["drain", "az-c"][..], "az-c is drained: it owns nothing until vipctl undrain az-c\n"),
        (&["undrain", "az-c"], "az-c may own the VIP\n"),
        (
            &["pause"],
            "the cluster is paused: the VIP stays, unless its owner dies or stops, until vipctl resume\n",
        ),
        (&["resume"], "the cluster is not paused: the VIP moves when it has to\n"),
    ] {
        let output = vipctl(&[&endpoint], arguments).await;
        assert_eq!(code(output.status), 0, "{}", text(&output.stderr));
        assert_eq!(text(&output.stdout), words);
    }
    let orders = fake.script(|s| s.orders.clone());
    let kinds: Vec<Order> = orders.iter().map(|o| o.order()).collect();
    assert_eq!(kinds, [Order::Drain, Order::Undrain, Order::Pause, Order::Resume]);
    let members: Vec<&str> = orders.iter().map(|o| o.member.as_str()).collect();
    assert_eq!(members, ["az-c", "az-c", "", ""]);
    let waits: Vec<u64> = orders.iter().map(|o| o.wait_ms).collect();
    assert_eq!(waits, [10_000, 2_500, 2_500, 2_500], "the member must time out before vipctl does");
    assert!(orders.iter().all(|o| !o.force));
}

/// az-b's own view is not enough, because it lacks the connections that az-c still serves.
#[tokio::test]
async fn until_idle_waits_for_the_leader() {
    let fake = Fake::new();
    fake.script(|s| s.group = Answer::Fails(tonic::Status::unavailable("there is no leader")));
    let endpoint = fake.on_tcp().await;
    let mut draining = command(&[&endpoint], &["drain", "az-c", "--until-idle"]).spawn().unwrap();
    follow::until_asked(&fake, 3).await;
    assert!(draining.try_wait().unwrap().is_none(), "it waits for the leader");
    fake.script(|s| s.group = Answer::Is(steady()));
    let status = tokio::time::timeout(BOUND, draining.wait()).await.expect("it ends in time").unwrap();
    assert_eq!(code(status), 0);
}

/// A route may still point to the drained host. If that host cannot forward, it serves those clients itself.
#[tokio::test]
async fn until_idle_waits_for_traffic_to_stop() {
    let fake = Fake::new();
    let mut entered = steady();
    entered.members[2].relay = Some(vipd_api::proto::RelayState { has_traffic: true, ..Default::default() });
    fake.script(|s| s.group = Answer::Is(entered));
    let endpoint = fake.on_tcp().await;
    let mut drain = command(&[&endpoint], &["drain", "az-c", "--until-idle"]);
    let mut draining = drain.stderr(std::process::Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(draining.stderr.take().unwrap()).lines();
    assert_eq!(progress.next_line().await.unwrap().as_deref(), Some("clients' packets still enter at az-c"));
    assert!(draining.try_wait().unwrap().is_none(), "clients still depend on the host");
    fake.script(|s| s.group = Answer::Is(steady()));
    let status = tokio::time::timeout(BOUND, draining.wait()).await.expect("it ends in time").unwrap();
    assert_eq!(code(status), 0);
}

/// The former owner counts its connections only after the routes have moved, so the first status may lack them.
#[tokio::test]
async fn until_idle_prints_a_late_count() {
    let with = |has_traffic, connections| {
        let mut status = steady();
        status.members[2].relay =
            Some(vipd_api::proto::RelayState { has_traffic, connections, ..Default::default() });
        Answer::Is(status)
    };
    let fake = Fake::new();
    fake.script(|s| s.group = with(true, 0));
    let endpoint = fake.on_tcp().await;
    let mut drain = command(&[&endpoint], &["drain", "az-c", "--until-idle"]);
    let mut draining = drain.stderr(std::process::Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(draining.stderr.take().unwrap()).lines();
    assert_eq!(progress.next_line().await.unwrap().as_deref(), Some("clients' packets still enter at az-c"));
    fake.script(|s| (s.group, s.group_given) = (with(true, 200), 0));
    let counted = async {
        while fake.script(|s| s.group_given) == 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(BOUND, counted).await.expect("it asks again");
    fake.script(|s| s.group = with(false, 0));
    assert_eq!(progress.next_line().await.unwrap().as_deref(), Some("az-c still serves 200 connections"));
    let status = tokio::time::timeout(BOUND, draining.wait()).await.expect("it ends in time").unwrap();
    assert_eq!(code(status), 0);
}

/// A member without a majority returns no error. It responds with its own view, which may be outdated.
#[tokio::test]
async fn until_idle_waits_for_a_majority() {
    let fake = Fake::new();
    let alone = Status { state: "no-quorum".into(), ..steady() };
    fake.script(|s| (s.local, s.group) = (alone.clone(), Answer::Is(alone)));
    let endpoint = fake.on_tcp().await;
    let mut draining = command(&[&endpoint], &["drain", "az-c", "--until-idle"]).spawn().unwrap();
    follow::until_asked(&fake, 3).await;
    assert!(draining.try_wait().unwrap().is_none(), "its view may be old");
    fake.script(|s| (s.local, s.group) = (steady(), Answer::Is(steady())));
    let status = tokio::time::timeout(BOUND, draining.wait()).await.expect("it ends in time").unwrap();
    assert_eq!(code(status), 0);
}

#[tokio::test]
async fn vipctl_prefers_a_member_with_a_majority() {
    let (alone, well) = (Fake::new(), Fake::new());
    alone.script(|s| s.local.state = "no-quorum".into());
    let endpoints = [alone.on_tcp().await, well.on_tcp().await];
    let orders = || [&alone, &well].map(|fake| fake.script(|s| s.orders.len()));
    assert_eq!(code(vipctl(&[&endpoints[0], &endpoints[1]], &["pause"]).await.status), 0);
    assert_eq!(orders(), [0, 1]);
    assert_eq!(code(vipctl(&[&endpoints[0]], &["pause"]).await.status), 0);
    assert_eq!(orders(), [1, 1]);
}

#[tokio::test]
async fn a_drain_of_the_owner_prints_the_move() {
    let fake = Fake::new();
    fake.script(|s| {
        s.order = Answer::Is(StandingOrders {
            drained: vec!["az-b".into()],
            last_move: Some(moved()),
            warnings: vec!["the open connections are reset: relay.limit_s is 0 on az-b".into()],
            ..StandingOrders::default()
        });
    });
    let endpoint = fake.on_tcp().await;
    let output = vipctl(&[&endpoint], &["drain", "az-b", "--wait", "3s", "--force"]).await;
    assert_eq!(text(&output.stderr), "warning: the open connections are reset: relay.limit_s is 0 on az-b\n");
    let page = text(&output.stdout);
    assert!(
        page.starts_with("switchover az-b -> az-a in 63 ms, term 8: az-b is drained\n")
            && page.ends_with("az-b is drained: it owns nothing until vipctl undrain az-b\n"),
        "{page}"
    );
    let asked = fake.script(|s| s.orders[0].clone());
    assert_eq!((asked.wait_ms, asked.force), (3_000, true));

    let answer = json(&vipctl(&[&endpoint], &["drain", "az-b", "-o", "json"]).await);
    assert_eq!(answer["drained"], serde_json::json!(["az-b"]));
    assert_eq!(answer["last_move"]["to"], "az-a");
    assert_eq!((&answer["paused"], &answer["paused_since"]), (&false.into(), &Value::Null));
}

#[tokio::test]
async fn an_order_without_a_move_prints_null() {
    let fake = Fake::new();
    fake.script(|s| {
        let paused_since = Some("2026-11-22T10:00:00Z".to_owned());
        s.order = Answer::Is(StandingOrders { paused: true, paused_since, ..StandingOrders::default() });
    });
    let answer = json(&vipctl(&[&fake.on_tcp().await], &["-o", "json", "pause"]).await);
    let expected = serde_json::json!({
        "drained": [], "paused": true, "paused_since": "2026-11-22T10:00:00Z", "last_move": null,
        "warnings": [],
    });
    assert_eq!(answer, expected);
}

#[tokio::test]
async fn a_refused_order_has_its_exit_code() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    for verb in [&["drain", "az-b"][..], &["undrain", "az-b"], &["pause"], &["resume"]] {
        for (kind, exit) in [("failed", 1), ("no-quorum", 3), ("refused", 4)] {
            fake.script(|s| s.order = Answer::Fails(failure(kind)));
            let output = vipctl(&[&endpoint], verb).await;
            assert_eq!(code(output.status), exit, "{verb:?} {kind}");
            let expected = format!("error: the {kind} cause\nnext: the {kind} next step\n");
            assert_eq!(text(&output.stderr), expected);
        }
    }
}

#[tokio::test]
async fn fault_69_an_unanswered_order_times_out() {
    let fake = Fake::new();
    fake.script(|s| s.order = Answer::Never);
    let living = fake.on_tcp().await;
    let closed = nobody().await;
    for verb in [&["drain", "az-b", "--wait", "200ms"][..], &["undrain", "az-b"], &["pause"], &["resume"]] {
        let arguments = [&["--timeout", "2s"], verb].concat();
        let output = vipctl(&[&living], &arguments).await;
        assert_eq!(code(output.status), 3, "{verb:?}");
        assert!(text(&output.stderr).contains("the outcome is unknown"), "{verb:?}");
        let output = vipctl(&[&closed], &arguments).await;
        assert_eq!(code(output.status), 5, "{verb:?}");
    }
    assert_eq!(fake.script(|s| s.orders.len()), 4, "each order was sent once");
}

#[tokio::test]
async fn transfer_can_be_forced() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    vipctl(&[&endpoint], &["transfer-leader"]).await;
    vipctl(&[&endpoint], &["transfer-leader", "--force"]).await;
    let forced: Vec<bool> = fake.script(|s| s.transfers.iter().map(|t| t.force).collect());
    assert_eq!(forced, [false, true]);
}

#[tokio::test]
async fn status_shows_drains_and_the_pause() {
    let fake = Fake::new();
    fake.script(|s| {
        let mut status = Status {
            state: "paused".into(),
            paused: true,
            paused_since: Some("2026-11-22T10:00:00Z".into()),
            ..steady()
        };
        status.add_problem(vipd_api::proto::Problem::new(
            vipd_api::problem::ProblemKind::Paused,
            "paused since 2026-11-22T10:00:00Z",
        ));
        status.members[2].drained = true;
        s.group = Answer::Is(status);
    });
    let endpoint = fake.on_tcp().await;
    let output = vipctl(&[&endpoint], &["status"]).await;
    let page = text(&output.stdout);
    assert!(page.starts_with("edge  paused   owner az-b"), "{page}");
    assert!(page.contains("\n  ! paused since 2026-11-22T10:00:00Z\n"), "{page}");
    assert!(page.contains("\n  az-c: drained\n"), "{page}");
    assert_eq!(code(output.status), 0, "a pause is no failure");
    let status = json(&vipctl(&[&endpoint], &["status", "-o", "json"]).await);
    assert_eq!((&status["state"], &status["paused"]), (&"paused".into(), &true.into()));
    assert_eq!(status["members"][2]["drained"], true);

    let mut watch = Watch::start(&endpoint, &[]);
    let line = "paused owner=az-b leader=az-b term=7 epoch=93 members=3/3 routes=2/2 drained=az-c; \
                paused since 2026-11-22T10:00:00Z";
    assert_eq!(watch.line().await, line);
    assert_eq!(watch.interrupt().await, 0);
}
