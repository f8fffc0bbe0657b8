//! Errors from opening the store or saving to it.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::codec::RaftCodecError;
use vipd_model::ClusterId;

/// An error from the store. Each message explains what is wrong, where, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The data directory is not writable (FAULTS 16).
    #[error("the data directory {} cannot be written: {source}; it must be a directory that vipd may create files in", path.display())]
    Unwritable { path: PathBuf, source: io::Error },
    /// Another vipd has locked the data directory (FAULTS 8).
    #[error("the data directory {} is in use by {holder}; stop that one, or give this one a directory of its own", path.display())]
    Locked { path: PathBuf, holder: String },
    /// The data has a newer format than this vipd can read (FAULTS 20).
    #[error("the data in {} has format {found}, this vipd knows up to {known}; start the vipd that wrote it, or a later one", path.display())]
    NewerFormat { path: PathBuf, found: u32, known: u32 },
    /// The data belongs to another cluster or member (FAULTS 18).
    #[error("the data in {} belongs to {what} \"{found}\", the configuration says \"{expected}\"; correct data_dir or {what}", path.display())]
    IdentityMismatch { path: PathBuf, what: &'static str, found: String, expected: String },
    /// The store has a log but no vote (FAULTS 15).
    #[error("the data in {} holds a log but no vote, so this member could vote twice; {}", path.display(), RejoinAdvice(path))]
    VoteMissing { path: PathBuf },
    /// The data is corrupt or incomplete (FAULTS 14).
    #[error("the data in {} is damaged: {damage}; {}", path.display(), RejoinAdvice(path))]
    Damaged {
        path: PathBuf,
        #[source]
        damage: StoreDamage,
    },
    /// The cluster id cannot be changed, because the log already holds entries from the cluster `other`.
    #[error("this data directory belongs to another cluster (id {:.8})", other.to_string())]
    OtherCluster { other: ClusterId },
    /// The appended entry does not directly follow the last entry in the log. openraft never sends such an entry.
    #[error("entry {found} does not follow {last:?}")]
    LogGap { found: u64, last: Option<u64> },
    #[error("{what} has {found} bytes, more than {max}")]
    TooLarge { what: &'static str, found: usize, max: usize },
    #[error(transparent)]
    Codec(#[from] RaftCodecError),
    #[error("a snapshot cannot be written: {0}")]
    Ledger(#[source] serde_json::Error),
    #[error("sled: {0}")]
    Sled(#[from] sled::Error),
    #[error("cannot save: {0}")]
    Disk(#[source] io::Error),
    #[error("a save has not ended within {} s: the disk hangs", .0.as_secs())]
    Hung(Duration),
    #[error("no random numbers: {0}")]
    Random(#[source] getrandom::Error),
    #[error("no thread to save with: {0}")]
    Thread(#[source] io::Error),
    /// An earlier save has failed, so the store refuses all further writes.
    #[error("nothing is saved any more: {first}")]
    Failed { first: String },
}

impl StoreError {
    /// Returns true if the error was caused by a full disk. A full disk is temporary, so it is no reason to abandon the
    /// directory.
    pub fn is_disk_full(&self) -> bool {
        let source = match self {
            Self::Unwritable { source, .. } | Self::Disk(source) => source,
            Self::Sled(sled::Error::Io(source)) => source,
            Self::Damaged { damage: StoreDamage::Database(sled::Error::Io(source)), .. } => source,
            _ => return false,
        };
        matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// Builds the error that [`open`](super::RaftStore::open) returns if sled panics while reading `path`. The panic
    /// can be caught only in a build that unwinds.
    pub fn unreadable(path: &Path, panic: String) -> Self {
        Self::damaged(path)(StoreDamage::Unreadable(panic))
    }

    pub(super) fn unwritable(path: &Path) -> impl FnOnce(io::Error) -> Self {
        |source| Self::Unwritable { path: path.to_owned(), source }
    }

    pub(super) fn damaged(path: &Path) -> impl FnOnce(StoreDamage) -> Self {
        |damage| Self::Damaged { path: path.to_owned(), damage }
    }
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> Self {
        io::Error::other(error)
    }
}

/// The part of the stored data that is missing or inconsistent.
#[derive(Debug, thiserror::Error)]
pub enum StoreDamage {
    #[error("db/: {0}")]
    Database(#[source] sled::Error),
    #[error("db/: reading it fails: {0}")]
    Unreadable(String),
    #[error("mark: it is missing or cannot be read")]
    Mark,
    #[error("mark: it was written beside the data of another incarnation")]
    MarkOfAnother,
    #[error("db/: change {saved} was saved, {found} is the last one there")]
    SavedChangesLost { saved: u64, found: u64 },
    #[error("db/, meta: the head cannot be read")]
    Head,
    #[error("db/, log: entry {index} cannot be read")]
    Record { index: u64 },
    #[error("db/, log: entry {index} is missing")]
    MissingEntry { index: u64 },
    #[error("db/, log: entry {index} does not follow the one before it")]
    BrokenChecksumChain { index: u64 },
    #[error("db/, log: it ends at {found:?}, not at {expected:?}")]
    WrongLogEnd { found: Option<u64>, expected: Option<u64> },
    #[error("db/, blobs: the snapshot cannot be read")]
    Snapshot,
    #[error("db/, blobs: the formation's record cannot be read")]
    FoundingRecord,
}

/// Formats the instructions for rejoining the cluster when the data directory is unusable.
struct RejoinAdvice<'a>(&'a Path);

impl std::fmt::Display for RejoinAdvice<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Print the resolved path. With the packaged systemd unit the data directory is a symbolic link, and an
        // operator who moved only the link would leave the unusable data in place.
        let dir = std::fs::canonicalize(self.0).unwrap_or_else(|_| self.0.to_owned());
        write!(
            f,
            "to rejoin, move {} aside and start with an empty directory. Do that only while the others have a majority (vipctl \
             status there): they bring this member up to date",
            dir.display()
        )
    }
}
