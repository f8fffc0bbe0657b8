"""Three hosts in moto, and what the script of vipctl init has made of them.

usage: init.py ENDPOINT make|show|targets|allocate|close|expose|prepare|share

make: az-a has a role and a security group of its own. The two others share a group and have no role.
"""

import json
import sys
from typing import Any

import boto3

endpoint, verb = sys.argv[1:]
session = boto3.Session("test", "test", region_name="eu-west-1")
ec2 = session.client("ec2", endpoint_url=endpoint)
iam = session.client("iam", endpoint_url=endpoint)


def make() -> dict[str, Any]:
    vpc = ec2.create_vpc(CidrBlock="10.0.0.0/16")["Vpc"]["VpcId"]
    image = ec2.describe_images()["Images"][0]["ImageId"]
    own, shared = (ec2.create_security_group(GroupName=name, Description=name, VpcId=vpc)["GroupId"] for name in "xy")
    iam.create_role(RoleName="proxy", AssumeRolePolicyDocument="{}")
    iam.create_instance_profile(InstanceProfileName="proxy")
    iam.add_role_to_instance_profile(InstanceProfileName="proxy", RoleName="proxy")
    for number, (letter, group) in enumerate(zip("abc", [own, shared, shared]), start=1):
        made = ec2.create_subnet(VpcId=vpc, CidrBlock=f"10.0.{number}.0/24", AvailabilityZone=f"eu-west-1{letter}")
        subnet = made["Subnet"]["SubnetId"]
        profile = {"IamInstanceProfile": {"Name": "proxy"}} if letter == "a" else {}
        place = {"SubnetId": subnet, "PrivateIpAddress": f"10.0.{number}.10", "SecurityGroupIds": [group]}
        ec2.run_instances(ImageId=image, MinCount=1, MaxCount=1, **place, **profile)
    used = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
    ec2.associate_route_table(RouteTableId=used, SubnetId=subnet)
    unused = ec2.create_route_table(VpcId=vpc)["RouteTable"]["RouteTableId"]
    return {"vpc": vpc, "used": used, "unused": unused}


def ports(rule: dict[str, Any]) -> str:
    """The port, or ICMP's type and code."""
    first, last = rule["FromPort"], rule["ToPort"]
    return str(first) if first == last else f"{first}/{last}"


def rules(group: dict[str, Any]) -> list[str]:
    names = {one["GroupId"]: one["GroupName"] for one in ec2.describe_security_groups()["SecurityGroups"]}
    return sorted(
        f"{rule['IpProtocol']} {ports(rule)} {source.get('CidrIp') or source.get('CidrIpv6') or names[source['GroupId']]}"
        for rule in group["IpPermissions"]
        for source in rule["IpRanges"] + rule["Ipv6Ranges"] + rule["UserIdGroupPairs"]
    )


def policies(role: str) -> dict[str, Any]:
    names = iam.list_role_policies(RoleName=role)["PolicyNames"]
    return {name: iam.get_role_policy(RoleName=role, PolicyName=name)["PolicyDocument"] for name in names}


def show() -> dict[str, Any]:
    tables = ec2.describe_route_tables()["RouteTables"]
    instances = [one for some in ec2.describe_instances()["Reservations"] for one in some["Instances"]]
    roles = [role["RoleName"] for role in iam.list_roles()["Roles"]]
    enis = ec2.describe_network_interfaces()["NetworkInterfaces"]
    return {
        "secondary": [len(eni["PrivateIpAddresses"]) - 1 for eni in enis],
        "routed": [t["RouteTableId"] for t in tables if any(r.get("NetworkInterfaceId") for r in t["Routes"])],
        "checks": [eni["SourceDestCheck"] for eni in enis],
        "profiles": [one.get("IamInstanceProfile", {}).get("Arn", "").split("/")[-1] for one in instances],
        "rules": {group["GroupName"]: rules(group) for group in ec2.describe_security_groups()["SecurityGroups"]},
        "policies": {role: policies(role) for role in roles},
    }


def targets() -> dict[str, str]:
    """The host to which each table's route leads."""
    enis = ec2.describe_network_interfaces()["NetworkInterfaces"]
    hosts = {eni["NetworkInterfaceId"]: eni["PrivateIpAddress"] for eni in enis}
    return {
        table["RouteTableId"]: hosts[route["NetworkInterfaceId"]]
        for table in ec2.describe_route_tables()["RouteTables"]
        for route in table["Routes"]
        if route.get("NetworkInterfaceId")
    }


def allocate() -> list[str]:
    """Makes two Elastic IPs, and gives az-a one secondary address."""
    own = [{"Name": "private-ip-address", "Values": ["10.0.1.10"]}]
    eni = ec2.describe_network_interfaces(Filters=own)["NetworkInterfaces"][0]["NetworkInterfaceId"]
    ec2.assign_private_ip_addresses(NetworkInterfaceId=eni, SecondaryPrivateIpAddressCount=1)
    return [ec2.allocate_address(Domain="vpc")["AllocationId"] for _ in range(2)]


def close() -> None:
    """Removes the outbound rules of az-a."""
    (group,) = ec2.describe_security_groups(Filters=[{"Name": "group-name", "Values": ["x"]}])["SecurityGroups"]
    ec2.revoke_security_group_egress(GroupId=group["GroupId"], IpPermissions=group["IpPermissionsEgress"])


def expose() -> None:
    """Gives az-a a public address."""
    own = [{"Name": "private-ip-address", "Values": ["10.0.1.10"]}]
    eni = ec2.describe_network_interfaces(Filters=own)["NetworkInterfaces"][0]["NetworkInterfaceId"]
    ec2.associate_address(AllocationId=ec2.allocate_address(Domain="vpc")["AllocationId"], NetworkInterfaceId=eni)


def prepare() -> None:
    """Does a part of the script's work beforehand: a rule for the clients, az-a's source/dest check, and one route."""
    (group,) = ec2.describe_security_groups(Filters=[{"Name": "group-name", "Values": ["x"]}])["SecurityGroups"]
    rule = {"IpProtocol": "tcp", "FromPort": 80, "ToPort": 80, "IpRanges": [{"CidrIp": "10.0.0.0/16"}]}
    ec2.authorize_security_group_ingress(GroupId=group["GroupId"], IpPermissions=[rule])
    own = [{"Name": "private-ip-address", "Values": ["10.0.1.10"]}]
    eni = ec2.describe_network_interfaces(Filters=own)["NetworkInterfaces"][0]["NetworkInterfaceId"]
    ec2.modify_network_interface_attribute(NetworkInterfaceId=eni, SourceDestCheck={"Value": False})
    tables = ec2.describe_route_tables()["RouteTables"]
    (used,) = (table["RouteTableId"] for table in tables if any(one.get("SubnetId") for one in table["Associations"]))
    ec2.create_route(RouteTableId=used, DestinationCidrBlock="192.168.77.10/32", NetworkInterfaceId=eni)


def launch_beside(address: str) -> str:
    """Launches an instance that is no member, with the security groups and the role of the host at this address."""
    own = [{"Name": "private-ip-address", "Values": [address]}]
    eni = ec2.describe_network_interfaces(Filters=own)["NetworkInterfaces"][0]
    host = ec2.describe_instances(InstanceIds=[eni["Attachment"]["InstanceId"]])["Reservations"][0]["Instances"][0]
    groups = [group["GroupId"] for group in eni["Groups"]]
    profile = {"Name": host["IamInstanceProfile"]["Arn"].split("/")[-1]}
    place = {"SubnetId": eni["SubnetId"], "SecurityGroupIds": groups, "IamInstanceProfile": profile}
    return ec2.run_instances(ImageId=host["ImageId"], MinCount=1, MaxCount=1, **place)["Instances"][0]["InstanceId"]


def share() -> str:
    """Gives az-a a neighbour."""
    return launch_beside("10.0.1.10")


verbs = {verb.__name__: verb for verb in (make, show, targets, allocate, close, expose, prepare, share)}
print(json.dumps(verbs[verb]()))
