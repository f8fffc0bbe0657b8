//! Stand-ins for the program `nft`. They exist only in the test's own mount namespace, where the real program stays
//! available as `/run/nft`.

use crate::network::sh;

/// Replaces nft by a shell script.
pub fn replace(script: &str) {
    std::fs::write("/run/script", format!("#!/bin/sh\n{script}\n")).unwrap();
    sh("nft=$(readlink -f \"$(command -v nft)\"); cp \"$nft\" /run/nft; chmod +x /run/script
        mount --bind /run/script \"$nft\"");
}

/// Makes the rules that are loaded from now on stay new for an hour. They normally settle after a second, which a test on
/// a slow machine would miss.
pub fn keep_rules_new() {
    replace(
        r#"[ "$1" = -f ] || exec /run/nft "$@"
           sed -E 's/^(add element .* settling \{ [^ ]+)/\1 timeout 1h/' | /run/nft -f -"#,
    );
}

/// Keeps the relay from loading its rules until the returned function is called.
pub fn hold_loading() -> impl FnOnce() {
    replace(r#"while [ "$1" = -f ] && [ ! -e /run/released ]; do sleep 0.01; done; exec /run/nft "$@""#);
    || std::fs::write("/run/released", "").unwrap()
}
