//! The members' tunnel secrets. They are sent alongside the reports rather than inside them, so that they can never
//! appear in status output.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use tokio::sync::watch;

use vipd_model::{Name, TunnelSecret};

/// Holds this member's tunnel secret, and the latest secret received from each other member.
#[derive(Debug, Default)]
pub struct TunnelSecrets {
    own: OnceLock<TunnelSecret>,
    others: watch::Sender<BTreeMap<Name, TunnelSecret>>,
}

impl TunnelSecrets {
    /// Restores the secrets that vipd had learned before it restarted. Waiting for new reports is not enough, because a
    /// member's kernel may still relay packets while its vipd sends no reports.
    pub fn restore(&self, mut stored: BTreeMap<Name, TunnelSecret>) {
        self.others.send_modify(|others| {
            stored.append(others);
            *others = stored;
        });
    }

    pub fn watch(&self) -> watch::Receiver<BTreeMap<Name, TunnelSecret>> {
        self.others.subscribe()
    }

    pub(super) fn publish(&self, own: TunnelSecret) {
        self.own.get_or_init(|| own);
    }

    /// Returns the value for the `tunnel_secret` field of an outgoing message. It is empty until the secret is
    /// published.
    pub(super) fn encode_own(&self) -> Option<Vec<u8>> {
        Some(self.own.get().map_or_default(|own| own.to_bytes().to_vec()))
    }

    /// Updates the secret of `member` from the `tunnel_secret` field of its message.
    pub(super) fn learn(&self, member: &str, field: Option<&[u8]>) {
        let Ok(member) = member.parse::<Name>() else { return };
        self.others.send_if_modified(|others| match field.map(TunnelSecret::from_bytes) {
            None => others.remove(&member).is_some(),
            Some(None) => false,
            Some(Some(secret)) => others.insert(member, secret) != Some(secret),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_survive_restarts_but_not_downgrades() {
        let here = TunnelSecrets::default();
        let there = TunnelSecrets::default();
        let known = || here.watch().borrow().values().copied().collect::<Vec<_>>();
        let old = TunnelSecret::new([1; 16]);
        let new = TunnelSecret::new([2; 16]);
        here.restore([("b".parse().unwrap(), old)].into());
        here.learn("b", there.encode_own().as_deref());
        assert_eq!(known(), [old], "b has not replaced its rules yet");
        there.publish(new);
        here.learn("b", there.encode_own().as_deref());
        here.restore([("b".parse().unwrap(), old)].into());
        assert_eq!(known(), [new]);
        here.learn("b", None);
        assert_eq!(known(), []);
    }
}
