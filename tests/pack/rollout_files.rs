//! `vipctl rollout haproxy` beside a real HAProxy, on one booted host that is its own operator.

use serde_json::Value;

use crate::harness::booted::Booted;
use crate::harness::package::{configure, installed};
use crate::harness::tools::text;

const SITE: &str = r#"
cat >/etc/haproxy/haproxy.cfg <<'END'
global
 user haproxy
 group haproxy
 maxconn 100
 nbthread 1
 stats socket /run/haproxy/admin.sock group haproxy mode 660 level user
defaults
 mode http
 timeout connect 1s
 timeout client 5s
 timeout server 5s
frontend service
 bind :80
 http-request return status 200 content-type text/plain lf-string "%[path,map(/etc/haproxy/answers.map)]"
END
echo '/ old' >/etc/haproxy/answers.map
chown root:haproxy /etc/haproxy/answers.map; chmod 640 /etc/haproxy/answers.map
mkdir -p /root/new/certs; cd /root/new
sed 's|bind :80|&\n bind :443 ssl crt /etc/haproxy/certs/|' /etc/haproxy/haproxy.cfg >haproxy.cfg
echo '/ new' >answers.map
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop -keyout key -out certificate
cat certificate key >certs/shop.pem
systemctl start haproxy vipd
"#;

const ALL_FILES: &str = "haproxy.cfg --with answers.map certs/shop.pem";

/// Leaves no free block beside HAProxy's files, or beside the rollouts' record.
const FILL_DISKS: &str = "for directory in /etc/haproxy /var/lib/vipctl; do
    cp -a $directory /run/saved; mount -t tmpfs -o size=1m,mode=755 full $directory; cp -a /run/saved/. $directory; rm -r /run/saved
    ! cat /dev/zero >$directory/filler
done";

#[track_caller]
fn roll(host: &Booted, arguments: &str, code: i32) -> Value {
    let line = format!("cd /root/new; SSH='f() {{ sh; }}; f' vipctl -o json rollout haproxy {arguments}");
    let output = host.run(&["sh", "-c", &line]);
    let said = text(&output.stderr) + &text(&output.stdout);
    assert_eq!(output.status.code(), Some(code), "{arguments}: {said}");
    assert!(!said.contains(host.ok(&["sed", "-n", "2p", "/root/new/key"]).trim()), "{said}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// A restart shows what is on the disk.
#[track_caller]
fn assert_old_files(host: &Booted) {
    for before in ["true", "systemctl reset-failed haproxy; systemctl restart haproxy"] {
        assert_eq!(host.ok(&["sh", "-ec", &format!("{before}; curl -fsS http://127.0.0.1/")]), "old");
    }
    host.ok(&[
        "sh",
        "-ec",
        "test ! -e /etc/haproxy/certs/shop.pem && ! grep -q 443 /etc/haproxy/haproxy.cfg",
    ]);
}

#[test]
#[ignore = "test.sh: it boots a host"]
fn files_are_installed_and_restored_together() {
    let host = installed();
    configure(&host, "[health]\nhaproxy_socket = \"/run/haproxy/admin.sock\"\n");
    host.ok(&["sh", "-ec", SITE]);

    let differences = roll(&host, &format!("{ALL_FILES} --dry-run"), 0)["differences"].to_string();
    assert!(differences.contains(r"-/ old\n+/ new"), "{differences}");
    for (arguments, cause) in [
        ("haproxy.cfg --with certificate=certs/shop.pem", "HAProxy refuses the files"),
        ("--with certs/shop.pem", "no HAProxy reads /etc/haproxy/certs/shop.pem"),
        ("--undo", "no host knows of a rollout"),
    ] {
        let error = &roll(&host, arguments, 4)["error"];
        assert!(error["cause"].as_str().unwrap().contains(cause), "{error}");
    }
    let failed = roll(&host, &format!("{ALL_FILES} --try 'curl -fksS https://127.0.0.1/ >seen; false'"), 1);
    assert_eq!(
        (failed["hosts"][0]["state"].as_str(), host.ok(&["cat", "/root/new/seen"]).as_str()),
        (Some("restored"), "new")
    );
    assert_old_files(&host);

    roll(&host, ALL_FILES, 0);
    roll(&host, "--with /dev/null=answers.map --try false", 1);
    assert!(
        roll(&host, "--undo", 0)["warnings"].to_string().contains("--force"),
        "it goes no further by itself"
    );
    assert_eq!(host.ok(&["curl", "-fksS", "https://127.0.0.1/"]), "new");
    let modes =
        host.ok(&["stat", "-c", "%U:%G %a", "/etc/haproxy/answers.map", "/etc/haproxy/certs/shop.pem"]);
    assert_eq!(modes, "root:haproxy 640\nroot:root 600\n");
    assert!(recorded_rollout(&host)["number"].as_u64() > Some(0));

    host.ok(&["sh", "-ec", FILL_DISKS]);
    roll(&host, "--undo --force", 0);
    assert_old_files(&host);
}

fn recorded_rollout(host: &Booted) -> Value {
    let status: Value =
        serde_json::from_slice(&host.run(&["vipctl", "status", "-o", "json"]).stdout).unwrap();
    status["members"][0]["haproxy_cfg"]["rollout"].clone()
}
