//! The reasons for planned moves. The ledger stores each reason twice: as a [`Cause`] for decisions and metrics, and as
//! a human-readable sentence.
//!
//! Records from before 0.3 have only the sentence. [`Cause::of_sentence`] parses those, with its own copy of their words.

use serde::{Deserialize, Deserializer, Serialize};
use strum::VariantArray as _;

use super::{Handover, Kind, Move};
use vipd_model::{Ineligible, Name};

/// The cause of a switchover.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Cause {
    /// HAProxy on the owner is unhealthy.
    Health,
    /// The owner's vipd is being stopped.
    Stop,
    Drain,
    Failback,
    /// The owner cannot reach EC2.
    Ec2,
    /// The owner has become ineligible: it is a witness, or there is a problem with its interface or its source/dest
    /// check.
    #[strum(serialize = "not-eligible")]
    Ineligible,
    /// EC2 denies the owner permission to change some or all of the routes.
    Permission,
    /// For several seconds, some routes have led to no member that can serve clients. The owner could not repair them.
    Unserved,
    /// The owner is leaving the cluster.
    Membership,
    /// An operator requested the move.
    Operator,
    /// AWS has announced that it will interrupt or terminate the owner's instance.
    Notice,
    /// An earlier move has cost the clients a declared part, which their former member serves.
    Return,
}

/// Why an owner gives the VIP away.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reason {
    pub cause: Cause,
    pub text: String,
}

impl Reason {
    /// Returns the reason that is recorded for `vipctl transfer-leader`.
    pub fn asked() -> Self {
        Self { cause: Cause::Operator, text: ASKED.to_owned() }
    }

    /// Returns the reason for a move to the member that serves the Elastic IPs. Unlike other failbacks, it does not depend on
    /// `policy.failback`.
    pub fn to_elastic_ips(to: &Name) -> Self {
        Self { cause: Cause::Failback, text: format!("return: {to} serves the Elastic IPs") }
    }

    /// Returns the reason for a move away from an ineligible owner. The cause is `Drain` for a drained owner, and
    /// `Membership` for an owner that is leaving the cluster. This holds even if the move had to wait until another
    /// member could take over.
    pub fn ineligible(owner: &Name, why: &Ineligible) -> Self {
        let cause = match why {
            Ineligible::Drained => Cause::Drain,
            Ineligible::LeavesCluster => Cause::Membership,
            Ineligible::Witness | Ineligible::UnknownInterface | Ineligible::Host(_) => Cause::Ineligible,
        };
        Self { cause, text: Cause::Ineligible.words(owner, &why.to_string()) }
    }
}

const ASKED: &str = "asked by an operator";

impl Cause {
    /// Builds the reason that is recorded when `owner` hands over the VIP. `why` gives the details, and may be empty.
    pub fn reason(self, owner: &Name, why: &str) -> Reason {
        Reason { cause: self, text: self.words(owner, why) }
    }

    /// Returns the human-readable sentence for this cause.
    pub fn words(self, owner: &Name, why: &str) -> String {
        match self {
            Cause::Health => format!("HAProxy on {owner} is unhealthy: {why}"),
            Cause::Stop => format!("{owner} is stopping"),
            Cause::Drain => format!("{owner} is drained"),
            Cause::Failback => format!("failback: {why}"),
            Cause::Ec2 => format!("{owner} does not reach EC2: {why}"),
            Cause::Ineligible => format!("{owner} may not own: {why}"),
            Cause::Permission => format!("{owner} may not change every route: {why}"),
            Cause::Unserved => format!("clients are not served by {owner}: {why}"),
            Cause::Membership => format!("{owner} leaves the cluster"),
            Cause::Operator => ASKED.to_owned(),
            Cause::Notice => format!("{owner} has a notice from AWS: {why}"),
            Cause::Return => format!("return: {owner} lacks {why}"),
        }
    }

    /// Parses the cause from `sentence`, for records without a stored cause. An unrecognized sentence yields
    /// `Cause::Operator`.
    fn of_sentence(owner: &Name, sentence: &str) -> Self {
        // The first match counts.
        let beginnings = [
            (format!("{owner} is stopping"), Cause::Stop),
            (format!("{owner} is drained"), Cause::Drain),
            (format!("{owner} may not own: it is drained"), Cause::Drain),
            (format!("{owner} leaves the group"), Cause::Membership),
            (format!("{owner} may not own: it leaves the group"), Cause::Membership),
            (format!("{owner} may not own: "), Cause::Ineligible),
            (format!("HAProxy on {owner} is unhealthy: "), Cause::Health),
            ("failback: ".to_owned(), Cause::Failback),
            (format!("{owner} does not reach EC2: "), Cause::Ec2),
            (format!("{owner} may not change every route: "), Cause::Permission),
            (format!("clients are not served by {owner}: "), Cause::Unserved),
            (format!("{owner} has a notice from AWS: "), Cause::Notice),
            (format!("return: {owner} lacks "), Cause::Return),
        ];
        let found = beginnings.into_iter().find(|(words, _)| sentence.starts_with(words));
        found.map_or(Cause::Operator, |(_, cause)| cause)
    }
}

/// Deserializes a stored cause. An unknown cause, written by a newer version, becomes `None` so that the rest of the
/// record can still be read.
pub(super) fn known_cause<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Cause>, D::Error> {
    let Some(name) = Option::<String>::deserialize(from)? else { return Ok(None) };
    Ok(Cause::deserialize(serde::de::value::StrDeserializer::<D::Error>::new(&name)).ok())
}

impl Handover {
    pub fn cause(&self) -> Cause {
        self.stored_cause.unwrap_or_else(|| Cause::of_sentence(&self.from, &self.reason))
    }
}

impl Move {
    /// Returns the cause of a switchover, or `None` for any other kind of move.
    pub fn cause(&self) -> Option<Cause> {
        let Self { kind: Kind::Switchover, from: Some(from), .. } = self else { return None };
        Some(self.stored_cause.unwrap_or_else(|| Cause::of_sentence(from, &self.reason)))
    }
}

/// Returns the metric label for a move. Labels come from a small fixed set, and never contain free text from an
/// operator or from HAProxy.
pub fn label(moved: &Move) -> &'static str {
    match moved.kind {
        Kind::First => FIRST,
        Kind::Failover => LOST,
        Kind::Renewal => "renewal",
        Kind::Switchover => moved.cause().unwrap_or(Cause::Operator).into_str(),
    }
}

const FIRST: &str = "first-start";
const LOST: &str = "leader-lost";

/// Returns every pair of move kind and [`label`] that the metrics count. Renewals are excluded, because they do not
/// move the VIP.
pub fn counted() -> Vec<(&'static str, &'static str)> {
    let switchovers = Cause::VARIANTS.iter().map(|cause| (Kind::Switchover.into_str(), cause.into_str()));
    [(Kind::First.into_str(), FIRST), (Kind::Failover.into_str(), LOST)]
        .into_iter()
        .chain(switchovers)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::{Command, Ledger};
    use vipd_model::{Term, WallMs};

    fn name(text: &str) -> Name {
        text.parse().expect("a name")
    }

    #[test]
    fn stored_sentences_name_their_causes() {
        for (sentence, cause) in [
            ("HAProxy on a is unhealthy: a is stopping", Cause::Health),
            ("a is stopping", Cause::Stop),
            ("a is drained", Cause::Drain),
            ("a may not own: it is drained", Cause::Drain),
            ("failback: b has priority 200", Cause::Failback),
            ("a does not reach EC2: no answer", Cause::Ec2),
            ("a may not own: it is a witness", Cause::Ineligible),
            ("a may not change every route: denied", Cause::Permission),
            ("clients are not served by a: a is drained", Cause::Unserved),
            ("a leaves the group", Cause::Membership),
            ("a may not own: it leaves the group", Cause::Membership),
            ("asked by an operator", Cause::Operator),
            ("b is stopping", Cause::Operator),
        ] {
            assert_eq!(Cause::of_sentence(&name("a"), sentence), cause, "{sentence}");
        }
    }

    /// Applies a handover with these JSON fields. Returns its cause, and the cause of its move after a snapshot.
    fn causes(fields: &str) -> [Option<Cause>; 2] {
        let claim =
            |member, term| Command::Claim { member: name(member), term, at: WallMs(0), routes: vec![] };
        let entry = format!(r#"{{"type":"handover","from":"a","to":"b","term":1,"at":0,{fields}}}"#);
        let mut ledger = Ledger::default();
        ledger.apply(1, 1, &claim("a", Term(1)));
        ledger.apply(2, 1, &serde_json::from_str(&entry).unwrap());
        let announced = ledger.handover.as_ref().map(Handover::cause);
        ledger.apply(3, 2, &claim("b", Term(2)));
        let restored: Ledger = serde_json::from_str(&serde_json::to_string(&ledger).unwrap()).unwrap();
        [announced, restored.last_move().unwrap().cause()]
    }

    #[test]
    fn stored_cause_names_are_stable() {
        let names = r#"["health","stop","drain","failback","ec2","ineligible","permission","unserved","membership","operator","notice","return"]"#;
        assert_eq!(serde_json::to_string(&Cause::VARIANTS).unwrap(), names);
    }

    #[test]
    fn a_stored_cause_wins_over_the_sentence() {
        assert_eq!(causes(r#""reason":"a is stopping","cause":"unserved""#), [Some(Cause::Unserved); 2]);
    }

    #[test]
    fn other_versions_fall_back_to_the_sentence() {
        assert_eq!(causes(r#""reason":"a is stopping""#), [Some(Cause::Stop); 2]);
        assert_eq!(causes(r#""reason":"a is stopping","cause":"new-cause""#), [Some(Cause::Stop); 2]);
    }
}
