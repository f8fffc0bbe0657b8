//! Carries an [`CloudErrorExplanation`] in a message: as one text for scripts, and in parts.

use crate::proto::{self, ErrorParts};
use vipd_model::route::CloudErrorExplanation;

/// The text of `error`, which is empty if there is none.
pub fn text(error: Option<&CloudErrorExplanation>) -> String {
    error.map_or_default(ToString::to_string)
}

pub fn parts(error: Option<&CloudErrorExplanation>) -> Option<ErrorParts> {
    error.cloned().map(|CloudErrorExplanation { cause, reason, remedy }| ErrorParts { cause, reason, remedy })
}

fn read(text: &str, parts: Option<&ErrorParts>) -> CloudErrorExplanation {
    match parts.cloned() {
        Some(ErrorParts { cause, reason, remedy }) if !reason.is_empty() => {
            CloudErrorExplanation { cause, reason, remedy }
        }
        // A long report keeps only the cause.
        Some(ErrorParts { cause, .. }) => {
            CloudErrorExplanation { cause, ..CloudErrorExplanation::of_text(text) }
        }
        None => CloudErrorExplanation::of_text(text),
    }
}

impl proto::Member {
    pub fn explain_cloud_error(&self) -> CloudErrorExplanation {
        read(&self.cloud_error, self.cloud_error_parts.as_ref())
    }

    pub fn explain_ec2_failure(&self) -> Option<CloudErrorExplanation> {
        self.ec2_failure.as_ref().map(|parts| read("", Some(parts)))
    }

    pub fn explain_ineligibility(&self) -> CloudErrorExplanation {
        read(&self.not_eligible, self.not_eligible_parts.as_ref())
    }
}

impl proto::Route {
    pub fn explain_error(&self) -> CloudErrorExplanation {
        read(&self.error, self.error_parts.as_ref())
    }
}

impl proto::Right {
    /// Records whether EC2 lets a member change `resource`.
    pub fn new(resource: &impl ToString, denial: Option<&CloudErrorExplanation>, age_ms: u64) -> Self {
        let error = text(denial);
        let error_parts = parts(denial);
        Self { route_table: resource.to_string(), allowed: denial.is_none(), age_ms, error, error_parts }
    }

    pub fn explain_error(&self) -> CloudErrorExplanation {
        read(&self.error, self.error_parts.as_ref())
    }
}
