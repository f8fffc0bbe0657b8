//! `vipctl certs show`

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use vipctl_common::console::Output;
use vipctl_common::error::{Error, Kind};
use vipctl_common::render::{self, Column, Tone, clean, dash, tone};
use vipd_transport::tls::{Described, DescribedList, Identity, Lifetime, describe, describe_lists};

use super::files::days_left;

/// Show whose certificates these are, who issued them, and how long they are valid
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl certs show /etc/vipd/*.pem
  vipctl certs show -o json /etc/vipd/az-a.pem | jq -e '.[0].days > 7'")]
pub(super) struct Arguments {
    /// PEM files. Each may contain several certificates, or revocation lists
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

#[derive(Serialize)]
struct Shown {
    file: PathBuf,
    identity: Option<String>,
    role: Option<&'static str>,
    name: Option<String>,
    cluster: Option<String>,
    ca: bool,
    subject: String,
    issuer: String,
    serial: String,
    not_before: String,
    expires: String,
    days: i64,
    /// Whether a member would warn about this certificate's expiry.
    #[serde(skip)]
    is_due: bool,
}

#[derive(Serialize)]
struct ShownList {
    file: PathBuf,
    issuer: String,
    /// The serial numbers of the revoked certificates.
    revoked: Vec<String>,
    not_before: String,
    /// The time of the list's next update, if the list specifies one.
    expires: Option<String>,
    days: Option<i64>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Item {
    Certificate(Shown),
    List(ShownList),
}

pub(super) fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Error> {
    let mut all = Vec::new();
    for file in &arguments.files {
        all.extend(read(file)?);
    }
    output.print(&all, || table(&all))?;
    Ok(ExitCode::SUCCESS)
}

fn read(file: &Path) -> Result<Vec<Item>, Error> {
    let next = "name a file with certificates in PEM";
    let bytes = vipd_config::file::read(file)
        .map_err(|error| Error::new(Kind::Usage, format!("cannot read {}: {error}", file.display()), next))?;
    match (describe(&bytes), describe_lists(&bytes)) {
        (Ok(all), _) => Ok(all.into_iter().map(|one| Item::Certificate(shown_of(file, one))).collect()),
        (Err(_), Ok(lists)) => Ok(lists.into_iter().map(|list| Item::List(shown_list(file, list))).collect()),
        (Err(error), Err(_)) => Err(Error::new(Kind::Failed, format!("{} {error}", file.display()), next)),
    }
}

fn shown_list(file: &Path, list: DescribedList) -> ShownList {
    ShownList {
        file: file.to_owned(),
        issuer: list.issuer,
        revoked: list.serials,
        not_before: list.from.rfc3339(),
        expires: list.until.map(|until| until.rfc3339()),
        days: list.until.map(days_left),
    }
}

fn shown_of(file: &Path, described: Described) -> Shown {
    let identity: Option<Identity> = match described.uris.as_slice() {
        [uri] => uri.parse().ok(),
        _ => None,
    };
    let days = days_left(described.until);
    let lifetime = Lifetime { from: described.from, until: described.until };
    Shown {
        file: file.to_owned(),
        role: identity.as_ref().map(|i| i.role.into_str()),
        name: identity.as_ref().map(|i| i.name.to_string()),
        cluster: match &identity {
            Some(identity) => Some(identity.cluster.to_string()),
            None => described.uris.iter().find_map(|u| u.strip_prefix("spiffe://")).map(str::to_owned),
        },
        identity: identity.map(|i| i.to_string()),
        ca: described.is_ca,
        subject: described.subject,
        issuer: described.issuer,
        serial: described.serial,
        not_before: described.from.rfc3339(),
        expires: described.until.rfc3339(),
        days,
        is_due: lifetime.warning(vipd_runtime::clock::wall()).is_some(),
    }
}

fn table(all: &[Item]) -> String {
    let columns = [
        Column::left("FILE"),
        Column::left("WHO"),
        Column::left("ISSUED BY"),
        Column::left("EXPIRES"),
        Column::right("DAYS"),
    ];
    let rows = all.iter().map(|item| match item {
        Item::Certificate(certificate) => certificate_row(certificate),
        Item::List(list) => list_row(list),
    });
    render::table(&columns, rows)
}

fn list_row(list: &ShownList) -> Vec<String> {
    let left = |days: i64| tone(if days < 0 { Tone::Warn } else { Tone::Good }, &days.to_string());
    vec![
        clean(&list.file.display().to_string()),
        format!("revocation list, {} revoked", list.revoked.len()),
        clean(&list.issuer),
        dash(list.expires.as_deref().unwrap_or_default()),
        list.days.map_or_else(|| dash(""), left),
    ]
}

fn certificate_row(c: &Shown) -> Vec<String> {
    let who = match &c.identity {
        Some(identity) => clean(identity),
        None if c.ca => format!("the CA of {}", dash(c.cluster.as_deref().unwrap_or_default())),
        None => tone(Tone::Bad, "nobody of a cluster"),
    };
    let left = match c.days {
        d if d < 0 => Tone::Bad,
        _ if c.is_due => Tone::Warn,
        _ => Tone::Good,
    };
    vec![
        clean(&c.file.display().to_string()),
        who,
        clean(&c.issuer),
        clean(&c.expires),
        tone(left, &c.days.to_string()),
    ]
}
