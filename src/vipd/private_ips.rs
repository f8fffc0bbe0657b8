//! Maintains the secondary private addresses that the Elastic IPs need on this host, and reports them to the engine.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use vipd_cloud_traits::private_ips::{AssignedPrivateIps, ElasticIpMapping, PAIRS_FILE};
use vipd_config::{ActiveConfig, Config};
use vipd_datapath::{KernelVipInterface, VipInterface as _};
use vipd_engine::decide::Event;
use vipd_model::{EniId, Vip};
use vipd_net::NetlinkError;
use vipd_node::timeline::EventTimeline;
use vipd_vpc::Ec2RequestStamp;
use vipd_vpc::ec2::Ec2Client;
use vipd_vpc::private_ips;

use super::leftovers;

/// The interval between reads of the interface's addresses. While there is a problem, `RETRY_PAUSE` applies instead. A
/// reload triggers an immediate read.
const READ_INTERVAL: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// How long startup waits for the first lookup of the secondary addresses. Without the result, a restarted owner would
/// give up the VIP.
const START_WAIT: Duration = Duration::from_secs(2);

pub struct PrivateIpTask {
    pub config: watch::Receiver<ActiveConfig>,
    pub cloud: Arc<Ec2Client>,
    pub eni: EniId,
    pub stamp: watch::Receiver<Ec2RequestStamp>,
    pub events: mpsc::Sender<Event>,
    pub timeline: EventTimeline,
}

/// The secondary addresses in use, and a channel that reports which of them are present on the host.
struct SecondaryAddresses {
    ips: Vec<Ipv4Addr>,
    addresses: KernelVipInterface,
    present: watch::Receiver<BTreeSet<Vip>>,
}

impl PrivateIpTask {
    /// Spawns the background task, and waits up to `START_WAIT` for its first result.
    pub async fn start(self) {
        let (reported, mut first) = watch::channel(());
        tokio::spawn(self.run(reported));
        let _ = tokio::time::timeout(START_WAIT, first.changed()).await;
    }

    async fn run(mut self, reported: watch::Sender<()>) {
        let mut assigned = Err(String::new());
        let mut carried = None;
        let mut problem = None;
        let config = Arc::clone(&self.config.borrow().config);
        let mut pairs = read_pairs(&config).await;
        loop {
            let config = Arc::clone(&self.config.borrow_and_update().config);
            let stamp = *self.stamp.borrow();
            // If this read fails, keep the result of the last successful read.
            let read = private_ips::read(&self.cloud, &self.eni, stamp).await;
            if read.is_ok() || assigned.is_err() {
                assigned = read;
            }
            let found = match &assigned {
                Ok(assigned) => self.carry(&config, assigned, &mut pairs, &mut carried).await,
                Err(why) => Err(why.clone()),
            };
            if let Some(why) = found.as_ref().err().filter(|why| problem.as_ref() != Some(*why)) {
                tracing::error!(%why, "this member cannot receive the Elastic IPs");
            }
            problem = found.as_ref().err().cloned();
            if self.events.send(Event::PrivateIps(found)).await.is_err() {
                return;
            }
            reported.send_replace(());
            tokio::select! {
                () = tokio::time::sleep(if problem.is_some() { RETRY_PAUSE } else { READ_INTERVAL }) => {}
                Ok(()) = self.config.changed() => {}
                () = until_changed(&mut carried) => {}
            }
        }
    }

    /// Selects the secondary addresses to use, and adds any that are missing from the host. The addresses stay when
    /// vipd stops, just as the Elastic IPs stay associated in EC2.
    async fn carry(
        &self,
        config: &Config,
        assigned: &AssignedPrivateIps,
        pairs: &mut Vec<ElasticIpMapping>,
        carried: &mut Option<SecondaryAddresses>,
    ) -> Result<Vec<Ipv4Addr>, String> {
        let ips = assigned.choose(&self.eni, &config.vip.elastic_ips, &config.aws.private_ips, pairs);
        let ips = ips.map_err(|unfit| unfit.to_string())?;
        record(config, &ips, pairs, &self.timeline).await;
        let wanted: Vec<Vip> = ips.iter().filter_map(host_address).collect();
        let refused = |error: NetlinkError| format!("it cannot set its secondary addresses: {error}");
        let carried = match carried.take().filter(|carried| carried.ips == ips) {
            Some(same) => carried.insert(same),
            None => {
                let opened = KernelVipInterface::open(&config.vip.interface, wanted.clone(), 0).await;
                let (addresses, present) = opened.map_err(refused)?;
                carried.insert(SecondaryAddresses { ips: ips.clone(), addresses, present })
            }
        };
        let present = carried.present.borrow_and_update().clone();
        for address in wanted.into_iter().filter(|address| !present.contains(address)) {
            tracing::info!(%address, "adding the secondary address for an Elastic IP");
            carried.addresses.restore(address).await.map_err(refused)?;
        }
        Ok(ips)
    }
}

fn host_address(ip: &Ipv4Addr) -> Option<Vip> {
    format!("{ip}/32").parse().ok()
}

async fn read_pairs(config: &Config) -> Vec<ElasticIpMapping> {
    ElasticIpMapping::parse_all(
        &tokio::fs::read_to_string(config.data_dir.join(PAIRS_FILE)).await.unwrap_or_default(),
    )
}

/// Removes the secondary addresses from a host whose cluster has no Elastic IP any more.
pub async fn remove_all(config: &Config, timeline: &EventTimeline) {
    record(config, &[], &mut read_pairs(config).await, timeline).await;
}

/// Saves that the Elastic IPs use `ips`, and removes the addresses of those that have left the list. An Elastic IP that has
/// only changed its address keeps the old one on the host, because its packets arrive there until EC2 has moved it.
async fn record(
    config: &Config,
    ips: &[Ipv4Addr],
    pairs: &mut Vec<ElasticIpMapping>,
    timeline: &EventTimeline,
) {
    let mut newer = Vec::new();
    for (allocation, address) in config.vip.elastic_ips.iter().zip(ips) {
        newer.push(ElasticIpMapping {
            allocation: allocation.clone(),
            address: *address,
            interface: config.vip.interface.clone(),
        });
    }
    for pair in pairs.iter() {
        let is_in_use = ips.contains(&pair.address) && pair.interface == config.vip.interface;
        if !is_in_use && (config.vip.elastic_ips.contains(&pair.allocation) || !remove(pair, timeline).await)
        {
            newer.push(pair.clone());
        }
    }
    if newer == *pairs {
        return;
    }
    *pairs = newer;
    let lines: Vec<_> = pairs.iter().map(|pair| format!("{pair}\n")).collect();
    let text = lines.concat();
    let path = config.data_dir.join(PAIRS_FILE);
    if let Err(error) = leftovers::write(path.clone(), text).await {
        let path = path.display();
        tracing::warn!(%error, "{path} cannot be written, so a change of vip.elastic_ips may move the other Elastic IPs");
    }
}

/// Returns false if the address stays on the host.
async fn remove(pair: &ElasticIpMapping, timeline: &EventTimeline) -> bool {
    let ElasticIpMapping { allocation, address, interface } = pair;
    let Some(address) = host_address(address) else { return true };
    let on_reset = timeline.on_reset(format!("the Elastic IP {allocation} has left the configuration"));
    match KernelVipInterface::remove_from(interface, address, on_reset).await {
        Ok(true) => {
            tracing::info!(%address, %allocation, "address removed: its Elastic IP has left the configuration")
        }
        Ok(false) => {}
        Err(error) => {
            tracing::warn!(%error, "a former secondary address stays on this host: ip address del {address} dev {interface}");
            return false;
        }
    }
    true
}

async fn until_changed(carried: &mut Option<SecondaryAddresses>) {
    if let Some(carried) = carried
        && carried.present.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
