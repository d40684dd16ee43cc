//! The paths of a revision of the state tree, from which lists are answered without reading git.

use super::unanswered;
use saltern_fileserver::Files;
use saltern_repository::{Listing, ObjectCache, View};
use saltern_wire::files::{EntryKind, LeftOut, Modes, ObjectId, TreeKind, entries_below};
use saltern_wire::session::CallError;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The maximum memory of all cached indexes, in bytes. It holds several trees of the largest size.
const CACHE_BYTES_MAX: u64 = 128 << 20;

/// The estimated memory of an entry of an index besides its path, in bytes.
const ENTRY_BYTES: usize = 100;

/// The files, directories and symbolic links of one revision. Each list is sorted.
#[derive(Default)]
pub(super) struct Index {
    entries: Listing,
    modes: Modes,
}

/// The indexes of the recently used revisions.
pub(super) struct Indexes {
    cache: ObjectCache<Arc<Index>>,
    /// The single permit to build an index. After a push, a whole fleet asks for the same one.
    builder: Semaphore,
}

impl Default for Indexes {
    fn default() -> Self {
        Self { cache: ObjectCache::new(CACHE_BYTES_MAX), builder: Semaphore::new(1) }
    }
}

impl Indexes {
    /// Returns the index of `revision`. Fails if this master cannot read that revision.
    pub(super) async fn get(
        &self,
        files: &Files,
        revision: ObjectId,
    ) -> Result<Arc<Index>, CallError> {
        if let Some(index) = self.cache.get(revision) {
            return Ok(index);
        }

        files.require(TreeKind::Files, revision).await.map_err(unanswered)?;
        let _permit = self.builder.acquire().await;
        if let Some(index) = self.cache.get(revision) {
            return Ok(index);
        }

        let trees = files.tree_cache(TreeKind::Files);
        let built = files.with_repository(TreeKind::Files, move |repository| {
            let view = View::open_with(Arc::clone(repository), revision, trees)?;
            Ok(Index { entries: view.list("")?, modes: view.modes()? })
        });
        let index = built.await.map_err(unanswered)?;
        let bytes = index.bytes() as u64;
        Ok(self.cache.insert(revision, Arc::new(index), bytes))
    }
}

impl Index {
    /// Returns the id and the permission bits of the file at `path`, or `None` if there is none.
    pub(super) fn file(&self, path: &str) -> Option<(ObjectId, u32)> {
        let entry = self.entries.get(path).filter(|entry| entry.kind.is_file())?;
        let mode = self.modes.permissions.get(path).copied();
        Some((entry.id, mode.unwrap_or(entry.kind.default_mode())))
    }

    /// Returns the paths that could not be published.
    pub(super) fn left_out(&self) -> &LeftOut {
        &self.modes.left_out
    }

    /// Returns the files whose paths begin with `prefix`. The paths that were left out follow, so
    /// that neither a glob nor a list of sources skips them in silence.
    pub(super) fn files<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let entries = beginning_with(&self.entries, prefix);
        let published = entries.filter(|(_, entry)| entry.kind.is_file()).map(|(path, _)| path);
        let left_out = beginning_with(&self.left_out().0, prefix).map(|(path, _)| path);
        published.chain(left_out)
    }

    /// Returns a made-up file `PATH/*.py` for each left-out path that begins with `prefix` and may
    /// be a directory of custom modules, such as `_grains`. A `saltutil.sync_*` fails to read that
    /// file, and stops. It would otherwise delete the minion's copies of the modules.
    pub(super) fn unknown_modules<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = String> {
        let paths = beginning_with(&self.left_out().0, prefix).map(|(path, _)| path);
        paths
            .filter(|path| path.starts_with('_') && LeftOut::may_be_package(path))
            .map(|path| format!("{path}/*.py"))
    }

    /// Returns the directories whose paths begin with `prefix`, and then the paths that were left
    /// out.
    ///
    /// Fails with `Invalid` if `prefix` is empty and a directory may have been left out. Salt
    /// chooses a source by that list, and would skip one that lies inside such a directory.
    pub(super) fn directories<'a>(
        &'a self,
        prefix: &'a str,
    ) -> Result<impl Iterator<Item = &'a str>, CallError> {
        if prefix.is_empty()
            && let Some(path) = self.left_out().0.keys().find(|one| LeftOut::may_be_directory(one))
        {
            return Err(CallError::Invalid(format!(
                "{path} is not published; {}; run `saltern doctor` for the reason",
                LeftOut::EFFECT_ON_STOCK_MINIONS
            )));
        }

        let left_out = beginning_with(&self.left_out().0, prefix).map(|(path, _)| path);
        Ok(self.published_directories(prefix).chain(left_out))
    }

    fn published_directories<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let entries = beginning_with(&self.entries, prefix);
        entries.filter(|(_, entry)| entry.kind == EntryKind::Directory).map(|(path, _)| path)
    }

    /// Returns the empty directories whose paths begin with `prefix`.
    pub(super) fn empty_directories<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        self.published_directories(prefix)
            .filter(|dir| entries_below(&self.entries, dir).next().is_none())
    }

    /// Returns the symbolic links whose paths begin with `prefix`, each with its target.
    pub(super) fn links<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        beginning_with(&self.modes.links, prefix).map(|(path, target)| (path, target.as_str()))
    }

    /// Estimates the memory that the index uses, in bytes.
    fn bytes(&self) -> usize {
        let Modes { permissions, links, left_out } = &self.modes;
        let paths = self.entries.keys().chain(permissions.keys()).chain(links.keys());
        let paths = paths.chain(left_out.0.keys()).chain(left_out.0.values());
        paths.chain(links.values()).fold(ENTRY_BYTES, |sum, path| sum + path.len() + ENTRY_BYTES)
    }
}

fn beginning_with<'a, T>(
    by_path: &'a BTreeMap<String, T>,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, &'a T)> {
    let rest = by_path.range(prefix.to_owned()..).map(|(path, value)| (path.as_str(), value));
    rest.take_while(move |(path, _)| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_list_of_all_directories_fails_if_one_may_be_left_out() {
        for (path, prefix, fails) in [
            ("own", "", true),
            ("hosts/example.com", "", true),
            ("own", "default", false),
            ("web/init.sls", "", false),
        ] {
            let mut index = Index::default();
            index.modes.left_out.add(path, "it cannot be read");

            let error = index.directories(prefix).err();

            let is_named = matches!(error, Some(CallError::Invalid(cause)) if cause.contains(path));
            assert_eq!(is_named, fails, "{path} {prefix}");
        }
    }
}
