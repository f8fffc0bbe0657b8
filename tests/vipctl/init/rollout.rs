//! The loop of `vipctl rollout` beside the directory `edge`, with a stand-in for ssh. tests/pack/rollout.rs has real hosts.

use vipd_api::proto::{Backends, Rejections};

use super::*;

/// Stands for ssh and the hosts. It logs each step as `MEMBER STEP`, and then reads the file of that name, if there is one.
/// Such a file can call `fail`, `refuse`, `fact` or `exit`, or replace `status`.
const SSH: &str = r#"
case $1 in 10.0.1.10) member=az-a ;; 10.0.2.10) member=az-b ;; 10.0.3.10) member=az-c ;; esac
shift; eval "set -- $*"; [ "$1" = sudo ] || exit 0
fact() { echo "vipctl: $1=$2"; }
fail() { fact cause "$1"; fact next 'mend it'; exit 1; }
refuse() { echo '{"error":{"cause":"'"$2"'","next":"mend it"}}'; exit "$1"; }
echo Welcome
case "$2 $3 ${4-} ${5-}" in
'vipctl status'*) step=status ;;
'vipctl in-service --reloaded'*) step=reloaded ;;
'vipctl in-service --all'*) step=all ;;
vipctl*) step=$3 ;;
'sh -c -- '*) step=command; printf %s "$5" >line ;;
*boot.sh) step=boot ;;
*) step=$7; [ "$step" != install ] || cat >"installed on $member" ;;
esac
echo "$member $step" >>log
[ ! -e "$member $step" ] || . "./$member $step"
case $step in
status) cat status ;;
boot) fact boot "$(cat "boot of $member" 2>/dev/null)" ;;
check) fact path /etc/haproxy/haproxy.cfg; fact version 0.13.0-1 ;;
verify) fact is_new yes ;;
esac
"#;

const DEB: &str = "!<arch>\ndebian-binary";

/// A cluster whose owner is az-b, and its operator's machine.
struct Site(Machine);

struct Rollout {
    code: i32,
    page: Value,
    log: String,
}

impl Site {
    async fn new() -> Self {
        let site = Self(Machine::with_group().await);
        site.put("ssh", SSH);
        site.put("new.cfg", "global\n");
        site.put("vipd.deb", DEB);
        site.set_status("status", |_| ());
        site
    }

    fn put(&self, file: &str, text: &str) {
        std::fs::write(self.0.0.path().join(file), text).unwrap();
    }

    fn set_status(&self, file: &str, change: impl FnOnce(&mut Status)) {
        let mut status = steady();
        for (member, address) in status.members.iter_mut().zip(HOSTS) {
            member.peer = format!("{address}:7400");
            member.version = "0.12.0".to_owned();
        }
        change(&mut status);
        self.put(file, &serde_json::to_string(&status).unwrap());
    }

    fn command(&self, arguments: &[&str]) -> Command {
        self.put("log", "");
        let mut vipctl = command(&[], &[&["-o", "json", "rollout"], arguments].concat());
        vipctl.env("SSH", "sh ssh").current_dir(self.0.0.path());
        vipctl
    }

    async fn roll(&self, arguments: &[&str]) -> Rollout {
        let output =
            tokio::time::timeout(BOUND * 12, self.command(arguments).output()).await.unwrap().unwrap();
        Rollout { code: code(output.status), page: json(&output), log: self.0.read("log") }
    }
}

impl Rollout {
    /// Returns the logged steps that are among `steps`.
    fn steps(&self, steps: &[&str]) -> String {
        let is_wanted = |line: &&str| steps.contains(&line.split_once(' ').unwrap().1);
        Vec::from_iter(self.log.lines().filter(is_wanted)).join(", ")
    }

    fn states(&self) -> Vec<&str> {
        self.page["hosts"].as_array().unwrap().iter().map(|host| host["state"].as_str().unwrap()).collect()
    }

    #[track_caller]
    fn assert_fails(&self, code: i32, words: &str) {
        assert!(
            self.code == code && self.page["error"].to_string().contains(words),
            "{}: {}",
            self.code,
            self.page
        );
    }
}

#[tokio::test]
async fn the_owner_comes_last_with_a_gate_around_each_host() {
    let site = Site::new().await;
    let dry = site.roll(&["--dry-run", "haproxy", "new.cfg"]).await;
    assert_eq!((dry.code, &dry.page["order"]), (0, &json!(["az-a", "az-c", "az-b"])), "{}", dry.page);
    assert_eq!(dry.steps(&["install", "reload"]), "");

    site.put("new.cfg", "\u{feff}global\r\n");
    let real =
        site.roll(&["haproxy", "new.cfg", "--try", "echo $MEMBER try >>log; echo $ADDRESS >>tried"]).await;
    assert_eq!((real.code, real.states()), (0, vec!["done"; 3]), "{}", real.page);
    let turn = |name| format!("{name} install, {name} reloaded, {name} verify, {name} all, {name} try");
    assert_eq!(
        real.steps(&["install", "reloaded", "verify", "all", "try"]),
        format!("az-a all, {}, {}, {}", turn("az-a"), turn("az-c"), turn("az-b"))
    );
    assert_eq!(site.0.read("tried"), "10.0.1.10\n10.0.3.10\n10.0.2.10\n");
    assert_eq!(site.0.read("installed on az-a"), "global\r\n");
}

#[tokio::test]
async fn a_new_owner_comes_last_too() {
    let site = Site::new().await;
    site.set_status("moved", |status| status.owner = Some("az-c".into()));
    site.put("az-a command", "cp moved status");
    assert_eq!(site.roll(&["run", "true"]).await.page["order"], json!(["az-a", "az-b", "az-c"]));
}

#[tokio::test]
async fn a_witness_gets_no_file_and_is_upgraded_last() {
    let site = Site::new().await;
    site.set_status("status", |status| status.members[0].witness = true);
    assert_eq!(site.roll(&["haproxy", "new.cfg"]).await.states(), ["skipped", "done", "done"]);
    assert_eq!(site.roll(&["package", "vipd.deb"]).await.page["order"], json!(["az-c", "az-b", "az-a"]));
    let run = site.roll(&["run", "--drain", "true"]).await;
    assert_eq!(
        run.steps(&["drain", "command"]),
        "az-c drain, az-c command, az-a command, az-b drain, az-b command"
    );
}

#[tokio::test]
async fn a_refusal_by_any_host_changes_none() {
    let site = Site::new().await;
    site.put("az-b check", "fail 'HAProxy refuses the file: FILE:3'");
    let refused = site.roll(&["haproxy", "new.cfg"]).await;
    refused.assert_fails(4, "az-b: HAProxy refuses the file: new.cfg:3");
    site.put("az-b check", "");
    site.put("az-a all", "refuse 4 'not in service: az-c: it is unhealthy'");
    let unhealthy = site.roll(&["haproxy", "new.cfg"]).await;
    unhealthy.assert_fails(4, "az-c: it is unhealthy");
    assert_eq!(refused.steps(&["install"]) + &unhealthy.steps(&["install"]), "");
}

#[tokio::test]
async fn every_failure_restores_every_changed_host() {
    for (step, script, cause) in [
        ("install", "exit 255", "ssh has lost the connection"),
        (
            "reloaded",
            "rm \"$member $step\"; refuse 4 'HAProxy does not run its files'",
            "does not run its files",
        ),
        ("verify", "rm \"$member $step\"; fail 'HAProxy does not see'", "does not see"),
        ("verify", "exit 0", "another program has replaced"),
        ("all", "cp broken status; refuse 4 'most requests fail'", "most requests fail"),
        ("try", "", "--try has failed"),
    ] {
        let site = Site::new().await;
        let rejections = Rejections { broken_by_reload: "service".into(), ..Rejections::default() };
        site.set_status("broken", |status| status.members[2].rejections = Some(rejections));
        site.put(&format!("az-c {step}"), script);
        let rollout = site.roll(&["haproxy", "new.cfg", "--try", "test ! -e \"$MEMBER try\""]).await;
        rollout.assert_fails(1, cause);
        assert_eq!(rollout.states(), ["restored", "unchanged", "restored"], "{step}");
        assert_eq!(
            rollout.steps(&["install", "restore"]),
            "az-a install, az-c install, az-c restore, az-a restore"
        );
    }
}

/// Rolls out a file that gives az-a these backends, and passes the gate.
async fn roll_to_backends(after: Backends) -> Rollout {
    let site = Site::new().await;
    let before = Backends { has_server: Some(true), ..Backends::default() };
    site.set_status("status", |status| status.members[0].backends = Some(before));
    site.set_status("after", |status| status.members[0].backends = Some(after));
    site.put("az-a reload", "cp after status");
    site.roll(&["haproxy", "new.cfg"]).await
}

#[tokio::test]
async fn an_undeclared_backend_that_goes_down_is_a_warning() {
    let rollout =
        roll_to_backends(Backends { others_down: vec!["shop".into()], ..Backends::default() }).await;
    assert_eq!(rollout.code, 0);
    assert!(rollout.page["warnings"].to_string().contains("shop is down on az-a"), "{}", rollout.page);
}

#[tokio::test]
#[ignore = "release: it waits a minute for a server"]
async fn the_loss_of_all_servers_fails_a_host() {
    let rollout = roll_to_backends(Backends { has_server: Some(false), ..Backends::default() }).await;
    rollout.assert_fails(1, "no backend has a working server");
    assert_eq!(rollout.states(), ["restored", "unchanged", "unchanged"]);
}

#[tokio::test]
async fn a_socket_at_another_path_is_found() {
    let site = Site::new().await;
    site.put(
        "az-c status",
        "case $* in *'--endpoint unix:/run/own.sock') ;; *) refuse 5 'no endpoint reached' ;; esac",
    );
    site.put("az-c ", "[ $2 != cat ] || echo 'admin.socket = \"/run/own.sock\"'");
    let rollout = site.roll(&["run", "true"]).await;
    assert_eq!(rollout.states(), ["done"; 3], "{}", rollout.page);
}

#[tokio::test]
async fn a_host_that_cannot_go_back_does_not_stop_the_others() {
    let site = Site::new().await;
    site.put("az-c restore", "exit 255");
    let rollout = site.roll(&["haproxy", "new.cfg", "--try", "test $MEMBER = az-a"]).await;
    rollout.assert_fails(1, "go back on each host that is unfinished");
    assert_eq!(rollout.states(), ["restored", "unchanged", "unfinished"]);
    assert!(
        rollout.page["hosts"][2]["detail"].as_str().unwrap().contains("haproxy.cfg.old"),
        "{}",
        rollout.page
    );
}

#[tokio::test]
async fn the_way_back_restores_only_a_file_that_has_changed() {
    let site = Site::new().await;
    site.put("az-a check", r#"fact path here.cfg; fact checksum "$(echo present | cksum)"; exit"#);
    site.put("az-a install", "fail 'the disk is full'");
    site.put("az-a restore", "fail 'the disk is full'");
    let rollout = site.roll(&["haproxy", "new.cfg"]).await;
    let row = rollout.page["hosts"][0]["detail"].as_str().unwrap();
    let (_, command) = row.split_once(" sudo ").expect(row);
    site.put("line", command);
    site.0.shell("echo saved >here.cfg.old; echo true >bin/systemctl; chmod +x bin/systemctl");
    for (found, left) in [("present", "present\n"), ("half of the new", "saved\n")] {
        let script = format!("echo {found} >here.cfg; eval \"eval $(cat line)\"; cat here.cfg");
        assert_eq!(site.0.shell(&script), left);
    }
}

#[tokio::test]
async fn only_an_interrupted_rollout_of_the_same_file_is_taken_back() {
    for (check, restored) in [
        ("fact is_new yes; fact is_marked yes", "az-c restore, az-a restore"),
        ("fact is_new yes", "az-c restore"),
    ] {
        let site = Site::new().await;
        site.put("az-a check", check);
        let rollout = site.roll(&["haproxy", "new.cfg", "--try", "test $MEMBER = az-a"]).await;
        assert_eq!(rollout.steps(&["restore"]), restored);
    }
}

#[tokio::test]
async fn ctrl_c_shows_the_state_of_each_host() {
    let site = Site::new().await;
    site.put("az-c command", "until [ -s pid ]; do sleep 0.1; done; kill -INT $(cat pid); exit 255");
    let child = site
        .command(&["run", "--drain", "true"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    site.put("pid", &child.id().unwrap().to_string());
    let output = child.wait_with_output().await.unwrap();
    let rollout = Rollout { code: code(output.status), page: json(&output), log: String::new() };
    rollout.assert_fails(1, "interrupted");
    assert_eq!(rollout.states(), ["done", "unchanged", "unfinished"]);
    assert!(
        rollout.page["hosts"][2]["detail"].as_str().unwrap().ends_with("vipctl undrain az-c"),
        "{}",
        rollout.page
    );
}

#[tokio::test]
async fn a_host_that_is_down_has_to_be_skipped_and_stops_an_upgrade() {
    let site = Site::new().await;
    site.set_status("status", |status| status.members[2].reachable = false);
    site.roll(&["haproxy", "new.cfg"]).await.assert_fails(4, "--skip az-c");
    site.roll(&["haproxy", "new.cfg", "--skip", "az-x"]).await.assert_fails(2, "name one of az-a az-b az-c");
    site.roll(&["package", "vipd.deb", "--skip", "az-c"]).await.assert_fails(4, "would cost the majority");
    let rollout = site.roll(&["--skip", "az-c", "haproxy", "new.cfg", "--skip", "az-a"]).await;
    assert_eq!((rollout.code, rollout.states()), (0, vec!["skipped", "done", "skipped"]), "{}", rollout.page);
    assert!(
        rollout.log.lines().all(|line| line.starts_with("az-b") && line != "az-b all"),
        "{}",
        rollout.log
    );
}

#[tokio::test]
async fn a_host_of_another_cluster_is_refused() {
    let site = Site::new().await;
    site.set_status("other", |status| status.members[2].incarnation = "ff".into());
    site.put("az-c status", "exec cat other");
    site.roll(&["run", "true"]).await.assert_fails(4, "belongs to another cluster");
    site.set_status("status", |status| status.members[0].peer = "-V:7400".into());
    site.roll(&["run", "true"]).await.assert_fails(4, "names no host");
}

#[tokio::test]
async fn a_named_endpoint_supplies_the_hosts() {
    let site = Site::new().await;
    let fake = Fake::new();
    fake.script(|script| {
        script.group = Answer::Is(Status { members: vec![member('a', "leader")], ..steady() });
    });
    let rollout = site.roll(&["run", "true", "--endpoint", &fake.on_tcp().await]).await;
    assert_eq!((rollout.code, rollout.steps(&["command"]).as_str()), (0, "az-a command"), "{}", rollout.page);
}

#[tokio::test]
async fn the_vip_returns_after_an_upgrade_that_has_moved_it() {
    let site = Site::new().await;
    site.put("az-a install", "fact is_running yes");
    let steps = ["restart", "transfer-leader"];
    assert_eq!(site.roll(&["package", "vipd.deb"]).await.steps(&steps), "az-c restart, az-b restart");
    site.set_status("moved", |status| status.owner = Some("az-c".into()));
    site.put("az-b restart", "cp moved status");
    let rollout = site.roll(&["package", "vipd.deb"]).await;
    assert_eq!(rollout.steps(&steps), "az-c restart, az-b restart, az-b transfer-leader");
}

#[tokio::test]
async fn a_failed_installation_restarts_nothing() {
    let site = Site::new().await;
    site.put("az-a install", "fail 'the new vipd refuses the configuration'");
    let rollout = site.roll(&["package", "vipd.deb"]).await;
    rollout.assert_fails(1, "refuses the configuration");
    assert_eq!(rollout.steps(&["install", "restart"]), "az-a install");
}

#[tokio::test]
async fn a_member_that_fails_meanwhile_stops_the_restart_and_the_command() {
    let site = Site::new().await;
    site.put("az-c in-service", "refuse 4 'not in service'");
    let package = site.roll(&["package", "vipd.deb"]).await;
    package.assert_fails(1, "az-c: not in service");
    assert_eq!(package.steps(&["restart"]), "");
    let run = site.roll(&["run", "--drain", "true"]).await;
    run.assert_fails(4, "az-c: not in service");
    assert_eq!(run.steps(&["drain", "command", "undrain"]), "az-a drain, az-a undrain");
}

#[tokio::test]
async fn a_skip_excuses_neither_the_last_successor_nor_the_majority() {
    let site = Site::new().await;
    site.set_status("status", |status| {
        status.members[0].drained = true;
        status.members[2].not_in_service = Some("it has just started".to_owned());
        status.members[2].quarantined = true;
    });
    let run = site.roll(&["run", "true", "--skip", "az-c", "--skip", "az-a"]).await;
    run.assert_fails(4, "no other member could take over");
    site.roll(&["package", "vipd.deb", "--skip", "az-c"]).await.assert_fails(4, "cost the majority");
}

#[tokio::test]
async fn an_interruption_on_the_last_host_is_taken_back_within_an_hour() {
    for (age, restored) in [("", 0), ("fact is_recent yes", 3)] {
        let site = Site::new().await;
        for member in ["az-a", "az-b", "az-c"] {
            site.put(&format!("{member} check"), &format!("fact is_new yes; fact is_marked yes; {age}"));
        }
        let rollout = site.roll(&["haproxy", "new.cfg", "--try", "test $MEMBER != az-b"]).await;
        assert_eq!(rollout.steps(&["restore"]).matches("restore").count(), restored);
    }
}

#[tokio::test]
async fn wrong_files_and_versions_are_refused() {
    let site = Site::new().await;
    site.put("empty.cfg", "");
    site.roll(&["haproxy", "empty.cfg"]).await.assert_fails(2, "it is empty");
    site.roll(&["haproxy", "missing.cfg"]).await.assert_fails(2, "No such file");
    site.roll(&["package", "new.cfg"]).await.assert_fails(2, "neither a .deb nor an .rpm");
    site.roll(&["run", " "]).await.assert_fails(2, "the command is empty");
    for (version, advice) in [("0.11.3", "Skip a version"), ("0.14.0", "Downgrade")] {
        site.set_status("status", |status| status.members[1].version = version.into());
        site.roll(&["package", "vipd.deb"]).await.assert_fails(4, advice);
    }
}

#[tokio::test]
async fn a_command_stays_text_and_ends_only_its_own_drains() {
    let site = Site::new().await;
    site.set_status("status", |status| status.members[0].drained = true);
    let line = "echo \"$(touch x)\" 'a  b' *";
    let rollout = site.roll(&["run", "--drain", line]).await;
    assert_eq!(rollout.steps(&["undrain"]), "az-c undrain, az-b undrain");
    assert_eq!(site.0.read("line"), line);
    site.roll(&["run", "touch", "a; b"]).await;
    assert_eq!(site.0.read("line"), "touch 'a; b'");
}

#[tokio::test]
async fn a_failed_command_stops_the_rollout_and_keeps_the_drain() {
    for (script, cause) in [("exit 3", "has exited with 3"), ("exit 255", "the host has not rebooted")] {
        let site = Site::new().await;
        site.put("az-a command", script);
        let rollout = site.roll(&["run", "--drain", "true"]).await;
        rollout.assert_fails(1, cause);
        assert_eq!(rollout.steps(&["drain", "command", "undrain"]), "az-a drain, az-a command");
    }
}

/// `systemctl reboot` returns while the member is still in service.
#[tokio::test]
async fn the_next_host_waits_for_the_end_of_a_reboot() {
    let site = Site::new().await;
    site.put("leaving", "fact is_leaving yes; mv down 'az-a boot'");
    site.put("down", "echo 2 >'boot of az-a'; rm 'az-a boot'; echo 'az-a up' >>log; exit 255");
    site.put("az-a command", "cp leaving 'az-a boot'");
    let rollout = site.roll(&["run", "systemctl reboot"]).await;
    assert_eq!(rollout.steps(&["command", "up"]), "az-a command, az-a up, az-c command, az-b command");
    assert_eq!(rollout.page["hosts"][0]["detail"], "it has rebooted");

    site.put("az-c boot", "fact is_leaving yes");
    site.roll(&["run", "true"]).await.assert_fails(4, "az-c: a shutdown is pending");
}

#[test]
fn a_file_that_arrives_in_part_is_refused() {
    let script = concat!(include_str!("../../../src/vipctl/operate/rollout/common.sh"), "echo used");
    let receive = |size: &str| {
        let line = "printf global | sh -c \"$0\" common.sh $1";
        std::process::Command::new("sh").args(["-c", line, script, size]).output().unwrap().stdout
    };
    assert_eq!(text(&receive("6")), "used\n");
    assert!(text(&receive("7")).starts_with("vipctl: cause=only a part"));
}

#[tokio::test]
async fn status_says_why_the_directory_gives_no_access() {
    let machine = Machine::with_group().await;
    let advice = async || {
        let output =
            command(&[], &["-o", "json", "status"]).current_dir(machine.0.path()).output().await.unwrap();
        assert_eq!(code(output.status), 5);
        json(&output)["error"]["next"].to_string()
    };
    assert!(advice().await.contains("have no admin port"));
    assert_eq!(machine.init(&[&["--offline", "--operators", "10.0.9.0/24"]]).await.0, 0);
    machine.shell("rm edge/operator.key");
    assert!(advice().await.contains("edge/operator.key is missing"));
}
