//! The revocation lists that a member has ever loaded. Revocations only add up (docs/internals/decisions/0034).
//!
//! A certificate is revoked if any list names it, and the key that has signed the certificate has signed that list too. The
//! member keeps whole lists, because only a signed list convinces another member. It drops a list once the others name all its
//! certificates.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use webpki::Cert;

use super::lists::{Ca, List, Signer, fingerprint};
use vipd_model::WallMs;

/// The size of the lists past which `status` warns. vipd locks its memory, and needs about three times this much for them.
/// Only a trusted CA or the operator can add a list, so vipd keeps further lists too.
pub const KEPT_MAX_MIB: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct Revocations {
    /// The CAs in `tls.ca`, and the intermediate ones in `tls.cert`.
    cas: Arc<[Ca]>,
    by_signer: BTreeMap<Signer, Series>,
}

impl Revocations {
    /// `in_file` has the lists in `tls.crl`.
    pub(super) fn new(cas: Vec<Ca>, in_file: Vec<Arc<List>>) -> Self {
        let mut by_signer: BTreeMap<Signer, Series> = BTreeMap::new();
        for list in in_file {
            let series = by_signer.entry(list.signer(&cas)).or_default();
            series.is_in_file = true;
            series.file_due = series.file_due.max(list.next_update);
            series.lists.push(list);
        }
        by_signer.values_mut().for_each(Series::prune);
        Self { cas: cas.into(), by_signer }
    }

    /// Adds `lists`, whoever has signed them. Returns true if one of them was news.
    pub(super) fn add(&mut self, lists: impl IntoIterator<Item = Arc<List>>) -> bool {
        let mut by_signer: BTreeMap<Signer, Vec<Arc<List>>> = BTreeMap::new();
        for list in lists {
            by_signer.entry(list.signer(&self.cas)).or_default().push(list);
        }
        let mut has_changed = false;
        for (signer, lists) in by_signer {
            has_changed |= self.by_signer.entry(signer).or_default().add(lists);
        }
        has_changed
    }

    pub(super) fn can_verify(&self, list: &List) -> bool {
        list.signer(&self.cas).is_verified()
    }

    /// Returns one of `lists` that names a certificate which is not revoked yet.
    pub(super) fn find_stricter<'a>(&self, lists: &'a [Arc<List>]) -> Option<&'a List> {
        if lists.is_empty() {
            return None;
        }
        let known: BTreeMap<&Signer, Counts<'_>> =
            self.by_signer.iter().map(|(signer, series)| (signer, Counts::of(&series.lists))).collect();
        let nothing = Counts::default();
        let stricter =
            lists.iter().find(|list| !known.get(&list.signer(&self.cas)).unwrap_or(&nothing).cover(list));
        stricter.map(Arc::as_ref)
    }

    /// Returns true if any list names `certificate`, whichever key has signed that list.
    pub(super) fn has_entry_for(&self, certificate: &Cert<'_>) -> bool {
        self.naming(certificate).next().is_some()
    }

    /// Returns true if a list revokes a certificate on `path`, whose signatures webpki has verified.
    pub(super) fn is_revoked(&self, path: &webpki::VerifiedPath<'_>) -> bool {
        let mut certificate: &Cert<'_> = path.end_entity();
        for issuer in path.intermediate_certificates() {
            if self.naming(certificate).any(|list| list.is_of_intermediate(issuer)) {
                return true;
            }
            certificate = issuer;
        }
        let root_key = webpki::spki_for_anchor(path.anchor());
        self.naming(certificate).any(|list| list.is_signed_by(&root_key))
    }

    fn naming(&self, certificate: &Cert<'_>) -> impl Iterator<Item = &Arc<List>> {
        self.all().filter(|list| list.names(certificate))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<List>> {
        self.by_signer.values().flat_map(|series| &series.lists)
    }

    pub(super) fn is_over_limit(&self) -> bool {
        self.all().map(|list| list.der.len()).sum::<usize>() > KEPT_MAX_MIB << 20
    }

    /// The lists of a CA that no TLS file mentions any more still apply here. But the member does not offer them to the others,
    /// because a new member could never verify them.
    fn current(&self) -> impl Iterator<Item = &Series> {
        let current =
            self.by_signer.iter().filter(|(signer, series)| signer.is_verified() || series.is_in_file);
        current.map(|(_, series)| series)
    }

    /// The lists for the other members, each CA's newest first.
    pub(super) fn offered(&self) -> impl Iterator<Item = &Arc<List>> {
        self.current().flat_map(|series| series.lists.iter().rev())
    }

    /// Identifies the offered lists. Empty if there are none.
    pub(super) fn digest(&self) -> String {
        if self.offered().next().is_none() {
            return String::new();
        }
        fingerprint(self.offered().map(|list| list.fingerprint.as_bytes()))
    }

    /// When the first CA should have issued its next list.
    pub(super) fn next_update(&self) -> Option<WallMs> {
        self.current().filter_map(Series::next_update).min()
    }
}

/// The lists that one key has signed.
#[derive(Clone, Default, Debug)]
struct Series {
    /// The oldest comes first.
    lists: Vec<Arc<List>>,
    /// Whether `tls.crl` has a list of this key, and when that list's successor is due. The list itself may have been dropped.
    is_in_file: bool,
    file_due: Option<WallMs>,
}

impl Series {
    /// Adds only the lists that are stricter or newer than the known ones. Otherwise two members that have the same
    /// revocations in different lists could exchange those for ever.
    fn add(&mut self, mut lists: Vec<Arc<List>>) -> bool {
        let known = Counts::of(&self.lists);
        let newest = self.newest();
        lists.retain(|list| {
            let previous = newest.get(list.version.id.as_str());
            !known.cover(list) || previous.is_none_or(|previous| list.age_order() > previous.age_order())
        });
        if lists.is_empty() {
            return false;
        }
        self.lists.append(&mut lists);
        self.prune();
        true
    }

    /// Drops each list whose certificates the remaining ones name too. The newest list stays, because it tells when the next one
    /// is due.
    fn prune(&mut self) {
        self.lists.sort_by(|a, b| (a.age_order(), &a.fingerprint).cmp(&(b.age_order(), &b.fingerprint)));
        self.lists.dedup_by(|a, b| a.der == b.der);
        let mut counts = Counts::of(&self.lists);
        let newest = self.newest();
        let mut kept = Vec::new();
        for list in &self.lists {
            let is_newest =
                newest.get(list.version.id.as_str()).is_some_and(|newest| Arc::ptr_eq(newest, list));
            if is_newest || counts.need(list) {
                kept.push(Arc::clone(list));
            } else {
                counts.remove(list);
            }
        }
        self.lists = kept;
    }

    fn next_update(&self) -> Option<WallMs> {
        self.lists.iter().filter_map(|list| list.next_update).chain(self.file_due).max()
    }

    /// The newest list for each CA and distribution point.
    fn newest(&self) -> BTreeMap<&str, &Arc<List>> {
        self.lists.iter().map(|list| (list.version.id.as_str(), list)).collect()
    }
}

/// How many lists name each serial number.
#[derive(Default)]
struct Counts<'a>(HashMap<&'a [u8], usize>);

impl<'a> Counts<'a> {
    fn of(lists: &'a [Arc<List>]) -> Self {
        let mut counts = Self::default();
        for serial in lists.iter().flat_map(|list| list.serials()) {
            *counts.0.entry(serial).or_default() += 1;
        }
        counts
    }

    fn cover(&self, list: &List) -> bool {
        list.serials().all(|serial| self.0.contains_key(serial))
    }

    /// Returns true if `list`, which is one of the counted lists, is the only one to name some serial number.
    fn need(&self, list: &List) -> bool {
        list.serials().any(|serial| self.0.get(serial) == Some(&1))
    }

    fn remove(&mut self, list: &'a List) {
        for serial in list.serials() {
            self.0.entry(serial).and_modify(|count| *count -= 1);
        }
    }
}
