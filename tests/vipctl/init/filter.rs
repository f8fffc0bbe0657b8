//! The line for `haproxy.cfg` that `vipctl init --untracked` prints.

use serde_json::{Value, json};

use super::untracked::{UNTRACKED, add_neighbour, private_vpc};
use super::{HOSTS, Machine, command, rule};

const LOCAL: &str = "127.0.0.0/8 192.168.77.10 ::1";

/// Returns a machine with a VPC whose hosts have these inbound rules.
fn admitting(inbound: &[Value]) -> Machine {
    let machine = private_vpc();
    set_inbound(&machine, inbound);
    machine
}

fn set_inbound(machine: &Machine, inbound: &[Value]) {
    machine.set_rules(inbound, &[rule("-1", 0, 0, "0.0.0.0/0")], &[]);
}

/// Records the rule that admits `network` to port 80, as `aws.sh` does.
fn record_as_added(machine: &Machine, network: &str) {
    let record = format!("rule sg-1 IpProtocol=tcp,FromPort=80,ToPort=80,IpRanges=[{{CidrIp={network}}}]\n");
    std::fs::write(machine.0.path().join("edge/aws.added"), record).unwrap();
}

fn line(ports: &str, sources: &str) -> String {
    format!("tcp-request connection reject if {{ dst_port {ports} }} !{{ src {sources} }}")
}

#[tokio::test]
async fn the_filter_admits_clients_and_probes() {
    let (_, page) = private_vpc().init(&[&HOSTS, &UNTRACKED, &["--clients=10.0.2.0/23"]]).await;
    assert_eq!(page["haproxy_filter"], line("80", &format!("10.0.1.10 10.0.2.0/23 {LOCAL}")));
    assert!(!page["warnings"].to_string().contains("haproxy.cfg"), "{page}");
}

#[tokio::test]
async fn each_port_keeps_its_present_clients() {
    let machine = admitting(&[
        rule("-1", 0, 0, "10.8.0.0/16"),
        rule("tcp", 400, 500, "10.20.0.0/16"),
        rule("tcp", 22, 22, "10.30.0.0/16"),
        rule("udp", 80, 80, "10.40.0.0/16"),
    ]);
    let (_, page) = machine.init(&[&HOSTS, &UNTRACKED, &["--port=443", "--port=8080"]]).await;
    let lines = [
        line("80 8080", &format!("10.0.0.0/16 10.8.0.0/16 {LOCAL}")),
        line("443", &format!("10.0.0.0/16 10.8.0.0/16 10.20.0.0/16 {LOCAL}")),
    ];
    assert_eq!(page["haproxy_filter"], lines.join("\n"));
}

#[tokio::test]
async fn sources_without_a_network_are_named() {
    let list = json!({"IpProtocol": "tcp", "FromPort": 80, "ToPort": 80, "PrefixListIds": [{"PrefixListId": "pl-7"}]});
    let machine = admitting(&[rule("tcp", 80, 80, "sg-9"), list]);
    let (_, page) = machine.init(&[&HOSTS, &UNTRACKED]).await;
    assert!(page["warnings"].to_string().contains("also admit sg-9 pl-7 to port 80"), "{page}");

    std::fs::remove_file(machine.0.path().join("describe-security-groups")).unwrap();
    let (_, page) = machine.init(&[]).await;
    assert!(page["warnings"].to_string().contains("may reject present clients"), "{page}");
}

#[tokio::test]
async fn a_shared_group_is_named_if_it_adds_clients() {
    let machine = admitting(&[rule("tcp", 80, 80, "sg-1")]);
    add_neighbour(&machine, "Groups", &json!([{"GroupId": "sg-1"}]));
    let (_, page) = machine.init(&[&HOSTS, &UNTRACKED, &["--clients=10.0.2.0/23"]]).await;
    assert!(page["warnings"].to_string().contains("also admit sg-1 to port 80"), "{page}");
    let (_, page) = machine.init(&[&["--clients=10.0.1.0/24"]]).await;
    assert!(!page["warnings"].to_string().contains("haproxy.cfg"), "{page}");
}

#[tokio::test]
async fn the_load_balancers_risk_is_named() {
    let machine = private_vpc();
    for option in ["--port=80", "--untracked"] {
        let mut init = command(&[], &[&["init", option], &HOSTS[..]].concat());
        let output = init.env("PATH", machine.0.path()).current_dir(machine.0.path()).output().await.unwrap();
        let page = String::from_utf8_lossy(&output.stdout);
        assert!(page.contains("an internet-facing Network Load Balancer"), "{output:?}");
    }
}

#[tokio::test]
async fn a_port_that_was_open_gets_no_line() {
    let machine = admitting(&[rule("tcp", 80, 80, "0.0.0.0/0")]);
    let (_, page) = machine.init(&[&HOSTS, &UNTRACKED]).await;
    assert!(page["haproxy_filter"].is_null(), "{page}");
    assert!(page["warnings"].to_string().contains("no filter for port 80"), "{page}");
}

#[tokio::test]
async fn the_rules_of_aws_sh_change_no_line() {
    let machine = admitting(&[rule("tcp", 80, 80, "10.8.0.0/16")]);
    let (_, first) = machine.init(&[&HOSTS, &UNTRACKED]).await;

    let sources = ["10.8.0.0/16", "0.0.0.0/0", "sg-1"];
    set_inbound(&machine, &sources.map(|source| rule("tcp", 80, 80, source)));
    record_as_added(&machine, "0.0.0.0/0");
    let (_, second) = machine.init(&[]).await;
    assert_eq!(second["haproxy_filter"], first["haproxy_filter"]);
    assert!(!second["warnings"].to_string().contains("haproxy.cfg"), "{second}");
}

#[tokio::test]
async fn a_former_client_leaves_the_filter() {
    for former in ["10.8.0.0/16", "0.0.0.0/0"] {
        let machine = private_vpc();
        machine.init(&[&HOSTS, &["--port=80", "--clients", former]]).await;
        set_inbound(&machine, &[rule("tcp", 80, 80, former)]);
        record_as_added(&machine, former);

        let path = machine.0.path().join("edge/group.toml");
        let description = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, description.replace(former, "10.0.0.0/16")).unwrap();
        let (_, page) = machine.init(&[&["--untracked"]]).await;
        assert_eq!(page["haproxy_filter"], line("80", &format!("10.0.0.0/16 {LOCAL}")), "{former}: {page}");
    }
}

#[tokio::test]
async fn a_witness_group_adds_no_client() {
    let machine = admitting(&[rule("tcp", 80, 80, "sg-d")]);
    let (code, page) = machine.init(&[&HOSTS[..2], &["--witness", HOSTS[2]], &UNTRACKED]).await;
    assert!(code == 0 && !page["warnings"].to_string().contains("haproxy.cfg"), "{page}");
}

/// The line stands in every frontend, and port 80 passes its clients to a second frontend on a local socket.
const CHAINED: &str = "
defaults
    mode http
    timeout connect 5s
    timeout client 5s
    timeout server 5s
listen outer
    mode tcp
    bind :::80 v4v6
    FILTER
    server inner abns@inner send-proxy-v2
frontend inner
    bind abns@inner accept-proxy
    bind *:8404
    FILTER
    http-request return status 200
";

/// Starts HAProxy, and prints the status of one request for each argument, which is `SOURCE URL`.
const REQUESTS: &str = r#"
ip link set lo up
haproxy -D -p haproxy.pid -f haproxy.cfg
trap 'kill $(cat haproxy.pid)' EXIT
for request; do
    set -- $request
    ip address replace "$1" dev lo nodad 2>/dev/null
    curl --silent --noproxy '*' --max-time 10 --interface "$1" --write-out '%{http_code} ' "$2" || true
done
"#;

#[tokio::test]
#[ignore = "test.sh: it needs root and HAProxy"]
async fn haproxy_rejects_only_what_the_open_rule_adds() {
    assert_filters(&[]).await;
    let more_than_a_line = (0..70).map(|n| rule("tcp", 80, 80, &format!("100.64.{}.0/24", 2 * n)));
    assert_filters(&Vec::from_iter(more_than_a_line)).await;
}

async fn assert_filters(other_rules: &[Value]) {
    let rules = [rule("tcp", 80, 80, "172.16.0.0/16"), rule("tcp", 80, 80, "::/0")];
    let machine = admitting(&[&rules, other_rules].concat());
    let (_, page) = machine.init(&[&HOSTS, &UNTRACKED]).await;
    let configuration = CHAINED.replace("FILTER", page["haproxy_filter"].as_str().unwrap());
    std::fs::write(machine.0.path().join("haproxy.cfg"), configuration).unwrap();
    let requests = [
        ("192.168.77.10 http://192.168.77.10", "200"),
        ("10.0.9.10 http://192.168.77.10", "200"),
        ("172.16.0.5 http://192.168.77.10", "200"),
        ("2001:db8::5 http://[2001:db8::5]", "200"),
        ("172.17.0.5 http://192.168.77.10:8404", "200"),
        ("172.17.0.5 http://192.168.77.10", "000"),
    ];
    let mut shell = std::process::Command::new("unshare");
    shell.args(["--net", "sh", "-ec", REQUESTS, "sh"]).args(requests.map(|(request, _)| request));
    let output = shell.current_dir(machine.0.path()).output().unwrap();
    let statuses = String::from_utf8_lossy(&output.stdout);
    assert_eq!(statuses.trim(), requests.map(|(_, status)| status).join(" "), "{output:?}");
}
