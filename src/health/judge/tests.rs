use super::*;

fn probe(letter: char) -> HealthProbeResult {
    match letter {
        'p' => HealthProbeResult::Passed,
        'f' => HealthProbeResult::Failed("failed".to_owned()),
        'a' => HealthProbeResult::Absent("absent".to_owned()),
        'm' => HealthProbeResult::Mute("mute".to_owned()),
        'r' => HealthProbeResult::Refused("refused".to_owned()),
        'n' => HealthProbeResult::Rejected("no".to_owned()),
        'b' => HealthProbeResult::Busy("busy".to_owned()),
        's' => HealthProbeResult::Silent("silent".to_owned()),
        other => panic!("{other} is no probe"),
    }
}

fn letter(health: &Health) -> char {
    match health {
        Health::Healthy => 'H',
        Health::Unhealthy(_) => 'U',
        Health::Unknown(_) | Health::Absent(_) => '?',
        Health::NotChecked => '-',
    }
}

/// Returns the assessment after each probe, one letter for each.
fn verdicts_for(rise: u32, fall: u32, probes: &str) -> String {
    let mut judge = HealthJudge::new(rise, fall);
    let each = |letter_of_probe| {
        judge.note(probe(letter_of_probe));
        letter(&judge.assessment())
    };
    probes.chars().map(each).collect()
}

#[test]
fn probes_yield_the_expected_verdicts() {
    for (rise, fall, probes, assessments) in [
        // The first pass yields an assessment at once, but the first failure does not.
        (2, 2, "p", "H"),
        (2, 2, "f", "?"),
        (2, 2, "ff", "?U"),
        (2, 2, "fp", "?H"),
        // The assessment turns unhealthy after `fall` failures in a row. A pass in between resets the count.
        (2, 3, "pffpffpfff", "HHHHHHHHHU"),
        // The assessment turns healthy after `rise` passes in a row. A failure in between resets the count.
        (3, 1, "pfppfpppp", "HUUUUUUHH"),
        // `Absent` proves that the process has died only if it was seen alive earlier. Otherwise the assessment stays
        // unknown.
        (2, 2, "aaaaaa", "??????"),
        (2, 9, "pa", "HU"),
        (2, 9, "paaapp", "HUUUUH"),
        (2, 2, "ffa", "?U?"),
        (1, 2, "fafa", "????"),
        // `Busy` counts as a pass, unless the check is unhealthy because of a `Rejected` probe.
        (2, 2, "bffbb", "HHUUH"),
        (2, 2, "pnnbbbpp", "HHUUUUUH"),
        // `Mute` makes the assessment unknown until the next probe, and leaves the state unchanged.
        (2, 2, "mmm", "???"),
        (2, 2, "pmp", "H?H"),
        (2, 2, "pfmff", "HH?HU"),
        (2, 2, "pampp", "HU?UH"),
        (2, 2, "pmmma", "H???U"),
        // `Refused` proves that the process has died if it was seen alive earlier. Otherwise it is an ordinary failure.
        (2, 3, "rrr", "??U"),
        (2, 3, "frf", "??U"),
        (2, 9, "pr", "HU"),
        // `Silent` makes the assessment unknown, but shows that the process is alive. So a later `Absent` proves its
        // death.
        (2, 2, "sss", "???"),
        (2, 2, "psf", "H?H"),
        (2, 9, "sa", "?U"),
        // A `rise` or `fall` of 0 counts as 1.
        (0, 0, "fp", "UH"),
    ] {
        assert_eq!(verdicts_for(rise, fall, probes), assessments, "rise {rise}, fall {fall}, {probes}");
    }
}

/// Checks every sequence of up to six probes against a second implementation of the rules, `expected_verdict`.
#[test]
fn every_short_sequence_follows_the_rules() {
    for (rise, fall) in [(1, 1), (1, 2), (2, 1), (2, 2), (2, 3), (3, 2)] {
        let mut sequences = vec![String::new()];
        for _ in 0..6 {
            sequences =
                sequences.iter().flat_map(|s| "pfamrs".chars().map(move |c| format!("{s}{c}"))).collect();
            for probes in &sequences {
                let assessments = verdicts_for(rise, fall, probes);
                let expected = expected_verdict(rise as usize, fall as usize, probes, &assessments);
                assert!(
                    assessments.ends_with(expected),
                    "rise {rise}, fall {fall}, {probes} -> {assessments}, not {expected}"
                );
            }
        }
    }
}

/// Computes the last assessment from the history of probes and assessments, without the counters that `HealthJudge` uses.
fn expected_verdict(rise: usize, fall: usize, probes: &str, assessments: &str) -> char {
    // Replace each refusal with `Absent` if the process was seen alive earlier, and with `Failed` otherwise.
    let lived = |until: usize| probes[..until].contains(['p', 's']);
    let counts_as = |(at, probe)| match probe {
        'r' if lived(at) => 'a',
        'r' => 'f',
        other => other,
    };
    let probes: String = probes.char_indices().map(counts_as).collect();
    let (earlier, last) = probes.split_at(probes.len() - 1);
    let shown = &assessments[..assessments.len() - 1];
    let known = shown.chars().rev().find(|v| *v != '?');
    let in_a_row = |c: char| probes.chars().rev().take_while(|p| *p == c).count();
    match last {
        "m" | "s" => '?',
        "a" if earlier.contains(['p', 's']) => 'U',
        "a" => '?',
        "f" if in_a_row('f') >= fall => 'U',
        "f" => known.unwrap_or('?'),
        _ if in_a_row('p') >= rise => 'H',
        _ => known.unwrap_or('H'),
    }
}

#[test]
fn falling_lasts_from_first_failure_to_verdict() {
    let mut judge = HealthJudge::new(2, 3);
    let falling: Vec<bool> = "pfffpp"
        .chars()
        .map(|c| {
            judge.note(probe(c));
            judge.is_falling()
        })
        .collect();
    assert_eq!(falling, [false, true, true, false, false, false]);
}

#[test]
fn the_worst_known_verdict_wins() {
    let sick = |why: &str| Health::Unhealthy(why.to_owned());
    let unknown = |why: &str| Health::Unknown(why.to_owned());
    let strong = |health: &Health| HealthAssessment { health: health.clone(), is_weak: false };
    for (a, b, both) in [
        (Health::Healthy, Health::Healthy, Health::Healthy),
        (Health::Healthy, unknown("x"), Health::Healthy),
        (Health::Healthy, sick("x"), sick("x")),
        (unknown("x"), sick("y"), sick("y")),
        (unknown("x"), unknown("y"), unknown("x; y")),
        (unknown("x"), unknown("x"), unknown("x")),
        (sick("x"), sick("y"), sick("x; y")),
        (Health::NotChecked, Health::Healthy, Health::Healthy),
        (Health::NotChecked, Health::NotChecked, Health::NotChecked),
    ] {
        assert_eq!(combine(&[strong(&a), strong(&b)]), both, "{a:?} {b:?}");
        if !matches!(
            (&a, &b),
            (Health::Unhealthy(_), Health::Unhealthy(_)) | (Health::Unknown(_), Health::Unknown(_))
        ) {
            assert_eq!(combine(&[strong(&b), strong(&a)]), both, "{b:?} {a:?}");
        }
    }
    assert_eq!(combine(&[]), Health::NotChecked);
    // A weak failure, such as an unresponsive runtime socket, counts only if no other check passes.
    let silence = HealthAssessment { health: sick("x"), is_weak: true };
    for (other, both) in [
        (Health::Healthy, Health::Healthy),
        (sick("y"), sick("x; y")),
        (unknown("y"), sick("x")),
        (Health::NotChecked, sick("x")),
    ] {
        assert_eq!(combine(&[silence.clone(), strong(&other)]), both, "{other:?}");
    }
}

#[test]
fn a_passing_check_overrides_an_absent_socket() {
    let mut judge = HealthJudge::new(1, 1);
    judge.note(HealthProbeResult::Absent("no such file".into()));
    let absent = HealthAssessment { health: judge.assessment(), is_weak: false };
    assert_eq!(combine(std::slice::from_ref(&absent)), Health::Absent("no such file".into()));
    assert_eq!(
        combine(&[absent, HealthAssessment { health: Health::Healthy, is_weak: false }]),
        Health::Healthy
    );
    judge.note(HealthProbeResult::Mute("permission denied".into()));
    assert_eq!(judge.assessment(), Health::Unknown("permission denied".into()));
}

#[test]
fn a_silent_socket_is_absent_until_haproxy_has_answered() {
    let mut judge = HealthJudge::new(1, 2);
    judge.note(probe('s'));
    assert_eq!(judge.assessment(), Health::Unknown("silent".into()), "one late answer proves nothing");
    judge.note(probe('s'));
    assert_eq!(judge.assessment(), Health::Absent("silent".into()));
    "pss".chars().for_each(|letter| judge.note(probe(letter)));
    assert_eq!(judge.assessment(), Health::Unknown("silent".into()));
}

/// The kernel completes the handshake of a TCP check for a frozen HAProxy too.
#[test]
fn a_tcp_check_overrides_only_a_missing_socket() {
    use crate::{BuiltInCheck, RuntimeSocketCheck};
    let socket = BuiltInCheck::Socket(RuntimeSocketCheck::new("admin.sock".into(), Duration::ZERO));
    for (letter, is_tcp, is_healthy) in [('a', true, true), ('s', true, false), ('s', false, true)] {
        let mut judge = HealthJudge::new(1, 1);
        judge.note(probe(letter));
        let other = HealthAssessment { health: Health::Healthy, is_weak: is_tcp };
        let health = combine(&[socket.assessment(&judge, Duration::ZERO), other]);
        assert_eq!(health == Health::Healthy, is_healthy, "{letter}: {health:?}");
    }
}
