//! Runs `vip-lab chaos` for a few minutes, and checks that it notices a missing guard.

use vip_lab::chaos::episode::{Address, Episode, Kind};
use vipd_testkit::lab_process::{lab_directory, with_priority};

use crate::harness::fault::vipd_faults;
use crate::harness::lab::{SLOW_TIMINGS, programs_dir, text};
use crate::harness::machine;

const SEED: u64 = 1;

/// Returns whether the run passed, and its output. The logs of an unexpected failure are kept.
fn chaos(name: &str, options: &[&str], mutant: &str) -> (bool, String) {
    let mut dir = tempfile::tempdir_in(lab_directory("")).unwrap();
    let mut command = with_priority(&programs_dir().join("vip-lab"));
    command.args(["--name", &format!("{name}{}", std::process::id() % 100_000), "--dir"]).arg(dir.path());
    command
        .args(["chaos", "--seed", &SEED.to_string(), "--elastic-ips", "1"])
        .args(SLOW_TIMINGS)
        .args(options);
    let output = command.env("VIPD_MUTANT", mutant).output().unwrap();
    dir.disable_cleanup(!output.status.success() && mutant.is_empty());
    (output.status.success(), text(&output.stdout) + &text(&output.stderr))
}

#[test]
#[ignore = "release: it injects random faults for minutes"]
fn single_routing_survives_chaos() {
    machine::half("no request may be lost");
    let (has_passed, said) = chaos("chaos", &["--minutes", "2"], "");
    assert!(has_passed, "{said}");
}

#[test]
#[ignore = "release: it injects random faults for minutes"]
fn zonal_routing_survives_chaos() {
    machine::half("no request may be lost");
    let (has_passed, said) = chaos("zchaos", &["--minutes", "2", "--from", "100", "--routing", "zonal"], "");
    assert!(has_passed, "{said}");
}

#[test]
#[ignore = "release: it injects random faults for minutes"]
fn chaos_notices_a_removed_guard() {
    machine::half("no request may be lost");
    let freezes_the_owner = |number: &u64| {
        let episode = Episode::draw(SEED, *number, 3);
        let is_frozen = episode.lasting().any(|fault| (fault.kind, fault.seat) == (Kind::VipdFrozen, 0));
        is_frozen
            && episode.is_harmless(Address::Elastic)
            && episode.allows_service()
            && episode.hold.as_secs() >= 5
    };
    let (number, vipd) = ((0..).find(freezes_the_owner).unwrap().to_string(), vipd_faults());
    let options = ["--minutes", "0", "--from", &number, "--vipd", vipd.to_str().unwrap()];
    let (has_passed, said) = chaos("guard", &options, "");
    assert!(has_passed, "{said}");
    let (has_passed, said) = chaos("guard", &options, "KeepElasticIp");
    assert!(!has_passed && said.contains("harmless faults have hurt internet"), "{said}");
    assert!(said.contains(&format!("--seed {SEED} --from {number}")), "{said}");
}
