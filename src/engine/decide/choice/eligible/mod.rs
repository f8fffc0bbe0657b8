//! Decides which members can be elected. [`objections`] says what speaks against a member as the next leader, and
//! [`campaign`] in which order the followers campaign when their leader has died.

pub(crate) mod campaign;
pub(crate) mod objections;
