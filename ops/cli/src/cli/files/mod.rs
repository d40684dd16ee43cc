//! `saltern files`: push trees of files and pillar, and look at their revisions.

mod pages;
mod push;

pub(crate) use push::links;

use super::{CliError, Session};
use crate::output::style::clean;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use pages::{Changes, Environments, Listing, Log};
use saltern_client::{ClientError, query};
use saltern_wire::api::files::{EnvironmentView, FileChange, FileView, Pushed, RemoveSources};
use saltern_wire::api::{ApiError, ApiErrorCode};
use saltern_wire::environment::{FileRevision, SourceKind};
use saltern_wire::files::{Environment, TreeKind};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// A page of a list with fewer entries is the last one.
const FULL_PAGE_MIN: usize = 1_000;

/// How long a master may be silent in the middle of a file.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Verbs over files and pillar trees.
#[derive(Debug, clap::Subcommand)]
pub enum FilesCommand {
    /// Make a directory a new revision on every master, in place of the directory that was pushed
    /// before
    #[command(
        after_help = "Examples:\n  saltern files push ./salt\n  saltern files push ./pillar \
                            --pillar --env dev"
    )]
    Push(push::PushArguments),
    /// Show the environments, their sources, and the masters that have them
    #[command(after_help = "Example:\n  saltern files environments -o table")]
    Environments,
    /// List the files of a revision
    #[command(after_help = "Example:\n  saltern files list nginx -o table")]
    List {
        /// Only this file or directory
        path: Option<String>,
        /// The first digits of a revision [default: the current one]
        #[arg(long, value_name = "REVISION")]
        at: Option<String>,
        #[command(flatten)]
        which: Which,
    },
    /// Print a file as it is
    #[command(after_help = "Example:\n  saltern files show top.sls")]
    Show {
        /// Its path, as behind salt://
        path: String,
        /// The first digits of a revision [default: the current one]
        #[arg(long, value_name = "REVISION")]
        at: Option<String>,
        #[command(flatten)]
        which: Which,
    },
    /// Show what changed between two revisions
    #[command(after_help = "Examples:\n  saltern files diff\n  saltern files diff 3f2a9c 81be07")]
    Diff {
        /// The older revision [default: the one before the current one]
        from: Option<String>,
        /// The newer revision [default: the current one]
        to: Option<String>,
        #[command(flatten)]
        which: Which,
    },
    /// Show the usable revisions, newest first
    #[command(after_help = "Example:\n  saltern files log --env dev")]
    Log(Which),
    /// Have the master fetch its remotes and read its watched directories now
    #[command(after_help = "Example:\n  saltern files update")]
    Update,
    /// Remove an environment, or one kind of its sources
    #[command(after_help = "Example:\n  saltern files remove --env dev --source directory", mut_arg("environment", |env| env.default_value(None).required(true)))]
    Remove {
        /// Only this kind; directories and remotes that a master still follows come back
        #[arg(long, value_parser = source_kind())]
        source: Option<SourceKind>,
        /// Do not ask
        #[arg(long, short)]
        yes: bool,
        #[command(flatten)]
        which: Which,
    },
}

/// Names an environment.
#[derive(Debug, clap::Args)]
pub struct Which {
    /// The environment
    #[arg(long = "env", alias = "saltenv", value_name = "NAME", default_value = "base")]
    environment: Environment,
    /// The pillar tree instead of the files
    #[arg(long)]
    pillar: bool,
}

impl FilesCommand {
    /// Whether `--watch` may repeat it.
    pub(super) fn is_read(&self) -> bool {
        !matches!(self, Self::Push(_) | Self::Update | Self::Remove { .. })
    }
}

impl Which {
    fn tree(&self) -> TreeKind {
        if self.pillar { TreeKind::Pillar } else { TreeKind::Files }
    }

    /// As query parameters, with those of `more` that have a value.
    fn query(&self, more: &[(&str, Option<String>)]) -> String {
        let mut parameters =
            vec![("tree", self.tree().as_str()), ("environment", self.environment.as_str())];
        parameters.extend(more.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?))));
        query(&parameters)
    }
}

/// Carries out a verb.
pub async fn run(command: FilesCommand, session: &mut Session) -> Result<u8, CliError> {
    let bare = |path: String| path.strip_prefix("salt://").unwrap_or(&path).to_owned();
    match command {
        FilesCommand::Push(arguments) => {
            let pushed = push::run(arguments, session).await?;
            tell(&pushed, session)?;
        }
        FilesCommand::Environments => {
            let page = Environments(environments(session).await?);
            if page.0.is_empty() && session.screen.format().is_for_people() {
                session
                    .screen
                    .note("There are no files yet: `saltern files push DIR` brings some.")?;
            }
            session.screen.show(&page)?;
        }
        FilesCommand::List { path, at, which } => {
            let page = Listing(list(&which.query(&[("path", path.map(bare))]), at, session).await?);
            session.screen.show(&page)?;
        }
        FilesCommand::Show { path, at, which } => {
            show(&which.query(&[("path", Some(bare(path))), ("at", at)]), session).await?
        }
        FilesCommand::Diff { from, to, which } => {
            let to = pinned(&which.query(&[]), to, session).await?;
            let parameters = which.query(&[("from", from), ("to", Some(to))]);
            let page = Changes(
                read_pages("diff", &parameters, |change: &FileChange| &change.path, session)
                    .await?,
            );
            session.screen.show(&page)?;
        }
        FilesCommand::Log(which) => {
            let page = Log(read("log", &which.query(&[]), session).await?);
            session.screen.show(&page)?;
        }
        FilesCommand::Update => {
            let is_current = update(session).await?;
            let page = Environments(environments(session).await?);
            session.screen.show(&page)?;
            return Ok(u8::from(!is_current));
        }
        FilesCommand::Remove { source, yes, which } => {
            let request =
                RemoveSources { tree: which.tree(), environment: which.environment, source };
            if !yes {
                let what = source
                    .map_or("every source".into(), |kind| format!("the source {}", kind.as_str()));
                session.confirm(&format!(
                    "This removes {what} of {}/{}.",
                    request.tree, request.environment
                ))?;
            }

            let answer = session.client.post("/v1/files/remove", &request).await?;
            tell(&session.fresh(answer)?, session)?;
        }
    }

    Ok(0)
}

/// The environments of both trees.
pub(crate) async fn environments(session: &mut Session) -> Result<Vec<EnvironmentView>, CliError> {
    read("environments", "", session).await
}

/// Has a master read its sources, prints what went wrong, and says whether all are current.
pub(crate) async fn update(session: &mut Session) -> Result<bool, CliError> {
    // This finds a master that answers.
    environments(session).await?;
    let problems: Vec<String> =
        session.client.upload("/v1/files/update", tokio::io::empty()).await?.value;
    problems.iter().try_for_each(|problem| session.screen.error(&clean(problem)))?;
    Ok(problems.is_empty())
}

/// Lists the files that `parameters` name in the revision `at`, or in the current one.
pub(crate) async fn list(
    parameters: &str,
    at: Option<String>,
    session: &mut Session,
) -> Result<Vec<FileView>, CliError> {
    let at = pinned(parameters, at, session).await?;
    read_pages(
        "list",
        &format!("{parameters}&{}", query(&[("at", at.as_str())])),
        |file: &FileView| &file.path,
        session,
    )
    .await
}

/// Returns `revision`, or else the current revision of the environment, so that all pages come from
/// the same one.
async fn pinned(
    parameters: &str,
    revision: Option<String>,
    session: &mut Session,
) -> Result<String, CliError> {
    if let Some(revision) = revision {
        return Ok(revision);
    }
    let log: Vec<FileRevision> = read("log", parameters, session).await?;
    Ok(log.first().map(|current| current.commit.to_string()).unwrap_or_default())
}

/// Reads all pages of `/v1/files/WHAT`.
async fn read_pages<T: DeserializeOwned>(
    what: &str,
    parameters: &str,
    path_of: fn(&T) -> &String,
    session: &mut Session,
) -> Result<Vec<T>, CliError> {
    let mut all: Vec<T> = Vec::new();
    loop {
        let after = query(&[("after", all.last().map_or("", |last| path_of(last).as_str()))]);
        let page: Vec<T> = read(what, &format!("{parameters}&{after}"), session).await?;
        let is_last = page.len() < FULL_PAGE_MIN;
        all.extend(page);
        if is_last {
            return Ok(all);
        }
    }
}

/// Reads `/v1/files/WHAT`.
pub(crate) async fn read<T: DeserializeOwned>(
    what: &str,
    parameters: &str,
    session: &mut Session,
) -> Result<T, CliError> {
    let answer = session.client.get(&format!("/v1/files/{what}"), parameters).await?;
    session.fresh(answer)
}

async fn show(parameters: &str, session: &mut Session) -> Result<(), CliError> {
    let mut reply = session.client.download(&format!("/v1/files/content?{parameters}")).await?;
    loop {
        match tokio::time::timeout(SILENCE_MAX, reply.chunk()).await {
            Ok(Some(Ok(piece))) => session.screen.bytes(&piece)?,
            Ok(None) => return Ok(()),
            Ok(Some(Err(_))) | Err(_) => {
                let failure = ApiError::new(
                    ApiErrorCode::Busy,
                    "the file broke off before its end: try again",
                );
                return Err(ClientError::Refused { failure }.into());
            }
        }
    }
}

fn tell(pushed: &Pushed, session: &mut Session) -> Result<(), CliError> {
    pushed.warnings.iter().try_for_each(|warning| session.screen.warn(&clean(warning)))?;
    Ok(session.screen.show(pushed)?)
}

fn source_kind() -> impl TypedValueParser<Value = SourceKind> {
    let kinds = [SourceKind::Directory, SourceKind::Push, SourceKind::Roots, SourceKind::Remote];
    PossibleValuesParser::new(kinds.map(SourceKind::as_str))
        .try_map(|name| serde_json::from_value(name.into()))
}
