//! Builds the cluster's configuration from `group.toml`, the command-line arguments and the VPC.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::words;
use vipd_config::bundle::{BlueprintHost, ClusterBlueprint};
use vipd_config::iam::ArnComponents;
use vipd_config::{Config, toml_value};
use vipd_model::{Name, RoutingMode, Vip};

use super::arguments::{HostArgument, HostIdentifier, InitArguments};
use super::cidr::Cidr;
use super::description::ClusterDescriptionFile;
use super::discovery::{self, DiscoveredVpc};
use super::fault::ClusterDescriptionError;
use super::setup::{ClusterSetup, NewHost, add};
use super::{elastic, zonal};

/// The candidates for the default VIP, one from each private address range. The range that is least common in VPCs
/// comes first.
const PROPOSALS: [&str; 4] = ["192.168.77.10/32", "172.29.77.10/32", "100.77.77.10/32", "10.77.77.10/32"];

pub(super) struct DiscoveredClusterSetup {
    pub setup: ClusterSetup,
    /// `None` if nothing had to be looked up in AWS.
    pub vpc: Option<DiscoveredVpc>,
    pub warnings: Vec<String>,
}

impl ClusterSetup {
    /// Merges `arguments` into this configuration. Queries EC2 if values are missing or have changed since the `last`
    /// run. Errors point into `file`, if there is one.
    pub(super) fn complete(
        mut self,
        last: Option<&Self>,
        arguments: &InitArguments,
        file: Option<&ClusterDescriptionFile>,
    ) -> Result<DiscoveredClusterSetup, CliError> {
        self.take_options(arguments);
        let new = self.take_hosts(arguments)?;
        check_size(self.blueprint.hosts.len() + new.len()).map_err(|fault| locate(fault, file))?;
        self.forget_stale_homes();
        let is_complete =
            new.is_empty() && !self.has_news_for_aws(last, arguments) && self.missing().is_none();
        let mut warnings = Vec::new();
        let vpc = if arguments.offline || is_complete { None } else { Some(self.find_vpc_with(&new, last)?) };
        for NewHost { name, address, is_witness } in new {
            let name = name.map_or_else(|| self.free_name(vpc.as_ref(), address), Ok)?;
            let (entry, only) = Default::default();
            self.blueprint.hosts.push(BlueprintHost { name, address, is_witness, entry, only });
        }
        if let Some(vpc) = &vpc {
            self.take_from(vpc, last)?;
            warnings.extend(self.warnings_about(vpc, last));
            warnings.extend(elastic::check(&self.blueprint, vpc)?);
            warnings.extend(zonal::find_homes(&mut self, vpc));
        }
        self.check().map_err(|fault| locate(fault, file))?;
        warnings.extend(self.settings_of_one_host());
        warnings.extend(elastic::closed_ports(&self));
        warnings.extend(self.new_vips(last).filter(|vip| is_public(vip.ip())).map(|vip| {
            format!(
                "{} is a public address, so the VPC's clients no longer reach its holder on the internet",
                vip.ip()
            )
        }));
        let peer_port = self.blueprint.peer_port();
        if self.ports.contains(&peer_port) {
            warnings.push(format!(
                "{peer_port} is vipd's own peer port, which clients must not reach. Name the ports of HAProxy instead"
            ));
        }
        if self.ports.is_empty() {
            warnings.push(
                "without --port, the script opens no port for the clients. Allow them by CIDR: a security group as the source may not match"
                    .to_owned(),
            );
        }
        Ok(DiscoveredClusterSetup { setup: self, vpc, warnings })
    }

    /// Adds the settings that only a new cluster gets. They are not vipd's defaults, because they need a permission that
    /// the role of an existing cluster may lack.
    pub(super) fn add_defaults_of_new_cluster(&mut self) {
        const KEY: &str = "aws.create_missing";
        if self.has_overlay() && self.blueprint.settings.get(KEY).is_none() {
            self.blueprint.settings.set(KEY, true);
        }
    }

    fn take_options(&mut self, arguments: &InitArguments) {
        add(&mut self.blueprint.vips, &arguments.vips);
        add(&mut self.blueprint.elastic_ips, &arguments.elastic_ips);
        add(&mut self.blueprint.route_tables, &arguments.route_tables);
        add(&mut self.ports, &arguments.ports);
        self.require_backends(&arguments.required_backends);
        add(&mut self.clients, &arguments.clients);
        self.untracked |= arguments.untracked;
        self.accept_sharing |= arguments.accept_sharing;
        add(&mut self.operators, &arguments.operators);
        self.blueprint.has_admin_port = !self.operators.is_empty();
        self.blueprint.service_ports.clone_from(&self.ports);
        self.vpc = arguments.vpc.clone().or(self.vpc.take());
        self.region = arguments.region.clone().or(self.region.take());
        self.profile = arguments.profile.clone().or(self.profile.take());
        if let Some(routing) = arguments.routing {
            self.blueprint.is_zonal = routing == RoutingMode::Zonal;
        }
    }

    /// Adds `names` to `health.required_backends`. Without any, an absent key stays absent, and an empty list stays empty.
    fn require_backends(&mut self, names: &[String]) {
        const KEY: &str = "health.required_backends";
        let listed = self.blueprint.settings.get(KEY).cloned();
        let mut all: Vec<String> =
            listed.and_then(|list| serde_json::from_value(list).ok()).unwrap_or_default();
        add(&mut all, names);
        self.blueprint.settings.set_list(KEY, &all);
    }

    /// Drops the entries of `homes` that no longer apply, for instance because the user deleted a member or a table.
    fn forget_stale_homes(&mut self) {
        let blueprint = &self.blueprint;
        self.homes.retain(|table, home| {
            blueprint.is_zonal
                && blueprint.route_tables.contains(table)
                && blueprint.host(&home.member).is_some()
        });
    }

    /// Returns true if the configuration or `arguments` contain a value that has to be looked up in AWS.
    fn has_news_for_aws(&self, last: Option<&Self>, arguments: &InitArguments) -> bool {
        let Some(Self { blueprint: old, vpc, region, .. }) = last else { return true };
        let blueprint = &self.blueprint;
        let are_all_known = blueprint.hosts.iter().all(|host| has_host_in_same_role(old, host))
            && blueprint.vips.iter().all(|vip| old.vips.contains(vip))
            && blueprint.route_tables.iter().all(|table| old.route_tables.contains(table))
            && blueprint.elastic_ips.iter().all(|ip| old.elastic_ips.contains(ip))
            && (vpc, region) == (&self.vpc, &self.region);
        let needs_zones = blueprint.is_zonal && (!old.is_zonal || arguments.routing.is_some());
        let is_asked_again = !arguments.vips.is_empty()
            || !arguments.route_tables.is_empty()
            || !arguments.elastic_ips.is_empty();
        !are_all_known || needs_zones || is_asked_again
    }

    fn new_vips<'a>(&'a self, last: Option<&'a Self>) -> impl Iterator<Item = &'a Vip> {
        self.blueprint
            .vips
            .iter()
            .filter(move |vip| last.is_none_or(|last| !last.blueprint.vips.contains(vip)))
    }

    /// Returns true unless the cluster uses only Elastic IPs.
    fn has_overlay(&self) -> bool {
        self.blueprint.elastic_ips.is_empty() || !self.blueprint.vips.is_empty() || self.has_tables()
    }

    fn has_tables(&self) -> bool {
        !self.blueprint.route_tables.is_empty()
            || self.blueprint.settings.get("aws.route_table_tag").is_some()
    }

    /// Updates the addresses of existing members from `arguments`. Returns the hosts in `arguments` that are not
    /// members yet.
    fn take_hosts(&mut self, arguments: &InitArguments) -> Result<Vec<NewHost>, CliError> {
        let proxies = arguments.hosts.iter().map(|host| (host, false));
        let mut new = Vec::new();
        for (HostArgument { name, place }, is_witness) in
            proxies.chain(arguments.witnesses.iter().map(|host| (host, true)))
        {
            let address = match place {
                HostIdentifier::Address(address) => *address,
                HostIdentifier::Instance(id) if arguments.offline => {
                    let cause = format!("--offline is set, so the address of {id} cannot be looked up");
                    return Err(CliError::new(
                        CliErrorKind::Usage,
                        cause,
                        "name the host's private IPv4 address",
                    ));
                }
                HostIdentifier::Instance(id) => discovery::address_of(id, &self.cli())?,
            };
            let hosts = &mut self.blueprint.hosts;
            let at = hosts.iter().position(|known| known.address == address);
            let at = at.or_else(|| hosts.iter().position(|known| Some(&known.name) == name.as_ref()));
            let Some(known) = at.and_then(|at| hosts.get_mut(at)) else {
                new.push(NewHost { name: name.clone(), address, is_witness });
                continue;
            };
            if name.as_ref().is_some_and(|name| *name != known.name) || known.is_witness != is_witness {
                let role = if known.is_witness { "witness" } else { "member" };
                let cause =
                    format!("{address} conflicts with the {role} {} at {}", known.name, known.address);
                let next = "to change or remove a member, edit group.toml in the directory";
                return Err(CliError::new(CliErrorKind::Refused, cause, next));
            }
            known.address = address;
        }
        Ok(new)
    }

    /// Generates an unused member name. The first host in eu-west-1a is named `az-a`, and the second `az-a-2`. If the
    /// zone is unknown, the names are `host-1`, `host-2` and so on.
    fn free_name(&self, vpc: Option<&DiscoveredVpc>, address: Ipv4Addr) -> Result<Name, CliError> {
        let letter = vpc.and_then(|vpc| vpc.zones.get(&address)?.chars().last());
        let candidates = (1..=self.blueprint.hosts.len() + 1).map(|number| match (letter, number) {
            (Some(letter), 1) => format!("az-{letter}"),
            (Some(letter), _) => format!("az-{letter}-{number}"),
            (None, _) => format!("host-{number}"),
        });
        let free =
            candidates.filter_map(|name| name.parse().ok()).find(|name| self.blueprint.host(name).is_none());
        free.ok_or_else(|| {
            CliError::new(
                CliErrorKind::Usage,
                format!("{address} has no name"),
                format!("write NAME={address}"),
            )
        })
    }

    fn take_from(&mut self, vpc: &DiscoveredVpc, last: Option<&Self>) -> Result<(), CliError> {
        self.vpc = Some(vpc.id.clone());
        self.region.clone_from(&vpc.region);
        self.account.clone_from(&vpc.account);
        self.host_account = vpc.host_account.clone().filter(|own| Some(own) != vpc.account.as_ref());
        if !self.has_overlay() {
            return Ok(());
        }
        if let Some(table) = self.blueprint.route_tables.iter().find(|table| !vpc.has_table(table)) {
            let cause = format!("the hosts' VPC {} has no route table {table}", vpc.id);
            let mut next = "correct the option, or group.toml".to_owned();
            if !vpc.route_tables.is_empty() {
                next += &format!(". The tables in use are {}", words(&vpc.route_tables));
            }
            return Err(CliError::new(CliErrorKind::Usage, cause, next));
        }
        // Propose tables and a VIP only the first time, so that a list stays empty if the user has emptied it.
        let is_first = last.is_none_or(|last| !last.has_overlay());
        if is_first && !self.has_tables() {
            self.blueprint.route_tables.clone_from(&vpc.route_tables);
        }
        if is_first && self.blueprint.vips.is_empty() {
            let is_free = |vip: &Vip| !vpc.routed.iter().any(|net| net.contains(&vip.ip()));
            self.blueprint.vips.extend(PROPOSALS.iter().filter_map(|vip| vip.parse().ok()).find(is_free));
        }
        if self.clients.is_empty() {
            self.clients =
                vpc.cidrs.iter().filter(|net| self.has_vip_in_family_of(net)).copied().map(Cidr).collect();
        }
        for vip in &self.blueprint.vips {
            if let Some(cidr) = vpc.cidrs.iter().find(|cidr| cidr.contains(&vip.ip())) {
                let cause = format!(
                    "the VIP {} is inside the VPC's {cidr}, where EC2 allows no route for it",
                    vip.ip()
                );
                return Err(CliError::new(
                    CliErrorKind::Usage,
                    cause,
                    "choose an address outside the VPC, or leave --vip out",
                ));
            }
        }
        Ok(())
    }

    fn has_vip_in_family_of(&self, net: &IpNet) -> bool {
        self.blueprint.vips.iter().any(|vip| vip.ip().is_ipv4() == net.addr().is_ipv4())
    }

    fn warnings_about(&self, vpc: &DiscoveredVpc, last: Option<&Self>) -> Vec<String> {
        let is_routed = |vip: &&Vip| vpc.routed.iter().any(|net| net.contains(&vip.ip()));
        let routed = self.new_vips(last).filter(is_routed);
        let mut warnings: Vec<String> = routed
            .map(|vip| format!("{} has a route already. vipd takes that traffic over", vip.ip()))
            .collect();
        let others = vpc
            .routes_to_hosts()
            .map(|(vip, _)| vip)
            .filter(|vip| last.is_none() && !self.blueprint.vips.contains(vip));
        warnings.extend(others.collect::<BTreeSet<_>>().into_iter().map(|vip| {
            format!(
                "{} already points to these hosts. If it is meant to be the VIP, write {vip} into group.toml",
                vip.ip()
            )
        }));
        let zones: BTreeSet<_> = vpc.zones.values().collect();
        let in_zone = |zone: &String| vpc.zones.values().filter(|other| *other == zone).count();
        let crowded = zones.into_iter().filter(|zone| 2 * in_zone(zone) >= self.blueprint.hosts.len());
        warnings.extend(
            crowded.map(|zone| format!("the loss of {zone} would leave the cluster without a majority")),
        );
        warnings
    }

    /// Returns the first required value that is still missing, as its key and its command-line option.
    fn missing(&self) -> Option<(&'static str, &'static str)> {
        let needs = [
            (self.has_overlay() && self.blueprint.vips.is_empty(), ("vip.addresses", "--vip ADDRESS")),
            (self.has_overlay() && !self.has_tables(), ("aws.route_tables", "--route-table ID")),
            (self.clients.is_empty() && !self.ports.is_empty(), ("setup.clients", "--clients CIDR")),
        ];
        needs.into_iter().find_map(|(is_missing, names)| is_missing.then_some(names))
    }

    fn check(&self) -> Result<(), ClusterDescriptionError> {
        if !self.has_overlay() && self.clients.is_empty() && !self.ports.is_empty() {
            return Err(ClusterDescriptionError::new(
                "setup.clients",
                "--clients CIDR is missing, and vipctl opens no port to the internet by default",
                "add --clients 0.0.0.0/0, or name your clients' networks",
            ));
        }
        if let Some((key, option)) = self.missing() {
            let next = match key {
                "setup.clients" => "add one of the two. Your clients are usually in the VPC's CIDR",
                _ => "add one of the two. A cluster with only Elastic IPs has neither VIPs nor route tables",
            };
            return Err(ClusterDescriptionError::new(
                key,
                format!("{key} is empty, and {option} is missing"),
                next,
            ));
        }
        if self.untracked && (self.blueprint.vips.is_empty() || self.ports.is_empty()) {
            return Err(ClusterDescriptionError::new(
                "setup.untracked",
                "setup.untracked opens the ports of a VIP, and the cluster has no VIP or no port",
                "add --vip and --port, or do without untracked",
            ));
        }
        let configs = self.blueprint.hosts.iter().map(|host| self.configuration(host));
        let configs = configs.collect::<Result<Vec<_>, _>>()?;
        if configs.array_windows().any(|[one, next]| differ_in_shared_settings(one, next)) {
            let index =
                self.blueprint.hosts.iter().position(|host| !host.only.is_empty()).unwrap_or_default();
            return Err(ClusterDescriptionError::new(
                &format!("members.{index}.only"),
                "the members would differ in their VIPs, routing, route tables or permissions",
                "move these keys from `only` to [vip] and [aws]",
            ));
        }
        Ok(())
    }

    /// Returns the configuration of `host`. Fails if vipd could not start on that host with this configuration.
    fn configuration(&self, host: &BlueprintHost) -> Result<Config, ClusterDescriptionError> {
        let name = &host.name;
        let config = self
            .blueprint
            .check(name)
            .map_err(|error| ClusterDescriptionError::of_configuration(name, &error))?;
        let listeners = [
            ("peer.listen", Some(config.peer_listen)),
            ("admin.listen", config.admin_listen),
            ("metrics.listen", config.metrics_listen),
        ];
        for (key, address) in listeners {
            if let Some(address) = address.filter(|address| self.belongs_to_another_host(address.ip(), name))
            {
                let why = format!("{name} would listen on {address}, which is another host's address");
                let fault = ClusterDescriptionError::new(key, why, "delete that line, or write 0.0.0.0");
                return Err(ClusterDescriptionError { member: Some(name.clone()), ..fault });
            }
        }
        Ok(config)
    }

    fn belongs_to_another_host(&self, ip: IpAddr, name: &Name) -> bool {
        self.blueprint.hosts.iter().any(|other| other.name != *name && other.address == ip)
    }

    /// Warns of settings that every member gets, although they can be right for only one host.
    fn settings_of_one_host(&self) -> Vec<String> {
        let settings = &self.blueprint.settings;
        let checks = ["health.http", "health.tcp"]
            .into_iter()
            .filter(|key| self.setting_names_a_host(key))
            .map(|key| {
                format!(
                    "{key} has one member's address, so every member would check that host: write 127.0.0.1"
                )
            });
        let of_one_host =
            ["aws.eni", "aws.private_ips"].into_iter().filter(|key| settings.get(key).is_some());
        let interfaces = of_one_host.map(|key| {
            format!("every member would get the same {key}: delete it, or write only.{key} into each member's entry")
        });
        checks.chain(interfaces).collect()
    }

    fn setting_names_a_host(&self, key: &str) -> bool {
        let ClusterBlueprint { hosts, settings, .. } = &self.blueprint;
        let value = settings.get(key).map_or_default(toml_value);
        let mut addresses =
            value.split(|c: char| !c.is_ascii_digit() && c != '.').filter_map(|word| word.parse().ok());
        addresses.any(|address: Ipv4Addr| hosts.iter().any(|host| host.address == address))
    }
}

fn differ_in_shared_settings(one: &Config, other: &Config) -> bool {
    let arn = ArnComponents::default();
    one.vip.addresses != other.vip.addresses
        || one.vip.routing != other.vip.routing
        || one.iam_policies(&arn) != other.iam_policies(&arn)
}

fn has_host_in_same_role(blueprint: &ClusterBlueprint, host: &BlueprintHost) -> bool {
    blueprint.hosts.iter().any(|known| (known.address, known.is_witness) == (host.address, host.is_witness))
}

fn locate(fault: ClusterDescriptionError, file: Option<&ClusterDescriptionFile>) -> CliError {
    match file {
        Some(file) => file.locate(fault),
        None => fault.into_error(),
    }
}

fn check_size(members: usize) -> Result<(), ClusterDescriptionError> {
    let next = match members {
        0 | 1 => {
            "name the private addresses of three hosts, one in each zone. For an existing cluster, name its --dir"
        }
        2 => {
            "add a witness in a third zone: --witness ADDRESS. It only votes, so the smallest instance will do, without \
             HAProxy"
        }
        _ => return Ok(()),
    };
    let why = format!(
        "a cluster needs three members, so that a majority survives the loss of one; this one has {members}"
    );
    Err(ClusterDescriptionError::new("members", why, next))
}

/// Returns true if `ip` is outside the private ranges, and so may be in use on the internet.
fn is_public(ip: IpAddr) -> bool {
    let reserved =
        ["10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "198.18.0.0/15", "fc00::/7"];
    !reserved.iter().filter_map(|net| net.parse::<IpNet>().ok()).any(|net| net.contains(&ip))
}
