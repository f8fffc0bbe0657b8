//! Explains an error to an operator, in parts that `status` can show and compare separately.

use std::fmt;

use super::{CloudError, denial};

/// The codes with which EC2 reports a failure of its own.
const SERVER_ERRORS: [&str; 5] =
    ["InternalError", "InternalFailure", "ServerInternal", "ServiceUnavailable", "Unavailable"];

/// Why a call to EC2 has failed or a route is wrong, and what to do about it. Displays as `reason; remedy`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CloudErrorExplanation {
    /// Identifies the cause. Errors have the same one if a single repair ends them all, although their reasons may name
    /// different tables and instances. Empty if only errors with the same reason have the same cause.
    pub cause: String,
    pub reason: String,
    /// Empty if vipd has no advice.
    pub remedy: String,
}

impl CloudErrorExplanation {
    /// An error whose reason identifies its cause.
    pub fn new(reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: String::new(), reason: reason.into(), remedy: remedy.into() }
    }

    /// An error of which only the text is known.
    pub fn of_text(text: impl Into<String>) -> Self {
        Self::new(text, "")
    }

    /// Returns true if EC2 itself fails, so that the same call would fail from any machine.
    pub fn is_failure_of_ec2(&self) -> bool {
        self.cause.rsplit_once('/').is_some_and(|(_, code)| SERVER_ERRORS.contains(&code))
    }

    /// Returns true if the account has used up a rate limit, which holds for calls from any machine.
    pub fn is_throttling(&self) -> bool {
        self.cause
            .split_once('/')
            .is_some_and(|(label, _)| label == CloudError::Throttled { action: "" }.into_str())
    }
}

impl From<&str> for CloudErrorExplanation {
    fn from(text: &str) -> Self {
        Self::of_text(text)
    }
}

impl fmt::Display for CloudErrorExplanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "; {}", self.remedy) }
    }
}

impl fmt::Display for CloudError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.explain().fmt(f)
    }
}

impl CloudError {
    pub fn explain(&self) -> CloudErrorExplanation {
        CloudErrorExplanation { cause: self.cause(), reason: self.reason(), remedy: self.remedy() }
    }

    fn cause(&self) -> String {
        let label = self.into_str();
        match self {
            Self::Unauthorized { action, message, .. } => {
                format!("{label}/{action}/{}", denial::policy(message))
            }
            // Only the message tells these apart, and it names no table.
            Self::Credentials { .. } | Self::Unreachable { .. } | Self::Garbled { .. } => String::new(),
            Self::NotFound { action, code, .. } | Self::Other { action, code, .. } => {
                format!("{label}/{action}/{code}")
            }
            Self::Clock { .. } => label.to_owned(),
            Self::Throttled { action }
            | Self::Timeout { action, .. }
            | Self::SlowRead { action, .. }
            | Self::Dropped { action }
            | Self::DryRunIgnored { action } => format!("{label}/{action}"),
        }
    }

    fn reason(&self) -> String {
        match self {
            Self::Throttled { action } => format!(
                "EC2 throttles {action} (RequestLimitExceeded): an account has {} of them in each region; vipd backs off",
                budget(action)
            ),
            Self::Unauthorized { action, resource, message } => {
                format!("not allowed to call ec2:{action} on {resource} (UnauthorizedOperation): {message}")
            }
            Self::NotFound { action, code, message } => {
                format!("{action}: EC2 does not know it ({code}): {message}")
            }
            Self::Clock { action, code } => {
                format!("{action}: EC2 says that this machine's clock is wrong ({code})")
            }
            Self::Credentials { message } => format!("{}: {message}", denial::credentials(message).0),
            Self::Unreachable { action, endpoint, message } => {
                format!("{action}: cannot reach {endpoint}: {message}")
            }
            Self::Timeout { action, ms } => format!("{action}: no answer within {ms} ms"),
            Self::SlowRead { action, seconds } => {
                format!(
                    "{action}: the route tables could not be read within {seconds} s, so no route is checked"
                )
            }
            Self::Dropped { action } => format!(
                "{action}: dropped, because this member lost its lease before EC2 answered. The route may have changed, and \
                 the next owner checks it"
            ),
            Self::Garbled { action, message } => format!("{action}: the answer cannot be read: {message}"),
            Self::DryRunIgnored { action } => {
                format!(
                    "the endpoint ignores DryRun: it carried {action} out; vipd asks it for no DryRun again"
                )
            }
            Self::Other { action, code, message } => format!("{action}: {code}: {message}"),
        }
    }

    fn remedy(&self) -> String {
        let remedy = match self {
            Self::Throttled { action } => {
                return format!("find in CloudTrail what else calls {action}, and slow that program down");
            }
            Self::Unauthorized { action, resource, message } => {
                return denial::advice(action, resource, message);
            }
            Self::Clock { .. } => "set it by chrony or the Amazon Time Sync Service",
            Self::Credentials { message } => denial::credentials(message).1,
            Self::Unreachable { .. } => "check the route, DNS and security group to the EC2 endpoint",
            Self::Timeout { .. } => {
                "check this host's path to EC2 (its NAT gateway or VPC endpoint), or raise aws.attempt_timeout_ms if EC2 is only slow"
            }
            Self::SlowRead { .. } => {
                "remove the tag from tables that vipd need not manage, or find out why EC2 answers slowly"
            }
            Self::NotFound { .. }
            | Self::Dropped { .. }
            | Self::Garbled { .. }
            | Self::DryRunIgnored { .. }
            | Self::Other { .. } => "",
        };
        remedy.to_owned()
    }
}

/// Describes EC2's rate limit for `action`, which applies per account and region (Amazon EC2 Developer Guide, "Request
/// throttling").
fn budget(action: &str) -> &'static str {
    match action {
        "ModifyNetworkInterfaceAttribute" => "100 at once and then 5 a second",
        "DescribeNetworkInterfaces" => "50 at once and then 10 a second",
        _ if action.starts_with("Describe") => "100 at once and then 20 a second",
        _ => "50 at once and then 5 a second",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denied(role: &str, policy: &str, table: &str) -> CloudErrorExplanation {
        let message = format!(
            "User: arn:aws:sts::1:assumed-role/{role} is denied on {table}, because no {policy} allows it"
        );
        CloudError::Unauthorized { action: "ReplaceRoute", resource: table.into(), message }.explain()
    }

    #[test]
    fn denials_by_one_policy_have_one_cause() {
        let cause = denied("vipd/i-0a", "identity-based policy", "rtb-0a").cause;
        assert_eq!(cause, denied("vipd/i-0b", "identity-based policy", "rtb-0b").cause);
        assert_ne!(cause, denied("other/i-0a", "identity-based policy", "rtb-0a").cause);
        assert_ne!(cause, denied("vipd/i-0a", "service control policy", "rtb-0a").cause);
    }

    #[test]
    fn ec2_messages_never_become_advice() {
        let error =
            CloudError::Other { action: "ReplaceRoute", code: "Odd".into(), message: "one; two".into() };
        let CloudErrorExplanation { reason, remedy, .. } = error.explain();
        assert_eq!([reason, remedy], ["ReplaceRoute: Odd: one; two", ""]);
    }
}
