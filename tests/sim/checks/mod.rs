//! Observes a run, and judges it. The referee checks the properties in `invariants/` at every event. The other modules
//! judge what the clients get, and what the members say about that.

pub mod budget;
pub mod harm;
pub mod judge;
pub mod losses;
pub mod referee;
pub mod verdicts;

/// A property's name, and how it was broken.
pub type BrokenProperty = (&'static str, String);
