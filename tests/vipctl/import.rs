//! `vipctl import` with realistic keepalived files. vipd has to accept the result.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::path::Path;

use tempfile::TempDir;
use vipd_config::Config;

use super::*;

mod checks;
mod elastic;
mod hosts;
mod notify;
mod property;

/// A typical keepalived configuration for two hosts on AWS.
const ON_AWS: &str = r#"! Configuration File for keepalived
global_defs {
   router_id edge_a          # this host
   enable_script_security
}
vrrp_script chk_haproxy {
    script "/usr/bin/killall -0 haproxy"
    interval 2
    weight 2
}
vrrp_script chk_http { script "/usr/bin/curl -fsS http://127.0.0.1:8404/healthz"
    interval 0.5
    fall 3 }
$IF=ens5
vrrp_instance VI_EDGE{
    state BACKUP
    nopreempt
    interface $IF
    virtual_router_id 51
    priority 150
    unicast_src_ip 10.0.1.10
    unicast_peer
    {
        10.0.2.10
    }
    authentication {
        auth_type PASS
        auth_pass secret
    }
    virtual_ipaddress { 192.168.77.10/24 dev lo }
    track_script { chk_haproxy weight 5
       chk_http }
    notify_master "/usr/bin/aws ec2 replace-route --route-table-id rtb-0a1b2c3d4e5f60001"
    notify "/etc/keepalived/notify.sh 'a b'" root
}
"#;

fn put(dir: &TempDir, name: &str, text: impl AsRef<[u8]>) -> String {
    let path = dir.path().join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Imports the file into the directory `out`, and returns the JSON report.
async fn import(dir: &TempDir, file: &str, more: &[&str]) -> Value {
    let out = dir.path().join("out").display().to_string();
    let output = vipctl(&[], &[&["-o", "json", "import", file, "--dir", &out], more].concat()).await;
    assert_eq!(code(output.status), 0, "{}", text(&output.stdout));
    json(&output)
}

/// The result of importing a text.
struct Imported {
    dir: TempDir,
    report: Value,
}

impl Imported {
    /// Imports the text for the host `here`.
    async fn from(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let report = import(&dir, &put(&dir, "keepalived.conf", text), &["--config-id", "here"]).await;
        Self { dir, report }
    }

    /// Returns the text of each generated `vipd.toml`.
    fn pages(&self) -> Vec<String> {
        let files = self.report["files"].as_array().unwrap();
        files.iter().map(|file| std::fs::read_to_string(file["path"].as_str().unwrap()).unwrap()).collect()
    }

    /// Returns the first cluster's configuration, with its `FILL IN` placeholders filled in.
    fn config(&self) -> Config {
        load_config(&filled_in(&self.pages()[0])).unwrap()
    }

    /// Returns each entry of the report that covers the line, as `what: why`.
    fn listed(&self, line: usize) -> Vec<String> {
        let line = u64::try_from(line).unwrap();
        let covers =
            |l: &&Value| (l["line"].as_u64().unwrap()..=l["last_line"].as_u64().unwrap()).contains(&line);
        let entries = self.report["left_out"].as_array().unwrap().iter().filter(covers);
        entries.map(|l| format!("{}: {}", l["what"].as_str().unwrap(), l["why"].as_str().unwrap())).collect()
    }

    fn says(&self, line: usize, words: &str) -> bool {
        self.listed(line).iter().any(|entry| entry.contains(words))
    }
}

fn written(dir: &TempDir, path: &str) -> String {
    std::fs::read_to_string(dir.path().join("out").join(path)).unwrap()
}

/// Fills in each `FILL IN` placeholder, as a user would.
fn filled_in(page: &str) -> String {
    let mut hosts = 0;
    let first = page.split("\nname = ").nth(1).unwrap().split_whitespace().next().unwrap();
    let member = format!("member = {}", if page.contains("name = \"FILL IN") { "\"host-1\"" } else { first });
    let fill = |line: &str| {
        if line.starts_with("name = \"FILL IN\"") {
            hosts += 1;
            return format!("name = \"host-{hosts}\"");
        }
        if line.starts_with("listen = \"FILL IN\"") {
            return format!("listen = \"10.0.9.1:{}\"", line.rsplit(':').next().unwrap());
        }
        let host = format!("10.0.9.{hosts}:7400");
        line.replace("member = \"FILL IN\"", &member)
            .replace("priority = \"FILL IN\"", "priority = 1000")
            .replace("haproxy_socket = \"FILL IN\"", "haproxy_socket = \"/run/haproxy/admin.sock\"")
            .replace("peer = \"FILL IN\"", &format!("peer = \"{host}\""))
            .replace("route_tables = [\"FILL IN\"]", "route_tables = [\"rtb-0a1b2c3d\"]")
            .replace("addresses = [\"FILL IN\"]", "addresses = [\"192.168.77.10/32\"]")
    };
    page.lines().map(fill).collect::<Vec<_>>().join("\n")
}

/// Loads a text as `vipd --check` does, but skips the certificates, which do not exist here.
fn load_config(text: &str) -> Result<Config, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("vipd.toml");
    std::fs::write(&path, text).unwrap();
    Config::load_for_another_host(&path).map_err(|error| format!("{error}\n{text}"))
}

#[tokio::test]
async fn two_hosts_on_aws_are_imported() {
    let dir = tempfile::tempdir().unwrap();
    let report = import(&dir, &put(&dir, "keepalived.conf", ON_AWS), &[]).await;
    let page = written(&dir, "vipd.toml");
    let marked: Vec<_> =
        (1..).zip(page.lines()).skip(1).filter(|(_, l)| l.contains("FILL IN")).map(|(n, _)| n).collect();
    assert_eq!(report["files"][0]["fill_in"], serde_json::json!(marked));
    assert_eq!(marked.len(), 4, "the other priority, the third host's name and address, the socket: {page}");
    assert!(load_config(&page).is_err(), "vipd must refuse a placeholder");

    let config = load_config(&filled_in(&page)).unwrap();
    assert_eq!((config.cluster.as_str(), config.member.as_str()), ("vi-edge", "ip-10-0-1-10"));
    assert_eq!(config.peer_listen.to_string(), "10.0.1.10:7400");
    let members: Vec<_> =
        config.members.iter().map(|m| (m.name.as_str(), m.peer.as_str(), m.priority)).collect();
    let two = [("ip-10-0-1-10", "10.0.1.10:7400", 150), ("ip-10-0-2-10", "10.0.2.10:7400", 1000)];
    assert_eq!(members[..2], two);
    assert_eq!(
        config.vip.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["192.168.77.10/32"]
    );
    assert_eq!(config.vip.interface, "lo");
    let tables: Vec<_> = config.aws.route_tables.iter().map(ToString::to_string).collect();
    assert_eq!(tables, ["rtb-0a1b2c3d4e5f60001"]);
    assert_eq!(config.health.http.as_deref(), Some("http://127.0.0.1:8404/healthz"));
    assert_eq!((config.health.interval, config.health.fall), (Duration::from_millis(500), 3));
    assert!(config.health.haproxy_socket.is_some() && !config.policy.failback);

    // The report lists everything else with its line and a reason, but never shows the password.
    let left_out = report["left_out"].as_array().unwrap();
    let listed: Vec<_> =
        left_out.iter().map(|l| (l["line"].as_u64().unwrap(), l["what"].as_str().unwrap())).collect();
    let expected = [
        (3, "router_id edge_a"),
        (4, "enable_script_security"),
        (6, "vrrp_script chk_haproxy"),
        (9, "weight 2"),
        (16, "state BACKUP"),
        (18, "interface ens5"),
        (19, "virtual_router_id 51"),
        (26, "authentication"),
        (30, "the prefix of 192.168.77.10/24"),
        (31, "chk_haproxy weight 5"),
        (31, "chk_haproxy weight 5"),
        (33, "notify_master"),
        (34, "notify"),
        (34, "root"),
        (34, "notify runs /etc/keepalived/notify.sh"),
    ];
    assert_eq!(listed, expected);
    assert!(
        left_out.iter().all(|l| l["why"].as_str().unwrap().len() > 20 && !l.to_string().contains("secret"))
    );
    let notify = left_out.iter().find(|l| l["what"] == "notify").unwrap()["why"].as_str().unwrap();
    assert!(notify.contains("VIPCTL_NOTIFY=\"/etc/keepalived/notify.sh 'a b'\""), "{notify}");
}

#[tokio::test]
async fn sync_groups_and_lone_instances_become_clusters() {
    let dir = tempfile::tempdir().unwrap();
    let instance = |name: &str, vip: &str| {
        format!(
            "vrrp_instance {name} {{\n  priority 100\n  preempt_delay 1.5\n  virtual_ipaddress {{\n {vip}\n }}\n}}\n"
        )
    };
    let text = [
        "vrrp_sync_group G_1 {\n  group {\n    VI_1\n    VI_2\n  VI_9\n  }\n}\n",
        &instance("VI_1", "192.168.77.10"),
        &instance("VI_2", "fd00:77::10/64 dev eth0\n fe80::1"),
        &instance("VI_3", "192.168.77.30"),
        &instance("vi.3", ""),
    ]
    .concat();
    let report = import(&dir, &put(&dir, "keepalived.conf", text), &[]).await;
    let groups: Vec<_> =
        report["files"].as_array().unwrap().iter().map(|f| f["group"].as_str().unwrap()).collect();
    assert_eq!(groups, ["g-1", "vi-3", "vi-3-2"]);
    let mut ports = Vec::new();
    for (group, vips) in groups.iter().zip([2, 1, 1]) {
        let page = written(&dir, &format!("{group}/vipd.toml"));
        let config = load_config(&filled_in(&page)).unwrap();
        assert_eq!(config.vip.addresses.len(), vips);
        assert!(config.policy.failback && !page.contains("min_hold_s"), "{page}");
        assert_eq!(config.tls.key.as_deref(), Some(Path::new(&format!("/etc/vipd/{group}/member.key"))));
        ports.extend(
            page.split("as 10.0.1.10:").nth(1).map(|rest| rest.split_whitespace().next().unwrap().to_owned()),
        );
    }
    assert_eq!(ports, ["7400", "7410", "7420"], "groups on one host share no port");
    let left_out = report["left_out"].to_string();
    assert!(left_out.contains("VI_9") && left_out.contains("link-local"), "{left_out}");
    // `preempt_delay` does not become `min_hold_s`, because that would also keep the VIP on an unhealthy owner.
    assert!(left_out.contains("preempt_delay 1.5") && left_out.contains("unhealthy owner"), "{left_out}");
}

/// Members can bootstrap a cluster only if their lists are identical. Without `unicast_src_ip`, each host's own import
/// would list that host last.
#[tokio::test]
async fn an_ambiguous_member_list_must_be_copied() {
    let dir = tempfile::tempdir().unwrap();
    let text = "vrrp_instance A {\n unicast_peer {\n 10.0.2.10\n }\n}\n";
    import(&dir, &put(&dir, "keepalived.conf", text), &[]).await;
    let page = written(&dir, "vipd.toml");
    let list = "# Copy this list, in this order, into every file.\n[[members]]\nname = \"ip-10-0-2-10\"";
    assert!(page.contains(list), "{page}");
}

#[tokio::test]
async fn includes_conditions_and_parameters_are_followed() {
    let dir = tempfile::tempdir().unwrap();
    let main = "include conf.d/*.conf\ninclude gone.conf\n@a $PRIORITY=200\n@^a $PRIORITY=50\n\
                $VIP= \\\n  192.168.77.1${N} \\\n  192.168.77.2${N}\n$N=7\n\
                vrrp_instance VI_1 {\n  priority $PRIORITY\n  virtual_ipaddress {\n    $VIP\n  }\n}\n\
                ~SEQ(X, 1, 2) static_ipaddress\n";
    put(&dir, "conf.d/a.conf", "vrrp_script unused {\n  script /bin/true\n}\n");
    let report = import(&dir, &put(&dir, "keepalived.conf", main), &["--config-id", "a"]).await;
    let page = written(&dir, "vipd.toml");
    assert!(
        page.contains("priority = 200") && page.contains("[\"192.168.77.17/32\", \"192.168.77.27/32\"]"),
        "{page}"
    );
    let left_out = report["left_out"].to_string();
    for part in ["a.conf", "no instance tracks it", "include gone.conf", "~SEQ"] {
        assert!(left_out.contains(part), "{part}: {left_out}");
    }
}

#[tokio::test]
async fn ineffective_lines_are_listed_without_passwords() {
    let text = "$UNUSED=secret\n$NOTHING=\nvrrp_instance A {\n @there priority 7\n @^here auth_pass secret\n \
                $NOTHING\n auth_pass secret\n}\n";
    let imported = Imported::from(text).await;
    for (line, words) in
        [(1, "no effect"), (4, "--config-id"), (5, "--config-id"), (6, "no effect"), (7, "auth_pass")]
    {
        assert!(imported.says(line, words), "{line}: {}", imported.report);
    }
    assert!(!imported.report.to_string().contains("secret"), "{}", imported.report);
}

#[tokio::test]
async fn a_listed_block_covers_its_includes() {
    let dir = tempfile::tempdir().unwrap();
    put(&dir, "servers.conf", "real_server 10.0.0.1 80 {\n weight 1\n}\n");
    let main = "virtual_server 10.0.0.9 80 {\n @a include servers.conf\n}\nvrrp_instance A {\n}\n";
    let report = import(&dir, &put(&dir, "keepalived.conf", main), &["--config-id", "a"]).await;
    let included = &report["left_out"][1];
    assert_eq!((&included["what"], &included["last_line"]), (&"real_server 10.0.0.1 80".into(), &3.into()));
    assert_eq!(included["why"], report["left_out"][0]["why"]);
}

#[tokio::test]
async fn the_file_encoding_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    import(&dir, &put(&dir, "keepalived.conf", ON_AWS), &[]).await;
    let expected = written(&dir, "vipd.toml");
    let utf16 = |mark: [u8; 2], bytes: fn(u16) -> [u8; 2]| {
        mark.into_iter().chain(ON_AWS.encode_utf16().flat_map(bytes)).collect::<Vec<u8>>()
    };
    let latin1 = [&b"# f\xfcr den Betrieb\n"[..], ON_AWS.as_bytes()].concat();
    let spellings: [(&str, Vec<u8>); 8] = [
        ("CRLF", ON_AWS.replace('\n', "\r\n").into()),
        ("CR", ON_AWS.replace('\n', "\r").into()),
        ("byte order mark", format!("\u{feff}{ON_AWS}").into()),
        ("UTF-16LE", utf16([0xff, 0xfe], u16::to_le_bytes)),
        ("UTF-16BE", utf16([0xfe, 0xff], u16::to_be_bytes)),
        ("tabs", ON_AWS.replace("    ", "\t").into()),
        ("no last line end", ON_AWS.trim_end().into()),
        ("Latin-1 in a comment", latin1),
    ];
    for (spelling, bytes) in spellings {
        std::fs::remove_dir_all(dir.path().join("out")).unwrap();
        import(&dir, &put(&dir, "keepalived.conf", bytes), &[]).await;
        // Normalize the line numbers, because the Latin-1 variant has an extra line at its top.
        let body = |text: &str| text.split_once('\n').unwrap().1.replace(":34:", ":33:");
        let page = written(&dir, "vipd.toml");
        assert_eq!(
            body(&page).replace("conf:34", "conf:33"),
            body(&expected).replace("conf:34", "conf:33"),
            "{spelling}"
        );
    }
}

#[tokio::test]
async fn import_refuses_bad_input_and_overwriting() {
    let dir = tempfile::tempdir().unwrap();
    let instance = "vrrp_instance A {\n}\n";
    let long_parameter = format!("$A={}\n{}", "x".repeat(60_000), "$A\n".repeat(100_000));
    for (text, cause) in [
        (long_parameter.as_str(), "the parameters expand to more than 8 MiB"),
        ("", "has no vrrp_instance"),
        ("frontend web\n  bind *:80\n", "has no vrrp_instance"),
        ("vrrp_instance A {\n  priority 1\n", "keepalived.conf:1: the block that begins here is not closed"),
        ("vrrp_instance A {\n}\n}\n", "keepalived.conf:3: this } closes nothing"),
        ("vrrp_instance A {\n}\n{\n}\n", "keepalived.conf:3: no keyword comes before this {"),
        ("PK\0\0", "is not text"),
        ("include keepalived.conf\n", "does one include itself?"),
        ("$A= \\\n $A \\\n $A\n$A\n", "does one contain itself?"),
    ] {
        let file = put(&dir, "keepalived.conf", text);
        let output =
            vipctl(&[], &["import", &file, "--dir", &dir.path().join("out").display().to_string()]).await;
        assert_eq!(code(output.status), 2, "{text:?}: {}", stderr_of(&output));
        assert!(stderr_of(&output).contains(cause), "{text:?}: {}", stderr_of(&output));
    }
    let nowhere = vipctl(&[], &["import", "/nowhere/keepalived.conf"]).await;
    assert_eq!(code(nowhere.status), 2);
    let file = put(&dir, "keepalived.conf", instance);
    import(&dir, &file, &[]).await;
    let again = vipctl(&[], &["import", &file, "--dir", &dir.path().join("out").display().to_string()]).await;
    assert_eq!(code(again.status), 4, "{}", stderr_of(&again));
}

fn stderr_of(output: &Output) -> &str {
    text(&output.stderr)
}
