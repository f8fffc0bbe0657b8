//! Verifies a request's signature as AWS does (IAM User Guide, "Create a signed AWS API request"). It shares no code with
//! the SDK.

use ring::{digest, hmac};

use super::fake_http::Asked;

/// The tests derive a secret key and a session token from their access key.
pub fn secret_of(access_key: &str) -> String {
    format!("secret/+{access_key}")
}

pub fn token_of(access_key: &str) -> String {
    format!("token/+{access_key}==")
}

/// Returns the access key of a request for `service`, if its signature and its session token are right.
pub fn signer<'a>(asked: &'a Asked, service: &str) -> Option<&'a str> {
    let rest = asked.header("authorization").strip_prefix("AWS4-HMAC-SHA256 Credential=")?;
    let (access_key, rest) = rest.split_once('/')?;
    let (names, signature) = rest.split_once(", SignedHeaders=")?.1.split_once(", Signature=")?;
    let time = asked.header("x-amz-date");
    let scope = format!("{}/eu-west-1/{service}/aws4_request", time.get(..8)?);

    let headers: String = names.split(';').map(|name| format!("{name}:{}\n", asked.header(name))).collect();
    let request = [&asked.method, &asked.path, "", &headers, names, &sha256(&asked.body)].join("\n");
    let text = ["AWS4-HMAC-SHA256", time, &scope, &sha256(request.as_bytes())].join("\n");
    let mut key = format!("AWS4{}", secret_of(access_key)).into_bytes();
    for part in scope.split('/').chain([text.as_str()]) {
        key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec();
    }
    let has_token = asked.header("x-amz-security-token") == token_of(access_key);
    (hex(&key) == signature && has_token && names.contains("host")).then_some(access_key)
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
