//! The link between the owner and the other members flaps.

use std::time::Duration;

use crate::lab::{BOUND, Lab, holds, until};
use crate::machine;
use crate::status::others;

/// The link goes down and up this many times, once a second.
const FLAPS: u64 = 60;
const HALF_PERIOD: Duration = Duration::from_millis(500);
