//! What this member knows of the other members, from their reports, their acknowledgements and its own probes.

pub(super) mod contacts;
pub(super) mod presence;
pub(super) mod stalls;
