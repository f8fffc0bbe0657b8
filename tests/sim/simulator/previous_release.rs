//! Models a member of 0.10. It runs today's code, with the differences that the other members can notice.

use vipd_api::proto;
use vipd_raft::direct::{Request, Response};

const VERSION: &str = "0.10.0";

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
    if let Some(backends) = &mut report.backends {
        backends.others_down.clear();
    }
}

#[test]
fn the_model_is_of_the_previous_release() {
    assert_eq!(vipd_model::Release::of(VERSION), Some(vipd_model::Release::PREVIOUS));
}
