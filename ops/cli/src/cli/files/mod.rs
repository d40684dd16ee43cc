//! `saltern files`: pushes file and pillar trees to the masters, and inspects their revisions.

mod pages;
pub(super) mod push;
mod rollback;
mod staging;

pub(crate) use push::link_rules;
pub(super) use rollback::{show_open_work, unfreeze};

use super::{CliError, Session};
use crate::output::style::sanitize;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use pages::{FileDiffOutput, environment_list, file_list, revision_list};
use saltern_api_types::Answer;
use saltern_api_types::endpoints::{
    Call, DiffRevisions, DownloadFile, Endpoint, ListEnvironments, ListFiles, ListRevisions,
    RemoveFiles, SummarizeRevisions, UpdateFiles,
};
use saltern_api_types::files::{EnvironmentView, FileChange, FileView, PushResult, RemoveSources};
use saltern_api_types::query::{DiffQuery, EnvironmentQuery, FileListQuery, FileQuery};
use saltern_api_types::revisions::RevisionSummary;
use saltern_model::environment::{FileRevision, current_of};
use saltern_model::rollback::freeze_notice;
use saltern_wire::files::{Environment, SourceKind, TreeKind};
use serde::de::DeserializeOwned;

/// The minimum number of entries in a full page of a listing. A shorter page is the last one.
const FULL_PAGE_MIN: usize = 1_000;

/// The subcommands of `saltern files`, which work on file and pillar trees.
#[derive(Debug, clap::Subcommand)]
pub enum FilesCommand {
    /// Upload a directory of states, pillar or reaction files as a new revision
    ///
    /// The directory replaces the one that was last pushed to the environment, and is replicated to
    /// every master.
    #[command(
        after_help = "Examples:\n  saltern files push ./salt\n  saltern files push ./pillar \
                            --pillar --env dev"
    )]
    Push(push::PushArguments),
    /// Run the tests of a state tree on this machine, without a master
    ///
    /// The tests for NAME.sls are in the file NAME.test.yaml next to it.
    Test(super::migration::TestArguments),
    /// List the environments, with their sources and the masters that have their files
    #[command(after_help = "Example:\n  saltern files environments")]
    Environments,
    /// List the files of a revision
    #[command(after_help = "Example:\n  saltern files list nginx")]
    List {
        /// List only this file or directory
        path: Option<String>,
        /// The number of a revision, or a prefix of its id [default: the current revision]
        #[arg(long, value_name = "REVISION")]
        at: Option<String>,
        #[command(flatten)]
        which: EnvironmentOptions,
    },
    /// Print a file's content, without rendering it
    #[command(after_help = "Example:\n  saltern files show top.sls")]
    Show {
        /// The file's path, as written after salt://
        path: String,
        /// The number of a revision, or a prefix of its id [default: the current revision]
        #[arg(long, value_name = "REVISION")]
        at: Option<String>,
        #[command(flatten)]
        which: EnvironmentOptions,
    },
    /// Show what changed between two revisions
    #[command(after_help = "Examples:\n  saltern files diff\n  saltern files diff 3f2a9c 81be07")]
    Diff {
        /// The older revision [default: the one before the current one]
        from: Option<String>,
        /// The newer revision [default: the current one]
        to: Option<String>,
        #[command(flatten)]
        which: EnvironmentOptions,
    },
    /// List the available revisions of an environment, newest first
    ///
    /// The list shows how many minions have a last good run at each revision, and which files the
    /// revision has changed.
    #[command(after_help = "Example:\n  saltern files log --env dev")]
    Log(EnvironmentOptions),
    /// Let pushes only stage new revisions of an environment
    ///
    /// Jobs keep using the current revision, until a rollout of a staged one succeeds or you run
    /// `saltern files promote`. This applies to every source, including Git remotes and watched
    /// directories.
    #[command(after_help = "Examples:\n  saltern files protect\n  saltern files protect --pillar")]
    Protect(EnvironmentOptions),
    /// Let pushes to an environment become current at once again
    ///
    /// The newest staged revision becomes current. The command first shows what that changes, and
    /// asks for confirmation.
    #[command(after_help = "Example:\n  saltern files unprotect --env dev")]
    Unprotect {
        #[command(flatten)]
        which: EnvironmentOptions,
    },
    /// Make a staged revision current, without a rollout
    ///
    /// The command shows what changes, and asks for confirmation. Every later state run gets the
    /// revision, including those of schedules and rules.
    #[command(after_help = "Examples:\n  saltern files promote\n  saltern files promote 3f2a9c \
                            --pillar")]
    Promote {
        /// The revision to promote: its number in `saltern files log`, or a prefix of its id
        /// [default: the newest staged revision]
        #[arg(value_name = "REVISION")]
        revision: Option<String>,
        #[command(flatten)]
        which: EnvironmentOptions,
    },
    /// Go back to an earlier revision of an environment
    ///
    /// The command shows what changes, and asks for confirmation. The environment then takes no
    /// pushes and ignores its Git remotes and watched directories, until you run `saltern unfreeze
    /// --env NAME`. Open batches, orchestrations and rollouts with another revision are paused.
    /// Minions get the restored revision when you apply states.
    ///
    /// Secrets in plain text cannot be recognized, so they come back with the earlier revision.
    #[command(after_help = "Examples:\n  saltern files rollback\n  saltern files rollback 3f2a9c \
                            --pillar")]
    Rollback {
        /// The revision to restore: its number in `saltern files log`, or a prefix of its id
        /// [default: the newest earlier one that is last good on a minion, or else the previous]
        #[arg(value_name = "REVISION")]
        to: Option<String>,
        /// Restore the pillar even if it has encrypted values that were replaced or removed since
        #[arg(long)]
        with_old_secrets: bool,
        #[command(flatten)]
        which: EnvironmentOptions,
    },
    /// Make the master fetch its Git remotes and reread its watched directories now
    #[command(after_help = "Example:\n  saltern files update")]
    Update,
    /// Remove an environment, or only its sources of one kind
    #[command(
        after_help = "Example:\n  saltern files remove --env dev --source directory",
        mut_arg("environment", |env| env.default_value(None).required(true))
    )]
    Remove {
        /// Remove only sources of this kind. Directories and Git remotes that are still in a
        /// master's configuration are added again
        #[arg(long, value_parser = source_kind_parser())]
        source: Option<SourceKind>,
        #[command(flatten)]
        which: EnvironmentOptions,
    },
}

/// Options that select an environment of the file tree, the pillar tree or the reactor tree.
#[derive(Debug, clap::Args)]
pub struct EnvironmentOptions {
    /// The name of the environment
    #[arg(long = "env", value_name = "NAME", default_value = "base")]
    environment: Environment,
    /// Use the pillar tree instead of the file tree
    #[arg(long)]
    pillar: bool,
    /// Use the reactor tree, which holds the reaction files that minions must not read
    #[arg(long, conflicts_with = "pillar")]
    reactor: bool,
}

impl FilesCommand {
    /// Returns whether the subcommand only reads, so that `--watch` may repeat it.
    pub(super) fn is_read_only(&self) -> bool {
        !matches!(
            self,
            Self::Push(_)
                | Self::Test(_)
                | Self::Protect(_)
                | Self::Unprotect { .. }
                | Self::Promote { .. }
                | Self::Update
                | Self::Remove { .. }
                | Self::Rollback { .. }
        )
    }
}

impl EnvironmentOptions {
    fn tree(&self) -> TreeKind {
        if self.pillar {
            TreeKind::Pillar
        } else if self.reactor {
            TreeKind::Reactor
        } else {
            TreeKind::Files
        }
    }

    /// Returns the query that selects this tree and environment.
    fn query(&self) -> EnvironmentQuery {
        EnvironmentQuery { tree: self.tree(), environment: self.environment.clone() }
    }
}

/// Runs a `saltern files` subcommand. Returns the exit code 1 if `update` could not read
/// a source, and otherwise 0.
///
/// Fails if a request fails, a directory cannot be pushed, the operator declines a removal, or
/// output cannot be written.
pub async fn run(command: FilesCommand, session: &mut Session) -> Result<u8, CliError> {
    let strip_scheme = |path: String| path.strip_prefix("salt://").unwrap_or(&path).to_owned();

    // In each subcommand, `which` selects the tree and environment, and `at` a revision.
    match command {
        FilesCommand::Push(arguments) => {
            let pushed = push::run(arguments, session).await?;
            show_push_result(&pushed, session)?;
        }
        FilesCommand::Test(arguments) => {
            return super::migration::test(arguments, &mut session.screen).await;
        }
        FilesCommand::Environments => {
            let environments = fetch_environments(session).await?;
            let if_empty = "There are no environments yet. Upload a state tree with `saltern files \
                            push DIR`.";
            session.screen.show_list(&environment_list(&environments), if_empty)?;
        }
        FilesCommand::List { path, at, which } => {
            let at = resolve_revision(&which.query(), at, session).await?;
            let path = path.map(strip_scheme).unwrap_or_default();
            let files = fetch_files(which.query(), Some(at), path, session).await?;
            session.screen.show(&file_list(&files))?;
        }
        FilesCommand::Show { path, at, which } => {
            let EnvironmentQuery { tree, environment } = which.query();
            let query = FileQuery { tree, environment, at, path: strip_scheme(path) };
            super::lookup::print_download(DownloadFile.query(&query), session).await?
        }
        FilesCommand::Diff { from, to, which } => {
            let to = resolve_revision(&which.query(), to, session).await?;
            let page = FileDiffOutput(fetch_diff(which.query(), from, to, session).await?);
            session.screen.show(&page)?;
        }
        FilesCommand::Log(which) => {
            let query = which.query();
            let response = session.client.send(SummarizeRevisions.query(&query)).await?;
            let revisions: Vec<RevisionSummary> = session.unwrap_response(response)?;
            session.screen.show(&revision_list(&revisions))?;
        }
        FilesCommand::Protect(which) => staging::protect(which, session).await?,
        FilesCommand::Unprotect { which } => staging::unprotect(which, session).await?,
        FilesCommand::Promote { revision, which } => {
            staging::promote(which, revision, session).await?
        }
        FilesCommand::Rollback { to, with_old_secrets, which } => {
            rollback::roll_back(which, to, with_old_secrets, session).await?
        }
        FilesCommand::Update => {
            let is_current = update_sources(session).await?;
            let environments = fetch_environments(session).await?;
            session.screen.show(&environment_list(&environments))?;
            return Ok(u8::from(!is_current));
        }
        FilesCommand::Remove { source, which } => {
            let request =
                RemoveSources { tree: which.tree(), environment: which.environment, source };
            let description =
                source.map_or("all sources".into(), |kind| format!("the {} source", kind.as_str()));
            session.confirm(&format!(
                "This removes {description} of environment {}/{}.",
                request.tree, request.environment
            ))?;

            let response = session.client.send(RemoveFiles.body(&request)).await?;
            show_push_result(&session.unwrap_response(response)?, session)?;
        }
    }

    Ok(0)
}

/// Fetches the environments of all trees. Fails if the request fails.
pub(crate) async fn fetch_environments(
    session: &mut Session,
) -> Result<Vec<EnvironmentView>, CliError> {
    let response = session.client.send(ListEnvironments).await?;
    session.unwrap_response(response)
}

/// Makes a master reread the sources of its state and pillar files, such as directories and Git
/// remotes, and prints each problem as an error. Returns whether there were no problems. A rollback
/// that keeps such a source from being read is a problem.
///
/// Fails if a request fails or output cannot be written.
pub(crate) async fn update_sources(session: &mut Session) -> Result<bool, CliError> {
    // This request makes the client select a master that responds, which then gets the upload.
    let environments = fetch_environments(session).await?;

    let mut is_frozen = false;
    for EnvironmentView { tree, name, current, freeze, .. } in &environments {
        if let Some(freeze) = freeze
            && current.sources.iter().any(|source| source.kind.is_configured())
        {
            session.screen.error(&sanitize(&freeze_notice(*tree, name, current.commit, freeze)))?;
            is_frozen = true;
        }
    }
    Ok(reread_sources(session).await? && !is_frozen)
}

/// Makes the selected master reread the sources of all environments that are not frozen, and prints
/// each problem as an error. Returns whether there were no problems.
///
/// Fails if the request fails or output cannot be written.
async fn reread_sources(session: &mut Session) -> Result<bool, CliError> {
    let problems: Vec<String> = session.client.upload(UpdateFiles, tokio::io::empty()).await?.value;
    for problem in &problems {
        session.screen.error(&sanitize(problem))?;
    }
    Ok(problems.is_empty())
}

/// Returns `revision`, a commit id of a file tree, if it is given. Otherwise fetches the current
/// commit id of the environment that the query string `parameters` selects.
///
/// Callers use the result for all pages of a listing, so that the pages come from one commit.
async fn resolve_revision(
    query: &EnvironmentQuery,
    revision: Option<String>,
    session: &mut Session,
) -> Result<String, CliError> {
    if let Some(revision) = revision {
        return Ok(revision);
    }
    let log = fetch_log(query, session).await?;
    Ok(current_of(&log).map(|current| current.commit.to_string()).unwrap_or_default())
}

/// Fetches the revisions of an environment, newest first. Fails if the request fails.
pub(super) async fn fetch_log(
    query: &EnvironmentQuery,
    session: &mut Session,
) -> Result<Vec<FileRevision>, CliError> {
    let response = session.client.send(ListRevisions.query(query)).await?;
    session.unwrap_response(response)
}

/// Fetches all files under `path` in the revision `at`, or in the current one. Fails if a request
/// fails.
pub(super) async fn fetch_files(
    EnvironmentQuery { tree, environment }: EnvironmentQuery,
    at: Option<String>,
    path: String,
    session: &mut Session,
) -> Result<Vec<FileView>, CliError> {
    let query = FileListQuery { tree, environment, at, path, after: String::new() };
    let page_after = |after| ListFiles.query(&FileListQuery { after, ..query.clone() });
    read_pages(page_after, |file| &file.path, session).await
}

/// Fetches all differences between the revisions `from` and `to`. Fails if a request fails.
async fn fetch_diff(
    EnvironmentQuery { tree, environment }: EnvironmentQuery,
    from: Option<String>,
    to: String,
    session: &mut Session,
) -> Result<Vec<FileChange>, CliError> {
    let query = DiffQuery { tree, environment, from, to: Some(to), after: String::new() };
    let page_after = |after| DiffRevisions.query(&DiffQuery { after, ..query.clone() });
    read_pages(page_after, |change| &change.path, session).await
}

/// Fetches all pages of a list. `path_of` returns an entry's path, and `page_after` returns the
/// call for the page that follows a path.
async fn read_pages<T: DeserializeOwned>(
    page_after: impl Fn(String) -> Call<Answer<Vec<T>>>,
    path_of: fn(&T) -> &String,
    session: &mut Session,
) -> Result<Vec<T>, CliError> {
    let mut all: Vec<T> = Vec::new();
    loop {
        let after = all.last().map(path_of).cloned().unwrap_or_default();
        let response = session.client.send(page_after(after)).await?;
        let page = session.unwrap_response(response)?;
        let is_last = page.len() < FULL_PAGE_MIN;
        all.extend(page);
        if is_last {
            return Ok(all);
        }
    }
}

/// Prints the warnings and the result of pushing files to an environment or removing them from it.
fn show_push_result(pushed: &PushResult, session: &mut Session) -> Result<(), CliError> {
    for warning in &pushed.warnings {
        session.screen.warn(&sanitize(warning))?;
    }
    Ok(session.screen.show(pushed)?)
}

/// Returns the clap parser for the value of `--source`.
fn source_kind_parser() -> impl TypedValueParser<Value = SourceKind> {
    let kinds = [SourceKind::Directory, SourceKind::Push, SourceKind::Roots, SourceKind::Remote];
    PossibleValuesParser::new(kinds.map(SourceKind::as_str))
        .try_map(|name| serde_json::from_value(name.into()))
}
