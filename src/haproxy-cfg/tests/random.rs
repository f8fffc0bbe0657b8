//! A seeded property test: whatever the parser claims to know of a file with `.if` blocks holds in each file that HAProxy could
//! make of it.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::parse;

#[rustfmt::skip]
const LINES: [&str; 16] = [
    "defaults", "defaults a", "defaults b from a", "backend", "backend", "backend", "mode http", "mode tcp", "option clitcpka",
    "no option clitcpka", "default-server check inter 3s", "default-server inter 9s", "default-server no-check",
    "server s a:1", "server s a:1 check", "server s a:1 check inter 5s",
];

const BRANCHES: [&[&str]; 3] = [&[".if a"], &[".if a", ".else"], &[".if a", ".elif b"]];

/// Appends lines to `whole`, and those of the branches that HAProxy takes to `taken`.
fn write(rng: &mut StdRng, depth: u32, whole: &mut String, mut taken: Option<&mut String>) {
    for _ in 0..rng.random_range(0..10 >> depth) {
        if depth < 2 && rng.random_bool(0.2) {
            let branches = BRANCHES.choose(rng).unwrap();
            let chosen = rng.random_range(0..if branches.contains(&".else") { 2 } else { 3 });
            for (index, branch) in branches.iter().enumerate() {
                *whole += &format!("{branch};");
                write(rng, depth + 1, whole, if index == chosen { taken.as_deref_mut() } else { None });
            }
            *whole += ".endif;";
            continue;
        }
        let line = LINES.choose(rng).unwrap().replace("backend", &format!("backend b{}", whole.len()));
        // Quotes, tabs, comments and carriage returns change nothing.
        *whole +=
            &format!("\t\"{}\" {};", line.replace(' ', "\" \""), ["", "\r", "# listen"].choose(rng).unwrap());
        taken.iter_mut().for_each(|taken| **taken += &format!("{line};"));
    }
}

#[test]
fn what_is_known_holds_in_every_branch() {
    let mut known = 0;
    for seed in 0..5_000 {
        let [mut whole, mut taken] = ["defaults a;backend first;"; 2].map(String::from);
        write(&mut StdRng::seed_from_u64(seed), 0, &mut whole, Some(&mut taken));
        let (claimed, actual) = (parse(&whole), parse(&taken));
        for name in actual.backends.keys() {
            let Some(backend) = claimed.backend(name) else { continue };
            let settings = &actual.backend(name).unwrap().settings;
            assert_eq!(backend.settings.either(settings), backend.settings, "{name} in {whole}");
            let [claimed, actual] =
                [&claimed, &actual].map(|of| of.check_intervals().failure.get(name).copied());
            assert!(claimed.is_none() || claimed >= actual, "{name} in {whole}");
            known += usize::from(claimed.is_some());
        }
    }
    assert!(known > 1_000, "only {known} intervals were known");
}
