# Hosts that are replaced without an operator: an Auto Scaling group of one instance for each member. The network interface
# outlives the instance, and with it the address that the other members know and the interface that the routes name.

locals {
  group_names = { for name, member in local.replaced : name => "vipd-${var.cluster}-${name}" }
}

# A launch template can encrypt the root volume only by the name of its device.
data "aws_ami" "member" {
  count              = length(local.replaced) > 0 && var.root_device_name == null ? 1 : 0
  include_deprecated = true
  filter {
    name   = "image-id"
    values = [var.ami_id]
  }
}

resource "aws_launch_template" "member" {
  for_each      = local.replaced
  name_prefix   = "${substr("vipd-${var.cluster}-${each.key}", 0, 90)}-"
  image_id      = var.ami_id
  instance_type = var.instance_type
  key_name      = var.key_name
  user_data     = base64encode(local.boot_scripts[each.key])
  iam_instance_profile {
    arn = aws_iam_instance_profile.member[each.key].arn
  }
  network_interfaces {
    device_index          = 0
    network_interface_id  = aws_network_interface.member[each.key].id
    delete_on_termination = false
  }
  metadata_options {
    http_endpoint = "enabled"
    http_tokens   = "required"
    # A container with a network of its own is a second hop, so it cannot get the role's credentials.
    http_put_response_hop_limit = 1
  }
  tag_specifications {
    resource_type = "instance"
    tags          = merge(var.tags, { Name = local.group_names[each.key] })
  }
  # The root volume holds the member's key.
  block_device_mappings {
    device_name = coalesce(var.root_device_name, one(data.aws_ami.member[*].root_device_name))
    ebs {
      encrypted = true
    }
  }
  tag_specifications {
    resource_type = "volume"
    tags          = merge(var.tags, { Name = local.group_names[each.key] })
  }
  tags = var.tags
  lifecycle {
    precondition {
      condition     = var.ca_pem != null && each.value.secret_arn != null
      error_message = "Set ca_pem, and secret_arn of ${each.key}: a new host gets its certificates by them."
    }
    precondition {
      condition     = var.vipd_toml != null || local.has_tables || local.elastic_ips_only
      error_message = "Set route_tables, route_table_ids or route_table_tag: vipd does not start without a route table."
    }
    precondition {
      condition     = local.user_data_min <= local.user_data_max
      error_message = "The user data of ${each.key} has more than ${local.user_data_min} bytes. ${local.user_data_advice}"
    }
    precondition {
      condition     = local.user_data_min > local.user_data_max || local.user_data_bytes[each.key] <= local.user_data_max
      error_message = "The user data of ${each.key} has ${local.user_data_bytes[each.key]} bytes. ${local.user_data_advice}"
    }
  }
}

resource "aws_autoscaling_group" "member" {
  for_each = local.replaced
  name     = local.group_names[each.key]
  min_size = 1
  max_size = 1
  # In place of subnets, since the network interface is there already.
  availability_zones = [data.aws_subnet.member[each.key].availability_zone]
  launch_template {
    id      = aws_launch_template.member[each.key].id
    version = aws_launch_template.member[each.key].latest_version
  }
  # The old host has to let go of the network interface. AWS may launch the new one at the same time; that launch fails,
  # and Auto Scaling repeats it.
  instance_maintenance_policy {
    min_healthy_percentage = 0
    max_healthy_percentage = 100
  }
  # boot.sh.tftpl ends it. A host that does not vote by then is replaced in its turn.
  initial_lifecycle_hook {
    name                 = "in-service"
    lifecycle_transition = "autoscaling:EC2_INSTANCE_LAUNCHING"
    heartbeat_timeout    = 1800
    default_result       = "ABANDON"
  }
  dynamic "tag" {
    for_each = var.tags
    content {
      key                 = tag.key
      value               = tag.value
      propagate_at_launch = false
    }
  }
  # The first hosts wait for each other, and for their keys.
  wait_for_capacity_timeout = "0"
  depends_on = [
    aws_eip.member,
    aws_iam_role_policy.boot,
    aws_iam_role_policy.member_routes,
    # The hosts have to be gone before Terraform deletes the routes, or vipd would create them again.
    aws_route.vip,
  ]
}

# boot.sh.tftpl completes it when the host is idle. It is a resource of its own, because a new
# initial_lifecycle_hook would replace the group.
resource "aws_autoscaling_lifecycle_hook" "idle" {
  for_each               = local.replaced
  name                   = "idle"
  autoscaling_group_name = aws_autoscaling_group.member[each.key].name
  lifecycle_transition   = "autoscaling:EC2_INSTANCE_TERMINATING"
  heartbeat_timeout      = var.termination_wait_s + 60
  default_result         = "CONTINUE"
}
