//! Calls the members with a certificate, and revokes certificates.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::harness::lab::{Lab, MEMBERS, holds, text};

pub fn vipctl_at(lab: &Lab, member: &str, who: &str, verb: &[&str]) -> (i32, Value) {
    let zone = MEMBERS.iter().position(|m| *m == member).unwrap() + 1;
    let endpoint = format!("https://10.0.{zone}.10:7401");
    let file = |name: &str| lab.dir.join(name).display().to_string();
    let (ca, cert, key) = (file("pki/ca.pem"), file(&format!("{who}.pem")), file(&format!("{who}.key")));
    let mut command = vec!["ns", "client", "--", env!("CARGO_BIN_EXE_vipctl"), "-o", "json"];
    command.extend(["--endpoint", &endpoint, "--ca", &ca, "--cert", &cert, "--key", &key]);
    command.extend(verb);
    let output = lab.run(&command);
    let json =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|e| panic!("{e}: {}", text(&output.stderr)));
    (output.status.code().unwrap(), json)
}

impl Lab {
    /// Runs `vipctl certs` in a copy of the CA's directory, so that the members do not see the new files by themselves.
    pub fn certs(&self, arguments: &[&str]) {
        let copy = self.ca_copy();
        if !copy.exists() {
            assert!(
                Command::new("cp").arg("-a").arg(self.dir.join("pki")).arg(&copy).status().unwrap().success()
            );
        }
        let mut vipctl = Command::new(env!("CARGO_BIN_EXE_vipctl"));
        let output = vipctl.arg("certs").args(arguments).current_dir(copy).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
    }

    pub fn ca_copy(&self) -> PathBuf {
        self.dir.join("laptop")
    }

    /// Restarts `member` with a copy of the shared file `pki/NAME`, and returns the path of that copy.
    pub fn give_own_file(&self, member: &str, name: &str) -> PathBuf {
        let (shared, own) = (self.dir.join("pki").join(name), self.dir.join(member).join(name));
        fs::copy(&shared, &own).unwrap();
        let config = self.dir.join(member).join("vipd.toml");
        let before = fs::read_to_string(&config).unwrap();
        fs::write(&config, before.replace(shared.to_str().unwrap(), own.to_str().unwrap())).unwrap();
        self.ok(&["stop", member, "--only", "vipd"]);
        self.ok(&["start", member, "--only", "vipd"]);
        self.wait_for_service();
        own
    }

    /// Revokes the operator's certificate, and gives the list only to `member`.
    pub fn revoke_operator_at(&self, member: &str) {
        let path = self.give_own_file(member, "crl.pem");
        self.certs(&["revoke", "operator", "lab"]);
        fs::copy(self.ca_copy().join("crl.pem"), path).unwrap();
        self.reload(member);
    }

    /// Writes a list with a higher number that revokes nobody, as a colleague with an old copy of the CA's directory would.
    pub fn sign_list_in_outdated_copy(&self, to: &Path) {
        fs::remove_dir_all(self.ca_copy()).unwrap();
        self.certs(&["revoke"]);
        fs::copy(self.ca_copy().join("crl.pem"), to).unwrap();
    }

    pub fn refuses_operator(&self, member: &str) -> Result<(), String> {
        let (code, answer) = vipctl_at(self, member, "pki/operator-lab", &["status"]);
        holds(code == 5 && answer.to_string().contains("it is revoked"), || format!("{member}: {answer}"))
    }
}
