//! The operator's machine, which has vipctl, the AWS CLI and OpenSSH or a stand-in for it.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Output;

use vipd_testkit::tool::tool;

use crate::harness::booted::Booted;
use crate::harness::tools::{read, text};
use crate::harness::vpc::Vpc;

/// A wrapper for the AWS CLI, which takes seconds to start. If `~/answers` exists, the wrapper caches the descriptions
/// of interfaces there. Only a test that changes no interface may create that directory.
const AWS: &str = r#"#!/bin/sh
if [ "$2" = describe-network-interfaces ] && [ -d ~/answers ]; then
    answer=~/answers/$(echo "$*" | md5sum | cut -c1-32)
    [ -s "$answer" ] || "$REAL_AWS" "$@" >"$answer" || exit
    exec cat "$answer"
fi
case $2 in
describe-route-tables | describe-network-interfaces | describe-subnets | describe-addresses | create-route | delete-route | modify-network-interface-attribute) exec "$REAL_AWS" "$@" ;;
*) echo stand-in ;;
esac
"#;

/// Starts sshd on a hardened host. Only ec2-user may log in, and the login prints a greeting.
const SSHD: &str = r#"
tar -C / --keep-directory-symlink -xf /root/openssh.tar
getent passwd sshd || useradd --system sshd
useradd -p '*' -m -s /bin/bash ec2-user
echo 'echo Welcome; echo Authorized use only >&2' >/home/ec2-user/.bashrc
printf 'Defaults env_reset,use_pty,!fqdn,!pam_session,!pam_setcred,!pam_acct_mgmt,umask=0077\nec2-user ALL=(ALL) NOPASSWD:ALL\n' >/etc/sudoers
mkdir -p /run/sshd
ssh-keygen -qt ed25519 -N '' -f /run/host-key
systemd-run /usr/sbin/sshd -D -f /dev/null -h /run/host-key -o AuthorizedKeysFile=/etc/ssh/operator.pub -o PermitRootLogin=no
until ss -Hltn 'sport = 22' | grep -q .; do sleep 0.1; done
"#;

/// The operator's `ssh_config`. People force a terminal for sudo's sake, and share connections for speed.
const SSH_CONFIG: &str =
    "User ec2-user\nIdentityFile HOME/id\nUserKnownHostsFile HOME/known\nStrictHostKeyChecking accept-new
RequestTTY force\nControlMaster auto\nControlPath HOME/%h\nControlPersist 20s\n";

/// The operator's machine, which is a client too.
pub struct Operator<'a> {
    pub vpc: &'a Vpc,
    home: PathBuf,
}

impl<'a> Operator<'a> {
    /// `hosts` are in the zones a, b, c and so on.
    pub fn new(vpc: &'a Vpc, hosts: &[Booted]) -> Self {
        let operator = Self { vpc, home: vpc.dir.join("operator") };
        std::fs::create_dir(&operator.home).unwrap();
        operator.set_ssh_hosts(hosts);
        operator.put_program("aws", AWS);
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_vipctl"), operator.home.join("vipctl")).unwrap();
        operator
    }

    /// Makes the stand-in for `ssh` connect to these hosts.
    pub fn set_ssh_hosts(&self, hosts: &[Booted]) {
        let entry = |(host, zone): (&Booted, u8)| format!("10.0.{zone}.10) pid={} ;;\n", host.init());
        let entries: String = hosts.iter().zip(1..).map(entry).collect();
        let enter = "exec nsenter --target $pid --mount --uts --ipc --net --pid --root --wd env -i PATH=/usr/sbin:/usr/bin";
        let ssh = format!(
            "#!/bin/sh\ncase $1 in\n{entries}*) echo No route to host >&2; exit 255 ;;\nesac\nshift; [ $1 != sudo ] || shift; {enter} sh -c \"$*\"\n"
        );
        self.put_program("ssh", &ssh);
    }

    /// Replaces the stand-in with OpenSSH and sudo.
    pub fn use_openssh(&self, hosts: &[Booted]) {
        self.ok("ssh-keygen -qt ed25519 -N '' -f id");
        for host in hosts {
            host.put("/root/openssh.tar", &std::fs::read(tool("openssh")).unwrap());
            host.put("/etc/ssh/operator.pub", &std::fs::read(self.home.join("id.pub")).unwrap());
            host.ok(&["timeout", "30", "sh", "-ec", SSHD]);
        }
        std::fs::write(self.home.join("config"), SSH_CONFIG.replace("HOME", self.home.to_str().unwrap()))
            .unwrap();
        self.put_program("ssh", "#!/bin/sh\nexec /usr/bin/ssh -F ~/config \"$@\"\n");
    }

    pub fn put(&self, name: &str, content: &str) {
        std::fs::write(self.home.join(name), content).unwrap();
    }

    /// Puts a script on the `PATH`.
    pub fn put_program(&self, name: &str, script: &str) {
        self.put(name, script);
        std::fs::set_permissions(self.home.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    pub fn run(&self, line: &str) -> Output {
        let home = self.home.display();
        let (path, aws) = (format!("PATH={home}:/usr/bin"), tool("aws"));
        let (own, aws) = (format!("HOME={home}"), format!("REAL_AWS={}", aws.display()));
        let lab = [
            "AWS_ENDPOINT_URL=http://10.0.0.2:5000",
            "AWS_ACCESS_KEY_ID=AKIDLAB",
            "AWS_SECRET_ACCESS_KEY=lab-secret",
            "AWS_DEFAULT_REGION=eu-west-1",
            "AWS_EC2_METADATA_DISABLED=true",
        ];
        let script = format!("cd; {line}");
        self.vpc.run(
            &[&["ns", "client", "--", "env", "-i", &path, &own, &aws], &lab[..], &["sh", "-ec", &script]]
                .concat(),
        )
    }

    pub fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}{}", text(&output.stdout), text(&output.stderr));
        text(&output.stdout)
    }

    /// Asserts that the command fails with `words` in its error, and changes no file in /etc/vipd on `host`.
    pub fn assert_refused(&self, host: &Booted, line: &str, words: &str) {
        let files = || host.ok(&["sh", "-c", "cd /etc/vipd; stat -c '%n %a %G' *; cksum *; ls -A"]);
        let (before, output) = (files(), self.run(line));
        assert!(
            !output.status.success() && text(&output.stderr).contains(words),
            "{line}: {}",
            text(&output.stderr)
        );
        assert_eq!(files(), before, "{line}");
    }
}

/// Runs `init` with these arguments, and then `apply.sh`. Returns the output of the script.
pub fn init_and_apply(operator: &Operator<'_>, arguments: &str) -> String {
    operator.ok(&format!("vipctl init {arguments}"));
    let said = operator.ok("sh edge/apply.sh 2>&1");
    assert!(!said.contains("PRIVATE KEY"), "a key is printed");
    said
}

pub fn edit_and_apply(operator: &Operator<'_>, script: &str) -> String {
    operator.ok(&format!("sed -i '{script}' edge/group.toml"));
    init_and_apply(operator, "")
}

/// Returns the first command on a page of the manual that begins with `start`.
pub fn documented_command(page: &str, start: &str) -> String {
    let page = read(page);
    page.lines()
        .filter_map(|line| line.trim_start().strip_prefix("$ "))
        .find(|line| line.starts_with(start))
        .unwrap()
        .to_owned()
}
