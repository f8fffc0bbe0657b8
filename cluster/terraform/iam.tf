data "aws_region" "here" {}
data "aws_caller_identity" "here" {}
data "aws_partition" "here" {}

locals {
  # ReplaceRoute, and CreateRoute where vipd.toml asks for it.
  change = local.create_missing ? ["ec2:ReplaceRoute", "ec2:CreateRoute"] : ["ec2:ReplaceRoute"]
  # The endpoint is ec2.REGION.amazonaws.com. Provider 5 lacks the attribute region, and 6 deprecates id and name.
  region = split(".", data.aws_region.here.endpoint)[1]
  where  = "${local.region}:${data.aws_caller_identity.here.account_id}"
  arn    = "arn:${data.aws_partition.here.partition}:ec2:${local.where}"
}

# EC2 cannot limit ReplaceRoute to one destination: the role may change any route of these tables. It knows no narrower
# resource than * for Describe.
data "aws_iam_policy_document" "routes" {
  statement {
    sid = "Look"
    # The tables are the other account's where a role is assumed; the members' own interfaces never are.
    actions = concat(
      ["ec2:DescribeNetworkInterfaces"],
      var.assume_role_arn == null ? ["ec2:DescribeRouteTables"] : [],
      var.routing == "zonal" && local.has_tables && var.assume_role_arn == null ? ["ec2:DescribeSubnets"] : [],
      local.has_elastic_ips ? ["ec2:DescribeAddresses"] : [],
    )
    resources = ["*"]
  }
  # Tables by tag alone: a statement without resources would make the policy invalid.
  dynamic "statement" {
    for_each = var.assume_role_arn == null && length(local.tables) > 0 ? [1] : []
    content {
      sid       = "Swap"
      actions   = local.change
      resources = [for id in values(local.tables) : "${local.arn}:route-table/${id}"]
    }
  }
  # As vipctl iam-policy prints it: whoever may tag a table then says that vipd may change it.
  dynamic "statement" {
    for_each = var.assume_role_arn == null && var.route_table_tag != null ? [var.route_table_tag] : []
    content {
      sid       = "SwapByTag"
      actions   = local.change
      resources = ["${local.arn}:route-table/*"]
      condition {
        test     = "StringEquals"
        variable = "aws:ResourceTag/${statement.value.key}"
        values   = [statement.value.value]
      }
    }
  }
  dynamic "statement" {
    for_each = local.has_elastic_ips ? [1] : []
    content {
      sid       = "MoveElasticIps"
      actions   = ["ec2:AssociateAddress"]
      resources = local.elastic_ip_resources
    }
  }
  # The route tables are another account's: what concerns them is that role's (vipctl iam-policy --role routes).
  dynamic "statement" {
    for_each = var.assume_role_arn == null ? [] : [var.assume_role_arn]
    content {
      sid       = "AssumeRoutes"
      actions   = ["sts:AssumeRole"]
      resources = [statement.value]
    }
  }
}

data "aws_iam_policy_document" "instances" {
  statement {
    actions = ["sts:AssumeRole"]
    principals {
      type        = "Service"
      identifiers = ["ec2.amazonaws.com"]
    }
  }
}

# For the hosts without the boot script. The others each have a role of their own (boot.tf).
resource "aws_iam_role" "vipd" {
  count = length(local.bare) > 0 ? 1 : 0
  # IAM takes 38 characters.
  name_prefix        = "${substr("vipd-${var.cluster}", 0, 37)}-"
  assume_role_policy = data.aws_iam_policy_document.instances.json
  tags               = var.tags
}

resource "aws_iam_role_policy" "routes" {
  count  = length(local.bare) > 0 ? 1 : 0
  name   = "routes"
  role   = aws_iam_role.vipd[0].id
  policy = data.aws_iam_policy_document.routes.json
}

resource "aws_iam_instance_profile" "vipd" {
  count       = length(local.bare) > 0 ? 1 : 0
  name_prefix = "vipd-${var.cluster}-"
  role        = aws_iam_role.vipd[0].name
  tags        = var.tags
}
