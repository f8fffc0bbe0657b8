//! The C library that the programs need.

use std::process::Command;

use vipd_testkit::tool::tool;

use crate::harness::tools::ok;

/// RHEL 9 and Amazon Linux 2023 have this version, and Ubuntu 22.04 has 2.35.
const GLIBC: (u32, u32) = (2, 34);

#[test]
#[ignore = "test.sh: it needs a build on Debian 12"]
fn the_programs_need_no_newer_glibc() {
    for program in [env!("CARGO_BIN_EXE_vipd"), env!("CARGO_BIN_EXE_vipctl")] {
        let said = ok(Command::new(tool("readelf")).args(["--version-info", "--wide", program]));
        let versions = said.split("Name: GLIBC_").skip(1).filter_map(|rest| {
            let (major, minor) = rest.split_whitespace().next()?.split_once('.')?;
            Some((major.parse().ok()?, minor.split('.').next()?.parse().ok()?))
        });
        let newest: (u32, u32) =
            versions.max().unwrap_or_else(|| panic!("{program} names no version: {said}"));
        assert!(newest <= GLIBC, "{program} needs glibc {newest:?}");
    }
}
