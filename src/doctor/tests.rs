//! Tests of the checks: on files, on EC2's answers, and on the status of a group.

mod bind_lines;
mod ec2;
mod group;
mod health;
mod host;
mod own_ports;
mod service_ports;
