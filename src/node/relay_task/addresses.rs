//! Resolves the members' host names to IP addresses. The address behind a name can change at any time.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use vipd_model::Name;
use vipd_runtime as runtime;
use vipd_runtime::dns;

/// The timeout of one DNS lookup.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maps each member to its `host:port` and its most recently resolved address.
#[derive(Debug, Default)]
pub(super) struct MemberAddressCache(BTreeMap<Name, (String, SocketAddr)>);

impl MemberAddressCache {
    /// Resolves each member's `host:port` with `lookup`, and returns the members whose addresses are known. A member
    /// keeps its previous address if the lookup still returns that address, or if the lookup fails.
    pub(super) async fn resolve(
        &mut self,
        members: &BTreeMap<Name, String>,
        own: SocketAddr,
        lookup: impl AsyncFn(&str) -> Vec<SocketAddr>,
    ) -> BTreeMap<Name, SocketAddr> {
        self.0.retain(|name, (host, _)| members.get(name) == Some(host));
        for (name, host) in members {
            let mut found = lookup(host).await;
            prefer_ip_version(&mut found, own.is_ipv4());
            let known = self.0.get(name).map(|(_, address)| *address).filter(|known| found.contains(known));
            if let Some(address) = known.or_else(|| found.first().copied()) {
                self.0.insert(name.clone(), (host.clone(), address));
            }
        }
        self.0.iter().map(|(name, (_, address))| (name.clone(), *address)).collect()
    }
}

/// Keeps only the addresses of the given IP version, if there are any. Sorts the result, so that the order does not
/// depend on the name server.
fn prefer_ip_version(found: &mut Vec<SocketAddr>, ipv4: bool) {
    if found.iter().any(|address| address.is_ipv4() == ipv4) {
        found.retain(|address| address.is_ipv4() == ipv4);
    }
    found.sort();
}

/// Resolves this member's own address. `host` is the `host:port` that the other members use to reach it. If the name
/// has both IPv4 and IPv6 addresses, all members choose IPv4.
pub async fn resolve_own(host: &str) -> Option<SocketAddr> {
    let mut found = lookup(host).await;
    prefer_ip_version(&mut found, true);
    found.first().copied()
}

/// Resolves `host`, which has the form `host:port`. Returns an empty list if the lookup fails or times out.
pub(super) async fn lookup(host: &str) -> Vec<SocketAddr> {
    if let Ok(address) = host.parse() {
        return vec![address];
    }
    let found = runtime::timeout(RESOLVE_TIMEOUT, dns::lookup_with_port(host)).await;
    found.ok().and_then(Result::ok).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Returns the address that a member at `own` chooses for `b.example` after each of the DNS `answers`.
    async fn chosen_addresses(own: &str, answers: &[&[&str]]) -> Vec<Option<String>> {
        let members = [("b".parse().unwrap(), "b.example:7400".to_owned())].into();
        let mut known = MemberAddressCache::default();
        let mut taken = Vec::new();
        for answer in answers {
            let peers = known.resolve(&members, own.parse().unwrap(), async |_| addresses(answer)).await;
            taken.push(peers.values().next().map(ToString::to_string));
        }
        taken
    }

    #[tokio::test]
    async fn a_changed_dns_record_is_followed() {
        let answers: [&[&str]; 5] = [
            &[],
            &["10.0.0.3:7400"],
            &["10.0.0.2:7400", "10.0.0.3:7400"],
            &[],
            &["10.0.0.9:7400", "10.0.0.8:7400"],
        ];
        let expected = [
            None,
            Some("10.0.0.3:7400"),
            Some("10.0.0.3:7400"),
            Some("10.0.0.3:7400"),
            Some("10.0.0.8:7400"),
        ];
        assert_eq!(
            chosen_addresses("10.0.0.1:7400", &answers).await,
            expected.map(|text| text.map(str::to_owned))
        );
    }

    #[tokio::test]
    async fn the_members_own_ip_version_is_preferred() {
        let both: &[&str] = &["[fd00::3]:7400", "10.0.0.3:7400"];
        assert_eq!(chosen_addresses("10.0.0.1:7400", &[both]).await, [Some("10.0.0.3:7400".to_owned())]);
        assert_eq!(chosen_addresses("[fd00::1]:7400", &[both]).await, [Some("[fd00::3]:7400".to_owned())]);
        assert_eq!(
            chosen_addresses("10.0.0.1:7400", &[&both[..1]]).await,
            [Some("[fd00::3]:7400".to_owned())]
        );
    }

    #[tokio::test]
    async fn a_moved_member_loses_its_old_address() {
        let members = |host: &str| BTreeMap::from([("b".parse().unwrap(), host.to_owned())]);
        let own = "10.0.0.1:7400".parse().unwrap();
        let mut known = MemberAddressCache::default();
        assert_eq!(known.resolve(&members("b:1"), own, async |_| addresses(&["10.0.0.3:1"])).await.len(), 1);
        assert!(known.resolve(&members("c:1"), own, async |_| Vec::new()).await.is_empty());
    }
}
