variable "cluster" {
  description = "The cluster's name, as in vipd.toml. It has to be the name in the certificates (vipctl certs init --cluster)."
  type        = string
  default     = "edge"
  # IAM allows only these characters in a role's name. None of them means anything to a shell or to systemd.
  validation {
    condition     = can(regex("^[\\w+=,.@-]*$", var.cluster))
    error_message = "cluster has a character that AWS refuses in a name. Use a-z, 0-9 and -, and the same name as in the certificates."
  }
}

locals {
  # The same rule as that of Name in src/model.
  name_pattern     = "^[a-z0-9][a-z0-9-]{0,62}$"
  name_rule        = "Use 1 to 63 of a-z, 0-9 and -, a letter or digit first, and the same name as in the certificates."
  misnamed_members = [for name in keys(var.members) : name if !can(regex(local.name_pattern, name))]
}

# vipd's rule holds only for the names that the module writes to a host. Other names only label resources, which a new name
# would replace. Before Terraform 1.9, the validation of a variable cannot refer to another one.
resource "terraform_data" "names" {
  lifecycle {
    precondition {
      condition     = can(regex(local.name_pattern, var.cluster)) || length(local.booted) == 0 || var.vipd_toml != null
      error_message = "Invalid value for variable cluster: vipd would refuse ${jsonencode(var.cluster)}. ${local.name_rule}"
    }
    precondition {
      condition     = alltrue([for name in local.misnamed_members : var.vipd_toml == null ? length(local.booted) == 0 : !contains(keys(local.booted), name)])
      error_message = "Invalid value for variable members: vipd would refuse ${jsonencode(local.misnamed_members)}. ${local.name_rule}"
    }
  }
}

# Only a warning, because the user may start vipd with another file.
check "names_suit_vipd" {
  assert {
    condition     = can(regex(local.name_pattern, var.cluster)) && length(local.misnamed_members) == 0 ? true : length(local.booted) > 0 || var.vipd_toml != null
    error_message = "vipd would refuse the output vipd_toml for the name of the cluster or of a member. ${local.name_rule} If your hosts have another file, pass it as vipd_toml to end this warning."
  }
}

variable "vpc_id" {
  type = string
}

variable "members" {
  description = "One member a zone. Three survive the loss of one. The private address has to stay: it is in every vipd.toml. witness: it votes, and never owns the VIP. secret_arn: the secret (Secrets Manager) or the parameter (Parameter Store) with the member's certificate and key, one after the other in PEM. start_vipd: the host configures and starts vipd when it boots, which needs secret_arn. auto_scaling: the same, and an Auto Scaling group replaces the host. associate_public_ip: the private address gets a public one, an Elastic IP that vipd never moves, through which the host reaches the APIs of AWS. The VPC must have its internet gateway by then."
  type = map(object({
    subnet_id    = string
    private_ip   = string
    witness      = optional(bool, false)
    auto_scaling = optional(bool, false)
    start_vipd   = optional(bool, false)
    secret_arn   = optional(string)

    associate_public_ip = optional(bool)
  }))
  validation {
    condition     = length(var.members) >= 3
    error_message = "Take three members or more: two survive no loss."
  }
  validation {
    condition     = length([for member in values(var.members) : member if !member.witness]) >= 2
    error_message = "At most all but two members may be witnesses: a witness never owns the VIP."
  }
  validation {
    condition     = alltrue([for member in values(var.members) : can(cidrnetmask("${member.private_ip}/32"))])
    error_message = "Each private_ip must be one IPv4 address, such as \"10.0.1.10\"."
  }
}

variable "vips" {
  description = "The overlay addresses, IPv4 with /32 or IPv6 with /128, outside every CIDR of the VPC. [] for a group with Elastic IPs only."
  type        = list(string)
  default     = ["192.168.77.10/32"]
  validation {
    condition     = alltrue([for vip in var.vips : can(cidrhost(vip, 0)) && endswith(vip, strcontains(vip, ":") ? "/128" : "/32")])
    error_message = "A VIP is one address: IPv4 with /32, IPv6 with /128."
  }
}

variable "route_table_ids" {
  description = "Every route table whose subnets' clients use the VIP, the most important first. None: those of route_table_tag alone, whose routes are made by their owner, or by vipd with create_missing."
  type        = list(string)
  default     = []
}

variable "route_tables" {
  description = "As route_table_ids, by names of your choice: { clients = aws_route_table.clients.id }. For tables that are made in the same apply, whose ids Terraform does not know yet. Before you change a name, or move a table between the two lists, run terraform state mv for its aws_route.vip: otherwise Terraform deletes the VIP's route."
  type        = map(string)
  default     = {}
}

variable "route_table_tag" {
  description = "As aws.route_table_tag, split at its first =: the role may change the tables that carry it as well. Their routes and tags are whoever owns the tables'."
  type = object({
    key   = string
    value = string
  })
  default = null
}

variable "routing" {
  description = "As vip.routing. \"single\": one member serves all clients. \"zonal\": each route table leads to the member in its zone, and the Elastic IPs are spread over the members."
  type        = string
  default     = "single"
  nullable    = false
  validation {
    condition     = contains(["single", "zonal"], var.routing)
    error_message = "Set routing to \"single\" or \"zonal\"."
  }
}

variable "table_zones" {
  description = "As aws.table_zones: overrides the zone that vipd derives from a table's subnets. A key is a name of route_tables, an id of route_table_ids, or the id of a table with route_table_tag. A value is a zone's name, or \"none\"."
  type        = map(string)
  default     = {}
  nullable    = false
  validation {
    condition     = alltrue([for zone in values(var.table_zones) : can(regex("^(none|[a-z][a-z0-9-]*-[0-9]+[a-z])$", zone))])
    error_message = "Each value of table_zones must be a zone's name, such as \"eu-west-1a\", or \"none\"."
  }
}

variable "elastic_ip_count" {
  description = "How many Elastic IPs the module allocates for vip.elastic_ips. The members' subnets need a default route to an internet gateway. A lower number releases the last addresses for good, and terraform destroy releases all: use elastic_ip_allocation_ids for addresses that must outlive the group."
  type        = number
  default     = 0
  nullable    = false
  validation {
    condition     = contains(range(17), var.elastic_ip_count)
    error_message = "Set elastic_ip_count to a whole number from 0 to 16."
  }
}

variable "elastic_ip_quota" {
  description = "The account's quota of Elastic IPs in the region. The plan warns if the group alone needs more."
  type        = number
  default     = 5
  nullable    = false
}

variable "elastic_ip_allocation_ids" {
  description = "Your own Elastic IPs for vip.elastic_ips, beside those of elastic_ip_count or alone. vipd associates them, so give them no aws_eip_association, and their aws_eip no instance or network_interface."
  type        = list(string)
  default     = []
  nullable    = false
  validation {
    condition     = alltrue([for id in var.elastic_ip_allocation_ids : can(regex("^eipalloc-[0-9a-f]+$", id))])
    error_message = "elastic_ip_allocation_ids takes allocation ids, such as \"eipalloc-0a1b2c3d\", not addresses. aws ec2 describe-addresses shows them."
  }
  validation {
    condition     = length(distinct(var.elastic_ip_allocation_ids)) == length(var.elastic_ip_allocation_ids)
    error_message = "elastic_ip_allocation_ids names an Elastic IP twice. List each one once."
  }
}

variable "internet_cidrs" {
  description = "Where clients of the Elastic IPs come from: [\"0.0.0.0/0\"] for everybody. A security group cannot tell a host's addresses apart, so these clients also reach internet_ports on a member's own public address."
  type        = list(string)
  default     = null
  validation {
    condition     = alltrue([for cidr in coalesce(var.internet_cidrs, []) : can(cidrnetmask(cidr))])
    error_message = "internet_cidrs takes IPv4 CIDRs, such as \"0.0.0.0/0\", because an Elastic IP is an IPv4 address."
  }
}

variable "internet_ports" {
  description = "The ports that are open to internet_cidrs. Default: service_ports."
  type        = list(number)
  default     = null
}

variable "client_cidrs" {
  description = "Where clients come from. CIDRs: a reference to a security group may not match traffic to an overlay address."
  type        = list(string)
  validation {
    condition     = alltrue([for cidr in var.client_cidrs : can(cidrhost(cidr, 0))])
    error_message = "client_cidrs takes CIDRs, such as \"10.0.0.0/16\", each in a string of its own."
  }
}

variable "untracked" {
  description = "true ends the security group's connection tracking: service_ports are also opened to 0.0.0.0/0, or ::/0 for an IPv6 VIP. First add the output haproxy_filter to the frontends that serve those ports. Terraform refuses this while an interface in the security group has or would get a public address, but does not notice an internet-facing load balancer."
  type        = bool
  default     = false
  nullable    = false
}

variable "accept_connection_tracking" {
  description = "true ends the warning that the security group tracks the clients' connections. Set it once vipctl drill has shown that open connections survive a move, or if one of additional_security_group_ids opens service_ports to everywhere."
  type        = bool
  default     = false
  nullable    = false
}

variable "service_ports" {
  description = "The ports on which HAProxy serves clients. The members probe them on each other (health.service_ports)."
  type        = list(number)
  default     = [80, 443]
}

variable "required_backends" {
  description = "The backends in haproxy.cfg whose failure on one member moves its clients (health.required_backends). An empty list says that none is worth a move."
  type        = list(string)
  default     = null
  validation {
    condition     = var.required_backends == null ? true : length(var.required_backends) <= 64 && alltrue([for name in var.required_backends : can(regex("^[A-Za-z0-9_.:-]{1,100}$", name))])
    error_message = "Set required_backends to at most 64 names from haproxy.cfg, each in a string of its own."
  }
}

variable "operator_cidrs" {
  description = "Where vipctl asks from over the network (admin.listen in vipd.toml). None: the port stays closed."
  type        = list(string)
  default     = []
}

variable "monitoring_cidrs" {
  description = "Where Prometheus scrapes from. None: the port stays closed."
  type        = list(string)
  default     = []
}

variable "additional_security_group_ids" {
  description = "Beside the module's own, on each member's interface: for SSH, or an agent."
  type        = list(string)
  default     = []
  validation {
    condition     = alltrue([for id in var.additional_security_group_ids : can(regex("^sg-\\w+$", id))])
    error_message = "additional_security_group_ids takes ids, such as \"sg-0a1b2c3d\", each in a string of its own."
  }
}

variable "ami_id" {
  description = "Debian 12 or newer, amd64 or arm64, with a vipd of that architecture. With start_vipd or auto_scaling, the image has no data directory of vipd, and either it or setup_script provides HAProxy with its configuration, vipd and the AWS CLI."
  type        = string
}

variable "setup_script" {
  description = "With start_vipd or auto_scaling: a script that runs as root before vipd is configured, for instance to install the packages on a stock image. If it fails, vipd is not started. It becomes part of the user data, so put no secret into it."
  type        = string
  default     = ""
  nullable    = false
}

variable "instance_type" {
  description = "Of the image's architecture: c7g.large, for instance, for arm64."
  type        = string
  default     = "c7i.large"
}

variable "root_device_name" {
  description = "With auto_scaling: the image's root device, such as /dev/xvda, which the module encrypts. Default: the module reads it from the image. Set it if EC2 no longer lists ami_id."
  type        = string
  default     = null
}

variable "key_name" {
  type    = string
  default = null
}

variable "user_data" {
  description = "For hosts without start_vipd and auto_scaling."
  type        = string
  default     = null
}

variable "assume_role_arn" {
  description = "As aws.assume_role_arn: the role by which another account lets vipd change its route tables. The instances may then assume it, and the routes are made over there. Write the ARN as text: Terraform has to know it before the apply."
  type        = string
  default     = null
}

variable "tags" {
  description = "On everything that can have tags."
  type        = map(string)
  default     = {}
}

variable "create_missing" {
  description = "As aws.create_missing: vipd creates a deleted route again, and the role allows ec2:CreateRoute. Default: true, but false with route_table_tag or assume_role_arn, and for a cluster that the module of 0.9 or older has created. With a vipd_toml of your own, set the key there too."
  type        = bool
  default     = null
}

variable "ca_pem" {
  description = "With start_vipd or auto_scaling: the CA's certificate (ca.pem, never ca.key)."
  type        = string
  default     = null
}

variable "crl_pem" {
  description = "With start_vipd or auto_scaling: the list of revoked certificates (crl.pem), if there is one. With a vipd_toml of your own, set tls.crl = \"/etc/vipd/crl.pem\" there."
  type        = string
  default     = null
}

variable "vipd_toml" {
  description = "With start_vipd or auto_scaling: vipd.toml without the line member = ..., the same for all. Default: the output vipd_toml."
  type        = string
  default     = null
}

variable "termination_wait_s" {
  description = "With auto_scaling: how long a host that is being terminated may wait for its open connections. The replacement of a dead host is delayed by as much, plus a minute."
  type        = number
  default     = 300
  validation {
    condition     = var.termination_wait_s >= 30 && var.termination_wait_s <= 3600 && floor(var.termination_wait_s) == var.termination_wait_s
    error_message = "Set termination_wait_s to a whole number from 30 to 3600: vipctl waits for an hour at most."
  }
}
