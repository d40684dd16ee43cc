//! `saltern files push`: hashes a directory here, and sends a master the objects that it lacks. It
//! needs no git.

use super::Which;
use crate::cli::{CliError, Session};
use saltern_repository::RepositoryError;
use saltern_repository::boundary::Links;
use saltern_repository::dir::{Directory, Hashed};
use saltern_wire::api::ApiErrorCode;
use saltern_wire::api::files::{PushNeeds, PushOffer, Pushed};
use saltern_wire::files::ObjectId;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::io::SyncIoBridge;

/// Ids in one offer: their JSON fits the body of a request.
const OFFERED_MAX: usize = 20_000;

const BUFFER_BYTES: usize = 256 * 1024;

/// What is pushed, and where.
#[derive(Debug, clap::Args)]
pub struct PushArguments {
    /// The directory; links that stay inside it are followed, and .git is left out
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// What changed, for `saltern files log` [default: the directory's path]
    #[arg(long, short, value_name = "TEXT")]
    message: Option<String>,
    /// A glob of paths to leave out, such as '*.swp'; repeatable
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<String>,
    /// A file or directory outside the directory that links may lead to; repeatable
    #[arg(long, value_name = "PATH")]
    link_target: Vec<PathBuf>,
    #[command(flatten)]
    which: Which,
}

struct Push {
    dir: Directory,
    hashed: Hashed,
    which: Which,
    subject: String,
}

/// Pushes, and goes on at the next master if one fails.
pub(super) async fn run(
    arguments: PushArguments,
    session: &mut Session,
) -> Result<Pushed, CliError> {
    let PushArguments { dir: path, message, exclude, link_target, which } = arguments;
    let subject = message
        .unwrap_or_else(|| path.canonicalize().as_ref().unwrap_or(&path).display().to_string());
    let links = links(vec![path.clone()], link_target)?;
    let dir = Directory { path, ignored: exclude, links, private: Vec::new() };
    let scan = dir.scan().map_err(|error| unreadable(&dir, &error))?;
    if scan.is_empty() {
        let cause = "there is nothing to push; `saltern files remove` takes files away".into();
        return Err(CliError::Input { path: dir.path, cause });
    }

    let hashed = dir.hash(&scan, None).map_err(|error| unreadable(&dir, &error))?;
    let push = Arc::new(Push { dir, hashed, which, subject: saltern_wire::audit::words(&subject) });

    // Every attempt names the same predecessor, so a late one cannot undo another operator's push.
    let PushNeeds { missing, replaces } = push.offer(session).await?;
    let mut outcome = push.send(missing, replaces, session).await;
    for _ in 0..session.client.servers() {
        let Some(error) = outcome.as_ref().err().filter(|error| may_pass(error)) else { break };
        let is_unknown = error.refusal() == Some(ApiErrorCode::Unknown);
        session.client.move_on();
        let Ok(needs) = push.offer(session).await else { break };
        let next = push.send(needs.missing, replaces, session).await;

        // That this attempt wrote nothing says nothing of one that may have.
        if next.is_ok() || !is_unknown {
            outcome = next;
        }
    }

    outcome.map(|pushed| Pushed { warnings: [scan.notes, pushed.warnings].concat(), ..pushed })
}

impl Push {
    async fn offer(&self, session: &mut Session) -> Result<PushNeeds, CliError> {
        let mut needs = PushNeeds { missing: Vec::new(), replaces: None };
        for ids in self.hashed.ids().chunks(OFFERED_MAX) {
            let offer = PushOffer {
                tree: self.which.tree(),
                environment: self.which.environment.clone(),
                ids: ids.into(),
            };
            let part: PushNeeds = session
                .client
                .query("/v1/files/offer", &crate::output::document(&offer))
                .await?
                .value;
            needs.missing.extend(part.missing);
            needs.replaces = part.replaces;
        }

        Ok(needs)
    }

    async fn send(
        self: &Arc<Self>,
        missing: Vec<ObjectId>,
        replaces: Option<ObjectId>,
        session: &mut Session,
    ) -> Result<Pushed, CliError> {
        let parameters = self.which.query(&[
            ("files", Some(self.hashed.root.files.to_string())),
            ("modes", self.hashed.root.modes.map(|id| id.to_string())),
            ("count", Some(missing.len().to_string())),
            ("replaces", replaces.map(|id| id.to_string())),
            ("subject", Some(self.subject.clone())),
        ]);

        let kib = self.hashed.bytes_of(&missing).div_ceil(1024);
        session.screen.progress(&format!(
            "sending {kib} KiB to {}, and from there to a majority",
            session.client.server()
        ))?;
        let (body, writer) = tokio::io::duplex(BUFFER_BYTES);
        let push = Arc::clone(self);
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, SyncIoBridge::new(writer));
        let reading = tokio::task::spawn_blocking(move || {
            let written = push.dir.write_objects(&push.hashed, &missing, &mut writer);
            drop(writer);
            written
        });
        let answer = session.client.upload(&format!("/v1/files/push?{parameters}"), body).await;
        session.screen.progress("")?;

        match (answer, reading.await) {
            (Err(_), Ok(Err(error @ RepositoryError::Refused(_)))) => {
                Err(unreadable(&self.dir, &error))
            }
            (answer, _) => session.fresh(answer?),
        }
    }
}

/// Where the links in the directories `roots` may lead. `targets` are the values of
/// `--link-target`, which have to exist.
pub(crate) fn links(roots: Vec<PathBuf>, targets: Vec<PathBuf>) -> Result<Links, CliError> {
    for path in &targets {
        std::fs::metadata(path)
            .map_err(|error| CliError::Input { path: path.clone(), cause: error.to_string() })?;
    }

    for root in &roots {
        refuse_link_to_elsewhere(root, &targets)?;
    }
    Ok(Links { roots, targets, option: "--link-target" })
}

/// Refuses `root` if it is a link that does not lead to one of `targets`, or to something below the
/// directory that holds it.
///
/// In an unpacked archive or a CI artifact, the named directory itself may be a link that came with
/// a commit. That link belongs to the user who pushes, and no checkout is around it, so nothing
/// else tells it from a link that the user has made.
fn refuse_link_to_elsewhere(root: &Path, targets: &[PathBuf]) -> Result<(), CliError> {
    // Collecting the components drops a trailing slash, with which the link would be followed.
    let link: PathBuf = root.components().collect();
    if !link.is_symlink() {
        return Ok(());
    }

    // The reader of the tree reports a dangling link.
    let Ok(real) = link.canonicalize() else { return Ok(()) };

    let holder = Path::new(".").join(&link).parent().and_then(|holder| holder.canonicalize().ok());
    let stays_below = holder.is_some_and(|holder| real.starts_with(&holder) && real != holder);
    let is_named = targets
        .iter()
        .filter_map(|target| target.canonicalize().ok())
        .any(|target| real.starts_with(target));
    if stays_below || is_named {
        return Ok(());
    }

    let cause = format!(
        "it links to {}, which is outside the tree: name that path instead, \
         or allow it with --link-target",
        real.display()
    );
    Err(CliError::Input { path: root.into(), cause })
}

/// Whether another master may do better.
fn may_pass(error: &CliError) -> bool {
    use ApiErrorCode::{Busy, Internal, NoQuorum, Unknown};
    matches!(error, CliError::Client(_))
        && matches!(error.refusal(), None | Some(Busy | Internal | NoQuorum | Unknown))
}

fn unreadable(dir: &Directory, error: &RepositoryError) -> CliError {
    CliError::Input { path: dir.path.clone(), cause: error.to_string() }
}
