//! What operators ask of the cluster, and why the engine may refuse it.

pub(super) mod membership;
pub(super) mod orders;
pub(super) mod refusal;
pub(super) mod request;
