# A VPC in moto with the module in it. ./cluster/scripts/terraform.sh applies it.

variable "members" {
  type    = number
  default = 3
}

# The last number in the address of the member "bare".
variable "bare_host" {
  type    = number
  default = 10
}

variable "client_cidr" {
  type    = string
  default = "10.0.0.0/16"
}

variable "untracked" {
  type    = bool
  default = false
}

provider "aws" {
  region                      = "eu-west-1"
  access_key                  = "test"
  secret_key                  = "test"
  skip_credentials_validation = true
  skip_metadata_api_check     = true
}

resource "aws_vpc" "all" {
  cidr_block = "10.0.0.0/16"
}

resource "aws_subnet" "member" {
  count             = 4
  vpc_id            = aws_vpc.all.id
  cidr_block        = "10.0.${count.index + 1}.0/24"
  availability_zone = "eu-west-1${["a", "b", "c", "a"][count.index]}"
}

resource "aws_route_table" "clients" {
  vpc_id = aws_vpc.all.id
}

# Its ARN is not known before the apply.
resource "aws_secretsmanager_secret" "member" {
  name                    = "vipd/member"
  recovery_window_in_days = 0
}

locals {
  # One member of each kind, and a fourth that is added later.
  kinds = [
    { name = "booted", auto_scaling = false, start_vipd = true },
    { name = "replaced", auto_scaling = true, start_vipd = false },
    { name = "bare", auto_scaling = false, start_vipd = false },
    { name = "added", auto_scaling = false, start_vipd = true },
  ]
}

# A group with one VIP and one owner.
module "vipd" {
  source         = "../../cluster/terraform"
  vpc_id         = aws_vpc.all.id
  client_cidrs   = [var.client_cidr]
  untracked      = var.untracked
  operator_cidrs = ["10.0.9.0/24"]
  ami_id         = "ami-03cf127a"
  ca_pem         = "the CA"
  setup_script   = "echo 'set up'"
  route_tables   = { clients = aws_route_table.clients.id }
  tags           = { team = "edge" }
  members = {
    for index, kind in slice(local.kinds, 0, var.members) : kind.name => {
      subnet_id    = aws_subnet.member[index].id
      private_ip   = "10.0.${index + 1}.${kind.name == "bare" ? var.bare_host : 10}"
      auto_scaling = kind.auto_scaling
      start_vipd   = kind.start_vipd
      secret_arn   = aws_secretsmanager_secret.member.arn
    }
  }
}
