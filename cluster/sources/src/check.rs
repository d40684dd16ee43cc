//! What a revision has to pass before it is offered to the other masters. Only files that changed
//! are read.

use saltern_pillar::Pillars;
use saltern_repository::layer::{self, Checked};
use saltern_repository::{Listing, Repository, RepositoryError, View, overlay};
use saltern_wire::environment::{Source, SourceKind};
use saltern_wire::files::ObjectId;
use saltern_wire::io::Clock;
use saltern_wire::target::Glob;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// Most findings of one kind that are told.
pub(crate) const FINDINGS_MAX: usize = 20;

/// How a pointer of Git LFS begins, and how many bytes it has.
const LFS_POINTER: (&[u8], RangeInclusive<u64>) =
    (b"version https://git-lfs.github.com/spec/", 120..=200);

/// Largest SLS file that is parsed, in bytes.
const SLS_BYTES_MAX: u64 = 128 * 1024;

/// After this time the remaining files of a revision are not checked: a push must not hold a worker
/// for hours.
const CHECK_WITHIN: Duration = Duration::from_secs(300);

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
    pub(crate) clock: Arc<dyn Clock>,
}

/// A revision that is stored and keeps the limits of a tree. The content of its files is yet to be
/// checked.
pub(crate) struct Built {
    candidate: Candidate,
    revision: ObjectId,
    to_check: Vec<ChangedFile>,
    warnings: Vec<String>,
}

/// A changed file that is an SLS file, or has the size of a pointer of Git LFS.
struct ChangedFile {
    path: String,
    id: ObjectId,
    is_sls: bool,
}

impl Built {
    /// Reads the changed files. Returns the revision and its warnings.
    pub(crate) fn check_content(
        self,
        repository: &dyn Repository,
    ) -> Result<(ObjectId, Vec<String>), RepositoryError> {
        let Self { candidate, revision, to_check, mut warnings } = self;
        let deadline = candidate.clock.monotonic() + CHECK_WITHIN;

        let mut findings = Vec::new();
        for ChangedFile { path, id, is_sls } in to_check {
            if findings.len() >= FINDINGS_MAX {
                break;
            }

            if candidate.clock.monotonic() >= deadline {
                let seconds = CHECK_WITHIN.as_secs();
                warnings.push(format!(
                    "{path} and the files after it are not checked: the check took {seconds} s"
                ));
                break;
            }

            let content = repository.read(id).map_err(|error| error.at(&path))?.content;
            findings.extend(candidate.finding(&path, &content, is_sls)?);
        }

        if findings.is_empty() {
            Ok((revision, warnings))
        } else {
            Err(RepositoryError::Refused(findings.join("\n")))
        }
    }
}

impl Candidate {
    /// Stores the revision, and holds it to the limits of a tree. At most two listings are in
    /// memory at a time.
    pub(crate) fn build(self, repository: &Arc<dyn Repository>) -> Result<Built, RepositoryError> {
        let open = |commit| View::open(Arc::clone(repository), commit);
        let all: Vec<_> = self.sources.iter().map(|source| source.layer).collect();
        let own = self.sources.iter().filter(|source| source.kind == self.changed);
        let own: Vec<_> = own.map(|source| source.layer).collect();

        // The overlay relies on the limits of its layers.
        if all.len() > 1 {
            for layer in &own {
                layer::check(&open(*layer)?)?;
            }
        }

        let revision = overlay(&**repository, &all)?;
        let checked = layer::check(&open(revision)?)?;

        let before = self
            .current
            .map(|current| open(current)?.list_uncached())
            .transpose()?
            .unwrap_or_default();
        let (to_check, mut warnings) = self.changed_files(&checked, &before);
        drop(before);

        if !own.is_empty() && own.len() < all.len() {
            let own = open(overlay(&**repository, &own)?)?.list_uncached()?;
            let hidden = own.iter().filter(|(path, entry)| {
                entry.kind.is_file() && checked.listing.get(*path) != Some(entry)
            });
            let warn = |(path, _)| {
                format!("{path} is hidden by an earlier source: see `saltern files environments`")
            };
            warnings.extend(hidden.take(FINDINGS_MAX).map(warn));
        }

        Ok(Built { candidate: self, revision, to_check, warnings })
    }

    /// Returns the changed files whose content is to be checked, and warnings of those that are too
    /// large for it.
    fn changed_files(&self, now: &Checked, before: &Listing) -> (Vec<ChangedFile>, Vec<String>) {
        let mut to_check = Vec::new();
        let mut warnings = Vec::new();
        for (path, entry) in
            now.listing.iter().filter(|(path, entry)| before.get(*path) != Some(entry))
        {
            let Some(size) = now.sizes.get(&entry.id) else { continue };
            let is_exempt = || self.unchecked.iter().any(|glob| Glob::new(glob).matches(path));
            let is_sls = path.ends_with(".sls") && !is_exempt();
            if is_sls && *size > SLS_BYTES_MAX {
                warnings.push(format!(
                    "{path} is not checked: it has more than {} KiB",
                    SLS_BYTES_MAX >> 10
                ));
                warnings.truncate(FINDINGS_MAX);
            } else if is_sls || LFS_POINTER.1.contains(size) {
                to_check.push(ChangedFile { path: path.clone(), id: entry.id, is_sls });
            }
        }

        (to_check, warnings)
    }

    fn finding(&self, path: &str, content: &[u8], is_sls: bool) -> std::io::Result<Option<String>> {
        if content.starts_with(LFS_POINTER.0) {
            return Ok(Some(format!(
                "{path} is a pointer of Git LFS: run `git lfs pull`, then `saltern files push`"
            )));
        }

        if is_sls {
            self.pillars.syntax_error(path, content, self.is_confidential)
        } else {
            Ok(None)
        }
    }
}
