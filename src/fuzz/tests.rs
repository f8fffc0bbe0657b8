//! Checks that every input in the corpora passes its target, and that the corpora contain a seed for every real
//! message.
//!
//! After a message has changed, `VIPD_WRITE_SEEDS=1 cargo test --workspace --lib fuzz` regenerates the seeds.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use tempfile::TempDir;

use super::*;

/// A seed's target, file name and bytes.
type Seed = (&'static str, String, Vec<u8>);

/// The maximum number of files in one corpus. It leaves room for the seeds and for inputs that fuzzing finds.
const FILES_MAX: usize = 400;

/// The unpacked corpora, with one directory for each target.
static CORPORA: LazyLock<TempDir> = LazyLock::new(|| {
    let unpacked = TempDir::new().expect("a directory");
    for (target, _) in TARGETS {
        let directory = unpacked.path().join(target);
        fs::create_dir(&directory).expect("a directory");
        tar(&["-xzf", &archive_path(target).to_string_lossy(), "-C", &directory.to_string_lossy()]);
    }
    unpacked
});

fn archive_path(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/corpus").join(format!("{target}.tar.gz"))
}

fn tar(arguments: &[&str]) {
    let output = Command::new("tar").args(arguments).output().expect("tar is installed");
    assert!(output.status.success(), "tar {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn corpus() -> &'static Path {
    CORPORA.path()
}

/// Compares two encodings and ignores the order of their bytes, because the order of a map's entries differs between
/// runs.
fn has_same_bytes(kept: &[u8], bytes: &[u8]) -> bool {
    let sorted = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        bytes.sort_unstable();
        bytes
    };
    sorted(kept) == sorted(bytes)
}

fn files(target: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(corpus().join(target)).expect("the target's corpus");
    entries.map(|entry| entry.expect("an entry").path()).collect()
}

/// Returns the shipped example, `contract.toml`, and variants of `contract.toml` that each lack one setting.
fn config_seeds() -> Vec<Seed> {
    let example = include_str!("../../cluster/deploy/examples/az-a.toml");
    let mut seeds = vec![("config", "example".to_owned(), example.as_bytes().to_vec())];
    let full = include_str!("../../tests/fuzz/seeds/contract.toml");
    seeds.push(("config", "contract".to_owned(), full.as_bytes().to_vec()));
    for (at, _) in full.lines().enumerate().filter(|(_, line)| line.contains('=')).step_by(4) {
        let without = full.lines().enumerate().filter(|(i, _)| *i != at).map(|(_, line)| line);
        let text = without.collect::<Vec<_>>().join("\n");
        seeds.push(("config", format!("without-line-{at}"), text.into_bytes()));
    }
    seeds
}

fn seeds() -> Vec<Seed> {
    let named = |(target, name, bytes): (&'static str, &str, Vec<u8>)| (target, name.to_owned(), bytes);
    let mut seeds: Vec<Seed> = config_seeds();
    seeds.extend(raft::fuzz::seeds().into_iter().map(named));
    seeds.extend(raft::store::fuzz::seeds().into_iter().map(named));
    seeds.extend(rpc::admin_handler::fuzz::seeds().into_iter().map(named));
    seeds.extend(health::fuzz::seeds().into_iter().map(named));
    seeds.extend(net::fuzz::seeds().into_iter().map(named));
    seeds.extend(vipd_vpc::fuzz::seeds().into_iter().map(named));
    let body = include_str!("../../tests/fuzz/seeds/bundle.json");
    let bundles = [
        ("body", body.to_owned()),
        ("sealed", bundle::seal(body)),
        ("ipv6", body.replace("192.168.77.10/32", "fd00::1/128")),
    ];
    seeds.extend(bundles.map(|(name, text)| named(("bundle", name, text.into_bytes()))));
    let files = [
        ("example", include_str!("../../cluster/deploy/haproxy/haproxy.cfg")),
        ("spellings", include_str!("../../tests/fuzz/seeds/spellings.cfg")),
        ("branches", "defaults\n.if a\n mode http\n.elif b\n disabled\n.else\nlisten l\n.endif\n bind :80\n"),
    ];
    seeds.extend(files.map(|(name, text)| named(("haproxy_cfg", name, text.into()))));
    // The corpus also contains certificates. They are not seeds, because each run would generate different ones.
    seeds.push(("certificate", "uri".to_owned(), b"spiffe://edge/member/az-a".to_vec()));
    seeds
}

/// libFuzzer treats a duration of 0 seconds as unlimited.
#[test]
fn the_script_refuses_invalid_durations() {
    for seconds in ["0", "00", "-1", "1h"] {
        let mut script = std::process::Command::new("./cluster/scripts/fuzz.sh");
        let output = script.arg(seconds).current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("it runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{seconds:?}: {said}");
        assert!(said.contains("error: ") && said.contains("next: "), "{seconds:?}: {said}");
    }
}

#[test]
fn every_target_has_a_program_and_seeds() {
    let seeds = seeds();
    if std::env::var_os("VIPD_WRITE_SEEDS").is_some() {
        for (target, name, bytes) in &seeds {
            fs::write(corpus().join(target).join(format!("seed-{name}")), bytes).expect("a seed is written");
        }
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/scripts/fuzz.sh");
        for (target, _) in TARGETS {
            let packed = Command::new(&script).args(["--pack", target]).arg(corpus().join(target)).status();
            assert!(packed.is_ok_and(|status| status.success()), "{target} is packed");
        }
    }
    let manifest = include_str!("../../tests/fuzz/Cargo.toml");
    let programs = manifest.lines().filter_map(|l| l.strip_prefix("name = \"")?.strip_suffix('"')).skip(1);
    let programs: BTreeSet<&str> = programs.collect();
    let targets: BTreeSet<&str> = TARGETS.iter().map(|(name, _)| *name).collect();
    assert_eq!(programs, targets, "tests/fuzz/Cargo.toml and TARGETS list the same targets");
    for (target, _) in TARGETS {
        assert!(seeds.iter().any(|(of, ..)| of == target), "{target} has no seed");
        assert!(files(target).len() <= FILES_MAX, "{target}'s corpus has too many files");
    }
    for (target, name, bytes) in seeds {
        let kept = fs::read(corpus().join(target).join(format!("seed-{name}")));
        assert!(
            kept.is_ok_and(|kept| has_same_bytes(&kept, &bytes)),
            "{target}/seed-{name} is outdated: see the top of this file"
        );
    }
}

#[test]
fn fault_68_nothing_in_the_corpora_panics() {
    for (target, run) in TARGETS {
        let files = files(target);
        assert!(files.len() >= 3, "{target} has only {} files", files.len());
        for path in files {
            let bytes = fs::read(&path).expect("a file of the corpus");
            eprintln!("{}", path.display());
            run(&bytes);
        }
    }
}
