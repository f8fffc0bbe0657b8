# Decides whether vipd creates a missing route, if the argument create_missing does not say.

locals {
  # An update of the module changes no vipd.toml on a running host, so an existing cluster has to keep its default. A
  # module cannot read its own state, but the security group keeps the description with which it was created.
  new_cluster_mark = "(defaults of 0.10)"
  is_new_cluster   = endswith(aws_security_group.vipd.description, local.new_cluster_mark)

  # terraform destroy deletes only aws_route.vip. It would leave behind what vipd has created in a table that is selected
  # by tag, or that belongs to another account.
  manages_every_route = length(local.tables) > 0 && var.route_table_tag == null && var.assume_role_arn == null

  create_missing = coalesce(var.create_missing, local.is_new_cluster && local.manages_every_route)
}
