//! Monitors whether EC2 delivers the VIP's packets to this member's own network interface.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, mpsc, watch};

use super::ec2::Ec2Client;
use super::{CloudError, Ec2RequestStamp};
use vipd_cloud_traits::inspect::CloudInspector as _;
use vipd_config::{ActiveConfig, SourceDestCheck};
use vipd_engine::decide::Event;
use vipd_model::EniId;
use vipd_model::route::CloudErrorExplanation;

/// The interface is read every `aws.reconcile_s`, within these limits. With the shortest interval, seven members use 14 % of
/// the calls that EC2 allows an account.
const SHORTEST_INTERVAL: Duration = Duration::from_secs(5);
const LONGEST_INTERVAL: Duration = Duration::from_mins(1);

/// Polls the attributes of `eni` until the process exits, and reports whether this member may own the VIP. A reload
/// and `read_now` trigger an immediate read.
///
/// EC2 drops the VIP's packets while the source/dest check is on, or while the interface is not attached.
pub async fn watch(
    mut config: watch::Receiver<ActiveConfig>,
    cloud: Arc<Ec2Client>,
    eni: EniId,
    events: mpsc::Sender<Event>,
    stamp: watch::Receiver<Ec2RequestStamp>,
    read_now: Arc<Notify>,
) {
    let mut was_ineligible = false;
    let mut was_unread = false;
    loop {
        let in_force = Arc::clone(&config.borrow_and_update().config);
        let check = in_force.aws.source_dest_check;
        let now = *stamp.borrow();
        let finding = match check {
            // A reload may have just set `ignore`, so withdraw any earlier report that this member is ineligible.
            SourceDestCheck::Ignore => was_ineligible.then_some(Ok(None)),
            SourceDestCheck::Verify | SourceDestCheck::Fix => {
                Some(ineligible(&cloud, &eni, check, now).await)
            }
        };
        match finding {
            Some(Ok(why)) => {
                was_ineligible = why.is_some();
                was_unread = false;
                if events.send(Event::Ineligible(why)).await.is_err() {
                    return;
                }
            }
            Some(Err(error)) if !was_unread => {
                was_unread = true;
                tracing::warn!(%eni, %error, "the source/dest check cannot be read");
            }
            Some(Err(_)) | None => {}
        }
        let interval = in_force.aws.reconcile.clamp(SHORTEST_INTERVAL, LONGEST_INTERVAL);
        tokio::select! {
            biased;
            _ = tokio::time::timeout(interval, config.changed()) => {}
            () = read_now.notified() => {}
        }
    }
}

/// Returns why the state of `eni` prevents this member from owning the VIP, if it does.
pub async fn ineligible(
    cloud: &Ec2Client,
    eni: &EniId,
    check: SourceDestCheck,
    now: Ec2RequestStamp,
) -> Result<Option<CloudErrorExplanation>, CloudError> {
    let facts = match cloud.eni_facts(eni, now).await {
        Err(CloudError::NotFound { .. }) => {
            let reason = format!("EC2 knows no network interface {eni}");
            return Ok(Some(CloudErrorExplanation::new(reason, "correct aws.eni, or attach an interface")));
        }
        facts => facts?,
    };
    if !facts.attached {
        let reason = format!("the network interface {eni} is attached to no instance");
        return Ok(Some(CloudErrorExplanation::new(reason, "attach it to this one, or correct aws.eni")));
    }
    if !facts.source_dest_check {
        return Ok(None);
    }
    let mut reason = format!("the source/dest check of {eni} is on");
    if check == SourceDestCheck::Fix {
        let Err(error) = cloud.fix_source_dest_check(eni, now).await else { return Ok(None) };
        reason = format!("{reason}, and vipd cannot switch it off: {}", error.explain().reason);
    }
    let remedy = format!(
        "aws ec2 modify-network-interface-attribute --network-interface-id {eni} --no-source-dest-check"
    );
    Ok(Some(CloudErrorExplanation { cause: "source-dest-check".to_owned(), reason, remedy }))
}
