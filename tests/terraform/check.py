"""Checks what Terraform has made in moto.

usage: check.py made           checks the resources, and moves the VIP's route as vipd does
       check.py plan <JSON     fails if the plan changes anything but what moto does not store
"""

import base64
import json
import sys
from typing import Any

import boto3

# moto loses these attributes, so Terraform wants to set them again.
NOT_STORED = {
    "aws_vpc_security_group_ingress_rule": {"description", "referenced_security_group_id"},
    "aws_autoscaling_group": {"instance_maintenance_policy", "capacity_reservation_specification"},
}

session = boto3.Session("test", "test", region_name="eu-west-1")
ec2 = session.client("ec2")


def tags(resource: dict[str, Any], key: str = "Tags") -> dict[str, str]:
    return {tag["Key"]: tag["Value"] for tag in resource.get(key, [])}


def made() -> None:
    interfaces = [one for one in ec2.describe_network_interfaces()["NetworkInterfaces"] if "Name" in tags(one, "TagSet")]
    assert [one["SourceDestCheck"] for one in interfaces] == [False] * 3, interfaces

    instances = {tags(one).get("Name"): one for some in ec2.describe_instances()["Reservations"] for one in some["Instances"]}
    booted, bare = instances["vipd-edge-booted"], instances["vipd-edge-bare"]
    data = ec2.describe_instance_attribute(InstanceId=booted["InstanceId"], Attribute="userData")
    script = base64.b64decode(data["UserData"]["Value"]).decode()
    assert 'member = "booted"' in script and "systemctl enable --now vipd" in script and "group=''" in script, script
    assert booted["IamInstanceProfile"] != bare["IamInstanceProfile"], "only its own host may read a member's key"
    volume = ec2.describe_volumes(VolumeIds=[booted["BlockDeviceMappings"][0]["Ebs"]["VolumeId"]])["Volumes"][0]
    assert volume["Encrypted"] and tags(volume)["team"] == "edge", volume
    (group,) = session.client("autoscaling").describe_auto_scaling_groups()["AutoScalingGroups"]
    assert tags(group)["team"] == "edge", group

    vip = "192.168.77.10/32"
    (table,) = ec2.describe_route_tables(Filters=[{"Name": "route.destination-cidr-block", "Values": [vip]}])["RouteTables"]
    targets = [route.get("NetworkInterfaceId") for route in table["Routes"]]
    other = next(one["NetworkInterfaceId"] for one in interfaces if one["NetworkInterfaceId"] not in targets)
    ec2.replace_route(RouteTableId=table["RouteTableId"], DestinationCidrBlock=vip, NetworkInterfaceId=other)


def plan() -> None:
    unexpected = []
    for resource in json.load(sys.stdin)["resource_changes"]:
        change = resource["change"]
        before, after = change["before"] or {}, change["after"] or {}
        changed = {key for key in before | after if before.get(key) != after.get(key)} - NOT_STORED.get(resource["type"], set())
        if change["actions"] not in (["no-op"], ["read"]) and (changed or change["actions"] != ["update"]):
            unexpected += [f"{resource['address']}: {change['actions']}"]
            unexpected += [f"  {key}: {before.get(key)} -> {after.get(key)}" for key in changed]
    assert not unexpected, "\n".join(unexpected)


{"made": made, "plan": plan}[sys.argv[1]]()
