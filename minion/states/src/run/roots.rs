//! Reads a state tree or pillar tree from local directories, which are `file_roots` or
//! `pillar_roots`. A state tree also has the checkouts of `gitfs_remotes`, which are brought up to
//! date when the tree is first read.
//!
//! The first directory that has a file wins. A path cannot leave the directories through `..`, and
//! links are followed only as far as [`saltern_repository::boundary`] allows. A file that cannot be
//! read causes an error, and is not treated as missing.

use super::checkouts::{self, FileRemotes};
use crate::settings::{EnvironmentRoots, StateSettings};
use saltern_modules::TreeEntry;
use saltern_repository::boundary::{Boundary, LinkPolicy};
use saltern_repository::remote::{CheckoutError, FailedEnvironments};
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// A state tree or pillar tree that consists of local root directories.
pub(super) struct LocalRoots {
    configured: Directories,
    /// The git remotes of the tree, if it has any.
    remotes: Option<FileRemotes>,
    /// The configured directories with the checkouts of `remotes`, once the tree has been read.
    checked_out: OnceLock<Result<Directories, CheckoutError>>,
    /// The globs of the paths that are treated as if they did not exist (`file_ignore_glob`).
    ignored: Vec<String>,
}

/// The root directories of a tree.
struct Directories {
    dirs: EnvironmentRoots,
    /// The locations to which symbolic links in the tree may point.
    links: LinkPolicy,
    /// The environments that lack the files of a git remote. Nothing in them can be read, because
    /// the missing files might hide or complete those of the other roots.
    failed: FailedEnvironments,
    /// The messages about checkouts that may be out of date.
    warnings: Vec<String>,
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

impl Directories {
    fn new(dirs: EnvironmentRoots, targets: &[PathBuf], option: &'static str) -> Self {
        let roots = dirs.iter().flat_map(|(_, dirs)| dirs).cloned().collect();
        let links = LinkPolicy { roots, targets: targets.to_vec(), option };
        Self { dirs, links, failed: FailedEnvironments::new(), warnings: Vec::new() }
    }
}

impl LocalRoots {
    /// Returns the local state tree: `file_roots`, and `gitfs_remotes` with a cache in `data_dir`.
    pub(super) fn of_files(settings: &StateSettings, data_dir: &Path) -> Self {
        let all = Self::new(&settings.file_roots, &settings.file_link_targets, "file_link_targets");
        let all = all.with_failed(settings.git.failed_environments.clone());
        let remotes = FileRemotes::of(settings, data_dir);
        Self { remotes, ignored: settings.ignored_files.clone(), ..all }
    }

    /// Returns the local pillar tree (`pillar_roots`).
    pub(super) fn of_pillar(settings: &StateSettings) -> Self {
        Self::new(&settings.pillar_roots, &settings.pillar_link_targets, "pillar_link_targets")
    }

    /// Creates a tree from root directories. `targets` are further locations to which links may
    /// point, and `option` is the name of that setting for error messages.
    pub(super) fn new(dirs: &EnvironmentRoots, targets: &[PathBuf], option: &'static str) -> Self {
        let configured = Directories::new(dirs.clone(), targets, option);
        Self { configured, remotes: None, checked_out: OnceLock::new(), ignored: Vec::new() }
    }

    /// Returns this tree, in which every read of the `failed` environments fails.
    pub(super) fn with_failed(mut self, failed: FailedEnvironments) -> Self {
        self.configured.failed = failed;
        self
    }

    /// Returns the root directories. The first call checks out the git remotes.
    ///
    /// Fails if the files of a remote are not available.
    fn directories(&self) -> io::Result<&Directories> {
        let Some(remotes) = &self.remotes else { return Ok(&self.configured) };
        let check_out = || -> Result<Directories, CheckoutError> {
            let Directories { dirs, links, .. } = &self.configured;
            let (dirs, fetched) = remotes.check_out(dirs)?;
            Ok(Directories {
                failed: checkouts::failed_environments(&fetched),
                warnings: checkouts::warnings(&fetched),
                ..Directories::new(dirs, &links.targets, links.option)
            })
        };
        let checked_out = self.checked_out.get_or_init(check_out);
        checked_out.as_ref().map_err(|error| io::Error::other(error.clone()))
    }

    /// Checks out the git remotes, unless an earlier call has already tried.
    ///
    /// Fails if the files of a remote are not available.
    pub(super) fn prepare(&self) -> io::Result<()> {
        self.directories().map(drop)
    }

    /// Replaces the git remotes in `settings` with the checkouts of this state tree, if it has been
    /// read. Another engine with these settings then sees the same commits.
    pub(super) fn pin(&self, settings: &mut StateSettings) {
        if let Some(Ok(checked_out)) = self.checked_out.get() {
            settings.file_roots.clone_from(&checked_out.dirs);
            settings.git.failed_environments.clone_from(&checked_out.failed);
            settings.git.remotes.files.clear();
        }
    }

    /// Returns the messages about the git remotes that have failed, if the tree has been read.
    pub(super) fn warnings(&self) -> Vec<String> {
        match self.checked_out.get() {
            Some(Ok(checked_out)) => checked_out.warnings.clone(),
            Some(Err(error)) => vec![error.to_string()],
            None => Vec::new(),
        }
    }

    /// Returns the local path of the file `path` in the first root that has it, or `None` if no
    /// root does.
    pub(super) fn file(&self, environment: &str, path: &str) -> io::Result<Option<PathBuf>> {
        let rooted =
            self.find_in_roots(environment, path, Metadata::is_file)?.next().transpose()?;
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
        for rooted in self.find_in_roots(environment, dir, Metadata::is_dir)? {
            let rooted = rooted?;
            let ancestors = Vec::from_iter(rooted.directory_identity(&rooted.relative)?);
            rooted.walk(&rooted.relative, "", &ancestors, entries.get_or_insert_default())?;
        }
        Ok(entries.map(|entries| entries.into_values().collect()))
    }

    /// Looks up `path` in each root of `environment`, in order, and yields the matches whose
    /// metadata satisfies `is_wanted`. A path that contains `..` matches nothing.
    ///
    /// Fails if the files of a git remote for `environment` are not available.
    fn find_in_roots(
        &self,
        environment: &str,
        path: &str,
        is_wanted: fn(&Metadata) -> bool,
    ) -> io::Result<impl Iterator<Item = io::Result<RootedPath<'_>>>> {
        let Directories { dirs, links, failed, .. } = self.directories()?;
        if let Some(error) = failed.get(environment) {
            let message = format!("the environment '{environment}' is not available: {error}");
            return Err(io::Error::other(message));
        }

        let leads_out = path.split('/').any(|part| part == "..");
        let relative = Path::new(path.trim_start_matches('/'));
        let dirs = dirs.iter().filter(move |(name, _)| name == environment && !leads_out);
        let dirs = dirs.flat_map(|(_, dirs)| dirs);
        Ok(dirs
            .filter_map(move |dir| self.find_in_root(dir, links, relative, is_wanted).transpose()))
    }

    /// Looks up the path `relative` in the root `dir`. Returns `None` if it is missing or does not
    /// satisfy `is_wanted`. Fails if it leads through a link to a forbidden location.
    fn find_in_root<'a>(
        &'a self,
        dir: &'a Path,
        links: &'a LinkPolicy,
        relative: &Path,
        is_wanted: fn(&Metadata) -> bool,
    ) -> io::Result<Option<RootedPath<'a>>> {
        let path = dir.join(relative);
        if !metadata(&path)?.is_some_and(|entry| is_wanted(&entry)) {
            return Ok(None);
        }

        let boundary = Boundary::new(dir, links, &self.ignored)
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
        // This method cannot fail. If a remote is unavailable, list `base`, so that the caller gets
        // the error when it reads a file.
        match self.directories() {
            Ok(directories) => directories.dirs.iter().map(|(name, _)| name.clone()).collect(),
            Err(_) => vec![saltern_sls::BASE.into()],
        }
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let Some(rooted) =
            self.find_in_roots(environment, path, Metadata::is_file)?.next().transpose()?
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
