//! Builds a new revision from the files of all its sources (one commit, or layer, per source) and
//! checks it before it is replicated to the other masters. Only files that changed are read.

use saltern_model::environment::{HIDDEN_FILES_MAX, HiddenFile};
use saltern_render::Pillars;
use saltern_repository::layer::{self, Checked};
use saltern_repository::manifest::{self, Role};
use saltern_repository::{Listing, Repository, RepositoryError, TreeCache, View, overlay};
use saltern_wire::files::{ObjectId, Source, SourceKind, TopFileRule};
use saltern_wire::io::Clock;
use saltern_wire::target::Glob;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of errors or warnings of one kind that are reported about a new file
/// revision.
pub(crate) const FINDINGS_MAX: usize = 20;

/// The first bytes of a Git LFS pointer file, and the range of its size in bytes.
const LFS_POINTER: (&[u8], RangeInclusive<u64>) =
    (b"version https://git-lfs.github.com/spec/", 120..=200);

/// The size in bytes of the largest SLS file whose syntax is checked.
const SLS_BYTES_MAX: u64 = 128 * 1024;

/// The time limit for checking the files of a revision. The remaining files are skipped with a
/// warning, so that a push cannot occupy a worker for hours.
const CHECK_TIMEOUT: Duration = Duration::from_secs(300);

/// The inputs for building and checking a new revision of an environment's files.
pub(crate) struct Candidate {
    /// All file sources of the new revision. If several have the same path, the earliest wins.
    pub(crate) sources: Vec<Source>,
    /// The kind of the file sources that changed, such as a git push or `file_roots`. `None` if
    /// a previewed branch has the published files.
    pub(crate) changed: Option<SourceKind>,
    /// The environment's current revision, if this master holds it.
    pub(crate) current: Option<ObjectId>,
    /// Globs of SLS files whose syntax is not checked.
    pub(crate) unchecked: Vec<String>,
    /// Whether errors must not quote file content, because they are shown to operators who may not
    /// read the files.
    pub(crate) is_confidential: bool,
    /// The pillar service, whose workers parse the SLS files.
    pub(crate) pillars: Pillars,
    pub(crate) clock: Arc<dyn Clock>,
}

/// A revision that has been stored and is within the size limits of a tree, but whose file content
/// has not been checked yet.
pub(crate) struct BuiltRevision {
    candidate: Candidate,
    pub(crate) revision: ObjectId,
    to_check: Vec<ChangedFile>,
    warnings: Vec<String>,
    /// The files that one source hides from another.
    pub(crate) hidden: Vec<HiddenFile>,
}

/// A changed file whose content must be checked, because it is an SLS file or has the size of a Git
/// LFS pointer.
struct ChangedFile {
    path: String,
    id: ObjectId,
    is_sls: bool,
}

impl BuiltRevision {
    /// Checks the changed files for SLS syntax errors and Git LFS pointers. Returns the revision's
    /// id and its warnings.
    ///
    /// Fails with `Refused`, listing the problems, if any file fails the check.
    pub(crate) fn check_content(
        self,
        repository: &dyn Repository,
    ) -> Result<(ObjectId, Vec<String>), RepositoryError> {
        let Self { candidate, revision, to_check, mut warnings, .. } = self;
        let deadline = candidate.clock.monotonic() + CHECK_TIMEOUT;

        let mut findings = Vec::new();
        for ChangedFile { path, id, is_sls } in to_check {
            if findings.len() >= FINDINGS_MAX {
                break;
            }

            if candidate.clock.monotonic() >= deadline {
                let seconds = CHECK_TIMEOUT.as_secs();
                warnings.push(format!(
                    "{path} and the remaining files were not checked for errors, because the \
                     check timed out after {seconds} s"
                ));
                break;
            }

            let content = repository.read(id).map_err(|error| error.with_path(&path))?.content;
            findings.extend(candidate.check_file(&path, &content, is_sls)?);
        }

        if findings.is_empty() {
            Ok((revision, warnings))
        } else {
            Err(RepositoryError::Refused(findings.join("\n")))
        }
    }
}

impl Candidate {
    /// Merges the files of all sources (pushes, watched directories and Git remotes) into a
    /// revision, stores it, and checks it against the size limits of a file tree. At most two file
    /// listings are in memory at a time.
    ///
    /// `self.changed` is the kind of source that has changed.
    pub(crate) fn build(
        self,
        repository: &Arc<dyn Repository>,
    ) -> Result<BuiltRevision, RepositoryError> {
        let open = |commit| View::open(Arc::clone(repository), commit);
        let all_layers: Vec<_> = self.sources.iter().map(|source| source.layer).collect();
        let changed_layers = self.sources.iter().filter(|source| Some(source.kind) == self.changed);
        let changed_layers: Vec<_> = changed_layers.map(|source| source.layer).collect();

        // Each source's files are one commit, called a layer. Check the new layers first, because
        // the overlay assumes that each layer is within the limits.
        if all_layers.len() > 1 {
            for layer in &changed_layers {
                layer::check(&open(*layer)?)?;
            }
        }

        let revision = overlay(&**repository, &all_layers)?;
        let revision = manifest::attach(&**repository, revision, &self.sources)?;
        let checked = layer::check(&open(revision)?)?;

        // Compare with the current revision to find the files whose content needs checking.
        let before = self
            .current
            .map(|current| open(current)?.list_uncached())
            .transpose()?
            .unwrap_or_default();
        let (to_check, mut warnings) = self.changed_files(&checked, &before);
        drop(before);

        // Warn about files of the changed sources that another source overrides.
        let hidden = hidden_files(repository, &self.sources)?;
        for HiddenFile { path, source, by } in &hidden {
            if self.sources.iter().any(|own| Some(own.kind) == self.changed && own.name == *source)
            {
                warnings.push(format!(
                    "{path} is not served, because a source with higher priority has a file with \
                     the same path: {by} hides {source}"
                ));
            }
        }

        Ok(BuiltRevision { candidate: self, revision, to_check, warnings, hidden })
    }

    /// Compares the new listing with the previous one. Returns the changed files whose content must
    /// be checked, and warnings for SLS files that are too large to check.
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
                    "{path} was not checked for syntax errors, because it is larger than {} KiB",
                    SLS_BYTES_MAX >> 10
                ));
                warnings.truncate(FINDINGS_MAX);
            } else if is_sls || LFS_POINTER.1.contains(size) {
                to_check.push(ChangedFile { path: path.clone(), id: entry.id, is_sls });
            }
        }

        (to_check, warnings)
    }

    /// Checks the content of one file. Returns an error message if it is a Git LFS pointer or an
    /// SLS file with a syntax error, and `None` if it is fine.
    fn check_file(
        &self,
        path: &str,
        content: &[u8],
        is_sls: bool,
    ) -> std::io::Result<Option<String>> {
        if content.starts_with(LFS_POINTER.0) {
            return Ok(Some(format!(
                "{path} is a Git LFS pointer instead of the file's content; run `git lfs pull`, \
                 then `saltern files push`"
            )));
        }

        if is_sls {
            self.pillars.syntax_error(path, content, self.is_confidential)
        } else {
            Ok(None)
        }
    }
}

/// Returns up to `HIDDEN_FILES_MAX` files of `sources` that an earlier source replaces with other
/// content. SLS files come first.
pub(crate) fn hidden_files(
    repository: &Arc<dyn Repository>,
    sources: &[Source],
) -> Result<Vec<HiddenFile>, RepositoryError> {
    let cache = Arc::new(TreeCache::default());
    let open =
        |source: &Source| View::open_with(Arc::clone(repository), source.layer, Arc::clone(&cache));
    let views = sources.iter().map(open).collect::<Result<Vec<_>, _>>()?;

    let mut sls_files = Vec::new();
    let mut other_files = Vec::new();
    for (index, source) in sources.iter().enumerate().skip(1) {
        // A pillar repository is rendered with its own top file and its own files first. Only a
        // push overrides these files.
        let has_own_top = source.top_file.is_some_and(|rule| rule != TopFileRule::Never);
        let mut earlier: Vec<_> = sources.iter().zip(&views).take(index).collect();
        earlier.retain(|(other, _)| !has_own_top || Role::of(other) == Role::Pushed);
        if earlier.is_empty() {
            continue;
        }

        for (path, entry) in views[index].list_uncached()? {
            let found = if path.ends_with(".sls") { &mut sls_files } else { &mut other_files };
            let is_skipped = !entry.kind.is_file() || (has_own_top && path == "top.sls");
            if is_skipped || found.len() >= HIDDEN_FILES_MAX {
                continue;
            }

            for (other, view) in &earlier {
                let Some(winner) = view.entry(&path)? else { continue };
                if winner != entry {
                    let source = source.name.clone();
                    found.push(HiddenFile { path: path.clone(), source, by: other.name.clone() });
                }
                break;
            }
        }
    }

    Ok(sls_files.into_iter().chain(other_files).take(HIDDEN_FILES_MAX).collect())
}
