//! Where clients go. Start with [`choose`], which decides every move. The other files give it its arguments.
//!
//! | the clients of | the members' offers | who asks |
//! |---|---|---|
//! | the VIP | [`vip`] | the [`owner`], and a newly [`elected`] leader |
//! | a route table or an Elastic IP | [`possible_server`] | the [`assignment`], for the pools that [`servers`] forms |
//!
//! A drain, a transfer and a stop ask in [`requests`]. [`reasons`] says why clients stay.

pub mod assignment;
pub mod choose;
pub mod elected;
pub mod owner;
pub mod possible_server;
pub mod reasons;
pub mod requests;
pub mod servers;
pub mod vip;
