//! Monitors whether EC2 delivers the VIP's packets to this member's own network interface.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::ec2::Ec2;
use super::{CloudError, Stamp};
use vipd_config::{InForce, SourceDestCheck};
use vipd_engine::decide::Event;
use vipd_model::EniId;

/// How often the interface's attributes are read. Reloading the configuration triggers an immediate read.
const READ_INTERVAL: Duration = Duration::from_secs(60);

/// Polls the attributes of `eni` until the process exits, and reports whether this member may own the VIP.
///
/// EC2 drops the VIP's packets while the source/dest check is on, or while the interface is not attached.
pub async fn watch(
    mut config: watch::Receiver<InForce>,
    cloud: Arc<Ec2>,
    eni: EniId,
    events: mpsc::Sender<Event>,
    stamp: watch::Receiver<Stamp>,
) {
    let mut was_ineligible = false;
    loop {
        let check = config.borrow_and_update().config.aws.source_dest_check;
        let finding = match check {
            // A reload may have just set `ignore`, so withdraw any earlier report that this member is ineligible.
            SourceDestCheck::Ignore => was_ineligible.then_some(None),
            SourceDestCheck::Verify | SourceDestCheck::Fix => {
                let now = *stamp.borrow();
                ineligible(&cloud, &eni, check, now).await
            }
        };
        if let Some(why) = finding {
            was_ineligible = why.is_some();
            if events.send(Event::Ineligible(why)).await.is_err() {
                return;
            }
        }
        let _ = tokio::time::timeout(READ_INTERVAL, config.changed()).await;
    }
}

/// Checks whether the state of `eni` prevents this member from owning the VIP. Returns `Some(Some(reason))` if the
/// member is ineligible, and `Some(None)` if it is eligible. Returns `None` if the interface could not be read, in
/// which case the caller keeps its previous result.
pub async fn ineligible(
    cloud: &Ec2,
    eni: &EniId,
    check: SourceDestCheck,
    now: Stamp,
) -> Option<Option<String>> {
    let facts = match cloud.eni_facts(eni, now).await {
        Ok(facts) => facts,
        Err(CloudError::NotFound { .. }) => {
            return Some(Some(format!(
                "EC2 knows no network interface {eni}; correct aws.eni, or attach one"
            )));
        }
        Err(error) => {
            tracing::warn!(%eni, %error, "the source/dest check cannot be read");
            return None;
        }
    };
    if !facts.attached {
        return Some(Some(format!(
            "the network interface {eni} is attached to no instance; attach it to this one, or correct aws.eni"
        )));
    }
    if !facts.source_dest_check {
        return Some(None);
    }
    if check != SourceDestCheck::Fix {
        return Some(Some(format!(
            "the source/dest check of {eni} is on: aws ec2 modify-network-interface-attribute --network-interface-id {eni} \
             --no-source-dest-check, or set aws.source_dest_check = \"fix\""
        )));
    }
    let fixed = cloud.fix_source_dest_check(eni, now).await;
    Some(fixed.err().map(|error| format!("its source/dest check is on: {error}")))
}
