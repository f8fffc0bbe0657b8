# One instance a zone with HAProxy and vipd, and the VIP's route in every route table. Terraform makes the routes once;
# from then on they are vipd's.

locals {
  # Hosts that stay, and hosts that an Auto Scaling group replaces (auto_scaling.tf).
  kept     = { for name, member in var.members : name => member if !member.auto_scaling }
  replaced = { for name, member in var.members : name => member if member.auto_scaling }

  # Hosts that start vipd by boot.sh.tftpl, each with a role of its own (boot.tf). The others share one role.
  booted = { for name, member in var.members : name => member if member.auto_scaling || member.start_vipd }
  bare   = { for name, member in var.members : name => member if !contains(keys(local.booted), name) }

  # Members that may own an address.
  serving = { for name, member in var.members : name => member if !member.witness }

  # By keys that are known before the tables are made.
  tables = merge({ for id in var.route_table_ids : id => id }, var.route_tables)

  has_tables = length(local.tables) > 0 || var.route_table_tag != null

  # Keys of table_zones that name no table. Terraform does not know the tables with the tag, so any id may be one of them.
  stray_table_zones = [
    for key in keys(var.table_zones) : key
    if !contains(keys(local.tables), key) && !(var.route_table_tag != null && startswith(key, "rtb-"))
  ]

  # Owns the VIP until the members have elected somebody.
  first_owner = [for name in sort(keys(var.members)) : name if !var.members[name].witness][0]
}

# Only a warning, because members are added and removed one at a time.
check "odd_number_of_members" {
  assert {
    condition     = length(var.members) % 2 == 1
    error_message = "An even number of members adds no safety: four tolerate one loss, as three do. Add or remove one more."
  }
}

check "hosts_start_vipd" {
  assert {
    condition     = length(local.bare) == 0 || var.user_data != null
    error_message = "No vipd is started on ${join(", ", keys(local.bare))}. Set start_vipd, or user_data. If you use vipctl install, user_data = \"\" ends this warning."
  }
}

data "aws_subnet" "member" {
  for_each = var.members
  id       = each.value.subnet_id
}

resource "aws_network_interface" "member" {
  for_each        = var.members
  description     = "vipd ${var.cluster} ${each.key}"
  subnet_id       = each.value.subnet_id
  private_ips     = [each.value.private_ip]
  security_groups = concat([aws_security_group.vipd.id], var.additional_security_group_ids)
  # A secondary address for each Elastic IP. EC2 chooses them, and vipd finds them in the instance metadata.
  private_ips_count = each.value.witness ? 0 : local.elastic_ip_total
  # While it is on, EC2 drops what is sent to or from an overlay address.
  source_dest_check = local.elastic_ips_only
  tags              = merge(var.tags, { Name = "vipd-${var.cluster}-${each.key}" })
  lifecycle {
    # The provider adds the secondary addresses to private_ips, so the next plan would remove them. private_ip_list is no
    # alternative: each change of it unassigns all secondary addresses, and the Elastic IPs with them.
    ignore_changes       = [private_ips]
    replace_triggered_by = [terraform_data.private_ip[each.key]]
  }
}

# A new private_ip replaces the interface, because EC2 cannot change a primary address.
resource "terraform_data" "private_ip" {
  for_each = var.members
  input    = each.value.private_ip
}

# Gives a plain instance its interface. The instance's own block for that is deprecated in provider 6, and the successor of
# that block is missing in provider 5.
resource "aws_launch_template" "interface" {
  for_each    = local.kept
  name_prefix = "${substr("vipd-${var.cluster}-${each.key}", 0, 90)}-"
  network_interfaces {
    device_index          = 0
    network_interface_id  = aws_network_interface.member[each.key].id
    delete_on_termination = false
  }
  tags = var.tags
}

resource "aws_instance" "member" {
  for_each             = local.kept
  ami                  = var.ami_id
  instance_type        = var.instance_type
  key_name             = var.key_name
  user_data            = lookup(local.boot_scripts, each.key, local.texts.user_data == "" ? null : local.texts.user_data)
  iam_instance_profile = try(aws_iam_instance_profile.member[each.key].name, aws_iam_instance_profile.vipd[0].name)
  # The provider would otherwise switch the interface's check on again.
  source_dest_check = local.elastic_ips_only
  launch_template {
    id      = aws_launch_template.interface[each.key].id
    version = aws_launch_template.interface[each.key].latest_version
  }
  metadata_options {
    http_tokens = "required"
    # A container with a network of its own is a second hop, so it cannot get the role's credentials.
    http_put_response_hop_limit = 1
  }
  # It holds the member's key.
  root_block_device {
    encrypted = true
  }
  tags        = merge(var.tags, { Name = "vipd-${var.cluster}-${each.key}" })
  volume_tags = var.tags
  depends_on = [
    # The host needs its public address when it boots, and EC2 associates none with a pending instance.
    aws_eip.member,
    # The hosts have to be gone before Terraform deletes the routes, or vipd would create them again.
    aws_route.vip,
  ]
  lifecycle {
    ignore_changes = [
      # Most of these would stop or replace all instances in one apply. Replace them by hand, one after the other.
      ami, instance_type, key_name, user_data, root_block_device, volume_tags, launch_template,
      # A lower limit would take the credentials from a running container.
      metadata_options[0].http_put_response_hop_limit,
    ]
    replace_triggered_by = [aws_network_interface.member[each.key].id]
    precondition {
      condition     = !contains(keys(local.booted), each.key) || (var.ca_pem != null && each.value.secret_arn != null)
      error_message = "Set ca_pem, and secret_arn of ${each.key}: start_vipd gets the certificates by them."
    }
    precondition {
      condition     = !contains(keys(local.booted), each.key) || local.user_data_min <= local.user_data_max
      error_message = "The user data of ${each.key} has more than ${local.user_data_min} bytes. ${local.user_data_advice}"
    }
    precondition {
      condition     = local.user_data_min > local.user_data_max || lookup(local.user_data_bytes, each.key, 0) <= local.user_data_max
      error_message = "The user data of ${each.key} has ${lookup(local.user_data_bytes, each.key, 0)} bytes. ${local.user_data_advice}"
    }
  }
}

resource "aws_route" "vip" {
  # In another account's tables a route has to be made by its account, or by vipd with create_missing.
  for_each = {
    for pair in setproduct(var.assume_role_arn == null ? keys(local.tables) : [], var.vips) : "${pair[0]} ${pair[1]}" => pair
  }
  route_table_id              = local.tables[each.value[0]]
  destination_cidr_block      = strcontains(each.value[1], ":") ? null : each.value[1]
  destination_ipv6_cidr_block = strcontains(each.value[1], ":") ? each.value[1] : null
  network_interface_id        = aws_network_interface.member[local.first_owner].id
  lifecycle {
    # vipd moves it. A plan that moved it back would take the VIP from its owner.
    ignore_changes = [network_interface_id]
  }
}
