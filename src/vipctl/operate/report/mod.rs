//! `vipctl report` collects the information for a bug report into one archive.
//!
//! The archive includes no keys, no credentials and nothing from the data directory. Everything in it is filtered
//! through `scrub`.

mod scrub;

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use clap::Args;
use flate2::write::GzEncoder;
use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Limited};
use hyper::Request;
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;
use tower::BoxError;
use vipctl_admin_client::GlobalArguments;
use vipctl_common::console;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::{new_file, render};
use vipd_config::Config;
use vipd_runtime::causes;

use self::scrub::SecretScrubber;

/// The timeout for collecting one file of the report. `doctor` is the slowest, because it waits for EC2 and for every
/// member.
const PART_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of bytes to read from the metrics endpoint or the configuration file.
const READ_MAX_BYTES: u64 = 4 << 20;

/// The vipctl commands that query the cluster, as (output file, arguments).
const QUESTIONS: [(&str, &[&str]); 6] = [
    ("status.txt", &["status"]),
    ("status.json", &["status", "-o", "json"]),
    ("doctor.json", &["doctor", "-o", "json"]),
    ("history.txt", &["history", "-n", "30"]),
    ("history.json", &["history", "-o", "json"]),
    ("members.json", &["member", "list", "-o", "json"]),
];

/// The commands that collect information about this host, as (output file, command line).
const COMMANDS: [(&str, &[&str]); 12] = [
    ("version-vipd.txt", &["vipd", "--version"]),
    ("version-haproxy.txt", &["haproxy", "-v"]),
    ("version-nft.txt", &["nft", "--version"]),
    ("version-kernel.txt", &["uname", "-srvm"]),
    ("units.txt", &["systemctl", "list-units", "--all", "--no-pager", "vipd*", "haproxy*"]),
    (
        "journal.txt",
        &["journalctl", "--no-pager", "--utc", "-o", "short-iso-precise", "-n", "5000", "-u", "vipd*"],
    ),
    ("nftables.txt", &["nft", "list", "ruleset"]),
    ("addresses.txt", &["ip", "-details", "-statistics", "address"]),
    ("routes.txt", &["ip", "route", "show", "table", "all"]),
    ("rules-ipv4.txt", &["ip", "-4", "rule"]),
    ("rules-ipv6.txt", &["ip", "-6", "rule"]),
    ("qdiscs.txt", &["tc", "-statistics", "qdisc"]),
];

/// Write one archive for a bug report, without keys or credentials
///
/// Run it as root on the member in question, also while vipd is down. The archive has the versions, status, doctor,
/// history, the configuration, the metrics, the kernel's addresses and rules, and vipd's recent log. Look through it
/// before you publish it: it names your hosts, addresses and AWS ids, and only secrets of a known form are removed.
#[derive(Args)]
#[command(after_help = "\
Examples:
  sudo vipctl report
  ssh 10.0.1.10 sudo vipctl report --out - >az-a.tar.gz")]
pub struct BugReportArguments {
    /// The archive, or - for standard output [default: vipd-report-TIME.tar.gz]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// The member's configuration
    #[arg(long, value_name = "FILE", default_value = "/etc/vipd/vipd.toml")]
    config: PathBuf,
}

#[derive(Serialize)]
struct BugReportOutput {
    archive: PathBuf,
    /// The files whose content could not be collected. They contain an error message instead.
    incomplete: Vec<&'static str>,
}

/// A file in the archive: its name, and either its content or an error message.
type BugReportFile = (&'static str, Result<String, String>);

pub async fn run(global: &GlobalArguments, arguments: &BugReportArguments) -> Result<ExitCode, CliError> {
    let name = format!("vipd-report-{}", vipd_runtime::clock::wall().rfc3339().replace(['-', ':'], ""));
    let path = arguments.out.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    let is_piped = path == Path::new("-");
    if is_piped && console::on_a_terminal() {
        return Err(CliError::new(
            CliErrorKind::Usage,
            "the archive is not text",
            "redirect it to a file, or name one: --out FILE",
        ));
    }
    if !is_piped && path.symlink_metadata().is_ok() {
        return Err(new_file::exists(&path));
    }
    let configuration = read(&arguments.config).await;
    let scrubber = SecretScrubber::new(configuration.as_deref().unwrap_or_default());
    let mut parts = collect(global, &arguments.config).await;
    parts.push(("vipd.toml", configuration.map(|text| scrub::without_comments(&text))));
    let archive = pack(&name, &parts, &scrubber).map_err(|error| {
        CliError::new(
            CliErrorKind::Failed,
            format!("the archive cannot be made: {error}"),
            "give --out a shorter name",
        )
    })?;
    let incomplete: Vec<_> = parts.iter().filter(|(_, part)| part.is_err()).map(|(file, _)| *file).collect();
    if !incomplete.is_empty() {
        console::complain(&format!(
            "warning: these files only say why they are missing: {}\n",
            incomplete.join(", ")
        ));
    }
    if is_piped {
        return console::print_bytes(&archive).map(|()| ExitCode::SUCCESS);
    }
    new_file::create(&path, &archive, 0o600)?;
    let page = BugReportOutput { archive: path, incomplete };
    global.output.print(&page, || {
        format!(
            "wrote {}. Look through it before you publish it: it names your hosts, addresses and AWS ids, and vipctl \
             removes only the secrets that it recognizes\n",
            render::clean(&page.archive.to_string_lossy())
        )
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn collect(global: &GlobalArguments, config: &Path) -> Vec<BugReportFile> {
    let program = std::env::current_exe().unwrap_or_else(|_| "vipctl".into());
    let questions = QUESTIONS.map(|(file, words)| (file, vipctl_command(&program, words, global)));
    let host_commands = COMMANDS.map(|(file, words)| (file, host_command(words)));
    let commands = questions.into_iter().chain(host_commands);
    let mut parts = join_all(commands.map(async |(file, command)| (file, output_of(command).await))).await;
    let loaded = Config::load(config).map_err(|error| error.to_string());
    parts.push((
        "check.txt",
        loaded.map(|config| format!("{}{}\n", config.timeline(), config.warnings().join("\n"))),
    ));
    let listen = Config::load_for_another_host(config).ok().and_then(|config| config.metrics_listen);
    parts.push(("metrics.txt", metrics(listen).await));
    parts.push(("version-system.txt", read(Path::new("/etc/os-release")).await));
    parts.push(("version-vipctl.txt", Ok(format!("vipctl {}\n", vipd_api::LONG_VERSION))));
    parts
}

fn vipctl_command(program: &Path, words: &[&str], global: &GlobalArguments) -> Command {
    let mut command = Command::new(program);
    command.args(words).args(connection(global));
    command
}

fn host_command(words: &[&str]) -> Command {
    let mut command = Command::new(words.first().unwrap_or(&""));
    command.args(words.iter().skip(1));
    command
}

/// Returns the options that a vipctl child process needs to connect to the same member.
fn connection(global: &GlobalArguments) -> Vec<OsString> {
    let mut options: Vec<OsString> =
        global.endpoints.iter().map(|url| format!("--endpoint={url}").into()).collect();
    options.push(format!("--timeout={}ms", global.timeout.as_millis()).into());
    for (option, path) in [("--ca", &global.ca), ("--cert", &global.cert), ("--key", &global.key)] {
        options.extend(path.iter().flat_map(|path| [option.into(), path.into()]));
    }
    options
}

/// Runs `command` and returns its standard output. A non-zero exit code is ignored if the command printed its normal
/// output, because `status` and `doctor` exit non-zero when the cluster is unhealthy.
async fn output_of(mut command: Command) -> Result<String, String> {
    let program = command.as_std().get_program().display().to_string();
    let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let ended = timeout(PART_TIMEOUT, running).await.map_err(|_| format!("{program} did not end in time"))?;
    let output = ended.map_err(|error| format!("{program} cannot be run: {error}"))?;
    let said = String::from_utf8_lossy(&output.stdout);
    let complained = String::from_utf8_lossy(&output.stderr);
    if output.status.success() || !(said.is_empty() || said.starts_with("{\"error\"")) {
        return Ok(said.into_owned());
    }
    Err(format!("{program} failed ({}): {said}{complained}", output.status))
}

async fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    let reading =
        async { tokio::fs::File::open(path).await?.take(READ_MAX_BYTES).read_to_end(&mut bytes).await };
    let read = timeout(PART_TIMEOUT, reading).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    read.map_err(|error| format!("{} cannot be read: {error}", path.display()))?;
    // Remove NUL bytes, so that the scrubber can match its keywords even in a UTF-16 file.
    Ok(String::from_utf8_lossy(&bytes).replace('\0', ""))
}

async fn metrics(listen: Option<SocketAddr>) -> Result<String, String> {
    let mut address = listen.ok_or("the configuration has no metrics.listen, or is invalid")?;
    if address.ip().is_unspecified() {
        let loopback: IpAddr =
            if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        address.set_ip(loopback);
    }
    let response =
        timeout(PART_TIMEOUT, get_metrics(address)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    response.map_err(|error| format!("{address} does not answer: {}", causes::describe(&*error)))
}

async fn get_metrics(address: SocketAddr) -> Result<String, BoxError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(TcpStream::connect(address).await?)).await?;
    tokio::spawn(connection);
    let request = Request::get("/metrics").header(HOST, address.to_string()).body(String::new())?;
    let body = Limited::new(sender.send_request(request).await?.into_body(), READ_MAX_BYTES as usize);
    Ok(String::from_utf8_lossy_owned(body.collect().await?.to_bytes().into()))
}

/// Scrubs `parts` and packs them into a compressed archive whose top-level directory is `name`.
fn pack(name: &str, parts: &[BugReportFile], scrubber: &SecretScrubber) -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), flate2::Compression::default()));
    for (file, part) in parts {
        let text = scrubber.scrub(&part.clone().unwrap_or_else(|why| format!("missing: {why}\n")));
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(vipd_runtime::clock::wall().0 / 1000);
        archive.append_data(&mut header, Path::new(name).join(file), text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}
