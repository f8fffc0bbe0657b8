//! Starts moto, an independent mock of EC2, in a lab.

use std::path::PathBuf;
use std::process::{Child, Stdio};

use serde_json::Value;
use vipd_testkit::tool::tool;

use crate::harness::lab::{BOUND, Lab, holds, text, until};

/// moto listens on the router's loopback beside the lab's own EC2, so every zone reaches it.
const PORT: &str = "5555";

pub const ENDPOINT: &str = "http://10.0.0.2:5555";

pub struct Moto<'a> {
    lab: &'a Lab,
    server: Child,
    python: PathBuf,
}

impl<'a> Moto<'a> {
    pub fn start(lab: &'a Lab) -> Self {
        let python = tool("moto-python");
        let log = std::fs::File::create(lab.dir.join("moto.log")).unwrap();
        let mut command = lab.command(&["ns", "router", "--"]);
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/moto_server.py");
        // -I keeps moto.py of that directory from hiding the package.
        command.arg(&python).args(["-I", script, "-H", "10.0.0.2", "-p", PORT]);
        let server = command.stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let moto = Self { lab, server, python };
        // Python starts slowly.
        until("moto listens", BOUND + BOUND, || lab.get("router", "10.0.0.2:5555", "/moto-api/data.json"));
        moto
    }

    pub fn python(&self, arguments: &[&str]) -> Value {
        self.script("moto.py", arguments)
    }

    /// Runs a script of tests/e2e inside the router.
    pub fn script(&self, name: &str, arguments: &[&str]) -> Value {
        let script = format!("{}/tests/e2e/{name}", env!("CARGO_MANIFEST_DIR"));
        let mut command = self.lab.command(&["ns", "router", "--"]);
        let output = command.arg(&self.python).args([&script, ENDPOINT]).args(arguments).output().unwrap();
        assert!(output.status.success(), "{name} {arguments:?}: {}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Waits until there are `count` routes and all point to `eni`. `more` may name a role and the VIPs.
    pub fn wait_for_routes_to(&self, eni: &Value, count: usize, more: &[&str]) {
        until(&format!("moto's routes name {eni}"), BOUND, || {
            let routes = self.python(&[&["routes"], more].concat());
            let all = routes.as_array().unwrap();
            holds(all.len() == count && all.iter().all(|r| r == eni), || routes.to_string())
        });
    }
}

impl Drop for Moto<'_> {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
