# What a host needs to start vipd by itself: its configuration, the boot script, and a role that may read its key.

locals {
  # An editor on Windows may have added carriage returns, and a byte order mark. Neither a shell nor vipd accepts them here.
  texts = {
    for name, text in {
      setup_script = var.setup_script
      user_data    = var.user_data
      vipd_toml    = var.vipd_toml
      ca_pem       = var.ca_pem
      crl_pem      = var.crl_pem
    } : name => text == null ? "" : replace(trimprefix(text, "\uFEFF"), "\r\n", "\n")
  }
  # The entries of an inline table in TOML.
  table_zones = join(", ", [
    for key, zone in var.table_zones : "${jsonencode(lookup(local.tables, key, key))} = ${jsonencode(zone)}"
  ])
  vipd_toml = {
    for name, member in var.members : name => join("\n", [
      "member = ${jsonencode(name)}",
      # A string in JSON is one in TOML too, except that TOML wants the character DEL escaped.
      var.vipd_toml != null ? local.texts.vipd_toml : replace(templatefile("${path.module}/vipd.toml.tftpl", {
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
        create_missing  = local.create_missing
        service_ports   = var.service_ports
        backends        = var.required_backends
        operators       = length(var.operator_cidrs) > 0
        monitoring      = length(var.monitoring_cidrs) > 0
        crl             = trimspace(local.texts.crl_pem) != ""
      }), "\u007f", "\\u007f"),
    ])
  }
  boot_values = {
    for name, member in local.booted : name => {
      vipd_toml  = local.vipd_toml[name]
      ca_pem     = coalesce(local.texts.ca_pem, "none")
      crl_pem    = trimspace(local.texts.crl_pem)
      secret_arn = coalesce(member.secret_arn, "none")
      group      = lookup(local.group_names, name, "")
      setup      = base64encode(local.texts.setup_script)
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

  user_data_max = 16384
  # length counts characters, so the bytes are taken from Base64. A size is no secret, and an error could not show one.
  user_data_bytes = {
    for name, text in merge(local.boot_scripts, { for name, text in local.texts : "var.${name}" => text }) :
    name => nonsensitive(sensitive(floor(length(trimsuffix(trimsuffix(base64encode(text), "="), "=")) * 3 / 4)))
  }
  # A plan does not know the whole script if the same apply creates a route table or a secret. It does know this much.
  user_data_min = sum([
    length(replace(file("${path.module}/boot.sh.tftpl"), "/\\$\\{\\w+\\}/", "")),
    ceil(local.user_data_bytes["var.setup_script"] * 4 / 3),
    local.user_data_bytes["var.vipd_toml"],
    local.user_data_bytes["var.ca_pem"],
    max(0, local.user_data_bytes["var.crl_pem"] - 1),
  ])
  user_data_advice = join(" ", [
    "EC2 allows ${local.user_data_max}. setup_script takes ${ceil(local.user_data_bytes["var.setup_script"] * 4 / 3)},",
    "vipd_toml ${local.user_data_bytes["var.vipd_toml"]}, ca_pem ${local.user_data_bytes["var.ca_pem"]} and crl_pem ${local.user_data_bytes["var.crl_pem"]}.",
    "Shrink the largest: let setup_script download haproxy.cfg, compress that file with base64gzip, or put it into the image.",
  ])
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
