//! Runs the recipe for a database, and judges it by what a pool's connections get.

use std::time::Duration;

use super::{Connection, FAILED_SERVERS, Fault, MOVE_BOUND, SERVERS, Site, lab, recipe, replaced};
use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, until};

const PORT: u16 = 5432;

/// The recipe's `tcp-ut`, and the interval of its keepalives.
const CLOSING_TIME: Duration = Duration::from_secs(20 + 5);

/// Starts a site with `database` as its recipe. The server blue is the primary, and both servers answer their checks themselves.
fn start<'a>(lab: &'a Lab, database: &str) -> Site<'a> {
    let database = replaced(database, " port 8008", "");
    let database =
        replaced(&replaced(&database, "10.0.1.30:5432", SERVERS[0].1), "10.0.2.30:5432", SERVERS[1].1);
    // The other backend has a server of its own, so that only the database fails.
    let application = replaced(recipe(FAILED_SERVERS), SERVERS[0].1, SERVERS[2].1);
    lab.configure(&[
        "health.service_ports=[8080,5432]",
        r#"health.required_backends=["application","database"]"#,
    ]);
    let site = Site::start(lab, &[application, database].concat());
    make_primary(&site, "blue");
    site
}

/// Lets the other server fail its checks, and waits until the owner's HAProxy has noticed that.
fn make_primary(site: &Site<'_>, primary: &str) {
    let (replica, row) = if primary == "blue" { ("green", "db-2") } else { ("blue", "db-1") };
    site.faults.lock().unwrap().clear();
    MEMBERS.into_iter().for_each(|member| site.fail(member, replica, Fault::FailsChecks));
    wait_until_down(site, row);
    site.wait_for_answer(PORT, primary);
}

fn wait_until_down(site: &Site<'_>, server: &str) {
    for member in MEMBERS {
        until(&format!("{server} is down on {member}"), BOUND, || {
            let table = site.lab.haproxy_response(member, "show stat");
            let mut rows = table.lines().filter(|row| row.starts_with(&format!("database,{server},")));
            holds(rows.any(|row| row.contains(",DOWN")), || table.clone())
        });
    }
}

fn reload_owner(site: &Site<'_>) {
    site.haproxys[site.first_owner.as_str()].reload_beside_old_worker();
    wait_until_down(site, "db-2");
    site.assert_in_service();
}

/// Opens a pool, reloads the owner's HAProxy, and cuts the owner's path to the database. Returns once the VIP has moved, with a
/// connection that has sent a query since, one that was waiting for a result, and an idle one.
fn lose_the_path(site: &Site<'_>) -> [Connection; 3] {
    let (lab, owner) = (site.lab, site.first_owner.as_str());
    let mut pool = [(); 3].map(|()| site.connect_to(PORT));
    reload_owner(site);
    for connection in &mut pool {
        assert_eq!(connection.get().1, format!("{owner} blue"), "the reload has broken the pool");
    }
    let [querying, waiting, _] = &mut pool;
    site.fail(owner, "blue", Fault::Hangs);
    waiting.send();
    assert!(!waiting.is_closed_within(Duration::from_millis(500)));
    let chain = "chain input { type filter hook input priority 0; tcp dport { 9020, 9021 } drop; }";
    lab.exec_in(owner, &["nft", &format!("table inet database {{ {chain}; }}")]);
    querying.send();
    until("another member serves the database", MOVE_BOUND, || {
        let answer = site.answer(PORT)?;
        holds(!answer.starts_with(owner) && answer.ends_with("blue"), || answer)
    });
    pool
}

#[test]
#[ignore = "release: it waits 20 seconds for tcp-ut"]
fn a_pool_leaves_an_old_worker_that_has_lost_its_server() {
    let lab = lab("rcppool");
    let site = start(&lab, recipe("A database"));
    let (_, findings) = lab.vipctl_json(&site.first_owner, &["doctor"]);
    assert!(!findings.to_string().contains("haproxy-settings"), "{findings}");
    for (index, mut connection) in lose_the_path(&site).into_iter().enumerate() {
        assert!(connection.is_closed_within(CLOSING_TIME), "connection {index} still hangs");
    }
}

/// Starts a site whose primary has `line` as its server line, in which `NAME` stands for a host name and its port.
fn start_with_name<'a>(lab: &'a Lab, line: &str) -> Site<'a> {
    let (_, port) = SERVERS[0].2.split_once(':').unwrap();
    let named = replaced(line, "NAME", &format!("localhost:{port}"));
    let resolvers = "resolvers vpc\n    nameserver one 127.0.0.1:9\n    hold timeout 1h\n    hold other 1h\n    hold refused 1h\n";
    let database = replaced(
        recipe("A database"),
        "    server db-1 10.0.1.30:5432",
        &format!("    # 10.0.1.30:5432\n    {named}"),
    );
    start(lab, &(database + resolvers))
}

#[test]
#[ignore = "release: it waits 20 seconds for tcp-ut"]
fn a_host_name_needs_its_family() {
    let cases = [
        ("rcpname", "server db-1 NAME resolvers vpc resolve-prefer ipv4", false),
        ("rcpfamily", "server db-1 ipv4@NAME resolvers vpc", true),
        ("rcptemplate", "server-template db- 1 ipv4@NAME resolvers vpc", true),
    ];
    for (name, line, is_in_force) in cases {
        let lab = lab(name);
        let site = start_with_name(&lab, line);
        let (_, findings) = lab.vipctl_json(&site.first_owner, &["doctor"]);
        assert_eq!(findings.to_string().contains("lacks tcp-ut 20s"), !is_in_force, "{line}: {findings}");
        let [mut querying, ..] = lose_the_path(&site);
        assert_eq!(querying.is_closed_within(CLOSING_TIME), is_in_force, "{line}");
    }
}

#[test]
#[ignore = "release: it waits 20 seconds for tcp-ut"]
fn a_pool_hangs_with_the_timeout_in_default_server() {
    let lab = lab("rcppoolhang");
    let without = replaced(recipe("A database"), " tcp-ut 20s", "");
    let site = start(&lab, &replaced(&without, "default-server", "default-server tcp-ut 20s"));
    let (_, findings) = lab.vipctl_json(&site.first_owner, &["doctor"]);
    assert!(findings.to_string().contains("lacks tcp-ut 20s"), "{findings}");
    let [mut querying, ..] = lose_the_path(&site);
    assert!(!querying.is_closed_within(CLOSING_TIME));
}

#[test]
#[ignore = "release: it tests a recipe of the manual, mostly HAProxy's part"]
fn only_the_old_worker_stays_on_a_former_primary() {
    let lab = lab("rcpprimary");
    let site = start(&lab, recipe("A database"));
    let mut older = site.connect_to(PORT);
    reload_owner(&site);
    let mut newer = site.connect_to(PORT);
    make_primary(&site, "green");
    assert!(newer.is_closed_within(BOUND));
    assert_eq!(older.get().1, format!("{} blue", site.first_owner));
}
