//! The files of one rollout, and their form on the way to a host.

use std::collections::BTreeMap;
use std::io::{self, BufRead, ErrorKind, Read as _};
use std::path::Path;

use serde::{Deserialize, Serialize};
use vipctl_common::error::CliError;

use super::file_error;

/// The content of each file, by its name. A name is an absolute path, or one below the main file's directory.
#[derive(Clone, Default)]
pub(crate) struct HaproxyFileSet(pub BTreeMap<String, Vec<u8>>);

impl HaproxyFileSet {
    /// Returns one line of JSON with the names and the sizes, followed by the contents.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let sizes: BTreeMap<&String, usize> =
            self.0.iter().map(|(name, content)| (name, content.len())).collect();
        let mut bytes = format!("{}\n", serde_json::json!(sizes)).into_bytes();
        self.0.values().for_each(|content| bytes.extend(content));
        bytes
    }

    pub(crate) fn decode(mut input: impl BufRead) -> io::Result<Self> {
        let mut header = String::new();
        input.read_line(&mut header)?;
        let mut files = BTreeMap::new();
        for (name, size) in serde_json::from_str::<BTreeMap<String, u64>>(&header)? {
            let mut content = Vec::new();
            if (&mut input).take(size).read_to_end(&mut content)? as u64 != size {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            files.insert(name, content);
        }
        Ok(Self(files))
    }

    pub(crate) fn digests(&self) -> BTreeMap<String, FileDigest> {
        self.0.iter().map(|(name, content)| (name.clone(), FileDigest::of(content))).collect()
    }
}

/// The SHA-256 of a file's content, in hexadecimal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct FileDigest(String);

impl FileDigest {
    pub(crate) fn of(content: &[u8]) -> Self {
        let digest = ring::digest::digest(&ring::digest::SHA256, content);
        Self(digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// Returns `None` if the file does not exist.
    pub(super) fn of_file(path: &Path) -> Result<Option<Self>, CliError> {
        Ok(read_if_present(path)?.map(|content| Self::of(&content)))
    }
}

/// Finds a key in PEM, and the file of `tls-ticket-keys`, each of whose lines is 48 or 80 bytes in Base64.
pub(crate) fn has_private_key(content: &[u8]) -> bool {
    let text = String::from_utf8_lossy(content);
    let is_ticket_key = |line: &str| {
        matches!(line.len(), 64 | 108)
            && line.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=".contains(&byte))
    };
    text.contains("PRIVATE KEY-----") || (!text.trim().is_empty() && text.trim().lines().all(is_ticket_key))
}

pub(super) fn read_if_present(path: &Path) -> Result<Option<Vec<u8>>, CliError> {
    match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(file_error("read", path)),
    }
}
