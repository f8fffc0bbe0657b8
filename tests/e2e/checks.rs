//! `health.tcp`, and the commands that `vipctl check` runs.
