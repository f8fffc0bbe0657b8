//! Tests the checks of EC2's responses, of permissions and of certificates.

use crate::ec2::{Ec2SetupObservation, judge, may_fix, permissions};
use vipd_api::proto;
use vipd_cloud_traits::inspect::{
    EndpointProxyStatus, EniAttributes, InstanceEni, RouteTableAttributes, UnmanagedRouteTables,
};
use vipd_config::Config;
use vipd_doctor_checks::certificate::{list, tls, validity};
use vipd_doctor_checks::finding::{DoctorFinding, FindingLevel};
use vipd_doctor_checks::host::FilesystemRoot;
use vipd_model::route::CloudError;
use vipd_model::route::UnmanagedRoute;
use vipd_model::{RouteTableId, WallMs};
use vipd_transport::tls::CertificateLifetime;

fn config(aws: &str) -> Config {
    let text = format!(
        "cluster = \"edge\"\nmember = \"az-a\"\n[peer]\nlisten = \"10.0.1.10:7400\"\n[[members]]\nname = \"az-a\"\n\
         peer = \"10.0.1.10:7400\"\n[vip]\naddresses = [\"192.168.77.10/32\", \"fd00:77::10/128\"]\n[tls]\ninsecure = true\n\
         [aws]\n{aws}\n"
    );
    Config::parse(text.as_bytes(), "vipd.toml", None).expect("a configuration")
}

fn table(id: &str, vpc: &str) -> RouteTableAttributes {
    RouteTableAttributes {
        id: id.parse().expect("an id"),
        vpc: vpc.into(),
        owner: "123456789012".into(),
        local: vec!["10.0.0.0/16".parse().expect("a CIDR")],
        advertised: vec![],
    }
}

fn seen(tables: Vec<RouteTableAttributes>) -> Ec2SetupObservation {
    let facts = EniAttributes {
        source_dest_check: false,
        attached: true,
        zone: "eu-west-1a".into(),
        vpc: "vpc-1".into(),
        instance: "i-0a".into(),
    };
    Ec2SetupObservation {
        region: Some("eu-west-1".into()),
        eni: Some("eni-0a".parse().expect("an ENI")),
        tables: Ok(tables),
        foreign: Default::default(),
        members: vec!["eni-0a".into(), "eni-0b".into()],
        unmanaged: Ok(Default::default()),
        interface: Some(Ok(facts)),
        answers_by: None,
        reached: vec![],
        clock_ahead: Some(0),
        time_service: Some("chrony"),
    }
}

fn two_tables() -> Vec<RouteTableAttributes> {
    vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")]
}

const TWO_TABLES: &str = "route_tables = [\"rtb-0a\", \"rtb-0b\"]";

fn problems(found: &[DoctorFinding]) -> Vec<&DoctorFinding> {
    found.iter().filter(|f| f.level != FindingLevel::Ok).collect()
}

/// Asserts that exactly one finding is not ok, and returns it.
fn only_problem(found: &[DoctorFinding]) -> &DoctorFinding {
    let bad = problems(found);
    assert_eq!(bad.len(), 1, "{found:#?}");
    bad[0]
}

#[test]
fn a_correct_setup_has_no_problems() {
    let found = judge(&config(TWO_TABLES), &seen(vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")]));
    assert!(problems(&found).is_empty(), "{found:#?}");
    for check in ["route-tables", "vpc", "vip-address", "source-dest-check", "clock"] {
        assert!(found.iter().any(|f| f.check == check), "{check}: {found:#?}");
    }
}

#[test]
fn fault_47_a_wrong_table_region_or_vpc_is_named() {
    let found = judge(&config(TWO_TABLES), &seen(vec![table("rtb-0a", "vpc-1")]));
    let absent = only_problem(&found);
    assert_eq!(absent.level, FindingLevel::Fail);
    assert!(
        absent.finding.starts_with("rtb-0b is not to be found in eu-west-1, in this account"),
        "{absent:?}"
    );
    assert!(absent.mend.contains("aws.region"), "{absent:?}");
    let found = judge(&config(TWO_TABLES), &seen(vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-2")]));
    assert_eq!(only_problem(&found).finding, "rtb-0b is of vpc-2, but eni-0a is of vpc-1");
    let mut elsewhere = seen(vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")]);
    let code = "InvalidNetworkInterfaceID.NotFound".to_owned();
    let error = CloudError::NotFound { action: "DescribeNetworkInterfaces", code, message: "no".into() };
    elsewhere.interface = Some(Err(error));
    let found = judge(&config(TWO_TABLES), &elsewhere);
    assert!(only_problem(&found).finding.starts_with("EC2 knows no eni-0a in eu-west-1"), "{found:?}");
    assert!(only_problem(&found).mend.contains("aws.region"), "{found:?}");
}

#[test]
fn elastic_ips_count_towards_the_route_limit() {
    let mut config = config("route_table_tag = \"vipd:cluster=edge\"");
    let seen = seen((0..175).map(|n| table(&format!("rtb-{n:08x}"), "vpc-1")).collect());
    let is_refused =
        |config: &Config| judge(config, &seen).iter().any(|found| found.finding.contains("are 350 routes"));
    assert!(!is_refused(&config));
    config.vip.elastic_ips.push("eipalloc-0a".parse().expect("an allocation's id"));
    assert!(is_refused(&config));
}

#[test]
fn fault_47_an_unmatched_tag_is_named() {
    let tag = "route_table_tag = \"vipd:cluster=edge\"";
    let found = judge(&config(tag), &seen(vec![]));
    assert_eq!(only_problem(&found).level, FindingLevel::Fail);
    assert!(only_problem(&found).mend.contains("--tags Key=vipd:cluster,Value=edge"), "{found:?}");
    let found = judge(
        &config(&format!("{TWO_TABLES}\n{tag}")),
        &seen(vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")]),
    );
    assert_eq!(only_problem(&found).level, FindingLevel::Warn, "the listed tables exist");
    let found = judge(&config(tag), &seen(vec![table("rtb-0c", "vpc-1")]));
    assert!(problems(&found).is_empty() && found[0].finding.contains("1 of them by tag"), "{found:?}");
}

#[test]
fn fault_48_an_enabled_source_dest_check_fails() {
    let tables = || vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")];
    let on = EniAttributes {
        source_dest_check: true,
        attached: true,
        zone: String::new(),
        vpc: "vpc-1".into(),
        instance: String::new(),
    };
    let found =
        judge(&config(TWO_TABLES), &Ec2SetupObservation { interface: Some(Ok(on)), ..seen(tables()) });
    assert_eq!(only_problem(&found).level, FindingLevel::Fail);
    assert!(
        only_problem(&found).mend.contains("--network-interface-id eni-0a --no-source-dest-check"),
        "{found:?}"
    );
    let found = judge(&config(TWO_TABLES), &Ec2SetupObservation { interface: None, ..seen(tables()) });
    assert_eq!(only_problem(&found).level, FindingLevel::Warn, "an unread interface is not ok: {found:?}");
    let found =
        judge(&config(TWO_TABLES), &Ec2SetupObservation { interface: None, eni: None, ..seen(tables()) });
    assert!(only_problem(&found).mend.contains("aws.eni"), "{found:?}");
}

/// With `source_dest_check = "ignore"` the member takes the VIP even if the check is on, so only the doctor can notice
/// the problem.
#[test]
fn fault_48_an_ignored_check_is_still_inspected() {
    let ignores = config(&format!("{TWO_TABLES}\nsource_dest_check = \"ignore\""));
    let on = EniAttributes { source_dest_check: true, ..seen(vec![]).interface.unwrap().unwrap() };
    let found = judge(&ignores, &Ec2SetupObservation { interface: Some(Ok(on)), ..seen(two_tables()) });
    assert!(
        only_problem(&found).level == FindingLevel::Fail
            && only_problem(&found).why.contains("would answer nobody"),
        "{found:?}"
    );
    // The IAM policy for this configuration does not allow reading the interface.
    let (action, resource) = ("DescribeNetworkInterfaces", "*".to_owned());
    let denied = CloudError::Unauthorized { action, resource, message: "no".into() };
    let found = judge(&ignores, &Ec2SetupObservation { interface: Some(Err(denied)), ..seen(two_tables()) });
    assert_eq!(only_problem(&found).level, FindingLevel::Warn, "{found:?}");
    assert!(
        only_problem(&found).mend.ends_with("describe-network-interfaces --network-interface-ids eni-0a"),
        "{found:?}"
    );
}

#[test]
fn the_outgoing_interface_is_checked_too() {
    let by = |eni: &str, source_dest_check| {
        let eni = InstanceEni { eni: eni.parse().expect("an ENI"), mac: "02:0a".into(), source_dest_check };
        let seen = Ec2SetupObservation { answers_by: Some(("ens5".into(), eni)), ..seen(two_tables()) };
        let mut config = config(TWO_TABLES);
        config.vip.interface = "ens6".into();
        judge(&config, &seen)
    };
    assert!(
        problems(&by("eni-0a", true)).is_empty(),
        "the member's own ENI is judged by EC2's newest response"
    );
    assert!(problems(&by("eni-0b", false)).is_empty());
    let found = by("eni-0b", true);
    assert_eq!(only_problem(&found).level, FindingLevel::Fail);
    assert!(
        only_problem(&found).finding.contains("eni-0b is on, and this host responds through it (ens5)"),
        "{found:?}"
    );
}

#[test]
fn forwarding_on_another_interface_warns() {
    let eni = InstanceEni { eni: "eni-0b".parse().unwrap(), mac: "02:0a".into(), source_dest_check: false };
    let seen = Ec2SetupObservation { answers_by: Some(("ens5".into(), eni)), ..seen(two_tables()) };
    let found = judge(&config(TWO_TABLES), &seen);
    assert!(only_problem(&found).finding.starts_with("forwarded packets arrive on ens5"), "{found:?}");
    assert!(problems(&judge(&config(&format!("{TWO_TABLES}\n[relay]\nlimit_s = 0")), &seen)).is_empty());
}

#[test]
fn tables_with_subnets_and_no_route_share_one_warning() {
    let findings_for = |ids: &[&str]| {
        let unrouted = ids.iter().map(|id| id.parse().unwrap()).collect();
        let tables = UnmanagedRouteTables { unrouted, unrouted_main: "rtb-0f".parse().ok(), routes: vec![] };
        judge(&config(TWO_TABLES), &Ec2SetupObservation { unmanaged: Ok(tables), ..seen(two_tables()) })
    };
    let found = findings_for(&["rtb-0c", "rtb-0d"]);
    let warning = only_problem(&found);
    assert_eq!(warning.level, FindingLevel::Warn);
    assert!(["rtb-0c", "rtb-0d", "rtb-0f"].iter().all(|id| warning.finding.contains(id)), "{warning:?}");
    assert!(problems(&findings_for(&[])).is_empty(), "the main table may have no subnet");
}

#[test]
fn unmanaged_tables_and_broken_proxies_are_named() {
    let (table, vip): (_, vipd_model::Vip) = ("rtb-0c".parse().unwrap(), "192.168.77.10/32".parse().unwrap());
    let routes = vec![UnmanagedRoute { destination: vip.to_string(), table, vip, target: "eni-0b".into() }];
    let unmanaged = Ok(UnmanagedRouteTables { routes, ..Default::default() });
    let found = judge(&config(TWO_TABLES), &Ec2SetupObservation { unmanaged, ..seen(two_tables()) });
    assert!(
        only_problem(&found).finding.starts_with("rtb-0c has a route for 192.168.77.10/32 to eni-0b"),
        "{found:?}"
    );
    assert!(only_problem(&found).mend.contains("add rtb-0c to aws.route_tables"), "{found:?}");

    let by = |past: Option<&str>| {
        let (host, proxy) = ("ec2.eu-west-1.amazonaws.com".into(), "http://proxy:3128".into());
        let reached = vec![EndpointProxyStatus { host, proxy, bypass_reason: past.map(Into::into) }];
        judge(&config(TWO_TABLES), &Ec2SetupObservation { reached, ..seen(two_tables()) })
    };
    let found = by(None);
    assert!(
        problems(&found).is_empty()
            && found.iter().any(|f| f.finding.contains("through the proxy http://proxy:3128"))
    );
    let found = by(Some("refused"));
    assert!(
        only_problem(&found).level == FindingLevel::Warn
            && only_problem(&found).mend.contains("aws.use_proxy = false"),
        "{found:?}"
    );
}

#[test]
fn fault_59_a_vip_inside_the_vpc_is_named() {
    let mut tables = vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")];
    tables[1].local.push("fd00:77::/56".parse().expect("a CIDR"));
    let found = judge(&config(TWO_TABLES), &seen(tables));
    assert_eq!(only_problem(&found).finding, "fd00:77::10/128 lies inside the VPC's CIDR fd00:77::/56");
}

#[test]
fn fault_22_clock_skew_is_reported_early() {
    let tables = || vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")];
    for (ahead, level) in [
        (0, FindingLevel::Ok),
        (-5, FindingLevel::Ok),
        (20, FindingLevel::Warn),
        (-360, FindingLevel::Warn),
        (360, FindingLevel::Warn),
    ] {
        let found =
            judge(&config(TWO_TABLES), &Ec2SetupObservation { clock_ahead: Some(ahead), ..seen(tables()) });
        let clock = found.iter().find(|f| f.check == "clock").expect("it is judged");
        assert_eq!(clock.level, level, "{clock:?}");
    }
    // The skew is a failure once the tables cannot be read, because EC2 refuses requests signed with such a clock.
    let tables_unread = Err(CloudError::Throttled { action: "DescribeRouteTables" });
    let found = judge(
        &config(TWO_TABLES),
        &Ec2SetupObservation { clock_ahead: Some(360), tables: tables_unread, ..seen(tables()) },
    );
    assert!(found.iter().any(|f| f.check == "clock" && f.level == FindingLevel::Fail), "{found:?}");
    let found = judge(&config(TWO_TABLES), &Ec2SetupObservation { time_service: None, ..seen(tables()) });
    assert_eq!(only_problem(&found).level, FindingLevel::Warn, "no time service corrects the clock");
}

#[test]
fn fault_63_expired_and_expiring_certificates_are_named() {
    let day = 24 * 60 * 60 * 1000;
    let now = WallMs(1_000 * day);
    let from = WallMs(900 * day);
    let valid = |from, until| Some(CertificateLifetime { from, until });
    let of = |days: u64| validity("/etc/vipd/az-a.pem", now, valid(from, WallMs(days * day))).level;
    assert_eq!(
        [of(999), of(1_000), of(1_001), of(1_029), of(1_031)],
        [FindingLevel::Fail, FindingLevel::Fail, FindingLevel::Warn, FindingLevel::Warn, FindingLevel::Ok]
    );
    assert_eq!(validity("/etc/vipd/az-a.pem", now, None).level, FindingLevel::Warn);
    let not_yet = validity("/etc/vipd/az-a.pem", now, valid(WallMs(1_000 * day + 1), WallMs(2_000 * day)));
    assert!(
        not_yet.level == FindingLevel::Fail && not_yet.finding.contains("is valid from 1972-09-27"),
        "{not_yet:?}"
    );
    assert_eq!(validity("/etc/vipd/az-a.pem", now, valid(now, WallMs(2_000 * day))).level, FindingLevel::Ok);
    // Without TLS no file is read.
    let insecure = tls(&FilesystemRoot::new("/nowhere"), &config(TWO_TABLES), now);
    let insecure: Vec<_> = insecure.iter().map(|f| (f.level, f.finding.as_str())).collect();
    assert_eq!(insecure, [(FindingLevel::Warn, "tls.insecure is on")]);
}

#[test]
fn an_overdue_revocation_list_is_named() {
    let now = WallMs(1_000_000);
    let of = |next| list("/etc/vipd/crl.pem", now, next);
    let overdue = of(Some(Some(now)));
    assert!(
        overdue.level == FindingLevel::Warn && overdue.finding.contains("renewed by 1970-01-01T00:16:40Z"),
        "{overdue:?}"
    );
    assert!(overdue.mend.contains("vipctl certs revoke"), "{overdue:?}");
    let levels = [None, Some(Some(WallMs(now.0 + 1))), Some(None)].map(|next| of(next).level);
    assert_eq!(levels, [FindingLevel::Warn, FindingLevel::Ok, FindingLevel::Ok]);
}

#[test]
fn a_denied_source_dest_fix_is_named() {
    let denied = CloudError::Unauthorized {
        action: "ModifyNetworkInterfaceAttribute",
        resource: "arn:eni".into(),
        message: "no".into(),
    };
    let of = |on: bool, result| {
        let mut seen = seen(vec![]);
        let facts = EniAttributes {
            source_dest_check: on,
            attached: true,
            zone: "eu-west-1a".into(),
            vpc: "vpc-1".into(),
            instance: "i-0a".into(),
        };
        seen.interface = Some(Ok(facts));
        may_fix(&seen, &result)
    };
    let found = of(false, Err(denied.clone())).expect("a finding");
    assert_eq!(found.level, FindingLevel::Warn, "the check is off, so the permission is not needed yet");
    assert!(
        found.finding.starts_with("ec2:ModifyNetworkInterfaceAttribute is denied on eni-0a"),
        "{found:?}"
    );
    let line =
        r#"{"Effect": "Allow", "Action": "ec2:ModifyNetworkInterfaceAttribute", "Resource": "arn:eni"}"#;
    assert!(found.mend.ends_with(line), "{found:?}");
    assert_eq!(of(true, Err(denied)).expect("a finding").level, FindingLevel::Fail);
    assert_eq!(of(false, Ok(())).expect("a finding").level, FindingLevel::Ok);
    let throttled = CloudError::Throttled { action: "ModifyNetworkInterfaceAttribute" };
    assert!(of(false, Err(throttled)).is_none(), "throttling says nothing about the permission");
}

fn right(table: &str, denial: Option<&CloudError>) -> proto::Right {
    proto::Right::new(&table, denial.map(CloudError::explain).as_ref(), 12_345)
}

#[test]
fn fault_38_a_denial_suggests_the_policy_line() {
    let denied =
        CloudError::Unauthorized { action: "ReplaceRoute", resource: "arn:b".into(), message: "no".into() };
    let tables: Vec<RouteTableId> =
        ["rtb-0a", "rtb-0b", "rtb-0c"].map(|t| t.parse().expect("a table")).to_vec();
    let rights = [right("rtb-0a", None), right("rtb-0b", Some(&denied))];
    let exists = CloudError::Other {
        action: "CreateRoute",
        code: "RouteAlreadyExists".into(),
        message: String::new(),
    };
    let create =
        CloudError::Unauthorized { action: "CreateRoute", resource: "arn:c".into(), message: "no".into() };
    let created = [(tables[0].clone(), Err(exists)), (tables[2].clone(), Err(create))];
    let found = permissions(
        &Vec::from_iter(tables.into_iter().map(vipd_model::RouteResource::Table)),
        &rights,
        &created,
    );
    let lines: Vec<_> = found.iter().map(|f| (f.level, f.finding.as_str())).collect();
    assert!(lines[0].1.starts_with("ec2:ReplaceRoute is denied on rtb-0b"), "{lines:?}");
    assert!(
        found[0].mend.ends_with(r#"{"Effect": "Allow", "Action": "ec2:ReplaceRoute", "Resource": "arn:b"}"#),
        "{found:?}"
    );
    assert_eq!(lines[1], (FindingLevel::Ok, "ec2:ReplaceRoute is allowed on rtb-0a (12 s ago)"));
    assert_eq!(lines[2], (FindingLevel::Warn, "not known yet for rtb-0c"));
    assert_eq!(lines[3], (FindingLevel::Ok, "ec2:CreateRoute is allowed on rtb-0a"));
    assert!(lines[4].1.starts_with("ec2:CreateRoute is denied on rtb-0c"), "{lines:?}");
}

#[test]
fn tables_with_one_denial_share_a_finding() {
    let tables = ["rtb-0a", "rtb-0b"];
    let rights = tables.map(|table| {
        let resource = format!("arn:{table}");
        right(
            table,
            Some(&CloudError::Unauthorized { action: "ReplaceRoute", resource, message: "no".into() }),
        )
    });
    let found = permissions(&tables.map(|table| table.parse().unwrap()), &rights, &[]);
    assert!(found.len() == 1 && found[0].finding.contains("on rtb-0a and rtb-0b"), "{found:?}");
    assert!(!found[0].finding.contains("Effect") && found[0].mend.contains("Effect"), "{found:?}");
}

/// Validating the configuration cannot catch this, because only EC2 knows how many tables have the tag.
#[test]
fn too_many_tagged_tables_fail() {
    let tables = |n: usize| (0..n).map(|i| table(&format!("rtb-{i:08x}"), "vpc-1")).collect::<Vec<_>>();
    let tag = config("route_table_tag = \"vipd:cluster=edge\"");
    assert!(problems(&judge(&tag, &seen(tables(175)))).is_empty());
    let found = judge(&tag, &seen(tables(176)));
    let one = only_problem(&found);
    assert!(one.level == FindingLevel::Fail && one.finding.contains("are 352 routes"), "{one:?}");
}

#[test]
fn an_advertised_vip_needs_its_own_route() {
    let vip = "192.168.77.10/32".parse().expect("a VIP");
    let table = RouteTableAttributes { advertised: vec![(vip, "vgw-0a".into())], ..table("rtb-0a", "vpc-1") };
    let found = judge(&config(TWO_TABLES), &seen(vec![table]));
    let line = found.iter().find(|f| f.finding.contains("vgw-0a")).expect("a finding");
    assert_eq!(line.level, FindingLevel::Fail);
    assert!(line.mend.starts_with("aws ec2 create-route --route-table-id rtb-0a"), "{line:?}");
}

#[test]
fn a_detached_interface_is_named() {
    let facts = EniAttributes {
        source_dest_check: false,
        zone: String::new(),
        vpc: "vpc-1".into(),
        attached: false,
        instance: String::new(),
    };
    let found =
        judge(&config(TWO_TABLES), &Ec2SetupObservation { interface: Some(Ok(facts)), ..seen(vec![]) });
    assert!(
        found.iter().any(|f| f.level == FindingLevel::Fail && f.finding.contains("attached to no instance")),
        "{found:?}"
    );
}

#[test]
fn a_tagged_table_in_another_vpc_warns() {
    let foreign = [("rtb-0s".parse().expect("an id"), "vpc-0stage".to_owned())].into();
    let found = judge(&config(TWO_TABLES), &Ec2SetupObservation { foreign, ..seen(two_tables()) });
    assert_eq!(only_problem(&found).level, FindingLevel::Warn);
    assert!(
        only_problem(&found).finding.contains("rtb-0s has the tag, but belongs to another VPC, vpc-0stage"),
        "{found:?}"
    );
}

#[test]
fn findings_that_status_cannot_see_become_blockers() {
    let blocked = |aws: &str, change: fn(&mut Ec2SetupObservation)| {
        let (config, mut seen) = (config(&format!("{TWO_TABLES}\n{aws}")), seen(two_tables()));
        change(&mut seen);
        let found = judge(&config, &seen);
        let blockers =
            found.iter().filter_map(|finding| super::blockers::blocker(finding, &config.vip.addresses));
        blockers.map(|blocker| (blocker.vips.len(), blocker.elastic_ips)).collect::<Vec<_>>()
    };
    let check_is_on = |seen: &mut Ec2SetupObservation| {
        seen.interface.iter_mut().flatten().for_each(|facts| facts.source_dest_check = true)
    };
    assert_eq!(blocked("source_dest_check = \"ignore\"", check_is_on), [(2, false)]);
    assert_eq!(blocked("", check_is_on), [], "the daemon reads the source/dest check itself");
    assert_eq!(blocked("", |_| {}), []);
    let answers_elsewhere = |seen: &mut Ec2SetupObservation| {
        let eni =
            InstanceEni { eni: "eni-0b".parse().unwrap(), mac: "02:0a".into(), source_dest_check: true };
        seen.answers_by = Some(("ens6".into(), eni));
    };
    assert_eq!(blocked("", answers_elsewhere), [(2, false)]);
}

#[test]
fn a_check_that_is_denied_on_purpose_is_not_repeated() {
    let seconds = |aws: &str, is_denied| {
        let interval = super::blockers::ec2_interval(&config(&format!("{TWO_TABLES}\n{aws}")), is_denied);
        interval.map(|interval| interval.as_secs())
    };
    let ignore = "source_dest_check = \"ignore\"";
    assert_eq!(
        [seconds("", true), seconds(ignore, false), seconds(ignore, true)],
        [Some(600), Some(600), None]
    );
}
