output "network_interfaces" {
  description = "For aws.eni, where IMDS is not asked."
  value       = { for name, eni in aws_network_interface.member : name => eni.id }
}

output "role_arn" {
  description = "Of the hosts without the boot script; null where there are none."
  value       = one(aws_iam_role.vipd[*].arn)
}

output "role_arns" {
  description = "Each member's role."
  value = merge(
    { for name, member in local.bare : name => one(aws_iam_role.vipd[*].arn) },
    { for name, role in aws_iam_role.member : name => role.arn },
  )
}

output "auto_scaling_groups" {
  description = "Each member's Auto Scaling group."
  value       = { for name, group in aws_autoscaling_group.member : name => group.name }
}

output "vipd_toml" {
  description = "A complete vipd.toml of each member."
  value       = local.vipd_toml

  # Rules about several arguments. Before Terraform 1.9, the validation of a variable cannot refer to another one.
  precondition {
    condition     = length(var.table_zones) == 0 || var.routing == "zonal"
    error_message = "table_zones has no effect while one member serves all zones. Set routing = \"zonal\", or remove table_zones."
  }
  precondition {
    condition     = length(local.stray_table_zones) == 0
    error_message = "table_zones names unknown tables: ${join(", ", local.stray_table_zones)}. Use a name of route_tables, an id of route_table_ids, or the id of a table with route_table_tag."
  }
  precondition {
    condition     = local.elastic_ip_total <= 16
    error_message = "The group has ${local.elastic_ip_total} Elastic IPs, and vipd takes at most 16. Lower elastic_ip_count, or shorten elastic_ip_allocation_ids."
  }
  precondition {
    condition     = local.elastic_ip_total <= local.secondary_ip_limit
    error_message = "Each member needs ${local.elastic_ip_total} secondary addresses, and an interface of ${var.instance_type} takes ${local.secondary_ip_limit}. Choose a larger instance_type, or fewer Elastic IPs."
  }
  precondition {
    condition     = !local.elastic_ips_only || !(local.has_tables || var.create_missing == true || var.assume_role_arn != null)
    error_message = "A group with vips = [] has no routes. Remove route_tables, route_table_ids, route_table_tag, create_missing and assume_role_arn, or set vips."
  }
  precondition {
    condition     = !local.has_elastic_ips || local.elastic_ips_only || local.has_tables || var.vipd_toml != null
    error_message = "vips has no route table, so vipd would not start. Set vips = [] for a group with Elastic IPs only. Otherwise set route_tables, route_table_ids or route_table_tag."
  }
  precondition {
    condition     = local.has_elastic_ips || length(local.internet_cidrs) == 0
    error_message = "internet_cidrs is for the clients of Elastic IPs, and the group has none. Set elastic_ip_count or elastic_ip_allocation_ids, or use client_cidrs."
  }
  precondition {
    condition     = var.internet_ports == null || var.internet_cidrs != null
    error_message = "internet_ports opens no port without internet_cidrs. Set internet_cidrs, or remove internet_ports."
  }
}

output "haproxy_filter" {
  description = "With untracked: the filter that admits only the named clients, for each frontend of haproxy.cfg that serves one of service_ports. It has several lines if the lists are long. It lacks the clients of rules that the module has not made."
  value       = local.haproxy_filter
}

output "elastic_ips" {
  description = "The public addresses for clients and DNS, in the order of vip.elastic_ips."
  value       = concat(data.aws_eip.given[*].public_ip, aws_eip.group[*].public_ip)
}

output "elastic_ip_allocation_ids" {
  description = "vip.elastic_ips of vipd.toml."
  value       = local.allocation_ids
}

output "member_public_ips" {
  description = "The own public address of each member with associate_public_ip."
  value       = { for name, address in aws_eip.member : name => address.public_ip }
}

output "members" {
  description = "[[members]] of vipd.toml."
  value = [
    for name, member in var.members : { name = name, peer = "${member.private_ip}:7400", witness = member.witness }
  ]
}
