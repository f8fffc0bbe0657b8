//! What a leader does: it claims the VIP, owns it, and hands it over. `claiming`, `owning` and `handover` are the stages of
//! those names. The other modules speed up or delay an election, or propose entries to the ledger.

pub(super) mod assigning;
pub(super) mod claiming;
pub(super) mod elections;
pub(super) mod handover;
pub(super) mod leader_died;
pub(super) mod move_times;
pub(super) mod owning;
pub(super) mod proposal;
pub(super) mod restart;
pub(super) mod silence;
pub(super) mod stop;
