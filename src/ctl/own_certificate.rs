//! Warns the user before their own certificate expires, so that they do not find out during an incident.

use std::path::Path;
use std::sync::Once;

use vipd_runtime::clock;
use vipd_transport::tls::{Credentials, Identity, Lifetime};

use crate::render;

const WARNING_DAYS: i64 = 14;

/// Warns only once, although a command may connect many times.
pub(crate) fn warn_of_expiry(credentials: &Credentials, file: &Path) {
    static WARNED: Once = Once::new();
    let (from, until) = credentials.validity();
    let lifetime = Lifetime { from, until };
    let now = clock::wall();
    if lifetime.seconds_left(now) > WARNING_DAYS * 86_400 {
        return;
    }
    let warning =
        format!("your certificate {}: {}", lifetime.ending(now), renewal(&credentials.identity(), file));
    WARNED.call_once(|| render::warn(&[warning]));
}

fn renewal(Identity { role, name, .. }: &Identity, file: &Path) -> String {
    if file.ends_with("operator.pem") {
        return format!("renew it with vipctl init --renew {name}, which needs ca.key");
    }
    let role = role.into_str();
    format!(
        "renew it with vipctl certs issue {role} {name} --out NEW in the CA's directory, or ask your own CA"
    )
}
