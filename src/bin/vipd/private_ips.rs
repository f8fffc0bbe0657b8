//! Maintains the secondary private addresses that the Elastic IPs need on this host, and reports them to the engine.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use vipd_cloud::private_ips::Assigned;
use vipd_config::{Config, InForce};
use vipd_datapath::{Addresses, Interface as _};
use vipd_engine::decide::Event;
use vipd_model::{EniId, Vip};
use vipd_net::NetError;
use vipd_vpc::Stamp;
use vipd_vpc::ec2::Ec2;
use vipd_vpc::private_ips;

/// The interval between reads of the interface's addresses. While there is a problem, `RETRY_PAUSE` applies instead. A
/// reload triggers an immediate read.
const READ_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// How long startup waits for the first lookup of the secondary addresses. Without the result, a restarted owner would
/// give up the VIP.
const START_WAIT: Duration = Duration::from_secs(2);

pub struct Keeper {
    pub config: watch::Receiver<InForce>,
    pub cloud: Arc<Ec2>,
    pub eni: EniId,
    pub stamp: watch::Receiver<Stamp>,
    pub events: mpsc::Sender<Event>,
}

/// The secondary addresses in use, and a channel that reports which of them are present on the host.
struct Carried {
    ips: Vec<Ipv4Addr>,
    addresses: Addresses,
    present: watch::Receiver<BTreeSet<Vip>>,
}

impl Keeper {
    /// Spawns the background task, and waits up to `START_WAIT` for its first result.
    pub async fn start(self) {
        let (reported, mut first) = watch::channel(());
        tokio::spawn(self.run(reported));
        let _ = tokio::time::timeout(START_WAIT, first.changed()).await;
    }

    async fn run(mut self, reported: watch::Sender<()>) {
        let (mut assigned, mut carried, mut problem) = (Err(String::new()), None, None);
        loop {
            let config = Arc::clone(&self.config.borrow_and_update().config);
            let stamp = *self.stamp.borrow();
            // If this read fails, keep the result of the last successful read.
            let read = private_ips::read(&self.cloud, &self.eni, stamp).await;
            if read.is_ok() || assigned.is_err() {
                assigned = read;
            }
            let found = match &assigned {
                Ok(assigned) => self.carry(&config, assigned, &mut carried).await,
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
        assigned: &Assigned,
        carried: &mut Option<Carried>,
    ) -> Result<Vec<Ipv4Addr>, String> {
        let in_use = carried.as_ref().map_or(&[][..], |carried| &carried.ips);
        let ips = assigned.choose(&self.eni, config.vip.elastic_ips.len(), &config.aws.private_ips, in_use);
        let ips = ips.map_err(|unfit| unfit.to_string())?;
        let wanted: Vec<Vip> = ips.iter().filter_map(|ip| format!("{ip}/32").parse().ok()).collect();
        let refused = |error: NetError| format!("it cannot set its secondary addresses: {error}");
        let carried = match carried.take().filter(|carried| carried.ips == ips) {
            Some(same) => carried.insert(same),
            None => {
                let opened = Addresses::open(&config.vip.interface, wanted.clone(), 0).await;
                let (addresses, present) = opened.map_err(refused)?;
                carried.insert(Carried { ips: ips.clone(), addresses, present })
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

async fn until_changed(carried: &mut Option<Carried>) {
    if let Some(carried) = carried
        && carried.present.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
