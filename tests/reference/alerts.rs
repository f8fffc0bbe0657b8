//! The table of the alerts, from Prometheus's rules.

use vipd_testkit::reference::{assert_current, table};

const RULES: &str = include_str!("../../cluster/deploy/prometheus/vipd-alerts.yml");

/// Returns what follows `key` in the rule, up to the end of its line.
fn value<'a>(rule: &'a str, key: &str) -> Option<&'a str> {
    rule.lines().find_map(|line| line.trim_start().strip_prefix(key)).map(|value| value.trim_matches('"'))
}

/// Replaces each action of a summary's template with a word.
fn in_words(template: &str) -> String {
    let mut parts = template.split("{{ ");
    let mut text = parts.next().unwrap().to_owned();
    for part in parts {
        let (action, rest) = part.split_once(" }}").unwrap();
        text += &match action.strip_prefix("$labels.") {
            Some("job") => "CLUSTER".to_owned(),
            Some(label) => label.to_uppercase(),
            None if action.ends_with("humanizeDuration") => "TIME".to_owned(),
            None if action.starts_with("$value") => "N".to_owned(),
            None if action == "else" => ", or ".to_owned(),
            None => String::new(),
        };
        text += rest;
    }
    text
}

fn row(rule: &str) -> [String; 4] {
    let name = rule.lines().next().unwrap();
    let link = value(rule, "runbook_url: ").unwrap().rsplit('/').next().unwrap();
    [
        format!("[`{name}`]({link})"),
        value(rule, "labels: {severity: ").unwrap().trim_end_matches('}').to_owned(),
        value(rule, "for: ").unwrap_or("0s").to_owned(),
        in_words(value(rule, "summary: ").unwrap()),
    ]
}

#[test]
fn the_reference_lists_every_alert() {
    let alerts = table(["alert", "severity", "after", "summary"], RULES.split("- alert: ").skip(1).map(row));
    assert_current("MONITORING.md", &[("cluster/deploy/prometheus/vipd-alerts.yml", alerts)]);
}
