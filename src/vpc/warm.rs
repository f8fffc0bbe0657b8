//! Keeps what a failover needs at hand: EC2's addresses, and as many open connections as `aws.warm_connections` says.
//!
//! The reads of the routes (`decide`) keep the credentials fresh and one connection open.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Stamp;
use super::ec2::Ec2;
use crate::config::InForce;

/// How often the connections are used. This is well below their idle timeout (`http.rs`).
const WARM_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the process exits.
pub async fn keep(config: watch::Receiver<InForce>, cloud: Arc<Ec2>, stamp: watch::Receiver<Stamp>) {
    loop {
        fault!(wait "start.warm");
        let (now, config) = (*stamp.borrow(), Arc::clone(&config.borrow().config));
        // A witness changes no route.
        let connections = if config.is_witness() { 0 } else { config.aws.warm_connections };
        cloud.refresh_addresses().await;
        if let Err(error) = cloud.warm(connections, now).await {
            tracing::debug!(%error, "a warming read failed");
        }
        tokio::time::sleep(WARM_INTERVAL).await;
    }
}
