//! Keeps EC2's IP addresses cached and `aws.warm_connections` connections open, so that they are ready for a failover.
//!
//! The routes are also read periodically (see `decide`), which keeps one connection open.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Ec2RequestStamp;
use super::ec2::Ec2Client;
use vipd_config::ActiveConfig;

/// How often a request is sent to keep each connection open. This is well below the idle timeout (`http.rs`).
const WARM_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the process exits.
pub async fn keep(
    config: watch::Receiver<ActiveConfig>,
    cloud: Arc<Ec2Client>,
    stamp: watch::Receiver<Ec2RequestStamp>,
) {
    loop {
        let now = *stamp.borrow();
        let config = Arc::clone(&config.borrow().config);
        // A witness needs no warm connections, because it never changes a route.
        let connections = if config.is_witness() { 0 } else { config.aws.warm_connections };
        cloud.refresh_addresses().await;
        if let Err(error) = cloud.warm(connections, now).await {
            tracing::debug!(%error, "a warming read failed");
        }
        tokio::time::sleep(WARM_INTERVAL).await;
    }
}
