//! The checks on EC2's answers.

use crate::ec2::{Seen, judge, may_fix, permissions};
use vipd_api::proto;
use vipd_cloud::inspect::{EniFacts, InstanceEni, Reached, TableFacts};
use vipd_config::Config;
use vipd_diagnosis::certificate::{list, tls, validity};
use vipd_diagnosis::finding::{Finding, Level};
use vipd_diagnosis::host::Root;
use vipd_model::route::CloudError;
use vipd_model::route::UnmanagedRoute;
use vipd_model::{RouteTableId, WallMs};
use vipd_transport::tls::Lifetime;

fn config(aws: &str) -> Config {
    let text = format!(
        "cluster = \"edge\"\nmember = \"az-a\"\n[peer]\nlisten = \"10.0.1.10:7400\"\n[[members]]\nname = \"az-a\"\n\
         peer = \"10.0.1.10:7400\"\n[vip]\naddresses = [\"192.168.77.10/32\", \"fd00:77::10/128\"]\n[tls]\ninsecure = true\n\
         [aws]\n{aws}\n"
    );
    Config::parse(text.as_bytes(), "vipd.toml", None).expect("a configuration")
}

fn table(id: &str, vpc: &str) -> TableFacts {
    TableFacts {
        id: id.parse().expect("an id"),
        vpc: vpc.into(),
        owner: "123456789012".into(),
        local: vec!["10.0.0.0/16".parse().expect("a CIDR")],
        advertised: vec![],
    }
}

fn seen(tables: Vec<TableFacts>) -> Seen {
    let facts = EniFacts {
        source_dest_check: false,
        attached: true,
        zone: "eu-west-1a".into(),
        vpc: "vpc-1".into(),
        instance: "i-0a".into(),
    };
    Seen {
        region: Some("eu-west-1".into()),
        eni: Some("eni-0a".parse().expect("an ENI")),
        tables: Ok(tables),
        foreign: Default::default(),
        members: vec!["eni-0a".into(), "eni-0b".into()],
        unmanaged: Ok(vec![]),
        interface: Some(Ok(facts)),
        answers_by: None,
        reached: vec![],
        clock_ahead: Some(0),
        time_service: Some("chrony"),
    }
}

fn two() -> Vec<TableFacts> {
    vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")]
}

const TWO: &str = "route_tables = [\"rtb-0a\", \"rtb-0b\"]";

fn bad(found: &[Finding]) -> Vec<&Finding> {
    found.iter().filter(|f| f.level != Level::Ok).collect()
}

/// The only finding that is not ok.
fn one(found: &[Finding]) -> &Finding {
    let bad = bad(found);
    assert_eq!(bad.len(), 1, "{found:#?}");
    bad[0]
}

#[test]
fn nothing_is_wrong_where_nothing_is() {
    let found = judge(&config(TWO), &seen(vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")]));
    assert!(bad(&found).is_empty(), "{found:#?}");
    for check in ["route-tables", "vpc", "vip-address", "source-dest-check", "clock"] {
        assert!(found.iter().any(|f| f.check == check), "{check}: {found:#?}");
    }
}

#[test]
fn fault_47_a_wrong_table_region_or_vpc_is_named() {
    let found = judge(&config(TWO), &seen(vec![table("rtb-0a", "vpc-1")]));
    let absent = one(&found);
    assert_eq!(absent.level, Level::Fail);
    assert!(
        absent.finding.starts_with("rtb-0b is not to be found in eu-west-1, in this account"),
        "{absent:?}"
    );
    assert!(absent.mend.contains("aws.region"), "{absent:?}");
    let found = judge(&config(TWO), &seen(vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-2")]));
    assert_eq!(one(&found).finding, "rtb-0b is of vpc-2, but eni-0a is of vpc-1");
    let mut elsewhere = seen(vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")]);
    let code = "InvalidNetworkInterfaceID.NotFound".to_owned();
    let error = CloudError::NotFound { action: "DescribeNetworkInterfaces", code, message: "no".into() };
    elsewhere.interface = Some(Err(error));
    let found = judge(&config(TWO), &elsewhere);
    assert!(one(&found).finding.starts_with("EC2 knows no eni-0a in eu-west-1"), "{found:?}");
    assert!(one(&found).mend.contains("aws.region"), "{found:?}");
}

#[test]
fn elastic_ips_count_towards_the_limit_of_routes() {
    let mut config = config("route_table_tag = \"vipd:cluster=edge\"");
    let seen = seen((0..175).map(|n| table(&format!("rtb-{n:08x}"), "vpc-1")).collect());
    let is_refused =
        |config: &Config| judge(config, &seen).iter().any(|found| found.finding.contains("are 350 routes"));
    assert!(!is_refused(&config));
    config.vip.elastic_ips.push("eipalloc-0a".parse().expect("an allocation's id"));
    assert!(is_refused(&config));
}

#[test]
fn fault_47_a_tag_that_no_table_has_is_named() {
    let tag = "route_table_tag = \"vipd:cluster=edge\"";
    let found = judge(&config(tag), &seen(vec![]));
    assert_eq!(one(&found).level, Level::Fail);
    assert!(one(&found).mend.contains("--tags Key=vipd:cluster,Value=edge"), "{found:?}");
    let found = judge(
        &config(&format!("{TWO}\n{tag}")),
        &seen(vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")]),
    );
    assert_eq!(one(&found).level, Level::Warn, "the listed ones are there");
    let found = judge(&config(tag), &seen(vec![table("rtb-0c", "vpc-1")]));
    assert!(bad(&found).is_empty() && found[0].finding.contains("1 of them by tag"), "{found:?}");
}

#[test]
fn fault_48_a_source_dest_check_that_is_on_is_named() {
    let tables = || vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")];
    let on = EniFacts {
        source_dest_check: true,
        attached: true,
        zone: String::new(),
        vpc: "vpc-1".into(),
        instance: String::new(),
    };
    let found = judge(&config(TWO), &Seen { interface: Some(Ok(on)), ..seen(tables()) });
    assert_eq!(one(&found).level, Level::Fail);
    assert!(one(&found).mend.contains("--network-interface-id eni-0a --no-source-dest-check"), "{found:?}");
    let found = judge(&config(TWO), &Seen { interface: None, ..seen(tables()) });
    assert_eq!(one(&found).level, Level::Warn, "what was not read is not well: {found:?}");
    let found = judge(&config(TWO), &Seen { interface: None, eni: None, ..seen(tables()) });
    assert!(one(&found).mend.contains("aws.eni"), "{found:?}");
}

/// The member takes the VIP all the same, so that nobody else finds out.
#[test]
fn fault_48_a_check_that_the_file_ignores_is_looked_at() {
    let ignores = config(&format!("{TWO}\nsource_dest_check = \"ignore\""));
    let on = EniFacts { source_dest_check: true, ..seen(vec![]).interface.unwrap().unwrap() };
    let found = judge(&ignores, &Seen { interface: Some(Ok(on)), ..seen(two()) });
    assert!(one(&found).level == Level::Fail && one(&found).why.contains("would answer nobody"), "{found:?}");
    // The policy for such a file does not allow the question.
    let (action, resource) = ("DescribeNetworkInterfaces", "*".to_owned());
    let denied = CloudError::Unauthorized { action, resource, message: "no".into() };
    let found = judge(&ignores, &Seen { interface: Some(Err(denied)), ..seen(two()) });
    assert_eq!(one(&found).level, Level::Warn, "{found:?}");
    assert!(
        one(&found).mend.ends_with("describe-network-interfaces --network-interface-ids eni-0a"),
        "{found:?}"
    );
}

#[test]
fn the_interface_by_which_answers_leave_is_checked_too() {
    let by = |eni: &str, source_dest_check| {
        let eni = InstanceEni { eni: eni.parse().expect("an ENI"), mac: "02:0a".into(), source_dest_check };
        let seen = Seen { answers_by: Some(("ens5".into(), eni)), ..seen(two()) };
        let mut config = config(TWO);
        config.vip.interface = "ens6".into();
        judge(&config, &seen)
    };
    assert!(bad(&by("eni-0a", true)).is_empty(), "its own check is judged by the newest answer");
    assert!(bad(&by("eni-0b", false)).is_empty());
    let found = by("eni-0b", true);
    assert_eq!(one(&found).level, Level::Fail);
    assert!(
        one(&found).finding.contains("eni-0b is on, and this host responds through it (ens5)"),
        "{found:?}"
    );
}

#[test]
fn forwarded_packets_on_another_interface_than_the_routes_are_a_warning() {
    let eni = InstanceEni { eni: "eni-0b".parse().unwrap(), mac: "02:0a".into(), source_dest_check: false };
    let seen = Seen { answers_by: Some(("ens5".into(), eni)), ..seen(two()) };
    let found = judge(&config(TWO), &seen);
    assert!(one(&found).finding.starts_with("forwarded packets arrive on ens5"), "{found:?}");
    assert!(bad(&judge(&config(&format!("{TWO}\n[relay]\nlimit_s = 0")), &seen)).is_empty());
}

#[test]
fn a_table_that_is_not_managed_and_a_proxy_that_leads_nowhere_are_named() {
    let (table, vip): (_, vipd_model::Vip) = ("rtb-0c".parse().unwrap(), "192.168.77.10/32".parse().unwrap());
    let unmanaged =
        Ok(vec![UnmanagedRoute { destination: vip.to_string(), table, vip, target: "eni-0b".into() }]);
    let found = judge(&config(TWO), &Seen { unmanaged, ..seen(two()) });
    assert!(
        one(&found).finding.starts_with("rtb-0c has a route for 192.168.77.10/32 to eni-0b"),
        "{found:?}"
    );
    assert!(one(&found).mend.contains("add rtb-0c to aws.route_tables"), "{found:?}");

    let by = |past: Option<&str>| {
        let (host, proxy) = ("ec2.eu-west-1.amazonaws.com".into(), "http://proxy:3128".into());
        let reached = vec![Reached { host, proxy, past: past.map(Into::into) }];
        judge(&config(TWO), &Seen { reached, ..seen(two()) })
    };
    let found = by(None);
    assert!(
        bad(&found).is_empty()
            && found.iter().any(|f| f.finding.contains("through the proxy http://proxy:3128"))
    );
    let found = by(Some("refused"));
    assert!(
        one(&found).level == Level::Warn && one(&found).mend.contains("aws.use_proxy = false"),
        "{found:?}"
    );
}

#[test]
fn fault_59_a_vip_inside_the_vpc_is_named() {
    let mut tables = vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")];
    tables[1].local.push("fd00:77::/56".parse().expect("a CIDR"));
    let found = judge(&config(TWO), &seen(tables));
    assert_eq!(one(&found).finding, "fd00:77::10/128 lies inside the VPC's CIDR fd00:77::/56");
}

#[test]
fn fault_22_a_clock_that_is_off_is_named_before_ec2_refuses() {
    let tables = || vec![table("rtb-0a", "vpc-1"), table("rtb-0b", "vpc-1")];
    for (ahead, level) in
        [(0, Level::Ok), (-5, Level::Ok), (20, Level::Warn), (-360, Level::Warn), (360, Level::Warn)]
    {
        let found = judge(&config(TWO), &Seen { clock_ahead: Some(ahead), ..seen(tables()) });
        let clock = found.iter().find(|f| f.check == "clock").expect("it is judged");
        assert_eq!(clock.level, level, "{clock:?}");
    }
    // EC2 refuses requests that are signed by this clock.
    let tables_unread = Err(CloudError::Throttled { action: "DescribeRouteTables" });
    let found =
        judge(&config(TWO), &Seen { clock_ahead: Some(360), tables: tables_unread, ..seen(tables()) });
    assert!(found.iter().any(|f| f.check == "clock" && f.level == Level::Fail), "{found:?}");
    let found = judge(&config(TWO), &Seen { time_service: None, ..seen(tables()) });
    assert_eq!(one(&found).level, Level::Warn, "nothing corrects it");
}

#[test]
fn fault_63_a_certificate_that_is_over_or_soon_will_be_is_named() {
    let day = 24 * 60 * 60 * 1000;
    let now = WallMs(1_000 * day);
    let from = WallMs(900 * day);
    let valid = |from, until| Some(Lifetime { from, until });
    let of = |days: u64| validity("/etc/vipd/az-a.pem", now, valid(from, WallMs(days * day))).level;
    assert_eq!(
        [of(999), of(1_000), of(1_001), of(1_029), of(1_031)],
        [Level::Fail, Level::Fail, Level::Warn, Level::Warn, Level::Ok]
    );
    assert_eq!(validity("/etc/vipd/az-a.pem", now, None).level, Level::Warn);
    let not_yet = validity("/etc/vipd/az-a.pem", now, valid(WallMs(1_000 * day + 1), WallMs(2_000 * day)));
    assert!(
        not_yet.level == Level::Fail && not_yet.finding.contains("is valid from 1972-09-27"),
        "{not_yet:?}"
    );
    assert_eq!(validity("/etc/vipd/az-a.pem", now, valid(now, WallMs(2_000 * day))).level, Level::Ok);
    // Without TLS no file is read.
    let insecure = tls(&Root::new("/nowhere"), &config(TWO), now);
    let insecure: Vec<_> = insecure.iter().map(|f| (f.level, f.finding.as_str())).collect();
    assert_eq!(insecure, [(Level::Warn, "tls.insecure is on")]);
}

#[test]
fn a_revocation_list_that_is_overdue_is_named() {
    let now = WallMs(1_000_000);
    let of = |next| list("/etc/vipd/crl.pem", now, next);
    let overdue = of(Some(Some(now)));
    assert!(
        overdue.level == Level::Warn && overdue.finding.contains("renewed by 1970-01-01T00:16:40Z"),
        "{overdue:?}"
    );
    assert!(overdue.mend.contains("vipctl certs revoke"), "{overdue:?}");
    let levels = [None, Some(Some(WallMs(now.0 + 1))), Some(None)].map(|next| of(next).level);
    assert_eq!(levels, [Level::Warn, Level::Ok, Level::Ok]);
}

#[test]
fn a_role_that_may_not_switch_the_check_off_is_named_where_the_file_asks_for_it() {
    let denied = CloudError::Unauthorized {
        action: "ModifyNetworkInterfaceAttribute",
        resource: "arn:eni".into(),
        message: "no".into(),
    };
    let of = |on: bool, result| {
        let mut seen = seen(vec![]);
        let facts = EniFacts {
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
    assert_eq!(found.level, Level::Warn, "it is off: nothing hangs on it now");
    assert!(
        found.finding.starts_with("ec2:ModifyNetworkInterfaceAttribute is denied on eni-0a"),
        "{found:?}"
    );
    let line =
        r#"{"Effect": "Allow", "Action": "ec2:ModifyNetworkInterfaceAttribute", "Resource": "arn:eni"}"#;
    assert!(found.mend.ends_with(line), "{found:?}");
    assert_eq!(of(true, Err(denied)).expect("a finding").level, Level::Fail);
    assert_eq!(of(false, Ok(())).expect("a finding").level, Level::Ok);
    let throttled = CloudError::Throttled { action: "ModifyNetworkInterfaceAttribute" };
    assert!(of(false, Err(throttled)).is_none(), "it says nothing about permission");
}

fn right(table: &str, denial: Option<&CloudError>) -> proto::Right {
    proto::Right::new(&table, denial.map(CloudError::explain).as_ref(), 12_345)
}

#[test]
fn fault_38_a_denied_table_is_named_with_the_line_to_add() {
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
    let found =
        permissions(&Vec::from_iter(tables.into_iter().map(vipd_model::Resource::Table)), &rights, &created);
    let lines: Vec<_> = found.iter().map(|f| (f.level, f.finding.as_str())).collect();
    assert!(lines[0].1.starts_with("ec2:ReplaceRoute is denied on rtb-0b"), "{lines:?}");
    assert!(
        found[0].mend.ends_with(r#"{"Effect": "Allow", "Action": "ec2:ReplaceRoute", "Resource": "arn:b"}"#),
        "{found:?}"
    );
    assert_eq!(lines[1], (Level::Ok, "ec2:ReplaceRoute is allowed on rtb-0a (12 s ago)"));
    assert_eq!(lines[2], (Level::Warn, "not known yet for rtb-0c"));
    assert_eq!(lines[3], (Level::Ok, "ec2:CreateRoute is allowed on rtb-0a"));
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

/// No configuration file says how many tables have the tag.
#[test]
fn more_tables_by_tag_than_a_claim_holds_are_named() {
    let tables = |n: usize| (0..n).map(|i| table(&format!("rtb-{i:08x}"), "vpc-1")).collect::<Vec<_>>();
    let tag = config("route_table_tag = \"vipd:cluster=edge\"");
    assert!(bad(&judge(&tag, &seen(tables(175)))).is_empty());
    let found = judge(&tag, &seen(tables(176)));
    let one = one(&found);
    assert!(one.level == Level::Fail && one.finding.contains("are 352 routes"), "{one:?}");
}

#[test]
fn a_vip_that_a_gateway_advertises_has_no_route_of_its_own() {
    let vip = "192.168.77.10/32".parse().expect("a VIP");
    let table = TableFacts { advertised: vec![(vip, "vgw-0a".into())], ..table("rtb-0a", "vpc-1") };
    let found = judge(&config(TWO), &seen(vec![table]));
    let line = found.iter().find(|f| f.finding.contains("vgw-0a")).expect("a finding");
    assert_eq!(line.level, Level::Fail);
    assert!(line.mend.starts_with("aws ec2 create-route --route-table-id rtb-0a"), "{line:?}");
}

#[test]
fn an_interface_that_is_attached_to_nothing_is_named() {
    let facts = EniFacts {
        source_dest_check: false,
        zone: String::new(),
        vpc: "vpc-1".into(),
        attached: false,
        instance: String::new(),
    };
    let found = judge(&config(TWO), &Seen { interface: Some(Ok(facts)), ..seen(vec![]) });
    assert!(
        found.iter().any(|f| f.level == Level::Fail && f.finding.contains("attached to no instance")),
        "{found:?}"
    );
}

#[test]
fn a_tagged_table_of_another_vpc_is_a_warning() {
    let foreign = [("rtb-0s".parse().expect("an id"), "vpc-0stage".to_owned())].into();
    let found = judge(&config(TWO), &Seen { foreign, ..seen(two()) });
    assert_eq!(one(&found).level, Level::Warn);
    assert!(
        one(&found).finding.contains("rtb-0s has the tag, but belongs to another VPC, vpc-0stage"),
        "{found:?}"
    );
}

#[test]
fn findings_that_status_cannot_see_become_blockers() {
    let blocked = |aws: &str, change: fn(&mut Seen)| {
        let (config, mut seen) = (config(&format!("{TWO}\n{aws}")), seen(two()));
        change(&mut seen);
        let found = judge(&config, &seen);
        let blockers =
            found.iter().filter_map(|finding| super::blockers::blocker(finding, &config.vip.addresses));
        blockers.map(|blocker| (blocker.vips.len(), blocker.elastic_ips)).collect::<Vec<_>>()
    };
    let check_is_on = |seen: &mut Seen| {
        seen.interface.iter_mut().flatten().for_each(|facts| facts.source_dest_check = true)
    };
    assert_eq!(blocked("source_dest_check = \"ignore\"", check_is_on), [(2, false)]);
    assert_eq!(blocked("", check_is_on), [], "the daemon reads that itself");
    assert_eq!(blocked("", |_| {}), []);
    let answers_elsewhere = |seen: &mut Seen| {
        let eni =
            InstanceEni { eni: "eni-0b".parse().unwrap(), mac: "02:0a".into(), source_dest_check: true };
        seen.answers_by = Some(("ens6".into(), eni));
    };
    assert_eq!(blocked("", answers_elsewhere), [(2, false)]);
}
