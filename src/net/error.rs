//! Why the kernel's addresses could not be read or changed.

use std::io;
use std::time::Duration;

use rtnetlink::packet_core::ErrorMessage;
use rtnetlink::proto::NetlinkProtoError;
use rustix::io::Errno;

use vipd_model::Vip;

/// Why a request to the kernel failed. Each message tells the operator what to do next.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    #[error(
        "CAP_NET_ADMIN is missing, without it no address can be set: run as root, or grant it with \
         AmbientCapabilities=CAP_NET_ADMIN in the systemd unit"
    )]
    NotPermitted,
    #[error("interface {0} does not exist: `ip link` lists those that do; correct vip.interface")]
    NoInterface(String),
    #[error(
        "IPv6 is switched off on interface {interface}, so {vip} cannot be set: sysctl net.ipv6.conf.{interface}.disable_ipv6=0"
    )]
    Ipv6Off { vip: Vip, interface: String },
    #[error(
        "no rule looks the local routing table up for all packets: `ip rule` lists them; ip rule add pref 0 lookup local"
    )]
    NoLocalRule,
    #[error("the kernel did not answer within {} ms, whether it acted is unknown: vipd lists the addresses again", .0.as_millis())]
    Timeout(Duration),
    #[error("{what} was refused by the kernel ({source}): see the kernel's log (dmesg)")]
    Refused { what: &'static str, source: io::Error },
    #[error("a netlink socket could not be opened ({0}): see the limit on open files (ulimit -n)")]
    Socket(#[source] io::Error),
    #[error(
        "the netlink socket was closed, whether the kernel acted is unknown: vipd lists the addresses again"
    )]
    Closed,
    #[error("the kernel's answer to {what} is not understood ({source}): see the kernel's log (dmesg)")]
    Garbled { what: &'static str, source: rtnetlink::Error },
    #[error("/proc/self/status could not be read ({0}), so CAP_NET_ADMIN could not be checked: mount /proc")]
    Capabilities(#[source] io::Error),
}

/// The kind of request that failed. The meaning of an errno depends on the request.
#[derive(Clone, Copy, Debug)]
pub enum Asked<'a> {
    FindInterface(&'a str),
    List,
    Add(Vip, &'a str),
    Remove,
    ListLinks,
    ListRoutes,
    ListRules,
    AddRule,
    RemoveRule,
}

impl Asked<'_> {
    fn what(self) -> &'static str {
        match self {
            Asked::FindInterface(_) => "finding the interface",
            Asked::List => "listing the addresses",
            Asked::Add(..) => "setting an address",
            Asked::Remove => "removing an address",
            Asked::ListLinks => "listing the interfaces",
            Asked::ListRoutes => "listing the routes",
            Asked::ListRules => "listing the routing rules",
            Asked::AddRule => "setting a routing rule",
            Asked::RemoveRule => "removing a routing rule",
        }
    }

    /// Converts the netlink `error` that this request returned into a `NetError`.
    pub fn failed(self, error: rtnetlink::Error) -> NetError {
        let rtnetlink::Error::NetlinkError(refusal) = error else {
            return match error {
                rtnetlink::Error::NetlinkProtoError(
                    NetlinkProtoError::ConnectionClosed | NetlinkProtoError::SocketIo(_),
                ) => NetError::Closed,
                source => NetError::Garbled { what: self.what(), source },
            };
        };
        self.refused(cause_of(&refusal))
    }

    fn refused(self, source: io::Error) -> NetError {
        match (Errno::from_io_error(&source), self) {
            (Some(Errno::PERM), _) => NetError::NotPermitted,
            // ERANGE means that the name exceeds the maximum length of an interface name (IFNAMSIZ).
            (Some(Errno::NODEV | Errno::RANGE), Asked::FindInterface(name))
            | (Some(Errno::NODEV), Asked::Add(_, name)) => NetError::NoInterface(name.to_owned()),
            // The kernel returns EACCES while disable_ipv6 is set (addrconf_add_dev in net/ipv6/addrconf.c).
            (Some(Errno::ACCESS), Asked::Add(vip, name)) if vip.ip().is_ipv6() => {
                NetError::Ipv6Off { vip, interface: name.to_owned() }
            }
            _ => NetError::Refused { what: self.what(), source },
        }
    }
}

/// The kernel sends errno negated (netlink(7), NLMSG_ERROR).
pub fn cause_of(refusal: &ErrorMessage) -> io::Error {
    io::Error::from_raw_os_error(refusal.code.saturating_neg())
}

/// Returns true if a removal failed only because the address, rule or interface is already gone.
pub fn is_absent(error: &rtnetlink::Error) -> bool {
    is_one_of(error, &[Errno::ADDRNOTAVAIL, Errno::NODEV, Errno::NOENT])
}

/// Returns true if an add request failed because the entry already exists.
pub fn is_there(error: &rtnetlink::Error) -> bool {
    is_one_of(error, &[Errno::EXIST])
}

fn is_one_of(error: &rtnetlink::Error, numbers: &[Errno]) -> bool {
    matches!(error, rtnetlink::Error::NetlinkError(refusal)
        if Errno::from_io_error(&cause_of(refusal)).is_some_and(|errno| numbers.contains(&errno)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_names_cause_and_remedy() {
        let v4: Vip = "192.168.77.10/32".parse().unwrap();
        let v6: Vip = "fd00:77::10/128".parse().unwrap();
        for (errno, asked, words) in [
            (Errno::PERM, Asked::Add(v4, "lo"), "CAP_NET_ADMIN"),
            (Errno::PERM, Asked::Remove, "CAP_NET_ADMIN"),
            (Errno::NODEV, Asked::FindInterface("eth7"), "interface eth7 does not exist"),
            (Errno::NODEV, Asked::Add(v4, "eth7"), "interface eth7 does not exist"),
            (Errno::ACCESS, Asked::Add(v6, "lo"), "net.ipv6.conf.lo.disable_ipv6=0"),
            (Errno::ACCESS, Asked::Add(v4, "lo"), "setting an address was refused"),
            (Errno::NOBUFS, Asked::List, "listing the addresses was refused"),
        ] {
            let said = asked.refused(errno.into()).to_string();
            assert!(said.contains(words), "{errno} {asked:?}: {said}");
        }
    }
}
