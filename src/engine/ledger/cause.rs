//! The reasons for planned moves. The ledger stores each reason twice: as a [`SwitchoverCause`] for decisions and metrics, and as
//! a human-readable sentence.
//!
//! Records from before 0.3 have only the sentence. [`SwitchoverCause::from_sentence`] parses those, with its own copy of their words.

use serde::{Deserialize, Deserializer, Serialize};
use strum::VariantArray as _;

use super::{HandoverRecord, MoveKind, MoveRecord};
use vipd_model::{IneligibilityReason, Name};

/// The cause of a switchover.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum SwitchoverCause {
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
pub struct SwitchoverReason {
    pub cause: SwitchoverCause,
    pub text: String,
}

impl SwitchoverReason {
    /// Returns the reason that is recorded for `vipctl transfer-leader`.
    pub fn by_operator() -> Self {
        Self { cause: SwitchoverCause::Operator, text: OPERATOR_REASON.to_owned() }
    }

    /// Returns the reason for a move to the member that serves the Elastic IPs. Unlike other failbacks, it does not depend on
    /// `policy.failback`.
    pub fn to_elastic_ips(to: &Name) -> Self {
        Self { cause: SwitchoverCause::Failback, text: format!("return: {to} serves the Elastic IPs") }
    }

    /// Returns the reason for a move away from an ineligible owner. The cause is `Drain` for a drained owner, and
    /// `Membership` for an owner that is leaving the cluster. This holds even if the move had to wait until another
    /// member could take over.
    pub fn ineligible(owner: &Name, why: &IneligibilityReason) -> Self {
        let cause = match why {
            IneligibilityReason::Drained => SwitchoverCause::Drain,
            IneligibilityReason::LeavesCluster => SwitchoverCause::Membership,
            IneligibilityReason::Witness
            | IneligibilityReason::UnknownInterface
            | IneligibilityReason::Host(_) => SwitchoverCause::Ineligible,
        };
        Self { cause, text: SwitchoverCause::Ineligible.sentence(owner, &why.to_string()) }
    }
}

const OPERATOR_REASON: &str = "asked by an operator";

impl SwitchoverCause {
    /// Builds the reason that is recorded when `owner` hands over the VIP. `why` gives the details, and may be empty.
    pub fn reason(self, owner: &Name, why: &str) -> SwitchoverReason {
        SwitchoverReason { cause: self, text: self.sentence(owner, why) }
    }

    /// Returns the human-readable sentence for this cause.
    pub fn sentence(self, owner: &Name, why: &str) -> String {
        match self {
            SwitchoverCause::Health => format!("HAProxy on {owner} is unhealthy: {why}"),
            SwitchoverCause::Stop => format!("{owner} is stopping"),
            SwitchoverCause::Drain => format!("{owner} is drained"),
            SwitchoverCause::Failback => format!("failback: {why}"),
            SwitchoverCause::Ec2 => format!("{owner} does not reach EC2: {why}"),
            SwitchoverCause::Ineligible => format!("{owner} may not own: {why}"),
            SwitchoverCause::Permission => format!("{owner} may not change every route: {why}"),
            SwitchoverCause::Unserved => format!("clients are not served by {owner}: {why}"),
            SwitchoverCause::Membership => format!("{owner} leaves the cluster"),
            SwitchoverCause::Operator => OPERATOR_REASON.to_owned(),
            SwitchoverCause::Notice => format!("{owner} has a notice from AWS: {why}"),
            SwitchoverCause::Return => format!("return: {owner} lacks {why}"),
        }
    }

    /// Parses the cause from `sentence`, for records without a stored cause. An unrecognized sentence yields
    /// `SwitchoverCause::Operator`.
    fn from_sentence(owner: &Name, sentence: &str) -> Self {
        // The first match counts.
        let beginnings = [
            (format!("{owner} is stopping"), SwitchoverCause::Stop),
            (format!("{owner} is drained"), SwitchoverCause::Drain),
            (format!("{owner} may not own: it is drained"), SwitchoverCause::Drain),
            (format!("{owner} leaves the group"), SwitchoverCause::Membership),
            (format!("{owner} may not own: it leaves the group"), SwitchoverCause::Membership),
            (format!("{owner} may not own: "), SwitchoverCause::Ineligible),
            (format!("HAProxy on {owner} is unhealthy: "), SwitchoverCause::Health),
            ("failback: ".to_owned(), SwitchoverCause::Failback),
            (format!("{owner} does not reach EC2: "), SwitchoverCause::Ec2),
            (format!("{owner} may not change every route: "), SwitchoverCause::Permission),
            (format!("clients are not served by {owner}: "), SwitchoverCause::Unserved),
            (format!("{owner} has a notice from AWS: "), SwitchoverCause::Notice),
            (format!("return: {owner} lacks "), SwitchoverCause::Return),
        ];
        let found = beginnings.into_iter().find(|(words, _)| sentence.starts_with(words));
        found.map_or(SwitchoverCause::Operator, |(_, cause)| cause)
    }
}

/// Deserializes a stored cause. An unknown cause, written by a newer version, becomes `None` so that the rest of the
/// record can still be read.
pub(super) fn known_cause<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SwitchoverCause>, D::Error> {
    let Some(name) = Option::<String>::deserialize(from)? else { return Ok(None) };
    Ok(SwitchoverCause::deserialize(serde::de::value::StrDeserializer::<D::Error>::new(&name)).ok())
}

impl HandoverRecord {
    pub fn cause(&self) -> SwitchoverCause {
        self.stored_cause.unwrap_or_else(|| SwitchoverCause::from_sentence(&self.from, &self.reason))
    }
}

impl MoveRecord {
    /// Returns the cause of a switchover, or `None` for any other kind of move.
    pub fn cause(&self) -> Option<SwitchoverCause> {
        let Self { kind: MoveKind::Switchover, from: Some(from), .. } = self else { return None };
        Some(self.stored_cause.unwrap_or_else(|| SwitchoverCause::from_sentence(from, &self.reason)))
    }
}

/// Returns the metric label for a move. Labels come from a small fixed set, and never contain free text from an
/// operator or from HAProxy.
pub fn metric_label(moved: &MoveRecord) -> &'static str {
    match moved.kind {
        MoveKind::First => FIRST_START_LABEL,
        MoveKind::Failover => LEADER_LOST_LABEL,
        MoveKind::Renewal => "renewal",
        MoveKind::Switchover => moved.cause().unwrap_or(SwitchoverCause::Operator).into_str(),
    }
}

const FIRST_START_LABEL: &str = "first-start";
const LEADER_LOST_LABEL: &str = "leader-lost";

/// Returns every pair of move kind and [`metric_label`] that the metrics count. Renewals are excluded, because they do not
/// move the VIP.
pub fn counted_metric_labels() -> Vec<(&'static str, &'static str)> {
    let switchovers =
        SwitchoverCause::VARIANTS.iter().map(|cause| (MoveKind::Switchover.into_str(), cause.into_str()));
    [(MoveKind::First.into_str(), FIRST_START_LABEL), (MoveKind::Failover.into_str(), LEADER_LOST_LABEL)]
        .into_iter()
        .chain(switchovers)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::{Ledger, LedgerCommand};
    use vipd_model::{Term, WallMs};

    fn name(text: &str) -> Name {
        text.parse().expect("a name")
    }

    #[test]
    fn stored_sentences_name_their_causes() {
        for (sentence, cause) in [
            ("HAProxy on a is unhealthy: a is stopping", SwitchoverCause::Health),
            ("a is stopping", SwitchoverCause::Stop),
            ("a is drained", SwitchoverCause::Drain),
            ("a may not own: it is drained", SwitchoverCause::Drain),
            ("failback: b has priority 200", SwitchoverCause::Failback),
            ("a does not reach EC2: no answer", SwitchoverCause::Ec2),
            ("a may not own: it is a witness", SwitchoverCause::Ineligible),
            ("a may not change every route: denied", SwitchoverCause::Permission),
            ("clients are not served by a: a is drained", SwitchoverCause::Unserved),
            ("a leaves the group", SwitchoverCause::Membership),
            ("a may not own: it leaves the group", SwitchoverCause::Membership),
            ("asked by an operator", SwitchoverCause::Operator),
            ("b is stopping", SwitchoverCause::Operator),
        ] {
            assert_eq!(SwitchoverCause::from_sentence(&name("a"), sentence), cause, "{sentence}");
        }
    }

    /// Applies a handover with these JSON fields. Returns its cause, and the cause of its move after a snapshot.
    fn causes(fields: &str) -> [Option<SwitchoverCause>; 2] {
        let claim =
            |member, term| LedgerCommand::Claim { member: name(member), term, at: WallMs(0), routes: vec![] };
        let entry = format!(r#"{{"type":"handover","from":"a","to":"b","term":1,"at":0,{fields}}}"#);
        let mut ledger = Ledger::default();
        ledger.apply(1, 1, &claim("a", Term(1)));
        ledger.apply(2, 1, &serde_json::from_str(&entry).unwrap());
        let announced = ledger.handover.as_ref().map(HandoverRecord::cause);
        ledger.apply(3, 2, &claim("b", Term(2)));
        let restored: Ledger = serde_json::from_str(&serde_json::to_string(&ledger).unwrap()).unwrap();
        [announced, restored.last_move().unwrap().cause()]
    }

    #[test]
    fn stored_cause_names_are_stable() {
        let names = r#"["health","stop","drain","failback","ec2","ineligible","permission","unserved","membership","operator","notice","return"]"#;
        assert_eq!(serde_json::to_string(&SwitchoverCause::VARIANTS).unwrap(), names);
    }

    #[test]
    fn a_stored_cause_wins_over_the_sentence() {
        assert_eq!(
            causes(r#""reason":"a is stopping","cause":"unserved""#),
            [Some(SwitchoverCause::Unserved); 2]
        );
    }

    #[test]
    fn other_versions_fall_back_to_the_sentence() {
        assert_eq!(causes(r#""reason":"a is stopping""#), [Some(SwitchoverCause::Stop); 2]);
        assert_eq!(
            causes(r#""reason":"a is stopping","cause":"new-cause""#),
            [Some(SwitchoverCause::Stop); 2]
        );
    }
}
