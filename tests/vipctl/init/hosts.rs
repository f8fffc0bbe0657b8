//! Stand-ins for ssh and the hosts behind it. A real `sh` runs `session.sh`, but every program that would touch this machine's
//! services or its `/etc` is replaced.

use super::*;

/// It is called as `ssh ADDRESS sudo WORDS`, and logs the address in `logins`. The file `fails-ADDRESS` has ssh's own complaint.
const SSH: &str = r#"
export host=$1 login=$$ VIPCTL_ROOT="$PWD/hosts/$1" PATH="$PWD/host-bin:$PATH"
echo "$host" >>logins
[ ! -e "hangs-$host" ] || exec sleep 100
[ ! -e "fails-$host" ] || { cat "fails-$host" >&2; exit 255; }
[ "$2" = sudo ] || exit 1
shift 2
boot=$VIPCTL_ROOT/proc/sys/kernel/random
[ -d "$boot" ] || { mkdir -p "$boot"; echo 1 >"$boot/boot_id"; }
echo Welcome
eval "exec $*"
"#;

/// The value of the variable `SSH`.
pub(super) const SSH_COMMAND: &str = "sh 'my ssh'";

impl Machine {
    pub(super) fn write(&self, file: &str, text: &(impl ToString + ?Sized)) {
        std::fs::write(self.0.path().join(file), text.to_string()).unwrap();
    }

    /// Makes `script` stand for each of `programs` on every host. It has `$program`, the host's address as `$host`, and the
    /// process id of the login as `$login`.
    pub(super) fn set_up_hosts(&self, programs: &str, script: &str) {
        self.write("my ssh", SSH);
        self.write("program", &format!("#!/bin/sh\nprogram=${{0##*/}}\n{script}"));
        // Let a shell write the programs. If this process had one open while another test forks, executing it would fail.
        self.shell(&format!(
            "mkdir -p host-bin; for name in {programs}; do install program host-bin/$name; done
             for name in busctl logger; do echo '#!/bin/sh' >host-bin/$name; chmod +x host-bin/$name; done"
        ));
    }

    pub(super) fn logins(&self) -> Vec<String> {
        self.read("logins").lines().map(str::to_owned).collect()
    }
}
