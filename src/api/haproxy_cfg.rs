//! What the members report of HAProxy's files, and the warnings about them.

use crate::problem::{NameList, ProblemKind, per_member};
use crate::proto::{HaproxyCfg, HaproxyRollout, Member, Problem};
use vipd_model::{MAIN_FILE, RolloutPosition};

/// What follows if HAProxy does not run its files, and the remedy.
pub const MAY_NOT_START: &str = "if HAProxy has refused the file in a reload, it will not start again";
pub const RELOAD: &str = "systemctl reload haproxy there, unless a tool has applied the change at run time. If journalctl -u \
                          haproxy then shows that HAProxy has refused the file, go back to the old haproxy.cfg, and reload again";

/// Says that HAProxy is older than the file or directory at `path`.
pub fn not_loaded(path: &str) -> String {
    format!("HAProxy does not run its files: {}", changed(path))
}

fn changed(path: &str) -> String {
    format!("{} has changed since its process started", if path.is_empty() { "a file" } else { path })
}

impl HaproxyCfg {
    pub fn rollout_position(&self) -> Option<RolloutPosition> {
        let HaproxyRollout { number, undone, has_further_files, written_at, .. } = *self.rollout.as_ref()?;
        Some(RolloutPosition {
            number,
            undone,
            has_further_files,
            written_at,
            checksum: self.checksum.clone(),
        })
    }
}

impl Member {
    pub fn rollout_position(&self) -> Option<RolloutPosition> {
        self.haproxy_cfg.as_ref()?.rollout_position()
    }

    /// Returns `None` if the member does not know its files, is a witness, or has not reported.
    pub fn haproxy_checksum(&self) -> Option<&str> {
        let checksum = self.haproxy_cfg.as_ref()?.checksum.as_str();
        (!checksum.is_empty()).then_some(checksum)
    }
}

pub fn problems(members: &[Member]) -> Vec<Problem> {
    let mut all = per_member(members, unloaded);
    let missed = per_member(members, |member, who| outdated(member, who, members));
    // A missed rollout explains the difference.
    all.extend(odd_one_out(members).filter(|_| missed.is_empty()));
    all.extend(missed);
    all
}

/// Returns the rollout that `member` has missed, as another member reports it.
pub fn missed_rollout<'a>(member: &Member, members: &'a [Member]) -> Option<&'a HaproxyRollout> {
    let positions: Vec<RolloutPosition> = members.iter().filter_map(Member::rollout_position).collect();
    let newest = member.rollout_position()?.behind(positions.iter())?;
    let ahead = members.iter().find(|other| other.rollout_position().as_ref() == Some(newest))?;
    ahead.haproxy_cfg.as_ref()?.rollout.as_ref()
}

fn outdated(member: &Member, who: &NameList, members: &[Member]) -> Option<Problem> {
    let missed = missed_rollout(member, members).filter(|_| member.reachable)?;
    let own = member.rollout_position()?.number;
    let cure = format!("vipctl rollout haproxy {}", cure_arguments(own, missed).join(" "));
    let summary = format!(
        "a rollout of HAProxy's files has not reached {who}, so clients go to other members if they can"
    );
    Some(Problem::new(ProblemKind::HaproxyOutdated, summary).with_remedy(&cure))
}

/// Returns the arguments that take a member from the rollout `own` to `missed`. That run names any file that it still lacks.
fn cure_arguments(own: u64, missed: &HaproxyRollout) -> Vec<String> {
    if own > missed.number {
        return vec!["--undo".to_owned()];
    }
    let mut arguments = Vec::new();
    for file in missed.files.iter().filter(|file| file.changed_in > own) {
        match file.name.as_str() {
            MAIN_FILE => arguments.insert(0, MAIN_FILE.to_owned()),
            path if path.starts_with('/') => arguments.push(format!("--with FILE={path}")),
            name => arguments.push(format!("--with {name}")),
        }
    }
    if arguments.is_empty() { vec![MAIN_FILE.to_owned()] } else { arguments }
}

fn unloaded(member: &Member, who: &NameList) -> Option<Problem> {
    let cfg = member.haproxy_cfg.as_ref()?;
    if !member.reachable || cfg.loaded != Some(false) {
        return None;
    }
    let problem =
        Problem::new(ProblemKind::HaproxyCfgUnloaded, format!("HAProxy on {who} does not run its files"));
    Some(problem.because(&changed(&cfg.changed)).with_remedy(RELOAD).with_remark(MAY_NOT_START))
}

/// Warns of a member that differs while all the others agree. Any other pattern may be a site with a file for each host or zone.
/// So may two members that differ, and so may a pattern of which a part is unknown.
fn odd_one_out(members: &[Member]) -> Option<Problem> {
    let serving = members.iter().filter(|member| !member.witness);
    let all: Vec<(&str, &str)> = serving
        .map(|member| Some((member.name.as_str(), member.haproxy_checksum()?)))
        .collect::<Option<_>>()?;
    let usual = all.iter().map(|(_, checksum)| *checksum).find(|usual| {
        let count = all.iter().filter(|(_, checksum)| checksum == usual).count();
        count >= 2 && count + 1 == all.len()
    })?;
    let (odd, _) = all.iter().find(|(_, checksum)| *checksum != usual)?;
    let others = NameList::of(all.iter().map(|(name, _)| name).filter(|name| *name != odd));
    let summary =
        format!("{odd} has another haproxy.cfg than {others}, so a move may change what clients get");
    let problem = Problem::new(ProblemKind::HaproxyCfgDiffers, summary)
        .of_members([odd])
        .with_remedy("give every member the current file: vipctl rollout haproxy FILE")
        .with_remark("the difference is expected during a rollout");
    Some(problem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::ProblemSeverity;
    use crate::proto::RolledOutFile;

    /// Each letter is a member's checksum. `w` is a witness, `?` does not know its files, and `o` has not reported.
    fn members(letters: &str) -> Vec<Member> {
        let member = |(index, letter): (usize, char)| Member {
            name: index.to_string(),
            reachable: true,
            witness: letter == 'w',
            haproxy_cfg: (!"wo".contains(letter)).then(|| HaproxyCfg {
                checksum: letter.to_string().replace('?', ""),
                ..HaproxyCfg::default()
            }),
            ..Member::default()
        };
        letters.chars().enumerate().map(member).collect()
    }

    #[test]
    fn only_a_single_differing_member_is_named() {
        for (letters, odd) in [("AAB", "2"), ("BAA", "0"), ("AABAA", "2"), ("AwBA", "2")] {
            let [problem] = &problems(&members(letters))[..] else { panic!("{letters}") };
            assert_eq!(
                (&problem.members[..], problem.severity()),
                (&[odd.to_owned()][..], ProblemSeverity::Warning)
            );
        }
        for letters in
            ["", "A", "AAA", "ABC", "AB", "ABw", "AABB", "AABC", "AAo", "AA?", "Aoo", "A??", "AAB?"]
        {
            assert_eq!(problems(&members(letters)), [], "{letters}");
        }
    }

    #[test]
    fn an_outdated_member_is_named_with_the_files_that_it_lacks() {
        let cure = |rollouts: [(u64, u64); 3]| {
            let mut members = members("AAB");
            for (member, (number, undone)) in members.iter_mut().zip(rollouts) {
                let files = [("office.lst", 7), ("haproxy.cfg", 6), ("shop.pem", 5)]
                    .map(|(name, changed_in)| RolledOutFile { name: name.to_owned(), changed_in });
                member.haproxy_cfg.as_mut().unwrap().rollout =
                    Some(HaproxyRollout { number, undone, files: files.into(), ..HaproxyRollout::default() });
            }
            let [problem] = &problems(&members)[..] else { panic!("not one problem") };
            assert_eq!(
                (problem.kind(), &problem.members[..]),
                (ProblemKind::HaproxyOutdated, &["2".to_owned()][..])
            );
            problem.remedy.clone()
        };
        assert_eq!(cure([(7, 0), (7, 0), (5, 0)]), "vipctl rollout haproxy haproxy.cfg --with office.lst");
        assert_eq!(cure([(7, 8), (7, 8), (8, 0)]), "vipctl rollout haproxy --undo");
    }

    #[test]
    fn unloaded_files_are_a_warning_while_the_member_reports() {
        let mut members = members("AAA");
        for cfg in members.iter_mut().filter_map(|member| member.haproxy_cfg.as_mut()) {
            (cfg.loaded, cfg.changed) = (Some(false), "/a.cfg".to_owned());
        }
        members[0].reachable = false;
        let [problem] = &problems(&members)[..] else { panic!("not one problem") };
        assert_eq!(problem.severity(), ProblemSeverity::Warning);
        assert_eq!(
            problem.statement(),
            "HAProxy on 1 and 2 does not run its files: /a.cfg has changed since its process started"
        );
    }
}
