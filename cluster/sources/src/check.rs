//! Builds a new revision from the files of all its sources (one commit, or layer, per source) and
//! checks it before it is replicated to the other masters. Only files that changed are read.
//!
//! A file that is broken or left out causes only a warning if it comes from a configured directory
//! or remote, which Salt would serve too. For a push, or with the setting `strict`, a new problem
//! of this kind makes the master refuse the revision (ADR 137).

use saltern_model::environment::{FILE_WARNINGS_MAX, FileWarning, HIDDEN_FILES_MAX, HiddenFile};
use saltern_render::Pillars;
use saltern_repository::content::{ContentCheck, SLS_BYTES_MAX, pointer_error};
use saltern_repository::layer::{self, Checked};
use saltern_repository::manifest::{self, Role};
use saltern_repository::{Listing, Repository, RepositoryError, TreeCache, View, overlay};
use saltern_wire::files::{LeftOut, ObjectId, Source, SourceKind, TopFileRule};
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of errors or warnings of one kind that are reported about a new file
/// revision.
pub(crate) const FINDINGS_MAX: usize = 20;

/// The maximum length of the texts of a warning, in characters. They are written to the log.
const WARNING_CHARS_MAX: usize = 1024;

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
    /// The warnings about the files of the current revision.
    pub(crate) known: Vec<FileWarning>,
    /// Whether the revision is refused if a file is newly broken or left out.
    pub(crate) is_strict: bool,
    /// Globs of SLS files whose syntax is not checked.
    pub(crate) unchecked: Vec<String>,
    /// Whether warnings must not quote file content, because they are shown to operators who may
    /// not read the files.
    pub(crate) is_confidential: bool,
    /// Whether a refusal goes only to the operator who sent the files, and so may quote them.
    pub(crate) is_by_operator: bool,
    /// The pillar service, whose workers parse the SLS files.
    pub(crate) pillars: Pillars,
    pub(crate) clock: Arc<dyn Clock>,
}

/// A revision that has been stored and is within the size limits of a tree, but whose file content
/// has not been checked yet.
pub(crate) struct BuiltRevision {
    candidate: Candidate,
    pub(crate) revision: ObjectId,
    to_check: Vec<FileToCheck>,
    findings: Findings,
}

/// The results of checking a revision.
#[derive(Default)]
pub(crate) struct Findings {
    /// The warnings about this change.
    pub(crate) warnings: Vec<String>,
    /// The files that are broken or left out, whether they have changed or not.
    pub(crate) files: Vec<FileWarning>,
    /// The files that one source hides from another.
    pub(crate) hidden: Vec<HiddenFile>,
    refusals: Vec<String>,
}

/// A file whose content must be checked, because it is an SLS file or has the size of a Git LFS
/// pointer.
struct FileToCheck {
    path: String,
    id: ObjectId,
    is_sls: bool,
    has_changed: bool,
}

impl Findings {
    /// Records the problem `message` of the file at `path`. `is_new` says whether this change
    /// brings the problem.
    fn add(&mut self, candidate: &Candidate, path: &str, message: &str, is_new: bool) {
        let message = format!("{message:.WARNING_CHARS_MAX$}");
        let news = if candidate.is_strict { &mut self.refusals } else { &mut self.warnings };
        if is_new && news.len() < FINDINGS_MAX {
            news.push(message.clone());
        }
        if self.files.len() < FILE_WARNINGS_MAX {
            self.files.push(FileWarning { path: format!("{path:.WARNING_CHARS_MAX$}"), message });
        }
    }
}

impl BuiltRevision {
    /// Checks the files for SLS syntax errors and Git LFS pointers.
    ///
    /// Fails with `Refused`, listing the problems, if the check is strict and there are new ones.
    pub(crate) fn check_content(
        self,
        repository: &dyn Repository,
    ) -> Result<Findings, RepositoryError> {
        let Self { candidate, to_check, mut findings, .. } = self;
        let deadline = candidate.clock.monotonic() + CHECK_TIMEOUT;

        let mut refuses_syntax = false;
        for FileToCheck { path, id, is_sls, has_changed } in to_check {
            let has_room = has_changed || findings.files.len() < FILE_WARNINGS_MAX;
            if findings.refusals.len() >= FINDINGS_MAX || !has_room {
                break;
            }

            if candidate.clock.monotonic() >= deadline {
                let seconds = CHECK_TIMEOUT.as_secs();
                findings.warnings.push(format!(
                    "{path} and the remaining files were not checked for errors, because the \
                     check timed out after {seconds} s"
                ));
                break;
            }

            let content = repository.read(id).map_err(|error| error.with_path(&path))?.content;
            let mut problem = pointer_error(&path, &content);
            if problem.is_none() && is_sls {
                let would_refuse = has_changed && candidate.is_strict;
                let may_quote =
                    !candidate.is_confidential || (would_refuse && candidate.is_by_operator);
                problem = candidate.pillars.syntax_error(&path, &content, !may_quote)?;
                refuses_syntax |= would_refuse && problem.is_some();
            }
            if let Some(message) = problem {
                findings.add(&candidate, &path, &message, has_changed);
            }
        }

        if findings.refusals.is_empty() {
            return Ok(findings);
        }
        let mut message = findings.refusals.join("\n");
        if refuses_syntax {
            message += "; to skip the syntax check of a file, add it to sls_check_ignore";
        }
        Err(RepositoryError::Refused(message))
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
        let current = self.current.map(open).transpose()?;
        let before = current.as_ref().map(View::list_uncached).transpose()?.unwrap_or_default();
        let (to_check, mut warnings) = self.files_to_check(&checked, &before);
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

        let mut findings = Findings { warnings, hidden, ..Findings::default() };
        let left_out_before = current.as_ref().map(View::left_out).transpose()?;
        for (path, message) in &open(revision)?.left_out()?.0 {
            let is_new = left_out_before.is_none_or(|before| !before.0.contains_key(path));
            let mut message = message.clone();
            // Minions read only the state tree, which is not confidential.
            if !self.is_confidential && LeftOut::may_be_directory(path) {
                message = format!("{message}; {}", LeftOut::EFFECT_ON_STOCK_MINIONS);
            }
            findings.add(&self, path, &message, is_new);
        }

        Ok(BuiltRevision { candidate: self, revision, to_check, findings })
    }

    /// Compares the new listing with the previous one. Returns the files whose content must be
    /// checked, the changed ones first, and warnings for SLS files that are too large to check.
    fn files_to_check(&self, now: &Checked, before: &Listing) -> (Vec<FileToCheck>, Vec<String>) {
        // Unchanged files are checked again only if they were broken. If `known` has reached its
        // limit, it may be incomplete, so every file is checked.
        let may_be_broken = |path: &str| {
            self.known.len() >= FILE_WARNINGS_MAX || self.known.iter().any(|one| one.path == path)
        };

        let mut to_check = Vec::new();
        let mut warnings = Vec::new();
        for (path, entry) in &now.listing {
            let has_changed = before.get(path) != Some(entry);
            let size = now.sizes.get(&entry.id).filter(|_| has_changed || may_be_broken(path));
            let Some(size) = size else { continue };
            match ContentCheck::of(path, *size, &self.unchecked) {
                ContentCheck::TooLarge if has_changed && warnings.len() < FINDINGS_MAX => {
                    warnings.push(format!(
                        "{path} was not checked for syntax errors, because it is larger than {} \
                         KiB",
                        SLS_BYTES_MAX >> 10
                    ));
                }
                ContentCheck::Unneeded | ContentCheck::TooLarge => {}
                check @ (ContentCheck::Pointer | ContentCheck::Syntax) => {
                    let is_sls = check == ContentCheck::Syntax;
                    let path = path.clone();
                    to_check.push(FileToCheck { path, id: entry.id, is_sls, has_changed });
                }
            }
        }

        to_check.sort_by_key(|file| !file.has_changed);
        (to_check, warnings)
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
