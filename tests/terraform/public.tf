# Groups with zonal routing and Elastic IPs. They share the subnets of main.tf.

variable "elastic_ip_count" {
  type    = number
  default = 1
}

variable "elastic_ip_quota" {
  type    = number
  default = null
}

resource "aws_internet_gateway" "all" {
  vpc_id = aws_vpc.all.id
}

resource "aws_route_table" "zonal" {
  count  = 2
  vpc_id = aws_vpc.all.id
}

# Its id is not known before the apply.
resource "aws_eip" "given" {
  domain = "vpc"
}

# A VIP and two Elastic IPs, on one member of each kind.
module "zonal" {
  source                    = "../../cluster/terraform"
  cluster                   = "zonal"
  vpc_id                    = aws_internet_gateway.all.vpc_id
  ami_id                    = "ami-03cf127a"
  root_device_name          = "/dev/xvda"
  create_missing            = false
  ca_pem                    = "the CA"
  user_data                 = ""
  vips                      = ["192.168.77.20/32"]
  routing                   = "zonal"
  route_tables              = { a = aws_route_table.zonal[0].id, shared = aws_route_table.zonal[1].id }
  table_zones               = { a = "eu-west-1a", shared = "none" }
  elastic_ip_count          = 1
  elastic_ip_quota          = var.elastic_ip_quota
  elastic_ip_allocation_ids = [aws_eip.given.allocation_id]
  client_cidrs              = ["10.0.0.0/16"]
  internet_cidrs            = ["0.0.0.0/0", "10.0.0.0/16"]
  required_backends         = ["shop", "api"]
  internet_ports            = [443]
  tags                      = { team = "zonal" }

  accept_connection_tracking = true

  members = {
    for index, kind in slice(local.kinds, 0, 3) : kind.name => {
      subnet_id           = aws_subnet.member[index].id
      private_ip          = "10.0.${index + 1}.20"
      auto_scaling        = kind.auto_scaling
      start_vipd          = kind.start_vipd
      secret_arn          = aws_secretsmanager_secret.member.arn
      associate_public_ip = kind.name != "bare"
    }
  }
}

resource "aws_security_group" "additional" {
  vpc_id = aws_vpc.all.id
}

# Elastic IPs only, on two hosts and a witness.
module "public" {
  source           = "../../cluster/terraform"
  cluster          = "public"
  vpc_id           = aws_internet_gateway.all.vpc_id
  ami_id           = "ami-03cf127a"
  ca_pem           = "the CA"
  user_data        = ""
  vips             = []
  routing          = "zonal"
  elastic_ip_count = var.elastic_ip_count
  client_cidrs     = ["::/0"]
  internet_cidrs   = ["0.0.0.0/0"]
  tags             = { team = "public" }

  required_backends             = []
  additional_security_group_ids = [aws_security_group.additional.id]

  members = {
    for index, name in ["bare", "replaced", "witness"] : name => {
      subnet_id           = aws_subnet.member[index].id
      private_ip          = "10.0.${index + 1}.30"
      auto_scaling        = name == "replaced"
      witness             = name == "witness"
      secret_arn          = aws_secretsmanager_secret.member.arn
      associate_public_ip = false
    }
  }
}

output "groups" {
  value = { edge = module.vipd, zonal = module.zonal, public = module.public }
}

output "zonal_tables" {
  value = aws_route_table.zonal[*].id
}
