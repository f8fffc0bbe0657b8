# The security group's connection tracking, and the argument untracked, which ends it.

locals {
  # AWS leaves a connection untracked only if its port is open to everywhere, and all outbound traffic is allowed. These
  # are the inbound rules that are missing for that.
  untracking_rules = {
    for pair in setproduct(local.everywhere, var.service_ports) : "${pair[0]} ${pair[1]}" => pair
    if !contains(keys(local.named_rules), "${pair[0]} ${pair[1]}")
  }
  untracking_cidrs = distinct([for pair in values(local.untracking_rules) : pair[0]])

  # Why those rules would let the internet in. The lists are apart because Terraform postpones the check of a list until it
  # knows all of it. The first is known to every plan.
  opens_ipv4 = contains(local.untracking_cidrs, "0.0.0.0/0")
  opens_ipv6 = contains(local.untracking_cidrs, "::/0")
  exposed_by_arguments = concat(
    local.opens_ipv4 && local.has_elastic_ips ? ["the members get Elastic IPs"] : [],
    [for name, member in var.members : "${name} has associate_public_ip" if local.opens_ipv4 && member.associate_public_ip == true],
  )
  exposed_by_subnets = [
    for name, subnet in data.aws_subnet.member : "the subnet of ${name} assigns public addresses"
    if(local.opens_ipv4 && subnet.map_public_ip_on_launch) || (local.opens_ipv6 && subnet.assign_ipv6_address_on_creation)
  ]
  exposed_interfaces = [for id in distinct(flatten(values(data.aws_network_interfaces.public)[*].ids)) : "${id} has a public address"]

  # The members' probes and the host's own connections have to pass too. In HAProxy, ::/0 would match IPv4 clients as well.
  haproxy_sources = distinct(flatten([
    for source in concat(var.client_cidrs, local.internet_cidrs, values(var.members)[*].private_ip, var.vips, ["127.0.0.0/8", "::1"]) :
    source == "::/0" ? ["2000::/3", "fc00::/7"] : [source]
  ]))
  # dst_port spares the other ports, and a frontend on a local socket.
  haproxy_line = "tcp-request connection reject if { dst_port ${join(" ", var.service_ports)} } !{ src ${join(" ", local.haproxy_sources)} }"
  # HAProxy refuses a line of more than 64 words, but joins the lists of ACLs that have the same name. For HAProxy 2.6,
  # the comment below is one more word.
  haproxy_words = length(split(" ", local.haproxy_line)) + min(1, length(var.additional_security_group_ids))
  haproxy_lines = local.haproxy_words <= 64 ? [local.haproxy_line] : concat(
    [for ports in chunklist(var.service_ports, 32) : "acl vipd_ports dst_port ${join(" ", ports)}"],
    [for sources in chunklist(local.haproxy_sources, 32) : "acl vipd_clients src ${join(" ", sources)}"],
    ["tcp-request connection reject if vipd_ports !vipd_clients"],
  )
  # Terraform cannot plan a read of another security group's rules before that group exists, so the filter only names
  # those groups.
  haproxy_filter = join(" ", concat(
    [join("\n", local.haproxy_lines)],
    length(var.additional_security_group_ids) == 0 ? [] : [
      "# INCOMPLETE unless client_cidrs has each network that reaches these ports through ${join(", ", var.additional_security_group_ids)}"
    ],
  ))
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
      "The security group tracks the clients' connections, so open connections probably hang when the VIP moves.",
      length(local.exposed_by_arguments) > 0
      ? "Ending the tracking would open service_ports to the internet: ${join("; ", local.exposed_by_arguments)}."
      : "untracked = true ends that, unless it finds a public address. It opens service_ports to every network with a route to the members, and to the clients of an internet-facing load balancer. So first list all present clients in client_cidrs, and add the output haproxy_filter to the frontends that serve those ports.",
      "If vipctl drill shows that connections survive a move, accept_connection_tracking = true ends this warning.",
    ])
  }
}
