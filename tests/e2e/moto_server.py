"""moto's server, with two corrections. As on AWS, an Elastic IP keeps the private address that AssociateAddress names,
and an instance shows the profile that has replaced its first one."""

import sys
from typing import Any

from moto.ec2.models.elastic_ip_addresses import ElasticAddress
from moto.ec2.models.iam_instance_profile import IamInstanceProfileAssociationBackend
from moto.ec2.responses.elastic_ip_addresses import ElasticIPAddresses
from moto.server import main

associate = ElasticIPAddresses.associate_address
replace = IamInstanceProfileAssociationBackend.replace_iam_instance_profile_association
private_ips: dict[str, str | None] = {}


def associate_as_named(response: ElasticIPAddresses) -> Any:
    result = associate(response)
    private_ips[response._get_param("AllocationId")] = response._get_param("PrivateIpAddress")
    return result


def private_ip(address: ElasticAddress) -> str | None:
    return private_ips.get(address.allocation_id) or (address.eni and address.eni.private_ip_address)


def replace_on_instance(*arguments: Any, **options: Any) -> Any:
    association = replace(*arguments, **options)
    association.instance.iam_instance_profile["Arn"] = association.iam_instance_profile.arn
    return association


IamInstanceProfileAssociationBackend.replace_iam_instance_profile_association = replace_on_instance
ElasticIPAddresses.associate_address = associate_as_named
ElasticAddress.private_ip_address = property(private_ip)
main(sys.argv[1:])
