//! Tells whether a member has missed a finished `vipctl rollout haproxy`.

/// In a rollout, this name stands for HAProxy's main file, whatever its name on the host.
pub const MAIN_FILE: &str = "haproxy.cfg";

/// How far a member has followed the rollouts of HAProxy's files, according to their record on its host.
///
/// A member has no position if another program has written those files since. It is then neither behind nor ahead.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RolloutPosition {
    /// The last finished rollout whose files the member has, with those of all earlier ones. The number is its time, and
    /// above that of every earlier one. 0 means none.
    pub number: u64,
    /// The number of a rollout that has been taken back since, or 0.
    pub undone: u64,
    /// The rollouts have brought more than `haproxy.cfg`.
    pub has_further_files: bool,
    /// If no rollout has reached the member: when its `haproxy.cfg` was written, in seconds since 1970, like `number`.
    pub written_at: u64,
    /// The checksum of its configuration, or empty if that is unknown.
    pub checksum: String,
}

impl RolloutPosition {
    /// Returns the newest position that has files which this one lacks. `all` are those of all members, this one included.
    pub fn behind<'a>(&self, all: impl Iterator<Item = &'a Self> + Clone) -> Option<&'a Self> {
        let is_undone = |one: &Self| one.number != 0 && all.clone().any(|other| other.undone == one.number);
        let newest = all.clone().filter(|other| !is_undone(other)).max_by_key(|other| other.number)?;
        let is_behind = is_undone(self) || newest.number > self.number.max(self.written_at);
        (is_behind && !self.has_same_files(newest)).then_some(newest)
    }

    /// A new host may have got the current `haproxy.cfg` from its image.
    fn has_same_files(&self, other: &Self) -> bool {
        !self.has_further_files
            && !other.has_further_files
            && !self.checksum.is_empty()
            && self.checksum == other.checksum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(number: u64, checksum: &str) -> RolloutPosition {
        RolloutPosition { number, checksum: checksum.to_owned(), ..RolloutPosition::default() }
    }

    fn outdated<const N: usize>(all: [RolloutPosition; N]) -> [bool; N] {
        all.each_ref().map(|one| one.behind(all.iter()).is_some())
    }

    #[test]
    fn only_the_record_makes_a_member_outdated() {
        assert_eq!(outdated([at(7, "new"), at(5, "old"), at(0, "")]), [false, true, true]);
        assert_eq!(outdated([at(0, "a"), at(0, "b"), at(0, "b")]), [false; 3]);
        assert_eq!(outdated([at(7, "a"), at(7, "b"), at(7, "b")]), [false; 3]);
    }

    #[test]
    fn an_equal_checksum_excuses_only_haproxy_cfg() {
        assert_eq!(outdated([at(7, "same"), at(0, "same")]), [false, false]);
        assert_eq!(outdated([at(7, ""), at(0, "")]), [false, true]);
        let with_list = RolloutPosition { has_further_files: true, ..at(7, "same") };
        assert_eq!(outdated([with_list, at(0, "same")]), [false, true]);
    }

    #[test]
    fn a_new_host_is_outdated_only_if_its_file_is_older_than_the_rollout() {
        let [older, newer] = [6, 8].map(|written_at| RolloutPosition { written_at, ..at(0, "other") });
        assert_eq!(outdated([at(7, "new"), older, newer]), [false, true, false]);
    }

    #[test]
    fn after_an_undo_the_member_that_has_kept_the_rollout_is_outdated() {
        let gone_back = RolloutPosition { undone: 7, ..at(5, "old") };
        assert_eq!(outdated([gone_back, at(7, "new"), at(5, "")]), [false, true, false]);
    }
}
