//! Tests the routes, the faults and the metadata service in a whole lab without vipd.

mod elastic_ips;
mod links;
mod security_groups;
mod zones;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use vip_lab::ns;

/// A running lab. Dropping it takes the lab down, even after a panic.
struct Lab {
    name: String,
    dir: PathBuf,
}

impl Lab {
    /// Starts a lab in which every member has the VIP.
    fn up(name: &str, more: &[&str]) -> Self {
        let lab = Self::bare(name, more);
        for member in ["a", "b", "c"] {
            lab.add_address(member, "192.168.77.10/32");
        }
        lab
    }

    fn bare(name: &str, more: &[&str]) -> Self {
        let name = format!("{name}{}", std::process::id() % 10_000);
        let dir = PathBuf::from(format!("/dev/shm/vip-lab-{name}"));
        let lab = Self { name, dir };
        lab.ok(&[&["up", "--no-vipd"], more].concat());
        lab
    }

    fn add_address(&self, member: &str, cidr: &str) {
        self.ok(&["ns", member, "--", "ip", "address", "add", cidr, "dev", "lo"]);
    }

    /// Runs `work` in the namespace of `a`, `client-a` or another host.
    fn within<T: Send>(&self, who: &str, work: impl FnOnce() -> std::io::Result<T> + Send) -> T {
        ns::within(&format!("{}-{who}", self.name), || Ok(work()?)).unwrap()
    }

    /// Returns the member that serves a request from the host `who` to `ip`. Returns `None` if connecting fails or
    /// takes over half a second.
    fn served_by(&self, who: &str, ip: &str) -> Option<String> {
        let address = SocketAddr::new(ip.parse().unwrap(), 8080);
        let mut stream =
            self.within(who, || Ok(TcpStream::connect_timeout(&address, Duration::from_millis(500)).ok()))?;
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer.lines().last().map(str::to_owned)
    }

    /// A value of a member's instance metadata, or `None` if IMDS answers with an error.
    fn metadata(&self, member: &str, path: &str) -> Option<String> {
        let ask = |request: &str| {
            let answer = self.http(member, "169.254.169.254", 80, request);
            let (head, body) = answer.split_once("\r\n\r\n").unwrap();
            head.contains(" 200 ").then(|| body.to_owned())
        };
        let token =
            ask(r"PUT /latest/api/token HTTP/1.0\r\nX-aws-ec2-metadata-token-ttl-seconds: 60\r\n\r\n")?;
        ask(&format!(r"GET /latest/meta-data/{path} HTTP/1.0\r\nX-aws-ec2-metadata-token: {token}\r\n\r\n"))
    }

    fn vipd_toml(&self, member: &str) -> String {
        std::fs::read_to_string(self.dir.join(member).join("vipd.toml")).unwrap()
    }

    fn run(&self, args: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vip-lab"));
        command.args(["--name", &self.name, "--dir"]).arg(&self.dir).args(args).output().unwrap()
    }

    fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.ok(args)).unwrap()
    }

    /// Sends requests for one second. Returns the members that responded, and the number of failed requests.
    fn load(&self) -> (Vec<String>, u64) {
        let report = self.json(&["load", "--seconds", "1", "--every-ms", "20", "--json"]);
        let owners = report["owners"].as_array().unwrap();
        (
            owners.iter().map(|o| o["member"].as_str().unwrap().into()).collect(),
            report["failed"].as_u64().unwrap(),
        )
    }

    /// Sends a raw HTTP request through bash's /dev/tcp, so that the tests do not need curl.
    fn http(&self, who: &str, ip: &str, port: u16, request: &str) -> String {
        let script = format!("exec 3<>/dev/tcp/{ip}/{port}; printf '{request}' >&3; timeout 2 cat <&3");
        let output = self.run(&["ns", who, "--", "timeout", "3", "bash", "-c", &script]);
        String::from_utf8_lossy_owned(output.stdout)
    }

    fn owner(&self) -> String {
        self.vip_served_by("client")
    }

    /// The member that answers a request from `who` to the VIP.
    fn vip_served_by(&self, who: &str) -> String {
        let answer = self.http(who, "192.168.77.10", 8080, r"GET / HTTP/1.0\r\n\r\n");
        answer.rsplit("\r\n\r\n").next().unwrap_or_default().trim().into()
    }

    /// Returns two members for the client's route: its target according to EC2, and the one that gets its packets.
    fn route(&self) -> Value {
        let route = &self.json(&["routes"])[0];
        json!([route["member"], route["effective_member"]])
    }

    /// Connects the client to `address` on az-a. Returns the client's end and az-a's end.
    fn connect(&self, address: SocketAddr) -> (TcpStream, TcpStream) {
        let timeout = Duration::from_secs(10);
        let listener = ns::within(&format!("{}-a", self.name), || Ok(TcpListener::bind(address)?)).unwrap();
        let connect = || Ok(TcpStream::connect_timeout(&address, timeout)?);
        let client = ns::within(&format!("{}-client", self.name), connect).unwrap();
        client.set_read_timeout(Some(timeout)).unwrap();
        (client, listener.accept().unwrap().0)
    }

    /// One of the counters that `nstat` prints on a member.
    fn kernel_counter(&self, member: &str, counter: &str) -> u64 {
        let counters = self.json(&["ns", member, "--", "nstat", "-aszj", counter]);
        counters["kernel"][counter].as_u64().unwrap()
    }

    /// Calls EC2 from the host `who`, and returns the raw response.
    fn ec2(&self, who: &str, form: &str) -> String {
        let head =
            r"User-Agent: test vipd/0.1.0 (cluster=edge; member=az-b; term=7; epoch=93)\r\nConnection: close";
        let form = form.replace('%', "%%");
        let length = form.replace("%%", "%").len();
        self.http(
            who,
            "10.0.0.2",
            5000,
            &format!(r"POST / HTTP/1.1\r\nHost: ec2\r\n{head}\r\nContent-Length: {length}\r\n\r\n{form}"),
        )
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let output = self.run(&["down"]);
        let left = Command::new("ip").args(["netns", "list"]).output().unwrap();
        let _ = std::fs::remove_dir_all(&self.dir);
        if !std::thread::panicking() {
            assert!(output.status.success(), "down: {}", String::from_utf8_lossy(&output.stderr));
            let left = String::from_utf8_lossy_owned(left.stdout);
            assert!(!left.contains(&format!("{}-", self.name)), "{left}");
        }
    }
}

const REPLACE_ROUTE: &str = "Action=ReplaceRoute&RouteTableId=rtb-0a&DestinationCidrBlock=192.168.77.10%2F32&NetworkInterfaceId=eni-0";

#[test]
fn traffic_follows_the_route_table() {
    let lab = Lab::up("lta", &[]);
    assert_eq!(lab.owner(), "az-a");
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", "b"]);
    assert_eq!(lab.owner(), "az-b");
    let answer = lab.ec2("c", &format!("{REPLACE_ROUTE}c"));
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("<return>true</return>"), "{answer}");
    assert_eq!(lab.owner(), "az-c");
    let calls = lab.json(&["calls"]);
    assert_eq!((&calls[0]["source"], &calls[0]["member"]), (&"hand".into(), &Value::Null));
    let swap = &calls[1];
    assert_eq!(
        (&swap["member"], &swap["claims_member"], &swap["term"]),
        (&"az-c".into(), &"az-b".into(), &7.into())
    );
    assert!(swap["executed_boot_ns"].as_u64() >= swap["received_boot_ns"].as_u64());
    // The other tables, which carry the traffic of the other zones, are unchanged.
    let others = lab.json(&["routes"]);
    assert_eq!((&others[1]["target"], &others[2]["target"]), (&"eni-0a".into(), &"eni-0a".into()));
    lab.ok(&["ec2", "delete-route", "--table", "rtb-0a"]);
    assert_eq!(lab.load().0, [""; 0]);
    assert!(lab.ec2("c", &format!("{REPLACE_ROUTE}c")).contains("There is no route defined"));
}

#[test]
fn routes_take_effect_after_their_lag() {
    let lab = Lab::up("lte", &[]);
    // az-b acts as the client of rtb-0b. Remove its VIP, so that its requests go to the router.
    lab.ok(&["ns", "b", "--", "ip", "address", "del", "192.168.77.10/32", "dev", "lo"]);
    lab.ok(&["ec2", "lag", "600000"]);
    let faults = lab.json(&["ec2", "lag", "700", "--table", "rtb-0b"]);
    assert_eq!(faults["lag_ms"], json!({"rtb-0a": 600_000, "rtb-0b": 700, "rtb-0c": 600_000}));
    assert!(lab.ec2("c", &format!("{REPLACE_ROUTE}c")).contains("<return>true</return>"));
    assert!(lab.ec2("c", "Action=DescribeRouteTables&RouteTableId.1=rtb-0a").contains("eni-0c"));
    let begun = Instant::now();
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", "c"]);
    wait_until("rtb-0b leads to az-c", || lab.vip_served_by("b") == "az-c");
    assert!(begun.elapsed() >= Duration::from_millis(700));
    assert_eq!((lab.owner(), lab.route()), ("az-a".into(), json!(["az-c", "az-a"])));
    lab.ok(&["ec2", "clear"]);
    assert_eq!((lab.owner(), lab.route()), ("az-c".into(), json!(["az-c", "az-c"])));
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", "a"]);
    assert_eq!(lab.owner(), "az-a");
    assert!(!lab.run(&["ec2", "lag", "5", "--table", "rtb-none"]).status.success());
}

#[test]
fn route_changes_take_effect_in_order() {
    let lab = Lab::up("ltf", &[]);
    lab.ok(&["ec2", "lag", "600000"]);
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", "b"]);
    lab.ok(&["ec2", "lag", "1"]);
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", "c"]);
    assert_eq!(lab.load(), (vec!["az-a".into()], 0));
    lab.ok(&["ec2", "lag", "0"]);
    assert_eq!(lab.owner(), "az-c");
    // Deleting a route lags too, so the route still carries packets.
    lab.ok(&["ec2", "lag", "600000"]);
    lab.ok(&["ec2", "delete-route", "--table", "rtb-0a"]);
    assert_eq!((lab.owner(), lab.route()), ("az-c".into(), json!([null, "az-c"])));
    lab.ok(&["ec2", "clear", "lag"]);
    assert_eq!(lab.owner(), "");
    assert_eq!(lab.json(&["routes"])[0]["table"], "rtb-0b");
}

#[test]
fn icmp_too_big_follows_the_clients_table() {
    let lab = Lab::up("ltg", &["--vip", "192.168.77.10/32", "--vip", "2001:db8:77::10/128"]);
    for member in ["a", "b"] {
        lab.ok(&["ns", member, "--", "ip", "address", "add", "2001:db8:77::10/128", "dev", "lo"]);
    }
    // The body fits into one segment. If a second, smaller segment got through, the client's ACK would reach az-b,
    // which would reset the connection.
    let mut body = [0; 1_400];
    for (address, cidr, counter) in [
        ("192.168.77.10:9000", "192.168.77.10/32", "IcmpInDestUnreachs"),
        ("[2001:db8:77::10]:9000", "2001:db8:77::10/128", "Icmp6InPktTooBigs"),
    ] {
        let route_to =
            |eni| lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", eni, "--destination", cidr]);
        let (mut client, mut server) = lab.connect(address.parse().unwrap());
        lab.ok(&["narrow", "0"]);
        server.write_all(&body).unwrap();
        client.read_exact(&mut body).unwrap();
        assert_eq!(lab.kernel_counter("a", counter), 0);
        // The error goes to the member that the route names, and not to the sender.
        lab.ok(&["narrow", "1300"]);
        route_to("b");
        server.write_all(&body).unwrap();
        wait_until("an ICMP error on az-b", || lab.kernel_counter("b", counter) > 0);
        assert_eq!(lab.kernel_counter("a", counter), 0);
        route_to("a");
        client.read_exact(&mut body).unwrap();
        assert!(lab.kernel_counter("a", counter) > 0);
    }
    assert!(!lab.run(&["narrow", "1000"]).status.success());
}

#[test]
fn host_faults_affect_the_client() {
    let lab = Lab::up("ltb", &[]);
    assert_eq!(lab.load(), (vec!["az-a".into()], 0));
    // A cut drops the zone's packets in both directions until it is healed.
    lab.ok(&["cut", "a"]);
    let (owners, failed) = lab.load();
    assert!(owners.is_empty() && failed > 0);
    lab.ok(&["heal", "a"]);
    assert_eq!(lab.load(), (vec!["az-a".into()], 0));
    // With HAProxy killed, the host refuses connections.
    lab.ok(&["kill", "a", "--only", "haproxy"]);
    let refused = lab.json(&["load", "--seconds", "1", "--json"]);
    assert!(refused["ok"] == 0 && refused["failed_by_kind"]["refused"].as_u64().unwrap() > 10, "{refused}");
    assert!(
        !lab.run(&["kill", "a", "--only", "haproxy"]).status.success(),
        "a kill that hits nothing must fail"
    );
    lab.ok(&["start", "a", "--only", "haproxy"]);
    wait_until("az-a answers", || lab.owner() == "az-a");
    // A frozen HAProxy accepts connections, but does not respond.
    lab.ok(&["freeze", "a", "--only", "haproxy"]);
    let frozen = lab.json(&["load", "--seconds", "1", "--every-ms", "100", "--json"]);
    assert!(frozen["failed_by_kind"]["answer-timeout"].as_u64().unwrap() > 2, "{frozen}");
    lab.ok(&["continue", "a"]);
    assert_eq!(lab.owner(), "az-a");
    let stopped = lab.json(&["stop", "a", "--only", "haproxy"]);
    assert!(stopped[0]["ms"].as_u64().unwrap() < 10_000, "{stopped}");
    // An ENI with the source/dest check on drops the VIP's packets.
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", "b"]);
    assert_eq!(lab.owner(), "az-b");
    lab.ok(&["ec2", "eni", "b", "--source-dest-check", "on"]);
    assert_eq!(lab.owner(), "");
    assert!(
        lab.ec2("b", "Action=DescribeNetworkInterfaces&NetworkInterfaceId.1=eni-0b")
            .contains("<sourceDestCheck>true<")
    );
    lab.ec2(
        "b",
        "Action=ModifyNetworkInterfaceAttribute&NetworkInterfaceId=eni-0b&SourceDestCheck.Value=false",
    );
    wait_until("az-b answers", || lab.owner() == "az-b");
    lab.ok(&["ec2", "eni", "b", "--gone", "on"]);
    assert_eq!(lab.owner(), "");
    assert_eq!(lab.json(&["routes"])[0]["state"], "blackhole");
}

#[test]
fn ec2_fails_on_demand() {
    let lab = Lab::up("ltc", &["--initial-route", "b"]);
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute", "--times", "1"]);
    assert!(lab.ec2("b", &format!("{REPLACE_ROUTE}c")).starts_with("HTTP/1.1 500"));
    assert_eq!(lab.json(&["ec2", "faults"])["rules"][0]["hits"], 1);
    lab.ok(&["ec2", "late", "300", "--action", "ReplaceRoute", "--times", "1"]);
    // The caller gets no response and gives up, but EC2 still executes the call.
    let begun = Instant::now();
    assert_eq!(lab.ec2("b", &format!("{REPLACE_ROUTE}c")), "");
    wait_until("the late call", || lab.owner() == "az-c");
    assert!(begun.elapsed() >= Duration::from_millis(300));
    let late = &lab.json(&["calls"])[1];
    assert_eq!((&late["outcome"], &late["answered_boot_ns"]), (&"ok".into(), &Value::Null));
    lab.ok(&["ec2", "clear"]);
    lab.ok(&["ec2", "deny", "ReplaceRoute"]);
    let denied = lab.ec2("b", &format!("{REPLACE_ROUTE}a&DryRun=true"));
    assert!(denied.starts_with("HTTP/1.1 403") && denied.contains("route-table/rtb-0a"), "{denied}");
    lab.ok(&["ec2", "clear"]);
    lab.ok(&["ec2", "unreachable", "b"]);
    assert_eq!(lab.ec2("b", "Action=DescribeVpcs"), "");
    assert!(lab.ec2("c", "Action=DescribeVpcs").contains("10.0.0.0/16"));
    lab.ok(&["heal", "all"]);
    assert!(lab.ec2("b", "Action=DescribeVpcs").contains("10.0.0.0/16"));
}

#[test]
fn imds_requires_a_token() {
    let lab = Lab::up("ltd", &[]);
    let get = |token: &str, path: &str| {
        let path = format!("/latest/{path}");
        lab.http(
            "b",
            "169.254.169.254",
            80,
            &format!(r"GET {path} HTTP/1.0\r\nX-aws-ec2-metadata-token: {token}\r\n\r\n"),
        )
    };
    assert!(get("none", "meta-data/mac").contains("401"));
    let put = r"PUT /latest/api/token HTTP/1.0\r\nX-aws-ec2-metadata-token-ttl-seconds: 60\r\n\r\n";
    let answer = lab.http("b", "169.254.169.254", 80, put);
    let token = answer.rsplit("\r\n\r\n").next().unwrap();
    assert!(get(token, "meta-data/placement/availability-zone").ends_with("eu-west-1b"));
    assert!(
        get(token, "meta-data/network/interfaces/macs/02:00:0a:00:02:0a/interface-id").ends_with("eni-0b")
    );
    assert!(get(token, "meta-data/iam/security-credentials/vipd").contains("\"Code\":\"Success\""));
    let stolen = format!(r"GET /latest/meta-data/mac HTTP/1.0\r\nX-aws-ec2-metadata-token: {token}\r\n\r\n");
    assert!(lab.http("c", "169.254.169.254", 80, &stolen).contains("401"));
    lab.ok(&["imds", "off"]);
    assert!(get(token, "meta-data/mac").contains("503"));
}

/// Returns the text of every element `name` in an EC2 response.
fn xml_texts<'a>(answer: &'a str, name: &str) -> Vec<&'a str> {
    answer.split(&format!("<{name}>")).skip(1).filter_map(|rest| rest.split('<').next()).collect()
}

/// Polls `done` until it returns true, and panics after 10 s.
fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !done() {
        assert!(begun.elapsed() < Duration::from_secs(10), "{what}: not within 10 s");
        std::thread::sleep(Duration::from_millis(20));
    }
}
