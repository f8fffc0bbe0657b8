//! The directory of a group.
//!
//! | file | made |
//! |---|---|
//! | `ca.pem`, `ca.key`, `crl.pem` | once; `vipctl certs` uses them too |
//! | `setup.json`, `aws.sh`, `NAME.bundle`, `operator.pem`, `operator.key` | by each run |
//! | `issued/` | by each run, and kept, because revoking a certificate needs its file |

use std::io::ErrorKind;
use std::path::Path;

use vipd::bundle::{ADMIN_PORT, Bundle, PEER_PORT};
use vipd::config::iam::Whereabouts;
use vipd::model::Name;
use vipd::tls::{Identity, Role};

use super::setup::{Cidr, Setup};
use super::{DEFAULT_CLUSTER, shell_word, words};
use crate::certs::files::{CA_CERT, CRL, make_dir};
use crate::certs::issue::{self, Ca, Pair};
use crate::certs::{init, revoke};
use crate::error::{Error, Kind};
use crate::new_file::replace;
use crate::render;

const SETUP: &str = "setup.json";

/// The part of `aws.sh` after its variables.
const SCRIPT: &str = include_str!("aws.sh");

/// The group's name: that of the directory's CA, if there is one.
pub fn cluster(dir: &Path, asked: Option<&Name>) -> Result<Name, Error> {
    if has_ca(dir) {
        return Ca::read(dir)?.cluster_of(dir, asked);
    }
    if dir.join(SETUP).exists() {
        let cause = format!("{} has a group, but not its CA", dir.display());
        return Err(Error::new(
            Kind::Refused,
            cause,
            "put ca.pem and ca.key back; for a new group, name another --dir",
        ));
    }
    name(asked.map_or(DEFAULT_CLUSTER, Name::as_str))
}

pub fn has_ca(dir: &Path) -> bool {
    dir.join(CA_CERT).exists()
}

pub fn read_setup(dir: &Path) -> Result<Option<Setup>, Error> {
    let path = dir.join(SETUP);
    let unusable =
        |why: String| Error::new(Kind::Usage, format!("{}: {why}", path.display()), "correct the file");
    match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unusable(error.to_string())),
        Ok(text) => serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| unusable(error.to_string())),
    }
}

pub fn write(dir: &Path, setup: &Setup) -> Result<(), Error> {
    let group = &setup.group;
    if !has_ca(dir) {
        init::create(dir, &group.cluster, init::CA_DAYS)?;
    }
    let ca = Ca::read(dir)?;
    if !dir.join(CRL).exists() {
        revoke::write_list(&ca, &dir.join(CRL), Vec::new(), ca.until)?;
    }
    let text_of =
        |file| issue::read(&dir.join(file)).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let put = |file: &str, text: &str, mode| replace(&dir.join(file), text.as_bytes(), mode, None);
    let issue = |role: Role, name: &Name| -> Result<Pair, Error> {
        let pair = ca.issue(&Identity { cluster: group.cluster.clone(), role, name: name.clone() }, None)?;
        make_dir(&dir.join("issued"))?;
        put(&format!("issued/{}.{name}.{}.pem", role.label(), vipd::clock::wall().0), &pair.cert, 0o644)?;
        Ok(pair)
    };
    for host in &group.hosts {
        let Pair { cert, key, .. } = issue(Role::Member, &host.name)?;
        let (member, group) = (host.name.clone(), group.clone());
        let bundle = Bundle { member, group, ca: text_of(CA_CERT)?, crl: text_of(CRL)?, cert, key };
        put(&format!("{}.bundle", host.name), &bundle.write().map_err(|error| bug(&error))?, 0o600)?;
    }
    if group.has_admin_port {
        let pair = issue(Role::Operator, &name("admin")?)?;
        put("operator.key", &pair.key, 0o600)?;
        put("operator.pem", &pair.cert, 0o644)?;
    }
    put("aws.sh", &script(setup)?, 0o755)?;
    put(SETUP, &render::json(setup)?, 0o644)
}

fn script(setup: &Setup) -> Result<String, Error> {
    let group = &setup.group;
    let hosts = |are_witnesses: bool| {
        let meant = group.hosts.iter().filter(|host| host.is_witness == are_witnesses);
        words(&meant.map(|host| host.address).collect::<Vec<_>>())
    };
    let cidrs = |list: &[Cidr]| words(&list.iter().map(|cidr| cidr.0).collect::<Vec<_>>());
    let first = group.hosts.first().map_or(&group.cluster, |host| &host.name);
    let at = Whereabouts { region: setup.region.clone(), account: setup.account.clone(), enis: Vec::new() };
    let policy = group.check(first).map_err(|error| bug(&error))?.iam_policies(&at).instance;
    let homes = setup
        .homes
        .iter()
        .filter_map(|(table, home)| Some(format!("{table}={}", group.host(&home.member)?.address)));
    let variables = [
        ("name", format!("vipd-{}", group.cluster)),
        ("vpc", setup.vpc.clone().unwrap_or_default()),
        ("hosts", hosts(false)),
        ("witnesses", hosts(true)),
        ("vips", words(&group.vips)),
        ("tables", words(&group.route_tables)),
        ("homes", words(&homes.collect::<Vec<_>>())),
        ("elastic_ips", words(&group.elastic_ips)),
        ("ports", words(&setup.ports)),
        ("clients", cidrs(&setup.clients)),
        ("operators", cidrs(&setup.operators)),
        ("peer_port", PEER_PORT.to_string()),
        ("admin_port", ADMIN_PORT.to_string()),
        ("policy", render::json(&policy)?.trim_end().to_owned()),
    ];
    let variables = variables.map(|(name, value)| format!("{name}={}\n", shell_word(&value))).concat();
    let region = setup
        .region
        .as_ref()
        .map(|region| format!("export AWS_REGION={0} AWS_DEFAULT_REGION={0}\n", shell_word(region)));
    Ok(format!(
        "#!/bin/sh\n# Prepares AWS for a vipd group. It deletes nothing, and you can run it again.\nset -eu\n\n{}{variables}\n{SCRIPT}",
        region.unwrap_or_default()
    ))
}

fn name(text: &str) -> Result<Name, Error> {
    text.parse().map_err(|error| bug(&error))
}

fn bug(error: &dyn std::error::Error) -> Error {
    Error::new(Kind::Failed, error.to_string(), "report this, it is a bug of vipctl")
}
