//! The global options of vipctl, which name the members and the credentials.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use vipctl_common::console::OutputFormat;
use vipctl_common::duration;

/// The admin socket of a member on this host.
pub const DEFAULT_ENDPOINT: &str = "unix:/run/vipd/admin.sock";

/// The options of every command.
#[derive(Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArguments {
    /// A member to ask, as http://, https:// or unix:PATH. Repeat the option to have several tried in order
    #[arg(long = "endpoint", value_name = "URL", global = true, value_delimiter = ',')]
    #[arg(env = "VIPCTL_ENDPOINTS", hide_env_values = true)]
    #[arg(default_value = DEFAULT_ENDPOINT)]
    pub endpoints: Vec<String>,
    /// The CA that issued the members' certificates, PEM. An https:// endpoint needs --ca, --cert and --key
    #[arg(long, value_name = "FILE", global = true, env = "VIPCTL_CA", hide_env_values = true)]
    pub ca: Option<PathBuf>,
    /// Your certificate, an operator's or a viewer's, PEM
    #[arg(
        long,
        value_name = "FILE",
        global = true,
        requires = "key",
        env = "VIPCTL_CERT",
        hide_env_values = true
    )]
    pub cert: Option<PathBuf>,
    /// Your certificate's key, PEM
    #[arg(
        long,
        value_name = "FILE",
        global = true,
        requires = "cert",
        env = "VIPCTL_KEY",
        hide_env_values = true
    )]
    pub key: Option<PathBuf>,
    /// The output format
    #[arg(short, long, value_enum, default_value = "table", global = true)]
    pub output: OutputFormat,
    /// How long to wait for an answer, over all endpoints: 500ms, 5s, 2m
    #[arg(long, value_name = "TIME", default_value = "5s", global = true)]
    #[arg(value_parser = duration::parse)]
    pub timeout: Duration,
}
