//! Holds the route tables and ENIs with their history. Each change reaches the router's kernel tables after the table's
//! lag. Changes of Elastic IPs reach the internet gateway in the same way.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use netlink::Fib;
use serde::Serialize;
use tokio::sync::Notify;

use super::Refusal;
use super::addresses::{Addresses, Place};
use super::lag::{Lag, Update};
use crate::clock::boot_ns;
use crate::gateway::Gateway;
use crate::spec::{Spec, Zone};

/// The number of changes that are kept for each route, to serve stale reads.
const HISTORY_LENGTH: usize = 1024;

/// The state of EC2. All changes go through one lock, so the kernel gets them in the order of the call log.
pub struct State {
    /// The lab's names, subnets and members.
    pub spec: Spec,
    /// ENIs that were deleted.
    pub gone: Vec<String>,
    /// ENIs with source/dest check on.
    pub checked: Vec<String>,
    /// The Elastic IPs. Change them through `State`, so that the gateway follows.
    pub addresses: Addresses,
    /// `None` if the lab has no internet, or a test has no router.
    gateway: Option<Gateway>,
    routes: BTreeMap<(String, String), VecDeque<Change>>,
    /// The gateway or ENI that propagates each route, by table and destination.
    propagated: BTreeMap<(String, String), String>,
    /// Tags by table and key, besides those that every table has.
    tags: BTreeMap<(String, String), String>,
    lag: Lag,
    /// The last change of each route that has reached the router.
    effective: BTreeMap<(String, String), Change>,
    /// Wakes the task that calls `apply_due`, whenever a change is queued.
    pub queued: Arc<Notify>,
    fib: Fib,
}

#[derive(Clone, Debug)]
struct Change {
    at_ns: u64,
    eni: Option<String>,
}

/// Whether the route has to exist before a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// For CreateRoute, the route must not exist.
    Create,
    /// For ReplaceRoute, the route must exist.
    Replace,
    /// For a manual change, the route may or may not exist.
    Put,
}

/// One route as `routes` prints it: its target according to EC2, and the member that actually gets its packets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RouteView {
    /// The route table's id.
    pub table: String,
    /// The route's destination, such as `192.168.77.10/32`.
    pub destination: String,
    /// The target ENI according to EC2. Null if the route is deleted.
    pub target: Option<String>,
    /// The member that has the target ENI.
    pub member: Option<String>,
    /// `active`, `blackhole`, or `deleted` while packets still follow a deleted route.
    pub state: &'static str,
    /// The member to which the router sends packets. Null if it sends them nowhere.
    pub effective_member: Option<String>,
    /// When the last change reached the router, in CLOCK_BOOTTIME.
    pub effective_boot_ns: Option<u64>,
}

/// One route as EC2 shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Entry {
    /// The route table's id.
    pub table: String,
    /// The route's destination, such as `192.168.77.10/32`.
    pub destination: String,
    /// The target ENI.
    pub target: String,
    /// The ENI's member.
    pub member: Option<String>,
    /// `active` or `blackhole`.
    pub state: &'static str,
}

impl State {
    /// Creates the state that the spec describes, and installs its initial routes in the kernel.
    pub async fn new(spec: Spec, fib: Fib, now_ns: u64) -> Result<Self, Refusal> {
        // An overlay address needs the source/dest check off. Without one, the check is on, as on a new instance.
        let checked = if spec.vips.is_empty() {
            spec.zones.iter().map(|zone| zone.eni.clone()).collect()
        } else {
            Vec::new()
        };
        let mut state = Self {
            addresses: Addresses::new(&spec),
            gateway: (spec.has_internet() && matches!(fib, Fib::Router(_))).then(Gateway::default),
            spec,
            gone: Vec::new(),
            checked,
            routes: BTreeMap::new(),
            propagated: BTreeMap::new(),
            tags: BTreeMap::new(),
            lag: Lag::default(),
            effective: BTreeMap::new(),
            queued: Arc::default(),
            fib,
        };
        if let Some(eni) = state.spec.initial_route.clone() {
            for table in state.spec.tables.clone() {
                for vip in state.spec.vips.clone() {
                    state.set(&table.id, &vip, &eni, Mode::Put, now_ns).await?;
                }
            }
        }
        state.apply_due(now_ns).await?;
        Ok(state)
    }

    /// The ENI's zone, unless the ENI was deleted.
    pub fn eni(&self, id: &str) -> Result<&Zone, Refusal> {
        match self.spec.zones.iter().find(|zone| zone.eni == id) {
            Some(zone) if !self.gone.iter().any(|gone| gone == id) => Ok(zone),
            _ => Err(Refusal::NoEni(id.into())),
        }
    }

    /// Runs the checks of `set` without changing anything.
    pub fn check(&self, table: &str, destination: &str, eni: &str, mode: Mode) -> Result<(), Refusal> {
        if !self.spec.tables.iter().any(|t| t.id == table) {
            return Err(Refusal::NoTable(table.into()));
        }
        parse_cidr(destination)?;
        self.eni(eni)?;
        let there = self.target(table, destination, u64::MAX).is_some();
        match mode {
            Mode::Create if there => Err(Refusal::RouteExists(destination.into())),
            Mode::Replace if !there => Err(Refusal::NoRoute(destination.into())),
            Mode::Create | Mode::Replace | Mode::Put => Ok(()),
        }
    }

    /// Points a route at an ENI. Without a lag, the route is in effect when this returns.
    pub async fn set(
        &mut self,
        table: &str,
        destination: &str,
        eni: &str,
        mode: Mode,
        now_ns: u64,
    ) -> Result<(), Refusal> {
        self.check(table, destination, eni, mode)?;
        self.change(table, destination, Some(eni.into()), now_ns).await
    }

    /// Checks that the route exists, so that it can be deleted.
    pub fn check_route_exists(&self, table: &str, destination: &str) -> Result<(), Refusal> {
        if !self.spec.tables.iter().any(|t| t.id == table) {
            return Err(Refusal::NoTable(table.into()));
        }
        if self.target(table, destination, u64::MAX).is_none() {
            return Err(Refusal::NothingToDelete { table: table.into(), destination: destination.into() });
        }
        Ok(())
    }

    /// Deletes a route.
    pub async fn delete(&mut self, table: &str, destination: &str, now_ns: u64) -> Result<(), Refusal> {
        self.check_route_exists(table, destination)?;
        self.change(table, destination, None, now_ns).await
    }

    async fn change(
        &mut self,
        table: &str,
        destination: &str,
        eni: Option<String>,
        now_ns: u64,
    ) -> Result<(), Refusal> {
        let update = Update { table: table.into(), destination: destination.into(), eni: eni.clone() };
        self.lag.push(update, now_ns).map_err(|full| Refusal::Internal(full.into()))?;
        self.queued.notify_one();
        self.apply_due(now_ns).await?;
        self.record_change(table, destination, eni, now_ns);
        Ok(())
    }

    /// Associates an Elastic IP, and returns the id of the association. Packets follow after the Elastic IP's lag.
    pub async fn associate(
        &mut self,
        allocation: &str,
        place: Place,
        now_ns: u64,
    ) -> Result<String, Refusal> {
        let association = self.addresses.associate(allocation, place, now_ns)?;
        self.queued.notify_one();
        self.apply_due(now_ns).await?;
        Ok(association)
    }

    /// Ends the association of an Elastic IP. Packets stop after its lag.
    pub async fn disassociate(&mut self, allocation: &str, now_ns: u64) -> Result<(), Refusal> {
        self.addresses.disassociate(allocation, now_ns)?;
        self.queued.notify_one();
        self.apply_due(now_ns).await
    }

    /// Attaches or detaches the internet gateway. Packets follow at once.
    pub async fn set_gateway(&mut self, on: bool, now_ns: u64) -> Result<(), Refusal> {
        if !self.spec.has_internet() {
            return Err(Refusal::BadValue(
                "the lab has no internet gateway; vip-lab up --elastic-ips 1 adds it".into(),
            ));
        }
        self.addresses.set_gateway(on);
        self.apply_due(now_ns).await
    }

    /// Sets the delay until a change takes effect, for one table or Elastic IP, or for all tables if `table` is `None`.
    /// 0 also applies the pending changes.
    pub async fn set_lag(&mut self, table: Option<&str>, ms: u64, now_ns: u64) -> Result<(), Refusal> {
        match table {
            Some(table) if self.spec.tables.iter().any(|t| t.id == table) => self.lag.set(table, ms),
            Some(allocation) if allocation.starts_with("eipalloc-") => {
                self.addresses.set_lag(allocation, ms)?
            }
            Some(unknown) => return Err(Refusal::NoTable(unknown.into())),
            None => self.spec.tables.iter().for_each(|table| self.lag.set(&table.id, ms)),
        }
        self.apply_due(now_ns).await
    }

    /// The tables and Elastic IPs that lag, and by how many milliseconds.
    pub fn lags_ms(&self) -> BTreeMap<&String, &u64> {
        self.lag.by_resource().iter().chain(self.addresses.lags_ms()).collect()
    }

    /// Returns when the next pending change is due.
    pub fn next_due_ns(&self) -> Option<u64> {
        self.lag.next_ns().into_iter().chain(self.addresses.next_due_ns()).min()
    }

    /// Applies the changes whose lag has elapsed to the router.
    pub async fn apply_due(&mut self, now_ns: u64) -> Result<(), Refusal> {
        while let Some(Update { table, destination, eni }) = self.lag.pop_due(now_ns) {
            self.update_kernel_route(&table, &destination, eni.as_deref()).await?;
            self.effective.insert((table, destination), Change { at_ns: boot_ns(), eni });
        }
        let translations = self.addresses.advance(now_ns);
        if let Some(gateway) = &mut self.gateway {
            gateway.translate(translations).await.map_err(|error| Refusal::Internal(format!("{error:#}")))?;
        }
        Ok(())
    }

    /// Propagates a route from `by` into a table, or ends the propagation if `by` is `None`. Packets never follow such
    /// a route, because the lab has no such gateway.
    pub fn propagate(&mut self, table: &str, destination: &str, by: Option<String>) -> Result<(), Refusal> {
        if !self.spec.tables.iter().any(|t| t.id == table) {
            return Err(Refusal::NoTable(table.into()));
        }
        parse_cidr(destination)?;
        let place = (table.to_owned(), destination.to_owned());
        match by {
            Some(by) => self.propagated.insert(place, by),
            None => self.propagated.remove(&place),
        };
        Ok(())
    }

    /// Returns the destination and the gateway of each route that is propagated into a table.
    pub fn propagated(&self, table: &str) -> impl Iterator<Item = (&str, &str)> {
        let of_table = self.propagated.iter().filter(move |((of, _), _)| of == table);
        of_table.map(|((_, destination), by)| (destination.as_str(), by.as_str()))
    }

    /// Deletes or restores an ENI. A deleted ENI loses its Elastic IPs, and its routes are black holes.
    pub async fn set_gone(&mut self, eni: &str, gone: bool) -> Result<(), Refusal> {
        if !self.spec.zones.iter().any(|z| z.eni == eni) {
            return Err(Refusal::NoEni(eni.into()));
        }
        self.gone.retain(|g| g != eni);
        if gone {
            self.gone.push(eni.into());
            let now_ns = boot_ns();
            self.addresses.vacate(eni, now_ns)?;
            self.queued.notify_one();
            self.apply_due(now_ns).await?;
        }
        for ((table, destination), change) in &self.effective {
            if change.eni.as_deref() == Some(eni) {
                self.update_kernel_route(table, destination, Some(eni)).await?;
            }
        }
        Ok(())
    }

    /// Turns an ENI's source/dest check on or off. The caller must update the router's packet filter.
    pub fn set_checked(&mut self, eni: &str, on: bool) -> Result<(), Refusal> {
        self.eni(eni)?;
        self.checked.retain(|c| c != eni);
        if on {
            self.checked.push(eni.into());
        }
        Ok(())
    }

    /// Sets a tag of a table. `None` removes a tag that this function has set.
    pub fn tag(&mut self, table: &str, key: &str, value: Option<String>) -> Result<(), Refusal> {
        if !self.spec.tables.iter().any(|t| t.id == table) {
            return Err(Refusal::NoTable(table.into()));
        }
        let place = (table.to_owned(), key.to_owned());
        match value {
            Some(value) => {
                self.tags.insert(place, value);
            }
            None => {
                let there = self.tags.remove(&place);
                there.ok_or_else(|| {
                    Refusal::BadValue(format!("{table} has no tag {key} that was put by hand"))
                })?;
            }
        }
        Ok(())
    }

    /// Every tag of a table.
    pub fn tags(&self, table: &str) -> Vec<(String, String)> {
        let mut all = vec![
            ("Name".to_owned(), format!("{}-{table}", self.spec.name)),
            ("vipd:cluster".to_owned(), self.spec.cluster.clone()),
        ];
        let own = self.tags.iter().filter(|((of, _), _)| of == table);
        all.extend(own.map(|((_, key), value)| (key.clone(), value.clone())));
        all
    }

    /// Every route as it was at `at_ns`. `u64::MAX` means now.
    pub fn entries(&self, at_ns: u64) -> Vec<Entry> {
        self.places()
            .filter_map(|(table, destination)| {
                let target = self.target(table, destination, at_ns)?.to_owned();
                let state = if self.gone.contains(&target) { "blackhole" } else { "active" };
                let member = self.spec.zones.iter().find(|z| z.eni == target).map(|z| z.member.clone());
                Some(Entry { table: table.clone(), destination: destination.clone(), target, member, state })
            })
            .collect()
    }

    /// Every route that EC2 shows or that packets follow.
    pub fn view(&self) -> Vec<RouteView> {
        let views = self.places().map(|place @ (table, destination)| {
            let target = self.target(table, destination, u64::MAX);
            let effective = self.effective.get(place);
            let effective_zone = effective.and_then(|change| self.eni(change.eni.as_deref()?).ok());
            RouteView {
                table: table.clone(),
                destination: destination.clone(),
                target: target.map(str::to_owned),
                member: target.and_then(|eni| self.spec.zone(eni).ok()).map(|zone| zone.member.clone()),
                state: match target {
                    Some(eni) if self.eni(eni).is_ok() => "active",
                    Some(_) => "blackhole",
                    None => "deleted",
                },
                effective_member: effective_zone.map(|zone| zone.member.clone()),
                effective_boot_ns: effective.map(|change| change.at_ns),
            }
        });
        views.filter(|view| view.target.is_some() || view.effective_member.is_some()).collect()
    }

    /// Returns the table and destination of every route that has ever existed, in the order of the tables.
    fn places(&self) -> impl Iterator<Item = &(String, String)> {
        self.spec.tables.iter().flat_map(|t| self.routes.keys().filter(move |(table, _)| *table == t.id))
    }

    fn target(&self, table: &str, destination: &str, at_ns: u64) -> Option<&str> {
        let changes = self.routes.get(&(table.to_owned(), destination.to_owned()))?;
        // If `at_ns` is older than the history, use the oldest change that is kept.
        let at = changes.iter().rev().find(|c| c.at_ns <= at_ns).or_else(|| changes.front())?;
        at.eni.as_deref()
    }

    fn record_change(&mut self, table: &str, destination: &str, eni: Option<String>, at_ns: u64) {
        let changes = self.routes.entry((table.into(), destination.into())).or_default();
        if changes.len() >= HISTORY_LENGTH {
            changes.pop_front();
        }
        changes.push_back(Change { at_ns, eni });
    }

    async fn update_kernel_route(
        &self,
        table: &str,
        destination: &str,
        eni: Option<&str>,
    ) -> Result<(), Refusal> {
        let Some(table) = self.spec.tables.iter().find(|t| t.id == table) else { return Ok(()) };
        let cidr = parse_cidr(destination)?;
        let zone = eni.and_then(|eni| self.eni(eni).ok());
        let gateway: Option<IpAddr> =
            zone.map(|zone| if cidr.0.is_ipv4() { zone.ip.into() } else { zone.ip_v6.into() });
        self.fib.put(table.kernel, cidr, gateway).await.map_err(Refusal::Internal)
    }
}

fn parse_cidr(text: &str) -> Result<(IpAddr, u8), Refusal> {
    let bad = || {
        Refusal::BadValue(format!(
            "Value ({text}) for parameter destinationCidrBlock is invalid. This is not a valid CIDR block."
        ))
    };
    let (ip, length) = text.split_once('/').ok_or_else(bad)?;
    let length: u8 = length.parse().map_err(|_| bad())?;
    let ip: IpAddr = ip.parse().map_err(|_| bad())?;
    if length > if ip.is_ipv4() { 32 } else { 128 } {
        return Err(bad());
    }
    Ok((ip, length))
}

pub mod netlink {
    //! Changes the router's kernel tables through rtnetlink, because a route change must not wait for `ip` to start.

    use std::net::IpAddr;

    use rtnetlink::{Handle, RouteMessageBuilder};

    /// The router's kernel routing tables, or a stub for tests without a router.
    pub enum Fib {
        /// There is no router, so routes have no effect.
        Absent,
        /// A handle that was opened in the router's namespace.
        Router(Handle),
    }

    impl Fib {
        /// Opens rtnetlink in the calling thread's namespace. The reader task ends with the runtime.
        pub fn open() -> std::io::Result<Self> {
            let (connection, handle, _) = rtnetlink::new_connection()?;
            tokio::spawn(connection);
            Ok(Self::Router(handle))
        }

        /// Adds or replaces the route through `gateway`, or removes the route if `gateway` is `None`. Each takes one
        /// message to the kernel.
        pub async fn put(
            &self,
            table: u32,
            cidr: (IpAddr, u8),
            gateway: Option<IpAddr>,
        ) -> Result<(), String> {
            let Self::Router(handle) = self else { return Ok(()) };
            let route = RouteMessageBuilder::<IpAddr>::new_static()
                .table_id(table)
                .destination_prefix(cidr.0, cidr.1);
            let done = match gateway {
                Some(gateway) => handle.route().replace(route.gateway(gateway).build()).execute().await,
                None => match handle.route().del(route.build()).execute().await {
                    // ESRCH: there was no such route.
                    Err(rtnetlink::Error::NetlinkError(message)) if message.code == -3 => Ok(()),
                    other => other,
                },
            };
            done.map_err(|error| error.to_string())
        }
    }
}
