//! Exchanges messages with the kernel on one netlink socket.
//!
//! rtnetlink's own handle does not fit. It discards a listing that a change interrupts, so on a host whose containers
//! come and go a large listing never ends. It also discards an interface that was found by an alternative name.

use std::io;

use futures_util::StreamExt as _;
use rtnetlink::Error;
use rtnetlink::packet_core::{
    ErrorMessage, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST,
    NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::proto::{self, Connection, ConnectionHandle, NetlinkProtoError, NetlinkUnsolicitedStream};
use rtnetlink::sys::{AsyncSocket as _, SocketAddr, TokioSocket};

/// From linux/netlink.h.
const NETLINK_ROUTE: i32 = 0;

/// Sends requests on the socket that [`ask`](super::ask) has opened.
pub struct NetlinkHandle(ConnectionHandle<RouteNetlinkMessage>);

impl NetlinkHandle {
    pub(super) fn open()
    -> io::Result<(Connection<RouteNetlinkMessage>, Self, NetlinkUnsolicitedStream<RouteNetlinkMessage>)>
    {
        let (connection, handle, unasked) = proto::from_socket(TokioSocket::new(NETLINK_ROUTE)?);
        Ok((connection, Self(handle), unasked))
    }

    /// Changes or deletes an entry that exists.
    pub async fn change(&self, message: RouteNetlinkMessage) -> Result<(), Error> {
        self.exchange(message, NLM_F_ACK).await.map(drop)
    }

    /// Adds an entry, and fails if it exists.
    pub async fn create(&self, message: RouteNetlinkMessage) -> Result<(), Error> {
        self.exchange(message, NLM_F_ACK | NLM_F_CREATE | NLM_F_EXCL).await.map(drop)
    }

    /// Adds an entry, and keeps those that exist.
    pub async fn add(&self, message: RouteNetlinkMessage) -> Result<(), Error> {
        self.exchange(message, NLM_F_ACK | NLM_F_CREATE).await.map(drop)
    }

    /// Adds an entry, or replaces it.
    pub async fn replace(&self, message: RouteNetlinkMessage) -> Result<(), Error> {
        self.exchange(message, NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE).await.map(drop)
    }

    /// Reads one entry.
    pub async fn get(&self, message: RouteNetlinkMessage) -> Result<Option<RouteNetlinkMessage>, Error> {
        Ok(self.exchange(message, 0).await?.pop())
    }

    /// Lists the entries. A change at the same time can hide one of them.
    pub async fn dump(&self, message: RouteNetlinkMessage) -> Result<Vec<RouteNetlinkMessage>, Error> {
        self.exchange(message, NLM_F_DUMP).await
    }

    async fn exchange(
        &self,
        message: RouteNetlinkMessage,
        flags: u16,
    ) -> Result<Vec<RouteNetlinkMessage>, Error> {
        let mut request = NetlinkMessage::from(message);
        request.header.flags = NLM_F_REQUEST | flags;
        let mut responses =
            self.0.request(request, SocketAddr::new(0, 0)).map_err(Error::NetlinkProtoError)?;
        let mut entries = Vec::new();
        while let Some(response) = responses.next().await {
            match response.map(|response| response.payload) {
                Ok(NetlinkPayload::InnerMessage(entry)) => entries.push(entry),
                Ok(NetlinkPayload::Error(refusal)) if !refusal.is_ack() => {
                    return Err(Error::NetlinkError(refusal));
                }
                Ok(NetlinkPayload::Done(end)) if let Some(code @ ..0) = end.code => {
                    return Err(Error::NetlinkError(ErrorMessage::new(code, Vec::new(), Vec::new())));
                }
                // An unusual device or route of the host must not hide vipd's own.
                Err(NetlinkProtoError::MalformedMessage { error, .. }) if flags == NLM_F_DUMP => {
                    tracing::debug!(%error, "an entry of the kernel's listing is not understood");
                }
                Err(error) => return Err(Error::NetlinkProtoError(error)),
                Ok(_) => {}
            }
        }
        Ok(entries)
    }
}
