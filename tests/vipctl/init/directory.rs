//! The cluster's directory over time: shared by a team, outdated, or out of step with the hosts.

use super::changes::{AZ_C, NAMED};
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

#[tokio::test]
async fn git_takes_no_key_from_a_directory_that_vipctl_makes() {
    let machine = Machine::with_group().await;
    machine.vipctl("certs init --cluster edge --dir pki2");
    machine.vipctl("certs issue operator carol --dir edge --out people");
    let staged = machine.shell("cp edge/ca.key edge/.tmpAb12Cd; git init -q .; git add -A; git ls-files");
    assert!(staged.contains("pki2/ca.pem") && staged.contains("people/operator-carol.pem"), "{staged}");
    assert_eq!(machine.shell("git grep --cached -l 'PRIVATE KEY' || true"), "");
    machine.vipctl("certs issue operator dave --dir edge --out .");
    machine.shell("test ! -e .gitignore");
}

#[tokio::test]
async fn a_checkout_with_crlf_gives_the_same_files() {
    let machine = Machine::with_group().await;
    machine.shell("sh edge/aws.sh");
    assert!(machine.read("edge/.gitattributes").contains("* text=auto eol=lf\n"));
    let files = || machine.shell("cd edge; cat *.bundle *.sh aws.added");
    let before = files();
    machine.shell("cd edge; sed -i 's/$/\r/' *.sh *.pem *.toml aws.added issued.list revisions state/*");
    assert_eq!(machine.plan("", "").await["changes"], json!([]));
    assert!(files() == before && machine.aws_steps().is_empty());
}

#[tokio::test]
async fn each_change_is_a_new_revision() {
    let machine = Machine::with_group().await;
    let revisions = || machine.bundle("az-a").revisions;
    let first = revisions();
    machine.edit_and_init("", "").await;
    assert_eq!(revisions(), first);
    machine.edit_and_init("rtb-0a", "rtb-0b").await;
    machine.edit_and_init("rtb-0b", "rtb-0a").await;
    assert!(revisions().len() == 3 && revisions()[0] == first[0] && revisions()[2] != first[0]);
    machine.init(&[&["--offline", "--clients=10.1.0.0/16"]]).await;
    assert_eq!(revisions().len(), 4, "a change that concerns only AWS counts too");

    // A clean merge leaves a colleague's revision last, and `init` sees no change. That colleague's copy must become outdated.
    machine.shell("echo 7 >>edge/revisions");
    machine.edit_and_init("", "").await;
    assert!(matches!(revisions()[..], [_, _, _, _, 7, _]), "{:?}", revisions());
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
        let new = ["az-a", "az-b"].map(|name| json!({"role": "member", "name": name, "reason": "new"}));
        assert_eq!(page["issued"], json!(new), "{forget}");
    }
}

#[tokio::test]
async fn new_hosts_at_the_old_addresses_get_new_keys() {
    let machine = Machine::with_group().await;
    machine.shell("sed -i '/^\\[\\[members/{N;/az-[ab]/{N;d}}' edge/group.toml");
    let (_, page) = machine.init_without_steps(&[&["az-a=10.0.1.10", "az-b=10.0.2.10", "--offline"]]).await;
    assert_eq!(page["revoked"], json!(["az-a", "az-b"]));
    assert_eq!(machine.plan("", "").await["issued"], json!([]), "a second run keeps them");
}

#[tokio::test]
async fn a_terminated_member_gets_a_warning() {
    let machine = Machine::new();
    machine.init(&[&NAMED, &OFFLINE]).await;
    let machine = machine.with_vpcs(&["vpc-1"], "ab", "192.168.77.10/32");
    let (_, page) = machine.init(&[&["--route-table=rtb-0b"]]).await;
    assert!(page["warnings"].to_string().contains("vipctl init --dir edge az-c=ADDRESS"), "{page}");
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
