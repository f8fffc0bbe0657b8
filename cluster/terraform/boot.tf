# What a host needs to start vipd by itself: its configuration, the boot script, and a role that may read its key.

locals {
  # The entries of an inline table in TOML.
  table_zones = join(", ", [
    for key, zone in var.table_zones : "${jsonencode(lookup(local.tables, key, key))} = ${jsonencode(zone)}"
  ])
  vipd_toml = {
    for name, member in var.members : name => join("\n", [
      "member = ${jsonencode(name)}",
      # A string in JSON is one in TOML too, except that TOML wants the character DEL escaped.
      var.vipd_toml != null ? var.vipd_toml : replace(templatefile("${path.module}/vipd.toml.tftpl", {
        cluster         = var.cluster
        members         = var.members
        vips            = var.vips
        elastic_ips     = local.allocation_ids
        overlay         = !local.elastic_ips_only
        routing         = var.routing
        table_zones     = local.table_zones
        route_tables    = distinct(concat(var.route_table_ids, values(var.route_tables)))
        route_table_tag = var.route_table_tag
        assume_role_arn = var.assume_role_arn
        create_missing  = var.create_missing
        service_ports   = var.service_ports
        backends        = var.required_backends
        operators       = length(var.operator_cidrs) > 0
        monitoring      = length(var.monitoring_cidrs) > 0
        crl             = var.crl_pem == null ? false : trimspace(var.crl_pem) != ""
      }), "\u007f", "\\u007f"),
    ])
  }
  boot_values = {
    for name, member in local.booted : name => {
      vipd_toml  = local.vipd_toml[name]
      ca_pem     = coalesce(var.ca_pem, "none")
      crl_pem    = var.crl_pem == null ? "" : trimspace(var.crl_pem)
      secret_arn = coalesce(member.secret_arn, "none")
      group      = lookup(local.group_names, name, "")
      setup      = base64encode(var.setup_script)
      wait_s     = var.termination_wait_s
    }
  }
  # The script has every value between single quotes, where only the apostrophe means something to the shell. Base64 would
  # be as safe, but a third longer, and EC2 limits the user data to 16 KB.
  boot_scripts = {
    for name, texts in local.boot_values : name => templatefile("${path.module}/boot.sh.tftpl", {
      for key, text in texts : key => replace(text, "'", "'\\''")
    })
  }
}

# A role for each: a host can read its own member's key only.
resource "aws_iam_role" "member" {
  for_each           = local.booted
  name_prefix        = "${substr("vipd-${var.cluster}-${each.key}", 0, 37)}-"
  assume_role_policy = data.aws_iam_policy_document.instances.json
  tags               = var.tags
}

data "aws_iam_policy_document" "boot" {
  for_each = local.booted
  statement {
    sid       = "Key"
    actions   = ["secretsmanager:GetSecretValue", "ssm:GetParameter"]
    resources = [coalesce(each.value.secret_arn, "none")]
  }
  dynamic "statement" {
    for_each = each.value.auto_scaling ? [1] : []
    content {
      sid     = "InService"
      actions = ["autoscaling:CompleteLifecycleAction"]
      resources = [
        "arn:${data.aws_partition.here.partition}:autoscaling:${local.where}:autoScalingGroup:*:autoScalingGroupName/${local.group_names[each.key]}",
      ]
    }
  }
}

resource "aws_iam_role_policy" "boot" {
  for_each = local.booted
  name     = "boot"
  role     = aws_iam_role.member[each.key].id
  policy   = data.aws_iam_policy_document.boot[each.key].json
}

# A witness changes no route.
resource "aws_iam_role_policy" "member_routes" {
  for_each = { for name, member in local.booted : name => member if !member.witness }
  name     = "routes"
  role     = aws_iam_role.member[each.key].id
  policy   = data.aws_iam_policy_document.routes.json
}

resource "aws_iam_instance_profile" "member" {
  for_each    = local.booted
  name_prefix = "${substr("vipd-${var.cluster}-${each.key}", 0, 99)}-"
  role        = aws_iam_role.member[each.key].name
  tags        = var.tags
}
