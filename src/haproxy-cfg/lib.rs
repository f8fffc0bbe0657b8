//! Finds HAProxy's configuration on this host, and parses it into typed sections.
//!
//! Invariant: what the files do not tell is unknown, and never a guess. The parser evaluates no `.if`, and resolves no host name.
//!
//! ```text
//!   unit --> launch --paths, variables--> files --lines--> words --> parser --> ParsedHaproxyCfg --> intervals
//!              '--> process (for a rollout)                      '--> digest
//! ```

#![warn(unreachable_pub)]

mod address;
mod bind;
mod digest;
mod doubt;
pub mod files;
mod intervals;
mod launch;
mod model;
mod parser;
pub mod process;
pub mod reload_note;
mod response;
pub mod rollout_summary;
mod rules;
mod section;
mod server;
#[cfg(test)]
mod tests;
mod unit;
mod words;

pub use self::bind::BindLine;
pub use self::digest::HaproxyCfgDigest;
pub use self::doubt::HaproxyCfgUncertainty;
pub use self::model::{
    FrontendSection, MaybeKnown, ParsedHaproxyCfg, ProxyMode, ProxySection, ProxySectionSettings,
};
pub use self::response::{HaproxyLocalResponse, error_file_closes};
pub use self::rules::{BackendFallbackRule, FallbackTarget};
pub use self::server::BackendServerOptions;
