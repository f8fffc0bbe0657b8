//! What is known about a member. Only these files read the members' reports. The rest of `choice/` asks a
//! [`members::MemberState`].
//!
//! | question | answered by |
//! |---|---|
//! | What is known of each member now? | [`members`] |
//! | What do its clients get? | [`service`] |
//! | What would clients lose there, compared with another member? | [`drawbacks`] |
//! | What have clients lost by a move, and where did they have it? | [`losses`] |
//! | Is it lost, and since when has it served? | [`standing`], with [`poor_links`] |
//! | How long may its host be silent before it loses an Elastic IP? | [`grace`] |
//! | Do clients reach the local member? | [`reachability`] |
//! | Has it failed lately, and how long does it wait? | [`strikes`] |
//! | What does `status` say about its clients? | [`reception`] |

pub(crate) mod drawbacks;
mod grace;
pub(crate) mod losses;
pub(crate) mod members;
mod poor_links;
pub(crate) mod reachability;
pub(crate) mod reception;
pub(crate) mod service;
pub(crate) mod standing;
pub(crate) mod strikes;
