//! What `status`, the journal and the gates for rollouts tell an operator. Nothing in this directory moves a client.

pub(super) mod advice;
pub(super) mod answers;
pub(super) mod doubts;
pub(super) mod failure_series;
pub(super) mod held_moves;
pub(super) mod in_service;
pub(super) mod new_process;
pub(super) mod what_if;
