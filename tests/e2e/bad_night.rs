//! In each total outage, `status` says at once that clients are affected, and its first advice ends the outage.

use std::time::{Duration, Instant};

use crate::lab::{BOUND, Lab, MEMBERS, PATIENT_CHECK, VIP, holds, text, until};
use crate::rescue::{as_operator, follow_the_page};
use crate::status::others;

const LONGER_THAN_A_TURN: Duration = Duration::from_secs(7);

impl Lab {
    fn vip_answers(&self) -> Result<(u16, String), String> {
        self.get("client", &format!("{VIP}:8080"), "/")
    }

    /// Waits until `member` reports the outage, with a first advice that contains `advice`. Returns the first problem.
    fn advises(&self, member: &str, advice: &str) -> String {
        let problem = until(&format!("{member} advises: {advice}"), BOUND * 4, || {
            let screen = text(&self.run(&["vipctl", member, "--", "status"]).stdout);
            let [headline, problem, next] = screen.lines().take(3).collect::<Vec<_>>()[..] else {
                return Err(screen);
            };
            let says_outage = headline.contains("not-served")
                && ["nobody serves the VIP", "clients are probably not served"]
                    .iter()
                    .any(|words| problem.contains(words));
            let first_step = next.strip_prefix("    next: ").and_then(|steps| steps.split("; ").next());
            let is_advised = first_step.is_some_and(|step| step.contains(advice));
            holds(says_outage && is_advised, || screen.clone()).map(|()| problem.to_owned())
        });
        assert!(self.vip_answers().is_err(), "this is no outage: {problem}");
        until("doctor begins with the outage", BOUND * 2, || {
            let (code, page) = self.vipctl_json(member, &["doctor"]);
            let first = &page["findings"][0];
            let is_outage = first["level"] == "fail" && first["why"].to_string().contains("get no answer");
            holds(code == 1 && is_outage, || format!("{code}: {first}"))
        });
        problem
    }

    /// Checks that the outage is over. Then ends all faults, and returns the owner of the steady group.
    fn recovers(&self) -> String {
        until("the advice has ended the outage", BOUND, || self.vip_answers());
        self.ok(&["heal", "all"]);
        until("the group is steady", BOUND * 4, || {
            let status = self.status("az-a")?;
            let is_calm = status.state == "steady" && status.members.iter().all(|m| !m.quarantined);
            status.owner.clone().filter(|_| is_calm).ok_or_else(|| format!("{:?}", status.problems))
        })
    }
}

fn haproxy_is_down_everywhere(lab: &Lab, owner: &str) -> String {
    for member in others(owner).into_iter().chain([owner]) {
        lab.ok(&["kill", member, "--only", "haproxy"]);
        lab.says(owner, "it is unhealthy", |status| status.has("unhealthy", member));
    }
    let problem = lab.advises(owner, "systemctl start haproxy there");
    assert!(problem.contains(&format!("{owner}, which is unhealthy: HAProxy is not running")), "{problem}");
    lab.ok(&["start", owner, "--only", "haproxy"]);
    until("the advice has ended the outage", BOUND, || lab.vip_answers());
    others(owner).into_iter().for_each(|member| drop(lab.ok(&["start", member, "--only", "haproxy"])));
    lab.recovers()
}

fn a_firewall_closes_the_port_everywhere(lab: &Lab, owner: &str) -> String {
    lab.all_probes_answer();
    MEMBERS.into_iter().for_each(|member| lab.drop_arriving(member, "tcp dport 8080"));
    lab.advises(owner, "firewall");
    MEMBERS.into_iter().for_each(|member| drop(lab.inside(member, &["nft", "delete table inet host"])));
    lab.recovers()
}

fn two_zones_are_lost(lab: &Lab, owner: &str) -> String {
    let [lost, survivor] = others(owner)[..] else { panic!("three members") };
    [lost, owner].into_iter().for_each(|member| drop(lab.ok(&["cut", member])));
    lab.advises(survivor, &format!("run vipctl rescue on {survivor}"));
    lab.gauge_is(survivor, "vipd_outage_suspected", Some("1"));
    follow_the_page(lab, survivor);
    lab.recovers()
}

fn a_zone_and_its_nat_gateway_are_lost(lab: &Lab, owner: &str) -> String {
    others(owner).into_iter().for_each(|member| drop(lab.ok(&["cut", member, "--from", "ec2"])));
    lab.ok(&["cut", owner]);
    let asked = others(owner)[0];
    let epoch = lab.says(asked, "a new owner", |s| s.owner.as_deref().is_some_and(|new| new != owner)).epoch;
    // An operator is slower than the group: the script names an owner that has lost its turn by the time it runs.
    let script = until("rescue prints a script", BOUND, || {
        let output = lab.run(&["vipctl", asked, "--", "rescue"]);
        holds(output.status.success(), || text(&output.stderr)).map(|()| text(&output.stdout))
    });
    until("another member has had its turn", BOUND * 2, || {
        let status = lab.status(asked)?;
        holds(status.epoch > epoch, || format!("{:?}", status.problems))
    });
    lab.advises(asked, "run vipctl rescue on any member");
    as_operator(lab, asked, &script);
    until("the advice has ended the outage", BOUND, || lab.vip_answers());
    let since = Instant::now();
    while since.elapsed() < LONGER_THAN_A_TURN {
        assert_eq!(lab.vip_answers().err(), None, "the rescue lasts");
        std::thread::sleep(Duration::from_millis(200));
    }
    lab.recovers()
}

fn the_role_is_denied_and_the_owner_is_lost(lab: &Lab, owner: &str) {
    others(owner)
        .into_iter()
        .for_each(|member| drop(lab.ok(&["ec2", "deny", "ReplaceRoute", "--member", member])));
    lab.ok(&["cut", owner]);
    let asked = others(owner)[0];
    lab.advises(asked, "run vipctl rescue on any member");
    follow_the_page(lab, asked);
    until("the advice has ended the outage", BOUND * 2, || lab.vip_answers());
}

#[test]
fn the_first_advice_ends_each_total_outage() {
    let lab = Lab::up_with("badnight", &PATIENT_CHECK);
    let owner = haproxy_is_down_everywhere(&lab, &lab.steady());
    let owner = a_firewall_closes_the_port_everywhere(&lab, &owner);
    let owner = two_zones_are_lost(&lab, &owner);
    let owner = a_zone_and_its_nat_gateway_are_lost(&lab, &owner);
    the_role_is_denied_and_the_owner_is_lost(&lab, &owner);
}
