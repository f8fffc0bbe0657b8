//! Replaces HAProxy's files so that they can be put back, also by a later run, and also on a full disk.
//!
//! ```text
//!   install:  FILE.old --> .rollout/FILE.older     FILE --> FILE.old     .rollout/FILE.new --> FILE
//!   restore:  FILE.old --> FILE                    .rollout/FILE.older --> FILE.old
//!   finish:   deletes .rollout/FILE.older. Restoring remains possible, as --undo, until the next rollout has finished.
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
use vipd_model::MAIN_FILE;
use vipd_runtime::clock;

use super::file_set::{FileDigest, HaproxyFileSet};
use super::layout::HaproxyLayout;
use super::staging::{FileOwnership, copy_attributes};
use super::{FinishedRun, RolloutRecord, file_error, read_json, write_json};

/// The directory beside a file that has its other versions. HAProxy reads no subdirectory of a directory that it is given.
const VERSIONS: &str = ".rollout";

/// An older rollout may be one that the operator has long since finished by hand.
const RECENT: Duration = Duration::from_hours(1);

/// A host keeps its last transaction in each of these states.
#[derive(Clone, Copy, Default)]
pub(super) enum TransactionState {
    /// It is saved before the first of its files changes.
    #[default]
    Unfinished,
    Finished,
    TakenBack,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct FileTransaction {
    #[serde(skip)]
    state: TransactionState,
    pub run: u64,
    files: Vec<ReplacedFile>,
    /// The operator who has finished the rollout, and the time of that.
    description: String,
    /// The main file at that time.
    main: Option<(PathBuf, FileDigest)>,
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

impl TransactionState {
    fn path(self) -> &'static Path {
        Path::new(match self {
            Self::Unfinished => "/var/lib/vipctl/haproxy-unfinished.json",
            Self::Finished => "/var/lib/vipctl/haproxy-finished.json",
            Self::TakenBack => "/var/lib/vipctl/haproxy-taken-back.json",
        })
    }

    pub(super) fn load(self) -> Result<Option<FileTransaction>, CliError> {
        Ok(read_json(self.path())?.map(|saved| FileTransaction { state: self, ..saved }))
    }
}

impl FileTransaction {
    /// Continues the unfinished rollout, if there is one. Its files are unproven, so they never become those to go back to.
    pub(super) fn open() -> Result<Self, CliError> {
        Ok(TransactionState::Unfinished.load()?.unwrap_or_default())
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.files.iter().map(|file| file.name.clone()).collect()
    }

    pub(super) fn report(self) -> Result<FinishedRun, CliError> {
        let obstacle = self.obstacle_to_restoring()?;
        let names = self.names();
        Ok(FinishedRun { number: self.run, description: self.description, names, obstacle })
    }

    /// Old files may not fit a main file that another program has written since, and may not be what the operator means.
    pub(super) fn obstacle_to_restoring(&self) -> Result<Option<String>, CliError> {
        for file in &self.files {
            if let Some(obstacle) = file.obstacle_to_restoring()? {
                return Ok(Some(obstacle));
            }
        }
        match &self.main {
            Some((path, digest)) if self.files.iter().all(|file| file.name != MAIN_FILE) => {
                Ok((FileDigest::of_file(path)?.as_ref() != Some(digest)).then(|| written_since(path)))
            }
            _ => Ok(None),
        }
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
        let written = fs::metadata(self.state.path()).and_then(|file| file.modified());
        written.is_ok_and(|written| written.elapsed().unwrap_or_default() < RECENT)
    }

    pub(super) fn install(
        mut self,
        layout: &HaproxyLayout,
        set: &HaproxyFileSet,
        run: u64,
    ) -> Result<(), CliError> {
        self.run = run;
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
            let ownership = FileOwnership::for_file(&file.path, content, layout);
            file.stage(content, ownership).map_err(file_error("written", &file.path))?;
        }
        write_json(self.state.path(), self, 0o600)?;
        for (file, _) in due.iter().filter(|(file, _)| continued.iter().all(|known| known.name != file.name))
        {
            file.keep_old().map_err(file_error("saved", &file.path))?;
        }
        for (file, _) in due {
            file.put(&file.version("new")).map_err(file_error("replaced", &file.path))?;
        }
        Ok(())
    }

    /// A file that another program has written meanwhile stays.
    pub(super) fn restore(&self) -> Result<(), CliError> {
        for file in &self.files {
            file.restore(file.is_changed()?).map_err(file_error("restored", &file.path))?;
        }
        Ok(())
    }

    /// This host may have had one of the run's files already, from a trial. Taking the run back then takes that file back too.
    pub(super) fn finish(self, record: &RolloutRecord, main: &Path) -> Result<(), CliError> {
        let mut files = self.changed_files()?;
        let earlier = TransactionState::Finished.load()?.unwrap_or_default().changed_files()?;
        let mut tried = earlier.into_iter().filter(|file| record.has_brought(&file.name)).collect::<Vec<_>>();
        tried.retain(|file| files.iter().all(|own| own.name != file.name));
        files.extend(tried);
        if !files.is_empty() {
            let finished = Self {
                state: TransactionState::Finished,
                run: record.run,
                files,
                description: format!("the rollout by {} at {}", record.operator, clock::wall().rfc3339()),
                main: FileDigest::of_file(main)?.map(|digest| (main.to_owned(), digest)),
            };
            write_json(finished.state.path(), &finished, 0o600)?;
        }
        for path in self.files.iter().map(|file| file.version("older")).chain([self.state.path().to_owned()])
        {
            remove_if_present(&path).map_err(file_error("deleted", &path))?;
        }
        Ok(())
    }

    pub(super) fn note_taken_back(self) -> Result<(), CliError> {
        let path = self.state.path();
        rename_if_present(path, TransactionState::TakenBack.path()).map_err(file_error("renamed", path))
    }
}

fn written_since(path: &Path) -> String {
    format!("another program has written {} since the rollout", path.display())
}

impl ReplacedFile {
    fn is_changed(&self) -> Result<bool, CliError> {
        let present = FileDigest::of_file(&self.path)?;
        Ok(present != self.before && present.is_some_and(|digest| self.installed.contains(&digest)))
    }

    fn obstacle_to_restoring(&self) -> Result<Option<String>, CliError> {
        let path = self.path.display();
        Ok(if FileDigest::of_file(&self.path)? == self.before {
            None
        } else if !self.is_changed()? {
            Some(written_since(&self.path))
        } else if self.before.is_some() && FileDigest::of_file(&self.old())? != self.before {
            Some(format!("{} no longer has the previous content of {path}", self.old().display()))
        } else {
            None
        })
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
        copy_attributes(&self.path, &file, content)?;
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
