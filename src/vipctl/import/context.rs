//! What the conversion of a group's checks and notify scripts knows of the rest of the file.

use std::net::IpAddr;

use crate::blocks::KeepalivedStatement;

/// The context for converting a group's checks and notify scripts.
pub(crate) struct ImportContext<'a> {
    /// The file's top-level statements.
    pub file: &'a [KeepalivedStatement],
    /// The group's instances, followed by its `vrrp_sync_group`.
    pub blocks: &'a [&'a KeepalivedStatement],
    pub vips: &'a [IpAddr],
    pub hosts: &'a [IpAddr],
}

impl ImportContext<'_> {
    /// Returns keepalived's default user for scripts. A script may override this default.
    pub(crate) fn script_user(&self) -> &str {
        let globals = self.file.iter().filter(|block| block.keyword() == "global_defs");
        let user = globals.flat_map(|block| block.all(&["script_user"])).next_back();
        user.map_or("root or keepalived_script", |statement| statement.word(1))
    }
}
