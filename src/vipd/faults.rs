//! The daemon, built with the `fault-points` feature (src/runtime/fault.rs). The binary has a different name so that it does
//! not overwrite the normal build.

#[path = "main.rs"]
mod daemon;

fn main() -> std::process::ExitCode {
    daemon::main()
}
