//! Changes a cluster of booted hosts with `vipctl init` and `apply.sh` over OpenSSH, while a client sends requests.

use crate::harness::booted::Booted;
use crate::harness::cluster::{certificate, revokes, terminate, under_load_after, wait_until_steady};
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

/// The first installation on az-b is killed after it has written `vipd.toml`, and before vipd has loaded that file.
fn a_killed_installation_is_repeated(operator: &Operator<'_>, host: &Booted) {
    let killer =
        b"#!/bin/sh\n[ $1 != daemon-reload ] || { rm $0; kill -9 $PPID; }\nexec /usr/bin/systemctl \"$@\"\n";
    host.put("/usr/local/bin/systemctl", killer);
    host.ok(&["chmod", "+x", "/usr/local/bin/systemctl"]);
    operator
        .ok("printf '\\n[policy]\\nmin_hold_s = 7\\n' >>edge/group.toml; vipctl init; ! sh edge/apply.sh");
    host.ok(&["grep", "-q", "min_hold_s = 7", "/etc/vipd/vipd.toml"]);
    operator.ok("sh edge/apply.sh");
    assert_eq!(host.ok(&["vipctl", "status", "-o", "json"]).matches("\"min_hold_s\": 7").count(), 3);
}

fn a_host_without_a_key_names_the_command(operator: &Operator<'_>, host: &Booted) {
    host.ok(&["mv", "/etc/vipd/member.key", "/root"]);
    operator.assert_refused(host, "sh edge/apply.sh", "vipctl init --dir edge --renew az-b");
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
    operator.ok("ssh -T 10.0.2.10 sudo vipctl install --replace-all - < edge/az-b.bundle");
    on_all(add);
}

fn an_older_bundle_does_not_undo_a_renewal(operator: &Operator<'_>) {
    operator.ok("cp first/ca.key edge; cp -a edge backup");
    init_and_apply(operator, "--renew az-c");
    let said = operator.ok("ssh -T 10.0.3.10 sudo vipctl install --replace - < first/az-c.bundle");
    assert!(said.contains("was kept, because the bundle's certificate is older"), "{said}");
}

/// The backup is from before the renewal, so it does not know the certificate that az-c has used.
fn a_backup_is_warned_of_a_valid_key(operator: &Operator<'_>) {
    operator.ok("vipctl init --dir backup az-c=10.0.4.10");
    let said = operator.ok("sh backup/apply.sh --dry-run 2>&1");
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
    assert!(operator.ok("sh edge/apply.sh").starts_with("All steps are done"), "a second run takes no step");
}

/// az-c is at 10.0.4.10 by now. Its first host, with an empty disk and at first without the new port, succeeds the owner.
fn the_owner_stays_until_its_successor_serves(operator: &Operator<'_>, hosts: &[Booted]) {
    let empty = "rm -rf /var/lib/private/vipd /etc/vipd/*; sed -i s/:8081/:8082/ /etc/haproxy/haproxy.cfg; systemctl start haproxy";
    hosts[2].ok(&["sh", "-ec", empty]);
    operator.ok("sed -i 's/az-a/az-d/; s/10.0.1.10:/10.0.3.10:/' edge/group.toml; vipctl init");
    let impatient = b"#!/bin/sh\nexec /usr/bin/vipctl $(echo \"$@\" | sed s/2m/10s/)\n";
    for host in hosts {
        host.put("/usr/local/bin/vipctl", impatient);
        host.ok(&["chmod", "+x", "/usr/local/bin/vipctl"]);
    }
    let said = operator.ok("! sh edge/apply.sh 2>&1");
    hosts.iter().for_each(|host| drop(host.ok(&["rm", "/usr/local/bin/vipctl"])));
    assert!(said.contains("the removal of az-a") && said.contains("az-d is not in service"), "{said}");
    hosts[0].ok(&["vipctl", "in-service", "--wait", "10s"]);

    hosts[2].ok(&["sh", "-ec", "sed -i s/:8082/:8081/ /etc/haproxy/haproxy.cfg; systemctl reload haproxy"]);
    operator.ok("sh edge/apply.sh");
    wait_until_steady(&hosts[1], &["az-b", "az-c", "az-d"]);
    assert_eq!(hosts[0].show("vipd", "ActiveState"), "inactive");
}

fn a_revocation_is_in_force_at_the_exit(operator: &Operator<'_>) {
    let is_admitted = |zone: u8| {
        let keys = "--ca edge/ca.pem --cert edge/operator-eve.pem --key edge/operator-eve.key";
        operator
            .run(&format!("vipctl --endpoint https://10.0.{zone}.10:7401 {keys} history"))
            .status
            .success()
    };
    operator.ok("vipctl certs issue operator eve --dir edge");
    assert_eq!([2, 3, 4].map(is_admitted), [true; 3]);
    operator.ok("vipctl certs revoke operator eve --dir edge");
    init_and_apply(operator, "");
    assert_eq!([2, 3, 4].map(is_admitted), [false; 3]);
}

#[test]
#[ignore = "release: it boots four more hosts"]
fn changes_by_init_and_apply_fail_no_request() {
    let use_openssh = |operator: &Operator<'_>, hosts: &[Booted]| operator.use_openssh(hosts);
    under_load_after("apply", "10.0.3.10", use_openssh, |operator, hosts| {
        a_clone_adds_a_port(operator, hosts);
        a_killed_installation_is_repeated(operator, &hosts[1]);
        a_host_without_a_key_names_the_command(operator, &hosts[1]);
        a_kept_key_gets_its_group_back_unless_exposed(operator, &hosts[1]);
        a_missing_admin_group_stops_no_reload(operator, hosts);
        an_older_bundle_does_not_undo_a_renewal(operator);
        a_lost_host_is_replaced(operator, hosts);
        the_owner_stays_until_its_successor_serves(operator, hosts);
        a_revocation_is_in_force_at_the_exit(operator);
    });
}
