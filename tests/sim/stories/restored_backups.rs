//! Two of three members start from backups.

use std::time::Duration;

use rand::RngExt as _;
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::simulator::chaos::{Act, OrderKind, none};
use crate::simulator::conditions::{Conditions, Setup};
use crate::simulator::disk::Unsaved;
use crate::simulator::runner::assert_holds_with_effect;
use crate::simulator::world::{Plan, World};
use crate::stories::Storyline;

pub const SAME_LEDGERS: &str = "all members end with the same ledger";
const KEEPS_ORDERS: &str = "the member that has its data keeps the orders";
const REBUILT: &str = "ledger rebuilt";

/// Long enough for a restart, its quarantine, and a member that joins again.
const SETTLING_TIME: Duration = Duration::from_secs(25);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Third {
    /// The third member runs all the time, so it knows that the others have lost data.
    Runs,
    /// The others go on without it for a while, so the histories differ.
    IsDown,
    /// It runs all the time, and hands over as soon as it is elected.
    IsWitness,
}

impl World {
    pub async fn majority_is_restored(&mut self, third: Third) -> Result<(), BrokenProperty> {
        let restored = if third == Third::IsWitness { [0, 1] } else { [1, 2] };
        restored.iter().for_each(|seat| self.seats[*seat].disk.copy());
        self.make_history(0, &[0, 1, 2]).await;
        self.order_and_wait(0, OrderKind::Drain(restored[1])).await;
        self.run_until(true_now() + Duration::from_secs(3)).await;
        self.env.referee.split_history();
        for seat in restored {
            self.seats[seat].kill(&self.env, Unsaved::Lost);
            self.seats[seat].disk.restore_copy();
        }
        if third == Third::IsDown {
            self.seats[0].kill(&self.env, Unsaved::Kept);
        }
        self.run_until(true_now() + Duration::from_secs(1)).await;
        restored.iter().for_each(|seat| self.act(Act::Start { seat: *seat }));
        if third == Third::IsDown {
            self.run_until(true_now() + Duration::from_secs(3)).await;
            self.make_history(1, &restored).await;
            self.act(Act::Start { seat: 0 });
        }
        self.run_until(true_now() + SETTLING_TIME).await;
        self.compare_ledgers(third)?;
        self.env.referee.join_history();
        self.until_recovered("after healing route = owner = address").await
    }

    /// Gives some orders through the member `via`, and moves the VIP among `seats`.
    async fn make_history(&mut self, via: usize, seats: &[usize]) {
        for _ in 0..self.rng.random_range(0..12) {
            if self.rng.random_ratio(1, 4) {
                let to = Some(seats[self.rng.random_range(0..seats.len())]);
                self.act(Act::Transfer { via, to });
                self.run_until(true_now() + Duration::from_millis(1_500)).await;
            } else {
                self.order_and_wait(via, OrderKind::Pause).await;
                self.order_and_wait(via, OrderKind::Resume).await;
            }
        }
    }

    async fn order_and_wait(&mut self, via: usize, what: OrderKind) {
        self.act(Act::Order { via, what });
        self.run_until(true_now() + Duration::from_millis(100)).await;
    }

    fn compare_ledgers(&self, third: Third) -> Result<(), BrokenProperty> {
        let applied: Vec<_> =
            (0..3).map(|seat| self.env.referee.member(seat).map(|(applied, _)| applied)).collect();
        let ledgers: Vec<_> = applied.iter().flatten().map(|applied| &applied.ledger).collect();
        if ledgers.len() != 3 || ledgers.iter().any(|ledger| *ledger != ledgers[0]) {
            let indexes: Vec<_> = applied.iter().flatten().map(|applied| applied.index).collect();
            return Err((SAME_LEDGERS, format!("the ledgers at the indexes {indexes:?} differ")));
        }
        if third != Third::IsDown && ledgers[0].drained.is_empty() {
            return Err((KEEPS_ORDERS, "the drain is forgotten".to_owned()));
        }
        if self.seats.iter().any(|seat| seat.disk.dropped_logs() > 0) {
            self.env.referee.count(REBUILT);
        }
        Ok(())
    }
}

pub fn plan(third: Third) -> Plan {
    let conditions = (third == Third::IsWitness)
        .then(|| Conditions { setup: Setup { witnesses: 1, ..Setup::plain(3) }, ..Conditions::none(3) });
    Plan { faults: none, story: Storyline::MajorityIsRestored(third), conditions, ..Plan::default() }
}

#[test]
fn split_histories_become_one() {
    assert_holds_with_effect(6, &plan(Third::IsDown), |tally| tally.has_happened(REBUILT));
}

#[test]
fn a_restored_majority_follows_the_third_member() {
    assert_holds_with_effect(4, &plan(Third::Runs), |tally| !tally.has_happened(REBUILT));
}

#[test]
fn a_restored_majority_follows_a_witness() {
    assert_holds_with_effect(4, &plan(Third::IsWitness), |tally| !tally.has_happened(REBUILT));
}
