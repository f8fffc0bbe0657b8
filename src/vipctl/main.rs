//! vipctl, the command-line tool for operators. Its code is in `src/vipctl/command-line`.

fn main() -> std::process::ExitCode {
    vipctl_command_line::main()
}
