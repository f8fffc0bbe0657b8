//! Faults in which a move could make things worse. Most groups have an overlay address and three Elastic IPs. `harm.rs`
//! judges each story.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use vipd_datapath::relay_datapath::NEW_TARGET_LIFETIME;
use vipd_engine::decide::StopScope;
use vipd_engine::decide::timing::SILENCE_GRACE;
use vipd_model::{Health, RouteKey, RoutingMode};
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::checks::harm::NO_HARM;
use crate::checks::judge::{SERVED, SERVED_WITHIN};
use crate::env_number;
use crate::simulator::chaos::{self, Act, SHORT_PAUSE_MAX, none};
use crate::simulator::conditions::Conditions;
use crate::simulator::disk::Unsaved;
use crate::simulator::ec2::{ROUTE_LAG, Reach, ReadTrouble, SwapTrouble};
use crate::simulator::elastic_ips::{self, ELASTIC_IPS};
use crate::simulator::member::{KILLED, REJECTS, eni, seat_behind};
use crate::simulator::network::LinkTrouble;
use crate::simulator::ports::{SECOND_PORT, Source};
use crate::simulator::runner::{
    OnViolation, Tally, are_seeds_chosen, assert_all_seeds_hold, run_seed_sequence, seeds_in_this_tier,
};
use crate::simulator::world::{Plan, World};
use crate::stories::Storyline;
use crate::stories::elastic_ips::OWNER_HAS_READ;

pub const RETURNS: &str = "the leadership returns to the Elastic IPs";

const LEFT_SOUND_MEMBER: &str = "a route leaves a member with sound links";

const SUBSTITUTE_PAUSED: &str = "a paused host's substitute pauses too";

const SEEDS: u64 = 6;

/// The most seeds that a routing gets for its faults to take effect. Some faults hit a random member, and may miss.
const SEEDS_UNTIL_EFFECT: usize = 20;

/// The maximum delay from EC2's response until packets follow an association.
const ASSOCIATION_LAG: Duration = secs(4);

/// The maximum route lag while hosts pause. In most runs packets follow a route during the pause, in others after it.
const QUICK_ROUTE_LAG: Duration = secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Story {
    LinkIsCut,
    LinkIsPoor,
    OwnersLinksAreLossy,
    HaproxyDiesBehindCut,
    DaemonDiesBehindCut,
    Ec2IsFlaky,
    FailureIsShared,
    DaemonIsAway,
    DaemonsRestart,
    RoutingChanges,
    TargetIsRefused,
    MembersFlap,
    HaproxyRecoversFirst,
    HaproxyRecoversAtOnce,
    AssociationIsLate,
    HaproxysRestart,
    HaproxysStartLate,
    HostStalls,
    PortIsClosed,
    SecondPortIsClosed,
    SecondPortIsClosedEverywhere,
    PortIsClosedEverywhere,
    PortIsClosedToOneObserver,
    PortIsClosedToMembers,
    ClosureFollowsClients,
    HostShutsDown,
    HostShutsDownBesideOwnerWithoutEc2,
    DaemonKeepsCrashing,
    RestartsOverlap,
    ServerRestartsLast,
    DirectoryIsEmptied,
    AddressesAreUnreadable,
    OnlyTheUnhealthyCalls,
    ControlPlaneFails,
    HostPauses,
    HostsPauseInTurn,
}

impl Story {
    const ALL: [Self; 36] = [
        Self::LinkIsCut,
        Self::LinkIsPoor,
        Self::OwnersLinksAreLossy,
        Self::HaproxyDiesBehindCut,
        Self::DaemonDiesBehindCut,
        Self::Ec2IsFlaky,
        Self::FailureIsShared,
        Self::DaemonIsAway,
        Self::DaemonsRestart,
        Self::RoutingChanges,
        Self::TargetIsRefused,
        Self::MembersFlap,
        Self::HaproxyRecoversFirst,
        Self::HaproxyRecoversAtOnce,
        Self::AssociationIsLate,
        Self::HaproxysRestart,
        Self::HaproxysStartLate,
        Self::HostStalls,
        Self::PortIsClosed,
        Self::SecondPortIsClosed,
        Self::SecondPortIsClosedEverywhere,
        Self::PortIsClosedEverywhere,
        Self::PortIsClosedToOneObserver,
        Self::PortIsClosedToMembers,
        Self::ClosureFollowsClients,
        Self::HostShutsDown,
        Self::HostShutsDownBesideOwnerWithoutEc2,
        Self::DaemonKeepsCrashing,
        Self::RestartsOverlap,
        Self::ServerRestartsLast,
        Self::DirectoryIsEmptied,
        Self::AddressesAreUnreadable,
        Self::OnlyTheUnhealthyCalls,
        Self::ControlPlaneFails,
        Self::HostPauses,
        Self::HostsPauseInTurn,
    ];

    const PAUSES: [Self; 2] = [Self::HostPauses, Self::HostsPauseInTurn];

    fn plans(self) -> impl Iterator<Item = Plan> {
        let routings: &[RoutingMode] = match self {
            Self::OwnersLinksAreLossy
            | Self::HaproxyDiesBehindCut
            | Self::DaemonDiesBehindCut
            | Self::HaproxyRecoversAtOnce
            | Self::HostShutsDownBesideOwnerWithoutEc2
            | Self::DaemonKeepsCrashing
            | Self::OnlyTheUnhealthyCalls => &[RoutingMode::Zonal],
            _ => &[RoutingMode::Single, RoutingMode::Zonal],
        };
        let sizes: &[usize] = if Self::PAUSES.contains(&self) { &[3, 5] } else { &[3] };
        sizes
            .iter()
            .flat_map(move |seats| routings.iter().map(move |routing| plan_for(self, *routing, *seats)))
    }

    /// Whether the story's faults have hit a message, a call, a probe or a process in the runs of `tally`.
    fn took_effect(self, tally: &Tally) -> bool {
        let has = |kind| tally.has_happened(kind);
        match self {
            Self::LinkIsCut => has("message into a lasting cut"),
            Self::LinkIsPoor => has("message on a slow link") || has("message lost on a lossy link"),
            Self::OwnersLinksAreLossy => has("message lost on a lossy link"),
            Self::HaproxyDiesBehindCut => has("message into a lasting cut") && has("HAProxy unhealthy"),
            Self::DaemonDiesBehindCut => has("message into a lasting cut") && has("crash, unsaved kept"),
            Self::Ec2IsFlaky | Self::OnlyTheUnhealthyCalls => has("call without a path to EC2"),
            Self::FailureIsShared => has("outage reported"),
            Self::DaemonIsAway => has("freeze") || has("crash, unsaved kept"),
            Self::DaemonsRestart => has("SIGTERM"),
            Self::RoutingChanges => has("change of routing") && has("call after the fault"),
            Self::TargetIsRefused => has("swap to a refused target"),
            Self::MembersFlap => has("HAProxy unhealthy"),
            Self::HaproxyRecoversFirst | Self::HaproxyRecoversAtOnce => has("swap rejected as invalid"),
            Self::AssociationIsLate => has("late association undoes a move"),
            Self::HaproxysRestart => has("call after the fault"),
            Self::HostStalls => has("freeze"),
            Self::PortIsClosed
            | Self::SecondPortIsClosed
            | Self::SecondPortIsClosedEverywhere
            | Self::PortIsClosedEverywhere
            | Self::PortIsClosedToOneObserver
            | Self::PortIsClosedToMembers
            | Self::ClosureFollowsClients => has("probe of a closed port"),
            Self::HostShutsDown => has("exit for a shutdown"),
            Self::HostShutsDownBesideOwnerWithoutEc2 => {
                has("exit for a shutdown") && has("call without a path to EC2")
            }
            Self::HaproxysStartLate
            | Self::DaemonKeepsCrashing
            | Self::RestartsOverlap
            | Self::ServerRestartsLast => has("crash, unsaved kept"),
            Self::DirectoryIsEmptied => has("wipe"),
            Self::AddressesAreUnreadable => has("read without addresses"),
            Self::ControlPlaneFails => has("fault of the control plane"),
            Self::HostPauses => {
                has("packet held by a paused host")
                    && has("message held by a paused host")
                    && has("call after the fault")
            }
            Self::HostsPauseInTurn => has("packet held by a paused host") && has(SUBSTITUTE_PAUSED),
        }
    }
}

/// Returns the plans of all stories in rotation, for the ordinary seeds.
pub fn plan_in_turn(turn: u64) -> Plan {
    rotate(&Story::ALL, turn)
}

/// Returns the plans in which hosts pause in rotation, for the search.
pub fn plan_with_pauses(turn: u64) -> Plan {
    rotate(&Story::PAUSES, turn)
}

fn rotate(stories: &[Story], turn: u64) -> Plan {
    let mut plans: Vec<Plan> = stories.iter().flat_map(|story| story.plans()).collect();
    plans.swap_remove(turn as usize % plans.len())
}

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub fn plan(story: Story, routing: RoutingMode) -> Plan {
    plan_for(story, routing, 3)
}

fn plan_for(story: Story, routing: RoutingMode, seats: usize) -> Plan {
    let mut conditions = Conditions::none(seats);
    (conditions.setup.routing, conditions.setup.elastic_ips) = (routing, ELASTIC_IPS.len());
    if story == Story::HaproxysRestart {
        conditions.setup.elastic_ips = 0;
    }
    Plan {
        seats,
        faults: none,
        story: Storyline::Needless(story),
        conditions: Some(conditions),
        relay_limit: secs(600),
        route_lag: if Story::PAUSES.contains(&story) { QUICK_ROUTE_LAG } else { ROUTE_LAG },
        ..Plan::default()
    }
}

/// How often a table and an Elastic IP may move.
type Budget = (u32, u32);

impl World {
    pub async fn needless(&mut self, story: Story) -> Result<(), BrokenProperty> {
        self.until_home().await?;
        // Wait until all members have settled, and the kernels' directions from the group's start have expired.
        self.run_until(true_now() + secs(11) + NEW_TARGET_LIFETIME).await;
        self.until_packets_follow().await;
        let owner = self.until_home().await?;
        let victim = self.victim(owner);
        self.env.clients.begin_again();
        if Story::PAUSES.contains(&story) {
            // Only open connections can be lost.
            self.wait(3).await;
        }
        self.begin_comparison();
        let calls = self.env.referee.calls();
        let (tables, elastic_ips) = self.inject_trouble(story, owner, victim).await?;
        if self.env.referee.calls() > calls {
            self.env.referee.count("call after the fault");
        }
        self.run_until(true_now() + secs(15)).await;
        self.end_comparison(|route| if route.is_elastic() { elastic_ips } else { tables })?;
        self.status_tells_the_truth().await
    }

    async fn inject_trouble(
        &mut self,
        story: Story,
        owner: usize,
        victim: usize,
    ) -> Result<Budget, BrokenProperty> {
        let others = |seat: usize| [(seat + 1) % 3, (seat + 2) % 3];
        let members = |seat| others(seat).map(Source::Member);
        let firewalls = self.env.firewalls.clone();
        match story {
            Story::LinkIsCut => {
                let other = others(owner)[self.rng.random_range(0..2)];
                self.env.wires.set_trouble(owner, other, LinkTrouble::Cut);
                self.wait(20).await;
                Ok((0, 0))
            }
            Story::LinkIsPoor => {
                let trouble = if self.rng.random() {
                    LinkTrouble::Slow(Duration::from_millis(self.rng.random_range(55..=300)))
                } else {
                    LinkTrouble::Lossy(self.rng.random_range(150..=400))
                };
                self.env.wires.set_trouble(owner, others(owner)[self.rng.random_range(0..2)], trouble);
                self.wait(30).await;
                Ok((0, 0))
            }
            Story::OwnersLinksAreLossy => self.owners_links_are_lossy(owner).await,
            Story::HaproxyDiesBehindCut => {
                let other = others(owner)[self.rng.random_range(0..2)];
                self.env.wires.set_trouble(owner, other, LinkTrouble::Cut);
                self.wait(5).await;
                self.act(Act::Sick { seat: other });
                self.has_lost_its_routes_after(other, Duration::from_millis(500)).await?;
                self.is_served_by_the_present_routes().await?;
                Ok((1, 1))
            }
            Story::DaemonDiesBehindCut => self.daemon_dies_behind_cut().await,
            Story::Ec2IsFlaky => {
                for _ in 0..12 {
                    for seat in 0..3 {
                        self.env.ec2.set_reach(seat, if self.rng.random() { Reach::No } else { Reach::Yes });
                    }
                    self.wait(8).await;
                    self.status_tells_the_truth().await?;
                }
                self.heal();
                Ok((0, 0))
            }
            Story::FailureIsShared => {
                for health in [Health::Unhealthy(REJECTS.to_owned()), Health::Healthy] {
                    for seat in others(victim).into_iter().chain([victim]) {
                        self.seats[seat].set_health(health.clone());
                        self.wait_up_to(Duration::from_millis(800)).await;
                    }
                    self.wait(8).await;
                    if self.seats[owner].claims_clients_served() == Some(false) {
                        self.env.referee.count("outage reported");
                    }
                    self.status_tells_the_truth().await?;
                }
                Ok((0, 0))
            }
            Story::DaemonIsAway => {
                let freezes = self.rng.random();
                self.act(if freezes {
                    Act::Freeze { seat: victim }
                } else {
                    Act::Crash { seat: victim, unsaved: Unsaved::Kept, profile: None }
                });
                self.wait_up_to(secs(30)).await;
                self.act(if freezes { Act::Thaw { seat: victim } } else { Act::Start { seat: victim } });
                self.is_led_by_elastic_ips().await?;
                self.expect_no_reset((2, 0))
            }
            Story::DaemonsRestart => {
                for seat in 0..3 {
                    self.act(Act::Terminate { seat });
                    self.wait(6).await;
                }
                self.is_led_by_elastic_ips().await?;
                self.expect_no_reset((4, 0))
            }
            Story::RoutingChanges => {
                for _ in 0..2 {
                    self.act(Act::Routing(if self.routing == RoutingMode::Zonal {
                        RoutingMode::Single
                    } else {
                        RoutingMode::Zonal
                    }));
                    self.wait(15).await;
                }
                self.expect_no_reset((3, 0))
            }
            Story::TargetIsRefused => {
                self.env.ec2.refuse_target(others(victim)[self.rng.random_range(0..2)]);
                self.act(Act::Crash { seat: victim, unsaved: Unsaved::Lost, profile: None });
                self.wait(20).await;
                self.is_served_by_the_present_routes().await?;
                Ok((1, 1))
            }
            Story::MembersFlap => {
                for seat in others(victim).into_iter().cycle().take(8) {
                    self.act(Act::Sick { seat });
                    self.wait(2).await;
                    self.act(Act::Well { seat });
                    self.wait(2).await;
                }
                // The first address may go to the other member before that one has failed.
                Ok((3, 2))
            }
            Story::HaproxyRecoversFirst => {
                (0..3).for_each(|seat| self.env.ec2.set_swap_trouble(seat, SwapTrouble::InvalidParameter));
                self.act(Act::Sick { seat: victim });
                self.wait(1).await;
                self.wait_up_to(secs(8)).await;
                self.act(Act::Well { seat: victim });
                // The refusals make the members take turns, and a move cannot be cancelled within 15 s of the previous one.
                self.wait(3 + 15).await;
                self.heal();
                Ok((2, 0))
            }
            // HAProxy recovers after the first call has failed, and before the second call, which would succeed.
            Story::HaproxyRecoversAtOnce => {
                // If the owner changes twice within a minute, the new one distrusts its reads, and cancels no move.
                self.wait(60).await;
                (0..3).for_each(|seat| self.env.ec2.set_swap_trouble(seat, SwapTrouble::InvalidParameter));
                self.act(Act::Sick { seat: victim });
                self.run_until(true_now() + Duration::from_millis(400)).await;
                self.act(Act::Well { seat: victim });
                self.run_until(true_now() + Duration::from_millis(300)).await;
                self.heal();
                Ok((2, 0))
            }
            Story::AssociationIsLate => {
                let route = self.elastic_ip_of(victim);
                self.act(Act::Crash { seat: victim, unsaved: Unsaved::Lost, profile: None });
                self.run_until(true_now() + secs(2) + SILENCE_GRACE).await;
                if seat_behind(&self.env.ec2.routes()[&route]) != Some(victim) {
                    self.env.referee.count("late association undoes a move");
                }
                self.env.ec2.set(&route, &eni(victim).parse().expect("an ENI's id"));
                self.run_until(true_now() + OWNER_HAS_READ).await;
                if seat_behind(&self.env.ec2.routes()[&route]) == Some(victim) {
                    return Err((SERVED, "the late association has outlasted a read".to_owned()));
                }
                self.is_served_by_the_present_routes().await?;
                Ok((1, 3))
            }
            Story::HaproxysRestart => self.haproxys_restart().await,
            // HAProxy starts so late that vipd looks for its ports only twice a minute.
            Story::HaproxysStartLate => {
                let absent = Health::Absent("connection refused".to_owned());
                self.seats.iter_mut().for_each(|seat| seat.set_health(absent.clone()));
                self.wait(70).await;
                self.wait_up_to(secs(32)).await;
                (0..3).for_each(|seat| self.act(Act::Well { seat }));
                self.wait(3).await;
                self.act(Act::Crash { seat: victim, unsaved: Unsaved::Kept, profile: None });
                self.wait(10).await;
                self.act(Act::Start { seat: victim });
                // Each of the two troubles may move a table away and back.
                Ok((4, 0))
            }
            Story::PortIsClosed => {
                firewalls.close(victim, members(victim).into_iter().chain([Source::Clients]));
                self.has_lost_its_routes_after(victim, secs(5)).await?;
                self.is_served_after(ASSOCIATION_LAG).await?;
                Ok((1, 1))
            }
            Story::HostStalls => self.host_stalls(victim).await,
            Story::SecondPortIsClosed => {
                self.add_second_port().await;
                firewalls.close_port(
                    victim,
                    SECOND_PORT,
                    members(victim).into_iter().chain([Source::Clients]),
                );
                self.has_lost_its_routes_after(victim, secs(5)).await?;
                self.is_served_after(ASSOCIATION_LAG).await?;
                Ok((1, 1))
            }
            // A port that is closed on all members must block neither a failover nor the return.
            Story::SecondPortIsClosedEverywhere => {
                self.add_second_port().await;
                (0..3).for_each(|seat| firewalls.close_port(seat, SECOND_PORT, members(seat)));
                self.wait(10).await;
                self.act(Act::Sick { seat: victim });
                self.has_lost_its_routes_after(victim, secs(2)).await?;
                self.act(Act::Well { seat: victim });
                self.wait(12).await;
                self.until_home().await?;
                Ok((2, 1))
            }
            Story::PortIsClosedEverywhere => {
                for seat in 0..3 {
                    firewalls.close(seat, members(seat).into_iter().chain([Source::Clients]));
                }
                self.wait(15).await;
                self.status_tells_the_truth().await?;
                firewalls.open_all();
                Ok((0, 0))
            }
            Story::PortIsClosedToOneObserver => {
                firewalls.close(victim, [members(victim)[0]]);
                Ok((0, 0))
            }
            Story::PortIsClosedToMembers => {
                firewalls.close(victim, members(victim));
                Ok((0, 0))
            }
            Story::ClosureFollowsClients => {
                let route = self.elastic_ip_of(victim);
                for _ in 0..8 {
                    let server = seat_behind(&self.env.ec2.routes()[&route]).expect("a member");
                    firewalls.close(server, members(server).into_iter().chain([Source::Clients]));
                    self.wait(8).await;
                    self.status_tells_the_truth().await?;
                    firewalls.open_all();
                    self.wait(3).await;
                }
                // Each member gives up its clients once, and then waits longer than the fault lasts. A table may
                // return.
                Ok((6, 3))
            }
            Story::HostShutsDown => self.host_shuts_down(victim).await,
            Story::HostShutsDownBesideOwnerWithoutEc2 => {
                self.env.ec2.cut_off_until_healed(owner);
                self.wait(20).await;
                self.host_shuts_down(others(owner)[0]).await
            }
            Story::DaemonKeepsCrashing => {
                let seat = others(owner)[0];
                for _ in 0..6 {
                    self.act(Act::Crash { seat, unsaved: Unsaved::Kept, profile: None });
                    self.wait(1).await;
                    self.act(Act::Start { seat });
                    self.wait(14).await;
                }
                // The member gets its route table back after the first crash. After the second, the wait before a
                // return exceeds vipd's uptime, so the table stays with another member until the crashes end.
                self.expect_no_reset((4, 0))
            }
            // The member that restarts has no report of the victim, and may be elected.
            Story::RestartsOverlap => {
                let other = others(victim)[self.rng.random_range(0..2)];
                for seat in [victim, other] {
                    self.act(Act::Crash { seat, unsaved: Unsaved::Kept, profile: None });
                    self.wait(1).await;
                }
                for seat in [other, victim] {
                    self.act(Act::Start { seat });
                    self.wait(8).await;
                }
                self.expect_no_reset((4, 0))
            }
            // No running member has a report of the victim.
            Story::ServerRestartsLast => {
                (0..3).for_each(|seat| self.act(Act::Crash { seat, unsaved: Unsaved::Kept, profile: None }));
                others(victim).into_iter().for_each(|seat| self.act(Act::Start { seat }));
                self.wait(20).await;
                self.act(Act::Start { seat: victim });
                self.expect_no_reset((4, 0))
            }
            Story::DirectoryIsEmptied => {
                self.act(Act::Wipe { seat: victim });
                self.wait(1).await;
                self.act(Act::Start { seat: victim });
                self.wait(20).await;
                self.expect_no_reset((2, 0))
            }
            Story::AddressesAreUnreadable => {
                self.env.ec2.set_read_trouble(ReadTrouble::WithoutAddresses);
                self.wait(25).await;
                self.act(Act::Sick { seat: victim });
                self.has_lost_its_routes_after(victim, secs(2)).await?;
                Ok((1, 1))
            }
            Story::OnlyTheUnhealthyCalls => {
                let [healthy, caller] = others(victim);
                self.env.ec2.cut_off_until_healed(healthy);
                self.act(Act::Sick { seat: caller });
                self.act(Act::Crash { seat: victim, unsaved: Unsaved::Lost, profile: None });
                self.has_lost_its_routes_after(victim, SERVED_WITHIN).await?;
                self.is_served_by_the_present_routes().await?;
                Ok((2, 2))
            }
            Story::ControlPlaneFails => self.control_plane_fails().await,
            Story::HostPauses => {
                self.pause_host(victim).await;
                self.wait(10).await;
                self.expect_no_reset((2, 0))
            }
            Story::HostsPauseInTurn => self.hosts_pause_in_turn(victim).await,
        }
    }

    /// Pauses a host, and waits until it runs again. Half of the pauses are as long as vipd promises to tolerate.
    async fn pause_host(&mut self, seat: usize) {
        let shorter = self.rng.random_range(Duration::from_millis(100)..SHORT_PAUSE_MAX);
        let lasts = if self.rng.random() { SHORT_PAUSE_MAX } else { shorter };
        self.act(Act::PauseHost { seat, lasts });
        self.run_until(true_now() + lasts).await;
    }

    /// The second pause hits the member that has taken over a table, so that two former servers have connections.
    async fn hosts_pause_in_turn(&mut self, first: usize) -> Result<Budget, BrokenProperty> {
        let mut theirs = self.env.ec2.routes();
        theirs.retain(|route, seen| !route.is_elastic() && seat_behind(seen) == Some(first));
        self.pause_host(first).await;
        self.wait_up_to(secs(3)).await;
        let routes = self.env.ec2.routes();
        let substitute =
            theirs.keys().filter_map(|route| seat_behind(&routes[route])).find(|seat| *seat != first);
        if substitute.is_some() {
            self.env.referee.count(SUBSTITUTE_PAUSED);
        }
        self.pause_host(substitute.unwrap_or((first + 1) % self.seats.len())).await;
        self.wait(10).await;
        // Each pause may move a table away and back.
        self.expect_no_reset((4, 0))
    }

    /// Waits until the members have listed the new port, and have probed it.
    async fn add_second_port(&mut self) {
        (0..3).for_each(|seat| self.env.firewalls.set_second_port(seat, true));
        self.wait(35).await;
    }

    /// vipd and HAProxy freeze repeatedly, as on a host that is swapping. The kernel keeps running.
    async fn host_stalls(&mut self, seat: usize) -> Result<Budget, BrokenProperty> {
        for _ in 0..8 {
            self.seats[seat].interface.set_stalled(true);
            self.act(Act::Freeze { seat });
            self.wait(2).await;
            // Only an Elastic IP may wait out the grace.
            let mut routes = self.env.ec2.routes();
            routes.retain(|_, seen| seat_behind(seen) == Some(seat));
            let has_only_elastic_ips = !routes.is_empty() && routes.keys().all(RouteKey::is_elastic);
            self.has_lost_its_routes_after(seat, SILENCE_GRACE * u32::from(has_only_elastic_ips)).await?;
            self.wait_up_to(secs(3)).await;
            self.seats[seat].interface.set_stalled(false);
            self.act(Act::Thaw { seat });
            let runs = self.rng.random_range(Duration::from_millis(100)..secs(3));
            self.has_lost_its_routes_after(seat, runs).await?;
        }
        // The table returns to its zone in the end.
        Ok((2, 1))
    }

    /// A member's vipd dies for good, and its zone reaches only one other member. In half of the runs, that member's
    /// HAProxy has failed.
    async fn daemon_dies_behind_cut(&mut self) -> Result<Budget, BrokenProperty> {
        let mut seats = [0, 1, 2];
        seats.shuffle(&mut self.rng);
        let [silent, cut_off, reached] = seats;
        self.env.wires.set_trouble(silent, cut_off, LinkTrouble::Cut);
        if self.rng.random() {
            self.act(Act::Sick { seat: reached });
        }
        self.wait(5).await;
        self.act(Act::Crash { seat: silent, unsaved: Unsaved::Kept, profile: None });
        self.wait(45).await;
        self.is_served_by_the_present_routes().await?;
        // The clients of the failed HAProxy may go to the member whose vipd dies next.
        Ok((2, 2))
    }

    /// Random faults overlap, and none of them touches a client. Each may move a table away and back.
    async fn control_plane_fails(&mut self) -> Result<Budget, BrokenProperty> {
        let (before, end) = (self.faults.values().sum::<u64>(), true_now() + secs(12));
        self.schedule = chaos::control_plane(&mut self.rng, self.seats.len(), true_now(), end);
        self.run_until(end).await;
        let faults = self.faults.values().sum::<u64>() - before;
        if faults > 0 {
            self.env.referee.count("fault of the control plane");
        }
        self.heal();
        self.wait(20).await;
        self.expect_no_reset((2 * faults as u32, 0))
    }

    /// HAProxy is restarted on each server of one table in turn, so the last move can only go to a member that has just
    /// failed.
    async fn haproxys_restart(&mut self) -> Result<Budget, BrokenProperty> {
        for _ in 0..4 {
            let seat = self.env.ec2.routes().values().find_map(seat_behind).expect("a server");
            self.seats[seat].set_health(Health::Unhealthy(KILLED.to_owned()));
            self.is_served_after(Duration::from_millis(500)).await?;
            self.wait(1).await;
            self.act(Act::Well { seat });
            self.wait(1).await;
        }
        // A table may return to its zone afterwards.
        Ok((4 + u32::from(self.routing == RoutingMode::Zonal), 0))
    }

    /// The host loses its power as soon as its vipd has exited.
    async fn host_shuts_down(&mut self, seat: usize) -> Result<Budget, BrokenProperty> {
        self.seats[seat].stop(StopScope::Host);
        let end = true_now() + secs(45);
        while self.seats[seat].process.is_some() && true_now() < end {
            self.run_until(true_now() + Duration::from_millis(10)).await;
        }
        if self.seats[seat].process.is_none() {
            self.env.referee.count("exit for a shutdown");
        }
        self.schedule.clear();
        self.act(Act::Crash { seat, unsaved: Unsaved::Lost, profile: None });
        if !self.are_clients_served() {
            return Err((SERVED, "packets still need the host when vipd exits".to_owned()));
        }
        self.wait(5).await;
        match self.env.clients.take_stats() {
            seen if seen.failed > 0 => Err((SERVED, format!("{seen:?}"))),
            _ => Ok((1, 1)),
        }
    }

    /// The owner may look lost to the other members, and lose its own routes. Counts the runs in which their routes
    /// move too.
    async fn owners_links_are_lossy(&mut self, owner: usize) -> Result<Budget, BrokenProperty> {
        let trouble = LinkTrouble::Lossy(self.rng.random_range(150..=400));
        for other in (0..3).filter(|other| *other != owner) {
            self.env.wires.set_trouble(owner, other, trouble);
        }
        self.stop_comparing_clients_of(owner)?;
        let mut theirs = self.env.ec2.routes();
        theirs.retain(|_, seen| seat_behind(seen) != Some(owner));
        let mut has_left = false;
        for _ in 0..300 {
            self.run_until(true_now() + Duration::from_millis(100)).await;
            let routes = self.env.ec2.routes();
            has_left |= theirs.iter().any(|(route, seen)| routes[route] != *seen);
            if has_left {
                // The connections that begin on the owner share its losses, which is a price in LIMITS.md.
                self.stop_comparing_clients_of(owner)?;
            }
        }
        if has_left {
            self.env.referee.count(LEFT_SOUND_MEMBER);
        }
        self.heal();
        // Allow four moves per table: the owner's table may move to another member, return after `policy.min_hold_s`,
        // move away again, and return after twice that time.
        Ok((4, 1))
    }

    async fn wait(&mut self, seconds: u64) {
        self.run_until(true_now() + secs(seconds)).await;
    }

    async fn wait_up_to(&mut self, longest: Duration) {
        let time = self.rng.random_range(Duration::ZERO..longest);
        self.run_until(true_now() + time).await;
    }

    async fn has_lost_its_routes_after(&mut self, seat: usize, time: Duration) -> Result<(), BrokenProperty> {
        self.run_until(true_now() + time).await;
        if self.env.ec2.routes().values().any(|seen| seat_behind(seen) == Some(seat)) {
            return Err((SERVED, format!("a route still leads to {seat} after {time:?}")));
        }
        Ok(())
    }

    async fn is_served_after(&mut self, time: Duration) -> Result<(), BrokenProperty> {
        self.run_until(true_now() + time).await;
        let routes = self.env.ec2.effective_routes();
        if self.are_clients_served() {
            Ok(())
        } else {
            Err((SERVED, format!("not after {time:?}: {routes:?}")))
        }
    }

    async fn is_served_by_the_present_routes(&mut self) -> Result<(), BrokenProperty> {
        self.until_packets_follow().await;
        self.is_served_after(Duration::ZERO).await
    }

    fn elastic_ip_of(&self, seat: usize) -> RouteKey {
        let routes = self.env.ec2.routes();
        let mut all = (0..ELASTIC_IPS.len()).map(elastic_ips::route);
        all.find(|route| seat_behind(&routes[route]) == Some(seat)).expect("each server has an Elastic IP")
    }

    /// Checks that, with single routing, the leadership returns to the member with the Elastic IPs. The wait covers the
    /// backoff of 20 s for a member that has failed soon after an earlier return.
    async fn is_led_by_elastic_ips(&mut self) -> Result<(), BrokenProperty> {
        self.wait(23).await;
        match (self.permit_holder(), self.routed_to()) {
            (owner, server)
                if self.routing == RoutingMode::Single && (server.is_none() || owner != server) =>
            {
                Err((RETURNS, format!("{owner:?} owns the VIP: {:?}", self.env.ec2.routes())))
            }
            _ => Ok(()),
        }
    }

    fn expect_no_reset(&self, budget: Budget) -> Result<Budget, BrokenProperty> {
        match self.env.clients.take_stats() {
            seen if seen.resets > 0 => Err((NO_HARM, format!("{seen:?}"))),
            _ => Ok(budget),
        }
    }
}

/// Runs `story` with each of its routings and group sizes. The seeds alternate between them, so a seed alone identifies a run.
///
/// The faults must take effect with each routing, because a story without them would move nothing either. Seeds that
/// are chosen by hand skip that check.
fn assert_story_holds(story: Story) {
    let plans: Vec<Plan> = story.plans().collect();
    let plan = |seed: u64| plans[seed as usize % plans.len()].clone();
    let run = |seeds: Vec<u64>| {
        let tally = run_seed_sequence(seeds.into_iter(), &plan, &[], OnViolation::Continue);
        assert!(tally.failed.is_empty(), "{story:?}: {tally}");
        tally
    };
    let routings = plans.len() as u64;
    let count = env_number("VIPD_SIM_SEEDS").unwrap_or(seeds_in_this_tier(SEEDS * routings).max(routings));
    if are_seeds_chosen() {
        let from = env_number("VIPD_SIM_FROM").unwrap_or(0);
        run((from..from + count).collect());
        return;
    }
    for first in 0..routings {
        let seeds = (first..).step_by(plans.len()).take(SEEDS_UNTIL_EFFECT);
        let (usual, spare): (Vec<u64>, Vec<u64>) = seeds.partition(|seed| *seed < count);
        let took_effect = story.took_effect(&run(usual))
            || spare.into_iter().any(|seed| story.took_effect(&run(vec![seed])));
        assert!(took_effect, "{story:?}: the faults never took effect with the routing of seed {first}");
    }
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_cut_link_moves_nothing() {
    assert_story_holds(Story::LinkIsCut);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn one_slow_or_lossy_link_moves_nothing() {
    assert_story_holds(Story::LinkIsPoor);
}

/// An owner cannot notice light packet loss at once, so it still moves a table wrongly now and then. Without
/// `poor_links.rs` it does so in about every third run.
#[test]
#[ignore = "release: a rate needs many seeds"]
fn lossy_owner_links_rarely_move_other_tables() {
    let tally = assert_all_seeds_hold(30, &plan(Story::OwnersLinksAreLossy, RoutingMode::Zonal));
    assert!(Story::OwnersLinksAreLossy.took_effect(&tally), "{tally}");
    let taken = tally.faults.get(LEFT_SOUND_MEMBER).copied().unwrap_or_default();
    assert!(taken * 10 <= tally.seeds, "in {taken} of {} runs", tally.seeds);
}

/// The clients in the table's zone must be able to reach its new server.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_table_moves_to_a_reachable_member() {
    assert_story_holds(Story::HaproxyDiesBehindCut);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_silent_members_table_avoids_unreachable_members() {
    assert_story_holds(Story::DaemonDiesBehindCut);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_flaky_ec2_moves_nothing() {
    assert_story_holds(Story::Ec2IsFlaky);
}

/// The recovery from the failure must not move anything either.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_shared_failure_moves_nothing() {
    assert_story_holds(Story::FailureIsShared);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn elastic_ips_stay_while_only_vipd_is_away() {
    assert_story_holds(Story::DaemonIsAway);
    assert_story_holds(Story::HaproxysStartLate);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_rolling_restart_moves_no_elastic_ip() {
    assert_story_holds(Story::DaemonsRestart);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_change_of_routing_moves_no_elastic_ip() {
    assert_story_holds(Story::RoutingChanges);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_refused_target_is_skipped() {
    assert_story_holds(Story::TargetIsRefused);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn flapping_members_cause_few_moves() {
    assert_story_holds(Story::MembersFlap);
}

/// A move is pending until EC2 has accepted it.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_recovery_cancels_a_pending_move() {
    assert_story_holds(Story::HaproxyRecoversFirst);
    assert_story_holds(Story::HaproxyRecoversAtOnce);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn the_next_read_corrects_a_late_association() {
    assert_story_holds(Story::AssociationIsLate);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn clients_leave_a_dead_haproxy_despite_backoff() {
    assert_story_holds(Story::HaproxysRestart);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_unreachable_member_loses_its_clients() {
    assert_story_holds(Story::PortIsClosed);
    assert_story_holds(Story::SecondPortIsClosed);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn clients_avoid_a_repeatedly_stalling_host() {
    assert_story_holds(Story::HostStalls);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_90_a_short_pause_costs_no_connection() {
    assert_story_holds(Story::HostPauses);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn fault_90_two_pauses_in_a_row_cost_no_connection() {
    assert_story_holds(Story::HostsPauseInTurn);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_port_closed_everywhere_blocks_no_move() {
    assert_story_holds(Story::SecondPortIsClosedEverywhere);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_port_closed_everywhere_moves_nothing() {
    assert_story_holds(Story::PortIsClosedEverywhere);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn one_observer_moves_nothing() {
    assert_story_holds(Story::PortIsClosedToOneObserver);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn completed_handshakes_veto_the_probes() {
    assert_story_holds(Story::PortIsClosedToMembers);
}

/// The fault follows the clients to each new server.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn backoff_limits_moves_for_a_recurring_fault() {
    assert_story_holds(Story::ClosureFollowsClients);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_host_shutdown_fails_no_new_connection() {
    assert_story_holds(Story::HostShutsDown);
    assert_story_holds(Story::HostShutsDownBesideOwnerWithoutEc2);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn a_table_avoids_a_crash_looping_vipd() {
    assert_story_holds(Story::DaemonKeepsCrashing);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn overlapping_restarts_move_no_elastic_ip() {
    assert_story_holds(Story::RestartsOverlap);
    assert_story_holds(Story::ServerRestartsLast);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_emptied_data_directory_resets_no_connection() {
    assert_story_holds(Story::DirectoryIsEmptied);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn unreadable_addresses_move_only_after_a_failure() {
    assert_story_holds(Story::AddressesAreUnreadable);
}

#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn control_plane_faults_harm_no_client() {
    assert_story_holds(Story::ControlPlaneFails);
}

/// The only healthy member has no path to EC2.
#[test]
#[ignore = "release: one of many stories; sim.sh --stories runs it too"]
fn an_unhealthy_member_changes_routes_for_another() {
    assert_story_holds(Story::OnlyTheUnhealthyCalls);
}
