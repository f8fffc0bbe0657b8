//! Warns the user before their own certificate expires, so that they do not find out during an incident.

use std::path::Path;
use std::sync::Once;

use vipctl_common::cluster_dir::has_run_in;
use vipctl_common::console;
use vipctl_common::shell::shell_word;
use vipd_runtime::clock;
use vipd_transport::tls::{CertificateIdentity, TlsCredentials};

const WARNING_DAYS: i64 = 14;

/// Warns only once, although a command may connect many times.
pub(crate) fn warn_of_expiry(credentials: &TlsCredentials, file: &Path) {
    static WARNED: Once = Once::new();
    let lifetime = credentials.lifetime();
    let now = clock::wall();
    if lifetime.seconds_left(now) > WARNING_DAYS * 86_400 {
        return;
    }
    let warning =
        format!("your certificate {}: {}", lifetime.ending(now), renewal(&credentials.identity(), file));
    WARNED.call_once(|| console::warn(&[warning]));
}

fn renewal(CertificateIdentity { role, name, .. }: &CertificateIdentity, file: &Path) -> String {
    if file.ends_with("operator.pem") {
        let dir = file.with_file_name(".");
        let dir = if has_run_in(&dir) {
            shell_word(&dir.components().as_path().to_string_lossy())
        } else {
            "DIR".to_owned()
        };
        return format!("renew it with vipctl init --renew {name} --dir {dir}, which needs ca.key there");
    }
    let role = role.into_str();
    format!(
        "renew it with vipctl certs issue {role} {name} --out NEW in the CA's directory, or ask your own CA"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_renewal_of_inits_certificate_names_its_directory() {
        let identity = CertificateIdentity {
            cluster: "edge".parse().unwrap(),
            role: vipd_transport::tls::AccessRole::Operator,
            name: "admin".parse().unwrap(),
        };
        let dir = tempfile::tempdir().unwrap();
        let advice = || renewal(&identity, &dir.path().join("operator.pem"));
        assert!(advice().contains("vipctl init --renew admin --dir DIR,"), "{}", advice());
        std::fs::write(dir.path().join("setup.json"), "").unwrap();
        assert!(advice().contains(&format!("--dir {},", dir.path().display())), "{}", advice());
    }
}
