# One module for each case of main.py, which only plans them. main.py adds page.tf, with the manual's setup_script.

variable "cases" {
  type = any
}

variable "vipd_package_url" {
  type = string
}

provider "aws" {
  skip_credentials_validation = true
  skip_metadata_api_check     = true
}

data "aws_subnet" "default" {
  availability_zone = "eu-west-1a"
  default_for_az    = true
}

# A plan does not know this value, as if the same apply created the secret.
resource "terraform_data" "secret" {
  input = "arn:aws:ssm:eu-west-1:123456789012:parameter/vipd"
}

module "case" {
  source                        = "../../../cluster/terraform"
  for_each                      = var.cases
  vpc_id                        = data.aws_subnet.default.vpc_id
  ami_id                        = "ami-03cf127a"
  route_table_ids               = ["rtb-0a"]
  user_data                     = try(each.value.user_data, "")
  accept_connection_tracking    = true
  cluster                       = try(each.value.cluster, "edge")
  vips                          = try(each.value.vips, ["192.168.77.10/32"])
  client_cidrs                  = try(each.value.client_cidrs, [])
  service_ports                 = try(each.value.service_ports, [80])
  additional_security_group_ids = try(each.value.additional_security_group_ids, [])
  route_table_tag               = try(each.value.route_table_tag, null)
  assume_role_arn               = try(each.value.assume_role_arn, null)
  create_missing                = try(each.value.create_missing, null)
  vipd_toml                     = try(each.value.vipd_toml, null)
  ca_pem                        = sensitive(try(each.value.ca_pem, "the CA"))
  crl_pem                       = try(each.value.crl_pem, null)
  setup_script                  = each.key == "manual" ? local.setup_script : try(each.value.setup_script, null)
  members = {
    for index, name in try(each.value.names, ["a", "b", "c"]) : name => {
      subnet_id    = data.aws_subnet.default.id
      private_ip   = try(each.value.private_ips[index], "10.0.${index + 1}.10")
      auto_scaling = index == 0 && try(each.value.auto_scaling, true)
      secret_arn   = try(each.value.is_secret_new, false) ? terraform_data.secret.output : try(each.value.secret_arn, terraform_data.secret.input)
    }
  }
}

output "cases" {
  value = { for name, case in module.case : name => { vipd_toml = case.vipd_toml, haproxy_filter = case.haproxy_filter } }
}
