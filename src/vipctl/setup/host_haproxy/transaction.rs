//! Replaces HAProxy's files so that they can be put back, also by a later run, and also on a full disk.
//!
//! ```text
//!   install:  FILE.old --> .rollout/FILE.older     FILE --> FILE.old     .rollout/FILE.new --> FILE
//!   restore:  FILE.old --> FILE                    .rollout/FILE.older --> FILE.old
//!   finish:   deletes .rollout/FILE.older
//! ```
//!
//! Restoring only renames and deletes. Finishing leaves HAProxy's own directories alone, because vipd would take that change for
//! a file that HAProxy has not loaded.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipctl_common::error::CliError;

use super::file_error;
use super::file_set::{FileDigest, HaproxyFileSet, MAIN_FILE, read_if_present};
use super::layout::HaproxyLayout;
use super::staging::{FileOwnership, copy_attributes};

/// Lists the files of the unfinished rollout. It is written before the first of them changes.
const UNFINISHED: &str = "/var/lib/vipctl/haproxy-unfinished.json";

/// The directory beside a file that has its other versions. HAProxy reads no subdirectory of a directory that it is given.
const VERSIONS: &str = ".rollout";

/// An older rollout may be one that the operator has long since finished by hand.
const RECENT: Duration = Duration::from_hours(1);

#[derive(Default, Serialize, Deserialize)]
pub(super) struct FileTransaction {
    files: Vec<ReplacedFile>,
}

#[derive(Clone, Serialize, Deserialize)]
struct ReplacedFile {
    name: String,
    path: PathBuf,
    is_mounted: bool,
    /// The content to go back to. `None` if the file is new.
    before: Option<FileDigest>,
    /// The contents that rollouts have given it since.
    installed: Vec<FileDigest>,
}

impl FileTransaction {
    /// Continues the unfinished rollout, if there is one. Its files are unproven, so they never become those to go back to.
    pub(super) fn open() -> Result<Self, CliError> {
        let path = Path::new(UNFINISHED);
        let Some(text) = read_if_present(path)? else { return Ok(Self::default()) };
        serde_json::from_slice(&text).map_err(io::Error::from).map_err(file_error("read", path))
    }

    /// Returns the files that still have a content from the unfinished rollout.
    pub(super) fn changed_names(&self) -> Result<Vec<String>, CliError> {
        Ok(self.changed_files()?.into_iter().map(|file| file.name).collect())
    }

    fn changed_files(&self) -> Result<Vec<ReplacedFile>, CliError> {
        let mut changed = Vec::new();
        for file in &self.files {
            if file.is_changed()? {
                changed.push(file.clone());
            }
        }
        Ok(changed)
    }

    pub(super) fn is_recent(&self) -> bool {
        let written = fs::metadata(UNFINISHED).and_then(|file| file.modified());
        written.is_ok_and(|written| written.elapsed().unwrap_or_default() < RECENT)
    }

    pub(super) fn install(mut self, layout: &HaproxyLayout, set: &HaproxyFileSet) -> Result<(), CliError> {
        let continued = self.changed_files()?;
        self.files.clone_from(&continued);
        let mut due = Vec::new();
        for (name, content) in &set.0 {
            let place = layout.place(name)?;
            let present = FileDigest::of_file(&place.on_host)?;
            let digest = FileDigest::of(content);
            if present.as_ref() == Some(&digest) {
                continue;
            }
            let mut file =
                self.files.extract_if(.., |file| file.name == *name).next().unwrap_or(ReplacedFile {
                    name: name.clone(),
                    path: place.on_host,
                    is_mounted: place.is_mounted,
                    before: present,
                    installed: Vec::new(),
                });
            file.installed.push(digest);
            self.files.push(file.clone());
            due.push((file, content.as_slice()));
        }
        let replaced = self.replace(layout, &due, &continued);
        for (file, _) in &due {
            let _ = fs::remove_file(file.version("new"));
        }
        replaced?;
        // vipd notices a refused reload only if the main file has changed since HAProxy's start. A change of its mode counts.
        let main = layout.main_on_host();
        main.metadata()
            .and_then(|file| fs::set_permissions(main, file.permissions()))
            .map_err(file_error("touched", main))
    }

    /// All that needs room on the disk comes before the first change.
    fn replace(
        &self,
        layout: &HaproxyLayout,
        due: &[(ReplacedFile, &[u8])],
        continued: &[ReplacedFile],
    ) -> Result<(), CliError> {
        if due.is_empty() {
            return Ok(());
        }
        for (file, content) in due {
            let ownership = FileOwnership::for_file(&file.path, layout);
            file.stage(content, ownership).map_err(file_error("written", &file.path))?;
        }
        self.save().map_err(file_error("written", Path::new(UNFINISHED)))?;
        for (file, _) in due.iter().filter(|(file, _)| continued.iter().all(|known| known.name != file.name))
        {
            file.keep_old().map_err(file_error("saved", &file.path))?;
        }
        for (file, _) in due {
            file.put(&file.version("new")).map_err(file_error("replaced", &file.path))?;
        }
        Ok(())
    }

    fn save(&self) -> io::Result<()> {
        let path = Path::new(UNFINISHED);
        DirBuilder::new().recursive(true).create(path.with_file_name(""))?;
        vipd_config::file::replace(path, &serde_json::to_vec(self)?)
    }

    /// Returns true if that has changed a file. A file that another program has written meanwhile stays.
    pub(super) fn restore(self) -> Result<bool, CliError> {
        let mut has_changed = false;
        for file in &self.files {
            let is_changed = file.is_changed()?;
            file.restore(is_changed).map_err(file_error("restored", &file.path))?;
            has_changed |= is_changed;
        }
        self.close()?;
        Ok(has_changed)
    }

    pub(super) fn finish(self) -> Result<(), CliError> {
        for file in &self.files {
            let older = file.version("older");
            remove_if_present(&older).map_err(file_error("deleted", &older))?;
        }
        self.close()
    }

    fn close(self) -> Result<(), CliError> {
        remove_if_present(Path::new(UNFINISHED)).map_err(file_error("deleted", Path::new(UNFINISHED)))
    }
}

impl ReplacedFile {
    fn is_changed(&self) -> Result<bool, CliError> {
        let present = FileDigest::of_file(&self.path)?;
        Ok(present != self.before && present.is_some_and(|digest| self.installed.contains(&digest)))
    }

    fn version(&self, ending: &str) -> PathBuf {
        let name = self.path.file_name().unwrap_or_default();
        self.path.with_file_name(VERSIONS).join(name).with_added_extension(ending)
    }

    /// Only the main file's stays in sight. HAProxy would load an old certificate from a directory of certificates.
    fn old(&self) -> PathBuf {
        if self.name == MAIN_FILE { self.path.with_added_extension("old") } else { self.version("old") }
    }

    fn stage(&self, content: &[u8], ownership: FileOwnership) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o755).create(self.path.with_file_name(""))?;
        DirBuilder::new().recursive(true).mode(0o700).create(self.path.with_file_name(VERSIONS))?;
        self.write_version(&self.version("new"), content, ownership)
    }

    fn write_version(&self, path: &Path, content: &[u8], ownership: FileOwnership) -> io::Result<()> {
        remove_if_present(path)?;
        let file = ownership.create(path, content)?;
        copy_attributes(&self.path, &file)?;
        file.sync_all()
    }

    fn keep_old(&self) -> io::Result<()> {
        remove_if_present(&self.version("older"))?;
        rename_if_present(&self.old(), &self.version("older"))?;
        match FileOwnership::of(&self.path) {
            Some(ownership) if self.is_mounted => {
                self.write_version(&self.old(), &fs::read(&self.path)?, ownership)
            }
            Some(_) => fs::hard_link(&self.path, self.old()),
            None => Ok(()),
        }
    }

    /// Gives the file the content of `source`, which is gone afterwards.
    fn put(&self, source: &Path) -> io::Result<()> {
        if !self.is_mounted {
            fs::rename(source, &self.path)?;
            return File::open(self.path.with_file_name("."))?.sync_all();
        }
        // Deleting the source first makes room for the content.
        let content = fs::read(source)?;
        fs::remove_file(source)?;
        let mut file = OpenOptions::new().write(true).open(&self.path)?;
        file.write_all(&content)?;
        file.set_len(content.len() as u64)?;
        file.sync_all()
    }

    fn restore(&self, is_changed: bool) -> io::Result<()> {
        match (is_changed, &self.before) {
            (true, Some(_)) => self.put(&self.old())?,
            (true, None) => fs::remove_file(&self.path)?,
            (false, _) => {}
        }
        rename_if_present(&self.version("older"), &self.old())
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(unless_missing)
}

fn rename_if_present(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).or_else(unless_missing)
}

fn unless_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
