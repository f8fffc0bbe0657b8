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
}

output "members" {
  description = "[[members]] of vipd.toml."
  value = [
    for name, member in var.members : { name = name, peer = "${member.private_ip}:7400", witness = member.witness }
  ]
}
