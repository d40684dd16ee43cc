//! The drill step that verifies a backup. It takes a backup of the cluster, restores it into a
//! scratch cluster on this machine, compares the two, and deletes the scratch cluster.
//!
//! The scratch cluster is a single master on a loopback address, in a temporary directory. It is
//! restored with `--practice` and without the root key. It therefore gets its own CA, and no real
//! minion would trust it.

use crate::clients::with_request_timeout;
use crate::note::Note;
use crate::probe::ProbeContext;
use saltern_api_types::endpoints::{
    DownloadBackup, Endpoint, ListJobs, ListKeys, ListSettings, ShowClusterStatus,
};
use saltern_api_types::query::JobListQuery;
use saltern_api_types::{ClusterStatus, KeyView};
use saltern_client::Client;
use saltern_client::server::Server;
use saltern_fleet::{Fleet, FleetPlan, process};
use saltern_system::clock::SystemEntropy;
use saltern_wire::{Map, Value};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The timeout for each request of the backup check. It is long because a large cluster stores
/// gigabytes.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// The maximum time to wait for the scratch cluster to serve requests.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of newest jobs that are compared between the cluster and its restored backup.
const JOBS_MAX: usize = 100;

/// The settings that are not compared, because the drill or the restore itself changes them.
const NOT_COMPARED: [&str; 3] = ["drill_canary", "drills_allowed", "timing"];

/// The data of a cluster that is compared with its restored backup.
struct ComparedData {
    /// One line per minion key, with its id, state and fingerprint.
    keys: BTreeSet<String>,
    settings: Map,
    /// One line for each of the newest jobs, with its jid and function.
    jobs: BTreeSet<String>,
}

impl ComparedData {
    /// Reads the keys, settings and newest jobs of the cluster behind `client`.
    async fn fetch(client: &mut Client) -> Result<Self, String> {
        let to_message = |error: saltern_client::ClientError| error.to_string();
        let keys = with_request_timeout(STEP_TIMEOUT, client.send(ListKeys))
            .await
            .map_err(to_message)?
            .value;
        let key = |key: &KeyView| format!("{} {:?} {}", key.minion, key.state, key.fingerprint);

        let settings = with_request_timeout(STEP_TIMEOUT, client.send(ListSettings.undecoded()))
            .await
            .map_err(to_message)?
            .value;
        let mut settings = settings.as_object().cloned().unwrap_or_default();
        settings.retain(|name, _| !NOT_COMPARED.contains(&name.as_str()));

        let query = JobListQuery { limit: Some(JOBS_MAX), ..JobListQuery::default() };
        let page = with_request_timeout(STEP_TIMEOUT, client.send(ListJobs.query(&query)))
            .await
            .map_err(to_message)?
            .value;
        let jobs = page.jobs.iter().map(|job| format!("{} {}", job.jid, job.function)).collect();
        Ok(Self { keys: keys.iter().map(key).collect(), settings, jobs })
    }
}

/// Takes a backup of the cluster, restores it into a scratch cluster and compares the two. Returns
/// a [`Note::Restored`] with the differences.
///
/// Fails with a message if the backup cannot be downloaded or restored, or if either cluster cannot
/// be read.
pub(crate) async fn verify_backup(context: &ProbeContext) -> Result<Note, String> {
    let began = context.elapsed_ms();
    let dir = tempfile::Builder::new()
        .prefix("saltern-scratch-")
        .tempdir()
        .map_err(|error| error.to_string())?;

    // The cluster keeps changing, so read its data both before and after the backup.
    let before = ComparedData::fetch(&mut context.clients.any()).await?;
    let archive = dir.path().join("archive");
    let bytes = download(&mut context.clients.any(), &archive).await?;
    context.remark(format!("downloaded a backup of {bytes} bytes")).await;
    let after = ComparedData::fetch(&mut context.clients.any()).await?;

    // Restore the backup into a scratch master, start it and read its data.
    let plan = FleetPlan { masters: 1, dir: dir.path().join("scratch"), ..FleetPlan::default() };
    let mut fleet = Fleet::lay_out(plan).map_err(|error| error.to_string())?;
    let arguments = [
        "restore".into(),
        archive.display().to_string(),
        "--practice".into(),
        "-c".into(),
        fleet.masters[0].config().display().to_string(),
    ];

    let program = fleet.binaries().master.clone();
    let restored =
        tokio::task::spawn_blocking(move || process::run(&program, &arguments, "")).await;

    // The outer error is the task's, and the inner one the program's.
    restored.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    fleet.start_master(0).map_err(|error| error.to_string())?;

    // If the master has exited, report that instead of the failed wait.
    let scratch_status =
        wait_until_serving(&fleet).await.map_err(|error| fleet.first_dead().unwrap_or(error))?;
    let restored_data = ComparedData::fetch(&mut client_of(&fleet)).await?;
    drop(fleet);

    // Besides preserving the data, a restore must cancel all jobs that were open.
    let (compared, mut differences) = compare(&before, &after, &restored_data);
    if scratch_status.jobs_open != 0 {
        differences.push(format!(
            "the restore should have cancelled all open jobs, but left {} open",
            scratch_status.jobs_open
        ));
    }

    let at_ms = context.elapsed_ms();
    context
        .remark(format!(
            "restored the backup and compared it with the cluster ({}); differences: {}",
            compared.join(", "),
            differences.len()
        ))
        .await;
    Ok(Note::Restored {
        at_ms,
        took_ms: at_ms.saturating_sub(began),
        compared,
        differs: differences,
    })
}

fn client_of(fleet: &Fleet) -> Client {
    Client::new(vec![Server::Unix(fleet.masters[0].socket())], Arc::new(SystemEntropy), None)
}

/// Waits until the scratch cluster has a quorum and returns its status. Fails with the last problem
/// after a timeout.
async fn wait_until_serving(fleet: &Fleet) -> Result<ClusterStatus, String> {
    let mut last_problem = "nothing".to_owned();
    let poll = async {
        loop {
            match client_of(fleet).send(ShowClusterStatus.consistent()).await {
                Ok(response) if response.value.quorum => return response.value,
                Ok(_) => last_problem = "no quorum".into(),
                Err(error) => last_problem = error.to_string(),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };

    let served = tokio::time::timeout(STARTUP_TIMEOUT, poll).await;
    served.map_err(|_| {
        format!(
            "the cluster restored from the backup did not become ready within {} s: \
             {last_problem}",
            STARTUP_TIMEOUT.as_secs()
        )
    })
}

/// Compares the `restored` backup with the cluster's data from `before` and `after` the backup.
/// Returns descriptions of how much was compared, and of the differences.
///
/// Every key and job that existed both before and after must be in the backup. Every key and
/// setting in the backup must have existed before or after.
fn compare(
    before: &ComparedData,
    after: &ComparedData,
    restored: &ComparedData,
) -> (Vec<String>, Vec<String>) {
    let mut differences = Vec::new();
    for (kind, before, after, restored) in [
        ("key", &before.keys, &after.keys, &restored.keys),
        ("job", &before.jobs, &after.jobs, &restored.jobs),
    ] {
        // Only the newest jobs are listed, so ignore jobs older than the oldest in the backup's
        // list.
        let oldest = restored.first();
        let is_comparable =
            |item: &&String| kind == "key" || oldest.is_none_or(|oldest| *item >= oldest);
        differences.extend(
            before
                .intersection(after)
                .filter(is_comparable)
                .filter(|item| !restored.contains(*item))
                .map(|item| format!("{kind} {item} is missing")),
        );

        if kind == "key" {
            let known: BTreeSet<&String> = before.union(after).collect();
            differences.extend(
                restored
                    .iter()
                    .filter(|item| !known.contains(item))
                    .map(|item| format!("{kind} {item} does not exist in the original cluster")),
            );
        }
    }

    for (name, value) in &restored.settings {
        let known = [before.settings.get(name), after.settings.get(name)];
        if !known.contains(&Some(value)) {
            let before = known[0].cloned().unwrap_or(Value::Null);
            differences.push(format!("setting {name} is {value} instead of {before}"));
        }
    }

    let compared = vec![
        format!("keys: {}", restored.keys.len()),
        format!("settings: {}", restored.settings.len()),
        format!("jobs: {}", restored.jobs.len()),
    ];
    (compared, differences)
}

/// Downloads a backup of the cluster into `file` and returns its size in bytes.
async fn download(client: &mut Client, file: &Path) -> Result<u64, String> {
    let file_error =
        |error: std::io::Error| format!("cannot write the backup to {}: {error}", file.display());
    let mut reply = with_request_timeout(STEP_TIMEOUT, client.download(DownloadBackup))
        .await
        .map_err(|error| error.to_string())?;
    let mut out = std::fs::File::create(file).map_err(file_error)?;
    let mut bytes = 0;
    loop {
        let chunk = tokio::time::timeout(STEP_TIMEOUT, reply.chunk()).await.map_err(|_| {
            "the download of the backup timed out because the master stopped sending data"
                .to_owned()
        })?;
        let Some(chunk) = chunk else { return Ok(bytes) };
        let chunk = chunk
            .map_err(|error| format!("the download of the backup was interrupted: {error:?}"))?;
        bytes += chunk.len() as u64;
        out.write_all(&chunk).map_err(file_error)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(keys: &[&str], jobs: &[&str], ttl: u64) -> ComparedData {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let settings = Map::from_iter([("job_ttl_ms".to_owned(), ttl.into())]);
        ComparedData { keys: set(keys), settings, jobs: set(jobs) }
    }

    #[test]
    fn only_data_that_changed_during_the_backup_may_differ() {
        let before = content(&["a", "b"], &["1", "2"], 5);
        let after = content(&["b", "c"], &["1", "2", "3"], 6);
        for restored in
            [content(&["a", "b"], &["1", "2"], 5), content(&["b", "c"], &["1", "2", "3"], 6)]
        {
            assert_eq!(compare(&before, &after, &restored).1, Vec::<String>::new());
        }

        let (_, differences) = compare(&before, &after, &content(&["a", "x"], &["1"], 7));
        assert_eq!(differences.len(), 4, "{differences:?}");
        assert!(
            differences[0].contains("key b is missing")
                && differences[1].contains("x does not exist in the original cluster"),
            "{differences:?}"
        );
        assert!(
            differences[2].contains("job 2")
                && differences[3].contains("job_ttl_ms is 7 instead of 5"),
            "{differences:?}"
        );
    }
}
