//! Runs a real Prometheus with the shipped configuration, alerts and dashboard. Whenever clients get no response, a
//! critical alert must fire, and the dashboard must not show them as served.
//!
//! Prometheus runs on the router, so that it sees the members whatever happens to the clients. The probe runs on the
//! client's host. The tests change only the addresses and the intervals of the configuration.

use std::collections::BTreeSet;
use std::process::{Child, Stdio};
use std::time::Duration;

use serde_json::Value;
use vipd_testkit::tool::tool;

use crate::harness::lab::{BOUND, Lab, holds, until};
use crate::harness::status::others;

const CONFIGURATION: &str = include_str!("../../cluster/deploy/prometheus/prometheus.yml");
const ALERTS: &str = include_str!("../../cluster/deploy/prometheus/vipd-alerts.yml");
const DASHBOARD: &str = include_str!("../../cluster/deploy/grafana/vipd.json");

const SERVED_PANEL: &str = "Clients are served now";

/// Three times the 30 s that most critical alerts wait before they fire.
const ALERT_BOUND: Duration = Duration::from_secs(90);

struct Monitor {
    servers: Vec<Child>,
    lab: Lab,
}

impl Monitor {
    /// Starts the lab and Prometheus, and returns when the dashboard is green. Without the probe, only the members' own
    /// metrics can raise an alert.
    fn up(name: &str, has_probe: bool) -> Self {
        let lab = Lab::up_with(name, &["--set", "metrics.listen=\"0.0.0.0:9407\""]);
        lab.steady();
        let configuration = CONFIGURATION.replace(": 10s", ": 3s").replace(":80", ":8080");
        let end =
            if has_probe { configuration.len() } else { configuration.find("  - job_name: probe").unwrap() };
        std::fs::write(lab.dir.join("prometheus.yml"), &configuration[..end]).unwrap();
        std::fs::write(lab.dir.join("vipd-alerts.yml"), ALERTS).unwrap();
        std::fs::write(lab.dir.join("blackbox.yml"), "modules: {http_2xx: {prober: http}}").unwrap();
        let start = |who: &str, program: &str, arguments: &[&str]| {
            let log = std::fs::File::create(lab.dir.join(format!("{program}.log"))).unwrap();
            let mut command = lab.command(&["ns", who, "--"]);
            command.arg(tool(program)).args(arguments).current_dir(&lab.dir);
            command.stdout(Stdio::null()).stderr(log).spawn().unwrap()
        };
        let options = [
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=tsdb",
            "--web.listen-address=127.0.0.1:9090",
        ];
        let servers = vec![
            start("router", "prometheus", &options),
            start("client", "prometheus-blackbox-exporter", &["--config.file=blackbox.yml"]),
        ];
        let monitor = Self { servers, lab };
        until("every target is scraped", ALERT_BOUND, || {
            let targets = monitor.query("up == 1")?.len();
            let green = monitor.green_panels()?;
            let is_well = [SERVED_PANEL, "Members that answer", "Routes in sync"]
                .iter()
                .all(|title| green.contains(*title));
            holds(targets == 3 + usize::from(has_probe) && is_well, || {
                format!("{targets} targets, {green:?}")
            })
        });
        assert_eq!(monitor.alerts("alertname=~\".+\""), Ok(BTreeSet::new()));
        monitor
    }

    fn query(&self, expression: &str) -> Result<Vec<Value>, String> {
        let variables =
            [("$job", "vipd-edge"), ("$__rate_interval", "1m"), ("$__interval", "30s"), ("$__range", "6h")];
        let expression =
            variables.iter().fold(expression.to_owned(), |text, (name, value)| text.replace(name, value));
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let (_, body) =
            self.lab.get("router", "127.0.0.1:9090", &format!("/api/v1/query?query={encoded}"))?;
        let answer: Value = serde_json::from_str(&body).map_err(|_| body.clone())?;
        answer["data"]["result"].as_array().cloned().ok_or(format!("{expression}: {body}"))
    }

    fn values(&self, target: &Value) -> Result<Vec<f64>, String> {
        let series = self.query(target["expr"].as_str().unwrap())?;
        Ok(series.iter().map(|one| one["value"][1].as_str().unwrap().parse().unwrap()).collect())
    }

    /// Returns the stat panels that show a green value. Also runs every other query of the dashboard.
    fn green_panels(&self) -> Result<BTreeSet<String>, String> {
        let mut green = BTreeSet::new();
        for panel in panels() {
            for target in panel["targets"].as_array().unwrap() {
                let values = self.values(target)?;
                if panel["type"] != "stat" {
                    continue;
                }
                assert_eq!(target["instant"], true, "{} would show old values", panel["title"]);
                // Without data, Grafana takes the first step's colour.
                let values = if values.is_empty() { vec![f64::NEG_INFINITY] } else { values };
                if values.into_iter().any(|value| colour(&panel, value) == "green") {
                    green.insert(panel["title"].as_str().unwrap().to_owned());
                }
            }
        }
        Ok(green)
    }

    fn panel(&self, title: &str) -> Result<Vec<f64>, String> {
        self.values(&panels().into_iter().find(|panel| panel["title"] == title).unwrap()["targets"][0])
    }

    fn alerts(&self, selector: &str) -> Result<BTreeSet<String>, String> {
        let firing = self.query(&format!("ALERTS{{alertstate=\"firing\", {selector}}}"))?;
        Ok(firing.iter().map(|alert| alert["metric"]["alertname"].as_str().unwrap().to_owned()).collect())
    }

    /// Waits until the critical `alert` fires, and asserts that there is an outage. Returns the panels that are still
    /// green.
    fn wait_for_outage_alert(&self, alert: &str) -> BTreeSet<String> {
        until(alert, ALERT_BOUND, || {
            std::thread::sleep(Duration::from_millis(500));
            let firing = self.alerts("severity=\"critical\"")?;
            holds(firing.contains(alert), || format!("{firing:?}"))
        });
        assert!(self.lab.get("client", "192.168.77.10:8080", "/").is_err(), "there is no outage");
        let green = self.green_panels().unwrap();
        assert!(!green.contains(SERVED_PANEL), "{green:?}");
        green
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}

/// Returns the dashboard's panels, with each row replaced by the panels that it holds.
fn panels() -> Vec<Value> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let entries = dashboard["panels"].as_array().unwrap().iter();
    entries.flat_map(|p| p["panels"].as_array().cloned().unwrap_or_else(|| vec![p.clone()])).collect()
}

fn colour(panel: &Value, value: f64) -> &Value {
    let mut steps = panel["fieldConfig"]["defaults"]["thresholds"]["steps"].as_array().unwrap().iter();
    &steps.rfind(|step| step["value"].as_f64().is_none_or(|from| value >= from)).unwrap()["color"]
}

/// An alert fires both if the VIP moves and if a pause holds it.
#[test]
#[ignore = "release: it waits for Prometheus to raise alerts"]
fn a_dead_haproxy_raises_an_alert() {
    let monitor = Monitor::up("monheld", false);
    let lab = &monitor.lab;
    let first = lab.steady();
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    let second = lab.wait_for_takeover_from(&first);
    until("the move is noticed", ALERT_BOUND, || {
        let firing = monitor.alerts("severity=\"info\"")?;
        holds(firing.contains("VipdFailedOver") && monitor.panel("Owner")? == [1.0], || format!("{firing:?}"))
    });
    assert_eq!(lab.vipctl_json(&second, &["pause"]).0, 0);
    lab.ok(&["kill", &second, "--only", "haproxy"]);
    monitor.wait_for_outage_alert("VipdClientsNotServed");
}

#[test]
#[ignore = "release: it waits for Prometheus to raise alerts"]
fn a_lost_owner_without_ec2_raises_an_alert() {
    let monitor = Monitor::up("monnat", false);
    let owner = monitor.lab.steady();
    for member in others(&owner) {
        monitor.lab.ok(&["cut", member, "--from", "ec2"]);
    }
    monitor.lab.ok(&["cut", &owner]);
    monitor.wait_for_outage_alert("VipdClientsProbablyNotServed");
}

#[test]
#[ignore = "release: it waits for Prometheus to raise alerts"]
fn the_probe_detects_blocked_clients() {
    let monitor = Monitor::up("monprobe", true);
    let rule = "table inet cut { chain in { type filter hook input priority 0; ip daddr 192.168.77.10 tcp dport 8080 drop; }; }";
    monitor.lab.exec_in(&monitor.lab.steady(), &["nft", rule]);
    monitor.wait_for_outage_alert("VipdProbeFails");
}

#[test]
#[ignore = "release: it waits for Prometheus to raise alerts"]
fn a_dead_cluster_shows_no_green_panel() {
    let monitor = Monitor::up("mondead", false);
    monitor.lab.ok(&["kill", "all"]);
    assert_eq!(monitor.wait_for_outage_alert("VipdAllDown"), BTreeSet::new());
    assert_eq!(monitor.panel("Owner"), Ok(Vec::new()));
}

/// While EC2 fails, the cluster counts the move as finished long before the routes have changed.
#[test]
#[ignore = "release: it waits for Prometheus to raise alerts"]
fn move_phases_include_the_wait_for_ec2() {
    const WAIT: Duration = Duration::from_secs(12);
    let lab = Lab::up("monphases");
    let first = lab.relay_is_ready();
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute"]);
    // Drain the third member, so that it takes no turn and there is only one move.
    assert_eq!(lab.vipctl_json(&first, &["drain", others(&first)[1]]).0, 0);
    lab.ok(&["kill", &first]);
    let second = others(&first)[0];
    lab.gauge_is(second, "vipd_is_owner", Some("1"));
    std::thread::sleep(WAIT);
    lab.ok(&["ec2", "clear"]);
    until("the wait is measured", BOUND * 3, || {
        let (_, metrics) = lab.get(second, "127.0.0.1:9407", "/metrics")?;
        let sums = metrics.lines().filter(|line| line.starts_with("vipd_move_phase_seconds_sum"));
        let total: f64 = sums.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum();
        holds(total >= WAIT.as_secs_f64(), || format!("{total} s"))
    });
}
