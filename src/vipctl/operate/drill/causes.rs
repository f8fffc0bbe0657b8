//! Infers the likely cause of a drill's connection failures from their symptoms.

use serde::Serialize;

use super::clients::DrillConnectionStats;

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct DrillFailureCause {
    pub name: &'static str,
    pub explanation: &'static str,
}

const UNREACHABLE: DrillFailureCause = DrillFailureCause {
    name: "member-unreachable",
    explanation: "New connections still got no answer after the move. Likely cause: the security group, network ACL or \
                  firewall of the new member does not admit this client. See docs/REQUIREMENTS.md, \"What has to be open\".",
};

const TRACKING: DrillFailureCause = DrillFailureCause {
    name: "connection-tracking",
    explanation: "Open connections hung without a reset. Likely cause: the new member's security group tracks connections, \
                  and drops the packets of those that began elsewhere. See docs/REQUIREMENTS.md, \"Security groups\".",
};

const RESPONSES_DROPPED: DrillFailureCause = DrillFailureCause {
    name: "responses-dropped",
    explanation: "New connections got no answer until the routes had changed. Likely cause: the outbound rules of the new \
                  member's security group drop its responses to forwarded clients. See docs/REQUIREMENTS.md, \"Security groups\".",
};

const NOT_FORWARDED: DrillFailureCause = DrillFailureCause {
    name: "not-forwarded",
    explanation: "Connections did not survive the move. Likely cause: the members do not forward them to each other; vipctl \
                  doctor says why. See docs/REQUIREMENTS.md, \"Forwarding\".",
};

const SERVICE: DrillFailureCause = DrillFailureCause {
    name: "service",
    explanation: "Connections failed in a way that does not point to the network. Likely cause: HAProxy or its servers; \
                  compare the members' HAProxy logs.",
};

/// Additional facts about a move that help to explain its connection failures.
#[derive(Clone, Copy, Default)]
pub(super) struct DrillFailureClues {
    /// Whether new connections still got no response after traffic had switched to the new routes.
    pub is_unreachable: bool,
    /// The cluster has reported that forwarding does not work for one of the move's members.
    pub lacks_forwarding: bool,
}

/// Returns the likely causes of the connection failures during one move.
pub(super) fn of(seen: &DrillConnectionStats, circumstances: DrillFailureClues) -> Vec<DrillFailureCause> {
    // An unreachable member explains every other symptom too.
    if circumstances.is_unreachable {
        return vec![UNREACHABLE];
    }
    // If the service was unreachable before this move, the previous move is to blame, so report no cause here.
    if seen.held_unanswered > 0 || seen.new_failed + seen.held_broken == 0 {
        return Vec::new();
    }
    // Blame broken forwarding first. A blocked tunnel drops packets just as a security group does, so the symptoms
    // alone would point to the wrong cause.
    if circumstances.lacks_forwarding {
        return vec![NOT_FORWARDED];
    }
    let by_symptom = [
        (seen.held_hung, TRACKING),
        (seen.new_unanswered, RESPONSES_DROPPED),
        (seen.held_reset, NOT_FORWARDED),
    ];
    let causes: Vec<DrillFailureCause> =
        by_symptom.into_iter().filter(|(count, _)| *count > 0).map(|(_, cause)| cause).collect();
    if causes.is_empty() { vec![SERVICE] } else { causes }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_symptom_has_its_cause() {
        let names = |seen, known| of(&seen, known).iter().map(|cause| cause.name).collect::<Vec<_>>();
        let usual = DrillFailureClues::default();
        let unanswered =
            || DrillConnectionStats { new_failed: 9, new_unanswered: 9, ..DrillConnectionStats::default() };
        assert_eq!(
            names(DrillConnectionStats::default(), DrillFailureClues { lacks_forwarding: true, ..usual }),
            [""; 0]
        );
        assert_eq!(names(unanswered(), usual), ["responses-dropped"]);
        assert_eq!(
            names(unanswered(), DrillFailureClues { is_unreachable: true, ..usual }),
            ["member-unreachable"]
        );
        assert_eq!(
            names(DrillConnectionStats { held_broken: 9, held_unanswered: 9, ..unanswered() }, usual),
            [""; 0]
        );
        assert_eq!(
            names(DrillConnectionStats { new_failed: 1, ..DrillConnectionStats::default() }, usual),
            ["service"]
        );
        // A new connection can hang after its handshake if the route changes at that moment. It has the same cause as
        // the hung open connections.
        let hung = || DrillConnectionStats {
            new_failed: 1,
            held_broken: 9,
            held_hung: 9,
            ..DrillConnectionStats::default()
        };
        assert_eq!(names(hung(), usual), ["connection-tracking"]);
        assert_eq!(names(hung(), DrillFailureClues { lacks_forwarding: true, ..usual }), ["not-forwarded"]);
    }
}
