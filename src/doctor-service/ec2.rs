//! Checks the setup in EC2. The route tables must exist in the right VPC, the interface must let the VIP's packets
//! pass, and the IAM role must be allowed to change the routes. The host's clock must also agree with EC2's.

use std::collections::BTreeSet;
use std::time::Duration;

use vipd_api::problem::{NameList, ProblemKind, first_few, per_resource};
use vipd_api::proto;
use vipd_cloud_traits::inspect::{
    EndpointProxyStatus, EniAttributes, ForeignRouteTables, InstanceEni, RouteTableAttributes,
    UnmanagedRouteTables,
};
use vipd_config::{Config, SourceDestCheck};
use vipd_doctor_checks::finding::{BlockedClients, DoctorFinding, FindingLevel};
use vipd_model::route::CloudError;
use vipd_model::route::{CloudErrorExplanation, ROUTES_MAX, UnmanagedRoute, create_command};
use vipd_model::{EniId, RouteResource, RouteTableId, Vip};
use vipd_node::rpc::status::unmanaged;

const TABLES: &str = "route-tables";
const ENI: &str = "source-dest-check";
const PERMISSION: &str = "permission";

pub(crate) const FIX_NAMED: &str = "fix the named problem; vipctl iam-policy prints all that the role needs";

/// The responses from EC2. Errors are kept, because they are reported as findings too.
pub struct Ec2SetupObservation {
    pub region: Option<String>,
    pub eni: Option<EniId>,
    pub tables: Result<Vec<RouteTableAttributes>, CloudError>,
    /// The members' interfaces, as far as they are known.
    pub members: Vec<String>,
    pub unmanaged: Result<UnmanagedRouteTables, CloudError>,
    /// Route tables that have the configured tag but belong to another VPC.
    pub foreign: ForeignRouteTables,
    /// `None` if there is no ENI.
    pub interface: Option<Result<EniAttributes, CloudError>>,
    /// The interface through which this host sends responses to clients, if EC2 knows that interface.
    pub answers_by: Option<(String, InstanceEni)>,
    /// Whether requests to EC2 and STS went through the proxy. Covers only the endpoints for which a proxy is set.
    pub reached: Vec<EndpointProxyStatus>,
    /// How far EC2's clock is ahead of this host's, in seconds.
    pub clock_ahead: Option<i64>,
    pub time_service: Option<&'static str>,
}

/// All findings except those about permissions.
pub fn judge(config: &Config, seen: &Ec2SetupObservation) -> Vec<DoctorFinding> {
    let mut all = Vec::new();
    // Skip most checks if the cluster has only Elastic IPs. They need no route table, and the source/dest check does not
    // affect them.
    if config.vip.addresses.is_empty() {
        return ways(config, seen).into_iter().chain([clock(seen)]).collect();
    }
    match &seen.tables {
        Err(error) => all.push(DoctorFinding::new(
            FindingLevel::Fail,
            TABLES,
            format!("the route tables cannot be read: {error}"),
            "this member cannot verify the routes, and probably cannot change them either",
            FIX_NAMED,
        )),
        Ok(tables) => {
            all.extend(are_there(config, seen, tables));
            all.extend(of_one_vpc(seen, tables));
            all.extend(seen.foreign.iter().map(foreign));
            all.extend(vip_outside(config, tables));
            all.extend(too_many(config, tables));
            all.extend(advertised(config, seen, tables));
            all.extend(elsewhere(config, seen));
        }
    }
    all.extend(ways(config, seen));
    all.push(interface(config, seen));
    all.extend(way_back(seen));
    all.extend(forwarded_way_in(config, seen));
    all.push(clock(seen));
    all
}

fn account(config: &Config) -> &'static str {
    if config.aws.assume_role_arn.is_some() { "the account of aws.assume_role_arn" } else { "this account" }
}

fn are_there(
    config: &Config,
    seen: &Ec2SetupObservation,
    tables: &[RouteTableAttributes],
) -> Vec<DoctorFinding> {
    let region = seen.region.as_deref().unwrap_or("an unknown region");
    let found: BTreeSet<&RouteTableId> = tables.iter().map(|t| &t.id).collect();
    let mut all = Vec::new();
    for id in config.aws.route_tables.iter().filter(|id| !found.contains(id)) {
        all.push(DoctorFinding::new(
            FindingLevel::Fail,
            TABLES,
            format!("{id} is not to be found in {region}, in {}", account(config)),
            "its subnets keep the route of the last owner, or none",
            format!(
                "aws ec2 describe-route-tables --region {region} --route-table-ids {id}; correct aws.route_tables, \
                 aws.region or aws.assume_role_arn"
            ),
        ));
    }
    let listed = |t: &&RouteTableAttributes| config.aws.route_tables.contains(&t.id);
    let by_tag = tables.iter().filter(|t| !listed(t)).count();
    if let Some((key, value)) = &config.aws.route_table_tag
        && by_tag == 0
    {
        let level = if config.aws.route_tables.is_empty() { FindingLevel::Fail } else { FindingLevel::Warn };
        all.push(DoctorFinding::new(
            level,
            TABLES,
            format!("no other route table has the tag {key}={value} in {region}, in {}", account(config)),
            "vipd does not change the route in a table that lacks the tag",
            format!("aws ec2 create-tags --region {region} --resources RTB --tags Key={key},Value={value}"),
        ));
    }
    if let Some(first) = tables.first() {
        let ids = first_few(tables.iter().map(|t| t.id.as_str()), 8);
        let tag = if by_tag > 0 { format!(", {by_tag} of them by tag") } else { String::new() };
        let where_ = format!("{} in {region}, account {}", first.vpc, first.owner);
        all.push(DoctorFinding::ok(TABLES, format!("{ids}{tag}: {where_}")));
    }
    all
}

/// Reports each table that has only an advertised route for a VIP, for example from a virtual private gateway. EC2 can
/// replace only static routes, which are made by CreateRoute. The fix is to create a static route, which takes
/// precedence over the advertised one.
fn advertised(
    config: &Config,
    seen: &Ec2SetupObservation,
    tables: &[RouteTableAttributes],
) -> Vec<DoctorFinding> {
    let eni = seen.eni.as_ref().map_or("ENI", EniId::as_str);
    let routes = tables.iter().flat_map(|t| t.advertised.iter().map(move |(vip, by)| (t, vip, by)));
    let create = config.aws.create_missing;
    routes.map(|(table, vip, by)| only_advertised(table, vip, by, eni, create)).collect()
}

fn only_advertised(
    table: &RouteTableAttributes,
    vip: &Vip,
    by: &str,
    eni: &str,
    create: bool,
) -> DoctorFinding {
    DoctorFinding::new(
        if create { FindingLevel::Warn } else { FindingLevel::Fail },
        TABLES,
        format!("{}: {vip} is only advertised, by {by}", table.id),
        "EC2 does not replace an advertised route, so the VIP does not move there until it has one of its own",
        if create {
            "nothing: the owner creates the route (aws.create_missing)".to_owned()
        } else {
            create_command(table.id.as_str(), &vip.to_string(), eni)
        },
    )
}

/// Warns about unmanaged tables in the VPC that have a route for a VIP. Clients in their subnets would not follow a
/// move.
fn elsewhere(config: &Config, seen: &Ec2SetupObservation) -> Vec<DoctorFinding> {
    let members: Vec<&str> = seen.members.iter().map(String::as_str).collect();
    match &seen.unmanaged {
        Ok(tables) => tables
            .routes
            .iter()
            .filter(|route| route.concerns(&members))
            .map(|route| unmanaged_route(config, route, &members))
            .chain(unrouted(config, tables))
            .collect(),
        Err(error) => vec![DoctorFinding::new(
            FindingLevel::Warn,
            TABLES,
            format!("the other route tables of the VPC cannot be read: {error}"),
            "a table with clients that vipd does not manage would not be seen",
            "aws ec2 describe-route-tables --filters Name=vpc-id,Values=VPC",
        )],
    }
}

fn unmanaged_route(config: &Config, route: &UnmanagedRoute, members: &[&str]) -> DoctorFinding {
    let UnmanagedRoute { table, destination, target, .. } = route;
    DoctorFinding::new(
        FindingLevel::Warn,
        TABLES,
        format!("{table} has a route for {destination} to {target}, and vipd does not manage the table"),
        "the route stays when the VIP moves: clients in the subnets of that table reach no owner then",
        unmanaged::remedy(&[route], members, config),
    )
}

/// Names the tables whose subnets cannot reach the VIP. That may be intended, and the main table may have no subnet at all.
fn unrouted(config: &Config, tables: &UnmanagedRouteTables) -> Option<DoctorFinding> {
    let main = tables
        .unrouted_main
        .as_ref()
        .map(|id| format!("the main table {id}, which a new subnet uses by default"));
    if tables.unrouted.is_empty() {
        return Some(DoctorFinding::ok(TABLES, format!("the VIP has no route in {}", main?)));
    }
    let names = NameList::of(&tables.unrouted);
    let how = if config.is_set_up_by_init {
        "run vipctl init"
    } else {
        "create the route, and update the IAM policy"
    };
    Some(DoctorFinding::new(
        FindingLevel::Warn,
        TABLES,
        format!(
            "the VIP has no route in {names}, which {} subnets{}",
            names.pick("has", "have"),
            main.map_or_default(|main| format!(", nor in {main}"))
        ),
        "clients in those subnets do not reach the VIP",
        format!(
            "if they have to: add the table to aws.route_tables or give it aws.route_table_tag, and {how}"
        ),
    ))
}

/// Reports a failure if there are more than `ROUTES_MAX` routes. Validating the configuration cannot catch this,
/// because it counts only the listed tables and not those found by tag.
fn too_many(config: &Config, tables: &[RouteTableAttributes]) -> Option<DoctorFinding> {
    let n = tables.len();
    let vips = config.vip.addresses.len();
    let max = ROUTES_MAX.saturating_sub(config.vip.elastic_ips.len());
    (n * vips > max).then(|| {
        DoctorFinding::new(
            FindingLevel::Fail,
            TABLES,
            format!(
                "{n} route tables times {vips} VIPs are {} routes, and vipd supports at most {max}",
                n * vips
            ),
            "after a failover the remaining routes change late, one batch after each read",
            "remove the tag from some tables, or divide the VIPs or tables among several clusters",
        )
    })
}

/// Checks that all tables are in the member's VPC, because a route can name only an interface of its own VPC.
fn of_one_vpc(seen: &Ec2SetupObservation, tables: &[RouteTableAttributes]) -> Vec<DoctorFinding> {
    let check = "vpc";
    let own = match &seen.interface {
        Some(Ok(facts)) => Some(facts.vpc.as_str()),
        Some(Err(_)) | None => None,
    };
    let Some(vpc) = own.or(tables.first().map(|t| t.vpc.as_str())) else { return vec![] };
    let eni = seen.eni.as_ref().map_or_else(|| "the others".to_owned(), |eni| format!("{eni} is"));
    let subject = if own.is_some() { eni } else { "the first table is".to_owned() };
    let others = tables.iter().filter(|t| t.vpc != vpc);
    let mut all: Vec<_> = others
        .map(|t| {
            DoctorFinding::new(
                FindingLevel::Fail,
                check,
                format!("{} is of {}, but {subject} of {vpc}", t.id, t.vpc),
                "a route can name an interface of its own VPC only: EC2 refuses the change",
                format!("take {} out of aws.route_tables (or its tag away)", t.id),
            )
        })
        .collect();
    if all.is_empty() && own.is_some() && !tables.is_empty() {
        all.push(DoctorFinding::ok(check, format!("the tables and the interface are in {vpc}")));
    }
    all
}

fn foreign((table, vpc): (&RouteTableId, &String)) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Warn,
        "vpc",
        format!("{table} has the tag, but belongs to another VPC, {vpc}: vipd leaves it alone"),
        "a policy that goes by the tag lets this cluster's role change the routes of that VPC",
        "give the tables of each VPC their own tag value, and set aws.route_table_tag to it",
    )
}

/// Reports whether requests to EC2 and STS go directly or through the proxy.
fn ways(config: &Config, seen: &Ec2SetupObservation) -> Vec<DoctorFinding> {
    let check = "ec2";
    if seen.reached.is_empty() && seen.tables.is_ok() {
        let why = if config.aws.use_proxy { "no proxy is set for it" } else { "aws.use_proxy = false" };
        return vec![DoctorFinding::ok(check, format!("EC2 is asked directly: {why}"))];
    }
    seen.reached.iter().map(|status| proxy_path(check, status)).collect()
}

fn proxy_path(check: &'static str, status: &EndpointProxyStatus) -> DoctorFinding {
    let EndpointProxyStatus { host, proxy, bypass_reason } = status;
    match bypass_reason {
        None => DoctorFinding::ok(
            check,
            format!("{host} is reached through the proxy {proxy}, as the environment says"),
        ),
        Some(why) => DoctorFinding::new(
            FindingLevel::Warn,
            check,
            format!(
                "{host} is asked directly, since the proxy {proxy} of the environment does not lead there: {why}"
            ),
            "after each start the proxy is tried first, which delays the first answer",
            format!("set aws.use_proxy = false, or add {host} to NO_PROXY; then systemctl restart vipd"),
        ),
    }
}

/// Reports that EC2 did not respond before the doctor's timeout.
pub fn silent(after: Duration) -> DoctorFinding {
    DoctorFinding::new(
        FindingLevel::Fail,
        "ec2",
        format!("EC2 did not answer within {} s: findings may be missing", after.as_secs()),
        "no route can be changed from here",
        "check the network path to EC2: security groups, NAT or VPC endpoint, DNS; a long aws.attempt_timeout_ms hides a call that hangs",
    )
}

fn vip_outside(config: &Config, tables: &[RouteTableAttributes]) -> Vec<DoctorFinding> {
    config.vip.addresses.iter().map(|vip| vip_address(*vip, tables)).collect()
}

fn vip_address(vip: Vip, tables: &[RouteTableAttributes]) -> DoctorFinding {
    let check = "vip-address";
    let local = || tables.iter().flat_map(|t| &t.local);
    match local().find(|cidr| cidr.contains(&vip.ip())) {
        Some(cidr) => DoctorFinding::new(
            FindingLevel::Fail,
            check,
            format!("{vip} lies inside the VPC's CIDR {cidr}"),
            "EC2 delivers that by itself, and no route can change it",
            "choose an address outside of every CIDR of the VPC, in vip.addresses",
        ),
        None => {
            let known: BTreeSet<_> = local().map(ToString::to_string).collect();
            let known: Vec<_> = known.into_iter().collect();
            DoctorFinding::ok(check, format!("{vip} lies outside of {}", known.join(", ")))
        }
    }
}

fn interface(config: &Config, seen: &Ec2SetupObservation) -> DoctorFinding {
    let Some(eni) = &seen.eni else {
        return DoctorFinding::new(
            FindingLevel::Fail,
            ENI,
            "this member's network interface is not known",
            "no route can be pointed to it",
            "set aws.eni, or switch IMDSv2 on (in a container with a hop limit of 2)",
        );
    };
    let off = turn_check_off(eni);
    match &seen.interface {
        None => DoctorFinding::new(
            FindingLevel::Warn,
            ENI,
            format!("{eni} was not read"),
            "a source/dest check that is on would not be seen",
            off,
        ),
        Some(Ok(facts)) if !facts.attached => DoctorFinding::new(
            FindingLevel::Fail,
            ENI,
            format!("{eni} exists, but is attached to no instance"),
            "routes to it are black holes",
            format!(
                "aws ec2 attach-network-interface --network-interface-id {eni} --device-index 1 --instance-id ID, or \
                 correct aws.eni"
            ),
        ),
        Some(Ok(facts)) if !facts.source_dest_check => DoctorFinding::ok(ENI, format!("off, on {eni}")),
        Some(Ok(_)) => check_is_on(config.aws.source_dest_check, eni, off),
        Some(Err(error @ CloudError::NotFound { .. })) => DoctorFinding::new(
            FindingLevel::Fail,
            ENI,
            format!(
                "EC2 knows no {eni} in {}: {error}",
                seen.region.as_deref().unwrap_or("an unknown region")
            ),
            "no route can be pointed to it",
            "correct aws.eni or aws.region, or attach the interface",
        ),
        Some(Err(error)) => DoctorFinding::new(
            FindingLevel::Warn,
            ENI,
            format!("{eni} cannot be read: {error}"),
            "a source/dest check that is on would not be seen; EC2 then drops what is sent from or to the VIP",
            match config.aws.source_dest_check {
                // With `source_dest_check = "ignore"`, the generated IAM policy does not allow reading the interface,
                // so suggest a manual check.
                SourceDestCheck::Ignore => format!(
                    "see by hand that SourceDestCheck is false: aws ec2 describe-network-interfaces \
                     --network-interface-ids {eni}"
                ),
                SourceDestCheck::Verify | SourceDestCheck::Fix => FIX_NAMED.to_owned(),
            },
        ),
    }
}

fn turn_check_off(eni: &EniId) -> String {
    format!("aws ec2 modify-network-interface-attribute --network-interface-id {eni} --no-source-dest-check")
}

fn check_is_on(setting: SourceDestCheck, eni: &EniId, off: String) -> DoctorFinding {
    let result = match setting {
        SourceDestCheck::Fix => "; vipd could not switch it off",
        SourceDestCheck::Verify => ": this member is not allowed to become the owner",
        // With the other settings, the daemon reads the interface itself.
        SourceDestCheck::Ignore => {
            "; with aws.source_dest_check = \"ignore\" this member takes the VIP all the same, and would answer nobody"
        }
    };
    let why = format!("EC2 drops what is sent from or to the VIP{result}");
    let finding = DoctorFinding::new(
        FindingLevel::Fail,
        ENI,
        format!("the source/dest check of {eni} is on"),
        why,
        off,
    );
    if setting == SourceDestCheck::Ignore { finding.blocking(BlockedClients::Vips) } else { finding }
}

/// Checks the return path. A host with two interfaces may receive requests on one and send responses through the other.
/// The responses have the VIP as their source address, so EC2 drops them if the outgoing interface has its source/dest
/// check on.
fn way_back(seen: &Ec2SetupObservation) -> Option<DoctorFinding> {
    let (name, other) = seen.answers_by.as_ref().filter(|(_, eni)| Some(&eni.eni) != seen.eni.as_ref())?;
    let eni = &other.eni;
    if !other.source_dest_check {
        return Some(DoctorFinding::ok(ENI, format!("off, on {eni} ({name}), by which this host answers")));
    }
    Some(
        DoctorFinding::new(
            FindingLevel::Fail,
            ENI,
            format!("the source/dest check of {eni} is on, and this host responds through it ({name})"),
            "EC2 drops the answers that come from the VIP: clients get none from this member",
            turn_check_off(eni),
        )
        .blocking(BlockedClients::Vips),
    )
}

/// Warns if forwarded packets and routed packets arrive on different interfaces. Forwarded packets arrive on the
/// interface of the default route, unless `vip.interface` names another one.
fn forwarded_way_in(config: &Config, seen: &Ec2SetupObservation) -> Option<DoctorFinding> {
    if config.relay_limit.is_zero() {
        return None;
    }
    let (name, _) = seen.answers_by.as_ref().filter(|(_, eni)| Some(&eni.eni) != seen.eni.as_ref())?;
    let eni = seen.eni.as_ref()?;
    [name, "lo"].contains(&config.vip.interface.as_str()).then(|| {
        DoctorFinding::new(
            FindingLevel::Warn,
            "relay",
            format!("forwarded packets arrive on {name}, but the routes point to another interface ({eni})"),
            "a firewall rule by interface or a strict rp_filter can drop them, and clients get no answer during a move",
            format!("set vip.interface to the name of {eni} on this host, and restart vipd"),
        )
    })
}

/// Compares this host's clock with EC2's. EC2 refuses a request whose time is five minutes off.
fn clock(seen: &Ec2SetupObservation) -> DoctorFinding {
    let check = "clock";
    let mend = "install chrony with the line `server 169.254.169.123 prefer iburst`; systemctl enable --now chrony \
                (chronyd on RHEL and Amazon Linux)";
    let Some(ahead) = seen.clock_ahead else {
        return DoctorFinding::new(
            FindingLevel::Warn,
            check,
            "EC2 has not reported its time",
            "a clock that is wrong by five minutes stops every call to EC2",
            "see what keeps EC2 from answering; timedatectl",
        );
    };
    let service = seen.time_service.map_or("no time service is seen".to_owned(), |s| format!("{s} runs"));
    let mut found = format!("EC2's clock is {ahead} s ahead of this host's; {service}");
    let (level, why) = match ahead.unsigned_abs() {
        // This clock skew is only a warning, because vipd learns EC2's time from a response and uses it to sign later
        // requests.
        off if off > 240 && seen.tables.is_ok() => {
            found += "; EC2 answers, since vipd signs its requests by EC2's time";
            (
                FindingLevel::Warn,
                "EC2 refuses the first request after each start, and the times in the log are wrong",
            )
        }
        off if off > 240 => {
            (FindingLevel::Fail, "EC2 refuses requests whose time is more than five minutes off")
        }
        off if off > 5 => (FindingLevel::Warn, "at five minutes EC2 refuses requests"),
        _ if seen.time_service.is_none() => (FindingLevel::Warn, "a clock that nothing corrects drifts away"),
        _ => return DoctorFinding::ok(check, found),
    };
    DoctorFinding::new(level, check, found, why, mend)
}

/// Builds the problem to report when EC2 denies `action`. `on` names the affected resources. The suggested fix depends
/// on `error`.
fn denial(action: &str, on: impl std::fmt::Display, error: &CloudErrorExplanation) -> proto::Problem {
    proto::Problem::new(ProblemKind::PermissionDenied, format!("ec2:{action} is denied on {on}"))
        .with_remedy("vipctl iam-policy prints all that the role needs")
        .because_of(error)
}

/// Reports the result of the ModifyNetworkInterfaceAttribute DryRun. vipd needs this permission only to turn the
/// source/dest check off, which it does with `source_dest_check = "fix"`.
pub fn may_fix(seen: &Ec2SetupObservation, result: &Result<(), CloudError>) -> Option<DoctorFinding> {
    let eni = seen.eni.as_ref()?;
    match result {
        Ok(()) => Some(DoctorFinding::ok(
            PERMISSION,
            format!("ec2:ModifyNetworkInterfaceAttribute is allowed on {eni}"),
        )),
        Err(error @ CloudError::Unauthorized { .. }) => {
            let is_off = matches!(&seen.interface, Some(Ok(facts)) if !facts.source_dest_check);
            Some(DoctorFinding::from_problem(
                if is_off { FindingLevel::Warn } else { FindingLevel::Fail },
                PERMISSION,
                &denial("ModifyNetworkInterfaceAttribute", eni, &error.explain()),
                "aws.source_dest_check is \"fix\": a check that is on, as on every new interface, stays on, and this \
                 member is not allowed to become the owner",
            ))
        }
        // Any other EC2 error is already reported by another finding.
        Err(_) => None,
    }
}

/// The findings from the DryRuns. `tables` holds either route tables or Elastic IPs. `rights` has the latest results
/// for ReplaceRoute and AssociateAddress. `create` has this examination's results for CreateRoute.
pub fn permissions(
    tables: &[RouteResource],
    rights: &[proto::Right],
    create: &[(RouteTableId, Result<(), CloudError>)],
) -> Vec<DoctorFinding> {
    let mut all = Vec::new();
    let (action, why) = match tables.first() {
        Some(RouteResource::ElasticIp(_)) => {
            ("AssociateAddress", "a failover onto this member leaves that Elastic IP where it was")
        }
        Some(RouteResource::Table(_)) | None => {
            ("ReplaceRoute", "a failover onto this member leaves that table's route where it was")
        }
    };
    let mut allowed = Vec::new();
    let mut denied = Vec::new();
    let mut unknown = Vec::new();
    for id in tables {
        match rights.iter().find(|right| right.route_table == id.as_str()) {
            Some(right) if right.allowed => allowed.push(format!("{id} ({} s ago)", right.age_ms / 1000)),
            Some(right) => denied.push(right),
            None => unknown.push(id.as_str()),
        }
    }
    let denials = per_resource(
        denied,
        |right| &right.route_table,
        |right, ids| Some(denial(action, ids, &right.explain_error())),
    );
    all.extend(
        denials.iter().map(|denial| DoctorFinding::from_problem(FindingLevel::Fail, PERMISSION, denial, why)),
    );
    if !allowed.is_empty() {
        all.push(DoctorFinding::ok(PERMISSION, format!("ec2:{action} is allowed on {}", allowed.join(", "))));
    }
    if !unknown.is_empty() {
        all.push(DoctorFinding::new(
            FindingLevel::Warn,
            PERMISSION,
            format!("not known yet for {}", unknown.join(", ")),
            "vipd checks one table or Elastic IP a minute, and about four more with each vipctl doctor, but none during or shortly after a move",
            "vipctl doctor, in a quarter of a minute",
        ));
    }
    for (id, result) in create {
        let allowed = DoctorFinding::ok(PERMISSION, format!("ec2:CreateRoute is allowed on {id}"));
        match result {
            Err(error @ CloudError::Unauthorized { .. }) => {
                let denial = denial("CreateRoute", id, &error.explain());
                all.push(DoctorFinding::from_problem(
                    FindingLevel::Fail,
                    PERMISSION,
                    &denial,
                    "aws.create_missing is on",
                ));
            }
            Ok(()) => all.push(allowed),
            Err(error) if error.says_route_exists() => all.push(allowed),
            // Any other EC2 error is already reported by another finding.
            Err(_) => {}
        }
    }
    all
}
