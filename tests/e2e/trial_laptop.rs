//! Runs the trial's AWS mode with the usual failures of a laptop and of an account. `tests/trial/stand-in.sh` replaces
//! every program that would use a network.

use std::fs::File;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use crate::harness::lab::text;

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

    /// Asserts that a warning with its next step follows the summary, where the user sees it at the prompt.
    fn assert_warned(&self, cause: &str) {
        let after_summary = self.terminal.lines().skip_while(|line| !line.starts_with("costs "));
        let mut from_warning =
            after_summary.skip_while(|line| !(line.starts_with("warning: ") && line.contains(cause)));
        assert!(
            from_warning.nth(1).is_some_and(|line| line.starts_with("next: ")),
            "{cause}: {}",
            self.terminal
        );
    }

    fn applies(&self) -> usize {
        self.calls.matches(" apply ").count()
    }
}

/// Runs the steps `boot` and `tracked` in a directory whose name has a space. Each stand-in first runs the shell code
/// `before`.
fn trial(before: &str, environment: &[(&str, &str)]) -> Run {
    run_trial(before, environment, &["--yes"], "")
}

/// Like `trial`, but without `--yes`: the user types `answer` at the prompt.
fn trial_answering(answer: &str, before: &str, environment: &[(&str, &str)]) -> Run {
    run_trial(before, environment, &[], answer)
}

fn run_trial(before: &str, environment: &[(&str, &str)], options: &[&str], input: &str) -> Run {
    let project = Path::new(env!("CARGO_MANIFEST_DIR"));
    let world = tempfile::Builder::new().prefix("my files").tempdir().unwrap();
    let world = world.path();
    for program in STAND_INS {
        symlink(project.join("tests/trial/stand-in.sh"), world.join(program)).unwrap();
    }
    std::fs::write(world.join("before.sh"), before).unwrap();
    std::fs::write(world.join("vipd.deb"), "").unwrap();
    std::fs::write(world.join("input"), input).unwrap();
    // As in a terminal, the trial has a process group of its own and does not ignore ^C.
    let output = Command::new("env")
        .process_group(0)
        .arg("--default-signal=INT")
        .arg(project.join("cluster/trial/run.sh"))
        .args(["--region", "eu-west-1", "--package", "vipd.deb", "--ssh-from", "198.51.100.7"])
        .args(["--steps", "tracked"])
        .args(options)
        .stdin(File::open(world.join("input")).unwrap())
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
#[ignore = "variant: a tier has the main case"]
fn an_empty_drill_is_not_measured() {
    let run = trial(&failing("*\\ drill\\ *", "Timeout, server not responding."), &[]);
    assert!(run.code == Some(1) && run.row().ends_with("| not measured |"), "{}", run.terminal);
    assert_eq!(run.calls.matches(" drill ").count(), 2, "{}", run.calls);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn the_trial_tolerates_a_lost_network() {
    let outage = r#"
        if [[ $call == *" drill "* ]]; then touch "$WORLD/offline"; fi
        if [[ -e $WORLD/offline ]] && first lost 4; then exit 255; fi"#;
    let run = trial(outage, &[]);
    assert!(run.code == Some(0) && run.terminal.contains("tried once more"), "{}", run.terminal);
    assert!(run.row().contains("0 of 10 broke"), "{}", run.terminal);
}

#[test]
#[ignore = "variant: a tier has the main case"]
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
fn a_failed_apply_is_repeated() {
    let before = r#"if [[ $call == tofu*" apply "* ]] && first applied 1; then
            echo 'Error: InvalidNetworkInterfaceID.NotFound' && exit 1
        fi"#;
    let run = trial(before, &[]);
    assert!(run.code == Some(0) && run.applies() == 2, "{}", run.terminal);
}

#[test]
fn an_interrupted_apply_is_not_repeated() {
    let before = r#"if [[ $call == tofu*" apply "* ]]; then
            touch "${1#-chdir=}/terraform.tfstate" && press_ctrl_c && exit 1
        fi"#;
    let run = trial(before, &[]);
    assert!(run.code == Some(1) && run.applies() == 1, "{}", run.terminal);
    assert!(run.calls.contains(" destroy "), "{}", run.calls);
}

#[test]
fn an_interrupted_check_stops_the_trial() {
    let run = trial("if [[ $call == *describe-vpcs* ]]; then press_ctrl_c; exit 130; fi", &[]);
    assert!(run.code == Some(2) && !run.calls.contains("tofu"), "{}", run.terminal);
}

#[test]
fn a_doubtful_account_gets_a_warning() {
    let answering = |pattern: &str, answer: &str| {
        format!("if [[ $call == *{pattern}* ]]; then printf '{answer}\\n'; exit; fi")
    };
    for (before, cause) in [
        (answering("L-0263D0A3", "3.0"), "allows 3 Elastic IPs, 0 are in use, and the trial needs 4"),
        (answering("L-F678F1CE", "0.0"), "allows 0 VPCs"),
        (answering("L-F678F1CE", "None"), "room for one VPC"),
        (
            answering("CoreCount", r"m5.large 13 2\np3.large 8 2"),
            "allows 32 vCPUs, 26 are in use, and the trial needs 8",
        ),
        (answering("DefaultVCpus", "None"), "has vCPUs for 4"),
        (answering("describe-images", "None"), "no image of Debian 13"),
        (answering("KeyManager", "CUSTOMER"), "AWSServiceRoleForAutoScaling"),
        (failing("*--dry-run*", "not eligible for Free Tier"), "free plan"),
        (failing("*--dry-run*", "An error occurred (PendingVerification)"), "PendingVerification"),
        (failing("*--dry-run*", "An error occurred (VPCIdNotSpecified)"), "default VPC"),
        (failing("*--dry-run*", "denied by a\nservice control policy"), "denied by a service control policy"),
    ] {
        let run = trial_answering("n\n", &before, &[]);
        run.assert_warned(cause);
        run.assert_refused("nothing was created");
    }
}

#[test]
fn a_failed_read_gets_a_warning() {
    for read in [
        "describe-addresses",
        "describe-vpcs",
        "describe-instance-types",
        "describe-instances",
        "describe-images",
        "get-service-quota",
        "get-ebs-default-kms-key-id",
        "describe-key",
    ] {
        let error = format!("{read} is denied");
        let run = trial_answering("n\n", &failing(&format!("*{read}*"), &error), &[]);
        run.assert_warned(&error);
        run.assert_refused("nothing was created");
    }
}

#[test]
fn the_user_can_go_on_after_a_warning() {
    let before = failing("*--dry-run*", "An error occurred (UnauthorizedOperation)");
    for run in [trial(&before, &[]), trial_answering("y\n", &before, &[])] {
        run.assert_warned("UnauthorizedOperation");
        assert_eq!(run.code, Some(0), "{}", run.terminal);
    }
}

#[test]
fn the_dry_run_asks_for_the_real_launch() {
    let run = trial_answering("n\n", "", &[]);
    let dry_run = run.calls.lines().find(|call| call.contains("--dry-run")).unwrap();
    for part in [
        "--image-id ami-0a ",
        "--associate-public-ip-address",
        "DeviceName=/dev/xvda,Ebs={Encrypted=true}",
        "HttpTokens=required,HttpPutResponseHopLimit=1",
        "ResourceType=instance,Tags=[{Key=vipd-trial,Value=trial-",
        "ResourceType=volume,Tags=[{Key=vipd-trial,Value=trial-",
    ] {
        assert!(dry_run.contains(part), "{part}: {dry_run}");
    }
}

#[test]
fn a_failed_plan_is_refused() {
    trial(&failing("tofu*\\ plan\\ *", "Error: assume role with MFA enabled"), &[])
        .assert_refused("with MFA enabled");
}

#[test]
fn short_credentials_get_a_warning() {
    let ending = [
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SESSION_TOKEN", "token"),
        ("AWS_CREDENTIAL_EXPIRATION", "1 hour"),
    ];
    trial_answering("n\n", "", &ending).assert_warned("may need them for 120 minutes");
    trial_answering("n\n", "", &ending[..2]).assert_warned("in the environment are temporary");
    // The AWS CLI ignores a token that has no key.
    trial_answering("n\n", "", &ending[1..]).assert_refused("nothing was created");
}

/// `tests/trial/cli.sh` covers each kind of profile with the real AWS CLI.
#[test]
fn a_pasted_profile_gets_a_warning() {
    let pasted = r#"if [[ $call == "aws configure get aws_session_token" ]]; then echo t0ps3cret; exit; fi"#;
    let run = trial_answering("n\n", pasted, &[]);
    run.assert_warned("pasted into your AWS profile");
    assert!(!run.terminal.contains("t0ps3cret") && !run.calls.contains("t0ps3cret"), "{}", run.terminal);
    let overridden = trial_answering("n\n", pasted, &[("AWS_ACCESS_KEY_ID", "permanent")]);
    assert!(!overridden.terminal.contains("warning"), "{}", overridden.terminal);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn terraforms_error_reaches_the_terminal() {
    let run = trial(&failing("tofu*\\ apply\\ *", "Error: InsufficientInstanceCapacity"), &[]);
    assert!(run.code == Some(1) && run.terminal.contains("InsufficientInstanceCapacity"), "{}", run.terminal);
    assert_eq!(run.applies(), 2, "{}", run.calls);
}
