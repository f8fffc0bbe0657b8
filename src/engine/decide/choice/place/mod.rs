//! Where clients go. Start with [`choose`], which decides every move. The other files give it its arguments.
//!
//! | the clients of | the members' offers | who asks |
//! |---|---|---|
//! | the VIP | [`vip`] | the [`owner`], and a newly [`elected`] leader |
//! | a route table or an Elastic IP | [`possible_assignee`] | the [`assignment`], for the pools that [`assignees`] forms |
//!
//! A drain, a transfer and a stop ask in [`requests`]. [`reasons`] says why clients stay, [`motives`] why they leave, and
//! [`passed_over`] why they do not go to another member. [`next_assignees`] collects those words for an assignment.

pub(crate) mod assignees;
pub(crate) mod assignment;
pub(crate) mod choose;
pub(crate) mod elected;
pub(crate) mod motives;
pub(crate) mod next_assignees;
pub(crate) mod owner;
pub(crate) mod passed_over;
pub(crate) mod possible_assignee;
pub(crate) mod reasons;
pub(crate) mod requests;
pub(crate) mod vip;
