//! The `vip-lab` program, which runs the lab's commands.

mod cli;

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, bail};
use clap::Parser;
use cli::{CallFilter, Chaos, Cli, Direction, Ec2, From, Load, SecurityGroups, Switch, TargetArgs, Up, Verb};
use serde_json::{Value, json};
use vip_lab::control::{Request, Target, ask};
use vip_lab::ec2::faults::{Effect, Rule};
use vip_lab::security_groups::{self, Tracking};
use vip_lab::spec::{Spec, Vipd, default_dir};
use vip_lab::topology::{Part, Way};
use vip_lab::{chaos, daemon, demo, lifecycle, load, ns, pause, watch};

fn main() -> ExitCode {
    match run(Cli::parse()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("vip-lab: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: Cli) -> anyhow::Result<ExitCode> {
    let usual = match cli.verb {
        Verb::Demo(_) => "demo",
        Verb::Chaos(_) => "chaos",
        _ => "vip",
    };
    let name = cli.name.unwrap_or_else(|| usual.into());
    let dir = absolute(cli.dir.unwrap_or_else(|| default_dir(&name)))?;
    let request = match cli.verb {
        Verb::Up(up) => {
            let spec = spec(&name, &dir, *up)?;
            return print(&lifecycle::up(&spec, &std::env::current_exe()?)?);
        }
        Verb::Demo(up) => {
            let spec = spec(&name, &dir, *up)?;
            let good = demo::run(&spec, &std::env::current_exe()?)?;
            return Ok(if good { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        Verb::Chaos(options) => return chaos(&name, &dir, *options),
        Verb::Down => return down(&name, &dir),
        Verb::Serve => return daemon::run(Spec::load(&dir)?).map(|()| ExitCode::SUCCESS),
        Verb::Config { set } => {
            let mut spec = Spec::load(&dir)?;
            spec.vipd.sets.extend(set);
            lifecycle::reconfigure(&spec)?;
            return print(&json!({"sets": spec.vipd.sets}));
        }
        Verb::Ns { who, command } => return run_in(&Spec::load(&dir)?, &who, &command),
        Verb::Vipctl { member, arguments } => return vipctl(&Spec::load(&dir)?, &member, arguments),
        Verb::Load(options) => return load(&Spec::load(&dir)?, options),
        Verb::SecurityGroups(command) => {
            return print(&security_groups_command(&Spec::load(&dir)?, command)?);
        }
        Verb::Watch => return watch::run(&Spec::load(&dir)?).map(|()| ExitCode::SUCCESS),
        Verb::Start(whom) => Request::Start(target(whom)),
        Verb::Install { member, vipd } => Request::Install { member, vipd: absolute(vipd)? },
        Verb::Kill(whom) => Request::Kill(target(whom)),
        Verb::Stop { whom, wait, for_restart } => {
            Request::Stop { target: target(whom), wait_ms: wait.saturating_mul(1_000), for_restart }
        }
        Verb::ShutDown { member } => Request::ShutDown { member },
        Verb::Freeze(whom) => Request::Freeze(target(whom)),
        Verb::Stall { member } => Request::Stall { member },
        Verb::Pause { member, ms: None } => Request::Pause { member },
        Verb::Pause { member, ms: Some(ms) } => {
            return print(&pause::run(&dir, &member, Duration::from_millis(ms))?);
        }
        Verb::Continue(whom) => Request::Continue(target(whom)),
        Verb::Cut { member, from, direction, loss } => {
            Request::Cut { member, parts: parts(from), ways: ways(direction), percent: loss }
        }
        Verb::Heal { member } => Request::Heal { member },
        Verb::Narrow { mtu } => Request::Narrow { mtu },
        Verb::Ec2(ec2) => ec2_request(ec2),
        Verb::Notice { member, notice, in_s } => Request::Notice { member, notice, in_s },
        Verb::Imds { on, credentials, lifetime } => {
            Request::Imds { on: on.map(is_on), credentials: credentials.map(is_on), lifetime_s: lifetime }
        }
        Verb::Calls { since } => Request::Calls { since_ns: since },
        Verb::Routes => Request::Routes,
        Verb::Addresses => Request::Addresses,
        Verb::Crossed => Request::Crossed,
        Verb::Status => Request::Status,
    };
    print(&ask(&dir, &request)?)
}

fn absolute(dir: PathBuf) -> anyhow::Result<PathBuf> {
    std::path::absolute(&dir).with_context(|| format!("{} is no path", dir.display()))
}

fn print(value: &Value) -> anyhow::Result<ExitCode> {
    let mut out = std::io::stdout().lock();
    match writeln!(out, "{value:#}") {
        // A broken pipe is no error: the reader, such as `head` or `grep -q`, has exited early.
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(ExitCode::SUCCESS),
        other => Ok(other.map(|()| ExitCode::SUCCESS)?),
    }
}

/// Returns the path of a program in the same directory as this one.
fn sibling_program(name: &str) -> anyhow::Result<PathBuf> {
    let exe = std::env::current_exe()?;
    Ok(exe.with_file_name(name))
}

fn spec(name: &str, dir: &Path, up: Up) -> anyhow::Result<Spec> {
    let mut spec = Spec::new(name, dir, up.members.unwrap_or(up.zones), up.tables)?;
    spec.share_zones(up.zones)?;
    spec.mtu = up.mtu;
    if let Some(region) = &up.region {
        spec.move_to(region);
    }
    spec.haproxy = up.haproxy;
    if !up.vip.is_empty() {
        spec.vips = up.vip;
    }
    spec.initial_route = match up.initial_route.as_str() {
        "none" => None,
        member => Some(spec.zone(member)?.eni.clone()),
    };
    if up.zone_clients {
        spec.add_zone_clients();
    }
    if let Some(routing) = up.routing {
        spec.set_routing(routing);
    }
    if let Some(count) = up.elastic_ips {
        spec.set_elastic_ips(count)?;
    }
    for (member, count) in &up.secondary_ips {
        spec.set_secondary_ips(member, *count)?;
    }
    if up.no_overlay {
        spec.remove_overlay();
    }
    let mut enis = Vec::new();
    for (member, eni) in up.eni {
        enis.push((spec.zone(&member)?.member.clone(), eni));
    }
    let path = match up.vipd {
        Some(path) => absolute(path)?,
        None => sibling_program("vipd")?,
    };
    spec.vipd = Vipd {
        enabled: !up.no_vipd,
        path,
        profile: up.profile,
        heartbeat_ms: up.heartbeat,
        election_ms: up.election,
        ec2_tls: up.ec2_tls,
        ec2_idle_timeout: None,
        endpoint_url: up.endpoint_url,
        enis,
        route_tables: up.route_table,
        sets: up.set,
        proxy: up.proxy,
        touches_allocations: false,
    };
    Ok(spec)
}

fn chaos(name: &str, dir: &Path, mut options: Chaos) -> anyhow::Result<ExitCode> {
    options.up.zone_clients = true;
    // Shorten the shutdown wait. The long connections never end, so each shutdown takes all of it.
    options.up.set.insert(0, "policy.shutdown_wait_s=10".into());
    let mut spec = spec(name, dir, options.up)?;
    // Make all allocations resident at once. Otherwise openraft's preallocated queues would become resident over hours,
    // which looks like a leak.
    spec.vipd.touches_allocations = true;
    let owner = options.owner.map(|owner| spec.zone(&owner).map(|zone| zone.member.clone())).transpose()?;
    let plan = chaos::Plan {
        owner,
        seed: options.seed.unwrap_or_else(|| rand::random_range(0..1_000_000)),
        first: options.from.into(),
        lasting: Duration::from_secs(options.minutes * 60),
        hold: options.hold.map(Duration::from_secs),
    };
    let good = chaos::run(&spec, &std::env::current_exe()?, &plan)?;
    Ok(if good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn down(name: &str, dir: &Path) -> anyhow::Result<ExitCode> {
    let errors = lifecycle::down(name, dir);
    for error in &errors {
        eprintln!("vip-lab: {error:#}");
    }
    if errors.is_empty() { print(&json!({"down": name})) } else { Ok(ExitCode::FAILURE) }
}

fn run_in(spec: &Spec, who: &str, command: &[String]) -> anyhow::Result<ExitCode> {
    let Some((program, arguments)) = command.split_first() else { bail!("no command") };
    ns::enter(&spec.namespace(who)?)?;
    let error = Command::new(program).args(arguments).exec();
    Err(error).with_context(|| format!("cannot run {program}"))
}

fn vipctl(spec: &Spec, member: &str, arguments: Vec<String>) -> anyhow::Result<ExitCode> {
    let socket = spec.member_dir(spec.zone(member)?).join("admin.sock");
    let program = spec.vipd.path.with_file_name("vipctl");
    let error = Command::new(&program)
        .arg("--endpoint")
        .arg(format!("unix:{}", socket.display()))
        .args(arguments)
        .exec();
    Err(error).with_context(|| format!("cannot run {}", program.display()))
}

fn load(spec: &Spec, options: Load) -> anyhow::Result<ExitCode> {
    let (every, lasting) = (Duration::from_millis(options.every_ms), Duration::from_secs(options.seconds));
    let plan = match options.to {
        Some(ip) => load::Plan::to(ip, every, lasting),
        None => load::Plan::for_host(spec, &options.from, every, lasting)?,
    };
    let on = options.out.as_ref().map(|out| PathBuf::from(format!("{}.on", out.display())));
    let samples = load::Samples::default();
    load::run_until_signal(&spec.namespace(&options.from)?, &plan, &samples, on.as_deref())?;
    let report = load::Report::new(&plan, &samples.all());
    if let Some(out) = &options.out {
        let draft = PathBuf::from(format!("{}.part", out.display()));
        std::fs::write(&draft, serde_json::to_vec_pretty(&report)?)?;
        std::fs::rename(&draft, out)?;
    }
    if options.json {
        return print(&serde_json::to_value(&report)?);
    }
    println!("{report}");
    Ok(ExitCode::SUCCESS)
}

fn security_groups_command(spec: &Spec, command: SecurityGroups) -> anyhow::Result<Value> {
    match command {
        SecurityGroups::Track { inbound, outbound, capacity, idle_timeout } => {
            let tracking = Tracking { inbound, outbound, capacity, idle_timeout_s: idle_timeout };
            security_groups::track(spec, tracking).map(|()| json!({"tracking": tracking}))
        }
        SecurityGroups::Untrack => security_groups::untrack(spec).map(|()| json!({"tracking": null})),
        SecurityGroups::Dropped => Ok(json!(security_groups::dropped(spec)?)),
    }
}

fn target(whom: TargetArgs) -> Target {
    Target { member: whom.member, only: whom.only }
}

fn is_on(switch: Switch) -> bool {
    switch == Switch::On
}

fn parts(from: From) -> Vec<Part> {
    match from {
        From::Members => vec![Part::Members],
        From::Ec2 => vec![Part::Ec2, Part::Imds],
        From::Imds => vec![Part::Imds],
        From::Client => vec![Part::Client],
        From::All => vec![Part::Members, Part::Ec2, Part::Imds, Part::Client],
    }
}

fn ways(direction: Direction) -> Vec<Way> {
    match direction {
        Direction::Both => vec![Way::In, Way::Out],
        Direction::In => vec![Way::In],
        Direction::Out => vec![Way::Out],
    }
}

fn fault(effect: Effect, which: CallFilter) -> Request {
    let member = which.member.map(|m| if m.len() == 1 { format!("az-{m}") } else { m });
    Request::Fault(Rule {
        action: which.action,
        table: which.table,
        member,
        times: which.times,
        dry_run: which.dry_run.map(is_on),
        ..Rule::always(effect)
    })
}

fn ec2_request(ec2: Ec2) -> Request {
    match ec2 {
        Ec2::Delay { ms, which } => fault(Effect::Delay { ms }, which),
        Ec2::Throttle { on: Switch::On, which } => fault(Effect::Throttle, which),
        Ec2::Throttle { on: Switch::Off, .. } => Request::ClearFaults { kind: Some("throttle".into()) },
        Ec2::Lag { ms, table } => Request::Lag { ms, table },
        Ec2::Budget { on } => Request::Budget { on: is_on(on) },
        Ec2::Error { code, which } => fault(Effect::Error { code }, which),
        Ec2::Hang { which } => fault(Effect::Hang, which),
        Ec2::Late { ms, which } => fault(Effect::Late { ms }, which),
        Ec2::Lost { which } => fault(Effect::Lost, which),
        Ec2::Deny { action, member, table, because } => {
            let which = CallFilter { action: Some(action), table, member, times: None, dry_run: None };
            fault(Effect::Deny { because }, which)
        }
        Ec2::Garbage { what, which } => fault(Effect::Garbage { what }, which),
        Ec2::ReadLag { ms } => Request::Fault(Rule::always(Effect::ReadLag { ms })),
        Ec2::Unreachable { member } => {
            Request::Cut { member, parts: vec![Part::Ec2], ways: vec![Way::In, Way::Out], percent: 100 }
        }
        Ec2::Clear { kind } => Request::ClearFaults { kind },
        Ec2::Faults => Request::Faults,
        Ec2::SetRoute { table, eni, destination } => Request::SetRoute { table, destination, eni: Some(eni) },
        Ec2::DeleteRoute { table, destination } => Request::SetRoute { table, destination, eni: None },
        Ec2::Associate { allocation, member, private_ip } => {
            Request::Associate { allocation, member, private_ip }
        }
        Ec2::Disassociate { allocation } => Request::Disassociate { allocation },
        Ec2::Gateway { on } => Request::Gateway { on: is_on(on) },
        Ec2::Propagate { table, by, destination } => Request::Propagate { table, destination, by },
        Ec2::Tag { table, tag: (key, value) } => Request::Tag { table, key, value: Some(value) },
        Ec2::Untag { table, key } => Request::Tag { table, key, value: None },
        Ec2::Eni { eni, source_dest_check, gone } => {
            Request::Eni { eni, gone: gone.map(is_on), source_dest_check: source_dest_check.map(is_on) }
        }
    }
}
