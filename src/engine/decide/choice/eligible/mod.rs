//! Who can be elected: what speaks against a member as the next leader ([`objections`]), and in which order the followers
//! campaign when their leader has died ([`campaign`]).

pub mod campaign;
pub mod objections;
