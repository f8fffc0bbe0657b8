//! The revocation lists that members hand to each other. `node/revocations.rs` does the calls.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::TlsCredentials;
use crate::tls::lists::{CrlError, ParsedCrl};
use crate::tls::material::FILE_MAX;
use crate::tls::revocations::CrlStore;
use vipd_api::proto::{self, RevocationList, RevocationListRequest};
use vipd_model::Name;

/// How many of its own former digests a member remembers. A member that lags further behind costs one needless fetch.
const FORMER_DIGESTS_MAX: usize = 64;

/// The lists that this member announces and hands out.
///
/// They stay the same while this member fetches a series of new lists. Otherwise each step would look like news to the members
/// that have everything, and take them out of service.
#[derive(Debug)]
pub(super) struct OwnCrlOffer {
    digest: String,
    lists: Vec<Arc<ParsedCrl>>,
    file_digest: String,
    /// The newest comes first.
    former_digests: VecDeque<String>,
}

impl OwnCrlOffer {
    pub(super) fn new(revocations: &CrlStore) -> Self {
        Self {
            digest: revocations.digest(),
            lists: revocations.offered().cloned().collect(),
            file_digest: revocations.file_digest.clone(),
            former_digests: VecDeque::new(),
        }
    }

    /// Returns the former lists, because freeing them takes too long for a caller that holds a lock.
    pub(super) fn advance(&mut self, next: Self) -> Vec<Arc<ParsedCrl>> {
        let before = std::mem::replace(self, next);
        self.former_digests = before.former_digests;
        if before.digest != self.digest {
            self.former_digests.push_front(before.digest);
            self.former_digests.truncate(FORMER_DIGESTS_MAX);
        }
        before.lists
    }

    /// Returns true if `offer` is known to revoke nothing new. Revocations only add up, so that also holds for the lists that
    /// this member had earlier.
    fn covers(&self, PeerCrlOffer(digest): &PeerCrlOffer) -> bool {
        *digest == self.digest || *digest == self.file_digest || self.former_digests.contains(digest)
    }
}

/// The lists that another member has announced in its report, by their digest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerCrlOffer(String);

impl PeerCrlOffer {
    /// Returns `None` if the member has no lists.
    fn in_report(report: &proto::Member) -> Option<Self> {
        (!report.revocation_digest.is_empty()).then(|| Self(report.revocation_digest.clone()))
    }
}

/// How far this member has come with an offer.
#[derive(Clone, Debug)]
struct CrlFetchProgress {
    offer: PeerCrlOffer,
    /// The position of the next list to ask for. `None` after the last one.
    next: Option<u32>,
    /// The issuer of a list that revokes more than this member knows, and whose signature it cannot verify.
    unverified: Option<String>,
}

/// The progress with each member's latest offer. It is recorded per member, so that one member's false list does not hide the
/// real one.
#[derive(Default, Debug)]
pub(super) struct CrlFetchTracker(BTreeMap<Name, CrlFetchProgress>);

impl CrlFetchTracker {
    fn progress(&self, member: &Name, offer: &PeerCrlOffer) -> CrlFetchProgress {
        match self.0.get(member) {
            Some(known) if known.offer == *offer => known.clone(),
            _ => CrlFetchProgress { offer: offer.clone(), next: Some(0), unverified: None },
        }
    }

    /// A new CA or a new `tls.crl` may settle a list that could not be verified, so it is fetched again.
    pub(super) fn on_reload(&mut self) {
        self.0.retain(|_, progress| progress.unverified.is_none());
    }
}

/// What a member has done with the lists in one response.
#[derive(PartialEq, Debug)]
pub struct CrlFetchOutcome {
    pub has_news: bool,
    /// Why one of the lists was left out.
    pub refused: Option<CrlError>,
}

/// Offering lists.
impl TlsCredentials {
    /// Identifies the CAs in `tls.ca`.
    pub fn trusted_cas(&self) -> String {
        self.active().material.trusted_cas.clone()
    }

    /// Identifies all lists that this member offers. Empty if there are none.
    pub fn lists_digest(&self) -> String {
        self.offered.lock().digest.clone()
    }

    pub fn answer(&self, request: &RevocationListRequest) -> RevocationList {
        let offered = self.offered.lock();
        let mut answer = RevocationList::default();
        let mut bytes = 0;
        for list in offered.lists.iter().skip(request.first as usize) {
            bytes += list.der.len() as u64;
            if bytes > FILE_MAX {
                answer.has_more = true;
                break;
            }
            answer.page.push(list.der.to_vec());
        }
        answer
    }
}

/// Taking lists.
impl TlsCredentials {
    /// Returns the offer in the `report` of `member`, unless this member has fetched all of it.
    pub fn open_offer(&self, member: &Name, report: &proto::Member) -> Option<PeerCrlOffer> {
        PeerCrlOffer::in_report(report).filter(|offer| self.next_request(member, offer).is_some())
    }

    /// Returns `None` if nothing of `offer` is left to fetch.
    pub fn next_request(&self, member: &Name, offer: &PeerCrlOffer) -> Option<RevocationListRequest> {
        if self.offered.lock().covers(offer) {
            return None;
        }
        let first = self.fetched.lock().progress(member, offer).next?;
        Some(RevocationListRequest { first })
    }

    /// Adds the lists with which `member` has answered [`Self::next_request`], if this member can verify them, and ends the
    /// connections that they revoke.
    ///
    /// The work that depends on all lists waits for the last response, or for one without news. So after news, the caller has to
    /// ask for the next lists, or to call [`Self::abandon_fetch`].
    pub fn take_lists(&self, member: &Name, offer: &PeerCrlOffer, answer: RevocationList) -> CrlFetchOutcome {
        let _changing = self.changing.lock();
        let mut progress = self.fetched.lock().progress(member, offer);
        let count = u32::try_from(answer.page.len()).ok().filter(|count| answer.has_more && *count > 0);
        progress.next = count.and_then(|count| progress.next?.checked_add(count));

        let ready = self.active();
        let known = ready.material.revocations();
        let mut refused = None;
        let mut verified = Vec::new();
        for der in answer.page.into_iter().filter(|der| !der.is_empty()) {
            match known.parse(der.into()) {
                Ok(list) if known.can_verify(&list) => verified.push(list),
                Ok(list) if known.is_stricter(&list) => {
                    progress.unverified = Some(list.issuer.clone());
                    refused = Some(CrlError::Unverified(list.issuer.clone()));
                }
                Ok(_) => {}
                Err(why) => refused = Some(why),
            }
        }
        let Some(has_news) = logged(self.add_lists(verified)) else {
            return CrlFetchOutcome { has_news: false, refused };
        };
        if !has_news || progress.next.is_none() {
            logged(self.settle_lists());
        }
        self.fetched.lock().0.insert(member.clone(), progress);
        CrlFetchOutcome { has_news, refused }
    }

    /// Offers and saves the lists that have arrived from a member which has stopped responding.
    pub fn abandon_fetch(&self) {
        let _changing = self.changing.lock();
        logged(self.settle_lists());
    }

    /// Returns the issuer of a list that `member` uses and this member cannot verify, so that it admits a revoked certificate.
    pub fn unverified_issuer(&self, member: &Name, report: &proto::Member) -> Option<String> {
        self.fetched.lock().progress(member, &PeerCrlOffer::in_report(report)?).unverified
    }
}

fn logged<T>(result: Result<T, rustls::Error>) -> Option<T> {
    result
        .inspect_err(
            |error| tracing::error!(%error, "another member's revocation lists cannot be put into use"),
        )
        .ok()
}
