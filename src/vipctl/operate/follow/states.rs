//! Derives keepalived's states from a member's status, and reconstructs the state changes in order.

/// keepalived's states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "UPPERCASE", const_into_str)]
pub(super) enum VrrpState {
    /// The member owns the VIP.
    Master,
    /// The member does not own the VIP, but is eligible to.
    Backup,
    /// The member cannot own the VIP, or does not respond.
    Fault,
}

/// The state of a member at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct VrrpObservation {
    pub state: VrrpState,
    /// The epoch of the newest claim that the member knows.
    pub epoch: u64,
    /// Whether the member votes, has a quorum and has caught up with the leader's log. If false, `epoch` may be stale
    /// or unset.
    pub is_current: bool,
    /// Whether the VIP is configured on the member's host.
    pub has_vip: bool,
}

/// A past move. `is_to_member` is true if the VIP moved to the member that `vipctl follow` is polling.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PastMove {
    pub epoch: u64,
    pub is_to_member: bool,
}

/// Tracks the last reported state, in order to detect changes.
#[derive(Default, Debug)]
pub(super) struct VrrpStateTracker {
    last_reported: Option<VrrpObservation>,
    /// Whether the epoch in `last_reported` is a valid baseline for detecting missed moves. It is valid if every move up
    /// to that epoch has been reported or predates this process. On a new host the flag starts as false. That host's log
    /// later fills with old moves that involve its member name. Those moves must not be reported as missed.
    has_base: bool,
}

impl VrrpStateTracker {
    /// Returns true if there may be moves that were not reported.
    pub(super) fn lacks_moves(&self, now: VrrpObservation) -> bool {
        self.base().is_some_and(|epoch| epoch < now.epoch)
    }

    /// Returns true if the last reported epoch is newer than `now.epoch`. This happens when a member has restarted and
    /// has not read its log yet.
    pub(super) fn are_newer(&self, now: VrrpObservation) -> bool {
        self.last_reported.is_some_and(|reported| reported.epoch > now.epoch)
    }

    /// The base epoch: moves after it have not been reported yet.
    fn base(&self) -> Option<u64> {
        if self.has_base { self.last_reported.map(|reported| reported.epoch) } else { None }
    }

    /// Returns the states that the member has entered since the last report, oldest first. On the first call, or
    /// without a base epoch, only the current state is considered. `moves` are the cluster's past moves, in any order.
    pub(super) fn changes(&mut self, now: VrrpObservation, moves: &[PastMove]) -> Vec<VrrpState> {
        let base = self.base().filter(|epoch| *epoch <= now.epoch);
        self.has_base = base.is_some() || (now.is_current && now.epoch > 0);
        // Distrust MASTER from a member that has not caught up. Its log may be stale after a restart, and another
        // member may have taken over.
        let is_doubtful = now.state == VrrpState::Master && !now.is_current;
        let Some(reported) = self.last_reported else {
            let state = if is_doubtful && !now.has_vip { VrrpState::Backup } else { now.state };
            self.last_reported = Some(VrrpObservation { state, ..now });
            return vec![state];
        };
        let is_new = |m: &&PastMove| base.is_some_and(|epoch| epoch < m.epoch && m.epoch <= now.epoch);
        let mut missed: Vec<_> = moves.iter().filter(is_new).collect();
        missed.sort_by_key(|m| m.epoch);
        let mut changes = Vec::new();
        let mut last = reported.state;
        for passed in missed {
            let next = match (passed.is_to_member, last) {
                (true, _) => VrrpState::Master,
                (false, VrrpState::Master) => VrrpState::Backup,
                // The VIP moved between two other members.
                (false, unchanged) => unchanged,
            };
            if next != last {
                changes.push(next);
                last = next;
            }
        }
        let state = if is_doubtful { last } else { now.state };
        if last != state {
            // If the member lost the VIP and is now faulty, report only FAULT instead of BACKUP followed by FAULT. The
            // fault is assumed to have caused the move.
            changes.pop_if(|lost| *lost == VrrpState::Backup && state == VrrpState::Fault);
            changes.push(state);
        }
        self.last_reported = Some(VrrpObservation { state, ..now });
        changes
    }

    /// Records that the member is unresponsive. Returns FAULT, or `None` if the state was already FAULT.
    pub(super) fn silent(&mut self) -> Option<VrrpState> {
        let epoch = self.last_reported.map_or(0, |reported| reported.epoch);
        let now = VrrpObservation { state: VrrpState::Fault, epoch, is_current: false, has_vip: false };
        let reported = self.last_reported.replace(now);
        (reported.map(|reported| reported.state) != Some(VrrpState::Fault)).then_some(VrrpState::Fault)
    }
}

#[cfg(test)]
mod tests {
    use super::VrrpState::{Backup, Fault, Master};
    use super::*;

    fn current(state: VrrpState, epoch: u64) -> VrrpObservation {
        VrrpObservation { state, epoch, is_current: true, has_vip: state == Master }
    }

    /// Returns the observation of a member that does not vote, has no quorum, or lacks log entries.
    fn behind(state: VrrpState, epoch: u64) -> VrrpObservation {
        VrrpObservation { is_current: false, ..current(state, epoch) }
    }

    /// Builds moves from pairs of an epoch and whether the VIP moved to the observed member.
    fn moves(all: &[(u64, bool)]) -> Vec<PastMove> {
        all.iter().map(|(epoch, to_it)| PastMove { epoch: *epoch, is_to_member: *to_it }).collect()
    }

    fn started_with(told: VrrpObservation) -> VrrpStateTracker {
        let mut states = VrrpStateTracker::default();
        assert_eq!(
            states.changes(told, &moves(&[(1, true), (2, false)])),
            [told.state],
            "the first report ignores past moves"
        );
        states
    }

    #[test]
    fn only_changes_follow_the_first_state() {
        let mut states = started_with(current(Backup, 5));
        assert!(states.changes(current(Backup, 5), &[]).is_empty());
        assert!(!states.lacks_moves(current(Master, 5)) && states.lacks_moves(current(Master, 6)));
        assert!(!states.are_newer(current(Master, 5)) && states.are_newer(current(Backup, 4)));
        assert_eq!(states.changes(current(Master, 6), &moves(&[(6, true), (5, false)])), [Master]);
        assert_eq!(
            states.changes(current(Fault, 7), &moves(&[(7, false), (6, true)])),
            [Fault],
            "one change"
        );
        assert_eq!(states.changes(current(Backup, 7), &[]), [Backup]);
    }

    #[test]
    fn changes_between_polls_are_reported() {
        let to_and_fro = moves(&[(9, true), (8, false), (7, true), (6, false), (5, true)]);
        assert_eq!(
            started_with(current(Master, 5)).changes(current(Master, 9), &to_and_fro),
            [Backup, Master, Backup, Master]
        );
        assert_eq!(started_with(current(Fault, 6)).changes(current(Fault, 8), &to_and_fro), [Master, Fault]);
        // The VIP moves among the other members.
        let elsewhere = moves(&[(6, false), (7, false)]);
        assert!(started_with(current(Backup, 5)).changes(current(Backup, 7), &elsewhere).is_empty());
        assert!(started_with(current(Fault, 5)).changes(current(Fault, 7), &elsewhere).is_empty());
        // A move that is newer than the state is reported with the next state.
        let mut states = started_with(current(Backup, 5));
        assert!(states.changes(current(Backup, 5), &moves(&[(6, true)])).is_empty());
        assert_eq!(states.changes(current(Master, 6), &moves(&[(6, true)])), [Master]);
    }

    /// The moves that happened during the silence are reported when the member responds again.
    #[test]
    fn silence_is_reported_once() {
        let mut states = started_with(current(Master, 5));
        assert_eq!((states.silent(), states.silent()), (Some(Fault), None));
        let meanwhile = moves(&[(6, false), (7, true), (8, false)]);
        assert_eq!(states.changes(current(Backup, 8), &meanwhile), [Master, Backup]);
        // The member has never answered.
        assert_eq!(VrrpStateTracker::default().silent(), Some(Fault));
        // The member has joined another cluster, whose epochs are lower.
        assert_eq!(
            started_with(current(Backup, 500)).changes(current(Master, 1), &moves(&[(1, true)])),
            [Master]
        );
    }

    #[test]
    fn a_new_host_ignores_earlier_moves() {
        let past = moves(&[(5, true), (7, false)]);
        // The host has just booted, or is new and reuses an old name. It starts with an empty log, and then receives
        // the whole log at once.
        assert_eq!(started_with(current(Backup, 0)).changes(current(Backup, 9), &past), []);
        // The host receives the log in parts.
        let mut states = started_with(behind(Backup, 0));
        assert_eq!(states.changes(behind(Backup, 4), &[]), []);
        assert!(!states.lacks_moves(current(Backup, 9)));
        assert_eq!(states.changes(current(Backup, 9), &past), []);
        // The host has caught up, so every later move is reported.
        assert_eq!(states.changes(behind(Backup, 12), &moves(&[(11, true), (12, false)])), [Master, Backup]);
        // vipd is down for a long time, and restarts without its log.
        assert_eq!(states.silent(), Some(Fault));
        assert_eq!(states.changes(behind(Backup, 0), &[]), [Backup]);
        assert_eq!(
            states.changes(current(Master, 13), &moves(&[(11, true), (12, false), (13, true)])),
            [Master]
        );
    }
    #[test]
    fn master_is_doubted_without_a_quorum() {
        // After a reboot, the member's log still names it as the owner, but the host lacks the VIP.
        let mut states = VrrpStateTracker::default();
        assert_eq!(states.changes(VrrpObservation { has_vip: false, ..behind(Master, 5) }, &[]), [Backup]);
        assert_eq!(states.changes(current(Backup, 6), &moves(&[(5, true), (6, false)])), []);
        // The member is partitioned from the others, and keeps the VIP.
        let mut states = VrrpStateTracker::default();
        assert_eq!(states.changes(behind(Master, 5), &[]), [Master]);
        assert_eq!(states.changes(behind(Master, 5), &[]), []);
        // vipd is down for a long time, and another member takes over meanwhile.
        assert_eq!(states.silent(), Some(Fault));
        assert_eq!(states.changes(behind(Master, 5), &[]), []);
        assert_eq!(states.changes(current(Backup, 6), &moves(&[(6, false)])), [Backup]);
    }
}
