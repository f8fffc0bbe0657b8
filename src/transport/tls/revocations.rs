//! The revocation lists that a member has ever loaded. Revocations only add up (docs/internals/decisions/0034).
//!
//! A certificate is revoked if a list names it, unless that list comes from another key than the certificate's issuer. The
//! member keeps whole lists, because only a signed list convinces another member. It drops a list once the others name all its
//! certificates.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use rustls::pki_types::CertificateRevocationListDer;
use webpki::Cert;

use super::lists::{CrlError, CrlIssuerCa, CrlSigner, ParsedCrl, fingerprint};
use vipd_model::WallMs;

/// The size of the lists up to which vipd is known to work. Only a trusted CA or the operator can add a list, so vipd keeps
/// further lists too.
pub const KEPT_MAX_MIB: usize = 64;

/// The size of the lists past which `status` warns. That leaves time to replace the CA.
pub const KEPT_WARNING_MIB: usize = KEPT_MAX_MIB / 2;

#[derive(Clone, Debug)]
pub(super) struct CrlStore {
    /// The CAs in `tls.ca`, and the intermediate ones in `tls.cert`.
    cas: Arc<[CrlIssuerCa]>,
    by_signer: BTreeMap<CrlSigner, SignerCrls>,
    /// The [`Self::digest`] of a member that has nothing but this `tls.crl`.
    pub(super) file_digest: String,
    /// The warnings about the lists in `tls.crl`.
    pub(super) doubts: Vec<String>,
}

impl CrlStore {
    /// `in_file` has the lists in `tls.crl`.
    pub(super) fn new(cas: Vec<CrlIssuerCa>, in_file: Vec<Arc<ParsedCrl>>) -> Self {
        let mut doubts: Vec<String> = in_file.iter().filter_map(|list| list.doubt(&cas)).collect();
        doubts.dedup();
        let mut by_signer: BTreeMap<CrlSigner, SignerCrls> = BTreeMap::new();
        for list in in_file {
            let series = by_signer.entry(list.signer(&cas)).or_default();
            series.is_in_file = true;
            series.file_due = series.file_due.max(list.next_update);
            series.lists.push(list);
        }
        by_signer.values_mut().for_each(SignerCrls::put_in_order);
        let mut revocations = Self { cas: cas.into(), by_signer, file_digest: String::new(), doubts };
        revocations.prune();
        revocations.file_digest = revocations.digest();
        revocations
    }

    /// Adds `lists`, whoever has signed them. Returns true if one of them was news. They apply at once, and [`Self::prune`] can wait
    /// until more have arrived.
    pub(super) fn add(&mut self, lists: impl IntoIterator<Item = Arc<ParsedCrl>>) -> bool {
        let mut by_signer: BTreeMap<CrlSigner, Vec<Arc<ParsedCrl>>> = BTreeMap::new();
        for list in lists {
            by_signer.entry(list.signer(&self.cas)).or_default().push(list);
        }
        let mut has_changed = false;
        for (signer, lists) in by_signer {
            has_changed |= self.by_signer.entry(signer).or_default().add(lists);
        }
        has_changed
    }

    /// Drops the lists that have become needless. This visits every entry of each CA that has a new list.
    pub(super) fn prune(&mut self) {
        self.by_signer.values_mut().filter(|series| series.needs_pruning).for_each(SignerCrls::prune);
    }

    pub(super) fn needs_pruning(&self) -> bool {
        self.by_signer.values().any(|series| series.needs_pruning)
    }

    /// Parses a list, unless the member has it already.
    pub(super) fn parse(
        &self,
        der: CertificateRevocationListDer<'static>,
    ) -> Result<Arc<ParsedCrl>, CrlError> {
        match self.all().find(|list| list.der == der) {
            Some(known) => Ok(Arc::clone(known)),
            None => ParsedCrl::parse(der).map(Arc::new),
        }
    }

    pub(super) fn can_verify(&self, list: &ParsedCrl) -> bool {
        list.signer(&self.cas).is_verified()
    }

    pub(super) fn has_false_signature(&self, list: &ParsedCrl) -> bool {
        list.has_false_signature(&self.cas)
    }

    /// Returns true if `list` names a certificate that is not revoked yet.
    pub(super) fn is_stricter(&self, list: &ParsedCrl) -> bool {
        match self.by_signer.get(&list.signer(&self.cas)) {
            Some(series) => !series.covers(list),
            None => list.serials().next().is_some(),
        }
    }

    /// Returns true if any list names `certificate`, whichever key has signed that list.
    pub(super) fn has_entry_for(&self, certificate: &Cert<'_>) -> bool {
        self.all().any(|list| list.names(certificate))
    }

    /// Returns true if a list revokes a certificate on `path`, whose signatures webpki has verified.
    pub(super) fn is_revoked(&self, path: &webpki::VerifiedPath<'_>) -> bool {
        let mut certificate: &Cert<'_> = path.end_entity();
        for issuer in path.intermediate_certificates() {
            if self.revokes(certificate, &CrlIssuerCa::of_intermediate(issuer)) {
                return true;
            }
            certificate = issuer;
        }
        self.revokes(certificate, &CrlIssuerCa::of_anchor(path.anchor(), &self.cas))
    }

    fn revokes(&self, certificate: &Cert<'_>, issuer: &CrlIssuerCa) -> bool {
        self.by_signer.iter().any(|(signer, series)| {
            let mut naming = series.lists.iter().filter(|list| list.names(certificate));
            naming.any(|list| applies_to(certificate, issuer, list, signer, series))
        })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<ParsedCrl>> {
        self.by_signer.values().flat_map(|series| &series.lists)
    }

    pub(super) fn is_near_limit(&self) -> bool {
        self.all().map(|list| list.der.len()).sum::<usize>() > KEPT_WARNING_MIB << 20
    }

    /// The lists of a CA that no TLS file mentions any more still apply here. But the member does not offer them to the others,
    /// because a new member could never verify them.
    fn current(&self) -> impl Iterator<Item = &SignerCrls> {
        let current =
            self.by_signer.iter().filter(|(signer, series)| signer.is_verified() || series.is_in_file);
        current.map(|(_, series)| series)
    }

    /// The lists for the other members, each CA's newest first.
    pub(super) fn offered(&self) -> impl Iterator<Item = &Arc<ParsedCrl>> {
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
        self.current().filter_map(SignerCrls::next_update).min()
    }
}

/// Returns true if `list`, which has the name of `issuer`, applies to that CA's `certificate`.
///
/// A list applies unless something shows that it is another key's. Only the operator can add a list that the member cannot
/// verify, so trusting it lets nobody else revoke anything.
fn applies_to(
    certificate: &Cert<'_>,
    issuer: &CrlIssuerCa,
    list: &ParsedCrl,
    signer: &CrlSigner,
    series: &SignerCrls,
) -> bool {
    if list.is_signed_by(&issuer.key) {
        return true;
    }
    if signer.is_verified() {
        return false;
    }
    if let Some(names_key) = list.names_key_of(issuer) {
        return names_key;
    }
    // A CA that is replaced under its old name often begins with the same serial numbers again.
    if list.is_older_than(certificate) {
        return false;
    }
    // With a supported algorithm, the list is either damaged or another key's. It applies only while the operator asks for it,
    // because a former CA of the same name may have used the same serial numbers.
    !list.has_supported_algorithm || series.is_in_file
}

/// The lists that one key has signed.
#[derive(Clone, Default, Debug)]
struct SignerCrls {
    /// The oldest comes first.
    lists: Vec<Arc<ParsedCrl>>,
    /// Whether `tls.crl` has a list of this key, and when that list's successor is due. The list itself may have been dropped.
    is_in_file: bool,
    file_due: Option<WallMs>,
    needs_pruning: bool,
}

impl SignerCrls {
    /// Adds only the lists that are stricter or newer than the known ones. Otherwise two members that have the same
    /// revocations in different lists could exchange those for ever.
    fn add(&mut self, mut lists: Vec<Arc<ParsedCrl>>) -> bool {
        let newest = self.newest();
        lists.retain(|list| {
            let previous = newest.get(list.version.id.as_str());
            previous.is_none_or(|previous| list.age_order() > previous.age_order()) || !self.covers(list)
        });
        if lists.is_empty() {
            return false;
        }
        self.lists.append(&mut lists);
        self.put_in_order();
        true
    }

    /// Has to follow each addition of lists.
    fn put_in_order(&mut self) {
        self.lists.sort_by(|a, b| (a.age_order(), &a.fingerprint).cmp(&(b.age_order(), &b.fingerprint)));
        self.lists.dedup_by(|a, b| a.der == b.der);
        self.needs_pruning = true;
    }

    /// Returns true if these lists name every serial number on `list`.
    fn covers(&self, list: &ParsedCrl) -> bool {
        self.lists.iter().any(|own| own.der == list.der)
            || list.serials().all(|serial| self.lists.iter().rev().any(|own| own.has_serial(serial)))
    }

    /// Drops each list whose certificates the remaining ones name too. The newest list stays, because it tells when the next one
    /// is due.
    fn prune(&mut self) {
        let (mut counts, serials_by_list) = RevokedSerialCounts::of(&self.lists);
        let newest = self.newest();
        let mut kept = Vec::new();
        for (list, serials) in self.lists.iter().zip(serials_by_list) {
            let is_newest =
                newest.get(list.version.id.as_str()).is_some_and(|newest| Arc::ptr_eq(newest, list));
            if is_newest || counts.has_unique(&serials) {
                kept.push(Arc::clone(list));
            } else {
                counts.remove(&serials);
            }
        }
        self.lists = kept;
        self.needs_pruning = false;
    }

    fn next_update(&self) -> Option<WallMs> {
        self.lists.iter().filter_map(|list| list.next_update).chain(self.file_due).max()
    }

    /// The newest list for each CA and distribution point.
    fn newest(&self) -> BTreeMap<&str, &Arc<ParsedCrl>> {
        self.lists.iter().map(|list| (list.version.id.as_str(), list)).collect()
    }
}

/// The position of a serial number in [`RevokedSerialCounts`].
type RevokedSerialIndex = usize;

/// How many lists name each serial number.
struct RevokedSerialCounts(Vec<u32>);

impl RevokedSerialCounts {
    /// Also returns the serial numbers of each list. The lists are sorted, so they are merged. A hash table would take more
    /// memory than the lists themselves.
    fn of(lists: &[Arc<ParsedCrl>]) -> (Self, Vec<Vec<RevokedSerialIndex>>) {
        let mut cursors: Vec<_> = lists.iter().map(|list| (list.serials(), Vec::new())).collect();
        let mut lowest = BinaryHeap::new();
        for (place, (unread, _)) in cursors.iter_mut().enumerate() {
            lowest.extend(unread.next().map(|serial| Reverse((serial, place))));
        }
        let mut counts = Vec::new();
        let mut previous = None;
        while let Some(Reverse((serial, place))) = lowest.pop() {
            match counts.last_mut() {
                Some(count) if previous == Some(serial) => *count += 1,
                _ => counts.push(1),
            }
            previous = Some(serial);
            if let Some((unread, indexes)) = cursors.get_mut(place) {
                indexes.push(counts.len() - 1);
                lowest.extend(unread.next().map(|serial| Reverse((serial, place))));
            }
        }
        (Self(counts), cursors.into_iter().map(|(_, indexes)| indexes).collect())
    }

    /// Returns true if only one list names one of `serials`.
    fn has_unique(&self, serials: &[RevokedSerialIndex]) -> bool {
        serials.iter().any(|index| self.0.get(*index) == Some(&1))
    }

    fn remove(&mut self, serials: &[RevokedSerialIndex]) {
        for index in serials {
            if let Some(count) = self.0.get_mut(*index) {
                *count -= 1;
            }
        }
    }
}
