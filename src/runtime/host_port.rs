//! The host and the port of a `HOST:PORT` or a URL.

use http::uri::Authority;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostPort {
    /// A name or an IP address. An IPv6 address has no brackets, as resolvers and commands want it.
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// Parses `HOST:PORT`, where an IPv6 address is in brackets.
    pub fn parse(text: &str) -> Option<Self> {
        Self::of_authority(text, None)
    }

    /// Returns where an `http` or `https` URL leads. The path is not examined.
    pub fn of_url(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let default_port = if scheme == "https" { 443 } else { 80 };
        Self::of_authority(rest.split(['/', '?', '#']).next()?, Some(default_port))
    }

    fn of_authority(text: &str, default_port: Option<u16>) -> Option<Self> {
        let authority: Authority = text.parse().ok()?;
        let host = authority.host();
        // `Authority` accepts a user name, and ignores a malformed port. So check that nothing but a port follows the host.
        let port = match text.strip_prefix(host)? {
            "" => default_port?,
            rest => rest.strip_prefix(':')?.parse().ok()?,
        };
        let ipv6 = host.strip_circumfix('[', ']').filter(|inner| inner.contains(':'));
        (!host.is_empty()).then(|| Self { host: ipv6.unwrap_or(host).to_owned(), port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: &str, port: u16) -> Option<HostPort> {
        Some(HostPort { host: host.to_owned(), port })
    }

    #[test]
    fn an_address_needs_a_host_and_a_port() {
        assert_eq!(HostPort::parse("Az_b.internal:7400"), at("Az_b.internal", 7400));
        assert_eq!(HostPort::parse("[fe80::1%2]:7400"), at("fe80::1%2", 7400));
        for bad in
            ["", "a", "a:", ":1", "a:70000", "a:1/", "a b:1", "fd00::1:1", "[::1]x:1", "a@a:1", "http://a:1"]
        {
            assert_eq!(HostPort::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_url_has_the_port_of_its_scheme_by_default() {
        assert_eq!(HostPort::of_url("http://a?b:1"), at("a", 80));
        assert_eq!(HostPort::of_url("https://[::1]"), at("::1", 443));
        assert_eq!(HostPort::of_url("https://a:8443/<b>"), at("a", 8443));
        for bad in ["a:1", "http://", "http:///x", "http://a:/", "http://a:port", "http://u:p@a/"] {
            assert_eq!(HostPort::of_url(bad), None, "{bad}");
        }
    }
}
