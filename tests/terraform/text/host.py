"""A new host for the boot script: a directory as the root of a private mount namespace, with a read-only /usr.

The shell, curl, apt and dpkg are real. The packages are dummies, and systemctl, snap, vipctl and the AWS CLI are stand-ins.
"""

import fcntl
import subprocess
from pathlib import Path
from typing import IO

APT_LOCKS = ["/var/lib/apt/lists/lock", "/var/lib/dpkg/lock-frontend", "/var/cache/apt/archives/lock"]
# The query is that of a presigned URL.
PACKAGE_URL = "file:///srv/vipd.deb?expires=1&signature=2"
CERTIFICATE = "-----BEGIN CERTIFICATE-----\ncertificate\n-----END CERTIFICATE-----\n"
KEY = "-----BEGIN PRIVATE KEY-----\nkey\n-----END PRIVATE KEY-----\n"

AWS = """#!/bin/sh
printf '%s\\n' "$*" >>/var/log/aws
cat /srv/secret
"""

STAND_INS = {
    "vipctl": "#!/bin/sh\n",
    "sleep": "#!/bin/sh\nexec /usr/bin/sleep 0.1\n",
    # A service sees the configuration that it had at its restart.
    "systemctl": """#!/bin/sh -e
echo "$*" >>/var/log/systemctl
if [ "$*" = 'enable --now vipd' ] && [ -e /run/vipd-crashes ]; then exit 1; fi
if [ "$1" = restart ]; then shift; for name; do cp -r "/etc/$name" /run; done; fi
""",
}

# snapd refuses to install anything until the new host is seeded.
SNAP = """#!/bin/sh -e
[ -e /run/seeded ] || { touch /run/seeded; echo 'error: too early for operation' >&2; exit 10; }
[ "$*" = 'install aws-cli --classic' ]
install -D /srv/aws /snap/bin/aws
"""

ENTER = """
mount --bind -o ro /usr usr
mount --rbind /dev dev
mount --rbind /proc proc
if [ -e usr/bin/aws ]; then mount --bind /dev/null usr/bin/aws; fi
exec /usr/sbin/chroot . env -i LC_ALL=C PATH=/opt/bin:/usr/sbin:/usr/bin timeout 120 /root/user-data
"""


class Host:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.locks: dict[str, IO[str]] = {}
        for directory in ("usr", "dev", "proc", "tmp", "run", "var/log/apt", "etc/systemd/system", "etc/apt/apt.conf.d"):
            (root / directory).mkdir(parents=True)
        for name in ("bin", "sbin", "lib", "lib64"):
            (root / name).symlink_to(f"usr/{name}")
        self.write("/etc/passwd", "root:x:0:0::/root:/bin/sh\n")
        self.write("/etc/group", "root:x:0:\nvipd-tls:x:0:\n")
        self.write("/var/lib/cloud/data/instance-id", "i-0new\n")
        self.write("/srv/secret", CERTIFICATE + KEY)
        for name, text in STAND_INS.items():
            self.write(f"/opt/bin/{name}", text)

    def write(self, path: str, text: str) -> None:
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(text.encode())
        file.chmod(0o755)

    def read(self, path: str) -> str:
        return (self.root / path.lstrip("/")).read_bytes().decode()

    def use_own_image(self) -> None:
        (self.root / "etc/vipd").mkdir()
        self.write("/opt/bin/aws", AWS)

    def use_stock_image(self, system: str) -> None:
        """Ubuntu 24.04 has snap, but no package awscli. Debian has the package, but no snap."""
        self.build("/srv/vipd.deb", "vipd", "/etc/vipd/vipd.toml", "")
        self.build("/srv/repo/haproxy.deb", "haproxy", "/etc/haproxy/haproxy.cfg", "global\n")
        if system == "ubuntu":
            self.write("/srv/aws", AWS)
            self.write("/opt/bin/snap", SNAP)
        else:
            self.build("/srv/repo/awscli.deb", "awscli", "/opt/bin/aws", AWS)
            self.write("/opt/bin/snap", "#!/bin/sh\nexit 127\n")
        index = subprocess.run(["dpkg-scanpackages", "."], cwd=self.root / "srv/repo", check=True, capture_output=True, text=True)
        self.write("/srv/repo/Packages", index.stdout)
        self.write("/etc/apt/sources.list", "deb [trusted=yes] copy:/srv/repo ./\n")
        self.write("/etc/apt/apt.conf", 'APT::Sandbox::User "root"; DPkg::Use-Pty "false"; DPkg::Options { "--force-unsafe-io"; };\n')
        for file in ("/var/lib/dpkg/status", *APT_LOCKS):
            self.write(file, "")

    def build(self, path: str, name: str, file: str, text: str) -> None:
        """Builds a package with one file."""
        control = f"Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: nobody\nDescription: dummy\n"
        self.write(f"/srv/{name}/DEBIAN/control", control)
        self.write(f"/srv/{name}{file}", text)
        (self.root / "srv" / name / "DEBIAN").chmod(0o755)
        (self.root / "srv/repo").mkdir(exist_ok=True)
        subprocess.run(["dpkg-deb", "--build", f"srv/{name}", path.lstrip("/")], cwd=self.root, check=True, stdout=subprocess.DEVNULL)

    def hold_apt_locks(self) -> None:
        """Holds each lock until apt has reported it."""
        for path in APT_LOCKS:
            self.locks[path] = (self.root / path.lstrip("/")).open("w")
            fcntl.lockf(self.locks[path], fcntl.LOCK_EX)

    def boot(self, user_data: str) -> tuple[int, str]:
        """Returns the script's exit code and output."""
        self.write("/root/user-data", user_data)
        command = ["unshare", "--mount", "--net", "sh", "-ec", ENTER]
        output = ""
        with subprocess.Popen(
            command, cwd=self.root, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as script:
            for line in script.stdout or []:
                output += line
                for path in [path for path in self.locks if f"Could not get lock {path}." in line]:
                    self.locks.pop(path).close()
        return script.returncode, output
