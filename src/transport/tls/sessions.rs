//! Ends open connections whose certificate has been revoked, or is no longer trusted.
//!
//! TLS verifies a certificate only during the handshake. So each connection remembers the other end's certificates, and
//! they are verified again whenever the CAs or the revocation lists change.

use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::task::Context;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;

use super::error::{CertificateRejection, explain_rejection, find_rejection};
use super::identity::{AccessRole, CertificateIdentity};
use super::material::validity;
use super::verify::CertificateChainVerifier;
use vipd_model::WallMs;
use vipd_runtime::clock;

/// What one connection knows about its other end.
#[derive(Debug)]
pub struct TlsSession {
    pub(super) identity: CertificateIdentity,
    chain: Vec<CertificateDer<'static>>,
    /// The time of the handshake. Later verifications use this time too, so that a jump of the clock ends no connection.
    opened: WallMs,
    /// When an operator's or a viewer's certificate expires. A member's connection has no such time, because a wrong clock
    /// would then end the majority at once. It ends at its maximum age instead (`conn/max_age.rs`).
    expires: Option<WallMs>,
    ended: OnceLock<rustls::Error>,
    /// One waker is enough, because the same task does both the reading and the writing.
    waker: AtomicWaker,
}

impl TlsSession {
    /// Creates the session of a completed handshake, in which the other end has shown `chain`.
    pub(super) fn new(chain: &[CertificateDer<'static>]) -> Option<Self> {
        let identity = CertificateIdentity::of_certificate(chain.first()?).ok()?;
        let opened = clock::wall();
        let expires = match identity.role {
            AccessRole::Member => None,
            AccessRole::Operator | AccessRole::Viewer => Some(expiry(chain, opened)),
        };
        let (ended, waker) = Default::default();
        Some(Self { identity, chain: chain.to_vec(), opened, expires, ended, waker })
    }

    /// Fails once the connection has to end. Until then, the task is woken when that happens.
    pub(super) fn check(&self, cx: &Context<'_>) -> io::Result<()> {
        self.waker.register(cx.waker());
        if self.expires.is_some_and(|at| clock::wall() > at) {
            self.end(CertificateError::Expired.into());
        }
        match self.ended.get() {
            Some(why) => Err(explain_rejection(io::Error::new(io::ErrorKind::PermissionDenied, why.clone()))),
            None => Ok(()),
        }
    }

    pub(super) fn verify_again(&self, issued: &CertificateChainVerifier) {
        if let Err(why) = issued.verify(&self.chain, self.opened) {
            self.end(why);
        }
    }

    fn end(&self, why: rustls::Error) {
        let words = match find_rejection(&why) {
            Some(CertificateRejection::ByUs(words)) => words,
            Some(CertificateRejection::ByPeer(_)) | None => why.to_string(),
        };
        if self.ended.set(why).is_ok() {
            tracing::warn!(who = %self.identity, "closed a connection because of its certificate: {words}");
            self.waker.wake();
        }
    }
}

/// Returns when the first certificate of `chain` expires. A client may also send CA certificates that had expired before
/// the handshake. TLS has not used those, so they do not count.
fn expiry(chain: &[CertificateDer<'_>], opened: WallMs) -> WallMs {
    let ends = chain.chunks(1).filter_map(|one| Some(validity(one).ok()?.1));
    let used = ends.enumerate().filter(|(place, until)| *place == 0 || *until >= opened);
    used.map(|(_, until)| until).min().unwrap_or(opened)
}

/// The sessions of all open connections, incoming and outgoing. The listeners limit their number (`conn/limits.rs`).
#[derive(Default, Debug)]
pub(super) struct OpenTlsSessions(Mutex<Vec<Weak<TlsSession>>>);

impl OpenTlsSessions {
    pub(super) fn add(&self, session: &Arc<TlsSession>) {
        let mut all = self.0.lock();
        all.retain(|open| open.strong_count() > 0);
        all.push(Arc::downgrade(session));
    }

    /// Ends every connection whose certificate `issued` refuses.
    pub(super) fn verify_again(&self, issued: &CertificateChainVerifier) {
        // Work on a copy, so that new handshakes do not wait for the verifications.
        let all = self.0.lock().clone();
        for session in all.iter().filter_map(Weak::upgrade) {
            session.verify_again(issued);
        }
    }
}
