//! vipctl, the command-line tool for operators. Its code is in `src/ctl`.

fn main() -> std::process::ExitCode {
    vipd_ctl::main()
}
