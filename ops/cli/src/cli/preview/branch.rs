//! Decides what BRANCH names, and turns it into a request.
//!
//! A request carries only the git objects that the environment's current revision does not have.
//! Every master has that revision, so the same request can be sent to any of them.

use super::checkout::{LocalCommit, untracked_files};
use crate::cli::files::{fetch_environments, fetch_files, fetch_log, link_rules};
use crate::cli::plan::ASKS_MINIONS;
use crate::cli::{CliError, Session};
use crate::output::style::sanitize;
use base64::prelude::{BASE64_STANDARD, Engine};
use saltern_api_types::branch::{
    BRANCH_BYTES_MAX, BranchContent, BranchTree, BranchUpload, PreviewRequest, replaced_source,
};
use saltern_api_types::files::EnvironmentView;
use saltern_api_types::query::EnvironmentQuery;
use saltern_config::sources::RefMapping;
use saltern_model::environment::current_of;
use saltern_repository::RepositoryError;
use saltern_repository::dir::Directory;
use saltern_wire::files::{Environment, ObjectId, Root, SourceKind, TreeKind};
use saltern_wire::target::{Glob, Target};
use std::collections::BTreeSet;
use std::path::Path;

/// The options of `saltern plan --branch`: where the branch is, what it replaces, and how to
/// report.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Branch options")]
#[group(requires = "branch", conflicts_with_all = ASKS_MINIONS)]
pub(in crate::cli) struct BranchOptions {
    /// Show what merging this branch would change. A master renders each minion's pillar and states
    /// with the current files and with the branch's, contacts no minion and stores nothing. BRANCH
    /// is a branch or commit of the git repository in the current directory, or else an environment
    /// of the cluster. A path that begins with . or / is a directory
    #[arg(id = "branch", long = "branch", value_name = "BRANCH", required = false)]
    name: String,
    /// The branch's directory of states [default without --pillar-dir: the remote's root, or .]
    #[arg(long, value_name = "DIR")]
    states_dir: Option<String>,
    /// The branch's directory of pillar files. Without it, the current pillar files are used
    #[arg(long, value_name = "DIR")]
    pillar_dir: Option<String>,
    /// The source of states that the branch replaces, if the environment has several. A unique part
    /// of its name is enough
    #[arg(long, value_name = "NAME")]
    states_source: Option<String>,
    /// The source of pillar files that the branch replaces, if the environment has several
    #[arg(long, value_name = "NAME")]
    pillar_source: Option<String>,
    /// Take these trees from the cluster's environment BRANCH, even if git knows that name
    #[arg(long, value_name = "TREES", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["states_dir", "pillar_dir"])]
    from_cluster: Vec<Part>,
    /// If BRANCH is a directory, skip the paths that match this glob; may be repeated
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<String>,
    /// If BRANCH is a directory in a git checkout, allow files that git does not track. The
    /// branch's templates can print them
    #[arg(long)]
    untracked: bool,
    /// If BRANCH is a directory, allow symbolic links to this path outside it; may be repeated
    #[arg(long, value_name = "PATH")]
    link_target: Vec<std::path::PathBuf>,
    /// Print Markdown that fits into a comment on a pull request
    #[arg(long)]
    pub(super) markdown: bool,
    /// Also exit with 1 if anything would change, for example to check a refactoring
    #[arg(long)]
    pub(super) fail_on_change: bool,
}

/// A tree that a branch can replace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// The state tree
    States,
    /// The pillar tree
    Pillar,
}

/// The place that BRANCH names.
enum Origin {
    Directory,
    Commit(LocalCommit),
    Environment(Environment),
}

/// The git objects of a directory that the masters do not have.
struct NewObjects {
    root: Root,
    count: usize,
    stream: Vec<u8>,
    /// One message for each path that was left out.
    notes: Vec<String>,
}

impl Part {
    fn tree(self) -> TreeKind {
        match self {
            Self::States => TreeKind::Files,
            Self::Pillar => TreeKind::Pillar,
        }
    }
}

impl BranchOptions {
    /// Builds the request that previews the branch for `target`. Also returns a description of the
    /// branch, such as `HEAD (commit 3f2a9c1)`. Adds warnings about the branch to `notices`.
    ///
    /// Fails with `Usage` if an option does not apply, with `Input` if the branch cannot be read,
    /// and with a client error if the caller may not read the current revision.
    pub(super) async fn to_request(
        &self,
        environment: &Environment,
        target: Target,
        notices: &mut Vec<String>,
        session: &mut Session,
    ) -> Result<(PreviewRequest, String), CliError> {
        let (origin, parts) = self.locate(session).await?;
        let is_directory = matches!(origin, Origin::Directory);
        for (option, is_given, applies) in [
            ("--exclude", !self.exclude.is_empty(), is_directory),
            ("--untracked", self.untracked, is_directory),
            ("--link-target", !self.link_target.is_empty(), is_directory),
            ("--states-source", self.states_source.is_some(), parts.contains(&Part::States)),
            ("--pillar-source", self.pillar_source.is_some(), parts.contains(&Part::Pillar)),
        ] {
            if is_given && !applies {
                return Err(CliError::Usage(format!(
                    "{option} does not apply to this branch; see `saltern plan --help`"
                )));
            }
        }

        let mut request =
            PreviewRequest { environment: environment.clone(), target, states: None, pillar: None };
        for part in parts {
            let content = match &origin {
                Origin::Directory => self.read(part, environment, None, notices, session).await?,
                Origin::Commit(commit) => {
                    self.read(part, environment, Some(commit), notices, session).await?
                }
                Origin::Environment(name) => BranchContent::Environment(name.clone()),
            };
            let tree = Some(BranchTree { source: self.source(part).map(Into::into), content });
            match part {
                Part::States => request.states = tree,
                Part::Pillar => request.pillar = tree,
            }
        }

        let description = match origin {
            Origin::Directory => format!("the directory {}", self.name),
            Origin::Commit(commit) => format!("{} (commit {})", self.name, commit.id.short()),
            Origin::Environment(name) => format!("the environment {name}"),
        };
        Ok((request, description))
    }

    /// Returns the place that BRANCH names, and the trees to take from there.
    async fn locate(&self, session: &mut Session) -> Result<(Origin, Vec<Part>), CliError> {
        if !self.from_cluster.is_empty() {
            let name =
                Environment::new(&self.name).map_err(|error| CliError::Usage(error.to_string()))?;
            return Ok((Origin::Environment(name), self.from_cluster.clone()));
        }

        let mut parts = vec![Part::States, Part::Pillar];
        parts.retain(|part| self.dir(*part).is_some());
        let names_dirs = !parts.is_empty();
        if !names_dirs {
            parts.push(Part::States);
        }

        // The name of a git ref cannot begin with either character.
        if self.name.starts_with(['.', '/']) {
            return Ok((Origin::Directory, parts));
        }
        let git_message = match LocalCommit::find(&self.name) {
            Ok(commit) => return Ok((Origin::Commit(commit), parts)),
            Err(message) => message,
        };

        let mut views: Vec<EnvironmentView> = fetch_environments(session).await?;
        views.retain(|view| view.name.as_str() == self.name);
        let mut parts = vec![Part::States, Part::Pillar];
        parts.retain(|part| views.iter().any(|view| view.tree == part.tree()));
        match views.pop() {
            Some(view) if !names_dirs => Ok((Origin::Environment(view.name), parts)),
            Some(_) | None => Err(self.input_error(&format!(
                "no such branch here (git: {git_message}); run the command in a checkout that has \
                 it, write a directory as ./DIR, or name an environment without --states-dir and \
                 --pillar-dir"
            ))),
        }
    }

    /// Reads one tree from `commit`, or from the directory BRANCH if there is no commit.
    async fn read(
        &self,
        part: Part,
        environment: &Environment,
        commit: Option<&LocalCommit>,
        notices: &mut Vec<String>,
        session: &mut Session,
    ) -> Result<BranchContent, CliError> {
        // Find the source that the branch replaces, and the objects that the masters have.
        let tree = part.tree();
        let query = EnvironmentQuery { tree, environment: environment.clone() };
        let files = fetch_files(query.clone(), None, String::new(), session).await?;
        let known: BTreeSet<ObjectId> = files.iter().map(|file| file.id).collect();
        let log = fetch_log(&query, session).await?;
        let sources = current_of(&log).map_or(&[][..], |current| &current.sources);
        let index = replaced_source(tree, sources, self.source(part))
            .map_err(|error| CliError::Usage(error.message))?;
        let source = &sources[index];

        // Place the files as the masters would.
        let (root, mountpoint) = match source.kind {
            SourceKind::Remote => RefMapping::location_in(&source.name),
            SourceKind::Push | SourceKind::Directory | SourceKind::Roots => ("", ""),
        };
        let names = self.dir(part).unwrap_or(root).split('/');
        let dir = Vec::from_iter(names.filter(|name| !matches!(*name, "" | "."))).join("/");
        let read = match commit {
            Some(commit) => NewObjects::of_commit(commit, &dir, mountpoint, &known),
            None if mountpoint.is_empty() => {
                NewObjects::of_directory(&self.directory(&dir)?, &known)
            }
            None => Err(RepositoryError::Refused(format!(
                "a directory cannot replace a remote with the mountpoint {mountpoint}; commit the \
                 files, and preview the commit"
            ))),
        };
        let NewObjects { root, count, stream, notes } = read.map_err(|error| {
            let RepositoryError::Missing(id) = error else {
                return self.input_error(&error.to_string());
            };
            self.input_error(&format!("git object {id} is missing; clone without --filter"))
        })?;

        notices.extend(notes);
        if let Some((commit, published)) = commit.zip(source.commit)
            && commit.lacks(published)
        {
            notices.push(format!(
                "the branch lacks the published commit {} of the {tree} tree, so the preview shows \
                 its changes as undone; merge or rebase first",
                published.short()
            ));
        }

        Ok(BranchContent::Upload(BranchUpload {
            files: root.files,
            modes: root.modes,
            count: saltern_wire::cast::saturating::<u32>(count),
            objects: BASE64_STANDARD.encode(stream),
        }))
    }

    /// Returns the subdirectory `dir` of the directory BRANCH, with the rules of a push.
    fn directory(&self, dir: &str) -> Result<Directory, CliError> {
        let path = Path::new(&self.name).join(dir);
        if !self.untracked {
            self.refuse_untracked_files(&path)?;
        }

        let links = link_rules(vec![path.clone()], self.link_target.clone())?;
        Ok(Directory { path, ignored: self.exclude.clone(), links, private: Vec::new() })
    }

    /// Fails if the directory `path` has an untracked file that `--exclude` does not skip. CI jobs
    /// often store their credentials in the checkout.
    fn refuse_untracked_files(&self, path: &Path) -> Result<(), CliError> {
        let untracked = untracked_files(path)
            .map_err(|error| self.input_error(&format!("{}: {error}", path.display())))?;

        let globs: Vec<Glob> = self.exclude.iter().map(|glob| Glob::new(glob)).collect();
        let is_skipped =
            |path: &Path| globs.iter().any(|glob| glob.matches(&path.to_string_lossy()));
        match untracked.iter().find(|file| !file.ancestors().any(is_skipped)) {
            Some(file) => Err(self.input_error(&format!(
                "git does not track {}, which the branch's templates could print; add it to git, \
                 skip it with --exclude, or allow it with --untracked",
                file.display()
            ))),
            None => Ok(()),
        }
    }

    fn dir(&self, part: Part) -> Option<&str> {
        match part {
            Part::States => self.states_dir.as_deref(),
            Part::Pillar => self.pillar_dir.as_deref(),
        }
    }

    fn source(&self, part: Part) -> Option<&str> {
        match part {
            Part::States => self.states_source.as_deref(),
            Part::Pillar => self.pillar_source.as_deref(),
        }
    }

    fn input_error(&self, cause: &str) -> CliError {
        CliError::Input { path: sanitize(&self.name).into(), cause: sanitize(cause) }
    }
}

impl NewObjects {
    /// Collects the objects of `directory` that are not `known`.
    fn of_directory(
        directory: &Directory,
        known: &BTreeSet<ObjectId>,
    ) -> Result<Self, RepositoryError> {
        let scan = directory.scan()?;
        let hashed = directory.hash(&scan, None)?;
        let mut ids = hashed.ids();
        ids.retain(|id| !known.contains(id));
        check_size(hashed.bytes_of(&ids))?;

        let mut stream = Vec::new();
        directory.write_objects(&hashed, &ids, &mut stream)?;
        Ok(Self { root: hashed.root, count: ids.len(), stream, notes: scan.notes })
    }

    /// Collects the objects that are not `known` of the directory `dir` in `commit`, when it is
    /// served at `mountpoint`.
    fn of_commit(
        commit: &LocalCommit,
        dir: &str,
        mountpoint: &str,
        known: &BTreeSet<ObjectId>,
    ) -> Result<Self, RepositoryError> {
        let scratch = tempfile::tempdir()?;
        let (view, notes) = commit.import(dir, mountpoint, scratch.path())?;
        let root = view.root();
        let entries = view.list_uncached()?.into_values().map(|entry| entry.id);
        let all: BTreeSet<ObjectId> = entries.chain([root.files]).chain(root.modes).collect();
        let ids = Vec::from_iter(&all - known);
        check_size(view.repository().infos(&ids)?.iter().flatten().map(|info| info.size).sum())?;

        let mut stream = Vec::new();
        for id in &ids {
            let object = view.repository().read(*id)?;
            stream.extend(object.kind.header(object.content.len() as u64).bytes());
            stream.extend(object.content);
        }
        Ok(Self { root, count: ids.len(), stream, notes })
    }
}

/// Fails if `bytes` of new files are too much for a preview.
fn check_size(bytes: u64) -> Result<(), RepositoryError> {
    if bytes <= BRANCH_BYTES_MAX as u64 {
        return Ok(());
    }
    Err(RepositoryError::Refused(format!(
        "the new and changed files have {} MiB, but a preview takes at most {} MiB; merge the \
         large files first",
        bytes.div_ceil(1 << 20),
        BRANCH_BYTES_MAX >> 20
    )))
}
