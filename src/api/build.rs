//! Compiles `proto/` with protox, because protoc is not installed everywhere. Also finds the commit for `--version`.

use prost::Message as _;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=../../proto");
    let descriptors = protox::compile(["vipd/v1/admin.proto", "vipd/v1/peer.proto"], ["../../proto"])?;
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("vipd.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .codec_path("crate::unpack::BoundedCodec")
        .type_attribute(".vipd.v1", "#[derive(serde::Serialize)]")
        // In a sorted map the nodes always have the same order, so a message always has the same bytes.
        .btree_map(".vipd.v1.Membership.nodes")
        .compile_fds(descriptors)?;
    println!(
        "cargo:rustc-env=VIPD_VERSION={}{}",
        std::env::var("CARGO_PKG_VERSION")?,
        commit().unwrap_or_default()
    );
    Ok(())
}

/// ` (COMMIT)` for a release build in a git checkout. Other builds name none, or each commit would compile them again.
fn commit() -> Option<String> {
    // The simulation is built with a wrapper, and the fuzz targets with a flag.
    let is_for_tests =
        ["RUSTC_WORKSPACE_WRAPPER", "CARGO_CFG_FUZZING"].iter().any(|name| std::env::var_os(name).is_some());
    if std::env::var("PROFILE").ok()? != "release"
        || is_for_tests
        || !std::path::Path::new("../../.git").exists()
    {
        return None;
    }
    println!("cargo:rerun-if-changed={}", git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    Some(format!(" ({})", git(&["rev-parse", "--short=12", "HEAD"])?))
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = std::process::Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
