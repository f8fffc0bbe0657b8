//! Each term has at most one leader, and that leader does not resume the term after a restart.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_model::{Incarnation, Term};

use super::{Invariant, Observation};

#[derive(Default)]
pub struct OneLeader(BTreeMap<Term, (Incarnation, u64)>);

impl Invariant for OneLeader {
    const PROPERTY: &'static str = "one leader in a term";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::Leads { me, life, term, .. } = seen else { return None };
        let first = *self.0.entry(*term).or_insert((*me, *life));
        (first != (*me, *life)).then(|| {
            let (who, life_then) = first;
            format!("term {term}: {who} in its life {life_then}, then {me} in its life {life}")
        })
    }
}
