//! The `git.latest`, `git.cloned` and `git.detached` states. A check only lists the remote's refs,
//! and fetches nothing.
//!
//! Local commits and uncommitted changes are discarded only if `force_reset`, `force_checkout` or
//! `hard_reset` allows it.

use super::program::{Git, Refs, non_option_arg, parse_refs};
use crate::file::absolute_path_arg;
use crate::host::without_password;
use crate::{
    Args, ArgumentError, CheckFn, CheckOutcome, CheckResult, FunctionError, Host, HostMut,
    StateResult,
};
use saltern_wire::target::Glob;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::PathBuf;

/// The parameters that Salt has removed but old state trees still use, each with advice for the
/// error message. As in Salt, using one fails only that state, not the whole run.
const REMOVED_PARAMETERS: [(&str, &str); 2] = [
    ("force", "use force_clone, force_checkout, force_fetch or force_reset instead"),
    ("always_fetch", "remove it, because every run checks the remote for changes"),
];

/// A git repository as a state declares it.
struct DeclaredRepository {
    args: Args,
    git: Git,
    /// The URL of the remote repository.
    url: String,
    /// The directory of the local repository.
    target: String,
    /// The local name of the remote, `origin` by default.
    remote: String,
    /// The branch, tag or commit of the remote to check out.
    rev: String,
    /// The local branch to check out, if the state names one.
    branch: Option<String>,
    is_bare: bool,
    /// The refs of the remote. Empty until `load_remote_refs` has run.
    remote_refs: Refs,
}

/// The state that makes a new clone, which decides how the clone is reported.
#[derive(Clone, Copy, PartialEq)]
enum CloningState {
    Latest,
    Cloned,
}

/// The actual or desired condition of a local repository, limited to what the states manage.
#[derive(Clone)]
struct RepositorySnapshot {
    /// The URL that is configured for the remote.
    url: Option<String>,
    /// The commit at `HEAD`, or `None` if there is no commit yet.
    commit: Option<String>,
    /// The current branch, or `None` if `HEAD` is detached.
    branch: Option<String>,
    /// The upstream of the current branch, as `remote/branch`.
    upstream: Option<String>,
    /// The local refs that mirror those of the remote: tags, and in a bare repository also
    /// branches.
    refs: Refs,
    /// Whether tracked files have uncommitted changes.
    is_dirty: bool,
    /// Whether the state manages submodules and one of them is not at its recorded commit.
    has_stale_submodules: bool,
}

/// Checks the `git.latest` state. The change clones the repository if it is missing, and otherwise
/// fetches and checks out `rev`.
pub(super) fn latest(host: &Host, args: &Args) -> CheckResult {
    if let Some((name, remedy)) = REMOVED_PARAMETERS.iter().find(|(name, _)| args.was_passed(name))
    {
        return Err(ArgumentError(format!(
            "the parameter {name} is no longer supported, as in Salt; {remedy}"
        ))
        .into());
    }

    // Handle a repository that is missing or only partly cloned.
    let mut repository = DeclaredRepository::read(host, args)?;
    if let Some(problem) = super::missing_prerequisite(host, args)? {
        return CheckOutcome::missing_prerequisite(problem);
    }
    if !repository.exists(host)? {
        return repository.plan_clone(host, CloningState::Latest);
    }
    if repository.needs_first_checkout(host)? {
        return repository.plan_first_checkout(latest);
    }

    // Compare the local repository with what the remote's refs require.
    repository.load_remote_refs(host)?;
    let old = repository.snapshot(host)?;

    let desired = repository.desired_snapshot(&old)?;
    let changes = old.changes(&desired);
    let target = repository.target.clone();
    if changes.is_empty() {
        let note = if old.is_dirty {
            ", but with uncommitted changes. Set 'force_reset' to True to purge uncommitted changes"
        } else {
            ""
        };
        return CheckOutcome::in_sync(format!("Repository {target} is up-to-date{note}"));
    }

    CheckOutcome::needs_change(
        StateResult::new(format!("Repository {target} would be updated"), changes),
        move |host| {
            let updated = repository
                .fetch(host, &old, &desired)
                .and_then(|()| repository.check_out(host, &old, &desired));

            // Report what really changed, even if the update failed part of the way.
            let mut changes = old.changes(&repository.snapshot(host)?);

            // `check_out` returns true if it discarded local commits.
            if updated == Ok(true) {
                changes.insert("forced update".into(), true.into());
            }
            Ok(match updated {
                Ok(is_forced) => {
                    let mut comment = format!("Repository {target} was updated");
                    let is_moved = changes.contains_key("revision");
                    if old.is_dirty && (is_moved || !desired.is_dirty) {
                        comment += ". Uncommitted changes were discarded";
                    }
                    if is_moved && !changes.contains_key("local branch") {
                        comment += ". Repository was ";
                        comment += if is_forced { "hard-reset" } else { "fast-forwarded" };
                    }
                    StateResult::new(comment, changes)
                }
                Err(failure) => StateResult::new(failure.to_string(), changes).failed(),
            })
        },
    )
}

/// Checks the `git.cloned` state. The change clones the repository if it is missing, and otherwise
/// only switches to `branch`, without fetching.
pub(super) fn cloned(host: &Host, args: &Args) -> CheckResult {
    let repository =
        DeclaredRepository::read(host, &args.clone().with("rev", json!(args.get("branch"))))?;
    if let Some(problem) = super::missing_prerequisite(host, args)? {
        return CheckOutcome::missing_prerequisite(problem);
    }
    if !repository.exists(host)? {
        return repository.plan_clone(host, CloningState::Cloned);
    }

    // A repository without a commit still needs its first fetch, which `git.latest` does.
    if repository.git.resolve_commit(host, "HEAD")?.is_none() {
        return latest(host, &repository.args);
    }
    if repository.needs_first_checkout(host)? {
        return repository.plan_first_checkout(cloned);
    }

    let DeclaredRepository { git, target, branch, .. } = repository;
    let old = git.branch(host)?;
    let exists = format!("Repository already exists at {target}");
    let Some(new) = branch else { return CheckOutcome::in_sync(exists) };
    if Some(&new) == old.as_ref() {
        return CheckOutcome::in_sync(format!("{exists} and is checked out to branch '{new}'"));
    }

    let changes = json!({"branch": {"old": old, "new": new}});
    CheckOutcome::needs_change(
        StateResult::new(format!("Branch would be changed to '{new}'"), changes.clone()),
        move |host| {
            git.run(host, &["switch", &new]).map_err(|error| {
                FunctionError::Failed(format!("Failed to change branch to '{new}': {error}"))
            })?;
            Ok(StateResult::new(format!("Branch changed to '{new}'"), changes))
        },
    )
}

/// Checks the `git.detached` state. The change clones the repository if it is missing, fetches if
/// necessary, and checks out `rev` without a branch.
pub(super) fn detached(host: &Host, args: &Args) -> CheckResult {
    args.required_text("rev")?;
    let mut repository = DeclaredRepository::read(host, args)?;
    if let Some(problem) = super::missing_prerequisite(host, args)? {
        return CheckOutcome::missing_prerequisite(problem);
    }

    let target = repository.target.clone();
    let mut changes = json!({});
    if !repository.exists(host)? {
        let contents = repository.contents_to_remove(host, &mut changes)?;
        let url = without_password(&repository.url);
        let mut predicted = changes.clone();
        predicted["new"] = format!("{url} => {target}").into();

        let comment = format!("Repository {url} would be cloned to {target}");
        return CheckOutcome::needs_change(StateResult::new(comment, predicted), move |host| {
            // Verify the remote and `rev` before deleting anything in the target.
            repository.load_remote_refs(host)?;
            contents.iter().try_for_each(|path| host.remove(path))?;

            let DeclaredRepository { git, remote, url, .. } = &repository;
            let clone = ["clone", "--no-checkout", "--origin", remote, url, &git.dir];
            host.execute(&git.standalone_command(&clone))?;
            detach(host, &repository, None, changes)
        });
    }

    // A clone that was killed before its checkout has a commit, but no index.
    let old = repository.snapshot(host)?;
    let git_dir = format!("{target}/.git");
    let has_files = !host.is_dir(&git_dir) || host.is_file(format!("{git_dir}/index"));
    let current = old.commit.clone().filter(|_| has_files);

    // As in Salt, a commit that the repository already has needs no remote.
    let fetched = repository.fetched_commit(host)?;
    let has_commit = repository.is_commit_id() && fetched.is_some();
    let needs_fetch = !has_commit && args.flag("fetch_remote", true)?;
    let desired = if needs_fetch {
        repository.load_remote_refs(host)?;
        repository.remote_commit()?
    } else {
        fetched
    };
    let desired = desired.ok_or_else(|| repository.unknown_revision_error())?;

    let needs_url = !has_commit && old.url.as_ref() != Some(&repository.url);
    if needs_url {
        let old_url = old.url.as_deref().map(without_password);
        changes["remote"] = json!({"old": old_url, "new": without_password(&repository.url)});
    }
    if has_files && old.is_dirty && args.flag("hard_reset", false)? {
        changes["hard reset"] = true.into();
    }
    if old.has_stale_submodules {
        changes["submodules"] = true.into();
    }

    let mut predicted = changes.clone();
    if current.as_ref() != Some(&desired) {
        predicted["HEAD"] = json!({"old": current, "new": desired});
    }
    if predicted == json!({}) {
        return CheckOutcome::in_sync("Already checked out at correct revision");
    }

    let comment = format!("Commit ID {desired} would be checked out at {target}");
    CheckOutcome::needs_change(StateResult::new(comment, predicted), move |host| {
        let DeclaredRepository { git, remote, url, .. } = &repository;
        if needs_url {
            git.run(
                host,
                &["remote", if old.url.is_some() { "set-url" } else { "add" }, remote, url],
            )?;
        }
        if needs_fetch {
            let branches = format!("refs/heads/*:refs/remotes/{remote}/*");
            git.run(host, &["fetch", "--force", "--prune", remote, &branches])?;
            git.run(host, &["fetch", "--force", remote, "refs/tags/*:refs/tags/*"])?;
        }
        if changes.get("hard reset").is_some() {
            git.run(host, &["reset", "--hard", "HEAD"])?;
        }
        detach(host, &repository, current, changes)
    })
}

/// Checks out the fetched `rev` of a `git.detached` state, unless it is the `current` commit, and
/// updates the submodules. `changes` are those that the state has made so far.
fn detach(
    host: &HostMut,
    repository: &DeclaredRepository,
    current: Option<String>,
    mut changes: Value,
) -> Result<StateResult, FunctionError> {
    let DeclaredRepository { git, args, target, .. } = repository;
    let commit =
        repository.fetched_commit(host)?.ok_or_else(|| repository.unknown_revision_error())?;
    if current.as_ref() != Some(&commit) {
        let force = args.flag("force_checkout", false)?.then_some("--force");
        host.execute(&git.command(&["checkout", "--detach"]).args(force).arg(&commit))?;
        changes["HEAD"] = json!({"old": current, "new": commit});
    }

    if args.flag("submodules", false)? {
        git.run(host, &["submodule", "update", "--init", "--recursive"])?;
    }
    Ok(StateResult::new(format!("Commit ID {commit} was checked out at {target}"), changes))
}

impl RepositorySnapshot {
    /// Returns the differences between this snapshot and `new`, under the keys that Salt reports.
    fn changes(&self, new: &Self) -> Map {
        // Report the old and new value of each single field. URLs are compared with their
        // passwords, but reported without them.
        let reported_values = |snapshot: &Self| {
            [
                snapshot.url.as_deref().map(without_password),
                snapshot.commit.clone(),
                snapshot.branch.clone(),
                snapshot.upstream.clone(),
            ]
        };

        let differs = [
            self.url != new.url,
            self.commit != new.commit,
            self.branch != new.branch,
            self.upstream != new.upstream,
        ];

        let old_and_new = reported_values(self)
            .into_iter()
            .zip(reported_values(new))
            .map(|(old, new)| json!({"old": old, "new": new}));
        let named_changes = ["remote", "revision", "local branch", "upstream"]
            .map(String::from)
            .into_iter()
            .zip(old_and_new);
        let mut changes: Map = named_changes
            .zip(differs)
            .filter_map(|(change, differs)| differs.then_some(change))
            .collect();

        // Report the changed refs and the flags, leaving out empty lists and false values.
        let new_or_moved = || {
            new.refs
                .iter()
                .filter(|(name, id)| self.refs.get(*name) != Some(id))
                .map(|(name, _)| name)
        };

        let deleted = self.refs.keys().filter(|name| !new.refs.contains_key(*name));
        let others: [(&str, Value); 5] = [
            (
                "new_tags",
                new_or_moved().filter_map(|name| name.strip_prefix("refs/tags/")).collect(),
            ),
            ("deleted_tags", deleted.filter_map(|name| name.strip_prefix("refs/tags/")).collect()),
            (
                "branches",
                new_or_moved().filter_map(|name| name.strip_prefix("refs/heads/")).collect(),
            ),
            // As in Salt, a fast-forward is not forced, even if it discards uncommitted changes.
            ("forced update", (self.is_dirty && !new.is_dirty && self.commit == new.commit).into()),
            ("submodules", (self.has_stale_submodules && !new.has_stale_submodules).into()),
        ];

        changes.extend(
            others
                .into_iter()
                .filter(|(_, value)| crate::python::is_true(value))
                .map(|(key, value)| (key.into(), value)),
        );

        changes
    }
}

impl DeclaredRepository {
    /// Reads and validates the state's arguments. Does not contact the remote.
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let url = non_option_arg(args, "name")?.unwrap_or_default();
        let target = absolute_path_arg(host, args, "target")?;
        let rev = non_option_arg(args, "rev")?.unwrap_or_else(|| "HEAD".into());
        let is_bare = args.flag("bare", false)? || args.flag("mirror", false)?;
        if is_bare && rev != "HEAD" {
            return Err(ArgumentError(
                "rev is not compatible with mirror and bare; remove either rev or those arguments"
                    .into(),
            )
            .into());
        }

        args.choice("force_reset", &["true", "false", "remote-changes"])?;
        let remote = non_option_arg(args, "remote")?.unwrap_or_else(|| "origin".into());
        let branch = non_option_arg(args, "branch")?;
        let git = Git::new(host, args, &target, &url)?.without_parent_search();
        Ok(Self {
            args: args.clone(),
            git,
            url,
            target,
            remote,
            rev,
            branch,
            is_bare,
            remote_refs: Refs::new(),
        })
    }

    /// Returns whether the target directory holds a repository. A clone that was killed at its very
    /// start does not count.
    fn exists(&self, host: &Host) -> Result<bool, FunctionError> {
        let marker = host.metadata(format!(
            "{}/{}",
            self.target,
            if self.is_bare { "refs" } else { ".git" }
        ))?;
        Ok(marker.is_some() && !self.is_aborted_clone(host)?)
    }

    /// Returns whether the target holds nothing but a `.git` directory without `objects`. A clone
    /// that was killed at its very start leaves this, and it is safe to delete.
    fn is_aborted_clone(&self, host: &Host) -> Result<bool, FunctionError> {
        let git_dir = format!("{}/.git", self.target);
        let lacks_objects =
            host.is_dir(&git_dir) && host.symlink_metadata(format!("{git_dir}/objects"))?.is_none();
        Ok(lacks_objects && host.children(&self.target)?.len() == 1)
    }

    /// Returns whether a clone was killed after downloading its objects but before checking out
    /// files, so that the repository has a commit but no index.
    ///
    /// Fails if there are already files in the work tree and `force_reset` is not true. The
    /// operator must then decide whether they may be overwritten.
    fn needs_first_checkout(&self, host: &Host) -> Result<bool, FunctionError> {
        let git_dir = format!("{}/.git", self.target);
        if !host.is_dir(&git_dir)
            || host.is_file(format!("{git_dir}/index"))
            || self.git.resolve_commit(host, "HEAD")?.is_none()
        {
            return Ok(false);
        }

        if host.children(&self.target)?.len() > 1
            && self.args.flag("force_reset", false) != Ok(true)
        {
            return Err(FunctionError::Failed(format!(
                "{git_dir} has no index file, probably because a clone was interrupted: run `git \
                 reset` in the repository, or remove the clone"
            )));
        }

        Ok(true)
    }

    /// Returns a pending change for a clone that was interrupted before its checkout. Applying it
    /// checks out the files, then calls `check` (the check function of `git.latest` or
    /// `git.cloned`) again and applies the change that this returns.
    fn plan_first_checkout(self, check: CheckFn) -> CheckResult {
        CheckOutcome::needs_change(
            StateResult::new(
                format!("The files of {} would be checked out", self.target),
                json!({"checkout": true}),
            ),
            move |host| {
                self.git.run(host, &["reset", "--hard"])?;
                let mut report = check(host, &self.args)?.apply(host)?;
                report.changes["checkout"] = true.into();
                Ok(report)
            },
        )
    }

    /// Lists the remote's refs and stores them. Fails if the remote is unreachable or has no
    /// revision that matches `rev`.
    fn load_remote_refs(&mut self, host: &Host) -> Result<(), FunctionError> {
        self.remote_refs = parse_refs(
            &host.query(&self.git.standalone_command(&["ls-remote", &self.url]))?.checked()?,
        );

        let is_branch_or_tag = self.named_ref().is_some_and(|name| name.starts_with("refs/"));
        if self.args.get("depth").is_some() && !is_branch_or_tag {
            return Err(FunctionError::Failed(
                "With 'depth', 'rev' must be set to the name of a branch or tag of the remote"
                    .into(),
            ));
        }
        self.remote_commit().map(drop)
    }

    /// Fails if a new clone would be on no branch, because the remote's `HEAD` names a branch that
    /// does not exist. Salt fails in this case too.
    fn require_branch_to_check_out(&self) -> Result<(), FunctionError> {
        let is_dangling = !self.remote_refs.is_empty() && !self.remote_refs.contains_key("HEAD");
        let names_branch = self.branch.is_some() || self.args.get("depth").is_some();
        if is_dangling && !names_branch && !self.is_bare {
            return Err(FunctionError::Failed(
                "The remote's HEAD names a branch that does not exist; correct the remote's \
                 default branch, or set the argument 'branch'"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Returns the full name of the remote ref that `rev` refers to. A branch takes precedence over
    /// a tag.
    fn named_ref(&self) -> Option<String> {
        let rev = &self.rev;
        [format!("refs/heads/{rev}"), format!("refs/tags/{rev}"), rev.clone()]
            .into_iter()
            .find(|name| self.remote_refs.contains_key(name))
    }

    /// Returns the id of the commit that `rev` refers to on the remote. If `rev` is not a ref but
    /// consists of hex digits, it is returned as a possibly abbreviated id.
    ///
    /// Returns `None` if `rev` is `HEAD`, the remote has no `HEAD`, and either the remote is empty
    /// or the local repository is bare. Fails for any other unknown `rev`.
    fn remote_commit(&self) -> Result<Option<String>, FunctionError> {
        match self.named_ref() {
            // For an annotated tag, the entry `name^{}` has the commit that it points to.
            Some(name) => Ok(self
                .remote_refs
                .get(&format!("{name}^{{}}"))
                .or(self.remote_refs.get(&name))
                .cloned()),
            None if self.rev == "HEAD" && (self.remote_refs.is_empty() || self.is_bare) => Ok(None),
            None if self.rev.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
                Ok(Some(self.rev.to_lowercase()))
            }
            None => Err(self.unknown_revision_error()),
        }
    }

    fn unknown_revision_error(&self) -> FunctionError {
        FunctionError::Failed(format!(
            "No revision matching '{}' exists in the remote repository",
            self.rev
        ))
    }

    /// Returns the glob in the argument `refspec_branch` or `refspec_tag`, which defaults to `*`.
    fn refspec_pattern(&self, argument: &str) -> &str {
        self.args.get(argument).and_then(Value::as_str).unwrap_or("*")
    }

    /// Returns whether tags are fetched. A shallow clone never fetches tags, because each tag would
    /// bring its history with it.
    fn follows_tags(&self) -> Result<bool, ArgumentError> {
        Ok(self.args.flag("fetch_tags", true)? && self.args.get("depth").is_none())
    }

    /// Filters `refs` down to those that the local repository mirrors: the matching tags if tags
    /// are fetched, and the matching branches if the repository is bare.
    fn mirrored_refs(&self, mut refs: Refs) -> Result<Refs, ArgumentError> {
        let tags = self
            .follows_tags()?
            .then(|| Glob::new(&format!("refs/tags/{}", self.refspec_pattern("refspec_tag"))));
        let branches = self
            .is_bare
            .then(|| Glob::new(&format!("refs/heads/{}", self.refspec_pattern("refspec_branch"))));
        refs.retain(|name, _| {
            !name.ends_with("^{}") && tags.iter().chain(&branches).any(|glob| glob.matches(name))
        });
        Ok(refs)
    }

    /// Reads the current condition of the local repository by running git.
    fn snapshot(&self, host: &Host) -> Result<RepositorySnapshot, FunctionError> {
        let git = &self.git;
        let config = |key: String| git.read_optional(host, &["config", "--get", &key]);

        let branch = git.branch(host)?;
        let branch_config = |part| {
            branch.as_ref().map_or(Ok(None), |branch| config(format!("branch.{branch}.{part}")))
        };

        let upstream = branch_config("remote")?.zip(branch_config("merge")?);
        let commit = git.resolve_commit(host, "HEAD")?;
        let has_work_tree = !self.is_bare && commit.is_some();

        Ok(RepositorySnapshot {
            url: config(format!("remote.{}.url", self.remote))?,
            upstream: upstream.map(|(remote, name)| {
                format!("{remote}/{}", name.trim_start_matches("refs/heads/"))
            }),
            refs: self.mirrored_refs(parse_refs(
                &git.read_optional(host, &["show-ref"])?.unwrap_or_default(),
            ))?,
            // `-uno` ignores untracked files.
            is_dirty: has_work_tree
                && !git
                    .read(host, &["status", "--porcelain", "-uno", "--ignore-submodules"])?
                    .is_empty(),
            // Git begins the line of an up-to-date submodule with a space.
            has_stale_submodules: has_work_tree
                && self.args.flag("submodules", false)?
                && git
                    .read(host, &["submodule", "status", "--recursive"])?
                    .lines()
                    .any(|line| !line.starts_with(' ')),
            commit,
            branch,
        })
    }

    /// Returns the condition that the repository should have after the update, given its current
    /// condition `old` and the remote's refs.
    fn desired_snapshot(
        &self,
        old: &RepositorySnapshot,
    ) -> Result<RepositorySnapshot, FunctionError> {
        let mut new = RepositorySnapshot {
            url: Some(self.url.clone()),
            has_stale_submodules: false,
            ..old.clone()
        };

        // With `sync_tags`, local tags that the remote does not have are deleted.
        if self.args.flag("sync_tags", true)? && !self.is_bare {
            new.refs.clear();
        }

        new.refs.extend(self.mirrored_refs(self.remote_refs.clone())?);

        // A bare repository or an empty remote has nothing to check out.
        let Some(commit) = self.remote_commit()?.filter(|_| !self.is_bare) else { return Ok(new) };
        new.branch = self.branch.clone().or(new.branch);

        // With `update_head: False`, the current branch stays at its commit.
        if old.commit.is_some()
            && new.branch == old.branch
            && !self.args.flag("update_head", true)?
        {
            return Ok(new);
        }

        // Keep the current id if `commit` is an abbreviation of it.
        new.commit = new.commit.filter(|current| current.starts_with(&commit)).or(Some(commit));
        if self.rev != "HEAD" && new.branch.is_some() {
            let is_branch = self.remote_refs.contains_key(&format!("refs/heads/{}", self.rev));
            new.upstream = is_branch.then(|| format!("{}/{}", self.remote, self.rev));
        }

        // Only `force_reset: True` discards uncommitted changes when nothing else differs.
        new.is_dirty &= self.args.flag("force_reset", false) != Ok(true);
        Ok(new)
    }

    /// Returns the entries of the target directory, which a clone must remove, and records in
    /// `changes` if that needs `force_clone`.
    ///
    /// Fails if the directory is not empty, unless `force_clone` allows emptying it. The root
    /// directory is never emptied.
    fn contents_to_remove(
        &self,
        host: &Host,
        changes: &mut Value,
    ) -> Result<Vec<PathBuf>, FunctionError> {
        let target = &self.target;
        let contents = host.children(target)?;
        if !contents.is_empty() && !self.is_aborted_clone(host)? {
            if !self.args.flag("force_clone", false)? || host.resolve(target).parent().is_none() {
                return Err(FunctionError::Failed(format!(
                    "Target '{target}' exists, is non-empty and is not a git repository: \
                     set force_clone to empty it"
                )));
            }
            changes["forced clone"] = true.into();
        }
        Ok(contents)
    }

    /// Returns the commit that `rev` refers to in the local repository, as a branch of the remote,
    /// a tag or an id.
    fn fetched_commit(&self, host: &Host) -> Result<Option<String>, FunctionError> {
        let Self { git, remote, rev, .. } = self;
        if self.is_commit_id() {
            return git.resolve_commit(host, rev);
        }
        match git.resolve_commit(host, &format!("refs/remotes/{remote}/{rev}"))? {
            None => git.resolve_commit(host, &format!("refs/tags/{rev}")),
            found => Ok(found),
        }
    }

    fn is_commit_id(&self) -> bool {
        self.rev.bytes().all(|digit| digit.is_ascii_hexdigit())
    }

    /// Returns a pending change that, when applied, clones the repository and checks out the
    /// revision in the state's `rev` argument.
    ///
    /// Fails if the target directory may not be emptied.
    fn plan_clone(mut self, host: &Host, state: CloningState) -> CheckResult {
        let url = without_password(&self.url);
        let mut changes = json!({"new": format!("{url} => {}", self.target)});
        let contents = self.contents_to_remove(host, &mut changes)?;
        let target = match &self.branch {
            Some(branch) if state == CloningState::Cloned => {
                format!("{} with branch '{branch}'", self.target)
            }
            Some(_) | None => self.target.clone(),
        };
        let noun = if state == CloningState::Latest { "Repository " } else { "" };

        // Build the clone command. A shallow clone must start from the right branch or tag.
        let mut clone = self.git.standalone_command(&["clone", "--origin", &self.remote]);
        clone = clone
            .args(self.is_bare.then_some("--bare"))
            .args(self.args.flag("mirror", false)?.then_some("--mirror"));
        if let Some(depth) = self.args.integer::<u32>("depth")? {
            clone = clone
                .arg(format!("--depth={depth}"))
                .args((self.rev != "HEAD").then(|| format!("--branch={}", self.rev)));
        }

        CheckOutcome::needs_change(
            StateResult::new(format!("{noun}{url} would be cloned to {target}"), changes.clone()),
            move |host| {
                // Verify the remote and `rev` before deleting anything in the target.
                self.load_remote_refs(host)?;
                if state == CloningState::Latest {
                    self.require_branch_to_check_out()?;
                }
                contents.iter().try_for_each(|path| host.remove(path))?;
                host.run(&clone.args([&self.url, &self.git.dir]))?.checked()?;

                // A new clone has no local work to lose, so it may be reset to `rev`.
                self.args = self.args.with("force_reset", true);
                let fresh = RepositorySnapshot { commit: None, ..self.snapshot(host)? };
                self.check_out(host, &fresh, &self.desired_snapshot(&fresh)?)?;
                if state == CloningState::Latest {
                    changes["revision"] =
                        json!({"old": null, "new": self.git.resolve_commit(host, "HEAD")?});
                }
                Ok(StateResult::new(format!("{url} cloned to {target}"), changes))
            },
        )
    }

    /// Updates the remote's URL, fetches from it, and deletes the mirrored refs that are in the
    /// snapshot `old` but not in `new`.
    ///
    /// Fails if the remote's history was rewritten, unless `force_fetch` or `mirror` is set.
    fn fetch(
        &self,
        host: &HostMut,
        old: &RepositorySnapshot,
        new: &RepositorySnapshot,
    ) -> Result<(), FunctionError> {
        let git = &self.git;
        let remote = &self.remote;
        if old.url != new.url {
            // The new remote may have another history, so forget the old one's branches. Do this
            // before the URL changes, so that an interrupted run repeats it.
            let prefix = format!("refs/remotes/{remote}/");
            for name in git.read(host, &["for-each-ref", "--format=%(refname)", &prefix])?.lines() {
                git.run(host, &["update-ref", "--no-deref", "-d", name])?;
            }

            git.run(
                host,
                &["remote", if old.url.is_some() { "set-url" } else { "add" }, remote, &self.url],
            )?;
        }

        // Fetch the matching branches and tags, and the ref that `rev` names. A shallow clone
        // fetches only that ref.
        let branches = self.refspec_pattern("refspec_branch");
        let tags = self.refspec_pattern("refspec_tag");

        let local_prefix =
            if self.is_bare { "refs/heads".into() } else { format!("refs/remotes/{remote}") };
        let is_forced = self.args.flag("force_fetch", false)? || self.args.flag("mirror", false)?;
        let fetch =
            git.command(&["fetch", "--no-tags"]).args(is_forced.then_some("--force")).arg(remote);
        let fetch = fetch.args(
            self.args
                .get("depth")
                .is_none()
                .then(|| format!("refs/heads/{branches}:{local_prefix}/{branches}")),
        );

        // The `+` lets the fetch overwrite a tag that has moved.
        let fetch =
            fetch.args(self.follows_tags()?.then(|| format!("+refs/tags/{tags}:refs/tags/{tags}")));
        let output = host.run(&fetch.args(self.named_ref()))?;
        if output.retcode != 0 && output.stderr.contains("non-fast-forward") {
            return Err(FunctionError::Failed(format!(
                "Cannot fetch, because the remote's history was rewritten: set force_fetch to \
                 True to accept the new history.\n{}",
                output.stderr
            )));
        }

        output.checked()?;

        old.refs
            .keys()
            .filter(|name| !new.refs.contains_key(*name))
            .try_for_each(|name| git.run(host, &["update-ref", "-d", name]))
    }

    /// Moves the branch, work tree, upstream and submodules from the snapshot `old` to `new`. The
    /// commit must already be fetched.
    ///
    /// Returns whether local commits were discarded. Fails if they or uncommitted changes would
    /// have to be discarded and the state does not allow it.
    fn check_out(
        &self,
        host: &HostMut,
        old: &RepositorySnapshot,
        new: &RepositorySnapshot,
    ) -> Result<bool, FunctionError> {
        let git = &self.git;
        let Some(commit) = new.commit.as_ref().filter(|_| !self.is_bare) else { return Ok(false) };

        let commit =
            git.resolve_commit(host, commit)?.ok_or_else(|| self.unknown_revision_error())?;
        let switch_to = new.branch.as_ref().filter(|_| new.branch != old.branch);
        let mut is_forced = false;
        if switch_to.is_some() || new.commit != old.commit || new.is_dirty != old.is_dirty {
            // Commits are lost if the branch to move is not an ancestor of the new commit, or if
            // a detached HEAD has commits that no ref leads to.
            let base = switch_to.map_or(Ok(old.commit.clone()), |branch| {
                git.resolve_commit(host, &format!("refs/heads/{branch}"))
            })?;

            // Git answers with its exit code, so this yields `Some` if `base` is an ancestor.
            let is_ancestor = |base: String| {
                git.read_optional(host, &["merge-base", "--is-ancestor", &base, &commit])
            };
            let orphans_head = old.branch.is_none()
                && !git
                    .read(host, &["rev-list", "-1", "HEAD", "--not", "--glob=refs/*", &commit])?
                    .is_empty();
            let loses_commits = match base {
                _ if orphans_head => true,
                Some(base) => is_ancestor(base)?.is_none(),
                None => false,
            };
            self.check_losses(loses_commits, old.is_dirty, switch_to.is_some())?;
            is_forced = loses_commits;

            // Switch the branch, or move the current one. `-B` creates or resets the branch, and
            // `-f` discards uncommitted changes.
            let is_hard = is_forced || old.is_dirty || old.commit.is_none() && self.may_reset();
            match switch_to {
                Some(branch) => git.run(
                    host,
                    &["checkout", if is_hard { "-fB" } else { "-B" }, branch, &commit],
                )?,
                None if is_hard => git.run(host, &["reset", "--hard", &commit])?,
                None => git.run(host, &["merge", "--ff-only", &commit])?,
            }
        }

        // Make the branch track `rev`, or track nothing if `rev` is not a branch of the remote.
        if let Some(branch) = &new.branch
            && self.rev != "HEAD"
            && (switch_to.is_some() || new.upstream != old.upstream)
        {
            git.run(host, &["config", &format!("branch.{branch}.remote"), &self.remote])?;
            git.run(
                host,
                &["config", &format!("branch.{branch}.merge"), &format!("refs/heads/{}", self.rev)],
            )?;
            if new.upstream.is_none() {
                git.run(host, &["branch", "--unset-upstream"])?;
            }
        }

        if self.args.flag("submodules", false)? {
            git.run(host, &["submodule", "update", "--init", "--recursive"])?;
        }

        Ok(is_forced)
    }

    /// Returns whether `force_reset` is `True` or `remote-changes`.
    fn may_reset(&self) -> bool {
        self.args.flag("force_reset", false) != Ok(false)
    }

    /// Fails if the update would discard local work and the state does not allow that.
    ///
    /// Discarding commits needs `force_reset`. Discarding uncommitted changes needs
    /// `force_checkout` if the update switches branches, and `force_reset` otherwise.
    fn check_losses(
        &self,
        loses_commits: bool,
        is_dirty: bool,
        switches: bool,
    ) -> Result<(), FunctionError> {
        let may_reset = self.may_reset();
        let (lost, remedy) = if loses_commits && !may_reset {
            ("local commits, because it is not a fast-forward", "force_reset")
        } else if is_dirty && switches && !self.args.flag("force_checkout", false)? {
            ("uncommitted changes", "force_checkout")
        } else if is_dirty && !switches && !may_reset {
            ("uncommitted changes", "force_reset")
        } else {
            return Ok(());
        };

        Err(FunctionError::Failed(format!(
            "The update of {} would discard {lost}: set {remedy} to True to allow that",
            self.target
        )))
    }
}
