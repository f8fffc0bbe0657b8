//! Injects faults into the lab's EC2 through rules that are set at run time. Each rule counts its hits, so that a test
//! can check that its fault really happened.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::calls::Call;

/// The maximum number of rules. No test needs more at once, and the list must not grow without limit in a long run.
const MAX_RULES: usize = 64;

/// The effect of a fault on a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Effect {
    /// The call is executed after half of the delay, and the response follows after the other half, as in a round trip.
    Delay {
        /// The whole delay, in milliseconds.
        ms: u64,
    },
    /// The call fails with RequestLimitExceeded.
    Throttle,
    /// The call fails with this error code.
    Error {
        /// EC2's error code.
        code: String,
    },
    /// The call is not executed, and gets no response.
    Hang,
    /// The call is executed late, and gets no response.
    Late {
        /// The delay, in milliseconds.
        ms: u64,
    },
    /// The call is executed at once, but gets no response.
    Lost,
    /// The call fails with UnauthorizedOperation.
    Deny {
        /// The kind of policy that denies the call.
        #[serde(default)]
        because: Because,
    },
    /// The call is executed, but its response is invalid.
    Garbage {
        /// The kind of invalid response.
        what: Garbage,
    },
    /// A Describe call returns stale state.
    ReadLag {
        /// The age of that state, in milliseconds.
        ms: u64,
    },
}

/// Why a call is denied (IAM User Guide, "Troubleshoot access denied error messages").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Because {
    /// No policy of the caller allows it.
    #[default]
    Identity,
    /// A policy of the caller denies it.
    ExplicitDeny,
    /// The organization's service control policy.
    ServiceControl,
    /// The organization's resource control policy.
    ResourceControl,
    /// The policy of the VPC endpoint.
    Endpoint,
    /// The permissions boundary of the role.
    Boundary,
    /// The policy with which the session was made.
    Session,
}

impl Because {
    /// Returns the end of EC2's error message, which names the policy.
    pub fn words(self, action: &str) -> String {
        let allows = |policy: &str| format!("because no {policy} allows the ec2:{action} action");
        match self {
            Self::Identity => allows("identity-based policy"),
            Self::ExplicitDeny => "with an explicit deny in an identity-based policy".into(),
            Self::ServiceControl => "with an explicit deny in a service control policy".into(),
            Self::ResourceControl => "with an explicit deny in a resource control policy".into(),
            Self::Endpoint => allows("VPC endpoint policy"),
            Self::Boundary => allows("permissions boundary"),
            Self::Session => allows("session policy"),
        }
    }
}

/// The kinds of invalid response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Garbage {
    /// A proxy's error page with status 200.
    Html,
    /// XML that breaks off.
    Malformed,
    /// 256 MiB of XML.
    Huge,
    /// An empty body with status 200.
    Empty,
    /// Random bytes.
    Bytes,
}

impl Effect {
    fn name(&self) -> String {
        match self {
            Self::Delay { ms } => format!("delay {ms}"),
            Self::Throttle => "throttle".into(),
            Self::Error { code } => format!("error {code}"),
            Self::Hang => "hang".into(),
            Self::Late { ms } => format!("late {ms}"),
            Self::Lost => "lost".into(),
            Self::Deny { .. } => "deny".into(),
            Self::Garbage { .. } => "garbage".into(),
            Self::ReadLag { ms } => format!("read-lag {ms}"),
        }
    }

    /// Returns true if the effect applies to DryRuns by default. A DryRun changes nothing, so it cannot be late or
    /// lost, but it needs permission and counts against the rate limit.
    fn hits_dry_runs(&self) -> bool {
        matches!(self, Self::Delay { .. } | Self::Throttle | Self::Deny { .. })
    }
}

/// An effect, and the calls to which it applies. A condition that is `None` matches every call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rule {
    #[serde(flatten)]
    pub effect: Effect,
    /// Matches only this action.
    pub action: Option<String>,
    /// Matches only this route table or Elastic IP.
    pub table: Option<String>,
    /// Matches only this member's calls.
    pub member: Option<String>,
    /// The rule expires after this many hits.
    pub times: Option<u64>,
    /// Whether the rule applies to DryRuns. The default depends on the effect.
    pub dry_run: Option<bool>,
    /// How often the rule was applied.
    #[serde(default)]
    pub hits: u64,
}

impl Rule {
    /// A rule for every call.
    pub fn always(effect: Effect) -> Self {
        Self { effect, action: None, table: None, member: None, times: None, dry_run: None, hits: 0 }
    }

    fn matches(&self, call: &Call) -> bool {
        let is = |wanted: &Option<String>, have: Option<&str>| match wanted {
            Some(wanted) => have == Some(wanted),
            None => true,
        };
        let reads = call.action.starts_with("Describe");
        let kind_fits = match self.effect {
            Effect::ReadLag { .. } => reads,
            Effect::Late { .. } | Effect::Lost => self.action.is_some() || !reads,
            _ => true,
        };
        kind_fits
            && self.times.is_none_or(|times| self.hits < times)
            && is(&self.action, Some(&call.action))
            && is(&self.table, call.table.as_deref())
            && is(&self.member, call.member.as_deref())
            && (!call.dry_run || self.dry_run.unwrap_or(self.effect.hits_dry_runs()))
    }
}

/// The combined effect of all rules that match one call.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The sum of all delays.
    pub delay_ms: u64,
    /// The longest read lag.
    pub read_lag_ms: u64,
    /// The first matching effect that is neither a delay nor a read lag.
    pub effect: Option<Effect>,
    /// The names of all rules that were applied, for the log.
    pub names: Vec<String>,
}

/// The rules in force.
#[derive(Debug, Default)]
pub struct Faults {
    rules: Vec<Rule>,
    budget: Option<BTreeMap<String, Bucket>>,
}

/// EC2's token bucket for one action (https://docs.aws.amazon.com/ec2/latest/devguide/ec2-api-throttling.html).
#[derive(Debug)]
struct Bucket {
    tokens: f64,
    at_ns: u64,
}

/// The output of `vip-lab ec2 faults`.
#[derive(Debug, Serialize)]
pub struct View<'a> {
    rules: &'a [Rule],
    budget: bool,
}

impl Faults {
    /// Adds a rule. Rules are tried in the order in which they were added.
    pub fn add(&mut self, rule: Rule) -> Result<(), &'static str> {
        if self.rules.len() >= MAX_RULES {
            return Err("64 faults are in force; clear some (vip-lab ec2 clear)");
        }
        self.rules.push(rule);
        Ok(())
    }

    /// Removes the rules whose effect has this name, such as `throttle` or `delay`. `None` removes all rules and the
    /// rate limits.
    pub fn clear(&mut self, kind: Option<&str>) {
        match kind {
            Some(kind) => self.rules.retain(|rule| rule.effect.name().split(' ').next() != Some(kind)),
            None => *self = Self::default(),
        }
    }

    /// Turns EC2's rate limits on or off. Most actions allow a burst of 50 changes and then 5 a second, or a burst of
    /// 100 reads and then 20 a second.
    pub fn set_budget(&mut self, on: bool) {
        self.budget = on.then(BTreeMap::new);
    }

    /// The rules with their hits.
    pub fn view(&self) -> View<'_> {
        View { rules: &self.rules, budget: self.budget.is_some() }
    }

    /// Applies the rules to a call that arrived at `now_ns`.
    pub fn judge(&mut self, call: &Call, now_ns: u64) -> Verdict {
        let mut verdict = Verdict::default();
        for rule in &mut self.rules {
            if !rule.matches(call) {
                continue;
            }
            match &rule.effect {
                Effect::Delay { ms } => verdict.delay_ms += ms,
                Effect::ReadLag { ms } => verdict.read_lag_ms = verdict.read_lag_ms.max(*ms),
                effect if verdict.effect.is_none() => verdict.effect = Some(effect.clone()),
                _ => continue,
            }
            rule.hits += 1;
            verdict.names.push(rule.effect.name());
        }
        if !self.take_token(&call.action, now_ns) && verdict.effect.is_none() {
            verdict.effect = Some(Effect::Throttle);
            verdict.names.push("budget".into());
        }
        verdict
    }

    fn take_token(&mut self, action: &str, now_ns: u64) -> bool {
        let Some(buckets) = &mut self.budget else { return true };
        let (burst, per_second) = match action {
            "ModifyNetworkInterfaceAttribute" => (100.0, 5.0),
            "DescribeNetworkInterfaces" => (50.0, 10.0),
            _ if action.starts_with("Describe") => (100.0, 20.0),
            _ => (50.0, 5.0),
        };
        let bucket = buckets.entry(action.into()).or_insert(Bucket { tokens: burst, at_ns: now_ns });
        let seconds = std::time::Duration::from_nanos(now_ns.saturating_sub(bucket.at_ns)).as_secs_f64();
        bucket.tokens = (bucket.tokens + seconds * per_second).min(burst);
        bucket.at_ns = now_ns;
        let enough = bucket.tokens >= 1.0;
        if enough {
            bucket.tokens -= 1.0;
        }
        enough
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(action: &str, table: &str) -> Call {
        Call {
            action: action.into(),
            table: Some(table.into()),
            member: Some("az-a".into()),
            ..Call::default()
        }
    }

    #[test]
    fn a_rule_expires_after_its_hits() {
        let mut faults = Faults::default();
        let effect = Effect::Error { code: "InternalError".into() };
        let rule =
            Rule { action: Some("ReplaceRoute".into()), times: Some(2), ..Rule::always(effect.clone()) };
        faults.add(rule).unwrap();
        let dry = Call { dry_run: true, ..call("ReplaceRoute", "rtb-0a") };
        assert_eq!(faults.judge(&dry, 0), Verdict::default());
        assert_eq!(faults.judge(&call("CreateRoute", "rtb-0a"), 0), Verdict::default());
        for _ in 0..2 {
            assert_eq!(faults.judge(&call("ReplaceRoute", "rtb-0a"), 0).effect, Some(effect.clone()));
        }
        assert_eq!(faults.judge(&call("ReplaceRoute", "rtb-0a"), 0).effect, None);
        assert_eq!(faults.view().rules[0].hits, 2);
    }

    #[test]
    fn matching_delays_add_up() {
        let mut faults = Faults::default();
        faults.add(Rule::always(Effect::Delay { ms: 30 })).unwrap();
        faults.add(Rule { table: Some("rtb-0b".into()), ..Rule::always(Effect::Delay { ms: 12 }) }).unwrap();
        faults.add(Rule { member: Some("az-b".into()), ..Rule::always(Effect::Hang) }).unwrap();
        assert_eq!(faults.judge(&call("ReplaceRoute", "rtb-0a"), 0).delay_ms, 30);
        let both = faults.judge(&call("ReplaceRoute", "rtb-0b"), 0);
        assert_eq!((both.delay_ms, both.effect), (42, None));
        faults.clear(Some("delay"));
        assert_eq!(faults.judge(&call("ReplaceRoute", "rtb-0b"), 0), Verdict::default());
    }

    #[test]
    fn a_late_fault_spares_reads() {
        let mut faults = Faults::default();
        faults.add(Rule::always(Effect::Late { ms: 5 })).unwrap();
        faults.add(Rule::always(Effect::ReadLag { ms: 700 })).unwrap();
        let read = faults.judge(&call("DescribeRouteTables", "rtb-0a"), 0);
        assert_eq!((read.read_lag_ms, read.effect), (700, None));
        let write = faults.judge(&call("ReplaceRoute", "rtb-0a"), 0);
        assert_eq!((write.read_lag_ms, write.effect), (0, Some(Effect::Late { ms: 5 })));
    }

    #[test]
    fn the_budget_limits_each_action() {
        let mut faults = Faults::default();
        faults.set_budget(true);
        let mut passed = |at_ns| {
            (0..60).filter(|_| faults.judge(&call("ReplaceRoute", "rtb-0a"), at_ns).effect.is_none()).count()
        };
        assert_eq!(passed(0), 50);
        assert_eq!(passed(2_000_000_000), 10);
        assert_eq!(faults.judge(&call("CreateRoute", "rtb-0a"), 2_000_000_000).effect, None);
    }
}
