use vipd_model::RolloutPosition;

use super::*;
use crate::host_haproxy::FileReport;

/// The hosts a, b and c.
struct Site {
    hosts: BTreeMap<Name, FilesReport>,
    now: u64,
}

impl Site {
    fn new() -> Self {
        Self {
            hosts: ["a", "b", "c"].map(|name| (name.parse().unwrap(), FilesReport::default())).into(),
            now: 0,
        }
    }

    fn write(&mut self, hosts: &str, name: &str, content: &str) {
        for (_, host) in self.hosts.iter_mut().filter(|(host, _)| hosts.contains(host.as_str())) {
            let digest = Some(FileDigest::of(content.as_bytes()));
            host.files.insert(name.to_owned(), FileReport { path: name.into(), digest });
        }
    }

    /// Returns the run's number. A run on a single host is apart.
    fn roll_out(&mut self, hosts: &str, name: &str, content: &str) -> u64 {
        self.now += 10;
        let mut found = self.hosts.clone();
        found.retain(|host, _| hosts.contains(host.as_str()));
        let files = [(name.to_owned(), FileDigest::of(content.as_bytes()))].into();
        let run =
            RecordedRun { files: &files, operator: String::new(), is_apart: hosts.len() == 1, now: self.now };
        let plan = RecordPlan::new(&found, &run);
        self.write(hosts, name, content);
        let run = plan.hosts.values().next().unwrap().record.run;
        for (host, planned) in plan.hosts {
            self.hosts.get_mut(&host).unwrap().record = planned.record;
        }
        run
    }

    fn outdated(&self) -> String {
        let comparable = self.hosts.iter().filter(|(_, host)| !host.record.is_apart);
        let positions: Vec<_> = comparable
            .map(|(name, host)| {
                (name, RolloutPosition { number: host.record.number, ..RolloutPosition::default() })
            })
            .collect();
        let behind =
            positions.iter().filter(|(_, own)| own.behind(positions.iter().map(|(_, one)| one)).is_some());
        behind.map(|(name, _)| name.as_str()).collect()
    }
}

#[test]
fn a_host_is_outdated_until_it_has_each_file_that_it_has_missed() {
    let mut site = Site::new();
    site.roll_out("ac", "office.lst", "new");
    site.roll_out("ac", "shop.pem", "new");
    for (name, outdated) in [("haproxy.cfg", "b"), ("shop.pem", "b"), ("office.lst", "")] {
        site.roll_out("abc", name, "new");
        assert_eq!(site.outdated(), outdated, "after {name}");
    }
}

#[test]
fn a_run_that_brings_nothing_new_leaves_nobody_behind() {
    let mut site = Site::new();
    let first = site.roll_out("ac", "haproxy.cfg", "new");
    assert_eq!(site.roll_out("ab", "haproxy.cfg", "new"), first, "b joins that rollout");
    assert_eq!(site.outdated(), "");
}

#[test]
fn a_file_that_another_program_manages_is_never_missed() {
    let mut site = Site::new();
    site.roll_out("ac", "shop.pem", "first");
    ["a", "b", "c"].into_iter().for_each(|host| site.write(host, "shop.pem", host));
    site.roll_out("abc", "haproxy.cfg", "new");
    assert_eq!(site.outdated(), "");
}

#[test]
fn a_file_for_each_host_leaves_nobody_behind() {
    let mut site = Site::new();
    for host in ["a", "b", "c"] {
        site.roll_out(host, "haproxy.cfg", host);
        assert_eq!(site.outdated(), "");
    }
    site.roll_out("abc", "shop.pem", "new");
    assert_eq!(site.outdated(), "");
}
