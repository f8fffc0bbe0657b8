//! The daemon: `vipd --config FILE`.

mod ena;
mod files;
mod leftovers;
mod log;
mod phases;
mod place;
mod private_ips;
mod relay;
mod reload;
mod signals;
mod wait;

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::{CommandFactory as _, Parser};

use vipd_config::Config;
use vipd_net::NetlinkError;
use vipd_net::request::{ask, find_interface};
use vipd_node::memory::disable_core_dumps;
use vipd_raft::store::StoreError;
use vipd_transport::conn::socket::UnixSocketAuthenticator;
use vipd_transport::tls::TransportSecurity;

use phases::{SelfRestartRequest, run};
use place::VipInsideVpcError;
use wait::is_lack_of_the_host;

const SIGNALS_AND_EXIT_CODES: &str = "\
VIPD_LOG sets the log's filter, such as vipd=debug, and VIPD_MEMBER the member's name.

Signals:
  SIGHUP   Reload the configuration and the certificates.
  SIGINT   Restart: keep the clients, and exit. Start vipd again at once. Ctrl-C sends this too.
  SIGTERM  Stop: hand the clients over, and wait up to 10 seconds for the routes.
  SIGPWR   The host shuts down: hand the clients over, and wait for the open connections.

A vipd that has just started finishes its start before it stops, which takes five seconds at most.
Under systemd, a SIGTERM during the start counts as SIGPWR.

Exit codes:
  0  A signal has stopped vipd. systemd starts it again, unless systemd has sent the signal.
  1  vipd has failed, or the host lacks a file, an address, an interface, a directory, a port or
     a Unix group. systemd starts vipd again.
  2  The configuration is wrong, or the data directory is another member's. systemd does not start
     vipd again. --check also fails without the interface or admin.group. Without systemd, so
     does a start without those, a directory or a port.";

/// Keeps an overlay IP on a healthy HAProxy across availability zones.
#[derive(Parser)]
#[command(version, long_version = vipd_api::LONG_VERSION, after_help = SIGNALS_AND_EXIT_CODES)]
struct DaemonArguments {
    /// The configuration file.
    #[arg(long, default_value = "/etc/vipd/vipd.toml")]
    config: PathBuf,
    /// Check the file, print the timeline that follows from it, and exit.
    #[arg(long)]
    check: bool,
    /// How the log is written to standard error.
    #[arg(long, value_enum, default_value_t = log::LogFormat::Text)]
    log_format: log::LogFormat,
    /// Remove the forwarding rules and devices of every vipd on this host, and exit. Stop vipd first. Connections that
    /// still depend on forwarding are reset.
    #[arg(long)]
    remove_relay: bool,
    /// Print the manual page, for the package.
    #[arg(long, hide = true)]
    man: bool,
}

/// The exit code for a usage or configuration error.
const USAGE: u8 = 2;
const FAILURE: u8 = 1;

pub fn main() -> ExitCode {
    let args = DaemonArguments::parse();
    if args.man {
        return print_manual();
    }
    if args.remove_relay {
        return relay::remove_all();
    }
    // Disable core dumps before any key is read, so that no dump can contain a key.
    if let Err(error) = disable_core_dumps() {
        eprintln!("warning: cores of this process are not switched off: {error}");
    }
    let mut has_waited = false;
    let load = || Config::load(&args.config);
    let config = match if args.check { load() } else { wait::for_files(load, &mut has_waited) } {
        Ok(config) => config,
        Err(error) => {
            let code = if wait::may_succeed_later(&error) { FAILURE } else { USAGE };
            eprintln!("{:?}", miette::Report::new(error));
            return ExitCode::from(code);
        }
    };
    let load = || TransportSecurity::of_member(&config);
    let transport = match if args.check { load() } else { wait::for_files(load, &mut has_waited) } {
        Ok(transport) => transport,
        Err(error) => {
            eprintln!("error: {error}\nnext: {}", error.next());
            return ExitCode::from(if wait::may_succeed_later(&error) { FAILURE } else { USAGE });
        }
    };
    if args.check {
        if let Err(error) = check_host(&config) {
            eprintln!("error: {error:#}");
            return ExitCode::from(USAGE);
        }
        let of_certificate = transport.credentials().map_or_default(|c| c.warnings());
        let warnings = config.warnings().into_iter().chain(of_certificate);
        let warnings: String = warnings.map(|warning| format!("warning: {warning}\n")).collect();
        return print(&format!("{}{warnings}{} is fine\n", config.timeline(), args.config.display()));
    }
    let log_queue = match log::stderr_queue() {
        Ok(queue) => queue,
        Err(error) => {
            eprintln!("error: no threads: {error}");
            return ExitCode::FAILURE;
        }
    };
    let log = match log::start(log_queue.clone(), args.log_format, config.log.as_deref()) {
        Ok(log) => log,
        Err(error) => {
            eprintln!(
                "error: VIPD_LOG is not a filter: {error}\nnext: write for instance VIPD_LOG=info or VIPD_LOG=vipd=debug"
            );
            return ExitCode::from(USAGE);
        }
    };
    // A single-threaded runtime is enough, because the tasks are short and all blocking work runs on other threads
    // (docs/internals/decisions/0007). Waking another thread for a task would cost more than running the task.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: no threads: {error}");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(run(args.config, config, transport, log, &log_queue));
    // Do not wait for threads that are still in a DNS or user lookup, because those may hang for a long time.
    runtime.shutdown_background();
    let code = exit_code(ended);
    log_queue.wait_until_written();
    code
}

/// Checks what the host needs whether or not vipd runs. A running vipd has the ports, and systemd creates the directories.
fn check_host(config: &Config) -> anyhow::Result<()> {
    // systemd and `vipctl install` set this variable for the check before a reload, which needs none of it.
    if std::env::var_os("MAINPID").is_some() {
        return Ok(());
    }
    UnixSocketAuthenticator::new(config.admin_group.as_deref())?;
    let interface = ask(|handle| async move { find_interface(&handle, &config.vip.interface).await });
    match tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(interface) {
        Err(error @ NetlinkError::NoInterface(_)) => Err(error.into()),
        // A sandbox may have no netlink, which says nothing about the file.
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Logs the error in `ended`, if any, and returns the exit code. On `SelfRestartRequest`, re-executes vipd instead.
fn exit_code(ended: anyhow::Result<()>) -> ExitCode {
    let Err(error) = ended else { return ExitCode::SUCCESS };
    if error.is::<SelfRestartRequest>() {
        return start_again();
    }
    if !is_lack_of_the_host(&error) || !wait::is_under_systemd() {
        tracing::error!("{error:#}");
        return ExitCode::from(if is_wrong_file(&error) || is_lack_of_the_host(&error) {
            USAGE
        } else {
            FAILURE
        });
    }
    tracing::error!("{error:#}; systemd tries again");
    ExitCode::from(FAILURE)
}

/// Returns true if the configuration cannot work on any host.
fn is_wrong_file(error: &anyhow::Error) -> bool {
    error.is::<VipInsideVpcError>()
        || matches!(error.downcast_ref(), Some(StoreError::IdentityMismatch { .. }))
}

/// Restarts vipd with exec(3). The process does not exit, so systemd does not count the restart as a crash.
fn start_again() -> ExitCode {
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    tracing::error!(%error, "vipd cannot start itself again; whoever started it has to");
    ExitCode::FAILURE
}

/// Prints `text` to standard output. A broken pipe, for example from piping into `head`, is not an error.
fn print(text: &str) -> ExitCode {
    use std::io::Write as _;
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            eprintln!("error: the result cannot be written: {error}");
            ExitCode::FAILURE
        }
        Ok(()) | Err(_) => ExitCode::SUCCESS,
    }
}

fn print_manual() -> ExitCode {
    let page = clap_mangen::Man::new(DaemonArguments::command()).section("8");
    match page.render(&mut std::io::stdout().lock()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: the manual page cannot be written: {error}");
            ExitCode::FAILURE
        }
    }
}
