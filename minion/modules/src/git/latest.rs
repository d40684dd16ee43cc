//! `git.latest` and `git.cloned`. A look asks the remote for its refs and fetches nothing.
//!
//! **Invariant.** Local commits and uncommitted changes are lost only where `force_reset` or
//! `force_checkout` says so.

use super::program::{Git, Refs, refs, word};
use crate::file::absolute;
use crate::host::without_password;
use crate::{Args, ArgumentError, Found, FunctionError, Host, HostMut, Look, Looked, StateResult};
use saltern_wire::target::Glob;
use saltern_wire::{Map, Value};
use serde_json::json;

/// Parameters that old trees have, and what to do about them. As in Salt, they fail their state and
/// not the whole run.
const DROPPED: [(&str, &str); 2] = [
    ("force", "choose among force_clone, force_checkout, force_fetch and force_reset"),
    ("always_fetch", "leave it out, since each run asks the remote"),
];

/// A repository as a state declares it.
struct Repository {
    args: Args,
    git: Git,
    url: String,
    target: String,
    remote: String,
    rev: String,
    branch: Option<String>,
    is_bare: bool,
    /// What the remote has.
    refs: Refs,
}

/// What a repository is like, as far as a state cares.
#[derive(Clone)]
struct Snapshot {
    url: Option<String>,
    commit: Option<String>,
    branch: Option<String>,
    upstream: Option<String>,
    /// The refs that follow the remote's: tags, and in a bare repository branches too.
    refs: Refs,
    is_dirty: bool,
    has_stale_submodules: bool,
}

pub(super) fn latest(host: &Host, args: &Args) -> Looked {
    if let Some((name, remedy)) = DROPPED.iter().find(|(name, _)| args.is_named(name)) {
        return Err(
            ArgumentError(format!("Salt has dropped the parameter {name}: {remedy}")).into()
        );
    }

    let mut repository = Repository::read(host, args)?;
    if let Some(complaint) = super::lacking(host, args)? {
        return Found::lacking(complaint);
    }
    if !repository.exists(host)? {
        return repository.clone_it(host);
    }
    if repository.lacks_checkout(host)? {
        return repository.finish_clone(latest);
    }

    repository.ask_remote(host)?;
    let old = repository.snapshot(host)?;

    let wanted = repository.wanted(&old)?;
    let changes = old.changes(&wanted);
    let target = repository.target.clone();
    if changes.is_empty() {
        let note = if old.is_dirty {
            ", but with uncommitted changes. Set 'force_reset' to True to purge them"
        } else {
            ""
        };
        return Found::as_wanted(format!("Repository {target} is up-to-date{note}"));
    }

    Found::differs(
        StateResult::new(format!("Repository {target} would be updated"), changes),
        move |host| {
            let updated = repository
                .fetch(host, &old, &wanted)
                .and_then(|()| repository.check_out(host, &old, &wanted));
            let mut changes = old.changes(&repository.snapshot(host)?);
            changes.extend((updated == Ok(true)).then(|| ("forced update".into(), true.into())));
            Ok(match updated {
                Ok(_) => StateResult::new(format!("Repository {target} was updated"), changes),
                Err(failure) => StateResult::new(failure.to_string(), changes).failed(),
            })
        },
    )
}

pub(super) fn cloned(host: &Host, args: &Args) -> Looked {
    let repository = Repository::read(host, &args.clone().with("rev", json!(args.get("branch"))))?;
    if let Some(complaint) = super::lacking(host, args)? {
        return Found::lacking(complaint);
    }
    if !repository.exists(host)? {
        return repository.clone_it(host);
    }
    if repository.git.commit(host, "HEAD")?.is_none() {
        return latest(host, &repository.args);
    }
    if repository.lacks_checkout(host)? {
        return repository.finish_clone(cloned);
    }

    let Repository { git, target, branch, .. } = repository;
    let old = git.branch(host)?;
    let Some(new) = branch.filter(|new| Some(new) != old.as_ref()) else {
        return Found::as_wanted(format!("Repository already exists at {target}"));
    };

    let changes = json!({"branch": {"old": old, "new": new}});
    Found::differs(
        StateResult::new(format!("Branch would be changed to '{new}'"), changes.clone()),
        move |host| {
            git.run(host, &["switch", &new])?;
            Ok(StateResult::new(format!("Branch changed to '{new}'"), changes))
        },
    )
}

impl Snapshot {
    fn changes(&self, new: &Self) -> Map {
        let shown = |it: &Self| {
            [
                it.url.as_deref().map(without_password),
                it.commit.clone(),
                it.branch.clone(),
                it.upstream.clone(),
            ]
        };

        let differs = [
            self.url != new.url,
            self.commit != new.commit,
            self.branch != new.branch,
            self.upstream != new.upstream,
        ];

        let pairs = shown(self)
            .into_iter()
            .zip(shown(new))
            .map(|(old, new)| json!({"old": old, "new": new}));
        let named = ["remote", "revision", "local branch", "upstream"]
            .map(String::from)
            .into_iter()
            .zip(pairs);
        let mut changes: Map =
            named.zip(differs).filter_map(|(change, differs)| differs.then_some(change)).collect();

        let moved = || {
            new.refs
                .iter()
                .filter(|(name, id)| self.refs.get(*name) != Some(id))
                .map(|(name, _)| name)
        };

        let gone = self.refs.keys().filter(|name| !new.refs.contains_key(*name));
        let others: [(&str, Value); 5] = [
            ("new_tags", moved().filter_map(|name| name.strip_prefix("refs/tags/")).collect()),
            ("deleted_tags", gone.filter_map(|name| name.strip_prefix("refs/tags/")).collect()),
            ("branches", moved().filter_map(|name| name.strip_prefix("refs/heads/")).collect()),
            ("forced update", (self.is_dirty && !new.is_dirty).into()),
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

impl Repository {
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let url = word(args, "name")?.unwrap_or_default();
        let target = absolute(host, args, "target")?;
        let rev = word(args, "rev")?.unwrap_or_else(|| "HEAD".into());
        let is_bare = args.flag("bare", false)? || args.flag("mirror", false)?;
        if is_bare && rev != "HEAD" {
            return Err(ArgumentError("rev is not compatible with mirror and bare".into()).into());
        }

        args.choice("force_reset", &["true", "false", "remote-changes"])?;
        let remote = word(args, "remote")?.unwrap_or_else(|| "origin".into());
        let branch = word(args, "branch")?;
        let git = Git::new(host, args, &target, &url)?.confined();
        Ok(Self {
            args: args.clone(),
            git,
            url,
            target,
            remote,
            rev,
            branch,
            is_bare,
            refs: Refs::new(),
        })
    }

    fn exists(&self, host: &Host) -> Result<bool, FunctionError> {
        let found = host.metadata(format!(
            "{}/{}",
            self.target,
            if self.is_bare { "refs" } else { ".git" }
        ))?;
        Ok(found.is_some() && !self.is_barely_begun(host)?)
    }

    /// Whether a clone was killed before it had a place for objects, so that nothing in the target
    /// can be lost.
    fn is_barely_begun(&self, host: &Host) -> Result<bool, FunctionError> {
        let own = format!("{}/.git", self.target);
        let lacks_objects =
            host.is_dir(&own) && host.symlink_metadata(format!("{own}/objects"))?.is_none();
        Ok(lacks_objects && host.children(&self.target)?.len() == 1)
    }

    /// Whether a clone was killed between its last object and its first file. One that was killed
    /// later is the operator's to judge.
    fn lacks_checkout(&self, host: &Host) -> Result<bool, FunctionError> {
        let own = format!("{}/.git", self.target);
        if !host.is_dir(&own)
            || host.is_file(format!("{own}/index"))
            || self.git.commit(host, "HEAD")?.is_none()
        {
            return Ok(false);
        }

        if host.children(&self.target)?.len() > 1
            && self.args.flag("force_reset", false) != Ok(true)
        {
            return Err(FunctionError::Failed(format!(
                "{own} has no index, as after a killed clone: run `git reset` there, \
                 or remove the clone"
            )));
        }

        Ok(true)
    }

    fn finish_clone(self, look: Look) -> Looked {
        Found::differs(
            StateResult::new(
                format!("The files of {} would be checked out", self.target),
                json!({"checkout": true}),
            ),
            move |host| {
                self.git.run(host, &["reset", "--hard"])?;
                let mut report = look(host, &self.args)?.act(host)?;
                report.changes["checkout"] = true.into();
                Ok(report)
            },
        )
    }

    fn ask_remote(&mut self, host: &Host) -> Result<(), FunctionError> {
        self.refs = refs(&host.query(&self.git.anywhere(&["ls-remote", &self.url]))?.checked()?);
        self.commit().map(drop)
    }

    /// The ref of the remote that `rev` names.
    fn named_ref(&self) -> Option<String> {
        let rev = &self.rev;
        [format!("refs/heads/{rev}"), format!("refs/tags/{rev}"), rev.clone()]
            .into_iter()
            .find(|name| self.refs.contains_key(name))
    }

    /// The commit that `rev` names, perhaps abbreviated; none if the remote is empty.
    fn commit(&self) -> Result<Option<String>, FunctionError> {
        match self.named_ref() {
            Some(name) => {
                Ok(self.refs.get(&format!("{name}^{{}}")).or(self.refs.get(&name)).cloned())
            }
            None if self.rev == "HEAD" && (self.refs.is_empty() || self.is_bare) => Ok(None),
            None if self.rev.bytes().all(|digit| digit.is_ascii_hexdigit()) => {
                Ok(Some(self.rev.to_lowercase()))
            }
            None => Err(self.no_revision()),
        }
    }

    fn no_revision(&self) -> FunctionError {
        FunctionError::Failed(format!(
            "No revision matching '{}' exists in the remote repository",
            self.rev
        ))
    }

    fn pattern(&self, argument: &str) -> &str {
        self.args.get(argument).and_then(Value::as_str).unwrap_or("*")
    }

    /// A shallow clone follows no tags: each would bring its history.
    fn follows_tags(&self) -> Result<bool, ArgumentError> {
        Ok(self.args.flag("fetch_tags", true)? && self.args.get("depth").is_none())
    }

    fn followed(&self, mut refs: Refs) -> Result<Refs, ArgumentError> {
        let tags = self
            .follows_tags()?
            .then(|| Glob::new(&format!("refs/tags/{}", self.pattern("refspec_tag"))));
        let branches = self
            .is_bare
            .then(|| Glob::new(&format!("refs/heads/{}", self.pattern("refspec_branch"))));
        refs.retain(|name, _| {
            !name.ends_with("^{}") && tags.iter().chain(&branches).any(|glob| glob.matches(name))
        });
        Ok(refs)
    }

    fn snapshot(&self, host: &Host) -> Result<Snapshot, FunctionError> {
        let git = &self.git;
        let config = |key: String| git.ask(host, &["config", "--get", &key]);
        let branch = git.branch(host)?;
        let tracked = |part| {
            branch.as_ref().map_or(Ok(None), |branch| config(format!("branch.{branch}.{part}")))
        };

        let upstream = tracked("remote")?.zip(tracked("merge")?);
        let commit = git.commit(host, "HEAD")?;
        let has_files = !self.is_bare && commit.is_some();
        Ok(Snapshot {
            url: config(format!("remote.{}.url", self.remote))?,
            upstream: upstream.map(|(remote, name)| {
                format!("{remote}/{}", name.trim_start_matches("refs/heads/"))
            }),
            refs: self.followed(refs(&git.ask(host, &["show-ref"])?.unwrap_or_default()))?,
            is_dirty: has_files
                && !git
                    .read(host, &["status", "--porcelain", "-uno", "--ignore-submodules"])?
                    .is_empty(),
            has_stale_submodules: has_files
                && self.args.flag("submodules", false)?
                && git
                    .read(host, &["submodule", "status", "--recursive"])?
                    .lines()
                    .any(|line| !line.starts_with(' ')),
            commit,
            branch,
        })
    }

    fn wanted(&self, old: &Snapshot) -> Result<Snapshot, FunctionError> {
        let mut new =
            Snapshot { url: Some(self.url.clone()), has_stale_submodules: false, ..old.clone() };
        if self.args.flag("sync_tags", true)? && !self.is_bare {
            new.refs.clear();
        }

        new.refs.extend(self.followed(self.refs.clone())?);
        let Some(commit) = self.commit()?.filter(|_| !self.is_bare) else { return Ok(new) };
        new.branch = self.branch.clone().or(new.branch);

        if old.commit.is_some()
            && new.branch == old.branch
            && !self.args.flag("update_head", true)?
        {
            return Ok(new);
        }

        new.commit = new.commit.filter(|has| has.starts_with(&commit)).or(Some(commit));
        if self.rev != "HEAD" && new.branch.is_some() {
            let is_branch = self.refs.contains_key(&format!("refs/heads/{}", self.rev));
            new.upstream = is_branch.then(|| format!("{}/{}", self.remote, self.rev));
        }

        new.is_dirty &= self.args.flag("force_reset", false) != Ok(true);
        Ok(new)
    }

    fn clone_it(mut self, host: &Host) -> Looked {
        let url = without_password(&self.url);
        let target = self.target.clone();
        let mut changes = json!({"new": format!("{url} => {target}")});
        let contents = host.children(&target)?;
        if !contents.is_empty() && !self.is_barely_begun(host)? {
            if !self.args.flag("force_clone", false)? || host.resolve(&target).parent().is_none() {
                return Err(FunctionError::Failed(format!(
                    "Target '{target}' exists, is non-empty and is not a git repository: \
                     set force_clone to empty it"
                )));
            }
            changes["forced clone"] = true.into();
        }

        let mut clone = self.git.anywhere(&["clone", "--origin", &self.remote]);
        clone = clone
            .args(self.is_bare.then_some("--bare"))
            .args(self.args.flag("mirror", false)?.then_some("--mirror"));
        if let Some(depth) = self.args.integer::<u32>("depth")? {
            clone = clone
                .arg(format!("--depth={depth}"))
                .args((self.rev != "HEAD").then(|| format!("--branch={}", self.rev)));
        }

        Found::differs(
            StateResult::new(
                format!("Repository {url} would be cloned to {target}"),
                changes.clone(),
            ),
            move |host| {
                self.ask_remote(host)?;
                contents.iter().try_for_each(|path| host.remove(path))?;
                host.run(&clone.args([&self.url, &self.git.dir]))?.checked()?;

                // A new clone has nothing to lose.
                self.args = self.args.with("force_reset", true);
                let fresh = Snapshot { commit: None, ..self.snapshot(host)? };
                self.check_out(host, &fresh, &self.wanted(&fresh)?)?;
                changes["revision"] = json!({"old": null, "new": self.git.commit(host, "HEAD")?});
                Ok(StateResult::new(format!("{url} cloned to {target}"), changes))
            },
        )
    }

    fn fetch(&self, host: &HostMut, old: &Snapshot, new: &Snapshot) -> Result<(), FunctionError> {
        let git = &self.git;
        let remote = &self.remote;
        if old.url != new.url {
            git.run(
                host,
                &["remote", if old.url.is_some() { "set-url" } else { "add" }, remote, &self.url],
            )?;
        }

        let branches = self.pattern("refspec_branch");
        let tags = self.pattern("refspec_tag");

        let place =
            if self.is_bare { "refs/heads".into() } else { format!("refs/remotes/{remote}") };
        let is_forced = self.args.flag("force_fetch", false)? || self.args.flag("mirror", false)?;
        let fetch =
            git.command(&["fetch", "--no-tags"]).args(is_forced.then_some("--force")).arg(remote);
        let fetch = fetch.args(
            self.args
                .get("depth")
                .is_none()
                .then(|| format!("refs/heads/{branches}:{place}/{branches}")),
        );

        let fetch =
            fetch.args(self.follows_tags()?.then(|| format!("+refs/tags/{tags}:refs/tags/{tags}")));
        let ran = host.run(&fetch.args(self.named_ref()))?;
        if ran.retcode != 0 && ran.stderr.contains("non-fast-forward") {
            return Err(FunctionError::Failed(format!(
                "The remote's history was rewritten: set force_fetch to follow it.\n{}",
                ran.stderr
            )));
        }

        ran.checked()?;
        old.refs
            .keys()
            .filter(|name| !new.refs.contains_key(*name))
            .try_for_each(|name| git.run(host, &["update-ref", "-d", name]))
    }

    /// Brings branch and files to what is wanted, and says whether anything local was lost.
    fn check_out(
        &self,
        host: &HostMut,
        old: &Snapshot,
        new: &Snapshot,
    ) -> Result<bool, FunctionError> {
        let git = &self.git;
        let Some(commit) = new.commit.as_ref().filter(|_| !self.is_bare) else { return Ok(false) };

        let commit = git.commit(host, commit)?.ok_or_else(|| self.no_revision())?;
        let switch = new.branch.as_ref().filter(|_| new.branch != old.branch);
        let mut is_forced = false;
        if switch.is_some() || new.commit != old.commit || new.is_dirty != old.is_dirty {
            let base = switch.map_or(Ok(old.commit.clone()), |branch| {
                git.commit(host, &format!("refs/heads/{branch}"))
            })?;
            let is_ancestor =
                |base: String| git.ask(host, &["merge-base", "--is-ancestor", &base, &commit]);
            let orphans_head = old.branch.is_none()
                && !git
                    .read(host, &["rev-list", "-1", "HEAD", "--not", "--glob=refs/*", &commit])?
                    .is_empty();
            let loses_commits = orphans_head || base.map(is_ancestor).transpose()? == Some(None);
            self.check_losses(loses_commits, old.is_dirty, switch.is_some())?;
            is_forced = loses_commits || old.is_dirty;

            let is_hard = is_forced || old.commit.is_none() && self.may_reset();
            match switch {
                Some(branch) => git.run(
                    host,
                    &["checkout", if is_hard { "-fB" } else { "-B" }, branch, &commit],
                )?,
                None if is_hard => git.run(host, &["reset", "--hard", &commit])?,
                None => git.run(host, &["merge", "--ff-only", &commit])?,
            }
        }

        if let Some(branch) = new
            .branch
            .as_ref()
            .filter(|_| self.rev != "HEAD" && (switch.is_some() || new.upstream != old.upstream))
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

    /// Whether `force_reset` is `True` or `remote-changes`.
    fn may_reset(&self) -> bool {
        self.args.flag("force_reset", false) != Ok(false)
    }

    fn check_losses(
        &self,
        loses_commits: bool,
        is_dirty: bool,
        switches: bool,
    ) -> Result<(), FunctionError> {
        let may_reset = self.may_reset();
        let (lost, remedy) = if loses_commits && !may_reset {
            ("commits, as it is no fast-forward", "force_reset")
        } else if is_dirty && switches && !self.args.flag("force_checkout", false)? {
            ("uncommitted changes", "force_checkout")
        } else if is_dirty && !switches && !may_reset {
            ("uncommitted changes", "force_reset")
        } else {
            return Ok(());
        };

        Err(FunctionError::Failed(format!(
            "The update of {} would discard {lost}: set {remedy} to allow that",
            self.target
        )))
    }
}
