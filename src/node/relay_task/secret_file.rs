//! Stores the members' tunnel secrets in the data directory. After a restart, vipd needs the stored secrets to send
//! directions and probes to a host on which vipd is down.
//!
//! The file has a line `MEMBER SECRET` for each member. Losing the file is harmless as long as the other members are
//! sending reports.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use tokio::sync::watch;

use vipd_config::file::replace;
use vipd_model::{Name, TunnelSecret};

const FILE: &str = "tunnel-secrets";

pub struct TunnelSecretFile {
    directory: PathBuf,
    me: Name,
    pub own: TunnelSecret,
    pub others: BTreeMap<Name, TunnelSecret>,
}

impl TunnelSecretFile {
    /// Reads the file. If this member has no secret in it, generates one.
    pub fn open(directory: &Path, me: &Name) -> io::Result<Self> {
        let text = std::fs::read_to_string(directory.join(FILE)).unwrap_or_default();
        let mut others: BTreeMap<Name, TunnelSecret> = text.lines().filter_map(parse_line).collect();
        let mut drawn = [0; 16];
        getrandom::fill(&mut drawn).map_err(io::Error::other)?;
        let own = others.remove(me).unwrap_or(TunnelSecret::new(drawn));
        Ok(Self { directory: directory.to_owned(), me: me.clone(), own, others })
    }

    /// Writes the file now, and whenever the other members' secrets change.
    pub async fn keep_saved(self, mut others: watch::Receiver<BTreeMap<Name, TunnelSecret>>) {
        loop {
            let line = |(member, secret): (&Name, &TunnelSecret)| format!("{member} {}\n", secret.to_hex());
            let text: String =
                others.borrow_and_update().iter().chain([(&self.me, &self.own)]).map(line).collect();
            let path = self.directory.join(FILE);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || replace(&path, text.as_bytes())).await
            {
                tracing::debug!(%error, "the tunnel secrets could not be saved");
            }
            if others.changed().await.is_err() {
                return;
            }
        }
    }
}

fn parse_line(line: &str) -> Option<(Name, TunnelSecret)> {
    let (member, secret) = line.split_once(' ')?;
    Some((member.parse().ok()?, TunnelSecret::from_hex(secret)?))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[tokio::test]
    async fn secrets_survive_restarts_and_damaged_lines() {
        let directory = tempfile::tempdir().unwrap();
        let me = "a".parse().unwrap();
        let (directory, path) = (directory.path(), directory.path().join(FILE));
        std::fs::write(&path, "a 12\n\0\0\n").unwrap();
        let first = TunnelSecretFile::open(directory, &me).unwrap();
        assert_ne!(first.own, TunnelSecretFile::open(directory, &me).unwrap().own);
        let own = first.own;
        let others = BTreeMap::from([("b".parse().unwrap(), TunnelSecret::new([7; 16]))]);
        let changes = watch::channel(others.clone()).1;
        first.keep_saved(changes).await;
        let second = TunnelSecretFile::open(directory, &me).unwrap();
        assert_eq!((second.own, second.others), (own, others));
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
