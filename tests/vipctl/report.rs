//! `vipctl report` while vipd is down, with stand-ins for the host's programs. tests/e2e/secrets.rs covers a running
//! member.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::os::unix::fs::PermissionsExt as _;

use super::*;

/// Every secret in the inputs contains one of these strings.
const SECRETS: [&str; 5] = ["hunter2", "tenant-7", "ASIAIOSFODNN7", "K7MDENG", "c0ffee"];

/// This configuration is invalid, but its secrets must still be removed.
const CONFIGURATION: &str = "cluster = 'edge' # root has hunter2
[aws]
assume_role_external_id = 'tenant-7'
[health]
http = \"http://probe:hunter2@127.0.0.1/up?key=hunter2\"
";

const PROGRAMS: &str = r#"
cat >journalctl <<'END'
#!/bin/sh
echo 'INFO claimed eni-0123456789abcdef0 request=5f6b3c1e-8a55-4d0c-9f0e-0d1b2c3d4e5f'
echo 'WARN the proxy http://vipd:hunter2@proxy:3128 refuses; STS denies tenant-7'
echo 'TRACE "x-amz-security-token": "hunter2"'
echo 'WARN http check http://127.0.0.1:8404/up/hunter2 fails for spiffe://edge/member/az-a'
printf 'WARN curl %s\n' --secret=hunter2 '-H "X-Api-Key: hunter2"' '--password hunter2' '"--db-password", "hunter2"'
echo 'WARN http://lb/hunter2@hunter2 and http://probe:hunter2/hunter2@lb'
echo 'INFO vipd::raft::secrets: the token has expired'
echo 'TRACE AWS_SECRET_ACCESS_KEY=hunter2'
echo 'TRACE Credential=ASIAIOSFODNN7EXAMPLE/20260101 and wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY'
printf '%s\n' '-----BEGIN PRIVATE KEY-----' hunter2 '-----END PRIVATE KEY-----' 'INFO stopping'
END
printf '#!/bin/sh\necho "@th,64,128 0xc0ffee0123456789abcdef012345678 goto directions"\n' >nft
printf '#!/bin/sh\necho "Cannot open netlink socket" >&2; exit 1\n' >ip
chmod +x journalctl nft ip
"#;

#[tokio::test]
async fn a_report_without_vipd_leaks_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let shell = |script: &str| {
        let output =
            std::process::Command::new("sh").args(["-ec", script]).current_dir(dir).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout).to_owned()
    };
    shell(PROGRAMS);
    std::fs::write(dir.join("vipd.toml"), CONFIGURATION).unwrap();
    let report = async || {
        let arguments = ["report", "--config", "vipd.toml", "--out", "report.tar.gz", "-o", "json"];
        command(&["unix:none.sock"], &arguments).env("PATH", dir).current_dir(dir).output().await.unwrap()
    };
    let output = report().await;
    assert_eq!(code(output.status), 0, "{}", text(&output.stdout));
    let incomplete = json(&output)["incomplete"].to_string();
    assert!(incomplete.contains("status.json") && !incomplete.contains("journal"), "{incomplete}");
    assert_eq!(dir.join("report.tar.gz").metadata().unwrap().permissions().mode() & 0o777, 0o600);

    let all = shell("tar -xzOf report.tar.gz");
    assert_eq!(SECRETS.map(|secret| all.lines().find(|line| line.contains(secret))), [None; 5]);
    for kept in [
        "claimed eni-0123456789abcdef0 request=5f6b3c1e-8a55-4d0c-9f0e-0d1b2c3d4e5f",
        "@proxy:3128 refuses",
        "INFO stopping",
        "http://127.0.0.1:8404/[removed] fails for spiffe://edge/member/az-a",
        "secrets: the token has expired",
        "goto directions",
        "cluster = 'edge'",
        "no endpoint reached",
        "Cannot open netlink socket",
        concat!("vipctl ", env!("CARGO_PKG_VERSION")),
    ] {
        assert!(all.contains(kept), "{kept} in {all}");
    }
    assert_eq!(code(report().await.status), 4, "an archive is never replaced");
}
