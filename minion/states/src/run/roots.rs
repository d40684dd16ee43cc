//! A tree in directories of this host: `file_roots` or `pillar_roots`.
//!
//! **Invariants.** The first directory that has a file wins. No path leads out of the directories
//! by `..`; links are followed as far as [`saltern_repository::boundary`] allows. What cannot be
//! read is an error, not an absence.

use crate::settings::{Directories, StateSettings};
use saltern_modules::TreeEntry;
use saltern_repository::boundary::{Boundary, Links};
use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(super) struct Roots {
    dirs: Directories,
    links: Links,
}

/// A path in one of the directories.
struct Place<'a> {
    dir: &'a Path,
    boundary: Boundary<'a>,
    inside: PathBuf,
}

impl Roots {
    /// The state tree.
    pub(super) fn of_files(settings: &StateSettings) -> Self {
        Self::new(&settings.file_roots, &settings.file_link_targets, "file_link_targets")
    }

    /// The pillar tree.
    pub(super) fn of_pillar(settings: &StateSettings) -> Self {
        Self::new(&settings.pillar_roots, &settings.pillar_link_targets, "pillar_link_targets")
    }

    fn new(dirs: &Directories, targets: &[PathBuf], option: &'static str) -> Self {
        let roots = dirs.iter().flat_map(|(_, dirs)| dirs).cloned().collect();
        Self { dirs: dirs.clone(), links: Links { roots, targets: targets.to_vec(), option } }
    }

    /// Where a file of the tree lies.
    pub(super) fn file(&self, environment: &str, path: &str) -> io::Result<Option<PathBuf>> {
        let place = self.places(environment, path, Metadata::is_file).next().transpose()?;
        Ok(place.map(|place| place.dir.join(place.inside)))
    }

    /// Everything below a directory of the tree; `None` if no root has that directory.
    pub(super) fn entries(
        &self,
        environment: &str,
        dir: &str,
    ) -> io::Result<Option<Vec<TreeEntry>>> {
        let mut entries = None;
        for place in self.places(environment, dir, Metadata::is_dir) {
            let place = place?;
            let above = Vec::from_iter(place.directory_at(&place.inside)?);
            place.walk(&place.inside, "", &above, entries.get_or_insert_default())?;
        }
        Ok(entries.map(|entries| entries.into_values().collect()))
    }

    /// The places at which the directories of `environment` have something at `path` that
    /// `is_wanted`, in their order.
    fn places(
        &self,
        environment: &str,
        path: &str,
        is_wanted: fn(&Metadata) -> bool,
    ) -> impl Iterator<Item = io::Result<Place<'_>>> {
        let leads_out = path.split('/').any(|part| part == "..");
        let inside = Path::new(path.trim_start_matches('/'));
        let dirs = self.dirs.iter().filter(move |(name, _)| name == environment && !leads_out);
        let dirs = dirs.flat_map(|(_, dirs)| dirs);
        dirs.filter_map(move |dir| self.place(dir, inside, is_wanted).transpose())
    }

    fn place<'a>(
        &'a self,
        dir: &'a Path,
        inside: &Path,
        is_wanted: fn(&Metadata) -> bool,
    ) -> io::Result<Option<Place<'a>>> {
        let path = dir.join(inside);
        if !metadata(&path)?.is_some_and(|found| is_wanted(&found)) {
            return Ok(None);
        }

        let boundary = Boundary::new(dir, &self.links, &[]).map_err(|error| naming(dir, &error))?;
        boundary.resolve(inside).map_err(|error| naming(dir, &error))?;
        Ok(Some(Place { dir, boundary, inside: inside.into() }))
    }
}

impl saltern_sls::Tree for Roots {
    fn environments(&self) -> Vec<String> {
        self.dirs.iter().map(|(name, _)| name.clone()).collect()
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        let Some(place) = self.places(environment, path, Metadata::is_file).next().transpose()?
        else {
            return Ok(None);
        };

        let mut content = Vec::new();
        let read =
            place.boundary.open(&place.inside).and_then(|mut file| file.read_to_end(&mut content));
        read.map_err(|error| naming(&place.dir.join(&place.inside), &error))?;
        Ok(Some(content))
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let entries = self.entries(environment, "")?.into_iter().flatten();
        Ok(entries.map(|entry| if entry.is_dir { entry.path + "/" } else { entry.path }).collect())
    }
}

impl Place<'_> {
    /// `above` holds device and inode of the directories on the way, so that a link back to one of
    /// them is not followed.
    fn walk(
        &self,
        directory: &Path,
        prefix: &str,
        above: &[(u64, u64)],
        entries: &mut BTreeMap<String, TreeEntry>,
    ) -> io::Result<()> {
        let names = self
            .boundary
            .names(directory)
            .map_err(|error| naming(&self.dir.join(directory), &error))?;

        for name in names {
            let child = directory.join(&name);
            let path = format!("{prefix}{}", name.to_string_lossy());
            let link = fs::read_link(self.dir.join(&child))
                .ok()
                .map(|target| target.to_string_lossy().into_owned());
            let identity = self.directory_at(&child)?;
            if let Some(identity) = identity.filter(|identity| !above.contains(identity)) {
                self.walk(&child, &format!("{path}/"), &[above, &[identity]].concat(), entries)?;
            }

            entries.entry(path.clone()).or_insert(TreeEntry {
                path,
                is_dir: identity.is_some(),
                link,
            });
        }

        Ok(())
    }

    /// Device and inode of the directory at `inside`. A link that leads outside is no directory: it
    /// can be copied as a link, and reading through it fails.
    fn directory_at(&self, inside: &Path) -> io::Result<Option<(u64, u64)>> {
        let found = metadata(&self.dir.join(inside))?.filter(Metadata::is_dir);
        Ok(found
            .filter(|_| self.boundary.resolve(inside).is_ok())
            .map(|found| (found.dev(), found.ino())))
    }
}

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
        found => found.map(Some).map_err(|error| naming(path, &error)),
    }
}

fn naming(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
