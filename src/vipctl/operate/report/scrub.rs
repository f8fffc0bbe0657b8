//! Removes secrets from the files of a report. Secrets are matched by pattern, so their values need not be known in
//! advance.

const REMOVED: &str = "[removed]";

const EXTERNAL_ID: &str = "assume_role_external_id";

/// Keywords that indicate a secret. If a keyword occurs in the name of an option, or in a name followed by `=` or `:`,
/// the rest of the line is removed. Matching ignores case, and treats `-` as `_`.
const LABELS: [&str; 14] = [
    EXTERNAL_ID,
    "externalid",
    "authorization",
    "cookie",
    "password",
    "passwd",
    "passphrase",
    "secret",
    "access_key",
    "accesskey",
    "api_key",
    "apikey",
    "auth",
    "token",
];

/// A `0x` number with at least this many digits is treated as a secret. The threshold is below the 32 hexadecimal
/// digits of a tunnel secret, because nft omits leading zeros. Numbers that are useful for debugging are all shorter
/// than the threshold.
const SECRET_DIGITS_MIN: usize = 17;

/// The minimum length at which a base64 string is treated as a secret. An AWS secret access key has 40 characters, and
/// session tokens and PEM lines are longer.
const TOKEN_LENGTH_MIN: usize = 40;

pub(super) struct SecretScrubber {
    /// The value of `aws.assume_role_external_id`. It is matched literally, because it has no recognizable format.
    external_id: Option<String>,
}

impl SecretScrubber {
    /// Creates a scrubber that also removes the external ID found in `configuration`. The text need not be valid TOML.
    pub(super) fn new(configuration: &str) -> Self {
        let text = without_comments(configuration);
        let value = text.split_once(EXTERNAL_ID).and_then(|(_, rest)| {
            let value = rest.split_once('=')?.1.trim_start().trim_start_matches(['"', '\'']).trim_start();
            value.split(['"', '\'', '\n']).next()
        });
        Self { external_id: value.map(str::trim).filter(|id| !id.is_empty()).map(str::to_owned) }
    }

    pub(super) fn scrub(&self, text: &str) -> String {
        let text = self.external_id.as_ref().map_or_else(|| text.to_owned(), |id| text.replace(id, REMOVED));
        let mut is_in_key = false;
        let mut scrubbed = String::new();
        for line in text.lines() {
            is_in_key |= line.contains("-----BEGIN") && line.contains("PRIVATE KEY");
            if is_in_key {
                scrubbed.push_str(REMOVED);
            } else {
                scrubbed.push_str(&without_tokens(&without_url_secrets(&unlabelled(line))));
            }
            scrubbed.push('\n');
            is_in_key &= !line.contains("-----END");
        }
        scrubbed
    }
}

/// Strips the comments from `configuration`, because they may contain secrets. Line numbers are preserved.
pub(super) fn without_comments(configuration: &str) -> String {
    configuration
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().trim_end().to_owned() + "\n")
        .collect()
}

fn unlabelled(line: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c);
    let mut end = 0;
    for piece in line.split_inclusive(is_separator) {
        let name = piece.trim_end_matches(is_separator);
        let (start, rest) = line.split_at(end + name.len());
        let is_assigned = rest.trim_start_matches(['"', '\'', '\\', ' ']).starts_with(['=', ':']);
        if is_label(name) && (is_assigned || name.starts_with('-')) {
            return format!("{start} {REMOVED}");
        }
        end += piece.len();
    }
    line.to_owned()
}

fn is_label(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('-', "_") + "_";
    LABELS.iter().any(|label| name.contains(&format!("{label}_")))
}

/// Reduces each URL in `line` to its scheme, host and port. A `spiffe://` URL keeps its path, because it is the
/// identity in a certificate.
fn without_url_secrets(line: &str) -> String {
    let mut parts = line.split("://");
    let mut scrubbed = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (url, rest) = part.split_at(part.find([' ', '"', '\'', '\\']).unwrap_or(part.len()));
        let url = match url.split_once(['/', '?']) {
            _ if scrubbed.ends_with("spiffe") => url.to_owned(),
            // Remove the host too, because the `@` is ambiguous. It may be part of the path, or it may follow a
            // password that contains a slash.
            Some((_, path)) if path.contains('@') => REMOVED.to_owned(),
            Some((host, path)) if !path.is_empty() => format!("{host}/{REMOVED}"),
            _ => url.to_owned(),
        };
        let url = url.rsplit_once('@').map_or_else(|| url.clone(), |(_, host)| format!("{REMOVED}@{host}"));
        scrubbed += &format!("://{url}{rest}");
    }
    scrubbed
}

fn without_tokens(line: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"+/".contains(c);
    let mut scrubbed = String::new();
    for piece in line.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        if is_token(word) {
            scrubbed.push_str(&piece.replacen(word, REMOVED, 1));
        } else {
            scrubbed.push_str(piece);
        }
    }
    scrubbed
}

fn is_token(word: &str) -> bool {
    let has = |test: fn(&u8) -> bool| word.as_bytes().iter().any(test);
    let is_key_id = word
        .split('/')
        .any(|part| part.len() >= 16 && (part.starts_with("AKIA") || part.starts_with("ASIA")));
    let is_number = match word.strip_prefix("0x") {
        Some(digits) => digits.len() >= SECRET_DIGITS_MIN,
        // Older versions of nft print a secret in decimal. Require more than 20 digits, so that AWS IDs (17 digits) and
        // Raft IDs (up to 20) stay in the report.
        None => word.len() > 20 && word.bytes().all(|digit| digit.is_ascii_hexdigit()),
    };
    let is_base64 =
        word.len() >= TOKEN_LENGTH_MIN && has(u8::is_ascii_uppercase) && has(u8::is_ascii_lowercase);
    is_key_id || is_number || is_base64
}
