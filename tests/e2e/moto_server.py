"""moto's server, with one correction: an Elastic IP keeps the private address that AssociateAddress names, as on AWS."""

import sys
from typing import Any

from moto.ec2.models.elastic_ip_addresses import ElasticAddress
from moto.ec2.responses.elastic_ip_addresses import ElasticIPAddresses
from moto.server import main

associate = ElasticIPAddresses.associate_address
private_ips: dict[str, str | None] = {}


def associate_as_named(response: ElasticIPAddresses) -> Any:
    result = associate(response)
    private_ips[response._get_param("AllocationId")] = response._get_param("PrivateIpAddress")
    return result


def private_ip(address: ElasticAddress) -> str | None:
    return private_ips.get(address.allocation_id) or (address.eni and address.eni.private_ip_address)


ElasticIPAddresses.associate_address = associate_as_named
ElasticAddress.private_ip_address = property(private_ip)
main(sys.argv[1:])
