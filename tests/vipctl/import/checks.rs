//! Tracked scripts, processes and files. The tests run the scripts that vipctl generates for them.

use super::*;

/// Imports a block named `c` that one instance tracks. The block's first setting is in line 2.
async fn tracked(block: &str, list: &str, settings: &str) -> Imported {
    let instance = format!("vrrp_instance A {{\n{list} {{ c }}\nvirtual_ipaddress {{ 192.168.77.10 }}\n}}");
    Imported::from(&format!("{block} c {{\n{settings}\n}}\n{instance}\n")).await
}

async fn script(command: &str, more: &str) -> Imported {
    tracked("vrrp_script", "track_script", &format!("script \"{command}\"\n{more}")).await
}

/// Runs the script of the first external check, in the import's directory.
async fn run(imported: &Imported) -> Output {
    let path = put(&imported.dir, "check", imported.report["checks"][0]["script"].as_str().unwrap());
    Command::new("/bin/sh").arg(path).current_dir(imported.dir.path()).output().await.unwrap()
}

#[derive(PartialEq, Debug)]
enum Became {
    Socket,
    Http(String),
    Tcp(String),
    External,
    Nothing,
}

#[tokio::test]
async fn only_equivalent_commands_become_built_in() {
    let http = || Became::Http("http://127.0.0.1/up".to_owned());
    let tcp = || Became::Tcp("127.0.0.1:443".to_owned());
    for (command, expected) in [
        ("pidof haproxy", Became::Socket),
        ("/usr/bin/killall -0 haproxy", Became::Socket),
        ("/bin/kill -0 `cat /var/run/haproxy.pid`", Became::Socket),
        ("sh -c 'kill -0 $(cat /run/haproxy/haproxy.pid)'", Became::Socket),
        ("/usr/bin/systemctl is-active --quiet haproxy", Became::Socket),
        ("/usr/bin/curl -fsS -o /dev/null 'http://127.0.0.1/up'", http()),
        ("curl --fail -m2 http://127.0.0.1/up >/dev/null 2>&1", http()),
        ("nc -zw1 127.0.0.1 443", tcp()),
        ("/bin/bash -c '</dev/tcp/127.0.0.1/443'", tcp()),
        ("/etc/keepalived/check_haproxy.sh", Became::External),
        ("/usr/bin/test ! -e /etc/haproxy/maintenance", Became::External),
        ("pidof haproxy nginx", Became::External),
        ("curl -s http://127.0.0.1/up", Became::External),
        ("curl -sfL http://127.0.0.1/up", Became::External),
        ("curl -skf https://127.0.0.1/haproxy-up", Became::External),
        ("curl -sf -H 'Host: shop' http://127.0.0.1/up", Became::External),
        ("curl -sf http://127.0.0.1/up | grep ready", Became::External),
        ("wget -qO- http://127.0.0.1/up", Became::External),
        ("/opt/curl -f http://127.0.0.1/up", Became::External),
        ("nc -zu 127.0.0.1 443", Became::External),
        ("curl -sf http://192.168.77.10/up", Became::Nothing),
        ("/bin/check \u{1b}[2J", Became::Nothing),
    ] {
        let imported = script(command, "").await;
        let health = imported.config().health;
        let became = match (health.http, health.tcp.as_slice(), health.checks.len()) {
            (Some(url), [], 0) => Became::Http(url),
            (None, [address], 0) => Became::Tcp(address.clone()),
            (None, [], 1) if imported.says(2, "no longer as root") => Became::External,
            (None, [], 0) if imported.says(2, "haproxy_socket takes its place") => Became::Socket,
            (None, [], 0) if imported.says(2, "import again") => Became::Nothing,
            other => panic!("{command}: {other:?}: {}", imported.report),
        };
        assert_eq!(became, expected, "{command}");
    }
}

#[tokio::test]
async fn timings_follow_the_defaults_of_keepalived() {
    let ms = Duration::from_millis;
    for (option, settings, expected) in [
        ("", "", (ms(1000), ms(1000), 1, 1)),
        ("", "interval 2\nfall 3", (ms(2000), ms(2000), 3, 1)),
        ("", "interval 0\ntimeout 0.25\nrise 500", (ms(1000), ms(250), 1, 100)),
        ("-m 3", "interval 5", (ms(5000), ms(3000), 1, 1)),
    ] {
        let health = script(&format!("curl -f {option} http://localhost/"), settings).await.config().health;
        assert_eq!((health.interval, health.timeout, health.fall, health.rise), expected, "{settings}");
    }
    // A slower check becomes an external one, because `[health]` accepts an interval of at most a minute.
    let slow = script("curl -f http://localhost/", "interval 90").await.config().health;
    assert_eq!((slow.http, slow.checks[0].interval, slow.checks[0].timeout), (None, ms(90_000), ms(90_000)));
}

#[tokio::test]
async fn generated_scripts_pass_keepaliveds_arguments() {
    for (command, printed) in [
        (r"printf [%s] 'a  b' it\'s $HOME `id` * a;b", "[a  b][it's][$HOME][`id`][*][a;b]"),
        (r#"printf [%s] \"{x} '|' EOF"#, r#"["{x}][|][EOF]"#),
        ("printf 'a b' | tr a c", "c b"),
    ] {
        assert_eq!(text(&run(&script(command, "").await).await.stdout), printed, "{command}");
    }
}

#[tokio::test]
async fn reverse_inverts_a_check() {
    for (command, weight, passes) in [
        ("/bin/true", "weight 0", true),
        ("/bin/false", "weight -5", false),
        ("/bin/true", "weight 0 reverse", false),
        ("/bin/false", "weight 5 reverse", true),
    ] {
        assert_eq!(run(&script(command, weight).await).await.status.success(), passes, "{command} {weight}");
    }
}

#[tokio::test]
async fn a_tracked_file_fails_as_in_keepalived() {
    for (weight, content, passes) in [
        ("weight 0", None, true),
        ("weight 0", Some("0\n"), true),
        ("weight 0", Some("1\n"), false),
        ("weight 0 reverse", Some("1"), true),
        ("", Some("1"), true),
        ("", Some("-254"), false),
        ("weight -254", Some("1"), false),
    ] {
        let imported = tracked("track_file", "track_file", &format!("file \"the switch\"\n{weight}")).await;
        if let Some(content) = content {
            put(&imported.dir, "the switch", content);
        }
        assert_eq!(run(&imported).await.status.success(), passes, "{weight} {content:?}");
    }
}

#[tokio::test]
#[ignore = "test.sh: it needs pgrep"]
async fn a_tracked_process_is_counted() {
    let seconds = format!("600.{}", std::process::id());
    let _sleeping = Command::new("sleep").arg(&seconds).kill_on_drop(true).spawn().unwrap();
    for (settings, passes) in [
        ("process sleep".to_owned(), true),
        ("process no-such-name".to_owned(), false),
        ("process no-such-name\nquorum_max 0".to_owned(), true),
        (format!("process sleep {seconds}"), true),
        (format!("process sleep {seconds}\nquorum 2"), false),
        (format!("process sleep {seconds}\nweight 0 reverse"), false),
    ] {
        let imported = tracked("vrrp_track_process", "track_process", &settings).await;
        assert_eq!(run(&imported).await.status.success(), passes, "{settings}");
    }
    // `killall -0` becomes `pgrep`, because the check's user may not signal the process.
    let imported = script("killall -0 sleep", "").await;
    assert_eq!(imported.report["checks"][0]["script"], "#!/usr/bin/env sh\nexec pgrep -x sleep\n");
    let path = put(&imported.dir, "check.sh", "killall -0 haproxy || exit 1\n");
    assert!(script(&path, "").await.says(2, "may not signal"));
}

#[tokio::test]
async fn a_privileged_check_must_be_edited() {
    for (command, is_marked) in [
        ("killall -0 nginx || exit 1", true),
        ("pkill -0 -f nginx", true),
        ("kill -s 0 $(cat /run/nginx.pid)", true),
        ("killall -0 nginx", false),
        ("xargs -0 true", false),
        ("flock -n /var/run/check.lock true", true),
        ("flock -n /tmp/check.lock true", false),
        ("netstat -lntp | grep nginx", true),
        ("ss -lnt | grep -q :80", false),
        ("sudo nginx -t", true),
        ("date >> /var/log/check.log", true),
        ("nginx -v > /dev/null", false),
        ("ping -c 1 10.0.1.1", true),
        ("timeout -k 1 5 /usr/bin/fping 10.0.1.1", true),
        ("PING=/bin/ping; $PING 10.0.1.1 | grep -q ttl", true),
        ("test -n `arping -c 1 10.0.1.1` || exit 1", true),
        ("LC_ALL=C nice timeout $LIMIT ping -c 1 10.0.1.1 | grep -q ttl", true),
        ("aws s3 ls", true),
        ("case $1 in ping) true; esac", false),
        ("no_proxy=169.254.169.254 wget -qO- http://127.0.0.1/ | grep -q ok", false),
        ("redis-cli ping", false),
        ("timeout 5 $MYSQLADMIN ping -h 127.0.0.1 | grep -q alive", false),
        ("wget -qO- http://127.0.0.1/ping", false),
        ("wget -qO- http://127.0.0.1/cgi-bin/ping", false),
        ("wget -qO- http://169.254.169.254/latest/meta-data/tags", true),
    ] {
        let imported = script(command, "").await;
        let page = filled_in(&imported.pages()[0]);
        assert_eq!(load_config(&page).is_err(), is_marked, "{command}");
        assert_eq!(imported.report["checks"][0]["script"].as_str().unwrap().contains("FILL IN"), is_marked);
        load_config(&page.replace("user = \"FILL IN\"", "")).unwrap();
    }
}

#[tokio::test]
async fn a_ping_in_a_script_names_the_capability() {
    let dir = tempfile::tempdir().unwrap();
    let path = put(&dir, "gateway.sh", "#!/bin/sh\nif ! ping -q -c 1 \"$1\"; then exit 1; fi\n");
    let imported = script(&format!("{path} 10.0.1.1"), "").await;
    assert!(imported.says(2, "AmbientCapabilities=CAP_NET_RAW"), "{}", imported.report);
}

#[tokio::test]
async fn a_continued_line_begins_no_command() {
    let dir = tempfile::tempdir().unwrap();
    let path = put(&dir, "database.sh", "#!/bin/sh\nmysqladmin -u monitor \\\n    ping --silent\n");
    let imported = script(&path, "").await;
    load_config(&filled_in(&imported.pages()[0])).unwrap();
}

#[tokio::test]
async fn a_comment_runs_no_program() {
    let dir = tempfile::tempdir().unwrap();
    for (line, runs_ping) in [
        ("pgrep haproxy  # cheaper than /bin/ping", false),
        ("pgrep haproxy\t# it's local; ping is not", false),
        ("echo \"it's up\" # then; ping 10.0.1.1", false),
        ("test $# = 0 && ping -c 1 10.0.1.1", true),
        ("host=${1%% #*}; ping -c 1 $host", true),
        ("echo 'try # 1'; ping -c 1 10.0.1.1", true),
        (r#"echo "a \" # 1"; ping -c 1 10.0.1.1"#, true),
        (r"echo try\ # 1; ping -c 1 10.0.1.1", true),
    ] {
        let path = put(&dir, "check.sh", format!("#!/bin/sh\n{line}\n"));
        let imported = script(&path, "").await;
        assert_eq!(imported.says(2, "CAP_NET_RAW"), runs_ping, "{line}");
    }
}

/// Such a check may exist only to mark the preferred host.
#[tokio::test]
async fn a_weighted_check_gets_a_hint() {
    assert!(script("test -f /etc/keepalived/MASTER", "weight 50").await.says(3, "remove the check"));
}

#[tokio::test]
async fn the_report_mentions_shared_slow_timings() {
    let text = "vrrp_script s {\nscript \"pgrep haproxy\"\n}\n\
                vrrp_script q {\nscript \"curl -sf http://127.0.0.1/up\"\ninterval 30\n}\n\
                vrrp_instance A {\ntrack_script {\ns\nq\n}\n}\n";
    let imported = Imported::from(text).await;
    assert_eq!(imported.config().health.interval, Duration::from_secs(30));
    assert!(imported.says(2, "the socket shares them") && !imported.says(2, "with vipd's timings"));
}

#[tokio::test]
async fn addresses_in_a_check_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let path = put(&dir, "check.sh", "socat - TCP:10.0.2.10:80\n");
    for (command, finding) in [
        ("nc -z 10.0.1.10 80", Some("names 10.0.1.10: this is one host's address")),
        (path.as_str(), Some("names 10.0.2.10: this is one host's address")),
        ("curl -sf http://192.168.77.10:81/ -H 'Host: x'", Some("names 192.168.77.10: this is a VIP")),
        ("curl -sf http://[fd00::7]:81/", Some("names fd00::7: this is a VIP")),
        ("nc -z 10.0.1.100 80", None),
    ] {
        let text = format!(
            "vrrp_script c {{\nscript \"{command}\"\n}}\nvrrp_instance A {{\ntrack_script {{ c }}\n\
             unicast_src_ip 10.0.1.10\nunicast_peer {{ 10.0.2.10 }}\n\
             virtual_ipaddress {{\n192.168.77.10\nfd00::7\n}}\n}}\n"
        );
        let imported = Imported::from(&text).await;
        let listed = imported.listed(2);
        assert!(finding.map_or(listed.is_empty(), |words| imported.says(2, words)), "{command}: {listed:?}");
    }
}

/// The check's script has the same name as the process that it looks for.
#[tokio::test]
async fn a_process_check_does_not_match_itself() {
    let imported = tracked("vrrp_track_process", "track_process", "process no-such-name").await;
    let path = put(&imported.dir, "text", imported.report["checks"][0]["script"].as_str().unwrap());
    let installed = "install -m 755 \"$0\" no-such-name && ./no-such-name";
    let ran =
        Command::new("sh").args(["-c", installed, &path]).current_dir(imported.dir.path()).output().await;
    assert_eq!(ran.unwrap().status.code(), Some(1));
    assert!(script("pgrep -f nginx", "").await.says(2, "searches command lines"));
}

#[tokio::test]
async fn printed_commands_install_each_clusters_check() {
    let dir = tempfile::tempdir().unwrap();
    let conf = "vrrp_script my.db {\nscript \"/bin/db '$1 `a`'\"\n}\n\
                vrrp_instance A {\ntrack_script { my.db }\n}\nvrrp_instance B {\ntrack_script { my.db }\n}\n";
    let root = dir.path().display().to_string();
    let output = vipctl(&[], &["import", &put(&dir, "keepalived.conf", conf), "--dir", &root]).await;
    let (_, commands) = text(&output.stdout).split_once("that runs HAProxy:\n").unwrap();
    let commands = commands.replace(" /etc/", " etc/").replace("systemctl", "echo");
    let pasted = Command::new("sh").args(["-ec", &commands]).current_dir(&root).output().await.unwrap();
    assert_eq!(text(&pasted.stdout), "enable --now vipd-check@a_my_db\nenable --now vipd-check@b_my_db\n");
    let read = |path: &str| std::fs::read_to_string(dir.path().join(path)).unwrap();
    assert_eq!(read("etc/vipd/checks/b_my_db"), "#!/usr/bin/env sh\nexec /bin/db '$1 `a`'\n");
    let drop_in = read("etc/systemd/system/vipd-check@b_my_db.service.d/group.conf");
    assert!(drop_in.contains("VIPCTL_ENDPOINTS=unix:/run/vipd-b/admin.sock"), "{drop_in}");
    assert_eq!(load_config(&filled_in(&read("b/vipd.toml"))).unwrap().health.checks[0].name, "b_my_db");
}
