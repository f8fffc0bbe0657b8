//! A host that Auto Scaling launches to replace a lost one. It runs the boot script of cluster/terraform
//! (docs/TERRAFORM.md). Only the AWS CLI is a stand-in.

use crate::harness::booted::Booted;
use crate::harness::tools::{BOUND, holds, read, until};

const SECRET: &str = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:vipd/member-AbCdEf";

/// A stand-in for the AWS CLI that logs its calls and returns the secret. The first request for the secret fails, as if
/// the instance's role were not ready yet.
const AWS: &str = r#"#!/bin/sh
echo "$AWS_DEFAULT_REGION $*" >>/root/aws.log
case "$1" in
secretsmanager) test -e /root/role || { touch /root/role; exit 254; }; cat /root/secret ;;
esac
"#;

/// The module's `setup_script`. It installs the AWS CLI, so the boot fails unless it runs first.
const SETUP: &str = "#!/bin/sh\ninstall -m 0755 '/root/aws' /usr/local/bin/aws\n";

/// Renders the boot script's template as Terraform does.
fn script(setup_base64: &str, vipd_toml: &str, ca: &str) -> String {
    let values = [
        ("setup", setup_base64),
        ("vipd_toml", vipd_toml),
        ("ca_pem", ca),
        ("crl_pem", "two\nlines"),
        ("secret_arn", SECRET),
        ("group", "vipd-edge-member"),
        ("wait_s", "300"),
    ];
    let mut text = read("cluster/terraform/boot.sh.tftpl");
    for (name, value) in values {
        let place = format!("${{{name}}}");
        assert!(text.contains(&place), "{place}");
        text = text.replace(&place, &value.replace('\'', r"'\''"));
    }
    assert!(!text.contains("${"), "{text}");
    text
}

/// Runs the boot script on a host that has HAProxy and vipd, but no AWS CLI. `pair` is the certificate and the key.
pub fn boot(host: &Booted, vipd_toml: &str, ca: &str, pair: &str) {
    host.put("/root/aws", AWS.as_bytes());
    host.put("/root/setup", SETUP.as_bytes());
    let setup = host.ok(&["base64", "--wrap=0", "/root/setup"]);
    host.put("/root/secret", pair.as_bytes());
    host.put("/var/lib/cloud/data/instance-id", b"i-0new\n");
    host.put("/root/boot.sh", script(&setup, vipd_toml, ca).as_bytes());
    host.ok(&["timeout", "90", "bash", "/root/boot.sh"]);
    // The script must complete the lifecycle hook last, when the member is in service.
    let asked = host.ok(&["cat", "/root/aws.log"]);
    let last = asked.lines().last().unwrap();
    let done = "eu-west-1 autoscaling complete-lifecycle-action --auto-scaling-group-name vipd-edge-member \
                --lifecycle-hook-name in-service --instance-id i-0new --lifecycle-action-result CONTINUE";
    assert_eq!(last, done, "{asked}");
    assert!(host.ok(&["vipctl", "in-service"]).starts_with("in service: "));
    assert_eq!(host.ok(&["stat", "-c", "%a %G", "/etc/vipd/member.key"]), "640 vipd-tls\n");
    assert_eq!(host.ok(&["cat", "/etc/vipd/crl.pem"]), "two\nlines\n");
    assert_eq!(host.ok(&["systemctl", "is-enabled", "vipd"]), "enabled\n", "it starts after a reboot, too");
}

/// Waits until a host that has received a termination notice completes the lifecycle hook.
pub fn wait_for_termination_hook(host: &Booted) {
    let done = "eu-west-1 autoscaling complete-lifecycle-action --auto-scaling-group-name vipd-edge-member \
                --lifecycle-hook-name idle --instance-id i-0new --lifecycle-action-result CONTINUE\n";
    until("the host completes the termination hook", BOUND * 2, || {
        holds(host.ok(&["cat", "/root/aws.log"]).ends_with(done), || host.journal())
    });
}
