//! Token buckets that mirror EC2's rate limit for mutating calls: a burst of 50, then 5 per second. The limit applies
//! per account, region and action (EC2 API throttling page).

use std::collections::BTreeMap;

use crate::decide::timing::BUDGET_REFILL_INTERVAL;
use vipd_model::Time;
use vipd_model::route::RouteSwapAction;

/// The budget of each action, by its name.
#[derive(Debug, Default)]
pub(super) struct Ec2CallBudgets(BTreeMap<&'static str, TokenBucket>);

impl Ec2CallBudgets {
    /// Takes one call from the budget of `verb`. False if none is left.
    pub(super) fn take(&mut self, verb: RouteSwapAction, now: Time) -> bool {
        self.0.entry(verb.api_name()).or_insert_with(|| TokenBucket::full(now)).take(now)
    }
}

#[derive(Debug)]
struct TokenBucket {
    tokens: u32,
    refilled_at: Time,
}

impl TokenBucket {
    const BURST: u32 = 50;

    /// Creates a budget with all `BURST` tokens available.
    fn full(now: Time) -> Self {
        Self { tokens: Self::BURST, refilled_at: now }
    }

    fn take(&mut self, now: Time) -> bool {
        while self.tokens < Self::BURST && now.since(self.refilled_at) >= BUDGET_REFILL_INTERVAL {
            self.tokens += 1;
            self.refilled_at = self.refilled_at + BUDGET_REFILL_INTERVAL;
        }
        if self.tokens == Self::BURST {
            self.refilled_at = now;
        }
        let left = self.tokens > 0;
        self.tokens -= u32::from(left);
        left
    }
}
