//! A PEM parser that tolerates common damage from editing, concatenating or copying files.
//!
//! rustls recognises a BEGIN or END marker only at the start of a line, and silently skips unrecognised text. If two
//! certificates were concatenated without a newline, it would read them as one. This module therefore splits the file
//! into blocks first. If a block cannot be parsed, the error includes its line number.

use std::borrow::Cow;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use vipd_model::truncate;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// The object identifier with which a PKCS #7 bundle begins, in DER (RFC 2315, section 14).
const SIGNED_DATA: [u8; 11] = [6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];

/// One block: `-----BEGIN LABEL-----` to `-----END LABEL-----`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Block {
    pub label: String,
    /// The 1-based line number of the block's BEGIN marker.
    pub line: usize,
    /// The PEM text of this block, normalized to have a newline after each marker.
    pub text: String,
}

/// Why a file cannot be read as PEM.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PemError {
    /// The file has no block of the wanted kind. `found` is the label of its first block, if any.
    #[error("has no {wanted} in PEM{}", .found.as_ref().map(|label| format!(", but a block {label}")).unwrap_or_default())]
    Absent { wanted: &'static str, found: Option<String> },
    #[error(
        "is in base64 without the lines -----BEGIN and -----END: base64 -d FILE decodes it, to PEM or to DER"
    )]
    Base64,
    #[error(
        "is a Java keystore, not PEM: keytool -importkeystore -deststoretype pkcs12 and openssl pkcs12 convert it"
    )]
    Keystore,
    #[error(
        "is a PKCS #7 bundle (.p7b): openssl pkcs7 -inform {form} -in FILE -print_certs -out FILE.pem converts it"
    )]
    Pkcs7 { form: &'static str },
    #[error(
        "has in line {line} an ENCRYPTED PRIVATE KEY, and vipd cannot ask for its passphrase: openssl pkey -in FILE -out \
         FILE.key removes the passphrase"
    )]
    Encrypted { line: usize },
    #[error("is in DER, not in PEM: openssl {command} -inform der -in FILE -out FILE.pem converts it")]
    Der { command: &'static str },
    #[error("is a PKCS #12 file, not PEM: openssl pkcs12 -in FILE -nodes -out FILE.pem converts it")]
    Pkcs12,
    #[error("has in line {line} the begin of a {label}, and no end of it; copy the file again, whole")]
    NoEnd { line: usize, label: String },
    #[error(
        "has in line {line} a marker that is not written as -----BEGIN ...-----, with five hyphens on each side"
    )]
    Marker { line: usize },
    #[error("has a damaged {label} that begins in line {line}; copy the file again")]
    Damaged { line: usize, label: String },
    #[error("has in line {line} a {label}, which vipd does not read: {command} converts it")]
    Kind { line: usize, label: String, command: &'static str },
}

/// The kind of object that a caller looks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wanted {
    Certificate,
    List,
    Key,
}

impl Wanted {
    fn name(self) -> &'static str {
        match self {
            Wanted::Certificate => "certificate",
            Wanted::List => "revocation list",
            Wanted::Key => "private key",
        }
    }

    fn takes(self, label: &str) -> bool {
        match self {
            // Old versions of OpenSSL used the label `X509 CERTIFICATE` (PEM_read_bio_X509).
            Wanted::Certificate => label == "CERTIFICATE" || label == "X509 CERTIFICATE",
            Wanted::List => label == "X509 CRL",
            Wanted::Key => ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"].contains(&label),
        }
    }

    /// Recognizes the labels of unsupported certificate and key formats, and returns a command to suggest to the user.
    /// The caller then reports an error instead of silently skipping the block.
    fn converted_by(self, label: &str) -> Option<&'static str> {
        match (self, label) {
            (Wanted::Certificate, "TRUSTED CERTIFICATE") => Some("openssl x509 -in FILE -out FILE.pem"),
            (Wanted::Certificate, "PKCS7" | "CMS") => {
                Some("openssl pkcs7 -in FILE -print_certs -out FILE.pem")
            }
            (Wanted::Key, "OPENSSH PRIVATE KEY" | "DSA PRIVATE KEY") => {
                Some("vipctl certs issue makes a key that TLS can use; nothing")
            }
            (Wanted::Certificate | Wanted::List | Wanted::Key, _) => None,
        }
    }

    fn der(self) -> PemError {
        PemError::Der {
            command: match self {
                Wanted::Certificate => "x509",
                Wanted::List => "crl",
                Wanted::Key => "pkey",
            },
        }
    }
}

/// Parses all objects of the `wanted` kind in a file. Fails if there are none.
pub(super) fn read<T: PemObject>(bytes: &[u8], wanted: Wanted) -> Result<Vec<T>, PemError> {
    wanted_blocks(bytes, wanted)?
        .into_iter()
        .map(|Block { label, line, text }| {
            T::from_pem_slice(text.as_bytes()).map_err(|_| PemError::Damaged { line, label })
        })
        .collect()
}

/// Returns each certificate in a file as a separate PEM block. Fails if there are none.
pub fn certificates(bytes: &[u8]) -> Result<Vec<Block>, PemError> {
    wanted_blocks(bytes, Wanted::Certificate)
}

/// Returns the first private key in a file as a separate PEM block.
pub fn private_key(bytes: &[u8]) -> Result<Block, PemError> {
    let mut all = wanted_blocks(bytes, Wanted::Key)?;
    Ok(all.swap_remove(0))
}

fn wanted_blocks(bytes: &[u8], wanted: Wanted) -> Result<Vec<Block>, PemError> {
    if let Some(error) = binary_format(bytes, wanted) {
        return Err(error);
    }
    let text = decode(bytes);
    let all = blocks(&text)?;
    if all.is_empty() && is_bare_base64(&text) {
        return Err(PemError::Base64);
    }
    let first_label = all.first().map(|block| truncate(&block.label));
    let mut found = Vec::new();
    for mut block in all {
        if let Some(command) = wanted.converted_by(&block.label) {
            return Err(PemError::Kind { line: block.line, label: block.label, command });
        }
        let is_encrypted =
            block.label == "ENCRYPTED PRIVATE KEY" || block.text.contains("Proc-Type: 4,ENCRYPTED");
        if wanted == Wanted::Key && is_encrypted {
            return Err(PemError::Encrypted { line: block.line });
        }
        // Check the content too, because Microsoft's CA gives PKCS #7 bundles the label `CERTIFICATE`.
        if wanted == Wanted::Certificate
            && CertificateDer::from_pem_slice(block.text.as_bytes()).is_ok_and(|der| is_pkcs7(&der))
        {
            return Err(PemError::Pkcs7 { form: "pem" });
        }
        if block.label == "X509 CERTIFICATE" {
            block.text = block.text.replace(" X509 CERTIFICATE-", " CERTIFICATE-");
        }
        if wanted.takes(&block.label) {
            found.push(block);
        }
    }
    if found.is_empty() {
        Err(PemError::Absent { wanted: wanted.name(), found: first_label })
    } else {
        Ok(found)
    }
}

/// Detects the binary formats in which CAs deliver certificates and keys, and returns an error that names the format.
fn binary_format(bytes: &[u8], wanted: Wanted) -> Option<PemError> {
    // DER begins with the SEQUENCE tag 0x30 and a length (X.690, section 8.1.3). Only keys are small enough to have a
    // one-byte length field, and their next field is a version number. PKCS #12 is recognized by the version number 3
    // after the length (RFC 7292, section 4).
    match bytes {
        [0xfe, 0xed, 0xfe, 0xed, ..] => Some(PemError::Keystore),
        _ if is_pkcs7(bytes) => Some(PemError::Pkcs7 { form: "der" }),
        [0x30, 0x80..=0x84, rest @ ..] => {
            let is_pkcs12 = rest.get(..6).is_some_and(|head| head.windows(3).any(|w| w == [2, 1, 3]));
            Some(if is_pkcs12 { PemError::Pkcs12 } else { wanted.der() })
        }
        [0x30, _, 2, 1, ..] => Some(wanted.der()),
        _ => None,
    }
}

fn is_pkcs7(der: &[u8]) -> bool {
    // The tag and the length of the SEQUENCE take two to six bytes.
    der.starts_with(&[0x30])
        && (2..=6).any(|at| der.get(at..).is_some_and(|rest| rest.starts_with(&SIGNED_DATA)))
}

/// Returns true if `text` looks like base64-encoded PEM (as in a Kubernetes secret) or base64-encoded DER.
fn is_bare_base64(text: &str) -> bool {
    ["LS0tLS1CRUdJTi", "MII", "MIG", "MHc"].iter().any(|start| text.trim_start().starts_with(start))
}

/// Decodes a file as UTF-8, or as UTF-16 if it starts with a UTF-16 byte order mark (common on Windows). A literal `\n`
/// in text copied from JSON becomes a newline. That is safe because base64 never contains a backslash.
///
/// One file may mix both encodings, because PowerShell appends UTF-16 text regardless of the file's encoding. Removing
/// the zero bytes turns all PEM blocks of a mixed file into ASCII.
fn decode(bytes: &[u8]) -> String {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = rest.chunks_exact(2).filter_map(|pair| pair.try_into().ok()).map(unit);
        char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
    };
    let text: Cow<'_, str> = match bytes {
        [0xff, 0xfe, rest @ ..] => Cow::Owned(utf16(rest, u16::from_le_bytes)),
        [0xfe, 0xff, rest @ ..] => Cow::Owned(utf16(rest, u16::from_be_bytes)),
        _ => String::from_utf8_lossy(bytes),
    };
    let ascii: Vec<u8> = bytes.iter().copied().filter(|byte| *byte != 0).collect();
    let ascii = String::from_utf8_lossy(&ascii);
    let text = if ascii.matches(BEGIN).count() > text.matches(BEGIN).count() { ascii } else { text };
    text.replace("\\r", "").replace("\\n", "\n").replace("\r\n", "\n").replace('\r', "\n")
}

/// Splits `text` into its PEM blocks, in order.
fn blocks(text: &str) -> Result<Vec<Block>, PemError> {
    let line_of = |offset: usize| text.get(..offset).unwrap_or("").matches('\n').count() + 1;
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(begin) = text.get(at..).and_then(|rest| rest.find(BEGIN)).map(|offset| at + offset) {
        between(text, at, begin)?;
        let line = line_of(begin);
        let rest = text.get(begin + BEGIN.len()..).unwrap_or("");
        let head = rest.split('\n').next().unwrap_or("");
        let Some((label, _)) = head.split_once(DASHES) else { return Err(PemError::Marker { line }) };
        let after_begin = rest.get(label.len() + DASHES.len()..).unwrap_or("");
        let end = format!("{DASHES}END {label}{DASHES}");
        let body = after_begin.split_once(&end).map(|(body, _)| body).filter(|body| !body.contains(BEGIN));
        let Some(body) = body else { return Err(PemError::NoEnd { line, label: label.to_owned() }) };
        // Tolerate lines that were indented for YAML, and newlines that a shell has turned into spaces.
        let lines: Vec<&str> = if body.contains(':') {
            body.lines().map(str::trim).collect()
        } else {
            body.split_whitespace().collect()
        };
        found.push(Block {
            text: format!("{BEGIN}{label}{DASHES}\n{}\n{end}\n", lines.join("\n").trim_matches('\n')),
            label: label.to_owned(),
            line,
        });
        at = begin + BEGIN.len() + label.len() + DASHES.len() + body.len() + end.len();
    }
    between(text, at, text.len())?;
    Ok(found)
}

/// Checks the text between two blocks for a damaged marker. For example, a word processor may have turned a marker's
/// hyphens into long dashes. Any other text is allowed.
fn between(text: &str, from: usize, to: usize) -> Result<(), PemError> {
    let first = text.get(..from).unwrap_or("").matches('\n').count() + 1;
    let is_dash = |c: char| matches!(c, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}');
    for (line, words) in (first..).zip(text.get(from..to).unwrap_or("").lines()) {
        let bare = words.trim_start().trim_start_matches(is_dash);
        let is_marker = bare.len() < words.trim_start().len()
            && (bare.trim_start().starts_with("BEGIN ") || bare.trim_start().starts_with("END "));
        if is_marker {
            return Err(PemError::Marker { line });
        }
    }
    Ok(())
}
