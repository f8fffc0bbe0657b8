//! The cluster's directory over time: shared by a team, outdated, or out of step with the hosts.

use super::changes::{AZ_C, AZ_D, INSTALLS, NAMED, short_steps};
use super::*;

#[tokio::test]
async fn git_ignores_every_file_with_a_key() {
    let machine = Machine::new();
    machine.shell("mkdir edge; printf ours >edge/.gitignore");
    machine.init(&[&NAMED, &OFFLINE, &["--operators=10.0.9.0/24"]]).await;
    let ignored = machine.read("edge/.gitignore");
    machine.init(&[&["--offline"]]).await;
    assert!(ignored.starts_with("ours\n") && machine.read("edge/.gitignore") == ignored, "{ignored}");
    let with_keys = machine.shell("grep -rl 'PRIVATE KEY' edge");
    let is_ignored =
        |file: &str| ignored.lines().filter_map(|line| line.strip_prefix('*')).any(|end| file.ends_with(end));
    assert!(with_keys.lines().count() == 5 && with_keys.lines().all(is_ignored), "{with_keys}");
}

/// The steps try the change on a host before they change AWS.
#[tokio::test]
async fn each_change_is_a_new_revision() {
    let machine = Machine::with_group().await;
    let revisions = || machine.bundle("az-a").revisions;
    let first = revisions();
    machine.edit_and_init("", "").await;
    assert_eq!(revisions(), first);
    let page = machine.edit_and_init("rtb-0a", "rtb-0b").await;
    assert!(
        page["next"][0].to_string().contains("--dry-run") && page["next"][1] == "sh edge/aws.sh",
        "{page}"
    );
    machine.edit_and_init("rtb-0b", "rtb-0a").await;
    assert!(revisions().len() == 3 && revisions()[0] == first[0] && revisions()[2] != first[0]);
}

#[tokio::test]
async fn the_operators_certificate_stays_until_revoked() {
    let machine = Machine::new();
    machine.init(&[&NAMED, &OFFLINE, &["--operators=10.0.9.0/24"]]).await;
    let first = machine.read("edge/operator.pem");
    machine.init(&[&["--offline"]]).await;
    assert_eq!(machine.read("edge/operator.pem"), first);
    machine.shell(&format!("{} certs revoke operator admin --dir edge", env!("CARGO_BIN_EXE_vipctl")));
    machine.init(&[&["--offline"]]).await;
    assert_ne!(machine.read("edge/operator.pem"), first);
}

#[tokio::test]
async fn deleted_members_can_join_again() {
    for forget in [":", "rm -r edge/state"] {
        let machine = Machine::with_group().await;
        machine.shell(&format!("sed -i '/^\\[\\[members/{{N;/az-[ab]/{{N;d}}}}' edge/group.toml; {forget}"));
        let (_, page) = machine.init(&[&["az-a=10.0.1.10", "az-b=10.0.2.11", "--offline"]]).await;
        let steps = short_steps(&page["next"]);
        let joins = |step: &String, name: &str| step.contains("3.10 member") && step.contains(name);
        assert!(steps[0] == "aws.sh" && joins(&steps[1], "az-a") && joins(&steps[2], "az-b"), "{steps:?}");
        assert_eq!(steps[3], INSTALLS[2]);
    }
}

#[tokio::test]
async fn the_survivor_learns_of_returning_members() {
    let machine = Machine::with_group().await;
    machine.shell("sed -i '/^\\[\\[members/{N;/az-[ab]/{N;d}}' edge/group.toml");
    let (_, page) = machine.init(&[&["az-a=10.0.1.10", "az-b=10.0.2.10", "--offline"]]).await;
    assert_eq!(short_steps(&page["next"]).last().unwrap(), INSTALLS[2], "{page}");
}

#[tokio::test]
async fn new_hosts_at_the_old_addresses_are_prepared() {
    let machine = Machine::with_group().await;
    machine.shell("sed -i '/^\\[\\[members/{N;/az-[ab]/{N;d}}' edge/group.toml");
    let (_, page) = machine.init_without_steps(&[&["az-a=10.0.1.10", "az-b=10.0.2.10", "--offline"]]).await;
    assert_eq!(short_steps(&page["next"])[0], "aws.sh", "{page}");
    assert_eq!(page["revoked"], json!(["az-a", "az-b"]));
    assert_eq!(machine.plan("", "").await["next"], page["next"], "a second run forgets nothing");
}

#[tokio::test]
async fn removing_a_member_cancels_its_addition() {
    let machine = Machine::with_group().await;
    let init = format!("{} init --offline az-d=10.0.4.10", env!("CARGO_BIN_EXE_vipctl"));
    let said = machine.shell(&format!("{init}; sh edge/aws.sh"));
    assert!(said.contains("members: added az-d"), "{said}");
    let page = machine.plan(&format!("[[members]]\n{AZ_D}:7400\""), "").await;
    assert_eq!(page["if_unfinished"], json!([]));
}

#[tokio::test]
async fn the_steps_leave_a_terminated_member_out() {
    let machine = Machine::new();
    machine.init(&[&NAMED, &OFFLINE]).await;
    let machine = machine.with_vpcs(&["vpc-1"], "ab", "192.168.77.10/32");
    let (_, page) = machine.init(&[&["--route-table=rtb-0b"]]).await;
    assert_eq!(short_steps(&page["next"])[..3], ["aws.sh", INSTALLS[1], INSTALLS[0]], "{page}");
    assert!(page["warnings"].to_string().contains("vipctl init az-c=ADDRESS"), "{page}");
    assert!(machine.read("edge/group.toml").contains(AZ_C));
}

#[tokio::test]
async fn a_shared_host_setting_gets_a_warning() {
    let machine = Machine::with_group().await;
    let page =
        machine.edit_and_init("[aws]", "[health]\nhttp = 'http://10.0.1.10/'\n[aws]\neni = 'eni-0a'").await;
    let warnings = page["warnings"].to_string();
    assert!(warnings.contains("health.http has one member's") && warnings.contains("only.aws.eni"), "{page}");
}

#[tokio::test]
async fn serving_the_peer_port_gets_a_warning() {
    let (_, page) = Machine::new().init(&[&NAMED, &OFFLINE, &["--port=7400", "--clients=10.0.0.0/16"]]).await;
    assert!(page["warnings"].to_string().contains("7400 is vipd's own peer port"), "{page}");
}
