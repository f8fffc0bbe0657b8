//! Property test: every line of a generated file is either imported with the same meaning, or listed with a reason.
//!
//! The generator records what each line means. The test looks for that meaning in the configuration as vipd loads it,
//! so it does not rely on vipctl's own report.

use super::*;
use vipd_testkit::random::Random;

const FILES: u64 = 150;

/// What a line means. The imported configuration must reflect it, unless the report lists the line.
#[derive(Clone, Debug)]
enum Meaning {
    /// A comment, a brace, the head of a block, or a parameter. Other lines carry its meaning.
    Structure,
    /// vipd has no counterpart, so the line has to be listed.
    Foreign,
    Own(String),
    Peer(String),
    Vip(String),
    Priority(u32),
    /// The cluster, and the value of its `policy.failback`.
    Failback(String, bool),
    /// The cluster, and the number of a script that it tracks.
    Tracks(String, usize),
    /// The number of a script whose command is a built-in check.
    BuiltIn(usize),
    /// The number of a script, a keyword, and its value in keepalived's unit.
    Timing(usize, &'static str, u32),
}

impl Meaning {
    fn holds(&self, configs: &[Config]) -> bool {
        configs.iter().any(|config| match self {
            Self::Structure => true,
            Self::Foreign => false,
            Self::Own(ip) => config.peer_listen.ip().to_string() == *ip,
            Self::Peer(ip) => config.members.iter().any(|member| member.peer.starts_with(&format!("{ip}:"))),
            Self::Vip(ip) => config.vip.addresses.iter().any(|vip| vip.ip().to_string() == *ip),
            Self::Priority(n) => config.members.iter().any(|member| member.priority == *n),
            Self::Failback(group, is_on) => {
                config.cluster.as_str() == group && config.policy.failback == *is_on
            }
            Self::Tracks(group, script) => {
                config.cluster.as_str() == group && timings(config, *script).is_some()
            }
            Self::BuiltIn(script) => is_built_in(config, *script),
            Self::Timing(script, keyword, value) => {
                let at = TIMINGS.iter().position(|other| other == keyword).unwrap();
                timings(config, *script).is_some_and(|timings| timings[at] == u64::from(*value))
            }
        })
    }

    /// Returns true if the line's value cannot come from any other line or from a default.
    fn is_unique(&self) -> bool {
        !matches!(self, Self::Structure | Self::Foreign | Self::Failback(..) | Self::Tracks(..))
    }
}

const TIMINGS: [&str; 4] = ["interval", "timeout", "fall", "rise"];

/// Returns true if the script became a built-in check. Script N is recognized by its port, 800N.
fn is_built_in(config: &Config, script: usize) -> bool {
    config
        .health
        .http
        .iter()
        .chain(&config.health.tcp)
        .any(|target| target.contains(&format!(":800{script}")))
}

fn timings(config: &Config, script: usize) -> Option<[u64; 4]> {
    let h = &config.health;
    let shared = is_built_in(config, script).then_some((h.interval, h.timeout, h.fall, h.rise));
    let external = h.checks.iter().find(|check| check.name.contains(&format!("s{script}")));
    let (interval, timeout, fall, rise) =
        shared.or(external.map(|c| (c.interval, c.timeout, c.fall, c.rise)))?;
    Some([interval.as_secs(), timeout.as_secs(), fall.into(), rise.into()])
}

struct Generator {
    random: Random,
    lines: Vec<(String, Meaning)>,
    /// The last number that was used as a value.
    serial: u32,
}

impl Generator {
    fn file(seed: u64) -> Vec<(String, Meaning)> {
        let random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut generator = Self { random, lines: Vec::new(), serial: 1 };
        generator.block("global_defs", |g| g.foreign());
        for script in 0..3 {
            generator.block(&format!("vrrp_script s{script}"), |g| g.script(script));
        }
        let is_synchronized = generator.one_in(2);
        if is_synchronized {
            generator.block("vrrp_sync_group g", |g| {
                g.structure("group { i0 i1 }");
                g.track("g");
                g.foreign();
            });
        }
        for n in 0..=generator.random.below(3) {
            let group = if is_synchronized && n < 2 { "g".to_owned() } else { format!("i{n}") };
            generator.block(&format!("vrrp_instance i{n}"), |g| g.instance(&group));
            generator.foreign();
        }
        generator.lines
    }

    fn script(&mut self, script: usize) {
        for _ in 0..=usize::from(self.one_in(6)) {
            let (command, meaning) = match self.random.below(6) {
                0 | 1 => (format!("curl -sf http://localhost:800{script}/"), Meaning::BuiltIn(script)),
                2 => (format!("nc -z 127.0.0.1 800{script}"), Meaning::BuiltIn(script)),
                3 => (format!("curl -s http://localhost:800{script}/"), Meaning::Foreign),
                _ => (self.pick(&["pidof haproxy", "/bin/check-haproxy 'a b'"]).to_owned(), Meaning::Foreign),
            };
            self.line(&format!("script \"{command}\""), meaning);
        }
        for _ in 0..self.random.below(5) {
            let (keyword, value) = (self.pick(&TIMINGS), self.number() + 100 * u32::from(self.one_in(8)));
            self.line(&format!("{keyword} {value}"), Meaning::Timing(script, keyword, value));
        }
        if self.one_in(2) {
            let text = self.pick(&[
                "weight 2",
                "weight -2 reverse",
                "user nobody",
                "interval 2s",
                "fall",
                "init_fail",
            ]);
            self.line(text, Meaning::Foreign);
        }
    }

    fn instance(&mut self, group: &str) {
        for _ in 0..self.random.below(12) {
            let n = self.number();
            let (host, vip) = (format!("10.0.{n}.10"), format!("192.168.{n}.1"));
            match self.random.below(9) {
                0 => self.line(&format!("unicast_src_ip {host}"), Meaning::Own(host)),
                1 => self.block("unicast_peer", |g| g.line(&host, Meaning::Peer(host.clone()))),
                2 => self.block("virtual_ipaddress", |g| {
                    g.line(&vip, Meaning::Vip(vip.clone()));
                    let other =
                        g.pick(&["fe80::1", "172.16.0.1/24", "172.16.0.2 dev eth0", "172.16.0.3/33", "$VIP"]);
                    g.line(other, Meaning::Foreign);
                }),
                3 => self.line(&format!("priority {}", n + 100), Meaning::Priority(n + 100)),
                4 => self.line("nopreempt", Meaning::Failback(group.to_owned(), false)),
                5 => self.line("preempt", Meaning::Failback(group.to_owned(), true)),
                6 | 7 => self.track(group),
                _ => self.foreign(),
            }
        }
    }

    fn track(&mut self, group: &str) {
        self.block("track_script", |g| {
            for _ in 0..=g.random.below(2) {
                // Script 3 does not exist.
                let script = g.random.below(4);
                g.line(&format!("s{script}"), Meaning::Tracks(group.to_owned(), script));
            }
        });
    }

    /// Adds a line or a block that vipd has no counterpart for, whichever block contains it.
    fn foreign(&mut self) {
        if self.one_in(3) {
            let head =
                self.pick(&["authentication", "virtual_routes", "virtual_server 10.9.9.9 80", "unheard_of"]);
            return self.block(head, |g| g.line("priority 7", Meaning::Foreign));
        }
        let text = self.pick(&[
            "state MASTER",
            "advert_int 1",
            "priority high",
            "unicast_src_ip eth0",
            "notify /bin/n",
            "notify_master '/bin/n a' root",
            "no_virtual_ipaddress",
            "prority 7",
            "$UNUSED=1",
            "~SEQ(N, 1, 2) nopreempt",
            "include missing.conf",
        ]);
        self.line(text, Meaning::Foreign);
    }

    /// Adds a line, in one of the forms that keepalived accepts.
    fn line(&mut self, text: &str, meaning: Meaning) {
        let line = match self.random.below(16) {
            0 => (format!("@here {text}"), meaning),
            1 => (format!("@there {text}"), Meaning::Foreign),
            2 => (format!("{text} surplus"), Meaning::Foreign),
            3 => (format!("\t{text}  ! a comment"), meaning),
            4 if !text.contains('$') => {
                let name = format!("$P{}", self.lines.len());
                self.structure(&format!("{name}={text}"));
                (name, meaning)
            }
            _ => (text.to_owned(), meaning),
        };
        self.lines.push(line);
    }

    fn block(&mut self, head: &str, inside: impl FnOnce(&mut Self)) {
        if self.one_in(4) {
            self.structure(head);
            self.structure("{");
        } else {
            self.structure(&format!("{head} {{"));
        }
        inside(self);
        self.structure("}");
    }

    fn structure(&mut self, text: &str) {
        self.lines.push((text.to_owned(), Meaning::Structure));
    }

    fn number(&mut self) -> u32 {
        self.serial += 1;
        self.serial
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.random.below(n) == 0
    }

    fn pick(&mut self, texts: &[&'static str]) -> &'static str {
        texts[self.random.below(texts.len())]
    }
}

fn text_without(lines: &[(String, Meaning)], removed: Option<usize>) -> String {
    let kept = lines.iter().enumerate().map(|(at, (text, _))| if Some(at) == removed { "" } else { text });
    kept.collect::<Vec<_>>().join("\n")
}

#[tokio::test]
async fn every_line_is_imported_or_listed() {
    let mut kinds_taken = std::collections::HashSet::new();
    for seed in 1..=FILES {
        let lines = Generator::file(seed);
        let text = text_without(&lines, None);
        let imported = Imported::from(&text).await;
        let configs: Vec<_> =
            imported.pages().iter().map(|page| load_config(&filled_in(page)).unwrap()).collect();
        let taken: Vec<usize> = (0..lines.len()).filter(|at| imported.listed(at + 1).is_empty()).collect();
        for &at in &taken {
            let (line, meaning) = &lines[at];
            assert!(meaning.holds(&configs), "seed {seed}: line {} is lost: {line}\n\n{text}", at + 1);
            kinds_taken.insert(std::mem::discriminant(meaning));
        }

        // An imported value must really come from its line, so removing the line must change the result.
        let unique: Vec<usize> = taken.into_iter().filter(|at| lines[*at].1.is_unique()).collect();
        if let Some(&at) = unique.get(Random(seed).below(unique.len())) {
            let without = Imported::from(&text_without(&lines, Some(at))).await;
            // Skip the first line of each file, which names the temporary directory.
            let bodies = |imported: &Imported| -> Vec<String> {
                imported.pages().iter().map(|page| page.split_once('\n').unwrap().1.to_owned()).collect()
            };
            assert_ne!(
                bodies(&without),
                bodies(&imported),
                "seed {seed}: line {} has no effect\n\n{text}",
                at + 1
            );
        }
    }
    // Otherwise an import that lists every line would pass.
    assert_eq!(kinds_taken.len(), 9, "each meaning but Foreign is imported from some file");
}
