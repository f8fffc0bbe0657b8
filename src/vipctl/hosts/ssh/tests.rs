//! Runs the real `session.sh` in a shell on this machine, with a temporary directory as the host's root.

use tempfile::TempDir;

use super::*;
use crate::fence;
use crate::host::{Host, QUERY_LIMIT};

struct LocalHost {
    root: TempDir,
    shell: &'static str,
}

impl LocalHost {
    fn new() -> Self {
        Self { root: tempfile::tempdir().unwrap(), shell: "sh" }
    }

    fn path(&self, name: &str) -> String {
        self.root.path().join(name).display().to_string()
    }

    /// Returns the output of a login that ends after `script`.
    async fn run_script(&self, script: &str) -> Vec<u8> {
        std::fs::write(self.path("script"), script).unwrap();
        let mut shell = Command::new("sh");
        shell.env("VIPCTL_ROOT", self.path("")).stdin(std::fs::File::open(self.path("script")).unwrap());
        shell.output().await.unwrap().stdout
    }

    /// The stand-in for ssh greets, and counts the bytes that it passes on.
    fn connector(&self) -> SshConnector {
        let (root, shell) = (self.path(""), self.shell);
        SshConnector::new(format!(
            "f() {{ printf Welcome; tee -a {root}/sent | VIPCTL_ROOT={root} {shell}; }}; f"
        ))
    }

    async fn log_in(&self) -> Box<dyn HostShell> {
        self.connector().log_in("10.0.1.10").await.unwrap()
    }

    /// Returns the host with a login, in a run of `command`.
    async fn in_run(&self, command: &str) -> Rc<Host> {
        let hosts = [self.host()];
        let found = fence::wait_until_idle(&hosts, |_| ()).await.unwrap();
        fence::begin(&hosts, &found, command).await.unwrap();
        Rc::clone(&hosts[0])
    }

    fn host(&self) -> Rc<Host> {
        Rc::new(Host::new(Rc::new(self.connector()), "az-a".parse().unwrap(), "10.0.1.10".to_owned()))
    }

    async fn wait_for_file(&self, name: &str) {
        let appears = async {
            while !std::fs::exists(self.path(name)).unwrap() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(30), appears).await.unwrap_or_else(|_| panic!("{name} does not appear"));
    }
}

fn run(id: u64) -> RunIdentity {
    RunIdentity { id, name: format!("ann's run $({id})") }
}

async fn refusal_by(ssh: &str) -> ShellError {
    SshConnector::new(ssh.to_owned()).log_in("10.0.1.10").await.err().unwrap()
}

#[tokio::test]
async fn words_and_outputs_stay_as_they_are() {
    for shell in ["sh", "bash"] {
        let host = LocalHost { shell, ..LocalHost::new() };
        let mut session = host.log_in().await;
        let words = ["printf", "[%s]", "a b", "$(echo c); '\"", "", "*", "\n"];
        let output = session.run(&HostCommand::change("step", words), Some(&run(1))).await.unwrap();
        assert_eq!((output.code, output.stdout.as_str()), (0, "[a b][$(echo c); '\"][][*][\n]"));
        let output =
            session.run(&HostCommand::query(["sh", "-c", "cat; echo no >&2; exit 255"]), None).await.unwrap();
        assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (255, "", "no\n"));
    }
}

#[tokio::test]
async fn the_printed_line_keeps_the_words() {
    let connector = SshConnector::new(r#"f() { shift 2; sh -c "$*"; }; f"#.to_owned());
    let line = connector.line("10.0.1.10", &["printf", "[%s]", "a b", "$(echo c)"].map(str::to_owned));
    assert_eq!(Command::new("sh").args(["-c", &line]).output().await.unwrap().stdout, b"[a b][$(echo c)]");
}

#[tokio::test]
async fn an_input_travels_once_and_is_gone_after_the_login() {
    let host = LocalHost::new();
    let mut session = host.log_in().await;
    let input: Vec<u8> = b"exit 1\n\0\xff".repeat(200_000);
    let count = HostCommand::query(["wc", "-c"]).with_input(input.into());
    for command in [&count, &HostCommand::query(["true"]), &count] {
        let output = session.run(command, None).await.unwrap();
        assert_eq!(output.stdout.trim(), if command.input.is_some() { "1800000" } else { "" });
    }
    assert!(std::fs::metadata(host.path("sent")).unwrap().len() < 1_850_000);
    drop(session);
    let began = std::time::Instant::now();
    while std::fs::read_dir(host.path("run/vipctl")).unwrap().count() > 0 {
        assert!(began.elapsed() < Duration::from_secs(30), "the input is still there");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_later_run_fences_the_earlier_one_also_after_a_reboot() {
    let host = LocalHost::new();
    let (mut earlier, mut later) = (host.log_in().await, host.log_in().await);
    let touch = |name: &str| HostCommand::change("", ["touch", &host.path(name)]);
    earlier.run(&touch("first"), Some(&run(1))).await.unwrap();
    later.run(&touch("second"), Some(&run(2))).await.unwrap();
    let taken_over = ShellError::TakenOver(run(2).name);
    assert_eq!(earlier.run(&HostCommand::query(["true"]), Some(&run(1))).await.unwrap_err(), taken_over);
    std::fs::remove_file(host.path("run/vipctl/run")).unwrap();
    assert_eq!(earlier.run(&touch("third"), Some(&run(1))).await.unwrap_err(), taken_over);
    assert!(!std::fs::exists(host.path("third")).unwrap());
}

#[tokio::test]
async fn a_change_holds_the_lock_and_its_daemon_does_not() {
    let host = LocalHost::new();
    let (mut first, mut second) = (host.log_in().await, host.log_in().await);
    let (fifo, identity) = (host.path("fifo"), run(1));
    first.run(&HostCommand::query(["mkfifo", &fifo]), None).await.unwrap();
    let change = HostCommand::change("", ["sh", "-c", "sleep 3 & cat \"$0\"", &fifo]);
    let describe = HostCommand::query(["describe"]);
    let watch = async {
        while second.run(&describe, None).await.unwrap().value("busy").is_none() {}
        second.run(&HostCommand::query(["tee", &fifo]), None).await.unwrap();
    };
    tokio::join!(first.run(&change, Some(&identity)), watch).0.unwrap();
    assert_eq!(second.run(&describe, None).await.unwrap().value("busy"), None);
}

#[tokio::test]
async fn a_command_that_prints_errors_outlasts_its_login() {
    let host = LocalHost::new();
    let mut session = host.log_in().await;
    let script =
        "cd $0; touch begun; until [ -e gone ]; do sleep 0.01; done; echo still here >&2; touch ended";
    let command = HostCommand::query(["sh", "-c", script, &host.path("")]).aloud();
    tokio::select! {
        result = session.run(&command, None) => panic!("{result:?}"),
        () = host.wait_for_file("begun") => drop(session),
    }
    std::fs::write(host.path("gone"), "").unwrap();
    host.wait_for_file("ended").await;
}

#[tokio::test]
async fn a_change_gets_a_new_login_if_the_idle_one_is_gone() {
    let local = LocalHost::new();
    let host = local.host();
    let shell = host.run(&HostCommand::query(["sh", "-c", "echo $PPID"]), QUERY_LIMIT).await.unwrap().stdout;
    kill_process(Pid::from_raw(shell.trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    tokio::time::pause();
    tokio::time::advance(Duration::from_mins(6)).await;
    tokio::time::resume();
    assert!(host.run(&HostCommand::change("step", ["true"]), QUERY_LIMIT).await.unwrap().is_ok());
}

#[tokio::test]
async fn a_full_run_directory_is_named() {
    let host = LocalHost::new();
    let error = refusal_by(&format!("trap '' XFSZ; ulimit -f 0; VIPCTL_ROOT={} sh -s", host.path(""))).await;
    assert!(error.to_string().contains("make room in /run"), "{error}");
}

#[tokio::test]
async fn errors_that_are_printed_aloud_arrive_before_the_exit_code() {
    for shell in ["sh", "bash"] {
        let host = LocalHost::new();
        let (errors, root) = (host.path("errors"), host.path(""));
        let ssh = format!("f() {{ VIPCTL_ROOT={root} {shell} 2>{errors}; }}; f");
        let mut session = SshConnector::new(ssh).log_in("10.0.1.10").await.unwrap();
        let command = HostCommand::query(["sh", "-c", "echo one >&2; echo two >/dev/stderr; exit 7"]);
        assert_eq!(session.run(&command.aloud(), None).await.unwrap().code, 7);
        assert_eq!(std::fs::read_to_string(errors).unwrap(), "one\ntwo\n");
    }
}

#[tokio::test]
async fn a_refusal_names_the_other_command_and_how_to_end_it() {
    let local = LocalHost::new();
    let host = local.in_run("vipctl apply").await;
    host.run(&HostCommand::change("install\naz-a", ["true"]), QUERY_LIMIT).await.unwrap();
    let mut found = host.describe().await.unwrap();
    let own_group = u32::try_from(rustix::process::getpgrp().as_raw_pid()).ok();
    assert_eq!(found.process_group, own_group.filter(|group| *group > 1));
    found.process_group = Some(77);
    let error = fence::busy_error(&host, &found);
    assert!(error.cause.contains("install az-a (vipctl apply by"), "{error}");
    assert!(error.next.ends_with("10.0.1.10 sudo kill -- -77"), "{}", error.next);
}

#[tokio::test]
async fn another_run_waits_until_a_rollout_of_files_has_logged_out() {
    let local = LocalHost::new();
    let mut rollout = Some(local.in_run(fence::HAPROXY_ROLLOUT).await);
    std::fs::write(local.path("var/lib/vipctl/haproxy-unfinished.json"), "").unwrap();
    let mut said = Vec::new();
    let interrupt = |line: &str| {
        said.push(line.to_owned());
        rollout = None;
    };
    fence::yield_to_haproxy_rollout(&[local.host()], interrupt).await.unwrap();
    let [waited, warned] = &said[..] else { panic!("{said:?}") };
    assert!(waited.contains("for the end of vipctl rollout haproxy by"), "{waited}");
    assert!(warned.ends_with("vipctl rollout haproxy --undo"), "{warned}");
}

#[tokio::test]
async fn a_request_that_arrives_in_part_does_not_run() {
    let host = LocalHost::new();
    let script = format!(
        "mark=m\n{}{{ respond /dev/null quiet touch {}",
        include_str!("../session.sh"),
        host.path("ran")
    );
    assert_eq!(host.run_script(&script).await, b"\nm ready\n");
    assert!(!std::fs::exists(host.path("ran")).unwrap());
}

#[tokio::test]
async fn a_file_that_arrives_in_part_is_not_received() {
    let script = format!("mark=m\n{}receive 100\n# only a part", include_str!("../session.sh"));
    assert_eq!(LocalHost::new().run_script(&script).await, b"\nm ready\nm send\n");
}

#[tokio::test]
async fn a_silent_connection_is_lost_within_half_a_minute() {
    let ssh = r#"f() { read -r line; echo "${line#mark=} ready"; exec sleep 60; }; f"#;
    let mut session = SshConnector::new(ssh.to_owned()).log_in("10.0.1.10").await.unwrap();
    tokio::time::pause();
    let result = timeout(Duration::from_secs(30), session.run(&HostCommand::query(["true"]), None)).await;
    assert!(matches!(result, Ok(Err(ShellError::Lost(_)))), "{result:?}");
}

#[tokio::test]
#[ignore = "release: it waits for half a minute"]
async fn a_long_command_is_no_lost_connection() {
    let host = LocalHost::new();
    assert!(host.log_in().await.run(&HostCommand::query(["sleep", "30"]), None).await.unwrap().is_ok());
}

#[tokio::test]
async fn a_failed_login_has_the_words_of_ssh() {
    let behind_jump_host =
        refusal_by("printf 'Hello\\nNo route to host\\nConnection closed\\n' >&2; exit 255; :").await;
    assert_eq!(behind_jump_host, ShellError::NoLogin("No route to host; Connection closed".to_owned()));
    let changed =
        refusal_by(&format!("printf '@ WARNING: {CHANGED_KEY_WARNING}! @\\n1\\n2\\n3\\n' >&2; exit 255; :"))
            .await;
    assert!(changed.advice("10.0.1.10").contains("ssh-keygen -R 10.0.1.10"), "{changed}");
}

#[tokio::test]
async fn a_terminal_is_switched_off_or_refused() {
    let host = LocalHost::new();
    let connector = SshConnector::new(format!(
        r#"f() {{ [ "$1" = -T ] || exit 3; VIPCTL_ROOT={} sh; }}; f"#,
        host.path("")
    ));
    connector.log_in("10.0.1.10").await.unwrap();
    assert!(connector.line("10.0.1.10", &[]).contains(" -T 10.0.1.10"));
    assert!(refusal_by("exit 3; :").await.to_string().contains("opens a terminal"));
}
