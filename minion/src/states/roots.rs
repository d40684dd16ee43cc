//! A tree in folders of this host: `file_roots` or `pillar_roots`.
//!
//! **Invariants.** The first folder that has a file wins. No path leads out of the folders by `..`; links are followed, as in
//! Salt. What cannot be read is an error, not an absence.

use crate::config::states::Folders;
use crate::modules::TreeEntry;
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(super) struct Roots(pub Folders);

impl Roots {
    /// Where a file of the tree lies.
    pub(super) fn file(&self, environment: &str, path: &str) -> io::Result<Option<PathBuf>> {
        for candidate in self.candidates(environment, path) {
            if metadata(&candidate)?.is_some_and(|found| found.is_file()) {
                return Ok(Some(candidate));
            }
        }
        Ok(None)
    }

    /// Everything below a folder of the tree; `None` if no root has that folder.
    pub(super) fn entries(&self, environment: &str, folder: &str) -> io::Result<Option<Vec<TreeEntry>>> {
        let mut entries = None;
        for candidate in self.candidates(environment, folder) {
            if let Some(found) = metadata(&candidate)?.filter(Metadata::is_dir) {
                walk(&candidate, "", &[(found.dev(), found.ino())], entries.get_or_insert_default())?;
            }
        }
        Ok(entries.map(|entries| entries.into_values().collect()))
    }

    fn candidates(&self, environment: &str, path: &str) -> Vec<PathBuf> {
        if path.split('/').any(|part| part == "..") {
            return Vec::new();
        }
        let folders = self.0.iter().filter(|(name, _)| name == environment).flat_map(|(_, folders)| folders);
        folders.map(|folder| folder.join(path.trim_start_matches('/'))).collect()
    }
}

impl saltern_sls::Tree for Roots {
    fn environments(&self) -> Vec<String> {
        self.0.iter().map(|(name, _)| name.clone()).collect()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        self.file(environment, path)?.map(|file| fs::read(&file).map_err(|error| naming(&file, &error))).transpose()
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let entries = self.entries(environment, "")?.into_iter().flatten();
        Ok(entries.map(|entry| if entry.is_folder { entry.path + "/" } else { entry.path }).collect())
    }
}

/// `above` holds device and inode of the folders on the way, so that a link back to one of them is not followed.
fn walk(
    folder: &Path,
    prefix: &str,
    above: &[(u64, u64)],
    entries: &mut BTreeMap<String, TreeEntry>,
) -> io::Result<()> {
    for child in fs::read_dir(folder).map_err(|error| naming(folder, &error))? {
        let child = child?;
        let (place, path) = (child.path(), format!("{prefix}{}", child.file_name().to_string_lossy()));
        let link = fs::read_link(&place).ok().map(|target| target.to_string_lossy().into_owned());
        let identity = metadata(&place)?.filter(Metadata::is_dir).map(|found| (found.dev(), found.ino()));
        if let Some(identity) = identity.filter(|identity| !above.contains(identity)) {
            walk(&place, &format!("{path}/"), &[above, &[identity]].concat(), entries)?;
        }
        entries.entry(path.clone()).or_insert(TreeEntry { path, is_folder: identity.is_some(), link });
    }
    Ok(())
}

fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::metadata(path) {
        Err(error)
            if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename) =>
        {
            Ok(None)
        }
        found => found.map(Some).map_err(|error| naming(path, &error)),
    }
}

fn naming(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
