//! PEM files as people save, concatenate and copy them.

use vipd_transport::tls::{describe, private_key};

/// Creates two self-signed certificates. Returns both in PEM, their serial numbers, and the first one in DER.
#[allow(clippy::unwrap_used, reason = "only the tests below call it")]
fn two_certificates() -> ([String; 2], Vec<Vec<u8>>, Vec<u8>) {
    let make = |name: &str| {
        let key = rcgen::KeyPair::generate().unwrap();
        rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap().self_signed(&key).unwrap()
    };
    let [a, b] = ["a", "b"].map(make);
    let pems = [a.pem(), b.pem()];
    let serials = pems.iter().flat_map(|pem| serials(pem.as_bytes()).unwrap()).collect();
    (pems, serials, a.der().to_vec())
}

fn serials(file: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let all = describe(file).map_err(|error| error.to_string())?;
    Ok(all.into_iter().map(|one| one.serial_bytes).collect())
}

fn utf16(text: &str) -> Vec<u8> {
    [0xff, 0xfe].into_iter().chain(text.encode_utf16().flat_map(u16::to_le_bytes)).collect()
}

#[test]
fn concatenated_certificates_are_read_in_any_encoding() {
    let ([a, b], both, _) = two_certificates();
    assert!(both.len() == 2 && both[0] != both[1]);
    let plain = format!("{a}{b}");
    for (how, file) in [
        ("as they are", plain.clone().into_bytes()),
        ("without a newline between", format!("{}{b}", a.trim_end()).into_bytes()),
        ("with a byte order mark", format!("\u{feff}{plain}").into_bytes()),
        ("from Windows", plain.replace('\n', "\r\n").into_bytes()),
        ("from an old Mac", plain.replace('\n', "\r").into_bytes()),
        ("in UTF-16", utf16(&plain)),
        ("indented", plain.replace('\n', "\n    ").into_bytes()),
        ("with blank lines", plain.replace('\n', "\n\n").into_bytes()),
        ("in one line", plain.replace('\n', " ").into_bytes()),
        ("with comments", format!("# the old CA: 2025\n{a}\nBag Attributes\n{b}# end").into_bytes()),
        ("with a label of old", plain.replace("CERTIFICATE", "X509 CERTIFICATE").into_bytes()),
    ] {
        assert_eq!(serials(&file), Ok(both.clone()), "{how}");
    }
}

#[test]
fn no_certificate_is_skipped_in_silence() {
    let ([a, b], _, der) = two_certificates();
    let cut: String = b.lines().take(3).collect::<Vec<_>>().join("\n");
    for (how, file) in [
        ("cut off at the end", format!("{a}{cut}").into_bytes()),
        ("cut off in the middle", format!("{cut}\n{a}").into_bytes()),
        ("with long dashes", format!("{a}{}", b.replace("-----", "\u{2014}\u{2014}-")).into_bytes()),
        ("with a wrong character", format!("{a}{}", b.replacen("MII", "M!I", 1)).into_bytes()),
        ("appended in UTF-16", [a.as_bytes(), &utf16(&b)].concat()),
        ("appended to UTF-16", [&utf16(&a), b.as_bytes()].concat()),
        ("from JSON", a.replace('\n', "\\n").into_bytes()),
    ] {
        assert!(serials(&file).expect_err(how).starts_with("has a damaged certificate in PEM"), "{how}");
    }
    let error = serials(&der).expect_err("DER");
    assert!(
        error.starts_with("has no certificate in PEM") && error.contains("openssl converts DER"),
        "{error}"
    );
}

#[test]
fn an_encrypted_key_is_explained() {
    let plain = rcgen::KeyPair::generate().unwrap();
    let key = private_key(plain.serialize_pem().replace('\n', "\r\n").as_bytes()).unwrap();
    assert_eq!(key.secret_der(), plain.serialize_der());
    for encrypted in [
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMII=\n-----END ENCRYPTED PRIVATE KEY-----\n",
        "-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nMII=\n-----END EC PRIVATE KEY-----\n",
    ] {
        let error = private_key(encrypted.as_bytes()).expect_err("is refused").to_string();
        assert!(error.contains("removes a passphrase"), "{error}");
    }
}
