"""Checks what Terraform has made in moto.

usage: check.py made OUTPUTS   checks the resources, and moves a route and the Elastic IPs as vipd does
       check.py plan <JSON     fails if the plan changes anything but what moto does not store
       check.py warned CHECK MODULE... <JSON   checks that the check of that name warns in exactly these modules
       check.py refused <JSON  compares the errors of a plan with REFUSALS
       check.py untracked OUTPUTS   checks the open rules, and then puts an interface with a public address into their group
       check.py upgraded <JSON   checks the plan that updates the previous release's module
       check.py destroyed <LOG   checks that no route was deleted while a host of its cluster could create it again
       check.py kept STATE N   checks that each serving member has N secondary addresses, among them those of the earlier STATE
"""

import base64
import json
import re
import shlex
import sys
import tomllib
from pathlib import Path
from typing import Any

import boto3

# moto loses or invents these attributes, so Terraform wants to set them again.
NOT_STORED = {
    "aws_vpc_security_group_ingress_rule": {"description", "referenced_security_group_id"},
    "aws_autoscaling_group": {"instance_maintenance_policy", "capacity_reservation_specification"},
    "aws_autoscaling_lifecycle_hook": {"role_arn", "notification_target_arn"},
}

# How the errors begin: one for each case of mistakes.tf.
REFUSALS = [
    "table_zones has no effect",
    "table_zones names unknown tables: rtb-0b.",
    "The group has 17 Elastic IPs",
    "Each member needs 10 secondary addresses, and an interface of c7i.large takes 9.",
    "A group with vips = [] has no routes",
    "vips has no route table",
    "internet_cidrs is for the clients of Elastic IPs",
    "internet_ports opens no port",
    "untracked would open port 80 to the internet: the members get Elastic IPs.",
    "untracked would open port 80 to the internet: the subnet of c assigns public addresses.",
]

session = boto3.Session("test", "test", region_name="eu-west-1")
ec2, iam, auto_scaling = (session.client(name) for name in ("ec2", "iam", "autoscaling"))


def tags(resource: dict[str, Any], key: str = "Tags") -> dict[str, str]:
    return {tag["Key"]: tag["Value"] for tag in resource.get(key, [])}


def interface(id: str) -> dict[str, Any]:
    return ec2.describe_network_interfaces(NetworkInterfaceIds=[id])["NetworkInterfaces"][0]


def secondary_ips(id: str) -> list[str]:
    return sorted(one["PrivateIpAddress"] for one in interface(id)["PrivateIpAddresses"] if not one["Primary"])


def as_set(value: str | list[str]) -> set[str]:
    return {value} if isinstance(value, str) else set(value)


def policy(group: dict[str, Any], member: str) -> dict[str, tuple[set[str], set[str]]]:
    """The actions and resources of each statement of the member's role."""
    document = iam.get_role_policy(RoleName=group["role_arns"][member].split("/")[-1], PolicyName="routes")["PolicyDocument"]
    return {one["Sid"]: (as_set(one["Action"]), as_set(one["Resource"])) for one in document["Statement"]}


def look(*nouns: str) -> tuple[set[str], set[str]]:
    return {f"ec2:Describe{noun}" for noun in nouns}, {"*"}


def inbound_rules(group: dict[str, Any]) -> list[dict[str, Any]]:
    ids = [one["GroupId"] for one in interface(group["network_interfaces"]["replaced"])["Groups"]]
    return [rule for one in ec2.describe_security_groups(GroupIds=ids)["SecurityGroups"] for rule in one["IpPermissions"]]


def client_rules(group: dict[str, Any]) -> set[tuple[str, int]]:
    rules = [rule for rule in inbound_rules(group) if rule["IpProtocol"] == "tcp" and rule["FromPort"] != 7400]
    return {(source["CidrIp"], rule["FromPort"]) for rule in rules for source in rule["IpRanges"]}


def icmp_rules(group: dict[str, Any]) -> set[tuple[str, int, int, str]]:
    """The protocol, type, code and source of each rule."""
    return {
        (rule["IpProtocol"], rule["FromPort"], rule["ToPort"], source.get("CidrIp") or source["CidrIpv6"])
        for rule in inbound_rules(group)
        if rule["IpProtocol"].startswith("icmp")
        for source in rule["IpRanges"] + rule["Ipv6Ranges"]
    }


def launch_template(cluster: str) -> dict[str, Any]:
    (found,) = auto_scaling.describe_auto_scaling_groups(AutoScalingGroupNames=[f"vipd-{cluster}-replaced"])["AutoScalingGroups"]
    versions = ec2.describe_launch_template_versions(LaunchTemplateId=found["LaunchTemplate"]["LaunchTemplateId"])
    template: dict[str, Any] = versions["LaunchTemplateVersions"][0]["LaunchTemplateData"]
    return template


def config_in(user_data: str) -> dict[str, Any]:
    words = shlex.split(base64.b64decode(user_data).decode(), comments=True)
    return tomllib.loads(words[words.index(">/etc/vipd/vipd.toml") - 1])


def replaced_hosts_config(cluster: str, group: dict[str, Any]) -> dict[str, Any]:
    """The vipd.toml with which Auto Scaling starts a host, on the member's own interface."""
    template = launch_template(cluster)
    assert template["NetworkInterfaces"][0]["NetworkInterfaceId"] == group["network_interfaces"]["replaced"], template
    return config_in(template["UserData"])


def made(file: str) -> None:
    outputs = {name: output["value"] for name, output in json.loads(Path(file).read_text()).items()}
    check_single_owner(outputs["groups"]["edge"])
    check_zonal(outputs["groups"]["zonal"], outputs["zonal_tables"])
    check_elastic_ips_only(outputs["groups"]["public"])
    for group in outputs["groups"].values():
        assert icmp_rules(group) == {("icmp", 3, 4, "0.0.0.0/0"), ("icmpv6", 2, 0, "::/0")}, icmp_rules(group)
    # Only the zonal cluster sets root_device_name.
    for cluster, device in {"edge": "/dev/sda1", "zonal": "/dev/xvda", "public": "/dev/sda1"}.items():
        template = launch_template(cluster)
        assert [(one["DeviceName"], one["Ebs"]["Encrypted"]) for one in template["BlockDeviceMappings"]] == [(device, True)], template
        assert template["MetadataOptions"]["HttpPutResponseHopLimit"] == 1, template


def check_single_owner(edge: dict[str, Any]) -> None:
    interfaces = [interface(id) for id in edge["network_interfaces"].values()]
    assert [(one["SourceDestCheck"], len(one["PrivateIpAddresses"])) for one in interfaces] == [(False, 1)] * 3, interfaces
    config = replaced_hosts_config("edge", edge)
    assert (list(config["vip"]), list(config["aws"])) == (["addresses"], ["route_tables", "create_missing"]), config
    assert "required_backends" not in config["health"], config
    assert client_rules(edge) == {("10.0.0.0/16", 80), ("10.0.0.0/16", 443), ("10.0.9.0/24", 7401)}, client_rules(edge)
    statements = policy(edge, "bare")
    assert set(statements) == {"Look", "Swap"} and statements["Look"] == look("NetworkInterfaces", "RouteTables"), statements
    assert config["aws"]["create_missing"] and statements["Swap"][0] == {"ec2:ReplaceRoute", "ec2:CreateRoute"}, (config, statements)

    instances = {tags(one).get("Name"): one for some in ec2.describe_instances()["Reservations"] for one in some["Instances"]}
    booted, bare = instances["vipd-edge-booted"], instances["vipd-edge-bare"]
    assert [one["NetworkInterfaceId"] for one in booted["NetworkInterfaces"]] == [edge["network_interfaces"]["booted"]], booted
    assert [one["MetadataOptions"]["HttpPutResponseHopLimit"] for one in (booted, bare)] == [1, 1], (booted, bare)
    data = ec2.describe_instance_attribute(InstanceId=booted["InstanceId"], Attribute="userData")
    script = base64.b64decode(data["UserData"]["Value"]).decode()
    assert 'member = "booted"' in script and "systemctl enable --now vipd" in script and "group=''" in script, script
    assert base64.b64encode(b"echo 'set up'").decode() in script, script
    assert all(":ec2:eu-west-1:" in table for table in statements["Swap"][1]), statements
    assert booted["IamInstanceProfile"] != bare["IamInstanceProfile"], "only its own host may read a member's key"
    volume = ec2.describe_volumes(VolumeIds=[booted["BlockDeviceMappings"][0]["Ebs"]["VolumeId"]])["Volumes"][0]
    assert volume["Encrypted"] and tags(volume)["team"] == "edge", volume
    (group,) = auto_scaling.describe_auto_scaling_groups(AutoScalingGroupNames=["vipd-edge-replaced"])["AutoScalingGroups"]
    assert tags(group)["team"] == "edge", group
    hooks = auto_scaling.describe_lifecycle_hooks(AutoScalingGroupName="vipd-edge-replaced")["LifecycleHooks"]
    (idle,) = (hook for hook in hooks if hook["LifecycleHookName"] == "idle")
    assert idle["LifecycleTransition"].endswith("TERMINATING") and idle["DefaultResult"] == "CONTINUE", idle

    vip = "192.168.77.10/32"
    (table,) = ec2.describe_route_tables(Filters=[{"Name": "route.destination-cidr-block", "Values": [vip]}])["RouteTables"]
    targets = [route.get("NetworkInterfaceId") for route in table["Routes"]]
    other = next(one["NetworkInterfaceId"] for one in interfaces if one["NetworkInterfaceId"] not in targets)
    ec2.replace_route(RouteTableId=table["RouteTableId"], DestinationCidrBlock=vip, NetworkInterfaceId=other)


def check_zonal(group: dict[str, Any], tables: list[str]) -> None:
    config, ids = replaced_hosts_config("zonal", group), group["elastic_ip_allocation_ids"]
    assert config["vip"] == {"addresses": ["192.168.77.20/32"], "elastic_ips": ids, "routing": "zonal"} and len(ids) == 2, config
    assert config["aws"]["table_zones"] == {tables[0]: "eu-west-1a", tables[1]: "none"}, config
    assert config["health"]["required_backends"] == ["shop", "api"], config
    statements = policy(group, "booted")
    assert set(statements) == {"Look", "Swap", "MoveElasticIps"}, statements
    assert statements["Look"] == look("NetworkInterfaces", "RouteTables", "Subnets", "Addresses"), statements
    assert not config["aws"]["create_missing"] and statements["Swap"][0] == {"ec2:ReplaceRoute"}, (config, statements)
    assert client_rules(group) == {("10.0.0.0/16", 80), ("10.0.0.0/16", 443), ("0.0.0.0/0", 443)}, client_rules(group)
    assert not any(interface(id)["SourceDestCheck"] for id in group["network_interfaces"].values())

    assert set(group["member_public_ips"]) == {"booted", "replaced"}, group["member_public_ips"]
    for member, public_ip in group["member_public_ips"].items():
        (address,) = ec2.describe_addresses(PublicIps=[public_ip])["Addresses"]
        assert address["NetworkInterfaceId"] == group["network_interfaces"][member], address
        assert address["AllocationId"] not in ids, address

    check_and_associate(group, ["booted", "replaced", "bare"])
    target = group["network_interfaces"]["booted"]
    ec2.replace_route(RouteTableId=tables[0], DestinationCidrBlock="192.168.77.20/32", NetworkInterfaceId=target)


def check_elastic_ips_only(group: dict[str, Any]) -> None:
    config = replaced_hosts_config("public", group)
    assert config["vip"] == {"elastic_ips": group["elastic_ip_allocation_ids"], "routing": "zonal"} and not config["aws"], config
    assert config["health"]["required_backends"] == [], config
    statements = policy(group, "replaced")
    assert set(statements) == {"Look", "MoveElasticIps"}, statements
    assert statements["Look"] == look("NetworkInterfaces", "RouteTables", "Addresses"), statements
    assert client_rules(group) == {("0.0.0.0/0", 80), ("0.0.0.0/0", 443)}, client_rules(group)
    assert all(interface(id)["SourceDestCheck"] for id in group["network_interfaces"].values())
    assert not secondary_ips(group["network_interfaces"]["witness"])
    check_and_associate(group, ["bare", "replaced"])


def check_and_associate(group: dict[str, Any], serving: list[str]) -> None:
    """Checks that each serving member can take every Elastic IP, then spreads the addresses over the members."""
    ids, targets = group["elastic_ip_allocation_ids"], [group["network_interfaces"][member] for member in serving]
    names = [f"elastic-ip/{id}" for id in ids] + [f"network-interface/{target}" for target in targets]
    allowed = {"ec2:AssociateAddress"}, {f"arn:aws:ec2:eu-west-1:123456789012:{name}" for name in names}
    for member, target in zip(serving, targets):
        assert policy(group, member)["MoveElasticIps"] == allowed, policy(group, member)
        assert len(secondary_ips(target)) == len(ids), interface(target)
    for index, (id, target) in enumerate(zip(ids, targets)):
        (address,) = ec2.describe_addresses(AllocationIds=[id])["Addresses"]
        assert address["PublicIp"] == group["elastic_ips"][index] and not address.get("AssociationId"), address
        # moto ignores PrivateIpAddress.
        private_ip = secondary_ips(target)[index]
        ec2.associate_address(AllocationId=id, NetworkInterfaceId=target, PrivateIpAddress=private_ip, AllowReassociation=True)


def kept(file: str, count: str) -> None:
    resources = json.loads(Path(file).read_text())["resources"]
    (earlier,) = (one for one in resources if (one.get("module"), one["type"]) == ("module.public", "aws_network_interface"))
    for member in earlier["instances"]:
        attributes = member["attributes"]
        before, now = set(attributes["private_ips"]) - {attributes["private_ip"]}, set(secondary_ips(attributes["id"]))
        assert len(now) == (0 if member["index_key"] == "witness" else int(count)), (before, now)
        assert before <= now, (before, now)


def untracked(file: str) -> None:
    groups = json.loads(Path(file).read_text())["groups"]["value"]
    edge = groups["edge"]
    for port in (80, 443):
        assert {("10.0.0.0/16", port), ("0.0.0.0/0", port)} <= client_rules(edge), client_rules(edge)
    sources = "10.0.0.0/16 10.0.3.10 10.0.1.10 10.0.2.10 192.168.77.10/32 127.0.0.0/8 ::1"
    assert edge["haproxy_filter"] == f"tcp-request connection reject if {{ dst_port 80 443 }} !{{ src {sources} }}", edge
    assert "{ src 2000::/3 fc00::/7 0.0.0.0/0 10." in groups["public"]["haproxy_filter"], groups["public"]
    assert " } # INCOMPLETE unless client_cidrs has" in groups["public"]["haproxy_filter"], groups["public"]
    member = interface(edge["network_interfaces"]["bare"])
    neighbour = ec2.create_network_interface(SubnetId=member["SubnetId"], Groups=[member["Groups"][0]["GroupId"]])["NetworkInterface"]
    allocation = ec2.allocate_address(Domain="vpc")["AllocationId"]
    ec2.associate_address(AllocationId=allocation, NetworkInterfaceId=neighbour["NetworkInterfaceId"])
    print(neighbour["NetworkInterfaceId"])


def refused() -> None:
    diagnostics = [line["diagnostic"] for line in map(json.loads, sys.stdin) if line["type"] == "diagnostic"]
    errors = sorted(one["detail"] for one in diagnostics if one["severity"] == "error")
    assert len(errors) == len(REFUSALS) and all(map(str.startswith, errors, sorted(REFUSALS))), "\n".join(errors)
    for warning in ("No public address is associated with a, b, c", "The security group admits only client_cidrs"):
        assert any(one["detail"].startswith(warning) for one in diagnostics), warning


def warned(warning: str, *modules: str) -> None:
    checks = [check for check in json.load(sys.stdin)["checks"] if check["address"]["name"] == warning]
    results = {one["address"]["module"]: one["status"] for check in checks for one in check.get("instances", [])}
    expected = {f"module.{name}": "fail" if name in modules else "pass" for name in ("vipd", "zonal", "public")}
    assert results == expected, results


def plan() -> None:
    planned = json.load(sys.stdin)
    unexpected = [f"output {name}: {one}" for name, one in planned["output_changes"].items() if one["actions"] != ["no-op"]]
    for resource in planned["resource_changes"]:
        change = resource["change"]
        before, after = change["before"] or {}, change["after"] or {}
        changed = {key for key in before | after if before.get(key) != after.get(key)} - NOT_STORED.get(resource["type"], set())
        if change["actions"] not in (["no-op"], ["read"]) and (changed or change["actions"] != ["update"]):
            unexpected += [f"{resource['address']}: {change['actions']}"]
            unexpected += [f"  {key}: {before.get(key)} -> {after.get(key)}" for key in changed]
    assert not unexpected, "\n".join(unexpected)


def upgraded() -> None:
    """Only future hosts change: the running ones, the roles and vipd.toml stay as they are."""
    changes = {one["address"].removeprefix("module.vipd."): one["change"] for one in json.load(sys.stdin)["resource_changes"]}
    for address, change in changes.items():
        may_change = address.split(".")[0] in NOT_STORED or address.startswith("aws_launch_template.member")
        assert change["actions"] == ["no-op"] or (may_change and change["actions"] == ["update"]), (address, change)
    template = changes['aws_launch_template.member["replaced"]']["after"]
    assert config_in(template["user_data"])["aws"]["create_missing"], template
    assert template["block_device_mappings"][0]["ebs"][0]["encrypted"] == "true", template
    assert template["metadata_options"][0]["http_put_response_hop_limit"] == 1, template
    assert not changes['aws_autoscaling_group.member["replaced"]']["after"]["instance_refresh"]


def destroyed() -> None:
    log = sys.stdin.read()
    for module in ("vipd", "zonal"):
        hosts = list(re.finditer(rf"module\.{module}\.aws_(instance|autoscaling_group)\.member.*: Destruction complete", log))
        routes = list(re.finditer(rf"module\.{module}\.aws_route\.vip.*: Destroying", log))
        assert len(hosts) == 3 and hosts[-1].start() < routes[0].start(), (hosts, routes)


COMMANDS = (made, plan, warned, refused, untracked, kept, upgraded, destroyed)
{command.__name__: command for command in COMMANDS}[sys.argv[1]](*sys.argv[2:])
