//! Changes a cluster of booted hosts with `vipctl init` and `apply.sh`, while a client sends requests.

use crate::harness::booted::Booted;
use crate::harness::cluster::{certificate, revokes, terminate, under_load, wait_until_steady};
use crate::harness::operator::{Operator, init_and_apply};
use crate::harness::tools::{BOUND, holds, text, until};
use crate::harness::vpc::MEMBERS;

fn a_clone_adds_a_port(operator: &Operator<'_>, hosts: &[Booted]) {
    let frontend =
        "printf 'frontend more\\n bind *:8081\\n default_backend application\\n' >>/etc/haproxy/haproxy.cfg";
    for host in hosts {
        host.ok(&["sh", "-ec", &format!("{frontend}; systemctl reload haproxy")]);
    }
    let before: Vec<String> = hosts[..3].iter().map(certificate).collect();
    operator
        .ok("mv edge first; mkdir edge; tar -C first -c --exclude-from first/.gitignore . | tar -C edge -x");
    operator.ok("test ! -e edge/ca.key");
    init_and_apply(operator, "--port 8081");
    for (host, before) in hosts.iter().zip(before) {
        assert_eq!(certificate(host), before);
        host.ok(&["grep", "-q", "8081", "/etc/vipd/vipd.toml"]);
    }
}

fn a_host_without_a_key_names_the_command(operator: &Operator<'_>, host: &Booted) {
    host.ok(&["mv", "/etc/vipd/member.key", "/root"]);
    operator.assert_refused(host, "sh edge/apply.sh", "vipctl init --renew az-b");
    host.ok(&["mv", "/root/member.key", "/etc/vipd"]);
}

fn a_kept_key_gets_its_group_back_unless_exposed(operator: &Operator<'_>, host: &Booted) {
    host.ok(&["chmod", "644", "/etc/vipd/member.key"]);
    operator.assert_refused(host, "sh edge/apply.sh", "everybody on this host can read it");
    host.ok(&["sh", "-c", "chmod 600 /etc/vipd/member.key && chown root:root /etc/vipd/member.key"]);
    operator.ok("sh edge/apply.sh");
    assert_eq!(host.ok(&["stat", "-c", "%G %a", "/etc/vipd/member.key"]).trim(), "vipd-tls 640");
}

/// A vipd that runs does not look the group up again.
fn a_missing_admin_group_stops_no_reload(operator: &Operator<'_>, hosts: &[Booted]) {
    let on_all = |command| hosts.iter().for_each(|host| drop(host.ok(&["sh", "-c", command])));
    // vipd can give its socket only to its primary group.
    let add = "groupadd -o -g $(getent group vipd-view | cut -d: -f3) ops";
    on_all(add);
    operator.ok("printf '\\n[admin]\\ngroup = \"ops\"\\n' >>edge/group.toml");
    init_and_apply(operator, "");
    on_all("groupdel --force ops");
    init_and_apply(operator, "");
    on_all(add);
}

fn an_older_bundle_does_not_undo_a_renewal(operator: &Operator<'_>) {
    operator.ok("cp first/ca.key edge; cp -a edge backup");
    init_and_apply(operator, "--renew az-c");
    let said = operator.ok("ssh 10.0.3.10 sudo vipctl install --replace - < first/az-c.bundle");
    assert!(said.contains("was kept, because the bundle's certificate is older"), "{said}");
}

/// The backup is from before the renewal, so it does not know the certificate that az-c has used.
fn a_backup_is_warned_of_a_valid_key(operator: &Operator<'_>) {
    operator.ok("vipctl init --dir backup az-c=10.0.4.10");
    let said =
        operator.ok("ssh 10.0.2.10 sudo vipctl install --replace-all --dry-run - < backup/az-b.bundle");
    assert!(said.contains("the key of az-c at 10.0.3.10:7400 stays valid"), "{said}");
}

fn a_lost_host_is_replaced(operator: &Operator<'_>, hosts: &[Booted]) {
    let lost = certificate(&hosts[2]);
    terminate(&hosts[2]);
    until("az-c is silent", BOUND * 2, || {
        let list = text(&hosts[0].run(&["vipctl", "member", "list"]).stdout);
        holds(list.contains("silent"), || list)
    });
    a_backup_is_warned_of_a_valid_key(operator);
    let said = init_and_apply(operator, "az-c=10.0.4.10");
    assert!(!said.contains("stays valid"), "{said}");
    wait_until_steady(&hosts[0], &MEMBERS);
    assert!(hosts[..2].iter().all(|host| revokes(&host.ok(&["cat", "/etc/vipd/crl.pem"]), &lost)));
    assert!(operator.ok("sh edge/apply.sh").contains("az-c votes already"));
}

#[test]
#[ignore = "release: it boots four more hosts"]
fn changes_by_init_and_apply_fail_no_request() {
    under_load("apply", "10.0.3.10", |operator, hosts| {
        a_clone_adds_a_port(operator, hosts);
        a_host_without_a_key_names_the_command(operator, &hosts[1]);
        a_kept_key_gets_its_group_back_unless_exposed(operator, &hosts[1]);
        a_missing_admin_group_stops_no_reload(operator, hosts);
        an_older_bundle_does_not_undo_a_renewal(operator);
        a_lost_host_is_replaced(operator, hosts);
    });
}
