//! The lab's VPC, in which several booted hosts form a cluster.

use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;
use vipd_testkit::lab_process::{lab_directory, with_priority};

use crate::harness::booted::Booted;
use crate::harness::tools::{holds, run, text};

pub const MEMBERS: [&str; 3] = ["az-a", "az-b", "az-c"];

/// The lab's VPC, with subnets, route tables, EC2 and IMDS. Dropping it takes the lab down, even after a panic.
pub struct Vpc {
    name: String,
    pub dir: PathBuf,
}

impl Vpc {
    pub fn up(name: &str) -> Self {
        Self::up_with(name, &[])
    }

    pub fn up_with(name: &str, options: &[&str]) -> Self {
        let name = format!("{name}{}", std::process::id() % 100_000);
        let dir = lab_directory(&format!("vipd-{name}"));
        let vpc = Self { name, dir };
        vpc.ok(&[&["up", "--no-vipd", "--initial-route", "none"], options].concat());
        // Stop the lab's HAProxy, because each booted host runs its own.
        vpc.ok(&["kill", "all", "--only", "haproxy"]);
        vpc
    }

    pub fn run(&self, verb: &[&str]) -> Output {
        let program = Path::new(env!("CARGO_BIN_EXE_vipd")).with_file_name("vip-lab");
        run(with_priority(&program).args(["--name", &self.name, "--dir"]).arg(&self.dir).args(verb))
    }

    pub fn ok(&self, verb: &[&str]) -> String {
        let output = self.run(verb);
        assert!(output.status.success(), "vip-lab {verb:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    pub fn json(&self, verb: &[&str]) -> Value {
        serde_json::from_str(&self.ok(verb)).unwrap()
    }

    pub fn namespace(&self, who: &str) -> String {
        format!("{}-{who}", self.name)
    }

    /// Runs `work` on a new thread on the host `client`, which is not a member.
    pub fn on_client<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let ns = format!("/run/netns/{}", self.namespace("client"));
        std::thread::scope(|scope| {
            let inside = scope.spawn(move || {
                let file = std::fs::File::open(&ns).unwrap();
                move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
                work()
            });
            inside.join().unwrap()
        })
    }

    pub fn host(&self, member: &str) -> Booted {
        Booted::up_in(&format!("{}-{}", self.name, letter(member)), member)
    }

    pub fn routes_are_on(&self, member: &str) -> Result<(), String> {
        let routes = self.json(&["routes"]);
        let eni = format!("eni-0{}", letter(member));
        let all = routes.as_array().unwrap();
        holds(all.len() == 3 && all.iter().all(|r| r["target"] == eni.as_str()), || routes.to_string())
    }
}

impl Drop for Vpc {
    fn drop(&mut self) {
        let down = self.run(&["down"]);
        if !std::thread::panicking() {
            assert!(down.status.success(), "{}", text(&down.stderr));
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

pub fn letter(member: &str) -> char {
    member.chars().last().unwrap()
}

pub fn ip(member: &str) -> String {
    format!("10.0.{}.10", 1 + u32::from(letter(member)) - u32::from('a'))
}
