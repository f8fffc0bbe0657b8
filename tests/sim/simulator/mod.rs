//! The simulator: a cluster of members that run the shipped code, and models of everything around them.
//!
//! `world` hands each run to the story that its plan names. No other module here knows the stories.
//!
//! | modules | job |
//! |---|---|
//! | `world`, `runner`, `panics` | run one seed, or many |
//! | `conditions`, `layout`, `chaos`, `gray`, `failover` | draw the set-up and the faults from the seed |
//! | `member`, `membership` | start, stop, add and remove the members |
//! | `disk`, `interface`, `kernels`, `haproxy`, `ports` | model a host |
//! | `network`, `lifelines`, `ec2`, `elastic_ips`, `clients` | model what lies between the hosts |

pub mod chaos;
pub mod clients;
pub mod conditions;
pub mod disk;
pub mod ec2;
pub mod elastic_ips;
pub mod failover;
pub mod gray;
pub mod haproxy;
pub mod interface;
pub mod kernels;
pub mod layout;
pub mod lifelines;
pub mod member;
pub mod membership;
pub mod network;
pub mod panics;
pub mod ports;
pub mod runner;
pub mod world;
