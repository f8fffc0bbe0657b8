//! Token buckets that mirror EC2's rate limit for mutating calls: a burst of 50, then 5 per second. The limit applies
//! per account, region and action (EC2 API throttling page).

use std::collections::BTreeMap;

use crate::decide::timing::BUDGET_REFILL_INTERVAL;
use vipd_model::Time;
use vipd_model::route::Verb;

/// The budget of each action, by its name.
#[derive(Debug, Default)]
pub(super) struct Budgets(BTreeMap<&'static str, Budget>);

impl Budgets {
    /// Takes one call from the budget of `verb`. False if none is left.
    pub(super) fn take(&mut self, verb: Verb, now: Time) -> bool {
        self.0.entry(verb.action()).or_insert_with(|| Budget::full(now)).take(now)
    }
}

#[derive(Debug)]
struct Budget {
    tokens: u32,
    refilled: Time,
}

impl Budget {
    const BURST: u32 = 50;

    /// Creates a budget with all `BURST` tokens available.
    fn full(now: Time) -> Self {
        Self { tokens: Self::BURST, refilled: now }
    }

    fn take(&mut self, now: Time) -> bool {
        while self.tokens < Self::BURST && now.since(self.refilled) >= BUDGET_REFILL_INTERVAL {
            self.tokens += 1;
            self.refilled = self.refilled + BUDGET_REFILL_INTERVAL;
        }
        if self.tokens == Self::BURST {
            self.refilled = now;
        }
        let left = self.tokens > 0;
        self.tokens -= u32::from(left);
        left
    }
}
