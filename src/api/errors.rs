//! Carries an [`ErrorExplanation`] in a message: as one text for scripts, and in parts.

use crate::proto::{self, ErrorParts};
use vipd_model::route::ErrorExplanation;

/// The text of `error`, which is empty if there is none.
pub fn text(error: Option<&ErrorExplanation>) -> String {
    error.map_or_default(ToString::to_string)
}

pub fn parts(error: Option<&ErrorExplanation>) -> Option<ErrorParts> {
    error.cloned().map(|ErrorExplanation { cause, reason, remedy }| ErrorParts { cause, reason, remedy })
}

fn read(text: &str, parts: Option<&ErrorParts>) -> ErrorExplanation {
    match parts.cloned() {
        Some(ErrorParts { cause, reason, remedy }) if !reason.is_empty() => {
            ErrorExplanation { cause, reason, remedy }
        }
        // A long report keeps only the cause.
        Some(ErrorParts { cause, .. }) => ErrorExplanation { cause, ..ErrorExplanation::of_text(text) },
        None => ErrorExplanation::of_text(text),
    }
}

impl proto::Member {
    pub fn explain_cloud_error(&self) -> ErrorExplanation {
        read(&self.cloud_error, self.cloud_error_parts.as_ref())
    }

    pub fn explain_ec2_failure(&self) -> Option<ErrorExplanation> {
        self.ec2_failure.as_ref().map(|parts| read("", Some(parts)))
    }

    pub fn explain_ineligibility(&self) -> ErrorExplanation {
        read(&self.not_eligible, self.not_eligible_parts.as_ref())
    }
}

impl proto::Route {
    pub fn explain_error(&self) -> ErrorExplanation {
        read(&self.error, self.error_parts.as_ref())
    }
}

impl proto::Right {
    /// Records whether EC2 lets a member change `resource`.
    pub fn new(resource: &impl ToString, denial: Option<&ErrorExplanation>, age_ms: u64) -> Self {
        let error = text(denial);
        let error_parts = parts(denial);
        Self { route_table: resource.to_string(), allowed: denial.is_none(), age_ms, error, error_parts }
    }

    pub fn explain_error(&self) -> ErrorExplanation {
        read(&self.error, self.error_parts.as_ref())
    }
}
