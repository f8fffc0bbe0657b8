//! The revocation lists that members hand to each other. `node/revocations.rs` does the calls.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, MutexGuard, PoisonError};

use super::Credentials;
use crate::tls::lists::{List, ListError};
use crate::tls::material::FILE_MAX;
use vipd_api::proto::{self, RevocationList, RevocationListRequest};
use vipd_model::Name;

/// How many lists a report names. A cluster has one for each CA, and two CAs during a rotation.
const NAMED_MAX: usize = 16;

/// Lists that another member has announced in its report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    /// See [`RevocationListRequest::id`].
    id: String,
    /// Changes whenever the lists do.
    content: String,
}

impl Offer {
    fn all_in(report: &proto::Member) -> Vec<Self> {
        if !report.revocation_digest.is_empty() {
            return vec![Self { id: String::new(), content: report.revocation_digest.clone() }];
        }
        // A member of 0.10 has only its newest lists, and hands them out one by one.
        let one = |version: &proto::ListVersion| Self {
            id: version.id.clone(),
            content: format!("{} {}", version.number, version.issued),
        };
        report.revocation_lists.iter().take(NAMED_MAX).map(one).collect()
    }
}

/// How far this member has come with an offer.
#[derive(Clone, Debug)]
struct Progress {
    offer: Offer,
    /// The position of the next list to ask for. `None` after the last one.
    next: Option<u32>,
    /// The issuer of a list that revokes more than this member knows, and whose signature it cannot verify.
    unverified: Option<String>,
}

/// The progress with each member's latest offers. It is recorded per member, so that one member's false list does not hide the
/// real one.
#[derive(Default, Debug)]
pub(super) struct Fetched(BTreeMap<Name, VecDeque<Progress>>);

impl Fetched {
    fn progress(&self, member: &Name, offer: &Offer) -> Progress {
        let known = self.0.get(member).into_iter().flatten().find(|progress| progress.offer == *offer);
        known.cloned().unwrap_or_else(|| Progress { offer: offer.clone(), next: Some(0), unverified: None })
    }

    fn note(&mut self, member: &Name, progress: Progress) {
        let all = self.0.entry(member.clone()).or_default();
        all.retain(|known| known.offer.id != progress.offer.id);
        all.push_front(progress);
        all.truncate(NAMED_MAX);
    }

    /// A new CA or a new `tls.crl` may settle a list that could not be verified, so it is fetched again.
    pub(super) fn on_reload(&mut self) {
        self.0.values_mut().for_each(|all| all.retain(|progress| progress.unverified.is_none()));
    }
}

/// What a member has done with the lists in one response.
#[derive(PartialEq, Debug)]
pub struct Taken {
    pub has_news: bool,
    /// Why one of the lists was left out.
    pub refused: Option<ListError>,
}

/// Offering lists.
impl Credentials {
    /// Identifies the CAs in `tls.ca`.
    pub fn trusted_cas(&self) -> String {
        self.ready().material.trusted_cas.clone()
    }

    /// The version of each CA's newest list.
    pub fn list_versions(&self) -> Vec<proto::ListVersion> {
        self.ready()
            .material
            .revocations()
            .newest()
            .take(NAMED_MAX)
            .map(|list| list.version.clone())
            .collect()
    }

    /// Identifies all lists that this member offers. Empty if there are none.
    pub fn lists_digest(&self) -> String {
        self.ready().lists_digest.clone()
    }

    pub fn answer(&self, request: &RevocationListRequest) -> RevocationList {
        let ready = self.ready();
        let revocations = ready.material.revocations();
        let mut answer = RevocationList::default();
        if !request.id.is_empty() {
            let alike = revocations.newest().filter(|list| list.version.id == request.id);
            answer
                .der
                .extend(alike.max_by_key(|list| list.age_order()).iter().flat_map(|list| list.der.iter()));
            return answer;
        }
        let mut bytes = 0;
        for list in revocations.offered().skip(request.first as usize) {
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
impl Credentials {
    /// Returns an offer in the `report` of `member` that this member has not fetched whole yet.
    pub fn open_offer(&self, member: &Name, report: &proto::Member) -> Option<Offer> {
        Offer::all_in(report).into_iter().find(|offer| self.next_request(member, offer).is_some())
    }

    /// Returns `None` if nothing of `offer` is left to fetch.
    pub fn next_request(&self, member: &Name, offer: &Offer) -> Option<RevocationListRequest> {
        if offer.content == self.ready().lists_digest {
            return None;
        }
        let first = self.fetched().progress(member, offer).next?;
        Some(RevocationListRequest { id: offer.id.clone(), first })
    }

    /// Adds the lists with which `member` has answered [`Self::next_request`], if this member can verify them, and ends the
    /// connections that they revoke.
    pub fn take_lists(&self, member: &Name, offer: &Offer, answer: RevocationList) -> Taken {
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut progress = self.fetched().progress(member, offer);
        let count = u32::try_from(answer.page.len()).ok().filter(|count| answer.has_more && *count > 0);
        progress.next = count.and_then(|count| progress.next?.checked_add(count));

        let mut refused = None;
        let mut lists = Vec::new();
        for der in answer.page.into_iter().chain([answer.der]).filter(|der| !der.is_empty()) {
            match List::parse(der.into()) {
                Ok(list) => lists.push(Arc::new(list)),
                Err(why) => refused = Some(why),
            }
        }
        let ready = self.ready();
        let known = ready.material.revocations();
        let (verified, unverified): (Vec<_>, Vec<_>) =
            lists.into_iter().partition(|list| known.can_verify(list));
        if let Some(list) = known.find_stricter(&unverified) {
            progress.unverified = Some(list.issuer.clone());
            refused = Some(ListError::Unverified(list.issuer.clone()));
        }
        let has_news = match self.add_lists(verified) {
            Ok(has_news) => has_news,
            Err(error) => {
                tracing::error!(%error, "another member's revocation lists cannot be put into use");
                return Taken { has_news: false, refused };
            }
        };
        self.fetched().note(member, progress);
        Taken { has_news, refused }
    }

    /// Returns the issuer of a list that `member` uses and this member cannot verify, so that it admits a revoked certificate.
    pub fn unverified_issuer(&self, member: &Name, report: &proto::Member) -> Option<String> {
        let fetched = self.fetched();
        Offer::all_in(report).iter().find_map(|offer| fetched.progress(member, offer).unverified)
    }

    pub(super) fn fetched(&self) -> MutexGuard<'_, Fetched> {
        self.fetched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
