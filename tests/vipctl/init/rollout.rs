//! The loop of `vipctl rollout` beside the directory `edge`, with stand-ins for the hosts. tests/pack/rollout.rs has real ones.

use vipd_api::proto::Rejections;

use super::hosts::SSH_COMMAND;
use super::*;

/// `deploy` is the operator's command.
const PROGRAMS: &str = "vipctl vipd systemctl dpkg dpkg-deb dpkg-query cmp cat deploy";

/// Logs each step as `MEMBER STEP`, and then runs the file of that name, if there is one. Such a file can call `refuse`,
/// `disconnect`, `once` or `exit`, set the variables of the response, or replace `status`.
const HOST: &str = r#"
case $host in 10.0.1.10) member=az-a ;; 10.0.2.10) member=az-b ;; 10.0.3.10) member=az-c ;; esac
refuse() { echo '{"error":{"kind":"'$1'","cause":"'"$2"'","next":"mend it"}}'; exit "${3:-1}"; }
disconnect() { kill "$login"; exit 1; }
once() { rm "$member $step"; }
set_drained() { sed -i "/\"name\":\"$member\"/s/\"drained\":[a-z]*/\"drained\":$1/" status; echo {}; }
case "$program $*" in
'cat /etc/vipd/vipd.toml') exec /bin/cat vipd.toml ;;
cat*) exec /bin/cat "$@" ;;
'vipctl -o json host-haproxy'*) step=$4 ;;
'vipctl host-haproxy'*) step=$2 ;;
vipctl* | systemctl*) step=$1 ;;
dpkg*--install*) step=unpack ;;
*) step=$program ;;
esac
echo "$member $step" >>log
cfg=$member.cfg accepted=true messages='' unfinished='' recent=false runs='' shop=true
[ ! -e "$member $step" ] || . "./$member $step"
case $step in
status | history) cat $step ;;
drain) set_drained true ;;
undrain) set_drained false ;;
check) echo '{"is_accepted":'$accepted',"messages":['"$messages"']}' ;;
files) echo '{"files":{"haproxy.cfg":{"path":"'$cfg'","digest":"'"$(sha256sum <$cfg | head -c 64)"'"}},
    "unfinished":['$unfinished'],"is_unfinished_recent":'$recent$runs'}' ;;
service) echo '{"invocation":"a","master":[1,0],"processes":[[1,0],[2,'"$(grep -c "$member reload" log)"']],
    "proxies":{"pid":2,"backends":{"shop":'$shop'},"frontends":{}}}' ;;
install) tail -n +2 >$cfg; echo {} ;;
restore) echo old >$cfg; echo {} ;;
difference | reload | finish | record | undo | in-service | transfer-leader) echo {} ;;
dpkg) echo amd64 ;;
dpkg-deb) echo vipd 0.13.0-1 amd64 ;;
dpkg-query) echo 0.13.0-1 ;;
restart) touch "$member runs the package" ;;
cmp) [ -e "$member runs the package" ] ;;
deploy) printf '%s|' "$@" >arguments ;;
esac
"#;

const MEMBERS: [&str; 3] = ["az-a", "az-b", "az-c"];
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
        site.0.set_up_hosts(PROGRAMS, HOST);
        for member in MEMBERS {
            site.put(&format!("{member}.cfg"), "old\n");
        }
        site.put("new.cfg", "global\n");
        site.put("vipd.deb", DEB);
        site.put("vipd.toml", "cluster = \"edge\"\n");
        site.put("history", r#"{"resets":[],"requests":[]}"#);
        site.set_status("status", |_| ());
        site
    }

    fn put(&self, file: &str, text: &str) {
        self.0.write(file, text);
    }

    fn set_status(&self, file: &str, change: impl FnOnce(&mut Status)) {
        let mut status = steady();
        for (member, address) in status.members.iter_mut().zip(HOSTS) {
            member.peer = format!("{address}:7400");
            member.version = "0.12.0".to_owned();
            member.not_in_service = Some(String::new());
        }
        change(&mut status);
        // `set_drained` needs each member on a line of its own.
        self.put(file, &serde_json::to_string(&status).unwrap().replace("},{", "},\n{"));
    }

    fn command(&self, arguments: &[&str]) -> Command {
        self.put("log", "");
        self.put("logins", "");
        let mut vipctl = command(&[], &[&["-o", "json", "rollout"], arguments].concat());
        vipctl.env("SSH", SSH_COMMAND).current_dir(self.0.0.path());
        vipctl
    }

    async fn roll(&self, arguments: &[&str]) -> Rollout {
        let output =
            tokio::time::timeout(BOUND * 12, self.command(arguments).output()).await.unwrap().unwrap();
        Rollout { code: code(output.status), page: json(&output), log: self.0.read("log") }
    }

    /// Leaves the other hosts out, because each gate takes more than a second.
    async fn roll_on_az_a(&self, arguments: &[&str]) -> Rollout {
        self.roll(&[&["--skip", "az-b", "--skip", "az-c"], arguments].concat()).await
    }

    /// Makes the host of `member` look as a rollout of `new.cfg` has left it that was interrupted.
    fn set_unfinished(&self, member: &str, is_recent: bool) {
        self.put(&format!("{member}.cfg"), "global\n");
        self.put(&format!("{member} files"), &format!("unfinished='\"haproxy.cfg\"' recent={is_recent}"));
    }
}

impl Rollout {
    /// Returns the logged steps that are among `steps`.
    fn steps(&self, steps: &[&str]) -> String {
        let is_wanted = |line: &&str| steps.contains(&line.split_once(' ').unwrap().1);
        self.log.lines().filter(is_wanted).collect::<Vec<_>>().join(", ")
    }

    fn states(&self) -> Vec<&str> {
        self.page["hosts"].as_array().unwrap().iter().map(|host| host["state"].as_str().unwrap()).collect()
    }

    fn detail(&self, host: usize) -> &str {
        self.page["hosts"][host]["detail"].as_str().unwrap()
    }

    #[track_caller]
    fn assert_passes(&self) -> &Self {
        assert_eq!(self.code, 0, "{}", self.page);
        self
    }

    #[track_caller]
    fn assert_warns(&self, words: &str) {
        assert!(self.assert_passes().page["warnings"].to_string().contains(words), "{}", self.page);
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
async fn the_owner_comes_last_with_a_gate_after_each_host() {
    let site = Site::new().await;
    let dry = site.roll(&["--dry-run", "haproxy", "new.cfg"]).await;
    assert_eq!(dry.assert_passes().page["order"], json!(["az-a", "az-c", "az-b"]));
    assert_eq!(dry.steps(&["install", "reload"]), "");

    site.put("new.cfg", "\u{feff}global\r\n");
    let real =
        site.roll(&["haproxy", "new.cfg", "--try", "echo $MEMBER try >>log; echo $ADDRESS >>tried"]).await;
    assert_eq!(real.assert_passes().states(), ["done"; 3]);
    let turn = |name| format!("{name} install, {name} reload, {name} in-service, {name} try");
    assert_eq!(
        real.steps(&["install", "reload", "in-service", "try"]),
        ["az-a", "az-c", "az-b"].map(turn).join(", ")
    );
    assert_eq!(site.0.read("tried"), "10.0.1.10\n10.0.3.10\n10.0.2.10\n");
    assert_eq!(site.0.read("az-a.cfg"), "global\r\n");
}

#[tokio::test]
async fn each_rollout_logs_in_once_at_each_host() {
    let case = async |arguments: &[&str]| {
        let site = Site::new().await;
        site.roll(arguments).await.assert_passes();
        assert_eq!(site.0.logins(), HOSTS, "{arguments:?}");
    };
    tokio::join!(
        case(&["haproxy", "new.cfg"]),
        case(&["package", "vipd.deb"]),
        case(&["run", "--drain", "deploy"])
    );
}

#[tokio::test]
async fn a_new_owner_comes_last_too() {
    let site = Site::new().await;
    site.set_status("moved", |status| status.owner = Some("az-c".into()));
    site.put("az-a deploy", "cp moved status");
    let rollout = site.roll(&["run", "deploy"]).await;
    assert_eq!(rollout.assert_passes().page["order"], json!(["az-a", "az-b", "az-c"]));
    assert_eq!(rollout.page["notes"], json!(["the owner was az-b, and is now az-c"]));
}

#[tokio::test]
async fn a_witness_gets_no_file_and_is_upgraded_last() {
    let site = Site::new().await;
    site.set_status("status", |status| status.members[0].witness = true);
    let haproxy = site.roll(&["haproxy", "new.cfg", "--dry-run"]).await;
    assert_eq!(haproxy.assert_passes().states(), ["skipped", "unchanged", "unchanged"]);
    let package = site.roll(&["package", "vipd.deb", "--dry-run"]).await;
    assert_eq!(package.page["order"], json!(["az-c", "az-b", "az-a"]));
    let run = site.roll(&["run", "--drain", "deploy"]).await;
    assert_eq!(
        run.steps(&["drain", "deploy"]),
        "az-c drain, az-c deploy, az-a deploy, az-b drain, az-b deploy"
    );
}

#[tokio::test]
async fn a_member_out_of_service_is_repaired_first() {
    let site = Site::new().await;
    site.set_status("repaired", |_| ());
    site.set_status("status", |status| status.members[2].not_in_service = Some("it is unhealthy".into()));
    site.put("az-c reload", "cp repaired status");
    let rollout = site.roll(&["haproxy", "new.cfg", "--skip", "az-b"]).await;
    assert_eq!(rollout.assert_passes().steps(&["install"]), "az-c install, az-a install");
    assert_eq!(rollout.page["warnings"], json!([]));
}

#[tokio::test]
async fn a_silent_member_is_repaired_first() {
    let site = Site::new().await;
    site.set_status("repaired", |_| ());
    site.set_status("status", |status| status.members[2].reachable = false);
    site.put("az-c status", "refuse unreachable 'no endpoint reached' 5");
    site.put("az-c restart", "rm 'az-c status'; cp repaired status");
    let rollout = site.roll(&["package", "vipd.deb", "--skip", "az-b"]).await;
    assert_eq!(rollout.assert_passes().steps(&["restart"]), "az-c restart, az-a restart");
}

#[tokio::test]
async fn a_change_during_a_shared_outage_passes_with_a_warning() {
    let site = Site::new().await;
    site.set_status("status", |status| {
        for member in &mut status.members {
            member.not_in_service = Some("the database is down".into());
        }
    });
    let rollout = site.roll_on_az_a(&["haproxy", "new.cfg"]).await;
    rollout.assert_warns("az-a is not in service: the database is down");
    assert_eq!(site.0.read("az-a.cfg"), "global\n");
}

#[tokio::test]
async fn a_refusal_by_any_host_changes_none() {
    let site = Site::new().await;
    site.put("az-b check", r#"accepted=false messages='"[ALERT] (7) : parsing [haproxy.cfg:3]"'"#);
    let refused = site.roll(&["haproxy", "new.cfg"]).await;
    refused.assert_fails(4, "az-b: HAProxy refuses the files: [ALERT] (7) : parsing [haproxy.cfg:3]");
    assert_eq!(refused.steps(&["install"]), "");
}

#[tokio::test]
async fn a_vipctl_of_0_12_draws_the_advice_to_upgrade() {
    let site = Site::new().await;
    for step in ["files", "service", "check"] {
        site.put(&format!("az-c {step}"), "refuse usage 'unrecognized subcommand host-haproxy' 2");
    }
    let refused = site.roll(&["haproxy", "new.cfg"]).await;
    refused.assert_fails(4, "az-c: its vipctl is too old");
    refused.assert_fails(4, "upgrade the hosts first, with vipctl rollout package");
    assert_eq!(refused.steps(&["install"]), "");
}

#[tokio::test]
async fn every_failure_restores_every_changed_host() {
    let case = async |step: &str, script: &str, cause: &str| {
        let site = Site::new().await;
        let rejections = Rejections { broken_by_reload: "service".into(), ..Rejections::default() };
        site.set_status("broken", |status| status.members[2].rejections = Some(rejections));
        site.put(&format!("az-c {step}"), script);
        let rollout = site.roll(&["haproxy", "new.cfg", "--try", "test ! -e \"$MEMBER try\""]).await;
        rollout.assert_fails(1, cause);
        assert_eq!(rollout.states(), ["restored", "unchanged", "restored"], "{cause}");
        assert_eq!(rollout.steps(&["restore"]), "az-c restore, az-a restore", "{cause}");
    };
    tokio::join!(
        case("install", "disconnect", "ssh has lost the connection"),
        case("reload", "once; refuse failed 'HAProxy cannot bind'", "cannot bind"),
        case("in-service", "refuse refused 'HAProxy does not run its files' 4", "does not run its files"),
        case("in-service", "echo other >$cfg", "another program has replaced"),
        case("reload", "cp broken status", "the frontend service served most requests"),
        case("try", "", "--try has failed"),
    );
}

/// With the new file, the backend `shop` of az-a has no server.
async fn site_that_loses_a_backend() -> Site {
    let site = Site::new().await;
    site.put("az-a service", "grep -q old $cfg || shop=false");
    site
}

#[tokio::test]
#[ignore = "release: it waits 15 seconds for a server"]
async fn a_lost_backend_fails_the_host() {
    let rollout = site_that_loses_a_backend().await.roll(&["haproxy", "new.cfg"]).await;
    rollout.assert_fails(1, "az-a: the backend shop has lost its last server");
    rollout.assert_fails(1, "add --accept-loss shop");
    assert_eq!(rollout.states(), ["restored", "unchanged", "unchanged"]);
}

#[tokio::test]
async fn an_accepted_loss_passes() {
    let site = site_that_loses_a_backend().await;
    let rollout = site.roll_on_az_a(&["haproxy", "new.cfg", "--accept-loss", "shop"]).await;
    assert_eq!(rollout.assert_passes().states(), ["done", "skipped", "skipped"]);
}

#[tokio::test]
async fn a_socket_at_another_path_is_found() {
    let site = Site::new().await;
    site.put("vipd.toml", "cluster = \"edge\"\nadmin.socket = \"/run/own.sock\"\n");
    let check =
        "case $* in *'--endpoint unix:/run/own.sock') ;; *) refuse unreachable 'no endpoint' 5 ;; esac";
    for step in ["status", "drain", "undrain"] {
        site.put(&format!("az-a {step}"), check);
    }
    let rollout = site.roll_on_az_a(&["run", "--drain", "deploy"]).await;
    assert_eq!(rollout.assert_passes().steps(&["drain", "undrain"]), "az-a drain, az-a undrain");
}

#[tokio::test]
async fn a_host_that_cannot_go_back_gets_a_command_and_stops_no_other() {
    let site = Site::new().await;
    site.put("az-c restore", "once; refuse failed 'the disk is full'");
    let rollout = site.roll(&["haproxy", "new.cfg", "--try", "test $MEMBER = az-a"]).await;
    rollout.assert_fails(1, "go back on each host that is unfinished");
    assert_eq!(rollout.states(), ["restored", "unchanged", "unfinished"]);

    let (_, line) = rollout.detail(2).split_once("Go back with: ").unwrap();
    site.0.shell(&format!(": >log; {line}"));
    assert_eq!(site.0.read("log"), "az-c restore\naz-c reload-or-restart\n");
}

#[tokio::test]
async fn an_interrupted_rollout_is_taken_back_too() {
    let site = Site::new().await;
    site.set_unfinished("az-b", true);
    let rollout = site.roll(&["haproxy", "new.cfg", "--try", "test $MEMBER != az-a"]).await;
    assert_eq!(rollout.steps(&["restore"]), "az-a restore, az-b restore");
}

#[tokio::test]
async fn an_interruption_on_the_last_host_is_taken_back_within_an_hour() {
    for (is_recent, restored, kept) in [(false, 1, 3), (true, 3, 0)] {
        let site = Site::new().await;
        for member in MEMBERS {
            site.set_unfinished(member, is_recent);
        }
        let rollout = site.roll(&["haproxy", "new.cfg", "--try", "test $MEMBER != az-a"]).await;
        let counts = ["restore", "finish"].map(|step| rollout.log.matches(step).count());
        assert_eq!(counts, [restored, kept], "{}", rollout.log);
    }
}

#[tokio::test]
async fn a_run_that_is_taken_over_does_not_go_back() {
    let site = Site::new().await;
    let later = format!("{} rollout haproxy new.cfg --skip az-b --skip az-c", env!("CARGO_BIN_EXE_vipctl"));
    let earlier =
        site.roll(&["haproxy", "new.cfg", "--try", &format!("{later} && touch passed; false")]).await;
    earlier.assert_fails(1, "a later run has taken over: vipctl rollout haproxy by ");
    assert_eq!(earlier.steps(&["install", "restore"]), "az-a install, az-a install");
    assert!(site.0.0.path().join("passed").exists());
}

#[tokio::test]
async fn a_command_lets_a_rollout_of_files_go_back_first() {
    let site = Site::new().await;
    let vipctl = env!("CARGO_BIN_EXE_vipctl");
    let later = format!("{vipctl} rollout run deploy --skip az-b --skip az-c >said 2>&1; echo $? >code");
    let request = format!(
        "({later}) >/dev/null 2>&1 & until grep -qs -e waiting -e 1/1 said; do sleep 0.1; done; false"
    );
    let earlier = site.roll(&["haproxy", "new.cfg", "--try", &request]).await;
    earlier.assert_fails(1, "the command of --try has failed");
    assert_eq!(earlier.states()[0], "restored");
    assert_eq!(site.0.shell("until [ -s code ]; do sleep 0.1; done; cat code"), "0\n");
}

#[tokio::test]
async fn ctrl_c_shows_the_state_of_each_host() {
    let site = Site::new().await;
    site.put("az-c deploy", "until [ -s pid ]; do sleep 0.1; done; kill -INT $(cat pid)");
    let child = site
        .command(&["run", "--drain", "deploy"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    site.put("pid", &child.id().unwrap().to_string());
    let output = child.wait_with_output().await.unwrap();
    let rollout = Rollout { code: code(output.status), page: json(&output), log: String::new() };
    rollout.assert_fails(1, "interrupted");
    assert_eq!(rollout.states(), ["done", "unchanged", "unfinished"]);
    assert!(rollout.detail(2).ends_with("vipctl undrain az-c"), "{}", rollout.page);
}

#[tokio::test]
async fn a_host_that_is_down_has_to_be_skipped() {
    let site = Site::new().await;
    site.set_status("status", |status| status.members[2].reachable = false);
    site.put("fails-10.0.3.10", "No route to host");
    site.roll(&["haproxy", "new.cfg"]).await.assert_fails(4, "--skip az-c");
    site.roll(&["haproxy", "new.cfg", "--skip", "az-x"]).await.assert_fails(2, "name one of az-a az-b az-c");
    let rollout = site.roll(&["--skip", "az-c", "haproxy", "new.cfg", "--skip", "az-b"]).await;
    assert_eq!(rollout.assert_passes().states(), ["done", "skipped", "skipped"]);
    assert_eq!(site.0.logins(), HOSTS[..1]);
}

#[tokio::test]
async fn a_host_of_another_cluster_is_refused() {
    let site = Site::new().await;
    site.set_status("other", |status| status.members[2].incarnation = "ff".into());
    site.put("az-c status", "exec cat other");
    site.roll(&["run", "deploy"]).await.assert_fails(4, "belongs to another cluster");
    site.set_status("status", |status| status.members[0].peer = "-V:7400".into());
    site.roll(&["run", "deploy"]).await.assert_fails(4, "names no host");
}

#[tokio::test]
async fn a_named_endpoint_supplies_the_hosts() {
    let site = Site::new().await;
    let fake = Fake::new();
    fake.script(|script| {
        script.group = Answer::Is(Status { members: vec![member('a', "leader")], ..steady() });
    });
    let rollout = site.roll(&["run", "deploy", "--endpoint", &fake.on_tcp().await]).await;
    assert_eq!(rollout.assert_passes().steps(&["deploy"]), "az-a deploy");
}

#[tokio::test]
async fn the_vip_returns_after_an_upgrade_that_has_moved_it() {
    let case = async |restart: &str, steps: &str| {
        let site = Site::new().await;
        site.put("az-a runs the package", "");
        site.set_status("moved", |status| status.owner = Some("az-c".into()));
        site.put("az-b restart", restart);
        let rollout = site.roll(&["package", "vipd.deb", "--skip", "az-c"]).await;
        assert_eq!(rollout.assert_passes().steps(&["restart", "transfer-leader"]), steps);
    };
    tokio::join!(case("", "az-b restart"), case("cp moved status", "az-b restart, az-b transfer-leader"));
}

#[tokio::test]
async fn a_failed_installation_restarts_nothing() {
    let site = Site::new().await;
    site.put("az-a vipd", "exit 1");
    let rollout = site.roll(&["package", "vipd.deb"]).await;
    rollout.assert_fails(1, "the new vipd refuses the configuration");
    assert_eq!(rollout.steps(&["unpack", "restart"]), "az-a unpack");
}

#[tokio::test]
async fn a_member_that_fails_meanwhile_stops_the_restart_and_the_command() {
    let case = async |arguments: &[&str], step: &str, code: i32, steps: &str| {
        let site = Site::new().await;
        site.set_status("failed", |status| status.members[2].reachable = false);
        site.put(step, "cp failed status");
        let rollout = site.roll(arguments).await;
        rollout.assert_fails(code, "az-c does not vote");
        assert_eq!(rollout.steps(&["unpack", "restart", "drain", "deploy", "undrain"]), steps);
    };
    tokio::join!(
        case(&["package", "vipd.deb"], "az-a unpack", 1, "az-a unpack"),
        case(&["run", "--drain", "deploy"], "az-a drain", 4, "az-a drain, az-a undrain"),
    );
}

#[tokio::test]
async fn a_skip_excuses_neither_the_majority_nor_the_last_successor() {
    let case = async |arguments: &[&str], change: fn(&mut Status), cause: &str| {
        let site = Site::new().await;
        site.set_status("status", change);
        let rollout = site.roll_on_az_a(arguments).await;
        rollout.assert_fails(4, cause);
        assert_eq!(rollout.steps(&["unpack", "deploy"]), "");
    };
    let lose_successors = |status: &mut Status| {
        status.members[1].drained = true;
        status.members[2].not_in_service = Some("it is unhealthy".into());
    };
    let majority = "could cost the majority, because az-c does not vote";
    tokio::join!(
        case(&["run", "deploy"], |status| status.members[2].reachable = false, majority),
        case(&["package", "vipd.deb"], |status| status.members[2].quarantined = true, majority),
        case(&["run", "deploy"], lose_successors, "no other member could take over"),
    );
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
async fn only_the_hosts_shell_reads_a_line() {
    let site = Site::new().await;
    site.roll_on_az_a(&["run", "deploy \"$(echo $host)\" 'a  b' *.deb"]).await.assert_passes();
    assert_eq!(site.0.read("arguments"), "10.0.1.10|a  b|vipd.deb|");
}

#[tokio::test]
async fn several_words_need_two_dashes() {
    let site = Site::new().await;
    for arguments in [&["run", "deploy", "now"][..], &["run", "deploy", "--timeout", "30s"]] {
        let refused = site.roll_on_az_a(arguments).await;
        assert_eq!((refused.code, refused.log.as_str()), (2, ""), "{arguments:?}: {}", refused.page);
    }
    site.roll_on_az_a(&["run", "--", "deploy", "a; b", "--timeout", "30s"]).await.assert_passes();
    assert_eq!(site.0.read("arguments"), "a; b|--timeout|30s|");
}

#[tokio::test]
async fn a_run_ends_only_its_own_drains() {
    let site = Site::new().await;
    site.set_status("status", |status| status.members[0].drained = true);
    let rollout = site.roll(&["run", "--drain", "deploy", "--skip", "az-b"]).await;
    assert_eq!(rollout.assert_passes().steps(&["undrain"]), "az-c undrain");
}

#[tokio::test]
async fn a_failed_command_stops_the_rollout_and_keeps_the_drain() {
    for (script, cause) in [("exit 3", "has exited with 3"), ("disconnect", "the host has not rebooted")] {
        let site = Site::new().await;
        site.put("az-a deploy", script);
        let rollout = site.roll(&["run", "--drain", "deploy"]).await;
        rollout.assert_fails(1, cause);
        assert_eq!(rollout.steps(&["drain", "deploy", "undrain"]), "az-a drain, az-a deploy");
    }
}

/// A run has drained az-a, and has failed before the undrain.
async fn site_with_a_leftover_drain() -> Site {
    let site = Site::new().await;
    site.put("az-a deploy", "once; exit 3");
    site.roll_on_az_a(&["run", "--drain", "deploy"]).await.assert_fails(1, "has exited with 3");
    site
}

#[tokio::test]
async fn a_second_run_ends_a_leftover_drain() {
    let second = site_with_a_leftover_drain().await.roll_on_az_a(&["run", "deploy"]).await;
    assert_eq!(second.assert_passes().steps(&["deploy", "undrain"]), "az-a deploy, az-a undrain");
}

#[tokio::test]
async fn a_drain_after_the_operators_undrain_stays() {
    let site = site_with_a_leftover_drain().await;
    let now = site.0.shell("date -u +%FT%T.%3NZ");
    let requests =
        ["drain az-a", "undrain az-a"].map(|command| json!({"at": now.trim(), "command": command}));
    site.0.write("history", &json!({"resets": [], "requests": requests}));
    let second = site.roll_on_az_a(&["run", "--drain", "deploy"]).await;
    assert_eq!(second.assert_passes().steps(&["undrain"]), "");
    assert!(second.detail(0).ends_with("stays drained"), "{}", second.page);
}

#[tokio::test]
async fn gathered_elastic_ips_draw_a_warning() {
    let site = Site::new().await;
    site.set_status("gathered", |status| {
        status.routing = "zonal".into();
        let vip = &mut status.vips[0];
        vip.allocation = Some("eipalloc-1".into());
        vip.routes.truncate(1);
        vip.routes[0].member = Some("az-b".into());
        status.vips = vec![vip.clone(); 3];
    });
    site.put("az-a deploy", "cp gathered status");
    site.roll_on_az_a(&["run", "deploy"]).await.assert_warns("3 Elastic IPs are on az-b. vipctl rebalance");
}

#[tokio::test]
async fn only_the_steps_own_resets_draw_a_warning() {
    let site = Site::new().await;
    let reset =
        |at, member, count| json!({"at": at, "member": member, "connections": count, "reason": "a reboot"});
    let resets = [reset("10:00", "az-a", 5), reset("11:00", "az-a", 12), reset("11:00", "az-b", 7)];
    site.0.write("history", &json!({"resets": resets[..1], "requests": []}));
    site.0.write("later", &json!({"resets": resets, "requests": []}));
    site.put("az-a deploy", "cp later history");
    let rollout = site.roll_on_az_a(&["run", "deploy"]).await;
    assert_eq!(rollout.assert_passes().page["warnings"], json!(["12 connections reset on az-a: a reboot"]));
}

/// `systemctl reboot` returns while the member is still in service.
#[tokio::test]
async fn the_next_host_waits_for_the_end_of_a_reboot() {
    let site = Site::new().await;
    site.put("az-a deploy", "mv stopping 'az-a is-system-running'");
    site.put("stopping", "echo stopping; mv down 'az-a is-system-running'");
    site.put(
        "down",
        "once; echo 2 >\"$VIPCTL_ROOT/proc/sys/kernel/random/boot_id\"; echo az-a up >>log; disconnect",
    );
    let rollout = site.roll(&["run", "deploy", "--skip", "az-b"]).await;
    assert_eq!(rollout.assert_passes().steps(&["deploy", "up"]), "az-a deploy, az-a up, az-c deploy");
    assert_eq!(rollout.detail(0), "it has rebooted");

    site.put("az-c is-system-running", "echo stopping");
    site.roll(&["run", "deploy"]).await.assert_fails(4, "az-c: a shutdown is pending");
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

#[tokio::test]
async fn many_warnings_hide_no_alert() {
    let site = Site::new().await;
    let warnings = r#""[WARNING] (7) : a rule is misplaced","#.repeat(25);
    site.put(
        "az-a check",
        &format!(r#"accepted=false messages='{warnings}"[ALERT] (7) : unknown keyword"'"#),
    );
    let refused = site.roll(&["haproxy", "new.cfg"]).await;
    refused.assert_fails(4, "unknown keyword");
    assert!(refused.page["warnings"].to_string().contains("HAProxy has 5 more warnings"), "{}", refused.page);
}

#[tokio::test]
async fn a_file_of_each_host_is_replaced_only_by_force() {
    let site = Site::new().await;
    for member in MEMBERS {
        site.put(&format!("{member}.cfg"), member);
    }
    let refused = site.roll(&["haproxy", "new.cfg"]).await;
    refused.assert_fails(4, "every host has another haproxy.cfg");
    assert_eq!(refused.steps(&["install"]), "");
    site.roll(&["haproxy", "new.cfg", "--force", "--dry-run"]).await.assert_passes();
}

#[tokio::test]
async fn an_undo_begins_with_the_owner_even_if_that_is_in_service() {
    let site = Site::new().await;
    let finished = r#"runs=',"finished":{"number":7,"description":"a rollout","names":["haproxy.cfg"]}'"#;
    for member in MEMBERS {
        site.put(&format!("{member} files"), finished);
    }
    let undo = site.roll(&["haproxy", "--undo"]).await;
    assert_eq!(undo.assert_passes().steps(&["check", "undo"]), "az-b undo, az-a undo, az-c undo");
}

#[tokio::test]
async fn an_undo_fails_if_a_host_has_no_previous_version() {
    let site = Site::new().await;
    site.put(
        "az-b files",
        r#"runs=',"finished":{"number":7,"description":"a rollout","names":["haproxy.cfg"]}'"#,
    );
    let files = r#""files":{"haproxy.cfg":{"digest":"","changed_in":7}}"#;
    let record = format!(r#""number":7,"undone":0,"run":7,"operator":"ann","is_apart":false,{files}"#);
    site.put("az-c files", &format!(r#"runs=',"record":{{{record}}}'"#));
    let undo = site.roll(&["haproxy", "--undo"]).await;
    undo.assert_fails(1, "az-c still has haproxy.cfg");
    assert!(undo.log.contains("az-b undo"), "the others go back all the same");
}
