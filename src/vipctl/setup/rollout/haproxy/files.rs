//! Reads the files that the operator has named, and decides what each is called on the hosts.

use std::path::{Component, Path, PathBuf};

use vipctl_common::error::{CliError, CliErrorKind};
use vipd_config::file::{read_at_most, without_byte_order_mark};
use vipd_model::MAIN_FILE;

use crate::host_haproxy::{HaproxyFileSet, has_private_key};

/// The limit for all files together. vipd reads no larger file, and the hosts keep them in memory.
const BYTES_MAX: u64 = 64 << 20;

/// `further` has the values of `--with`.
pub(super) fn read(main: Option<&Path>, further: &[String]) -> Result<HaproxyFileSet, CliError> {
    let mut sources: Vec<_> = main.iter().map(|main| (main.to_path_buf(), MAIN_FILE.to_owned())).collect();
    for argument in further {
        sources.push(source_and_name(argument, main.and_then(Path::parent))?);
    }
    let mut files = HaproxyFileSet::default();
    let mut room = BYTES_MAX;
    for (source, name) in sources {
        let content = read_content(&source, &name, room)?;
        room -= content.len() as u64;
        if files.0.insert(name.clone(), content).is_some() {
            return Err(usage(
                format!("two files would become {name}"),
                "name their places with --with FILE=PATH",
            ));
        }
    }
    Ok(files)
}

fn read_content(source: &Path, name: &str, limit: u64) -> Result<Vec<u8>, CliError> {
    let refusal = |why: &str, next| usage(format!("{} cannot be rolled out: {why}", source.display()), next);
    let content = std::fs::File::open(source).and_then(|file| read_at_most(file, limit));
    let content =
        content.map_err(|error| refusal(&error.to_string(), "name the new file, on this machine"))?;
    // HAProxy would take the mark for a part of the first word.
    let content = without_byte_order_mark(content);
    // A list may well be empty.
    if name == MAIN_FILE && content.is_empty() {
        return Err(refusal("it is empty", "name the new file, on this machine"));
    }
    // HAProxy's complaints would quote the key.
    if name.ends_with(".cfg") && has_private_key(&content) {
        return Err(refusal(
            "it has a private key, so it is no configuration",
            "name a certificate with --with FILE",
        ));
    }
    Ok(content)
}

/// A file keeps its path below the directory of the main file, or below the working directory. Any other keeps only its name.
fn source_and_name(argument: &str, main_directory: Option<&Path>) -> Result<(PathBuf, String), CliError> {
    let (source, place) = match argument.rsplit_once('=').filter(|_| !Path::new(argument).exists()) {
        Some((source, place)) => (Path::new(source), Path::new(place)),
        None => (Path::new(argument), usual_place(Path::new(argument), main_directory)),
    };
    let mut name: PathBuf = place.components().filter(|part| *part != Component::CurDir).collect();
    if argument.ends_with('/') && place != source {
        name.extend(source.file_name());
    }
    if name.file_name().is_none() || name.components().any(|part| part == Component::ParentDir) {
        let cause = format!("--with {argument} names no file on the hosts");
        return Err(usage(
            cause,
            "give an absolute path after the =, or one below the directory of haproxy.cfg",
        ));
    }
    Ok((source.to_owned(), name.display().to_string()))
}

fn usual_place<'a>(source: &'a Path, main_directory: Option<&Path>) -> &'a Path {
    let below = main_directory.and_then(|directory| source.strip_prefix(directory).ok()).unwrap_or(source);
    let stays_below = below.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    if stays_below { below } else { source.file_name().map_or(source, Path::new) }
}

fn usage(cause: String, next: &str) -> CliError {
    CliError::new(CliErrorKind::Usage, cause, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_keeps_its_place_beside_the_main_file() {
        for (argument, directory, expected) in [
            ("office.lst", None, "office.lst"),
            ("./certs/shop.pem", Some(""), "certs/shop.pem"),
            ("lb/certs/shop.pem", Some("lb"), "certs/shop.pem"),
            ("/srv/lb/certs/shop.pem", Some("/srv/lb"), "certs/shop.pem"),
            ("../shop.pem", Some(""), "shop.pem"),
            ("/tmp/shop.pem", None, "shop.pem"),
            ("new.pem=/etc/ssl/shop.pem", None, "/etc/ssl/shop.pem"),
            ("/tmp/shop.pem=certs/", None, "certs/shop.pem"),
        ] {
            assert_eq!(
                source_and_name(argument, directory.map(Path::new)).unwrap().1,
                expected,
                "{argument}"
            );
        }
        for bad in ["shop.pem=", "shop.pem=../shop.pem", ".."] {
            assert!(source_and_name(bad, None).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_key_is_no_configuration_and_a_list_may_be_empty() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, content: &str| {
            std::fs::write(directory.path().join(name), content).unwrap();
            directory.path().join(name)
        };
        let key = write("shop.pem", "-----BEGIN PRIVATE KEY-----\nsecret\n");
        let Err(error) = read(Some(&key), &[]) else { panic!("a key has become haproxy.cfg") };
        assert!(error.next.contains("--with"), "{error}");
        let further = [key, write("office.lst", "\u{feff}")].map(|path| path.display().to_string());
        assert_eq!(read(None, &further).unwrap().0["office.lst"], b"");
        assert!(read(None, &[further[0].clone(), further[0].clone()]).is_err());
    }
}
