//! Looks for unmanaged route tables that contain a route for a VIP. Their subnets lose access to the VIP when it moves.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::ec2::Ec2Client;
use super::{Ec2RequestStamp, UnmanagedRoute};
use vipd_cloud_traits::inspect::CloudInspector as _;
use vipd_config::ActiveConfig;
use vipd_engine::decide::Gate;
use vipd_runtime::send_if_changed;

/// How often the owner reads the VPC's tables. Reloading the configuration triggers an immediate read.
const READ_INTERVAL: Duration = Duration::from_mins(10);

/// The shorter interval used if the last read failed or found a VIP route in an unmanaged table.
const REREAD_INTERVAL: Duration = Duration::from_mins(1);

/// How often a non-owner checks whether it has become the owner and should start reading the tables.
const OWNER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Polls the VPC's tables whenever this member is the owner. Other members need not poll, because `status` shows the
/// owner's view. If a read fails, the previous result is kept. Runs until the process exits.
pub async fn watch(
    mut config: watch::Receiver<ActiveConfig>,
    cloud: Arc<Ec2Client>,
    gate: Arc<Gate>,
    stamp: watch::Receiver<Ec2RequestStamp>,
    found: watch::Sender<Vec<UnmanagedRoute>>,
) {
    loop {
        config.borrow_and_update();
        let owns = gate.current().is_some();
        let now = *stamp.borrow();
        let read =
            if owns { cloud.unmanaged_tables(now).await.map(|tables| tables.routes) } else { Ok(Vec::new()) };
        let for_the_vip = |route: &&UnmanagedRoute| route.concerns(&[]);
        let is_clean = read.as_ref().is_ok_and(|routes| !routes.iter().any(|route| for_the_vip(&route)));
        match read {
            Ok(routes) => {
                if send_if_changed(&found, routes.clone()) {
                    for UnmanagedRoute { table, vip, target, .. } in routes.iter().filter(for_the_vip) {
                        tracing::warn!(
                            %table, %vip, %target,
                            "a route table that vipd does not manage has a route for the VIP: it stays as it is when the VIP moves"
                        );
                    }
                }
            }
            Err(error) => tracing::debug!(%error, "the VPC's route tables cannot be read"),
        }
        let pause = match (owns, is_clean) {
            (false, _) => OWNER_CHECK_INTERVAL,
            (true, true) => READ_INTERVAL,
            (true, false) => REREAD_INTERVAL,
        };
        let _ = tokio::time::timeout(pause, config.changed()).await;
    }
}
