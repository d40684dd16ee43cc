//! Serves `git clone` and `git fetch`.
//!
//! Each request runs `git upload-pack` on a temporary repository. That repository contains only the
//! branches of the replicated state, and reads its objects from the master's repository.

use super::{BASE_BRANCHES, Service, branches};
use crate::publish::{Pusher, Sources, as_git_repository, invalid, repository_error_to_api};
use crate::slots::WorkSlot;
use crate::spool::read_part;
use saltern_api_types::ApiError;
use saltern_repository::GitRepository;
use saltern_wire::files::{ObjectId, TreeKind};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::pin::Pin;
use std::process::Stdio;
use std::task::{Context, Poll};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::Sleep;

/// The maximum size of a fetch request, in bytes. A request takes 50 bytes for each commit that the
/// client wants or already has.
const REQUEST_BYTES_MAX: u64 = 4 << 20;

/// The time limit for one response. It is enough to send a repository of the maximum size at 3
/// MB/s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2 * 3600);

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The standard output of a running `git upload-pack`. Dropping it kills the process.
struct UploadPackOutput {
    stdout: ChildStdout,
    deadline: Pin<Box<Sleep>>,
    /// The process, its temporary repository and the reader's permit, which all last as long as the
    /// response.
    _owned: (Child, TempDir, WorkSlot),
}

impl AsyncRead for UploadPackOutput {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.deadline.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        Pin::new(&mut self.stdout).poll_read(context, buffer)
    }
}

/// Handles one request of a `git fetch` or `git clone`, and returns the response as a stream. The
/// request may be compressed with gzip.
///
/// Fails if `reader` may not read `tree`, too many reads are running, the request cannot be read,
/// or git cannot be started.
pub async fn upload_pack(
    sources: &Sources,
    reader: &Pusher,
    tree: TreeKind,
    body: impl AsyncRead + Unpin,
) -> Result<Box<dyn AsyncRead + Send + Unpin>, ApiError> {
    let permit = sources.acquire_read_slot(reader, tree).await?;
    let mut request = read_part(body, REQUEST_BYTES_MAX).await?;
    if request.starts_with(&GZIP_MAGIC) {
        let compressed = std::mem::take(&mut request);
        let decompressed = flate2::read::GzDecoder::new(&compressed[..])
            .take(REQUEST_BYTES_MAX)
            .read_to_end(&mut request);
        decompressed.map_err(|error| {
            invalid(format!(
                "cannot decompress git's gzip-encoded request: {error}; run the git command again, \
                 and check any proxy in front of the master if this persists"
            ))
        })?;
    }
    Ok(Box::new(spawn_upload_pack(sources, tree, permit, &[], &request).await?))
}

/// Returns the list of refs that `git upload-pack` advertises to a client that wants to fetch.
pub(super) async fn advertise(
    sources: &Sources,
    reader: &Pusher,
    tree: TreeKind,
) -> Result<Vec<u8>, ApiError> {
    let permit = sources.acquire_read_slot(reader, tree).await?;
    let mut refs = Vec::new();
    spawn_upload_pack(sources, tree, permit, &["--advertise-refs"], &[])
        .await?
        .read_to_end(&mut refs)
        .await
        .map_err(repository_error_to_api)?;
    Ok(refs)
}

/// Starts `git upload-pack`, the server side of a clone or fetch, with `options`. It runs on a
/// temporary repository that has the pushed branches of `tree`, and reads `request` as its input.
///
/// The returned output owns the process, the temporary repository and `permit`, and releases them
/// when it is dropped.
async fn spawn_upload_pack(
    sources: &Sources,
    tree: TreeKind,
    permit: WorkSlot,
    options: &[&str],
    request: &[u8],
) -> Result<UploadPackOutput, ApiError> {
    let branches = branches(sources, tree, Service::UploadPack).await?;
    let (dir, input) =
        create_temporary_repository(&branches, request).map_err(repository_error_to_api)?;
    let mut command = Command::from(GitRepository::open(&dir).command(&[
        "upload-pack",
        "--stateless-rpc",
        "--strict",
    ]));

    // The temporary repository has no objects, so git reads those of the master's repository.
    if !branches.is_empty() {
        command.env(
            "GIT_OBJECT_DIRECTORY",
            as_git_repository(sources.files.repository(tree))
                .map_err(repository_error_to_api)?
                .path()
                .join("objects"),
        );
    }

    command.args(options).arg(dir.path()).stdin(input).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.kill_on_drop(true).spawn().map_err(repository_error_to_api)?;
    let Some(stdout) = child.stdout.take() else { unreachable!("it is piped") };
    Ok(UploadPackOutput {
        stdout,
        deadline: Box::pin(tokio::time::sleep(RESPONSE_TIMEOUT)),
        _owned: (child, dir, permit),
    })
}

/// Creates a temporary git repository that contains only the refs `branches`. Returns its
/// directory, and an open file with the content of `request`.
fn create_temporary_repository(
    branches: &BTreeMap<String, ObjectId>,
    request: &[u8],
) -> io::Result<(TempDir, File)> {
    let dir = TempDir::with_prefix("saltern-refs-")?;
    let path = |name| dir.path().join(name);
    ["objects", "refs"].into_iter().try_for_each(|name| fs::create_dir(path(name)))?;
    let head =
        BASE_BRANCHES.into_iter().find(|name| branches.contains_key(*name)).unwrap_or("main");
    fs::write(path("HEAD"), format!("ref: refs/heads/{head}\n"))?;
    fs::write(
        path("packed-refs"),
        branches.iter().map(|(name, id)| format!("{id} refs/heads/{name}\n")).collect::<String>(),
    )?;
    fs::write(path("request"), request)?;
    let input = File::open(path("request"))?;
    Ok((dir, input))
}
