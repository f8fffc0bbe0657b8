//! Checks `[tls]`, which must either set `ca`, `cert` and `key`, or set `insecure = true`.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use toml::Spanned;

use super::inner;
use super::values::ConfigChecker;
use crate::raw::{self, TomlString, TomlTable};
use crate::reason::ConfigMistakeReason;
use crate::{ConfigTargetHost, TlsConfig};

pub(super) fn tls(
    c: &mut ConfigChecker,
    table: &TomlTable<raw::RawTlsConfig>,
    host: ConfigTargetHost,
) -> Option<TlsConfig> {
    let at = table.as_ref().map(Spanned::span);
    let raw = inner(table);
    if raw.and_then(|t| t.insecure.as_ref()).is_some_and(|v| *v.get_ref()) {
        // Discard any configured paths, so that the TLS files do not appear to be in use.
        return Some(TlsConfig { ca: None, cert: None, key: None, crl: None, insecure: true });
    }
    let Some(raw) = raw.filter(|t| t.ca.is_some() || t.cert.is_some() || t.key.is_some()) else {
        let places = at.map(|span| (span, "neither files nor insecure = true"));
        c.refuse(ConfigMistakeReason::NoTls, places.into_iter().collect());
        return None;
    };
    let keys = [
        ("tls.ca", &raw.ca, "ca = \"/etc/vipd/ca.pem\""),
        ("tls.cert", &raw.cert, "cert = \"/etc/vipd/az-a.pem\""),
        ("tls.key", &raw.key, "key = \"/etc/vipd/az-a.key\""),
    ];
    let [ca, cert, key] = keys.map(|(key, value, example)| {
        c.required(value, key, example, at.clone())?;
        file(c, key, value, host)
    });
    let crl = match &raw.crl {
        Some(_) => Some(file(c, "tls.crl", &raw.crl, host)?),
        None => None,
    };
    if let (ConfigTargetHost::This, Some(path), Some(value)) = (host, &key, &raw.key) {
        private(c, path, value);
    }
    Some(TlsConfig { ca: Some(ca?), cert: Some(cert?), key: Some(key?), crl, insecure: false })
}

fn file(
    c: &mut ConfigChecker,
    key: &'static str,
    value: &TomlString,
    host: ConfigTargetHost,
) -> Option<PathBuf> {
    match host {
        ConfigTargetHost::This => readable(c, key, value),
        ConfigTargetHost::Another => c.path(key, value),
    }
}

/// Accepts a file if this process can read a byte from it. Checking the mode is not enough, because access also depends
/// on the user.
fn readable(c: &mut ConfigChecker, key: &'static str, value: &TomlString) -> Option<PathBuf> {
    let path = c.path(key, value)?;
    let place = value.as_ref().map(|v| (v.span(), "this file")).into_iter().collect();
    let shown = path.display().to_string();
    match std::fs::metadata(&path) {
        // Reject anything but a regular file before opening it, because opening a FIFO could block forever.
        Ok(meta) if !meta.is_file() => {
            c.refuse(ConfigMistakeReason::TlsNotAFile { key, path: shown }, place);
            return None;
        }
        Ok(_) | Err(_) => {}
    }
    // Treat an empty file as missing, because it is probably still being written.
    let read = File::open(&path).and_then(|mut file| match file.read(&mut [0])? {
        0 => Err(io::Error::new(io::ErrorKind::NotFound, "it is empty")),
        _ => Ok(()),
    });
    if let Err(source) = read {
        c.refuse(ConfigMistakeReason::TlsFile { key, path: shown, source }, place);
        return None;
    }
    Some(path)
}

/// Returns a description of the problem if `mode` is too permissive for a private key. Modes up to 0640 are allowed.
/// Read access lets a user impersonate this member, and write access lets a user replace the key.
pub fn key_exposure(mode: u32) -> Option<&'static str> {
    if mode & 0o004 != 0 {
        Some("everybody on this host can read it")
    } else if mode & 0o002 != 0 {
        Some("everybody on this host can write it")
    } else if mode & 0o020 != 0 {
        Some("its group can write it")
    } else {
        None
    }
}

fn private(c: &mut ConfigChecker, path: &Path, value: &Spanned<String>) {
    let Ok(meta) = std::fs::metadata(path) else { return };
    let mode = meta.permissions().mode() & 0o7777;
    let Some(who) = key_exposure(mode) else { return };
    let reason = ConfigMistakeReason::TlsKeyMode { path: path.display().to_string(), mode, who };
    c.refuse(reason, vec![(value.span(), "this key")]);
}
