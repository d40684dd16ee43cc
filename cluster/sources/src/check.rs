//! What a revision has to pass before it is offered to the other masters. Only files that changed are read.

use saltern_pillar::Pillars;
use saltern_repository::layer::{self, Checked};
use saltern_repository::{Listing, Repository, RepositoryError, View, overlay};
use saltern_wire::environment::{Source, SourceKind};
use saltern_wire::files::ObjectId;
use saltern_wire::target::Glob;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// Most findings of one kind that are told.
pub(crate) const FINDINGS_MAX: usize = 20;

/// How a pointer of Git LFS begins, and how many bytes it has.
const LFS_POINTER: (&[u8], RangeInclusive<u64>) = (b"version https://git-lfs.github.com/spec/", 120..=200);

/// Largest SLS file that is parsed, in bytes.
const SLS_BYTES_MAX: u64 = 128 * 1024;

/// A revision that is yet to be made.
pub(crate) struct Candidate {
    /// In the order of the overlay.
    pub(crate) sources: Vec<Source>,
    /// The kind of those that changed.
    pub(crate) changed: SourceKind,
    /// The current revision, if it is here.
    pub(crate) current: Option<ObjectId>,
    /// Globs of SLS files whose syntax is not checked.
    pub(crate) unchecked: Vec<String>,
    /// Whether findings go to readers who may not see the files, so that they must not quote them.
    pub(crate) is_confidential: bool,
    /// Its workers parse the SLS files.
    pub(crate) pillars: Pillars,
}

impl Candidate {
    /// Stores and checks the revision. Also gives warnings.
    pub(crate) fn build(&self, repository: &Arc<dyn Repository>) -> Result<(ObjectId, Vec<String>), RepositoryError> {
        let open = |commit| View::open(Arc::clone(repository), commit);
        let mut own = Listing::new();
        if self.sources.len() > 1 {
            // The overlay relies on the limits of its layers.
            for source in self.sources.iter().rev().filter(|source| source.kind == self.changed) {
                own.append(&mut layer::check(&open(source.layer)?)?.listing);
            }
        }
        let revision = overlay(&**repository, &self.sources.iter().map(|source| source.layer).collect::<Vec<_>>())?;
        let checked = layer::check(&open(revision)?)?;
        let before = self.current.map(|current| open(current)?.list("")).transpose()?.unwrap_or_default();
        let mut warnings = self.check_content(&**repository, &checked, &before)?;
        let hidden =
            own.iter().filter(|(path, entry)| entry.kind.is_file() && checked.listing.get(*path) != Some(entry));
        let warn = |(path, _)| format!("{path} is hidden by an earlier source: see `saltern files environments`");
        warnings.extend(hidden.take(FINDINGS_MAX).map(warn));
        Ok((revision, warnings))
    }

    fn check_content(
        &self,
        repository: &dyn Repository,
        now: &Checked,
        before: &Listing,
    ) -> Result<Vec<String>, RepositoryError> {
        let (mut findings, mut warnings) = (Vec::new(), Vec::new());
        for (path, entry) in now.listing.iter().filter(|(path, entry)| before.get(*path) != Some(entry)) {
            let Some(size) = now.sizes.get(&entry.id) else { continue };
            let is_exempt = || self.unchecked.iter().any(|glob| Glob::new(glob).matches(path));
            let is_sls = path.ends_with(".sls") && !is_exempt();
            if is_sls && *size > SLS_BYTES_MAX {
                warnings.push(format!("{path} is not checked: it has more than {} KiB", SLS_BYTES_MAX >> 10));
            } else if findings.len() < FINDINGS_MAX && (is_sls || LFS_POINTER.1.contains(size)) {
                let content = repository.read(entry.id).map_err(|error| error.at(path))?.content;
                findings.extend(self.finding(path, &content, is_sls)?);
            }
        }
        warnings.truncate(FINDINGS_MAX);
        if findings.is_empty() { Ok(warnings) } else { Err(RepositoryError::Refused(findings.join("\n"))) }
    }

    fn finding(&self, path: &str, content: &[u8], is_sls: bool) -> std::io::Result<Option<String>> {
        if content.starts_with(LFS_POINTER.0) {
            return Ok(Some(format!("{path} is a pointer of Git LFS: run `git lfs pull`, then `saltern files push`")));
        }
        if is_sls { self.pillars.syntax_error(path, content, self.is_confidential) } else { Ok(None) }
    }
}
