//! Tracks the members that have lost their data, from their requests to join.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use vipd_model::{MEMBERS_MAX, Name, Time};

/// A member asks once a second, and each request may take three.
const REQUEST_MEMORY: Duration = Duration::from_secs(8);

/// What has happened to a member's data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataLoss {
    Emptied,
    /// It is an older copy (`reverted.rs`).
    Restored,
}

#[derive(Default)]
pub(super) struct LostData(Mutex<BTreeMap<Name, (DataLoss, Time)>>);

impl LostData {
    pub(super) fn note(&self, member: Name, loss: DataLoss, now: Time) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (_, at)| now.since(*at) < REQUEST_MEMORY);
        if all.len() < MEMBERS_MAX || all.contains_key(&member) {
            all.insert(member, (loss, now));
        }
    }

    pub(super) fn recent(&self, now: Time) -> BTreeMap<Name, DataLoss> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = all.iter().filter(|(_, (_, at))| now.since(*at) < REQUEST_MEMORY);
        recent.map(|(name, (loss, _))| (name.clone(), *loss)).collect()
    }
}
