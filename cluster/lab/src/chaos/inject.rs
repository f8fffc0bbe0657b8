//! Begins and ends the faults in a running lab.

use std::time::Duration;

use anyhow::{Context, ensure};

use super::episode::Kind;
use crate::control::{Program, Request, Target, ask};
use crate::ec2::faults::{Effect, Rule};
use crate::notice::Notice;
use crate::ns;
use crate::spec::{Spec, VIP_PORT};
use crate::topology::{Part, Way};
use crate::vipctl::{Misuse, Vipctl};

/// vipd exits within 10 s of SIGTERM, plus the time for which it keeps its address.
const STOP_WAIT_MS: u64 = 20_000;
/// How long the majority may take to form after the other faults have ended.
const UNDRAIN_TIMEOUT: Duration = Duration::from_secs(30);
const EVERYTHING: [Part; 4] = [Part::Members, Part::Ec2, Part::Imds, Part::Client];

/// One change of the lab.
enum Step {
    Lab(Request),
    /// A ruleset for the member's own firewall.
    Firewall(String),
    /// A vipctl command. The group may refuse it during other faults.
    Order(Vec<String>),
    Undrain,
}

/// One fault of one member.
pub(super) struct Injection<'a> {
    pub spec: &'a Spec,
    pub kind: Kind,
    pub member: &'a str,
}

impl Injection<'_> {
    pub(super) fn begin(&self) -> anyhow::Result<()> {
        self.steps().0.iter().try_for_each(|step| self.run_step(step))
    }

    pub(super) fn end(&self) -> anyhow::Result<()> {
        self.steps().1.iter().try_for_each(|step| self.run_step(step))
    }

    /// Returns the steps that begin the fault, and the steps that end it.
    fn steps(&self) -> (Vec<Step>, Vec<Step>) {
        let member = || self.member.to_owned();
        let only = |program| Target { member: member(), only: Some(program) };
        let (vipd, haproxy) = (|| only(Program::Vipd), || only(Program::Haproxy));
        let both = || Target { member: member(), only: None };
        let lab = |begin: Vec<Request>, end: Vec<Request>| {
            (begin.into_iter().map(Step::Lab).collect(), end.into_iter().map(Step::Lab).collect())
        };
        let cut = |parts: &[Part]| Request::Cut {
            member: member(),
            parts: parts.to_vec(),
            ways: vec![Way::In, Way::Out],
            percent: 100,
        };
        let heal = || Request::Heal { member: member() };
        let notice = |notice| Request::Notice { member: member(), notice, in_s: 120 };
        let ec2 = |effect, kind: &str| {
            lab(
                vec![Request::Fault(Rule::always(effect))],
                vec![Request::ClearFaults { kind: Some(kind.into()) }],
            )
        };
        let order = |words: &[&str]| {
            Step::Order(words.iter().chain(&["--wait", "5s"]).map(|word| (*word).to_owned()).collect())
        };
        match self.kind {
            Kind::VipdKilled => lab(vec![Request::Kill(vipd())], vec![Request::Start(vipd())]),
            Kind::VipdFrozen => lab(vec![Request::Freeze(vipd())], vec![Request::Continue(vipd())]),
            Kind::VipdStopped => lab(
                vec![Request::Stop { target: vipd(), wait_ms: STOP_WAIT_MS, for_restart: false }],
                vec![Request::Start(vipd())],
            ),
            Kind::HaproxyKilled => lab(vec![Request::Kill(haproxy())], vec![Request::Start(haproxy())]),
            Kind::HaproxyFrozen => lab(vec![Request::Freeze(haproxy())], vec![Request::Continue(haproxy())]),
            Kind::PortClosed => {
                let chain =
                    format!("type filter hook input priority 0; iifname eth0 tcp dport {VIP_PORT} drop;");
                let close = format!("table inet chaos {{ chain input {{ {chain} }}; }}\n");
                (vec![Step::Firewall(close)], vec![Step::Firewall("delete table inet chaos\n".into())])
            }
            Kind::HostStalls => {
                lab(vec![Request::Stall { member: member() }], vec![Request::Continue(both())])
            }
            Kind::HostPauses => {
                lab(vec![Request::Pause { member: member() }], vec![Request::Continue(both())])
            }
            Kind::HostCrashes => {
                lab(vec![cut(&EVERYTHING), Request::Kill(both())], vec![heal(), Request::Start(both())])
            }
            Kind::HostShutsDown => {
                lab(vec![Request::ShutDown { member: member() }], vec![heal(), Request::Start(both())])
            }
            Kind::ZoneCutOff => lab(vec![cut(&EVERYTHING)], vec![heal()]),
            Kind::CutFromMembers => lab(vec![cut(&[Part::Members])], vec![heal()]),
            Kind::CutFromEc2 => lab(vec![cut(&[Part::Ec2])], vec![heal()]),
            Kind::SpotNotice => lab(vec![notice(Notice::Spot)], vec![notice(Notice::None)]),
            Kind::Drain => (vec![order(&["drain", self.member])], vec![Step::Undrain]),
            Kind::Transfer => (vec![order(&["transfer-leader"])], Vec::new()),
            Kind::Ec2Throttles => ec2(Effect::Throttle, "throttle"),
            Kind::Ec2Fails => ec2(Effect::Error { code: "InternalError".into() }, "error"),
            Kind::Ec2Hangs => ec2(Effect::Hang, "hang"),
            Kind::Ec2Slow => ec2(Effect::Delay { ms: 400 }, "delay"),
            Kind::StaleReads => ec2(Effect::ReadLag { ms: 3_000 }, "read-lag"),
            Kind::LateRoutes => {
                lab(vec![Request::Lag { ms: 4_000, table: None }], vec![Request::Lag { ms: 0, table: None }])
            }
        }
    }

    fn run_step(&self, step: &Step) -> anyhow::Result<()> {
        let vipctl = Vipctl::new(self.spec);
        match step {
            Step::Lab(request @ (Request::Stop { .. } | Request::ShutDown { .. })) => {
                let ended = ask(&self.spec.dir, request)?;
                ensure!(ended[0]["exit_code"] == 0, "vipd has not stopped cleanly: {ended}");
                Ok(())
            }
            Step::Lab(request) => ask(&self.spec.dir, request).map(drop).context("the lab has failed"),
            Step::Firewall(ruleset) => ns::within(&self.spec.namespace(self.member)?, || ns::nft(ruleset)),
            Step::Order(words) => {
                if let Err(refusal) = vipctl.json(&words.iter().map(String::as_str).collect::<Vec<_>>()) {
                    ensure!(!refusal.is::<Misuse>(), refusal);
                    println!("      {refusal}");
                }
                Ok(())
            }
            Step::Undrain => {
                super::retry(UNDRAIN_TIMEOUT, || vipctl.json(&["undrain", self.member]).map(drop))
            }
        }
    }
}
