//! Tests of the checks: on files, and on the status of a group.

mod bind_lines;
mod group;
mod health;
mod host;
mod own_ports;
mod service_ports;
