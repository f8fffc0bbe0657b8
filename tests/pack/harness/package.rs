//! Builds the Debian package, and installs and configures it on a booted host.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::harness::booted::Booted;
use crate::harness::tools::{ok, repo};

/// Returns the path of the package, which is built once per run.
pub fn package() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("deb");
        let target = Path::new(env!("CARGO_BIN_EXE_vipd")).ancestors().nth(2).unwrap();
        let mut build = Command::new(repo("cluster/packaging/deb/build.sh"));
        let said = ok(build.arg("dev").arg(dir).env("CARGO_TARGET_DIR", target).current_dir(repo("")));
        said.lines().last().unwrap().into()
    })
}

/// Boots a host and installs the package.
pub fn installed() -> Booted {
    let booted = Booted::up();
    booted.put("/root/vipd.deb", &std::fs::read(package()).unwrap());
    booted.ok(&["dpkg", "--install", "/root/vipd.deb"]);
    booted
}

pub fn configured(more: &str) -> Booted {
    let booted = installed();
    configure(&booted, more);
    booted
}

pub fn configure(booted: &Booted, more: &str) {
    let text =
        config(Path::new("/var/lib/vipd"), &["az-a"]).replace("/var/lib/vipd/admin", "/run/vipd/admin");
    booted.put("/etc/vipd/vipd.toml", (text + more).as_bytes());
}

/// Returns the configuration of az-a. Its EC2 endpoint is a closed port, because these tests need no EC2.
pub fn config(dir: &Path, members: &[&str]) -> String {
    let dir = dir.display();
    let listed: String = (1..)
        .zip(members)
        .map(|(n, name)| {
            format!("[[members]]\nname = \"{name}\"\npeer = \"127.0.0.{n}:7400\"\nzone = \"eu-west-1a\"\n")
        })
        .collect();
    format!(
        r#"
cluster = "edge"
member = "az-a"
data_dir = "{dir}/data"
peer.listen = "127.0.0.1:7400"
admin.socket = "{dir}/admin.sock"
vip.addresses = ["192.168.77.10/32"]
tls.insecure = true
metrics.listen = "127.0.0.1:9407"
{listed}
[aws]
region = "eu-west-1"
route_tables = ["rtb-0a"]
eni = "eni-0a"
endpoint_url = "http://127.0.0.1:9"
source_dest_check = "ignore"
"#
    )
}
