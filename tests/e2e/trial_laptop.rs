//! Runs the trial's AWS mode with the usual failures of a laptop and of an account. `tests/trial/stand-in.sh` replaces
//! every program that would use a network.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use crate::lab::text;

const STAND_INS: [&str; 7] = ["aws", "tofu", "ssh", "ssh-keygen", "curl", "dpkg-deb", "systemd-inhibit"];

struct Run {
    code: Option<i32>,
    terminal: String,
    /// The command lines of the stand-ins.
    calls: String,
    has_left_files: bool,
}

impl Run {
    /// Returns the result page's row about tracked connections.
    fn row(&self) -> &str {
        let row = self.terminal.lines().find(|line| line.contains("a security group that tracks them"));
        row.unwrap_or_else(|| panic!("{}", self.terminal))
    }

    fn assert_refused(&self, cause: &str) {
        assert!(self.code == Some(2) && self.terminal.contains(cause), "{cause}: {}", self.terminal);
        assert!(!self.calls.contains(" apply ") && !self.has_left_files, "{cause}: {}", self.calls);
    }
}

/// Runs the steps `boot` and `tracked` in a directory whose name has a space. Each stand-in first runs the shell code
/// `before`.
fn trial(before: &str, environment: &[(&str, &str)]) -> Run {
    let project = Path::new(env!("CARGO_MANIFEST_DIR"));
    let world = tempfile::Builder::new().prefix("my files").tempdir().unwrap();
    let world = world.path();
    for program in STAND_INS {
        symlink(project.join("tests/trial/stand-in.sh"), world.join(program)).unwrap();
    }
    std::fs::write(world.join("before.sh"), before).unwrap();
    std::fs::write(world.join("vipd.deb"), "").unwrap();
    let output = Command::new(project.join("cluster/trial/run.sh"))
        .args(["--region", "eu-west-1", "--package", "vipd.deb", "--ssh-from", "198.51.100.7"])
        .args(["--steps", "tracked", "--yes"])
        .env_clear()
        .env("PATH", format!("{}:/usr/bin:/bin", world.display()))
        .env("WORLD", world)
        .env("VIPCTL", env!("CARGO_BIN_EXE_vipctl"))
        .envs(environment.iter().copied())
        .current_dir(world)
        .output()
        .unwrap();
    Run {
        code: output.status.code(),
        terminal: format!("{}{}", text(&output.stdout), text(&output.stderr)),
        calls: std::fs::read_to_string(world.join("calls")).unwrap_or_default(),
        has_left_files: world.join("vipd-trial").exists(),
    }
}

/// Returns shell code that makes the calls that match `pattern` print `error` and fail.
fn failing(pattern: &str, error: &str) -> String {
    format!("if [[ $call == {pattern} ]]; then echo '{error}' >&2; exit 255; fi")
}

#[test]
fn the_trial_keeps_the_machine_awake() {
    let run = trial("", &[]);
    assert_eq!(run.code, Some(0), "{}", run.terminal);
    assert!(run.calls.contains("tail --pid") && !run.terminal.contains("warning"), "{}", run.calls);
    let run = trial(&failing("systemd-inhibit*", "Access denied"), &[]);
    assert!(
        run.code == Some(0) && run.terminal.contains("cannot keep this machine awake"),
        "{}",
        run.terminal
    );
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn an_empty_drill_is_not_measured() {
    let run = trial(&failing("*\\ drill\\ *", "Timeout, server not responding."), &[]);
    assert!(run.code == Some(1) && run.row().ends_with("| not measured |"), "{}", run.terminal);
    assert_eq!(run.calls.matches(" drill ").count(), 2, "{}", run.calls);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn the_trial_tolerates_a_lost_network() {
    let outage = r#"
        if [[ $call == *" drill "* ]]; then touch "$WORLD/offline"; fi
        if [[ -e $WORLD/offline ]] && first lost 4; then exit 255; fi"#;
    let run = trial(outage, &[]);
    assert!(run.code == Some(0) && run.terminal.contains("tried once more"), "{}", run.terminal);
    assert!(run.row().contains("0 of 10 broke"), "{}", run.terminal);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_repeated_apply_keeps_the_ca() {
    let before = r#"if [[ $call == tofu*" apply "* ]]; then
            touch "${1#-chdir=}/terraform.tfstate"
            echo "ca $(cksum <"${1#-chdir=}/../pki/ca.pem")" >>"$WORLD/calls"
            if first applied 1; then echo 'Error: request send failed' && exit 1; fi
        fi"#;
    let run = trial(before, &[]);
    let cas: Vec<_> = run.calls.lines().filter(|line| line.starts_with("ca ")).collect();
    assert!(run.code == Some(0) && cas.len() == 2 && cas[0] == cas[1], "{cas:?}: {}", run.terminal);
}

#[test]
fn an_unfit_account_is_refused_early() {
    let quota = |code: &str| format!("if [[ $call == *{code}* ]]; then echo 3.0; exit; fi");
    let busy = r"if [[ $call == *CoreCount* ]]; then printf 'm5.large 13 2\np3.large 8 2\n'; exit; fi";
    for (before, cause) in [
        (quota("L-0263D0A3"), "allows 3 Elastic IPs, 0 are in use, and the trial needs 4"),
        (busy.to_owned(), "allows 32 vCPUs, 26 are in use, and the trial needs 8"),
        (failing("*--dry-run*", "not eligible for Free Tier"), "--instance-type c7i-flex.large"),
        (failing("*--dry-run*", "An error occurred (PendingVerification)"), "PendingVerification"),
        (failing("tofu*\\ plan\\ *", "Error: assume role with MFA enabled"), "with MFA enabled"),
    ] {
        trial(&before, &[]).assert_refused(cause);
    }
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn short_credentials_are_refused() {
    let ending = [("AWS_SESSION_TOKEN", "token"), ("AWS_CREDENTIAL_EXPIRATION", "1 hour")];
    trial("", &ending).assert_refused("needs them for 120 minutes");
    let unknown = trial("", &ending[..1]);
    assert!(unknown.code == Some(0) && unknown.terminal.contains("are temporary"), "{}", unknown.terminal);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn terraforms_error_reaches_the_terminal() {
    let run = trial(&failing("tofu*\\ apply\\ *", "Error: InsufficientInstanceCapacity"), &[]);
    assert!(run.code == Some(1) && run.terminal.contains("InsufficientInstanceCapacity"), "{}", run.terminal);
    assert_eq!(run.calls.matches(" apply ").count(), 1, "{}", run.calls);
}
