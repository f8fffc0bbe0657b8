//! Why the kernel's addresses could not be read or changed.

use std::io;
use std::time::Duration;

use rtnetlink::packet_core::ErrorMessage;
use rtnetlink::proto::NetlinkProtoError;
use rustix::io::Errno;

use vipd_model::Vip;

/// Why a request to the kernel failed. Each message tells the operator what to do next.
#[derive(Debug, thiserror::Error)]
pub enum NetlinkError {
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
pub enum NetlinkOperation<'a> {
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

impl NetlinkOperation<'_> {
    fn what(self) -> &'static str {
        match self {
            NetlinkOperation::FindInterface(_) => "finding the interface",
            NetlinkOperation::List => "listing the addresses",
            NetlinkOperation::Add(..) => "setting an address",
            NetlinkOperation::Remove => "removing an address",
            NetlinkOperation::ListLinks => "listing the interfaces",
            NetlinkOperation::ListRoutes => "listing the routes",
            NetlinkOperation::ListRules => "listing the routing rules",
            NetlinkOperation::AddRule => "setting a routing rule",
            NetlinkOperation::RemoveRule => "removing a routing rule",
        }
    }

    /// Converts the netlink `error` that this request returned into a `NetlinkError`.
    pub fn failed(self, error: rtnetlink::Error) -> NetlinkError {
        let rtnetlink::Error::NetlinkError(refusal) = error else {
            return match error {
                rtnetlink::Error::NetlinkProtoError(
                    NetlinkProtoError::ConnectionClosed | NetlinkProtoError::SocketIo(_),
                ) => NetlinkError::Closed,
                source => NetlinkError::Garbled { what: self.what(), source },
            };
        };
        self.refused(cause_of(&refusal))
    }

    fn refused(self, source: io::Error) -> NetlinkError {
        match (Errno::from_io_error(&source), self) {
            (Some(Errno::PERM), _) => NetlinkError::NotPermitted,
            // ERANGE means that the name exceeds the maximum length of an interface name (IFNAMSIZ).
            (Some(Errno::NODEV | Errno::RANGE), NetlinkOperation::FindInterface(name))
            | (Some(Errno::NODEV), NetlinkOperation::Add(_, name)) => {
                NetlinkError::NoInterface(name.to_owned())
            }
            // The kernel returns EACCES while disable_ipv6 is set (addrconf_add_dev in net/ipv6/addrconf.c).
            (Some(Errno::ACCESS), NetlinkOperation::Add(vip, name)) if vip.ip().is_ipv6() => {
                NetlinkError::Ipv6Off { vip, interface: name.to_owned() }
            }
            _ => NetlinkError::Refused { what: self.what(), source },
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
            (Errno::PERM, NetlinkOperation::Add(v4, "lo"), "CAP_NET_ADMIN"),
            (Errno::PERM, NetlinkOperation::Remove, "CAP_NET_ADMIN"),
            (Errno::NODEV, NetlinkOperation::FindInterface("eth7"), "interface eth7 does not exist"),
            (Errno::NODEV, NetlinkOperation::Add(v4, "eth7"), "interface eth7 does not exist"),
            (Errno::ACCESS, NetlinkOperation::Add(v6, "lo"), "net.ipv6.conf.lo.disable_ipv6=0"),
            (Errno::ACCESS, NetlinkOperation::Add(v4, "lo"), "setting an address was refused"),
            (Errno::NOBUFS, NetlinkOperation::List, "listing the addresses was refused"),
        ] {
            let said = asked.refused(errno.into()).to_string();
            assert!(said.contains(words), "{errno} {asked:?}: {said}");
        }
    }
}
