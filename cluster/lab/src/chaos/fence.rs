//! Checks EC2's call log for changes that a deposed owner has requested.

use anyhow::{bail, ensure};

use crate::ec2::calls::Call;

/// Tracks the newest claim under which a member has requested a change.
#[derive(Debug, Default)]
pub(super) struct Fence {
    newest: Option<Claim>,
    pub changes: usize,
}

#[derive(Debug, PartialEq, Eq)]
struct Claim {
    term: u64,
    epoch: u64,
    member: String,
}

impl Fence {
    /// Fails if the call requests a change under an older claim, or if two members use the same claim. Calls must be
    /// passed in their order of arrival.
    pub(super) fn check(&mut self, call: &Call) -> anyhow::Result<()> {
        if call.dry_run
            || !matches!(call.action.as_str(), "ReplaceRoute" | "CreateRoute" | "AssociateAddress")
        {
            return Ok(());
        }
        self.changes += 1;
        let (Some(term), Some(epoch), Some(member)) =
            (call.stamp.term, call.stamp.epoch, call.member.clone())
        else {
            bail!("EC2's call {} ({}) names no claim", call.id, call.action);
        };
        let claim = Claim { term, epoch, member };
        if let Some(newest) = &self.newest {
            let is_newer = term >= newest.term && epoch > newest.epoch;
            ensure!(
                is_newer || claim == *newest,
                "EC2's call {} is stale: {claim:?} after {newest:?}",
                call.id
            );
        }
        self.newest = Some(claim);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ec2::calls::Stamp;

    #[test]
    fn stale_and_shared_claims_are_refused() {
        let call = |member: &str, term, epoch| Call {
            action: "ReplaceRoute".into(),
            member: Some(member.into()),
            stamp: Stamp { term: Some(term), epoch: Some(epoch), ..Stamp::default() },
            ..Call::default()
        };
        for (next, is_fine) in [
            (call("az-a", 2, 5), true),
            (call("az-b", 3, 7), true),
            (Call { dry_run: true, ..call("az-b", 1, 2) }, true),
            (call("az-b", 1, 2), false),
            (call("az-b", 2, 5), false),
        ] {
            let mut fence = Fence::default();
            fence.check(&call("az-a", 2, 5)).unwrap();
            assert_eq!(fence.check(&next).is_ok(), is_fine, "{next:?}");
        }
    }
}
