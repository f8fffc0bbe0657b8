//! A member's logs, responses and files reveal no secret.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, print_measurement, text, until};
use crate::harness::machine;
use crate::harness::status::others;

/// The secret key and the session token that the lab's IMDS returns for the role, and the prefix of its own tokens
/// (cluster/lab/src/imds.rs).
const IMDS_SECRETS: [&str; 3] = ["lab-secret", "lab-session-token", "AQAEALab"];

/// With the value of one of these headers, anybody could call IMDS or EC2 in the member's name.
const HEADERS: [&str; 3] = ["x-aws-ec2-metadata-token", "x-amz-security-token", "authorization"];

fn decode(pem: &str) -> Vec<u8> {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let (mut bits, mut held, mut bytes) = (0_u32, 0, Vec::new());
    for letter in pem.lines().filter(|l| !l.starts_with("-----")).flat_map(str::bytes) {
        let Some(value) = ALPHABET.iter().position(|a| *a == letter) else { continue };
        bits = (bits << 6) | u32::try_from(value).unwrap();
        held += 6;
        if held >= 8 {
            held -= 8;
            bytes.push(u8::try_from((bits >> held) & 0xff).unwrap());
        }
    }
    bytes
}

/// Returns the forms in which a program might print the key: PEM lines, hexadecimal, and a list of numbers.
fn spellings(pem: &str) -> Vec<String> {
    let mut all: Vec<String> =
        pem.lines().filter(|l| !l.starts_with("-----") && l.len() > 16).map(str::to_owned).collect();
    // A P-256 key has a fixed prefix of 36 bytes, followed by the 32 secret bytes (RFC 5208 and 5915).
    let der = decode(pem);
    let secret = &der[36..68];
    let hex = |part: &[u8]| part.iter().map(|b| format!("{b:02x}")).collect::<String>();
    let numbers = |part: &[u8]| part.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    for part in secret.chunks(16) {
        all.extend([hex(part), hex(part).to_uppercase(), numbers(part)]);
    }
    assert!(all.len() >= 8, "{all:?}");
    all
}

/// Returns true if the line shows the header's value instead of a placeholder. It recognizes `"name": "value"`, and
/// `name:value` as in a request that is about to be signed.
fn reveals_header(line: &str, header: &str) -> bool {
    let lower = line.to_ascii_lowercase();
    lower.match_indices(header).any(|(at, name)| {
        let rest = lower[at + name.len()..].trim_start_matches('"');
        let value = rest.strip_prefix(':').map(|v| v.trim_start_matches([' ', '"']));
        value.is_some_and(|v| !v.starts_with("** redacted") && !v.starts_with("sensitive"))
    })
}

/// Returns the contents of all files in the archive of `vipctl report`.
fn report(lab: &Lab, member: &str) -> String {
    let path = |file: &str| lab.dir.join(member).join(file).display().to_string();
    let (socket, archive) = (format!("unix:{}", path("admin.sock")), path("report.tar.gz"));
    let vipctl = [env!("CARGO_BIN_EXE_vipctl"), "--endpoint", &socket];
    lab.exec_in(
        member,
        &[&vipctl[..], &["report", "--config", &path("vipd.toml"), "--out", &archive]].concat(),
    );
    let all = lab.exec_in(member, &["tar", "-xzOf", &archive]);
    for part in ["\"seen_by\"", "\"findings\"", "# TYPE vipd_", "@th,64,128", "blackhole", "route_tables"] {
        assert!(all.contains(part), "{part} in {all}");
    }
    all
}

#[test]
#[ignore = "release: it needs the whole machine"]
fn logs_and_responses_contain_no_secret() {
    machine::whole("it loads the machine");
    let lab = Lab::up_with("secrets", &["--set", "log.filter=\"trace\"", "--set", "aws.reconcile_s=1"]);
    let owner = lab.steady();
    lab.wait_until_accepts_moves(&owner, others(&owner)[0]);
    let mut said: Vec<(String, String)> = Vec::new();
    let mut ask = |member: &str, verb: &[&str]| {
        let output = lab.vipctl(member, verb);
        said.push((format!("{member}: vipctl {verb:?}"), text(&output.stdout) + &text(&output.stderr)));
        output.status.code()
    };
    assert_eq!(ask(&owner, &["transfer-leader", "--to", others(&owner)[0]]), Some(0));
    for member in MEMBERS {
        for verb in [&["status"][..], &["history"], &["routes"], &["doctor"], &["iam-policy"]] {
            ask(member, verb);
        }
    }
    for member in MEMBERS {
        said.push((format!("{member}: metrics"), lab.get(member, "127.0.0.1:9407", "/metrics").unwrap().1));
    }
    // The logs must show the signed requests. Otherwise the search for secrets would prove nothing.
    until("the log has requests to EC2 and IMDS", BOUND, || {
        let logs = MEMBERS.map(|m| lab.vipd_log(m));
        holds(logs.iter().all(|log| log.contains("TRACE") && log.contains("DescribeRouteTables")), || {
            format!("{:?}", logs.map(|log| log.len()))
        })
    });
    for member in MEMBERS {
        said.push((format!("{member}: log"), lab.vipd_log(member)));
    }
    said.push((format!("{owner}: report"), report(&lab, &owner)));
    let tunnel = std::fs::read_to_string(lab.dir.join(&owner).join("data/tunnel-secrets")).unwrap();
    // Search only for the end of each secret, because nft omits leading zeros.
    let tunnel = tunnel.lines().map(|line| line[line.len() - 24..].to_owned());
    let keys = MEMBERS.map(|m| std::fs::read_to_string(lab.dir.join(m).join(format!("{m}.key"))).unwrap());
    let secrets: Vec<String> = keys
        .iter()
        .flat_map(|key| spellings(key))
        .chain(IMDS_SECRETS.map(str::to_owned))
        .chain(tunnel)
        .collect();
    let mut found = Vec::new();
    for (what, words) in &said {
        for line in words.lines() {
            let secret = secrets.iter().any(|secret| line.contains(secret.as_str()));
            let header = HEADERS.iter().any(|header| reveals_header(line, header));
            if secret || header {
                found.push(format!("{what}: {}", line.chars().take(400).collect::<String>()));
            }
        }
    }
    assert!(found.is_empty(), "{} lines, the first: {:#?}", found.len(), &found[..found.len().min(8)]);
    let bytes: usize = said.iter().map(|(_, words)| words.len()).sum();
    print_measurement(&format!("{bytes} bytes of logs and answers, no secret in them"));
}

#[test]
fn the_detector_recognizes_secret_headers() {
    for line in [
        "\"x-amz-security-token\": \"abc\"",
        "x-aws-ec2-metadata-token:abc",
        "{\"authorization\": \"AWS4-HMAC-SHA256 Credential=x\"}",
        "x-amz-security-token;x-amz-security-token:abc",
    ] {
        assert!(HEADERS.iter().any(|h| reveals_header(line, h)), "{line}");
    }
    for line in [
        "\"authorization\": ** redacted (length=245) **, \"x-amz-security-token\": ** redacted",
        "signed headers: host;x-amz-security-token;x-amz-date",
        "\"x-aws-ec2-metadata-token-ttl-seconds\": \"21600\"",
        "AuthSchemeId { scheme_id: \"x-aws-ec2-metadata-token\" }",
    ] {
        assert!(!HEADERS.iter().any(|h| reveals_header(line, h)), "{line}");
    }
}

fn open_files(process: &Path) -> Vec<PathBuf> {
    let all = std::fs::read_dir(process.join("fd")).unwrap();
    all.filter_map(|fd| std::fs::read_link(fd.unwrap().path()).ok()).collect()
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

/// vipd also has no file open in a temporary directory, and dumps no core.
#[test]
fn vipd_keeps_its_files_private() {
    let most = getrlimit(Resource::Core).maximum;
    setrlimit(Resource::Core, Rlimit { current: most, maximum: most }).unwrap();
    assert_ne!(most, Some(0), "members inherit this, and have to switch it off themselves");
    let inherited = open_files(Path::new("/proc/self"));
    let lab = Lab::up("files");
    lab.steady();
    for member in MEMBERS {
        let dir = lab.dir.join(member);
        assert_eq!(mode(&dir.join("data")), 0o700);
        assert_eq!(mode(&dir.join("admin.sock")), 0o660);
        let proc = Path::new("/proc").join(lab.pid(member).as_raw_nonzero().to_string());
        let limits = std::fs::read_to_string(proc.join("limits")).unwrap();
        let core: Vec<&str> = limits
            .lines()
            .find_map(|l| l.strip_prefix("Max core file size"))
            .unwrap()
            .split_whitespace()
            .collect();
        assert_eq!(core[..2], ["0", "0"], "{limits}");
        let stray: Vec<_> = open_files(&proc)
            .into_iter()
            .filter(|to| ["/tmp", "/var/tmp", "/dev/shm"].iter().any(|t| to.starts_with(t)))
            .filter(|to| !to.starts_with(&lab.dir) && !inherited.contains(to))
            .collect();
        assert!(stray.is_empty(), "{member}: {stray:?}");
    }
}
