resource "aws_security_group" "vipd" {
  name_prefix = "vipd-${var.cluster}-"
  description = "HAProxy and vipd of ${var.cluster} ${local.new_cluster_mark}"
  vpc_id      = var.vpc_id
  tags        = var.tags
  lifecycle {
    create_before_destroy = true
    # The description records whether the cluster is new (create_missing.tf).
    ignore_changes = [description]
  }
}

locals {
  internet_cidrs = coalesce(var.internet_cidrs, [])
  internet_ports = var.internet_ports == null ? var.service_ports : var.internet_ports

  # The networks that stand for everywhere: one for each IP version of the VIPs.
  everywhere = distinct([for vip in var.vips : strcontains(vip, ":") ? "::/0" : "0.0.0.0/0"])

  # One map for all rules, because EC2 refuses the same rule twice.
  named_rules = merge(
    { for pair in setproduct(var.client_cidrs, var.service_ports) : "${pair[0]} ${pair[1]}" => pair },
    { for pair in setproduct(local.internet_cidrs, local.internet_ports) : "${pair[0]} ${pair[1]}" => pair },
  )
  client_rules = merge(local.named_rules, { for key, pair in local.untracking_rules : key => pair if var.untracked })
}

# Clients, by CIDR. Their own groups' egress rules must name the VIP by CIDR as well.
resource "aws_vpc_security_group_ingress_rule" "service" {
  for_each          = local.client_rules
  security_group_id = aws_security_group.vipd.id
  description       = "Clients of the VIP"
  cidr_ipv4         = strcontains(each.value[0], ":") ? null : each.value[0]
  cidr_ipv6         = strcontains(each.value[0], ":") ? each.value[0] : null
  ip_protocol       = "tcp"
  from_port         = each.value[1]
  to_port           = each.value[1]
  tags              = var.tags
  lifecycle {
    precondition {
      condition     = contains(keys(local.named_rules), each.key) ? true : length(local.exposed_by_arguments) == 0
      error_message = "untracked would open port ${each.value[1]} to the internet: ${join("; ", local.exposed_by_arguments)}. Remove untracked."
    }
    precondition {
      condition     = contains(keys(local.named_rules), each.key) ? true : length(local.exposed_by_subnets) == 0
      error_message = "untracked would open port ${each.value[1]} to the internet: ${join("; ", local.exposed_by_subnets)}. Remove untracked."
    }
    precondition {
      condition     = contains(keys(local.named_rules), each.key) ? true : length(local.exposed_interfaces) == 0
      error_message = "untracked would open port ${each.value[1]} to the internet: ${join("; ", local.exposed_interfaces)}. Remove untracked."
    }
  }
}

# ICMP "too big" may come from any router. Without it, large responses hang on a path with a smaller MTU. For ICMP,
# from_port is the type and to_port the code.
resource "aws_vpc_security_group_ingress_rule" "too_big" {
  security_group_id = aws_security_group.vipd.id
  description       = "Path MTU discovery"
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "icmp"
  from_port         = 3
  to_port           = 4
  tags              = var.tags
}

resource "aws_vpc_security_group_ingress_rule" "too_big_v6" {
  security_group_id = aws_security_group.vipd.id
  description       = "Path MTU discovery"
  cidr_ipv6         = "::/0"
  ip_protocol       = "icmpv6"
  from_port         = 2
  to_port           = 0
  tags              = var.tags
}

# Members among themselves: addresses of the VPC, so that a reference to the group does match.
resource "aws_vpc_security_group_ingress_rule" "peer" {
  security_group_id            = aws_security_group.vipd.id
  description                  = "Raft"
  referenced_security_group_id = aws_security_group.vipd.id
  ip_protocol                  = "tcp"
  from_port                    = 7400
  to_port                      = 7400
  tags                         = var.tags
}

resource "aws_vpc_security_group_ingress_rule" "relay" {
  security_group_id            = aws_security_group.vipd.id
  description                  = "Forwarded packets"
  referenced_security_group_id = aws_security_group.vipd.id
  ip_protocol                  = "udp"
  from_port                    = 7400
  to_port                      = 7400
  tags                         = var.tags
}

# The members probe each other's service ports. The peer port has its rule already, and EC2 refuses the same rule twice.
resource "aws_vpc_security_group_ingress_rule" "probes" {
  for_each                     = toset([for port in var.service_ports : tostring(port) if port != 7400])
  security_group_id            = aws_security_group.vipd.id
  description                  = "Probes of the service ports"
  referenced_security_group_id = aws_security_group.vipd.id
  ip_protocol                  = "tcp"
  from_port                    = each.value
  to_port                      = each.value
  tags                         = var.tags
}

# admin.listen: vipctl from elsewhere than the members, by certificate.
resource "aws_vpc_security_group_ingress_rule" "operators" {
  for_each          = toset(var.operator_cidrs)
  security_group_id = aws_security_group.vipd.id
  description       = "Operators"
  cidr_ipv4         = strcontains(each.value, ":") ? null : each.value
  cidr_ipv6         = strcontains(each.value, ":") ? each.value : null
  ip_protocol       = "tcp"
  from_port         = 7401
  to_port           = 7401
  tags              = var.tags
}

resource "aws_vpc_security_group_ingress_rule" "metrics" {
  for_each          = toset(var.monitoring_cidrs)
  security_group_id = aws_security_group.vipd.id
  description       = "Prometheus"
  cidr_ipv4         = strcontains(each.value, ":") ? null : each.value
  cidr_ipv6         = strcontains(each.value, ":") ? each.value : null
  ip_protocol       = "tcp"
  from_port         = 9407
  to_port           = 9407
  tags              = var.tags
}

# Servers, EC2's endpoint, packages, and the responses to forwarded clients.
resource "aws_vpc_security_group_egress_rule" "all" {
  security_group_id = aws_security_group.vipd.id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
  tags              = var.tags
}

resource "aws_vpc_security_group_egress_rule" "all_v6" {
  security_group_id = aws_security_group.vipd.id
  cidr_ipv6         = "::/0"
  ip_protocol       = "-1"
  tags              = var.tags
}
