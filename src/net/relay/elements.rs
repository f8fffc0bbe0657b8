//! Elements of the sets that [`rules`](super::rules) makes: flows, and the VIPs whose resets are held back.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use super::netfilter::{
    Batch, NFPROTO_INET, NFPROTO_NETDEV, NFT_MSG_DELSETELEM, NFT_MSG_GETSETELEM, NFT_MSG_NEWSETELEM,
    attribute, list, nested, text, values,
};
use super::{Flow, RelayError, rules};
use crate::model::{Name, Vip};

/// Numbers of linux/netfilter/nf_tables.h.
const NFTA_SET_ELEM_LIST_TABLE: u16 = 1;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_SET_ELEM_TIMEOUT: u16 = 4;
const NFTA_DATA_VALUE: u16 = 1;

/// Elements in one message: an attribute has at most 65535 bytes, and an IPv6 flow takes 64 of them.
const IN_MESSAGE: usize = 1000;

/// Adds each flow with its lifetime. One that is there keeps its own.
pub(super) async fn add(port: u16, former: &Name, flows: Vec<(Flow, Duration)>) -> Result<(), RelayError> {
    let flows = flows.into_iter().map(|(flow, lifetime)| (flow, Some(lifetime))).collect();
    change(&[NFT_MSG_NEWSETELEM], port, former, flows).await
}

/// nftables refuses to delete an element that is not there, and packets delete some. So each one is added first.
pub(super) async fn remove(port: u16, former: &Name, flows: Vec<Flow>) -> Result<(), RelayError> {
    let flows = flows.into_iter().map(|flow| (flow, None)).collect();
    change(&[NFT_MSG_NEWSETELEM, NFT_MSG_DELSETELEM], port, former, flows).await
}

/// For so long from now on, the kernel sends no resets from these VIPs. This has to take effect before EC2 moves a route,
/// and to start the program `nft` takes longer than a call.
pub(super) async fn hold_resets(port: u16, vips: &[Vip], lifetime: Duration) -> Result<(), RelayError> {
    let vips = vips.to_vec();
    let fill = move |batch: &mut Batch| {
        for set in [rules::HELD_V4, rules::HELD_V6] {
            // Without elements it is emptied.
            batch.push(NFT_MSG_DELSETELEM, NFPROTO_INET, &in_set(port, set));
        }
        for vip in vips.iter().filter(|_| !lifetime.is_zero()) {
            let (set, key) = match vip.ip() {
                IpAddr::V4(ip) => (rules::HELD_V4, ip.octets().to_vec()),
                IpAddr::V6(ip) => (rules::HELD_V6, ip.octets().to_vec()),
            };
            let (mut elements, mut list) = (Vec::new(), in_set(port, set));
            nested(&mut elements, NFTA_LIST_ELEM, &element(&key, Some(lifetime)));
            nested(&mut list, NFTA_SET_ELEM_LIST_ELEMENTS, &elements);
            batch.push(NFT_MSG_NEWSETELEM, NFPROTO_INET, &list);
        }
    };
    commit(fill, "resets could not be held back").await
}

/// The MAC addresses of the members whose kernels have answered the last probe.
pub(super) async fn answers(port: u16) -> io::Result<BTreeSet<Vec<u8>>> {
    let set = in_set(port, rules::ANSWERS);
    let parts = list(NFT_MSG_GETSETELEM, NFT_MSG_NEWSETELEM, NFPROTO_NETDEV, &set).await?;
    let lists = parts.iter().flat_map(|part| values(part, NFTA_SET_ELEM_LIST_ELEMENTS));
    let elements = lists.flat_map(|list| values(list, NFTA_LIST_ELEM));
    let keys = elements.flat_map(|element| values(element, NFTA_SET_ELEM_KEY));
    Ok(keys.flat_map(|key| values(key, NFTA_DATA_VALUE)).map(<[u8]>::to_vec).collect())
}

/// Sends one message of each kind for all flows, as one transaction of nftables.
async fn change(
    kinds: &'static [u16],
    port: u16,
    former: &Name,
    flows: Vec<(Flow, Option<Duration>)>,
) -> Result<(), RelayError> {
    let former = former.clone();
    let fill = move |batch: &mut Batch| {
        for kind in kinds {
            push(batch, *kind, port, &former, &flows);
        }
    };
    commit(fill, "its connections could not be listed").await
}

/// Carries out the requests of `fill`, all of them or none.
async fn commit(
    fill: impl FnOnce(&mut Batch) + Send + 'static,
    failed: &'static str,
) -> Result<(), RelayError> {
    let outcome = super::blocking(move || {
        let mut batch = Batch::new();
        fill(&mut batch);
        Ok(batch.commit())
    });
    outcome.await?.map_err(|error| match error.kind() {
        io::ErrorKind::PermissionDenied => RelayError::NotPermitted,
        _ => RelayError::Refused(format!("{failed}: {error}")),
    })
}

/// The attributes that name a set.
fn in_set(port: u16, name: &str) -> Vec<u8> {
    let mut set = Vec::new();
    attribute(&mut set, NFTA_SET_ELEM_LIST_TABLE, &text(&rules::table(port)));
    attribute(&mut set, NFTA_SET_ELEM_LIST_SET, &text(name));
    set
}

fn push(batch: &mut Batch, kind: u16, port: u16, former: &Name, flows: &[(Flow, Option<Duration>)]) {
    let (v4, v6): (Vec<_>, Vec<_>) = flows.iter().partition(|(flow, _)| flow.vip.ip().is_ipv4());
    for flows in v4.chunks(IN_MESSAGE).chain(v6.chunks(IN_MESSAGE)) {
        let Some((first, _)) = flows.first() else { continue };
        let mut elements = Vec::new();
        for (flow, lifetime) in flows {
            nested(&mut elements, NFTA_LIST_ELEM, &element(&key(flow), *lifetime));
        }
        let mut set = in_set(port, &rules::flows_set(first.vip, former));
        nested(&mut set, NFTA_SET_ELEM_LIST_ELEMENTS, &elements);
        batch.push(kind, NFPROTO_NETDEV, &set);
    }
}

fn key(flow: &Flow) -> Vec<u8> {
    let mut value = Vec::new();
    for (ip, port) in [(flow.client, flow.client_port), (flow.vip.ip(), flow.port)] {
        match ip {
            IpAddr::V4(ip) => value.extend(ip.octets()),
            IpAddr::V6(ip) => value.extend(ip.octets()),
        }
        // Each part of a key is aligned to 4 bytes.
        value.extend(port.to_be_bytes());
        value.extend([0; 2]);
    }
    value
}

fn element(key: &[u8], lifetime: Option<Duration>) -> Vec<u8> {
    let (mut data, mut element) = (Vec::new(), Vec::new());
    attribute(&mut data, NFTA_DATA_VALUE, key);
    nested(&mut element, NFTA_SET_ELEM_KEY, &data);
    if let Some(lifetime) = lifetime {
        let ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX).max(1);
        attribute(&mut element, NFTA_SET_ELEM_TIMEOUT, &ms.to_be_bytes());
    }
    element
}
