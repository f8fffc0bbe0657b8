//! `aws.sh` gives nothing to an instance that is no member. tests/e2e/init.rs runs its queries and advice against moto.

use super::changes::{AZ_C, AZ_D, NAMED};
use super::*;

const GROUP: &str = "*Name=group-id*) echo eni-9 i-9 10.0.1.99; exit ;;";
const ROLE: &str =
    "*profiles-for-role*) echo arn:fleet; exit ;; *state-name*) echo i-9 arn:fleet 10.0.1.99; exit ;;";

impl Machine {
    /// Gives the stand-in for the AWS CLI further patterns for its arguments.
    fn answer(&self, patterns: &str) {
        std::fs::write(self.0.path().join("answers"), format!("case $* in {patterns} esac")).unwrap();
    }

    /// Runs `aws.sh`, and returns the interfaces in the policy that it writes.
    fn allowed_interfaces(&self, option: &str) -> Vec<String> {
        self.shell(&format!(": >calls; sh edge/aws.sh {option}"));
        let calls = self.read("calls");
        let policy = calls.split_once("--policy-document ").unwrap().1;
        let policy: Value = serde_json::Deserializer::from_str(policy).into_iter().next().unwrap().unwrap();
        let text = policy.to_string();
        let ids = text.split(":network-interface/").skip(1);
        ids.map(|rest| rest.split('"').next().unwrap().to_owned()).collect()
    }
}

#[tokio::test]
async fn sharing_is_refused_until_it_is_accepted() {
    for (patterns, advice) in [(GROUP, "modify-network-interface-attribute"), (ROLE, "replace-iam-instance")]
    {
        let machine = Machine::new();
        machine.init_without_steps(&[&NAMED, &OFFLINE]).await;
        machine.answer(patterns);
        let said = machine.shell("! sh edge/aws.sh 2>&1");
        assert!(said.contains("i-9 (10.0.1.99)") && said.contains(advice), "{said}");
        let calls = machine.read("calls");
        let mut commands = calls.lines().filter(|line| !line.starts_with(' '));
        let reads = |call: &str| {
            [" describe-", " get-", " list-", "configure get"].iter().any(|verb| call.contains(verb))
        };
        assert!(commands.all(reads) && !machine.0.path().join("edge/aws.added").exists(), "{calls}");

        machine.init_without_steps(&[&["--offline", "--accept-sharing"]]).await;
        assert!(machine.read("edge/group.toml").contains("accept_sharing = true"));
        machine.init_without_steps(&[&["--offline"]]).await;
        assert!(machine.shell("sh edge/aws.sh").contains("AWS is prepared"));
    }
}

#[tokio::test]
async fn a_managed_neighbour_counts_and_an_older_cli_still_works() {
    let option = "--include-managed-resources";
    let older = format!("*{option}*) echo 'Unknown options: {option}' >&2; exit 252 ;;");
    for patterns in [GROUP, ROLE] {
        let hidden = patterns
            .replace("id*)", &format!("id*{option}*)"))
            .replace("name*)", &format!("name*{option}*)"));
        for patterns in [hidden, format!("{older} {patterns}")] {
            let machine = Machine::new();
            machine.init_without_steps(&[&NAMED, &OFFLINE]).await;
            machine.answer(&patterns);
            let said = machine.shell("! sh edge/aws.sh 2>&1");
            assert!(said.contains("i-9 (10.0.1.99)"), "{patterns}: {said}");
        }
    }
}

#[tokio::test]
async fn the_policy_follows_the_members_interfaces() {
    let machine = Machine::new();
    machine.init(&[&NAMED, &["--offline", "--elastic-ip=eipalloc-01", "--witness=w=10.0.5.10"]]).await;
    assert_eq!(machine.allowed_interfaces(""), ["eni-1.10", "eni-2.10", "eni-3.10"]);

    // The host that leaves is no stranger yet, and may still have the Elastic IP.
    machine.plan(AZ_C, AZ_D).await;
    machine.answer("*Name=group-id*) echo eni-3.10 i-3 10.0.3.10; exit ;;");
    assert_eq!(machine.allowed_interfaces(""), ["eni-1.10", "eni-2.10", "eni-3.10", "eni-4.10"]);
    assert_eq!(machine.allowed_interfaces("--prune"), ["eni-1.10", "eni-2.10", "eni-4.10"]);

    machine.answer("*Values=10.0.4.10*) echo eni-new sg-1 i-4 True; exit ;;");
    assert_eq!(machine.allowed_interfaces(""), ["eni-1.10", "eni-2.10", "eni-new"]);
}
