//! How far `apply.sh` has come. The script notes that in a file, together with the id of the run whose steps it has.

use std::path::Path;

use vipd_cli::error::Error;
use vipd_cli::new_file::replace;

const FILE: &str = "state/progress";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The script has not run. The operator may have taken the steps by hand.
    Unknown,
    /// The script has stopped, or has skipped a host.
    Unfinished,
    Finished,
}

impl Progress {
    pub(super) fn read(dir: &Path, run: u32) -> Self {
        let text = vipd_config::file::read_to_string(dir.join(FILE)).unwrap_or_default();
        let mut all = [Self::Unfinished, Self::Finished].into_iter();
        all.find(|progress| progress.line(run) == text.trim()).unwrap_or(Self::Unknown)
    }

    pub(super) fn write(self, dir: &Path, run: u32) -> Result<(), Error> {
        replace(&dir.join(FILE), (self.line(run) + "\n").as_bytes(), 0o644, None)
    }

    fn line(self, run: u32) -> String {
        let word = match self {
            Self::Unknown => "planned",
            Self::Unfinished => "unfinished",
            Self::Finished => "finished",
        };
        format!("{word} {run}")
    }
}
