//! Where clients go.

pub mod assignment;
pub mod elected;
pub mod failback;
pub mod leaving;
pub mod servers;
