//! The revocation lists that members hand to each other. `node/revocations.rs` does the calls.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Credentials;
use crate::tls::lists::{List, ListError};
use crate::tls::material::FILE_MAX;
use vipd_api::proto::{self, RevocationList, RevocationListRequest};
use vipd_model::Name;

/// The lists that another member has announced in its report, by their digest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer(String);

impl Offer {
    /// Returns `None` if the member has no lists.
    fn in_report(report: &proto::Member) -> Option<Self> {
        (!report.revocation_digest.is_empty()).then(|| Self(report.revocation_digest.clone()))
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

/// The progress with each member's latest offer. It is recorded per member, so that one member's false list does not hide the
/// real one.
#[derive(Default, Debug)]
pub(super) struct Fetched(BTreeMap<Name, Progress>);

impl Fetched {
    fn progress(&self, member: &Name, offer: &Offer) -> Progress {
        match self.0.get(member) {
            Some(known) if known.offer == *offer => known.clone(),
            _ => Progress { offer: offer.clone(), next: Some(0), unverified: None },
        }
    }

    /// A new CA or a new `tls.crl` may settle a list that could not be verified, so it is fetched again.
    pub(super) fn on_reload(&mut self) {
        self.0.retain(|_, progress| progress.unverified.is_none());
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

    /// Identifies all lists that this member offers. Empty if there are none.
    pub fn lists_digest(&self) -> String {
        self.ready().lists_digest.clone()
    }

    pub fn answer(&self, request: &RevocationListRequest) -> RevocationList {
        let ready = self.ready();
        let mut answer = RevocationList::default();
        let mut bytes = 0;
        for list in ready.material.revocations().offered().skip(request.first as usize) {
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
    /// Returns the offer in the `report` of `member`, unless this member has fetched all of it.
    pub fn open_offer(&self, member: &Name, report: &proto::Member) -> Option<Offer> {
        Offer::in_report(report).filter(|offer| self.next_request(member, offer).is_some())
    }

    /// Returns `None` if nothing of `offer` is left to fetch.
    pub fn next_request(&self, member: &Name, offer: &Offer) -> Option<RevocationListRequest> {
        if offer.0 == self.ready().lists_digest {
            return None;
        }
        let first = self.fetched.lock().progress(member, offer).next?;
        Some(RevocationListRequest { first })
    }

    /// Adds the lists with which `member` has answered [`Self::next_request`], if this member can verify them, and ends the
    /// connections that they revoke.
    pub fn take_lists(&self, member: &Name, offer: &Offer, answer: RevocationList) -> Taken {
        let _changing = self.changing.lock();
        let mut progress = self.fetched.lock().progress(member, offer);
        let count = u32::try_from(answer.page.len()).ok().filter(|count| answer.has_more && *count > 0);
        progress.next = count.and_then(|count| progress.next?.checked_add(count));

        let mut refused = None;
        let mut lists = Vec::new();
        for der in answer.page.into_iter().filter(|der| !der.is_empty()) {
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
        self.fetched.lock().0.insert(member.clone(), progress);
        Taken { has_news, refused }
    }

    /// Returns the issuer of a list that `member` uses and this member cannot verify, so that it admits a revoked certificate.
    pub fn unverified_issuer(&self, member: &Name, report: &proto::Member) -> Option<String> {
        self.fetched.lock().progress(member, &Offer::in_report(report)?).unverified
    }
}
