//! Elastic IPs with their history, and the members' automatic public addresses. This file does no IO.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::Refusal;
use super::lag::{Lag, Lagged};
use crate::gateway::Translation;
use crate::spec::{Spec, Zone};

/// The delay until an association takes effect, unless `ec2 lag` sets another one for the allocation. AWS takes
/// seconds.
pub const DEFAULT_ASSOCIATION_LAG_MS: u64 = 2_000;
/// The number of changes that are kept for each Elastic IP, to serve stale reads.
const HISTORY_LENGTH: usize = 1024;

/// The public address of each private address that has one.
pub type PublicIps = BTreeMap<Ipv4Addr, Ipv4Addr>;

/// The public addresses as EC2 reports them, and the associations that are in effect.
pub struct Addresses {
    allocations: Vec<Allocation>,
    /// The automatic public addresses, by primary address. The gateway does not translate them.
    automatic: PublicIps,
    has_gateway: bool,
    lag: Lag<Update>,
    last_serial: u64,
    published: watch::Sender<PublicIps>,
}

/// One Elastic IP.
pub struct Allocation {
    /// The allocation id, such as `eipalloc-01`.
    pub id: String,
    pub public_ip: Ipv4Addr,
    /// The changes with their times, the oldest first.
    history: VecDeque<(u64, Option<Association>)>,
    /// The association that is in effect: the last one whose lag has elapsed.
    in_effect: Option<Association>,
}

/// A private address of an ENI, to which an Elastic IP can lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    pub member: String,
    pub eni: String,
    pub instance: String,
    pub private_ip: Ipv4Addr,
    is_primary: bool,
}

/// The result of one AssociateAddress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Association {
    /// A sequence number across the associations of all Elastic IPs.
    serial: u64,
    pub place: Place,
}

/// One Elastic IP as `addresses` prints it: its target according to EC2, and the member that actually gets its packets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressView {
    /// The allocation id, such as `eipalloc-01`.
    pub allocation: String,
    pub public_ip: Ipv4Addr,
    /// The associated member according to EC2. Null if the address is not associated.
    pub member: Option<String>,
    /// The associated private address according to EC2.
    pub private_ip: Option<Ipv4Addr>,
    /// The member to which the gateway sends packets. Null if it sends them nowhere.
    pub effective_member: Option<String>,
    /// True if a change has not taken effect yet. Comparing `member` with `effective_member` would miss a quick move
    /// away and back.
    pub pending: bool,
}

struct Update {
    allocation: String,
    association: Option<Association>,
}

impl Addresses {
    /// The spec's Elastic IPs, none of them associated.
    pub fn new(spec: &Spec) -> Self {
        let mut lag = Lag::default();
        let mut allocations = Vec::new();
        for ip in spec.allocations() {
            lag.set(&ip.allocation, DEFAULT_ASSOCIATION_LAG_MS);
            let history = [(0, None)].into();
            allocations.push(Allocation {
                id: ip.allocation,
                public_ip: ip.public_ip,
                history,
                in_effect: None,
            });
        }
        let has_gateway = spec.has_internet();
        let mut automatic = PublicIps::new();
        if has_gateway {
            automatic.extend(spec.zones.iter().map(|zone| (zone.ip, automatic_ip(zone.ip, 0))));
        }
        let published = watch::Sender::new(automatic.clone());
        Self { allocations, automatic, has_gateway, lag, last_serial: 0, published }
    }

    pub fn all(&self) -> &[Allocation] {
        &self.allocations
    }

    pub fn allocation(&self, id: &str) -> Result<&Allocation, Refusal> {
        self.allocations.iter().find(|a| a.id == id).ok_or_else(|| Refusal::NoAllocation(id.into()))
    }

    /// Returns the Elastic IP that has or once had this association id.
    pub fn allocation_of(&self, association_id: &str) -> Option<&Allocation> {
        let is_it =
            |(_, past): &(u64, Option<Association>)| past.as_ref().is_some_and(|a| a.id() == association_id);
        self.allocations.iter().find(|allocation| allocation.history.iter().any(is_it))
    }

    /// The Elastic IP that was on a private address at `at_ns`. `u64::MAX` means now.
    pub fn on(&self, private_ip: Ipv4Addr, at_ns: u64) -> Option<(&Allocation, &Association)> {
        self.associated(at_ns).find(|(_, association)| association.place.private_ip == private_ip)
    }

    /// The automatic public address of a private address.
    pub fn automatic(&self, private_ip: Ipv4Addr) -> Option<Ipv4Addr> {
        self.automatic.get(&private_ip).copied()
    }

    /// Subscribes to changes of the public addresses.
    pub fn subscribe(&self) -> watch::Receiver<PublicIps> {
        self.published.subscribe()
    }

    pub fn has_gateway(&self) -> bool {
        self.has_gateway
    }

    /// Attaches or detaches the internet gateway. The associations stay.
    pub fn set_gateway(&mut self, on: bool) {
        self.has_gateway = on;
    }

    /// Runs the checks of `associate` without changing anything.
    pub fn check(&self, id: &str, place: &Place, may_reassociate: bool) -> Result<(), Refusal> {
        let present = self.allocation(id)?.association(u64::MAX);
        if !self.has_gateway {
            return Err(Refusal::NoGateway);
        }
        match present {
            Some(present) if present.place != *place && !may_reassociate => {
                Err(Refusal::AlreadyAssociated { allocation: id.into(), association: present.id() })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Associates an Elastic IP, and disassociates any other one from that private address. Returns the new association
    /// id.
    pub fn associate(&mut self, id: &str, place: Place, now_ns: u64) -> Result<String, Refusal> {
        self.check(id, &place, true)?;
        let displaced = self.on(place.private_ip, u64::MAX).map(|(other, _)| other.id.clone());
        if let Some(displaced) = displaced.filter(|other| other != id) {
            self.change(&displaced, None, now_ns)?;
        }
        self.last_serial += 1;
        let association = Association { serial: self.last_serial, place };
        let association_id = association.id();
        self.change(id, Some(association), now_ns)?;
        Ok(association_id)
    }

    pub fn disassociate(&mut self, id: &str, now_ns: u64) -> Result<(), Refusal> {
        if self.allocation(id)?.association(u64::MAX).is_none() {
            return Err(Refusal::BadValue(format!("{id} is not associated")));
        }
        self.change(id, None, now_ns)
    }

    /// Disassociates all Elastic IPs from a deleted ENI. Their packets stop at once.
    pub fn vacate(&mut self, eni: &str, now_ns: u64) -> Result<(), Refusal> {
        let on_eni = self.associated(u64::MAX).filter(|(_, association)| association.place.eni == eni);
        let ids: Vec<_> = on_eni.map(|(allocation, _)| allocation.id.clone()).collect();
        for id in ids {
            self.change(&id, None, now_ns)?;
        }
        for allocation in &mut self.allocations {
            allocation.in_effect.take_if(|association| association.place.eni == eni);
        }
        Ok(())
    }

    /// Sets the delay until a change of this Elastic IP takes effect. 0 also makes its pending changes due at once.
    pub fn set_lag(&mut self, id: &str, ms: u64) -> Result<(), Refusal> {
        self.allocation(id)?;
        self.lag.set(id, ms);
        Ok(())
    }

    /// The Elastic IPs that lag, and by how many milliseconds.
    pub fn lags_ms(&self) -> &BTreeMap<String, u64> {
        self.lag.by_resource()
    }

    /// When the next change is due.
    pub fn next_due_ns(&self) -> Option<u64> {
        self.lag.next_ns()
    }

    /// Applies the changes whose lag has elapsed. Returns the translations that the gateway needs from now on.
    pub fn advance(&mut self, now_ns: u64) -> Vec<Translation> {
        while let Some(update) = self.lag.pop_due(now_ns) {
            if let Some(allocation) = self.allocations.iter_mut().find(|a| a.id == update.allocation) {
                allocation.in_effect = update.association;
            }
        }
        let translation = |allocation: &Allocation| {
            Some(Translation {
                public_ip: allocation.public_ip,
                private_ip: self.effective(allocation)?.private_ip,
            })
        };
        self.allocations.iter().filter_map(translation).collect()
    }

    pub fn view(&self) -> Vec<AddressView> {
        let view = |allocation: &Allocation| {
            let place = allocation.association(u64::MAX).map(|association| &association.place);
            AddressView {
                allocation: allocation.id.clone(),
                public_ip: allocation.public_ip,
                member: place.map(|place| place.member.clone()),
                private_ip: place.map(|place| place.private_ip),
                effective_member: self.effective(allocation).map(|place| place.member.clone()),
                pending: self.lag.is_pending(&allocation.id),
            }
        };
        self.allocations.iter().map(view).collect()
    }

    /// Returns the private address that gets an Elastic IP's packets. If different lags leave two Elastic IPs on one
    /// address, the newer association wins.
    fn effective<'a>(&self, allocation: &'a Allocation) -> Option<&'a Place> {
        let own = allocation.in_effect.as_ref()?;
        let mut all = self.allocations.iter().filter_map(|other| other.in_effect.as_ref());
        let is_displaced = all.any(|other| other.place == own.place && other.serial > own.serial);
        (self.has_gateway && !is_displaced).then_some(&own.place)
    }

    fn associated(&self, at_ns: u64) -> impl Iterator<Item = (&Allocation, &Association)> {
        self.allocations
            .iter()
            .filter_map(move |allocation| Some((allocation, allocation.association(at_ns)?)))
    }

    fn change(&mut self, id: &str, association: Option<Association>, now_ns: u64) -> Result<(), Refusal> {
        let former = self.allocation(id)?.association(u64::MAX).map(|former| former.place.clone());
        let update = Update { allocation: id.into(), association: association.clone() };
        self.lag.push(update, now_ns).map_err(|full| Refusal::Internal(full.into()))?;
        if let Some(allocation) = self.allocations.iter_mut().find(|a| a.id == id) {
            if allocation.history.len() >= HISTORY_LENGTH {
                allocation.history.pop_front();
            }
            allocation.history.push_back((now_ns, association));
        }
        self.renew_public_ips(former.as_ref());
        Ok(())
    }

    /// An Elastic IP on a primary address releases the automatic public address. When the Elastic IP leaves that
    /// address, the instance gets a different automatic one, unless it still has an Elastic IP.
    fn renew_public_ips(&mut self, left: Option<&Place>) {
        if let Some(left) = left.filter(|left| left.is_primary)
            && !self.associated(u64::MAX).any(|(_, association)| association.place.eni == left.eni)
        {
            self.automatic.insert(left.private_ip, automatic_ip(left.private_ip, 100));
        }
        let elastic =
            self.associated(u64::MAX).map(|(ip, association)| (association.place.private_ip, ip.public_ip));
        let mut all: PublicIps = elastic.collect();
        self.automatic.retain(|private_ip, _| !all.contains_key(private_ip));
        all.extend(&self.automatic);
        self.published.send_replace(all);
    }
}

/// Returns the automatic public address for the primary address in subnet `n`: 198.51.100.(`offset` + `n`).
fn automatic_ip(primary: Ipv4Addr, offset: u8) -> Ipv4Addr {
    let [_, _, n, _] = primary.octets();
    Ipv4Addr::new(198, 51, 100, offset + n)
}

impl Allocation {
    /// The association at `at_ns`. `u64::MAX` means now.
    pub fn association(&self, at_ns: u64) -> Option<&Association> {
        // If `at_ns` is older than the history, use the oldest change that is kept.
        let change = self.history.iter().rfind(|(changed_ns, _)| *changed_ns <= at_ns);
        change.or(self.history.front())?.1.as_ref()
    }
}

impl Place {
    /// Selects one of the ENI's addresses. The default is the primary address, as in EC2.
    pub fn new(zone: &Zone, private_ip: Option<Ipv4Addr>) -> Result<Self, Refusal> {
        let private_ip = private_ip.unwrap_or(zone.ip);
        if !zone.private_ips().any(|ip| ip == private_ip) {
            let eni = &zone.eni;
            return Err(Refusal::BadValue(format!(
                "The address {private_ip} is not assigned to the interface {eni}"
            )));
        }
        Ok(Self {
            member: zone.member.clone(),
            eni: zone.eni.clone(),
            instance: zone.instance.clone(),
            private_ip,
            is_primary: private_ip == zone.ip,
        })
    }
}

impl Association {
    /// Returns the association id, such as `eipassoc-00000001`.
    pub fn id(&self) -> String {
        format!("eipassoc-{:08x}", self.serial)
    }
}

impl Lagged for Update {
    fn resource(&self) -> &str {
        &self.allocation
    }

    fn has_same_subject(&self, other: &Self) -> bool {
        self.allocation == other.allocation
    }
}
