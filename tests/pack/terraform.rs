//! Checks the Terraform module without running Terraform. `./cluster/scripts/terraform.sh` applies it.

use std::process::Command;

use vipd_config::Config;

use crate::harness::tools::{ROOT, ok, read};

#[test]
fn the_current_module_was_applied() {
    let sum = "cat cluster/terraform/*.tf cluster/terraform/*.tftpl | sha256sum";
    let sum = ok(Command::new("sh").args(["-c", sum]).env("LC_ALL", "C").current_dir(ROOT));
    assert_eq!(sum, read("tests/terraform/applied"), "run ./cluster/scripts/terraform.sh");
}

#[test]
fn terraform_leaves_the_routes_to_vipd() {
    let main = read("cluster/terraform/main.tf");
    let block = |start: &str| {
        let from = main.split_once(start).unwrap_or_else(|| panic!("{start} is missing")).1;
        from.split_once("\n}\n").unwrap().0.to_owned()
    };
    let route = block("resource \"aws_route\" \"vip\" {");
    assert!(route.contains("ignore_changes = [network_interface_id]"), "{route}");
    for family in ["destination_cidr_block ", "destination_ipv6_cidr_block "] {
        assert!(route.contains(family), "{family}: {route}");
    }
    let eni = block("resource \"aws_network_interface\" \"member\" {");
    assert!(eni.contains("source_dest_check = local.elastic_ips_only"), "{eni}");
    let instance = block("resource \"aws_instance\" \"member\" {");
    assert!(instance.contains("http_put_response_hop_limit = 1"), "{instance}");
    // A change of one of these would stop or replace all hosts in one apply.
    let ignored = instance.split_once("ignore_changes").unwrap().1;
    let names = "ami, instance_type, key_name, user_data, root_block_device, volume_tags, launch_template,";
    assert!(ignored.contains(names), "{ignored}");
    let security = read("cluster/terraform/security.tf");
    let service = security.split_once("\"service\" {").unwrap().1.split_once("\n}\n").unwrap().0;
    assert!(service.contains("cidr_ipv4") && !service.contains("referenced_security_group_id"), "{service}");
    // The operators' port is closed unless the user lists source ranges.
    let operators = security.split_once("\"operators\" {").unwrap().1.split_once("\n}\n").unwrap().0;
    assert!(operators.contains("for_each          = toset(var.operator_cidrs)"), "{operators}");
    assert!(operators.contains("from_port         = 7401"), "{operators}");
    let variables = read("cluster/terraform/variables.tf");
    for list in ["route_table_ids", "additional_security_group_ids"] {
        let start = format!("variable \"{list}\" {{");
        let variable = variables.split_once(&start).unwrap().1.split_once("\n}\n").unwrap().0;
        assert!(variable.contains("default     = []"), "{variable}");
    }
    assert!(eni.contains("var.additional_security_group_ids)"), "{eni}");
}

/// Returns the values that Terraform puts into `vipd.toml.tftpl`. With `all`, every argument of the module is set.
/// Otherwise only the required ones are.
fn values(all: bool) -> Vec<(&'static str, &'static str)> {
    let tables = if all { "[]" } else { "[\"rtb-0a1b2c3d\",\"rtb-0a1b2c3e\"]" };
    let listen = if all { "0.0.0.0" } else { "127.0.0.1" };
    vec![
        ("jsonencode(cluster)", "\"edge\""),
        ("jsonencode(vips)", "[\"192.168.77.10/32\",\"fd00:77::10/128\"]"),
        ("jsonencode(elastic_ips)", "[\"eipalloc-0a1b2c3d\"]"),
        ("jsonencode(service_ports)", "[80,443]"),
        ("jsonencode(backends)", "[\"shop\"]"),
        ("jsonencode(routing)", "\"zonal\""),
        ("table_zones", "\"rtb-0a1b2c3d\" = \"eu-west-1a\", \"rtb-0a1b2c3e\" = \"none\""),
        ("jsonencode(route_tables)", tables),
        ("jsonencode(\"${route_table_tag.key}=${route_table_tag.value}\")", "\"vipd=edge\""),
        ("jsonencode(assume_role_arn)", "\"arn:aws:iam::123456789012:role/routes\""),
        ("create_missing", if all { "true" } else { "false" }),
        ("monitoring ? \"0.0.0.0\" : \"127.0.0.1\"", listen),
    ]
}

/// Renders the template as Terraform does, except for empty lines. Each directive has a line of its own.
fn vipd_toml(all: bool) -> String {
    let (mut text, mut members, mut is_included) = (String::new(), None, true);
    for line in read("cluster/terraform/vipd.toml.tftpl").lines() {
        let directive = line.strip_prefix("%{ ").map(|rest| rest.trim_end_matches(['}', '~', ' ']));
        match directive {
            Some("for name, member in members") => members = Some(String::new()),
            Some("endfor") => {
                let one = members.take().unwrap();
                for (name, ip, witness) in [
                    ("az-a", "10.0.1.10", "false"),
                    ("az-b", "10.0.2.10", "false"),
                    ("az-c", "10.0.3.10", "true"),
                ] {
                    let named = one.replace("${jsonencode(name)}", &format!("\"{name}\""));
                    text += &named.replace("${member.private_ip}", ip).replace("${member.witness}", witness);
                }
            }
            Some("if length(route_tables) > 0") => is_included = !all,
            Some("if operators" | "if route_table_tag != null" | "if assume_role_arn != null" | "if crl") => {
                is_included = all
            }
            Some("if routing != \"single\"" | "if table_zones != \"\"") => is_included = all,
            Some("if length(elastic_ips) > 0" | "if backends != null") => is_included = all,
            Some("if overlay" | "if length(service_ports) > 0" | "endif") => is_included = true,
            Some(other) => panic!("this test does not know the directive {other}"),
            None if is_included => *members.as_mut().unwrap_or(&mut text) += &format!("{line}\n"),
            None => {}
        }
    }
    for (expression, value) in values(all) {
        text = text.replace(&format!("${{{expression}}}"), value);
    }
    assert!(!text.contains("${"), "{text}");
    text
}

#[test]
fn vipd_accepts_terraforms_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("vipd.toml");
    for all in [true, false] {
        // Prepend the member's name, as cluster/terraform/boot.tf does.
        let text = format!("member = \"az-a\"\n{}", vipd_toml(all));
        std::fs::write(&file, &text).unwrap();
        let config = Config::load_for_another_host(&file).unwrap_or_else(|error| panic!("{error}\n{text}"));
        assert_eq!(
            (config.cluster.as_str(), config.members.len(), config.vip.addresses.len()),
            ("edge", 3, 2)
        );
        assert_eq!(config.aws.route_tables.len(), if all { 0 } else { 2 });
        assert_eq!((config.aws.route_table_tag.is_some(), config.aws.create_missing), (all, all));
        assert_eq!(config.health.required_backends.contains("shop"), all);
        assert_eq!(config.tls.crl.is_some(), all);
        assert_eq!(config.health.http, None, "an operator's haproxy.cfg need not have a health page");
    }
}
