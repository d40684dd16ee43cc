//! Reads a state tree or pillar tree from local directories, which are `file_roots` or
//! `pillar_roots`.
//!
//! The first directory that has a file wins. A path cannot leave the directories through `..`, and
//! links are followed only as far as [`saltern_repository::boundary`] allows. A file that cannot be
//! read causes an error, and is not treated as missing.

use crate::settings::{EnvironmentRoots, StateSettings};
use saltern_modules::TreeEntry;
use saltern_repository::boundary::{Boundary, LinkPolicy};
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A state tree or pillar tree that consists of local root directories.
pub(super) struct LocalRoots {
    dirs: EnvironmentRoots,
    /// The locations to which symbolic links in the tree may point.
    links: LinkPolicy,
    /// The globs of the paths that are treated as if they did not exist (`file_ignore_glob`).
    ignored: Vec<String>,
}

/// A path inside one root directory of a local tree.
struct RootedPath<'a> {
    /// The root directory.
    dir: &'a Path,
    /// The guard that keeps symbolic links within the allowed locations.
    boundary: Boundary<'a>,
    /// The path relative to the root directory.
    relative: PathBuf,
}

impl LocalRoots {
    /// Returns the local state tree (`file_roots`).
    pub(super) fn of_files(settings: &StateSettings) -> Self {
        let all = Self::new(&settings.file_roots, &settings.file_link_targets, "file_link_targets");
        Self { ignored: settings.ignored_files.clone(), ..all }
    }

    /// Returns the local pillar tree (`pillar_roots`).
    pub(super) fn of_pillar(settings: &StateSettings) -> Self {
        Self::new(&settings.pillar_roots, &settings.pillar_link_targets, "pillar_link_targets")
    }

    /// Creates a tree from root directories. `targets` are further locations to which links may
    /// point, and `option` is the name of that setting for error messages.
    pub(super) fn new(dirs: &EnvironmentRoots, targets: &[PathBuf], option: &'static str) -> Self {
        let roots = dirs.iter().flat_map(|(_, dirs)| dirs).cloned().collect();
        let links = LinkPolicy { roots, targets: targets.to_vec(), option };
        Self { dirs: dirs.clone(), links, ignored: Vec::new() }
    }

    /// Returns the local path of the file `path` in the first root that has it, or `None` if no
    /// root does.
    pub(super) fn file(&self, environment: &str, path: &str) -> io::Result<Option<PathBuf>> {
        let rooted = self.find_in_roots(environment, path, Metadata::is_file).next().transpose()?;
        Ok(rooted.map(|rooted| rooted.dir.join(rooted.relative)))
    }

    /// Lists all files and directories under `dir` recursively, merged from all roots of
    /// `environment`. Returns `None` if no root has that directory.
    pub(super) fn entries(
        &self,
        environment: &str,
        dir: &str,
    ) -> io::Result<Option<Vec<TreeEntry>>> {
        let mut entries = None;
        for rooted in self.find_in_roots(environment, dir, Metadata::is_dir) {
            let rooted = rooted?;
            let ancestors = Vec::from_iter(rooted.directory_identity(&rooted.relative)?);
            rooted.walk(&rooted.relative, "", &ancestors, entries.get_or_insert_default())?;
        }
        Ok(entries.map(|entries| entries.into_values().collect()))
    }

    /// Looks up `path` in each root of `environment`, in order, and yields the matches whose
    /// metadata satisfies `is_wanted`. A path that contains `..` matches nothing.
    fn find_in_roots(
        &self,
        environment: &str,
        path: &str,
        is_wanted: fn(&Metadata) -> bool,
    ) -> impl Iterator<Item = io::Result<RootedPath<'_>>> {
        let leads_out = path.split('/').any(|part| part == "..");
        let relative = Path::new(path.trim_start_matches('/'));
        let dirs = self.dirs.iter().filter(move |(name, _)| name == environment && !leads_out);
        let dirs = dirs.flat_map(|(_, dirs)| dirs);
        dirs.filter_map(move |dir| self.find_in_root(dir, relative, is_wanted).transpose())
    }

    /// Looks up the path `relative` in the root `dir`. Returns `None` if it is missing or does not
    /// satisfy `is_wanted`. Fails if it leads through a link to a forbidden location.
    fn find_in_root<'a>(
        &'a self,
        dir: &'a Path,
        relative: &Path,
        is_wanted: fn(&Metadata) -> bool,
    ) -> io::Result<Option<RootedPath<'a>>> {
        let path = dir.join(relative);
        if !metadata(&path)?.is_some_and(|entry| is_wanted(&entry)) {
            return Ok(None);
        }

        let boundary = Boundary::new(dir, &self.links, &self.ignored)
            .map_err(|error| error_with_path(dir, &error))?;
        if boundary.hides(relative) {
            return Ok(None);
        }

        boundary.resolve(relative).map_err(|error| error_with_path(dir, &error))?;
        Ok(Some(RootedPath { dir, boundary, relative: relative.into() }))
    }
}

impl saltern_sls::Tree for LocalRoots {
    fn environments(&self) -> Vec<String> {
        self.dirs.iter().map(|(name, _)| name.clone()).collect()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let Some(rooted) =
            self.find_in_roots(environment, path, Metadata::is_file).next().transpose()?
        else {
            return Ok(None);
        };

        let mut content = Vec::new();
        let read = rooted
            .boundary
            .open(&rooted.relative)
            .and_then(|mut file| file.read_to_end(&mut content));
        read.map_err(|error| error_with_path(&rooted.dir.join(&rooted.relative), &error))?;
        Ok(Some(content))
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let entries = self.entries(environment, "")?.into_iter().flatten();
        Ok(entries.map(|entry| if entry.is_dir { entry.path + "/" } else { entry.path }).collect())
    }
}

impl RootedPath<'_> {
    /// Adds everything under `directory` to `entries` recursively, with `prefix` before each path.
    /// Existing entries are kept, so an earlier root wins.
    ///
    /// `ancestors` holds the device and inode numbers of the directories above, so that a link back
    /// to one of them is not followed.
    fn walk(
        &self,
        directory: &Path,
        prefix: &str,
        ancestors: &[(u64, u64)],
        entries: &mut BTreeMap<String, TreeEntry>,
    ) -> io::Result<()> {
        let names = self
            .boundary
            .names(directory)
            .map_err(|error| error_with_path(&self.dir.join(directory), &error))?;

        for name in names {
            let child = directory.join(&name);
            if self.boundary.hides(&child) {
                continue;
            }

            let path = format!("{prefix}{}", name.to_string_lossy());
            let link = self.boundary.kept_link(&child);
            let identity = self.directory_identity(&child)?;
            if let Some(identity) = identity.filter(|identity| !ancestors.contains(identity)) {
                self.walk(
                    &child,
                    &format!("{path}/"),
                    &[ancestors, &[identity]].concat(),
                    entries,
                )?;
            }

            entries.entry(path.clone()).or_insert(TreeEntry {
                path,
                is_dir: identity.is_some(),
                link,
            });
        }

        Ok(())
    }

    /// Returns the device and inode numbers of the directory at `relative`, or `None` if it is not
    /// a directory.
    ///
    /// A link that leads out of the tree does not count as a directory. Reading through it fails.
    fn directory_identity(&self, relative: &Path) -> io::Result<Option<(u64, u64)>> {
        let entry = metadata(&self.dir.join(relative))?.filter(Metadata::is_dir);
        Ok(entry
            .filter(|_| self.boundary.resolve(relative).is_ok())
            .map(|entry| (entry.dev(), entry.ino())))
    }
}

/// Returns the metadata of `path`, following links, or `None` if the path does not exist. Other
/// errors include the path in their message.
fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match fs::metadata(path) {
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename
            ) =>
        {
            Ok(None)
        }
        entry => entry.map(Some).map_err(|error| error_with_path(path, &error)),
    }
}

/// Returns `error` with `path` added to the start of its message.
fn error_with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
