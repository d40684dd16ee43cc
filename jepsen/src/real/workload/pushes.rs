//! The file push workload. Clients act as operators who push directories into the same environment
//! with `saltern files push`, each time through a random master.
//!
//! Every file of a push contains the number of that push. An environment receives no more pushes
//! than the number of revisions that it retains, so every acknowledged push must be readable on
//! every master at the end.

use super::{WorkloadContext, stream};
use crate::real::client_context::{ClientContext, OpOutcome};
use rand::RngExt;
use saltern_api_types::endpoints::{DownloadFile, Endpoint};
use saltern_api_types::files::PushResult;
use saltern_api_types::query::FileQuery;
use saltern_fleet::binaries::Binaries;
use saltern_history::Op;
use saltern_model::environment::REVISIONS_KEPT;
use saltern_wire::files::TreeKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// The number of clients that push.
const CLIENTS: u64 = 2;

/// The paths of the files in each push.
const FILES: [&str; 2] = ["top", "directory/below"];

/// The timeout for one push.
const PUSH_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout for reading one file.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The time that the masters get at the end of the run to fetch all pushed revisions.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Spawns the pushing clients into `clients`. They share one counter for the push numbers.
pub(super) fn start(context: &WorkloadContext, clients: &mut JoinSet<()>) {
    let numbers = Arc::new(AtomicU64::new(0));
    for client in 0..CLIENTS {
        clients.spawn(run(context.client_context.clone(), client, Arc::clone(&numbers)));
    }
}

/// Runs one client that pushes revisions of the file server's tree until the run stops. `numbers`
/// hands out a unique number for each push.
async fn run(client_context: ClientContext, client: u64, numbers: Arc<AtomicU64>) {
    let mut rng = client_context.rng(stream::PUSHES + client);
    let process = format!("pushes-{}", client + 1);
    while !client_context.stop.is_cancelled() {
        // The permit keeps a fault injector from pausing the clients in mid-operation.
        let permit = client_context.operation_permit().await;
        let number = numbers.fetch_add(1, Ordering::Relaxed);
        let started_at = client_context.now();
        let pushed =
            push(&client_context, rng.random_range(0..client_context.masters()), number).await;
        let commit = pushed
            .inspect_err(|error| tracing::debug!(%error, number, "a push was not acknowledged"))
            .ok();

        // A failed push may still have been committed.
        let outcome = if commit.is_some() { OpOutcome::Done(0) } else { OpOutcome::Unknown };
        client_context.record(
            &process,
            Op::Push { number, commit: commit.clone() },
            outcome,
            started_at,
        );

        // Read the revision at once from a master that may still be fetching it. The master must
        // serve all of the revision or none of it.
        if let Some(commit) = commit
            && let Some(contents) = read(
                &client_context,
                rng.random_range(0..client_context.masters()),
                number,
                &commit,
            )
            .await
        {
            client_context.history.note(
                &process,
                Op::ReadRevision { number, found: contents },
                0,
                client_context.now(),
            );
        }

        drop(permit);
        client_context.sleep_random(&mut rng, 0..400).await;
    }
}

/// Returns the Salt file environment into which push `number` goes. A new environment is used every
/// [`REVISIONS_KEPT`] pushes, so that no pushed revision expires.
fn environment(number: u64) -> String {
    format!("round-{}", number / REVISIONS_KEPT as u64)
}

/// Pushes a directory whose files contain `number` through one master. Returns the git commit of
/// the new revision, or an error if the push was not acknowledged.
async fn push(
    client_context: &ClientContext,
    master: usize,
    number: u64,
) -> anyhow::Result<String> {
    let tree = tempfile::tempdir_in(&client_context.dir)?;
    std::fs::create_dir(tree.path().join("directory"))?;
    for file in FILES {
        std::fs::write(tree.path().join(file), format!("{file} {number}"))?;
    }

    push_directory(client_context, master, &environment(number), tree.path()).await
}

/// Pushes `directory` into `environment` through one master. Returns the git commit of the new
/// revision, or an error if the push was not acknowledged.
pub async fn push_directory(
    client_context: &ClientContext,
    master: usize,
    environment: &str,
    directory: &Path,
) -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new(Binaries::find()?.cli);
    command.args(["files", "push", "-o", "json", "--env", environment]).arg(directory);
    command
        .env("SALTERN_SERVER", format!("unix://{}", client_context.socket(master).display()))
        .kill_on_drop(true);
    let output = tokio::time::timeout(PUSH_TIMEOUT, command.output()).await??;
    anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let pushed: PushResult = serde_json::from_slice(&output.stdout)?;
    Ok(pushed.commit.map(|commit| commit.to_string()).unwrap_or_default())
}

/// Reads each file of push `number` at `commit` from one master, and returns the push number
/// written in each. Returns `None` if the master does not serve all the files.
async fn read(
    client_context: &ClientContext,
    master: usize,
    number: u64,
    commit: &str,
) -> Option<Vec<String>> {
    let mut client = client_context.client_of(master);
    let mut contents = Vec::new();
    for file in FILES {
        let call = DownloadFile.query(&FileQuery {
            tree: TreeKind::Files,
            environment: environment(number).parse().ok()?,
            at: Some(commit.into()),
            path: file.into(),
        });
        let reply = tokio::time::timeout(READ_TIMEOUT, client.download(call)).await.ok()?.ok()?;
        let bytes = reply.bytes(1024, READ_TIMEOUT).await.ok()?;
        contents.push(String::from_utf8_lossy(&bytes).trim_start_matches(file).trim().to_owned());
    }
    Some(contents)
}

/// Reads every acknowledged push from every master and records the contents in the history.
///
/// A revision that a master still does not serve after [`CATCH_UP_TIMEOUT`] gets no record, which
/// the checker reports as missing.
pub async fn read_all(context: &WorkloadContext) {
    let client_context = &context.client_context;
    let deadline = client_context.now() + CATCH_UP_TIMEOUT;
    for operation in client_context.history.operations() {
        let Op::Push { number, commit: Some(commit) } = operation.op else { continue };
        for (master, endpoint) in context.endpoints.iter().enumerate() {
            let mut contents = read(client_context, master, number, &commit).await;
            while contents.is_none() && client_context.now() < deadline {
                tokio::time::sleep(Duration::from_millis(200)).await;
                contents = read(client_context, master, number, &commit).await;
            }

            if let Some(contents) = contents {
                client_context.history.note(
                    &endpoint.master,
                    Op::ReadRevision { number, found: contents },
                    0,
                    client_context.now(),
                );
            }
        }
    }
}
