//! `saltern files push`: uploads a local directory as a new revision.
//!
//! The command hashes the directory into git objects and offers their ids to a master. It then
//! sends only the objects that the master lacks. The `git` program is not needed.

use super::EnvironmentOptions;
use crate::cli::{CliError, Session};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::endpoints::{Endpoint, OfferFiles, PushFiles};
use saltern_api_types::files::{PushNeeds, PushOffer, PushResult};
use saltern_api_types::query::PushQuery;
use saltern_repository::RepositoryError;
use saltern_repository::boundary::LinkPolicy;
use saltern_repository::dir::{Directory, Hashed};
use saltern_wire::cast;
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::BTreeSet;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::io::SyncIoBridge;

/// The maximum number of Git object ids in one request that asks a master which objects it lacks,
/// so that their JSON fits into the request body.
const OFFERED_MAX: usize = 20_000;

/// The size of the buffers between the thread that reads Git objects from disk and their upload, in
/// bytes.
const BUFFER_BYTES: usize = 256 * 1024;

/// The arguments of `saltern files push`.
#[derive(Debug, clap::Args)]
pub struct PushArguments {
    /// The directory to upload. Symbolic links within it are followed, and .git is skipped
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// A description of the change, for `saltern files log` [default: the directory's path]
    #[arg(long, short, value_name = "TEXT")]
    message: Option<String>,
    /// Skip paths that match this glob, such as '*.swp'; may be repeated
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<String>,
    /// Allow symbolic links to point to this file or directory outside DIR; may be repeated
    #[arg(long, value_name = "PATH")]
    link_target: Vec<PathBuf>,
    /// Publish DIR as states, which every minion can read, even if it looks like a directory of
    /// pillar or reaction files, or like the parent of the state tree
    #[arg(long, conflicts_with_all = ["pillar", "reactor"])]
    states: bool,
    #[command(flatten)]
    which: EnvironmentOptions,
}

/// A hashed directory that is ready to be uploaded, with its destination and its log message.
struct PreparedPush {
    dir: Directory,
    hashed: Hashed,
    which: EnvironmentOptions,
    subject: String,
}

/// Pushes a directory to the masters as a new revision of an environment's files, and returns the
/// result. After a transient failure, retries at each of the other masters.
///
/// Fails with `Input` if the directory is empty or unreadable or has a symbolic link to a forbidden
/// target, with `Usage` if it does not look like the chosen tree, and with a client error if no
/// master accepts the push.
pub(super) async fn run(
    arguments: PushArguments,
    session: &mut Session,
) -> Result<PushResult, CliError> {
    let PushArguments { dir: path, message, exclude, link_target, states, which } = arguments;
    if which.tree() == TreeKind::Files && !states {
        refuse_other_trees(&path)?;
    }

    let subject = message
        .unwrap_or_else(|| path.canonicalize().as_ref().unwrap_or(&path).display().to_string());
    let links = link_rules(vec![path.clone()], link_target)?;
    let dir = Directory { path, ignored: exclude, links, private: Vec::new() };
    let scan = dir.scan().map_err(|error| input_error(&dir, &error))?;
    if scan.is_empty() {
        let cause = "the directory has no files to push; to remove an environment's files, use \
                     `saltern files remove`"
            .into();
        return Err(CliError::Input { path: dir.path, cause });
    }

    let hashed = dir.hash(&scan, None).map_err(|error| input_error(&dir, &error))?;
    let push = Arc::new(PreparedPush {
        dir,
        hashed,
        which,
        subject: saltern_model::audit::truncate_audit_text(&subject),
    });

    // Every attempt names the same previous revision, so that a delayed attempt cannot undo another
    // operator's push.
    let PushNeeds { missing, replaces } = push.offer(session).await?;
    let mut outcome = push.send(missing.clone(), replaces, session).await;

    // A garbage collection may have removed objects that the master had at the time of the offer.
    let code = outcome.as_ref().err().and_then(CliError::api_error_code);
    if code == Some(ApiErrorCode::Invalid)
        && let Ok(needs) = push.offer(session).await
        && has_lost_objects(&missing, &needs.missing)
    {
        outcome = push.send(needs.missing, replaces, session).await;
    }

    for _ in 0..session.client.server_count() {
        let Err(error) = &outcome else { break };
        if !is_retryable(error) {
            break;
        }
        let is_unknown = error.api_error_code() == Some(ApiErrorCode::Unknown);
        session.client.skip_current_server();
        let Ok(needs) = push.offer(session).await else { break };
        let next = push.send(needs.missing, replaces, session).await;

        // If an earlier attempt may have been committed, a failed retry does not disprove that.
        // Keep the unknown outcome then.
        if next.is_ok() || !is_unknown {
            outcome = next;
        }
    }

    outcome.map(|pushed| PushResult { warnings: [scan.notes, pushed.warnings].concat(), ..pushed })
}

impl PreparedPush {
    /// Sends the ids of all of the directory's Git objects to a master. Returns the ids that the
    /// master lacks, and the commit that the push would replace.
    async fn offer(&self, session: &mut Session) -> Result<PushNeeds, CliError> {
        let mut needs = PushNeeds { missing: Vec::new(), replaces: None };
        for ids in self.hashed.ids().chunks(OFFERED_MAX) {
            let offer = PushOffer {
                tree: self.which.tree(),
                environment: self.which.environment.clone(),
                ids: ids.into(),
            };
            let part: PushNeeds = session.client.query(OfferFiles.body(&offer)).await?.value;
            needs.missing.extend(part.missing);
            needs.replaces = part.replaces;
        }

        Ok(needs)
    }

    /// Uploads the `missing` Git objects and requests a new commit of the environment's files,
    /// which replaces the commit `replaces`.
    ///
    /// Fails with `Input` if reading the directory was refused, and otherwise with the error of the
    /// upload.
    async fn send(
        self: &Arc<Self>,
        missing: Vec<ObjectId>,
        replaces: Option<ObjectId>,
        session: &mut Session,
    ) -> Result<PushResult, CliError> {
        let query = PushQuery {
            tree: self.which.tree(),
            environment: self.which.environment.clone(),
            files: self.hashed.root.files,
            modes: self.hashed.root.modes,
            count: cast::saturating(missing.len()),
            replaces,
            subject: self.subject.clone(),
        };

        let kib = self.hashed.bytes_of(&missing).div_ceil(1024);
        session.screen.progress(&format!(
            "uploading {kib} KiB to {} and replicating it to a majority of the masters",
            session.client.server()
        ))?;

        // A blocking thread reads the objects from disk and streams them into the request body.
        let (body, writer) = tokio::io::duplex(BUFFER_BYTES);
        let push = Arc::clone(self);
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, SyncIoBridge::new(writer));
        let reading = tokio::task::spawn_blocking(move || {
            let written = push.dir.write_objects(&push.hashed, &missing, &mut writer);
            drop(writer);
            written
        });
        let response = session.client.upload(PushFiles.query(&query), body).await;
        session.screen.progress("")?;

        // If both sides failed, the local error is the cause and explains more.
        match (response, reading.await) {
            (Err(_), Ok(Err(error @ RepositoryError::Refused(_)))) => {
                Err(input_error(&self.dir, &error))
            }
            (response, _) => session.unwrap_response(response?),
        }
    }
}

/// Returns whether a master lacks an object `now` that it did not lack `earlier`.
fn has_lost_objects(earlier: &[ObjectId], now: &[ObjectId]) -> bool {
    let earlier: BTreeSet<&ObjectId> = earlier.iter().collect();
    now.iter().any(|id| !earlier.contains(id))
}

/// Fails if `dir` is probably not a state tree, judging by Salt's usual names of directories.
///
/// A forgotten `--pillar` would replace all states, and let every minion read all pillar files.
fn refuse_other_trees(dir: &Path) -> Result<(), CliError> {
    let absolute = std::path::absolute(dir).unwrap_or_else(|_| dir.into());
    let has_top_file = |name: &str| dir.join(name).join("top.sls").is_file();
    let remedy = if absolute.ends_with("pillar") {
        "add --pillar"
    } else if absolute.ends_with("reactor") {
        "add --reactor"
    } else if !has_top_file(".") && ["salt", "states", "pillar"].into_iter().any(has_top_file) {
        "push the subdirectory that has the states"
    } else {
        return Ok(());
    };

    Err(CliError::Usage(format!(
        "{} does not look like a state tree, and every minion could read its files; {remedy}, or \
         confirm it with --states",
        dir.display()
    )))
}

/// Builds the rules for following symbolic links in the directories `roots`. Links may lead into
/// the roots or to `targets`, the values of `--link-target`.
///
/// Fails with `Input` if a target does not exist, or if a root is itself a link that leads
/// somewhere else.
pub(crate) fn link_rules(
    roots: Vec<PathBuf>,
    targets: Vec<PathBuf>,
) -> Result<LinkPolicy, CliError> {
    for path in &targets {
        std::fs::metadata(path)
            .map_err(|error| CliError::Input { path: path.clone(), cause: error.to_string() })?;
    }

    for root in &roots {
        refuse_link_to_elsewhere(root, &targets)?;
    }
    Ok(LinkPolicy { roots, targets, option: "--link-target" })
}

/// Fails if `root` is a symbolic link that leads neither into one of `targets` nor below the
/// directory that contains the link.
///
/// In an unpacked archive or a CI artifact, the directory to push may itself be a link that an
/// untrusted commit added. The user who pushes owns that link, and it is not inside a checkout.
/// Only its destination distinguishes it from a link that the user made.
fn refuse_link_to_elsewhere(root: &Path, targets: &[PathBuf]) -> Result<(), CliError> {
    // Collecting the components drops a trailing slash, which would cause the link to be followed.
    let link: PathBuf = root.components().collect();
    if !link.is_symlink() {
        return Ok(());
    }

    // A dangling link is reported later, when the directory is scanned.
    let Ok(real) = link.canonicalize() else { return Ok(()) };

    let parent = Path::new(".").join(&link).parent().and_then(|parent| parent.canonicalize().ok());
    let stays_below = parent.is_some_and(|parent| real.starts_with(&parent) && real != parent);
    let is_allowed_target = targets
        .iter()
        .filter_map(|target| target.canonicalize().ok())
        .any(|target| real.starts_with(target));
    if stays_below || is_allowed_target {
        return Ok(());
    }

    let cause = format!(
        "the symbolic link points to {}, which is outside the tree; push that path instead, or \
         allow it with --link-target",
        real.display()
    );
    Err(CliError::Input { path: root.into(), cause })
}

/// Returns whether `error` is a connection failure or a temporary refusal, so that the upload may
/// succeed at another master.
pub(in crate::cli) fn is_retryable(error: &CliError) -> bool {
    use ApiErrorCode::{Busy, Internal, NoQuorum, Unknown};
    matches!(error, CliError::Client(_))
        && matches!(error.api_error_code(), None | Some(Busy | Internal | NoQuorum | Unknown))
}

fn input_error(dir: &Directory, error: &RepositoryError) -> CliError {
    CliError::Input { path: dir.path.clone(), cause: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_upload_is_repeated_only_if_the_master_needs_more_than_it_asked_for() {
        let [sent, collected] = [1, 2].map(|byte| ObjectId([byte; 20]));

        assert!(has_lost_objects(&[sent], &[sent, collected]));
        assert!(!has_lost_objects(&[sent], &[sent]));
        assert!(!has_lost_objects(&[sent], &[]));
    }
}
