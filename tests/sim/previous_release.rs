//! Models a member of 0.9. It runs today's code, with the differences that the other members can notice.

use vipd_api::proto;
use vipd_raft::direct::{Request, Response};
use vipd_runtime::simulated::HostClock;

const VERSION: &str = "0.9.0";

/// The `maxslewrate` that the manual of 0.9 requires.
const SLEW_LIMIT_PPM: i64 = 1_000;

/// 0.9 measures its leases and promises on `CLOCK_BOOTTIME`.
pub fn adapt_clock(clock: &mut HostClock) {
    clock.measures_slewed = true;
    clock.slew_ppm = clock.slew_ppm.clamp(-SLEW_LIMIT_PPM, SLEW_LIMIT_PPM);
}

pub fn adapt_request(request: &mut Request) {
    if let Request::Report(report) = request {
        report.member.iter_mut().for_each(adapt_report);
    }
}

pub fn adapt_response(response: &mut Response) {
    if let Response::Report(report) = response {
        report.member.iter_mut().for_each(adapt_report);
    }
}

fn adapt_report(report: &mut proto::Member) {
    VERSION.clone_into(&mut report.version);
    report.haproxy_exited = false;
    report.gets_elastic_ip_clients = false;
    if let Some(rejections) = &mut report.rejections {
        rejections.failing_in_a_row.clear();
        rejections.fails_kept_connections = false;
    }
}

#[test]
fn the_model_is_of_the_previous_release() {
    assert_eq!(vipd_model::Release::of(VERSION), Some(vipd_model::Release::PREVIOUS));
}
