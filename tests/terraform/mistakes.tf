# Combinations of arguments that the module refuses. check.py lists the messages.

variable "mistakes" {
  type    = bool
  default = false
}

locals {
  mistakes = {
    zones_without_zonal     = { route_table_ids = ["rtb-0a"], table_zones = { rtb-0a = "none" } }
    unknown_table           = { route_table_ids = ["rtb-0a"], table_zones = { rtb-0b = "none" }, routing = "zonal" }
    too_many                = { vips = [], elastic_ip_count = 16, given = true, instance_type = "c7i.4xlarge" }
    small_instance          = { vips = [], elastic_ip_count = 10 }
    table_without_vip       = { vips = [], elastic_ip_count = 1, route_table_ids = ["rtb-0a"] }
    vip_without_table       = { elastic_ip_count = 1 }
    clients_without_address = { internet_cidrs = ["0.0.0.0/0"] }
    ports_without_clients   = { internet_ports = [443] }
    untracked_elastic_ip    = { untracked = true, elastic_ip_count = 1, route_table_ids = ["rtb-0a"] }
    untracked_public_subnet = { untracked = true, subnet = aws_subnet.public.id }
  }
}

resource "aws_subnet" "public" {
  vpc_id                  = aws_vpc.all.id
  cidr_block              = "10.0.8.0/24"
  map_public_ip_on_launch = true
}

module "mistake" {
  source                    = "../../cluster/terraform"
  for_each                  = { for name, arguments in local.mistakes : name => arguments if var.mistakes }
  vpc_id                    = aws_vpc.all.id
  ami_id                    = "ami-03cf127a"
  user_data                 = ""
  client_cidrs              = []
  instance_type             = try(each.value.instance_type, "c7i.large")
  vips                      = try(each.value.vips, ["192.168.77.40/32"])
  route_table_ids           = try(each.value.route_table_ids, [])
  routing                   = try(each.value.routing, null)
  table_zones               = try(each.value.table_zones, null)
  elastic_ip_count          = try(each.value.elastic_ip_count, null)
  elastic_ip_allocation_ids = can(each.value.given) ? [aws_eip.given.allocation_id] : []
  internet_cidrs            = try(each.value.internet_cidrs, null)
  internet_ports            = try(each.value.internet_ports, null)
  untracked                 = try(each.value.untracked, null)
  service_ports             = [80]
  members = {
    for index, name in ["a", "b", "c"] : name => {
      subnet_id  = name == "c" && can(each.value.subnet) ? each.value.subnet : aws_subnet.member[index].id
      private_ip = "10.0.${index + 1}.40"
    }
  }
}
