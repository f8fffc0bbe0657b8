# What the trial creates: a VPC, a client, and the module with three members. run.sh applies a copy of this directory,
# beside the keys that it has made.

terraform {
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "6.46.0" # the one that was tested
    }
  }
}

variable "id" { type = string }
variable "account" { type = string }
variable "instance_type" { type = string }
variable "ssh_from" { type = string }
variable "deadline" { type = string }

provider "aws" {
  allowed_account_ids = [var.account]
  # With the default of 25, a zone without capacity would hold up the creation for an hour.
  max_retries = 9
  default_tags {
    tags = { vipd-trial = var.id }
  }
}

data "aws_availability_zones" "usual" {
  filter {
    name   = "opt-in-status"
    values = ["opt-in-not-required"]
  }
}

data "aws_ec2_instance_type_offerings" "zones" {
  location_type = "availability-zone"
  filter {
    name   = "instance-type"
    values = [var.instance_type]
  }
  lifecycle {
    postcondition {
      condition     = length(setintersection(self.locations, data.aws_availability_zones.usual.names)) >= 3
      error_message = "Fewer than three zones of this region offer ${var.instance_type}. Choose another --region or --instance-type."
    }
  }
}

data "aws_ami" "debian" {
  most_recent = true
  owners      = ["136693071363"] # Debian's account
  filter {
    name   = "name"
    values = ["debian-13-amd64-2*"]
  }
}

locals {
  zones   = sort(setintersection(data.aws_ec2_instance_type_offerings.zones.locations, data.aws_availability_zones.usual.names))
  members = { az-a = 1, az-b = 2, az-c = 3 }
  # Each subnet has a route table of its own. The client is in the zone of az-a.
  subnets = merge(local.members, { client = 9 })
  setup   = "#!/bin/sh -e\nDEADLINE='${var.deadline}' PACKAGE_URL='%s'\n%s"
  # A stopped instance has no public address, and the configuration has to stay valid for its removal.
  client_address = coalesce(aws_instance.client.public_ip, "10.0.9.10")
}

resource "aws_vpc" "trial" {
  cidr_block = "10.0.0.0/16"
  tags       = { Name = "vipd-${var.id}" }
}

resource "aws_internet_gateway" "trial" {
  vpc_id = aws_vpc.trial.id
}

resource "aws_subnet" "trial" {
  for_each          = local.subnets
  vpc_id            = aws_vpc.trial.id
  cidr_block        = "10.0.${each.value}.0/24"
  availability_zone = local.zones[lookup(local.members, each.key, 1) - 1]
}

resource "aws_route_table" "trial" {
  for_each = local.subnets
  vpc_id   = aws_vpc.trial.id
}

resource "aws_route" "internet" {
  for_each               = local.subnets
  route_table_id         = aws_route_table.trial[each.key].id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = aws_internet_gateway.trial.id
}

# The hosts take their subnet from here, so that they boot only when it has a path to the internet.
resource "aws_route_table_association" "trial" {
  for_each       = local.subnets
  subnet_id      = aws_subnet.trial[each.key].id
  route_table_id = aws_route.internet[each.key].route_table_id
}

# Port 80 is closed to the internet here, so that the security group can open it to everywhere and stop tracking. The
# trial isolates a member with a rule number 1.
resource "aws_network_acl" "member" {
  for_each   = local.members
  vpc_id     = aws_vpc.trial.id
  subnet_ids = [aws_subnet.trial[each.key].id]
  dynamic "ingress" {
    for_each = {
      10 = { action = "allow", cidr = aws_vpc.trial.cidr_block, port = 0 }
      20 = { action = "allow", cidr = "${local.client_address}/32", port = 80 }
      30 = { action = "deny", cidr = "0.0.0.0/0", port = 80 }
      40 = { action = "allow", cidr = "0.0.0.0/0", port = 0 }
    }
    content {
      rule_no    = ingress.key
      action     = ingress.value.action
      cidr_block = ingress.value.cidr
      protocol   = ingress.value.port == 0 ? "-1" : "tcp"
      from_port  = ingress.value.port
      to_port    = ingress.value.port
    }
  }
  egress {
    rule_no    = 10
    action     = "allow"
    cidr_block = "0.0.0.0/0"
    protocol   = "-1"
    from_port  = 0
    to_port    = 0
  }
}

resource "aws_security_group" "client" {
  vpc_id = aws_vpc.trial.id
  ingress {
    description = "The operator"
    protocol    = "tcp"
    from_port   = 22
    to_port     = 22
    cidr_blocks = ["${var.ssh_from}/32"]
  }
  ingress {
    description = "The members fetch the package"
    protocol    = "tcp"
    from_port   = 8000
    to_port     = 8000
    cidr_blocks = [aws_vpc.trial.cidr_block]
  }
  egress {
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    cidr_blocks = ["0.0.0.0/0"]
  }
}

# The trial adds and removes a rule for port 80 in this group of the members.
resource "aws_security_group" "member" {
  vpc_id = aws_vpc.trial.id
  ingress {
    description = "SSH through the client"
    protocol    = "tcp"
    from_port   = 22
    to_port     = 22
    cidr_blocks = [aws_subnet.trial["client"].cidr_block]
  }
}

resource "aws_key_pair" "trial" {
  key_name   = "vipd-${var.id}"
  public_key = file("../ssh.pub")
}

resource "aws_instance" "client" {
  ami                         = data.aws_ami.debian.id
  instance_type               = var.instance_type
  key_name                    = aws_key_pair.trial.key_name
  subnet_id                   = aws_route_table_association.trial["client"].subnet_id
  private_ip                  = "10.0.9.10"
  associate_public_ip_address = true
  vpc_security_group_ids      = [aws_security_group.client.id]
  user_data                   = format(local.setup, "", file("host.sh"))
  tags                        = { Name = "vipd-${var.id}-client" }
  metadata_options {
    http_tokens = "required"
  }
  root_block_device {
    encrypted = true
  }
}

# Parameter Store frees a deleted name at once, and Secrets Manager does not.
resource "aws_ssm_parameter" "key" {
  for_each = local.members
  name     = "/vipd-${var.id}/${each.key}"
  type     = "SecureString"
  value    = "${file("../pki/${each.key}.pem")}${file("../pki/${each.key}.key")}"
}

module "vipd" {
  source                        = "../terraform"
  cluster                       = var.id
  vpc_id                        = aws_internet_gateway.trial.vpc_id
  ami_id                        = data.aws_ami.debian.id
  instance_type                 = var.instance_type
  key_name                      = aws_key_pair.trial.key_name
  setup_script                  = format(local.setup, "http://10.0.9.10:8000/vipd.deb", file("host.sh"))
  ca_pem                        = file("../pki/ca.pem")
  route_tables                  = { for name, table in aws_route_table.trial : name => table.id }
  service_ports                 = [80, 81]
  required_backends             = ["trial", "idle"] # frontends, because HAProxy responds by itself
  client_cidrs                  = ["10.0.0.0/16"]
  operator_cidrs                = ["10.0.9.0/24"]
  additional_security_group_ids = [aws_security_group.member.id]
  accept_connection_tracking    = true
  elastic_ip_count              = 1
  internet_cidrs                = []
  termination_wait_s            = 30
  tags                          = { vipd-trial = var.id }
  members = {
    for name, number in local.members : name => {
      subnet_id           = aws_route_table_association.trial[name].subnet_id
      private_ip          = "10.0.${number}.10"
      start_vipd          = true
      auto_scaling        = name == "az-c"
      associate_public_ip = true
      secret_arn          = aws_ssm_parameter.key[name].arn
    }
  }
}

# The cluster starts with single routing, so the module does not allow what the later change to zonal routing needs.
resource "aws_iam_role_policy" "zones" {
  for_each = local.members
  name     = "zones"
  role     = basename(module.vipd.role_arns[each.key])
  policy = jsonencode({
    Version   = "2012-10-17"
    Statement = [{ Effect = "Allow", Action = "ec2:DescribeSubnets", Resource = "*" }]
  })
}

# Without this, Auto Scaling would replace the host that has stopped at the deadline.
resource "aws_autoscaling_schedule" "deadline" {
  scheduled_action_name  = "deadline"
  autoscaling_group_name = module.vipd.auto_scaling_groups["az-c"]
  start_time             = var.deadline
  min_size               = 0
  max_size               = 0
  desired_capacity       = 0
}

output "facts" {
  value = {
    vpc            = aws_vpc.trial.id
    client         = aws_instance.client.public_ip
    table          = aws_route_table.trial["client"].id
    security_group = aws_security_group.member.id
    group          = module.vipd.auto_scaling_groups["az-c"]
    members = {
      for name, number in local.members : name => {
        address   = "10.0.${number}.10"
        interface = module.vipd.network_interfaces[name]
        acl       = aws_network_acl.member[name].id
      }
    }
  }
}
