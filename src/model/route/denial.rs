//! Chooses the advice to show when AWS denies a call. The advice depends on the reason and the caller named in the
//! error message.
//!
//! Adding an Allow to the role's policy helps only if AWS reports that "no identity-based policy allows" the call. The
//! phrases that this module matches come from the IAM User Guide, "Troubleshoot access denied error messages".

/// An error message contains this phrase if the credentials need an interactive login. The error has to be recognized
/// by its text, because the SDK exposes a credential provider's error only as a string.
pub const NEEDS_LOGIN: &str = "for which a person has to log in";

/// The kind of policy that has denied a call. The members exchange its number, so add a new kind at the end.
#[derive(Clone, Copy)]
enum IamPolicyKind {
    ServiceControl,
    ResourceControl,
    VpcEndpoint,
    Boundary,
    Session,
    ExplicitDeny,
    /// No policy of the caller allows the call, or EC2 gives no reason.
    Identity,
}

impl IamPolicyKind {
    fn of(message: &str) -> Self {
        let phrases = [
            ("service control policy", Self::ServiceControl),
            ("resource control policy", Self::ResourceControl),
            ("VPC endpoint policy", Self::VpcEndpoint),
            ("permissions boundary", Self::Boundary),
            ("session policy", Self::Session),
            ("explicit deny", Self::ExplicitDeny),
        ];
        phrases
            .into_iter()
            .find(|(phrase, _)| message.contains(phrase))
            .map_or(Self::Identity, |(_, policy)| policy)
    }
}

/// Identifies the policy that has denied a call, by its kind and the caller's role.
pub(super) fn policy(message: &str) -> String {
    format!("{}/{}", IamPolicyKind::of(message) as u8, IamPrincipal::of(message).name.unwrap_or_default())
}

/// Returns advice on how to grant the permission for a denied call.
pub(super) fn advice(action: &str, resource: &str, message: &str) -> String {
    let caller = IamPrincipal::of(message);
    match IamPolicyKind::of(message) {
        IamPolicyKind::ServiceControl => organization_advice("service", action, &caller),
        IamPolicyKind::ResourceControl => organization_advice("resource", action, &caller),
        IamPolicyKind::VpcEndpoint => format!(
            "allow ec2:{action} in the policy of the VPC endpoint for EC2: aws ec2 describe-vpc-endpoints shows it, \
             aws ec2 modify-vpc-endpoint --policy-document changes it (it replaces the whole policy: keep what it allows \
             now)"
        ),
        IamPolicyKind::Boundary => {
            format!("allow ec2:{action} on {resource} in the permissions boundary of {caller} too")
        }
        IamPolicyKind::Session => format!(
            "allow ec2:{action} on {resource} in the session policy with which the credentials of {caller} are issued"
        ),
        IamPolicyKind::ExplicitDeny => {
            format!(
                "take the Deny that matches ec2:{action} out of the policies of {caller}: no Allow outweighs it"
            )
        }
        IamPolicyKind::Identity => statement_to_add(action, resource, &caller),
    }
}

fn organization_advice(kind: &str, action: &str, caller: &IamPrincipal<'_>) -> String {
    let account = caller.account.map_or("this account".to_owned(), |id| format!("account {id}"));
    format!(
        "no line in a role's policy helps: whoever manages the AWS organization has to allow ec2:{action} in the \
         {kind} control policies that apply to {account}"
    )
}

fn statement_to_add(action: &str, resource: &str, caller: &IamPrincipal<'_>) -> String {
    // A `resource` of `*` means that EC2 gave no reason for the denial. We then know neither the resource nor the
    // caller, and cannot suggest a policy statement. Describe calls are the exception, because a policy must always
    // allow them on `*`.
    if resource == "*" && !action.starts_with("Describe") {
        return "EC2 names no policy; vipctl iam-policy prints what the role needs".to_owned();
    }
    format!(
        "add to the policy of {caller}: {{\"Effect\": \"Allow\", \"Action\": \"ec2:{action}\", \"Resource\": \"{resource}\"}}"
    )
}

/// Returns a description of the credentials problem in `message`, and advice on how to fix it.
pub(super) fn credentials(message: &str) -> (&'static str, &'static str) {
    let none = "no usable AWS credentials";
    // This comes first, because a denied renewal is also the cause when the role's last credentials expire.
    if message.contains("sts:AssumeRole") {
        let trust = "allow sts:AssumeRole on aws.assume_role_arn in the policy of the instance's role, and name the \
                     instance's role in the trust policy of the other one. If that policy asks for an external ID, set \
                     aws.assume_role_external_id";
        return (none, trust);
    }
    if ["RequestExpired", "ExpiredToken"].iter().any(|code| message.contains(code)) {
        let renew = "renew AWS_SESSION_TOKEN or the profile that they come from, and restart vipd (those of an \
                     instance's role renew by themselves while the instance metadata service answers)";
        return ("the AWS credentials have expired", renew);
    }
    if ["AuthFailure", "InvalidClientTokenId", "SignatureDoesNotMatch"]
        .iter()
        .any(|code| message.contains(code))
    {
        let replace = "if the environment or a profile has keys, correct or remove them, and restart vipd: they are used \
                       before the instance's role. Otherwise check that the instance has a role, and that the account \
                       has enabled this region. vipd uses a new role without a restart";
        return ("AWS rejects the credentials", replace);
    }
    if message.contains(NEEDS_LOGIN) {
        return (
            none,
            "attach an instance profile, or use a profile with credential_process, role_arn or keys",
        );
    }
    if message.contains("AWS_EC2_METADATA_DISABLED") {
        return (none, "unset AWS_EC2_METADATA_DISABLED, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
    }
    (none, "attach an instance profile, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
}

/// The IAM principal named in the error message: `User: arn:aws:sts::123456789012:assumed-role/vipd/i-0a is not ...`.
#[derive(Default)]
struct IamPrincipal<'a> {
    account: Option<&'a str>,
    kind: &'static str,
    name: Option<&'a str>,
}

impl<'a> IamPrincipal<'a> {
    fn of(message: &'a str) -> Self {
        let arn = message.split("User: ").nth(1).and_then(|rest| rest.split_whitespace().next());
        let mut parts = arn.unwrap_or_default().splitn(6, ':').skip(4);
        let (Some(account), Some(principal)) = (parts.next(), parts.next()) else { return Self::default() };
        let account = Some(account).filter(|id| !id.is_empty());
        let mut path = principal.split('/');
        match path.next() {
            // The path continues with ROLE/SESSION. Name only the role, because the session is specific to this
            // process.
            Some("assumed-role") => Self { account, kind: "role", name: path.next() },
            Some("user") => Self { account, kind: "user", name: path.next_back() },
            Some(_) | None => Self { account, ..Self::default() },
        }
    }
}

impl std::fmt::Display for IamPrincipal<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.name, self.account) {
            (Some(name), Some(account)) => write!(f, "the {} {name} in account {account}", self.kind),
            (Some(name), None) => write!(f, "the {} {name}", self.kind),
            (None, _) => f.write_str("the instance's role"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::CloudError;

    const TABLE: &str = "arn:aws:ec2:eu-west-1:123456789012:route-table/rtb-0a";

    fn remedy_for(user: &str, reason: &str) -> String {
        let message = format!("User: {user} is not authorized to perform: ec2:ReplaceRoute {reason}");
        let error = CloudError::Unauthorized { action: "ReplaceRoute", resource: TABLE.into(), message };
        error.explain().remedy
    }

    #[test]
    fn the_advice_fits_the_reason() {
        let role = "arn:aws:sts::123456789012:assumed-role/vipd/i-0a";
        let line = format!(r#"{{"Effect": "Allow", "Action": "ec2:ReplaceRoute", "Resource": "{TABLE}"}}"#);
        for (reason, expected) in [
            ("because no identity-based policy allows the ec2:ReplaceRoute action", line.as_str()),
            ("with an explicit deny in an identity-based policy", "take the Deny that matches"),
            ("with an explicit deny in a service control policy", "manages the AWS organization"),
            ("because no service control policy allows the ec2:ReplaceRoute action", "account 123456789012"),
            ("with an explicit deny in a resource control policy", "resource control policies"),
            ("because no VPC endpoint policy allows the ec2:ReplaceRoute action", "keep what it allows now"),
            ("with an explicit deny in a VPC endpoint policy", "modify-vpc-endpoint"),
            (
                "because no permissions boundary allows the ec2:ReplaceRoute action",
                "permissions boundary of the role vipd",
            ),
            ("because no session policy allows the ec2:ReplaceRoute action", "session policy with which"),
        ] {
            let advice = remedy_for(role, reason);
            assert!(advice.contains(expected), "{reason}: {advice}");
            assert_eq!(advice.contains("\"Effect\""), expected == line, "{reason}: {advice}");
        }
    }

    /// When EC2 gives no reason, its whole message is "You are not authorized to perform this operation."
    #[test]
    fn an_unexplained_denial_suggests_iam_policy() {
        let of = |action| {
            let message = "You are not authorized to perform this operation.".to_owned();
            CloudError::Unauthorized { action, resource: "*".into(), message }.to_string()
        };
        let change = of("ReplaceRoute");
        assert!(
            change.ends_with("; EC2 names no policy; vipctl iam-policy prints what the role needs"),
            "{change}"
        );
        assert!(of("DescribeRouteTables").ends_with(r#""Resource": "*"}"#), "{}", of("DescribeRouteTables"));
    }

    #[test]
    fn the_advice_names_the_caller() {
        let reason = "because no identity-based policy allows the ec2:ReplaceRoute action";
        for (user, expected) in [
            (
                "arn:aws:sts::210987654321:assumed-role/routes/vipd-edge-az-b",
                "the role routes in account 210987654321",
            ),
            ("arn:aws-cn:iam::123456789012:user/ops/vipd", "the user vipd in account 123456789012"),
            ("arn:aws:iam::123456789012:root", "the instance's role"),
            ("nobody", "the instance's role"),
        ] {
            let advice = remedy_for(user, reason);
            assert!(advice.starts_with(&format!("add to the policy of {expected}: {{")), "{user}: {advice}");
        }
    }

    #[test]
    fn throttling_names_the_actions_rate_limit() {
        for (action, expected) in [
            ("ReplaceRoute", "50 at once and then 5 a second"),
            ("DescribeRouteTables", "100 at once and then 20 a second"),
            ("ModifyNetworkInterfaceAttribute", "100 at once and then 5 a second"),
            ("DescribeNetworkInterfaces", "50 at once and then 10 a second"),
        ] {
            let text = CloudError::Throttled { action }.to_string();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn every_problem_with_credentials_has_advice() {
        for message in ["ExpiredToken", "AuthFailure", "sts:AssumeRole", NEEDS_LOGIN, "something else"] {
            assert!(!CloudError::Credentials { message: message.into() }.explain().remedy.is_empty());
        }
    }

    #[test]
    fn credential_errors_name_their_cause() {
        let text = |message: &str| CloudError::Credentials { message: message.into() }.to_string();
        let expired = text("ReplaceRoute: RequestExpired: Request has expired.");
        assert!(expired.starts_with("the AWS credentials have expired: ReplaceRoute"), "{expired}");
        let rejected =
            text("ReplaceRoute: AuthFailure: AWS was not able to validate the provided access credentials");
        assert!(rejected.starts_with("AWS rejects the credentials: ReplaceRoute"), "{rejected}");
        assert!(rejected.contains("correct or remove them"), "{rejected}");
        assert!(text("something else").starts_with("no usable AWS credentials: something else"));
        let denied = text(
            "User: arn:aws:sts::1:assumed-role/vipd/i is not authorized to perform: sts:AssumeRole on it",
        );
        assert!(denied.contains("trust policy"), "{denied}");
        let not_renewed = text("ReplaceRoute: RequestExpired (the last renewal failed: sts:AssumeRole)");
        assert!(not_renewed.contains("trust policy"), "{not_renewed}");
    }
}
