//! The program `nft`, which loads the rules.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::RelayError;

/// A script normally takes a few milliseconds, or 0.2 s if it flushes a large set. It can take longer while other
/// programs are changing rules.
const NFT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `script` as one atomic transaction.
///
/// Keep scripts short, because `nft` inherits vipd's real-time priority. The packaged systemd unit does not allow
/// lowering that priority.
pub(super) async fn run(script: String) -> Result<(), RelayError> {
    let io = |source| RelayError::Io { what: "running nft", source };
    let mut child = Command::new("nft")
        .args(["-f", "-"])
        .env("LC_ALL", "C")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|e| if e.kind() == io::ErrorKind::NotFound { RelayError::NoNft } else { io(e) })?;
    let stdin = child.stdin.take();
    let feed = async move {
        // Ignore write errors. If nft exits early, its own error message is more useful than "broken pipe".
        if let Some(mut stdin) = stdin {
            let _ = stdin.write_all(script.as_bytes()).await;
        }
    };
    let finish = async { tokio::join!(feed, child.wait_with_output()).1 };
    let output = match tokio::time::timeout(NFT_TIMEOUT, finish).await {
        Ok(output) => output.map_err(io)?,
        Err(_elapsed) => return Err(io(io::ErrorKind::TimedOut.into())),
    };
    match output.status.signal() {
        Some(signal) => Err(RelayError::Crashed { signal, version: version().await }),
        None if output.status.success() => Ok(()),
        None => Err(refusal(&String::from_utf8_lossy(&output.stderr))),
    }
}

/// What `nft --version` prints.
async fn version() -> String {
    let output = Command::new("nft").arg("--version").kill_on_drop(true).output();
    match tokio::time::timeout(NFT_TIMEOUT, output).await {
        Ok(Ok(output)) if output.status.success() => {
            vipd_model::truncate(String::from_utf8_lossy(&output.stdout).trim())
        }
        Ok(_) | Err(_) => "of an unknown version".to_owned(),
    }
}

/// Converts nft's error output into a `RelayError`.
fn refusal(message: &str) -> RelayError {
    let has = |words| message.contains(words);
    if has("Operation not permitted") {
        RelayError::NotPermitted
    } else if has("No such file") && has("socket wildcard") {
        RelayError::NoModule("nft_socket")
    } else if has("No such file") && has("dup to") {
        RelayError::NoModule("nft_dup_ipv4 nft_dup_ipv6")
    } else if has("No such file") && has("fib ") {
        RelayError::NoModule("nft_fib_ipv4 nft_fib_ipv6")
    } else if (has("syntax error") || has("Operation not supported")) && has("socket wildcard") {
        RelayError::TooOld
    } else if has("Protocol not supported") || has("Operation not supported") {
        RelayError::NoModule("nf_tables")
    } else {
        let first = message.lines().find(|line| !line.trim().is_empty()).unwrap_or("it gave no reason");
        RelayError::Refused(vipd_model::truncate(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_names_its_cause() {
        for (message, words) in [
            (
                "netlink: Error: cache initialization failed: Operation not permitted\n",
                "CAP_NET_ADMIN is missing",
            ),
            (
                "src/mnl.c:59: Unable to initialize Netlink socket: Protocol not supported\n",
                "no module nf_tables",
            ),
            (
                "/dev/stdin:9:1-50: Error: Could not process rule: No such file or directory\ndup to 240.28.232.1\n",
                "no module nft_dup_ipv4",
            ),
            (
                "/dev/stdin:9:1-50: Error: Could not process rule: No such file or directory\nsocket wildcard 0 accept\n",
                "no module nft_socket",
            ),
            (
                "/dev/stdin:9:1-50: Error: Could not process rule: Operation not supported\nsocket wildcard 0 accept\n",
                "Linux 5.10",
            ),
            ("\n/dev/stdin:1:1-3: Error: syntax error\nfoo\n^^^\n", "Error: syntax error"),
            ("", "it gave no reason"),
        ] {
            let said = refusal(message).to_string();
            assert!(said.contains(words) && said.contains("resets connections"), "{said}");
        }
    }
}
