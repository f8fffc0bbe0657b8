//! Caches the IP addresses of AWS's endpoints, so that a failover does not need a DNS lookup.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use aws_smithy_runtime_api::client::dns::{DnsFuture, ResolveDns, ResolveDnsError};
use parking_lot::Mutex;

use vipd_runtime::dns::{self, DnsLookupError};

/// A DNS resolver that caches each result until [`refresh`](Resolver::refresh) updates it.
#[derive(Clone, Debug, Default)]
pub struct CachingDnsResolver {
    known: Arc<Mutex<BTreeMap<String, Vec<IpAddr>>>>,
}

impl CachingDnsResolver {
    /// Resolves every cached name again. If a lookup fails, the name keeps its previous addresses.
    pub async fn refresh(&self) {
        let names: Vec<String> = self.known.lock().keys().cloned().collect();
        for name in names {
            // Ignore the error, because the `dns` module already logs and reports it.
            let _ = self.look_up(&name).await;
        }
    }

    async fn look_up(&self, name: &str) -> Result<Vec<IpAddr>, DnsLookupError> {
        let found = dns::lookup(name).await?;
        self.known.lock().insert(name.to_owned(), found.clone());
        Ok(found)
    }
}

impl ResolveDns for CachingDnsResolver {
    fn resolve_dns<'a>(&'a self, name: &'a str) -> DnsFuture<'a> {
        // Rotate the addresses, so that connections do not all start with the same, possibly unresponsive, address.
        let known = self.known.lock().get_mut(name).map(|addresses| {
            addresses.rotate_left(1);
            addresses.clone()
        });
        DnsFuture::new(async move {
            match known {
                Some(known) => Ok(known),
                None => self.look_up(name).await.map_err(ResolveDnsError::new),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_known_name_needs_no_dns() {
        let resolver = CachingDnsResolver::default();
        // No DNS server knows names below "invalid" (RFC 6761).
        let endpoint = "ec2.invalid";
        assert!(resolver.resolve_dns(endpoint).await.is_err());
        let address = IpAddr::from([192, 0, 2, 1]);
        resolver.known.lock().insert(endpoint.to_owned(), vec![address]);
        assert_eq!(resolver.resolve_dns(endpoint).await.ok(), Some(vec![address]));
        resolver.refresh().await;
        assert_eq!(
            resolver.resolve_dns(endpoint).await.ok(),
            Some(vec![address]),
            "a failed refresh keeps it"
        );
    }

    #[tokio::test]
    async fn connections_rotate_through_the_addresses() {
        let resolver = CachingDnsResolver::default();
        let [a, b] = [1, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        resolver.known.lock().insert("ec2.invalid".to_owned(), vec![a, b]);
        let first = resolver.resolve_dns("ec2.invalid").await.expect("known")[0];
        let second = resolver.resolve_dns("ec2.invalid").await.expect("known")[0];
        assert_eq!([first, second], [b, a]);
    }

    /// No DNS server knows the name, so the call can reach the test's server only through the resolver's cache.
    #[tokio::test]
    async fn calls_to_ec2_use_the_known_addresses() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let resolver = CachingDnsResolver::default();
        resolver.known.lock().insert("ec2.invalid".to_owned(), vec![IpAddr::from([127, 0, 0, 1])]);
        let port = server.local_addr().expect("its address").port();
        let config = aws_sdk_ec2::Config::builder()
            .behavior_version(crate::behavior_version())
            .region(aws_sdk_ec2::config::Region::new("eu-west-1"))
            .credentials_provider(aws_sdk_ec2::config::Credentials::new("id", "secret", None, None, "test"))
            .endpoint_url(format!("http://ec2.invalid:{port}"))
            .http_client(crate::pool::Ec2ConnectionPool::new(
                resolver,
                vipd_transport::tls::public_tls_config(),
                Duration::from_secs(5),
            ))
            .build();
        let call = aws_sdk_ec2::Client::from_conf(config).describe_route_tables().send();
        tokio::select! {
            called = server.accept() => drop(called.expect("a connection")),
            ended = call => panic!("{ended:?}"),
        }
    }

    #[tokio::test]
    async fn a_refresh_replaces_the_addresses() {
        let resolver = CachingDnsResolver::default();
        resolver.known.lock().insert("localhost".to_owned(), vec![IpAddr::from([192, 0, 2, 1])]);
        resolver.refresh().await;
        let found = resolver.resolve_dns("localhost").await.expect("an address");
        assert!(found.iter().all(IpAddr::is_loopback), "{found:?}");
    }
}
