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

#[test]
fn concatenated_certificates_are_read_in_any_encoding() {
    let ([a, b], both, _) = two_certificates();
    assert!(both.len() == 2 && both[0] != both[1]);
    let plain = format!("{a}{b}");
    let utf16 = |text: &str| {
        let units = text.encode_utf16().flat_map(u16::to_le_bytes);
        [0xff, 0xfe].into_iter().chain(units).collect::<Vec<u8>>()
    };
    for (how, file) in [
        ("as they are", plain.clone().into_bytes()),
        ("without a newline between", format!("{}{b}", a.trim_end()).into_bytes()),
        ("with a byte order mark", format!("\u{feff}{plain}").into_bytes()),
        ("from Windows", plain.replace('\n', "\r\n").into_bytes()),
        ("from an old Mac", plain.replace('\n', "\r").into_bytes()),
        ("in UTF-16", utf16(&plain)),
        ("appended in UTF-16", [a.as_bytes(), &utf16(&b)].concat()),
        ("appended in UTF-16 without a mark", [a.as_bytes(), &utf16(&b)[2..]].concat()),
        ("appended to UTF-16", [&utf16(&a), b.as_bytes()].concat()),
        ("indented", plain.replace('\n', "\n    ").into_bytes()),
        ("from JSON", plain.replace('\n', "\\n").into_bytes()),
        ("in one line", plain.replace('\n', " ").into_bytes()),
        ("with comments", format!("# the old CA: 2025\n{a}\nBag Attributes\n{b}# end").into_bytes()),
        ("with a label of old", plain.replace("CERTIFICATE", "X509 CERTIFICATE").into_bytes()),
    ] {
        assert_eq!(serials(&file), Ok(both.clone()), "{how}");
    }
}

#[test]
fn a_damaged_file_is_explained() {
    let ([a, b], _, der) = two_certificates();
    let lines = a.lines().count();
    let said = |text: String| serials(text.as_bytes()).expect_err("is refused");
    let cut: String = b.lines().take(3).collect::<Vec<_>>().join("\n");
    assert!(
        said(format!("{a}{cut}"))
            .starts_with(&format!("has in line {} the begin of a CERTIFICATE", lines + 1))
    );
    assert!(said(format!("{cut}\n{a}")).starts_with("has in line 1 the begin of a CERTIFICATE, and no end"));
    let dashes = b.replace("-----", "\u{2014}\u{2014}-");
    assert!(said(format!("{a}{dashes}")).starts_with(&format!("has in line {} a marker", lines + 1)));
    let damaged = b.replacen("MII", "M!I", 1);
    assert!(said(format!("{a}{damaged}")).contains("a damaged CERTIFICATE"));
    let trusted = b.replace("CERTIFICATE", "TRUSTED CERTIFICATE");
    assert!(said(format!("{a}{trusted}")).contains("openssl x509 -in"));
    assert_eq!(serials(b"").expect_err("empty"), "has no certificate in PEM");
    assert!(serials(&der).expect_err("DER").contains("openssl x509 -inform der"));
}

#[test]
fn an_encrypted_key_is_explained() {
    let key = |text: &str| private_key(text.as_bytes()).map(|block| block.text);
    let plain = rcgen::KeyPair::generate().unwrap().serialize_pem();
    assert_eq!(key(&plain.replace('\n', "\r\n")).unwrap().trim(), plain.trim());
    for encrypted in [
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMII=\n-----END ENCRYPTED PRIVATE KEY-----\n",
        "-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nMII=\n-----END EC PRIVATE KEY-----\n",
    ] {
        let error = key(encrypted).expect_err("is refused").to_string();
        assert!(error.contains("ENCRYPTED PRIVATE KEY") && error.contains("openssl pkey"), "{error}");
    }
}
