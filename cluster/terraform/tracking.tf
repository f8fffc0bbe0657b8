# The security group's connection tracking, and the argument untracked, which ends it.

locals {
  # AWS leaves a connection untracked only if its port is open to everywhere, and all outbound traffic is allowed. These
  # are the inbound rules that are missing for that.
  untracking_rules = {
    for pair in setproduct(local.everywhere, var.service_ports) : "${pair[0]} ${pair[1]}" => pair
    if !contains(keys(local.named_rules), "${pair[0]} ${pair[1]}")
  }
  untracking_cidrs = distinct([for pair in values(local.untracking_rules) : pair[0]])

  # Why those rules would let the internet in. The two lists are apart because the first is known to the first plan, and
  # the second only when the security group exists.
  expected_exposure = concat(
    contains(local.untracking_cidrs, "0.0.0.0/0") ? local.expected_ipv4 : [],
    contains(local.untracking_cidrs, "::/0") ? local.expected_ipv6 : [],
  )
  found_exposure = [for id in distinct(flatten(values(data.aws_network_interfaces.public)[*].ids)) : "${id} has a public address"]

  expected_ipv4 = concat(
    local.has_elastic_ips ? ["the members get Elastic IPs"] : [],
    [for name, member in var.members : "${name} has associate_public_ip" if member.associate_public_ip == true],
    [for name, subnet in data.aws_subnet.member : "the subnet of ${name} assigns public addresses" if subnet.map_public_ip_on_launch],
  )
  expected_ipv6 = [
    for name, subnet in data.aws_subnet.member : "the subnet of ${name} assigns IPv6 addresses" if subnet.assign_ipv6_address_on_creation
  ]

  # The members' probes and the local health checks have to pass too.
  haproxy_sources = concat(var.client_cidrs, local.internet_cidrs, [for member in values(var.members) : member.private_ip], ["127.0.0.1"])
  haproxy_filter  = "tcp-request connection reject unless { src ${join(" ", distinct(local.haproxy_sources))} }"
}

# Somebody may have given a member an address by hand, or put another instance into the security group.
data "aws_network_interfaces" "public" {
  for_each = toset(var.untracked ? local.untracking_cidrs : [])
  filter {
    name   = "group-id"
    values = [aws_security_group.vipd.id]
  }
  filter {
    name   = each.value == "::/0" ? "ipv6-addresses.ipv6-address" : "addresses.association.public-ip"
    values = [each.value == "::/0" ? "*:*" : "*.*"]
  }
}

# Only a warning, because the remedy widens access.
check "clients_are_not_tracked" {
  assert {
    condition = var.untracked || var.accept_connection_tracking || length(local.untracking_rules) == 0
    error_message = join(" ", [
      "The security group tracks the clients' connections, so open connections may hang when the VIP moves.",
      length(local.expected_exposure) > 0
      ? "Ending that with ${join(" and ", local.untracking_cidrs)} in client_cidrs would open service_ports to the internet: ${join("; ", local.expected_exposure)}."
      : "untracked = true ends that. It opens service_ports to every network with a route to the members, so first add this line to HAProxy's frontends: ${local.haproxy_filter}",
      "\nIf vipctl drill shows that connections survive a move, accept_connection_tracking = true ends this warning.",
    ])
  }
}
