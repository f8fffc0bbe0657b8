//! `watch` shows the lab at a glance, until ^C.

use std::fmt::Write as _;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use serde_json::Value;

use crate::control::{Request, ask};
use crate::spec::Spec;

/// How often the screen is redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Draws the page until the process is interrupted or the lab is gone.
pub fn run(spec: &Spec) -> anyhow::Result<()> {
    let screen = std::io::stdout().is_terminal();
    loop {
        let status = ask(&spec.dir, &Request::Status)?;
        let routes = ask(&spec.dir, &Request::Routes)?;
        let mut out = std::io::stdout().lock();
        // The escape codes move the cursor home, and clear the screen below it.
        write!(out, "{}{}", if screen { "\x1b[H\x1b[J" } else { "" }, page(spec, &status, &routes))?;
        out.flush()?;
        drop(out);
        std::thread::sleep(REDRAW_INTERVAL);
    }
}

fn page(spec: &Spec, status: &Value, routes: &Value) -> String {
    let mut page = String::new();
    for zone in &spec.zones {
        let cut = status.pointer(&format!("/cuts/{}", zone.member)).is_some();
        let _ = write!(page, "{:<6}{:<12}{:<12}", zone.member, zone.zone, zone.ip);
        for process in status.pointer("/processes").and_then(Value::as_array).into_iter().flatten() {
            if text(process, "member") == zone.member {
                let _ = write!(page, "{:<8}{:<12}", text(process, "process"), state(process));
            }
        }
        let _ = writeln!(page, "{}", if cut { "cut off" } else { "" });
    }
    for route in routes.as_array().into_iter().flatten() {
        let member = text(route, "member");
        let (table, destination, target) =
            (text(route, "table"), text(route, "destination"), text(route, "target"));
        let _ =
            write!(page, "{table:<10}{destination:<20}-> {target:<10}{member:<6}{}", text(route, "state"));
        let effective = text(route, "effective_member");
        if effective != member && effective != "-" {
            let _ = write!(page, ", packets still go to {effective}");
        }
        page.push('\n');
    }
    page.push('\n');
    page
}

fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or("-")
}

fn state(process: &Value) -> String {
    let yes = |key| process.get(key).and_then(Value::as_bool).unwrap_or(false);
    match process.get("pid").and_then(Value::as_i64) {
        Some(pid) if yes("frozen") => format!("{pid} frozen"),
        Some(pid) => pid.to_string(),
        None => "down".into(),
    }
}
