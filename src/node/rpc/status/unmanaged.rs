//! Reports unmanaged route tables in the VPC that contain a route for a VIP.

use std::collections::BTreeSet;

use super::StatusInputs;
use super::members::ObservedMember;
use super::targets::seems_to_answer;
use vipd_api::problem::{ProblemKind, first_few};
use vipd_api::proto::Problem;
use vipd_config::Config;
use vipd_model::route::UnmanagedRoute;

/// The maximum number of tables that a message lists by id. For the rest, it shows only a count.
const NAMED_MAX: usize = 8;

impl StatusInputs<'_> {
    /// Reports the unmanaged tables that point to a lost member. vipd does not know whether their subnets have clients.
    pub(super) fn unmanaged_outage(&self, members: &[ObservedMember<'_>]) -> Option<Problem> {
        let all = self.unmanaged_routes.borrow();
        if all.is_empty() || !self.has_quorum() {
            return None;
        }
        let states = self.engine.members();
        let mut lost = members.iter().filter(|m| !self.is_reporting(&m.name) && !seems_to_answer(&states, m));
        lost.find_map(|m| {
            let eni = self.eni_of(states.named(&m.name)?.name())?;
            let routes: Vec<_> = all.iter().filter(|route| route.target == eni).collect();
            let table = &routes.first()?.table;
            let summary = format!(
                "clients are probably not served: the unmanaged table {table} points to {}, which is silent",
                m.name
            );
            let problem = Problem::new(ProblemKind::MaybeNotServed, summary).of_members([&m.name]);
            Some(problem.of_resources([table]).with_remedy(how_to_manage(&routes, self.config)))
        })
    }
}

/// Returns up to two problems for `status`. The first lists the tables whose subnets cannot reach the VIP now. The
/// second lists the tables whose subnets will lose the VIP at the next move. `owner` and `members` are ENI ids.
pub(super) fn problems(
    routes: &[UnmanagedRoute],
    owner: Option<&str>,
    members: &[&str],
    config: &Config,
) -> Vec<Problem> {
    let (right, wrong): (Vec<_>, Vec<_>) = routes
        .iter()
        .filter(|route| route.concerns(members))
        .partition(|route| Some(route.target.as_str()) == owner);
    let now = "clients there do not reach the owner";
    let next = "clients there lose the VIP when it moves";
    [(wrong, now), (right, next)]
        .into_iter()
        .filter(|(routes, _)| !routes.is_empty())
        .map(|(routes, then)| {
            let summary = format!(
                "vipd does not manage {}, which has a route for the VIP: {then}",
                describe_routes(&routes)
            );
            let ids: BTreeSet<_> = routes.iter().take(NAMED_MAX).map(|route| &route.table).collect();
            let problem = Problem {
                remarks: remarks(&routes, members, config),
                ..Problem::new(ProblemKind::UnmanagedTable, summary)
            };
            problem.of_resources(ids).with_remedy(how_to_manage(&routes, config))
        })
        .collect()
}

/// Formats `routes` as a list with entries like `rtb-0a (192.168.77.10/32 to eni-0a)`.
fn describe_routes(routes: &[&UnmanagedRoute]) -> String {
    first_few(routes.iter().map(|r| format!("{} ({} to {})", r.table, r.destination, r.target)), NAMED_MAX)
}

/// Says how to make vipd manage the tables, and when not to, in one line.
pub fn remedy(routes: &[&UnmanagedRoute], members: &[&str], config: &Config) -> String {
    [vec![how_to_manage(routes, config)], remarks(routes, members, config)].concat().join("; ")
}

/// Names the cases in which vipd should not manage the tables.
fn remarks(routes: &[&UnmanagedRoute], members: &[&str], config: &Config) -> Vec<String> {
    let is_foreign = |target: &&str| target.starts_with("eni-") && !members.contains(target);
    let targets = routes.iter().take(NAMED_MAX).map(|route| route.target.as_str());
    let foreign: BTreeSet<&str> = targets.filter(is_foreign).collect();
    let unused = "or delete the route if no client in that table's subnets uses the VIP";
    let firewall = format!(
        "unless {} is a firewall on the path to the VIP: then leave the table as it is",
        foreign.iter().copied().collect::<Vec<_>>().join(" or ")
    );
    let unused = config.aws.route_table_tag.is_none().then(|| unused.to_owned());
    unused.into_iter().chain((!foreign.is_empty()).then_some(firewall)).collect()
}

fn how_to_manage(routes: &[&UnmanagedRoute], config: &Config) -> String {
    let mut ids: Vec<_> = routes.iter().take(NAMED_MAX).map(|r| r.table.as_str()).collect();
    ids.dedup();
    match &config.aws.route_table_tag {
        Some((key, value)) => {
            format!("aws ec2 create-tags --resources {} --tags 'Key={key},Value={value}'", ids.join(" "))
        }
        None => {
            let how = if config.is_set_up_by_init {
                "in group.toml, then run vipctl init and apply.sh"
            } else {
                "on every member and to the role (vipctl iam-policy), then systemctl reload vipd"
            };
            format!("add {} to aws.route_tables {how}", ids.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_model::Vip;

    fn problems(
        routes: &[UnmanagedRoute],
        owner: Option<&str>,
        members: &[&str],
        config: &Config,
    ) -> Vec<String> {
        super::problems(routes, owner, members, config).iter().map(Problem::line).collect()
    }

    fn route(table: &str, target: &str) -> UnmanagedRoute {
        let vip: Vip = "192.168.77.10/32".parse().unwrap();
        UnmanagedRoute {
            destination: vip.to_string(),
            table: table.parse().unwrap(),
            vip,
            target: target.into(),
        }
    }

    #[test]
    fn a_misrouting_table_comes_first() {
        let config = Config::parse(super::super::tests::FILE.as_bytes(), "test", None).unwrap();
        let routes = [route("rtb-0b", "eni-0b"), route("rtb-0c", "eni-0a")];
        let members = ["eni-0a", "eni-0b"];
        let said = problems(&routes, Some("eni-0b"), &members, &config);
        assert_eq!(said.len(), 2);
        assert!(said[0].contains("rtb-0c (192.168.77.10/32 to eni-0a)"), "{said:?}");
        assert!(said[0].contains("do not reach the owner") && said[0].contains("add rtb-0c to"), "{said:?}");
        assert!(said[1].contains("rtb-0b") && said[1].contains("when it moves"), "{said:?}");
        assert_eq!(problems(&[], Some("eni-0b"), &members, &config), Vec::<String>::new());

        let mut config = Config { is_set_up_by_init: true, ..config };
        let said = problems(&routes, Some("eni-0b"), &members, &config);
        assert!(said[0].contains("in group.toml") && !said[0].contains("every member"), "{said:?}");

        config.aws.route_table_tag = Some(("vipd:cluster".into(), "edge".into()));
        let said = problems(&routes, None, &members, &config);
        let command = "aws ec2 create-tags --resources rtb-0b rtb-0c --tags 'Key=vipd:cluster,Value=edge'";
        assert!(said.len() == 1 && said[0].ends_with(command), "{said:?}");
    }

    #[test]
    fn only_wider_routes_to_members_count() {
        let config = Config::parse(super::super::tests::FILE.as_bytes(), "test", None).unwrap();
        let said = |target: &str| {
            let wide = UnmanagedRoute { destination: "192.168.0.0/16".into(), ..route("rtb-0c", target) };
            problems(&[wide], Some("eni-0b"), &["eni-0a", "eni-0b"], &config)
        };
        assert!(said("eni-0a")[0].contains("rtb-0c (192.168.0.0/16 to eni-0a)"), "{:?}", said("eni-0a"));
        assert_eq!(said("eni-0f"), Vec::<String>::new(), "a NAT instance");
    }

    /// If vipd managed this table, the clients would bypass the firewall.
    #[test]
    fn a_firewall_route_may_be_correct() {
        let config = Config::parse(super::super::tests::FILE.as_bytes(), "test", None).unwrap();
        let said = |target: &str| {
            problems(&[route("rtb-0c", target)], Some("eni-0b"), &["eni-0a", "eni-0b"], &config).remove(0)
        };
        let unless = "; unless eni-0f is a firewall on the path to the VIP: then leave the table as it is";
        assert!(said("eni-0f").ends_with(unless), "{}", said("eni-0f"));
        assert!(!said("eni-0a").contains("firewall") && !said("vgw-0a").contains("firewall"));
    }

    #[test]
    fn many_tables_are_counted() {
        let config = Config::parse(super::super::tests::FILE.as_bytes(), "test", None).unwrap();
        let routes: Vec<_> = (0..200).map(|i| route(&format!("rtb-{i:017x}"), "eni-0a")).collect();
        let said = problems(&routes, None, &[], &config);
        assert!(said.len() == 1 && said[0].contains("and 192 more") && said[0].len() < 1024, "{said:?}");
    }
}
