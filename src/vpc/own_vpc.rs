//! Prevents vipd from managing route tables that have the configured tag but belong to another VPC.
//!
//! A tag filter matches tables in the whole region, such as those of a staging VPC that was made from the same
//! template. But a route can only lead to an interface in its own VPC. A table that is listed by its id stays managed
//! even if it is in another VPC, so that the configuration error is reported.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use aws_sdk_ec2::types::RouteTable;
use parking_lot::Mutex;

use vipd_cloud_traits::inspect::ForeignRouteTables;
use vipd_model::{RouteTableId, Time};
use vipd_runtime::clock;

/// The minimum delay before retrying if neither EC2 nor IMDS returned the VPC id. Retries are spaced out because each
/// one delays a read of the routes.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// The VPC of this member's network interface.
#[derive(Default)]
pub(super) struct OwnVpc {
    id: OnceLock<String>,
    /// When the VPC's id was last requested. The lock is held during the request, so that concurrent reads wait for its
    /// result.
    asked: tokio::sync::Mutex<Option<Time>>,
    foreign: Mutex<ForeignRouteTables>,
}

impl OwnVpc {
    pub(super) fn get(&self) -> Option<&String> {
        self.id.get()
    }

    pub(super) fn set(&self, id: &str) {
        if !id.is_empty() {
            self.id.get_or_init(|| id.to_owned());
        }
    }

    /// Returns the tables that were excluded from the last tag lookup because they are in another VPC.
    pub(super) fn foreign(&self) -> ForeignRouteTables {
        self.foreign.lock().clone()
    }

    /// Removes the tables of other VPCs from `found`, except the `listed` ones. `ask` looks up this member's VPC, and
    /// runs only if the tables span several VPCs. If this member's VPC is unknown, all tables are kept. Keeping too
    /// many is safer: EC2 simply rejects a swap in another VPC, whereas a wrongly skipped table would keep its old
    /// route.
    pub(super) async fn select(
        &self,
        found: Vec<RouteTable>,
        listed: &[RouteTableId],
        ask: impl Future<Output = Option<String>>,
    ) -> Vec<RouteTable> {
        let vpcs = found.iter().filter_map(RouteTable::vpc_id).collect::<BTreeSet<_>>().len();
        if vpcs > 1 && found.iter().any(|table| unlisted_id(table, listed).is_some()) {
            self.learn(ask).await;
        }
        let Some(own) = self.get() else { return found };
        let mut managed = Vec::new();
        let mut foreign = ForeignRouteTables::new();
        for table in found {
            match (unlisted_id(&table, listed), table.vpc_id()) {
                (Some(id), Some(vpc)) if vpc != own => drop(foreign.insert(id, vpc.to_owned())),
                _ => managed.push(table),
            }
        }
        let mut known = self.foreign.lock();
        for (table, vpc) in foreign.iter().filter(|(table, _)| !known.contains_key(table)) {
            tracing::warn!(%table, %vpc, own_vpc = %own, "a route table of another VPC has the tag: vipd leaves it alone");
        }
        *known = foreign;
        managed
    }

    async fn learn(&self, ask: impl Future<Output = Option<String>>) {
        let mut asked = self.asked.lock().await;
        if self.get().is_some() || asked.is_some_and(|at| clock::now().since(at) < RETRY_PAUSE) {
            return;
        }
        let answer = ask.await;
        *asked = Some(clock::now());
        match answer {
            Some(id) => self.set(&id),
            None => tracing::warn!(
                "the route tables are in several VPCs, and this member's VPC is unknown: vipd manages all of them; allow \
                 ec2:DescribeNetworkInterfaces, or remove the tag from the other VPC's tables"
            ),
        }
    }
}

/// Returns the id of `table`, unless the configuration lists the table.
fn unlisted_id(table: &RouteTable, listed: &[RouteTableId]) -> Option<RouteTableId> {
    table.route_table_id()?.parse::<RouteTableId>().ok().filter(|id| !listed.contains(id))
}
