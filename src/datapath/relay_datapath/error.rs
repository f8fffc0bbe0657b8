//! The relay's errors. Each message states the consequence and what to do next.

use std::io;

use rustix::io::Errno;

use vipd_model::Name;
use vipd_net::error::{NetlinkError, cause_of};

/// Why a relay operation failed.
#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    #[error("the program nft is missing, so a planned move resets connections: install the package nftables")]
    NoNft,
    #[error(
        "the kernel has no module {0}, so a planned move resets connections: `modprobe -a {0}`, or install the package with \
         the kernel's extra modules"
    )]
    NoModule(&'static str),
    #[error(
        "nftables has no `socket wildcard`, so a planned move resets connections: use Linux 5.10 and nft 0.9.7, or newer"
    )]
    TooOld,
    #[error(
        "CAP_NET_ADMIN is missing, so a planned move resets connections: run as root, or grant it with \
         AmbientCapabilities=CAP_NET_ADMIN in the systemd unit"
    )]
    NotPermitted,
    #[error(
        "another program has this member's peer port of UDP, so a planned move resets connections: `ss -lunp` shows it"
    )]
    PortInUse,
    #[error(
        "{0} has an address of another IP version than this member, so a planned move resets connections: give all \
         members IPv4 addresses, or all of them IPv6 addresses"
    )]
    OtherFamily(Name),
    #[error("nftables refused the forwarding rules, so a planned move resets connections: {0}")]
    Refused(String),
    #[error(
        "nft ({version}) was terminated by signal {signal}, so a planned move resets connections: install another version \
         of nftables"
    )]
    Crashed { signal: i32, version: String },
    #[error("{what} failed, so a planned move resets connections: {source}")]
    Io { what: &'static str, source: io::Error },
    #[error("the kernel could not be asked, so a planned move resets connections: {0}")]
    Net(#[from] NetlinkError),
}

impl RelayError {
    /// Converts an error from a netlink request for the VXLAN device.
    pub(super) fn of_device(what: &'static str, error: rtnetlink::Error) -> Self {
        let source = match error {
            rtnetlink::Error::NetlinkError(refusal) => cause_of(&refusal),
            other => io::Error::other(other),
        };
        match Errno::from_io_error(&source) {
            Some(Errno::PERM) => RelayError::NotPermitted,
            Some(Errno::OPNOTSUPP) => RelayError::NoModule("vxlan"),
            Some(Errno::ADDRINUSE) => RelayError::PortInUse,
            _ => RelayError::Io { what, source },
        }
    }

    /// Turns ENOENT into a missing-module error. The kernel returns ENOENT for an unknown kind of qdisc, filter or
    /// action.
    pub(super) fn of_filter(self) -> Self {
        match self {
            RelayError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                RelayError::NoModule("sch_ingress cls_u32 act_mirred")
            }
            other => other,
        }
    }

    /// Converts an error from listing the open connections.
    pub(super) fn of_sockets(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => RelayError::NoModule("tcp_diag"),
            _ => RelayError::Io { what: "listing the open connections", source: error },
        }
    }

    pub(super) fn of_rules(source: io::Error) -> Self {
        RelayError::Io { what: "listing the nftables rules", source }
    }
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_core::ErrorMessage;

    use super::*;

    #[test]
    fn each_refusal_names_cause_and_consequence() {
        let device = |errno: Errno| {
            let refusal = ErrorMessage::new(-errno.raw_os_error(), Vec::new(), Vec::new());
            RelayError::of_device("making the device", rtnetlink::Error::NetlinkError(refusal))
        };
        for (error, words) in [
            (device(Errno::PERM), "CAP_NET_ADMIN is missing"),
            (device(Errno::OPNOTSUPP), "no module vxlan"),
            (device(Errno::ADDRINUSE), "peer port of UDP"),
            (device(Errno::INVAL), "making the device failed"),
            (device(Errno::NOENT).of_filter(), "no module sch_ingress"),
            (RelayError::of_sockets(Errno::NOENT.into()), "no module tcp_diag"),
        ] {
            let said = error.to_string();
            assert!(said.contains(words) && said.contains("resets connections"), "{said}");
        }
    }
}
