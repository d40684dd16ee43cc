//! A backup, proven: taken from the cluster, restored into an empty one on this machine, compared,
//! and thrown away.
//!
//! The scratch cluster is one master on an address of loopback, in a temporary directory. It is
//! restored for practice, without the root key: its CA is its own, so that no minion would follow
//! it.

use crate::clients::within;
use crate::note::Note;
use crate::probe::Watcher;
use saltern_client::Client;
use saltern_client::server::Server;
use saltern_lab::fleet::{Fleet, Plan, process};
use saltern_pubsub::clock::SystemEntropy;
use saltern_wire::api::{ClusterStatus, JobPage, KeyView};
use saltern_wire::{Map, Value};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long each step may take: a large truth is gigabytes.
const STEP_WITHIN: Duration = Duration::from_secs(300);

/// How long the scratch cluster may take to serve.
const UP_WITHIN: Duration = Duration::from_secs(60);

/// Jobs that are compared, the newest first.
const JOBS_MAX: usize = 100;

/// Settings that a drill or the restore changes by itself.
const NOT_COMPARED: [&str; 3] = ["drill_canary", "drills_allowed", "timing"];

/// Keys with their states, settings, jobs.
struct Content {
    keys: BTreeSet<String>,
    settings: Map,
    jobs: BTreeSet<String>,
}

impl Content {
    async fn of(client: &mut Client) -> Result<Self, String> {
        let told = |error: saltern_client::ClientError| error.to_string();
        let keys = within(STEP_WITHIN, client.get::<Vec<KeyView>>("/v1/keys", ""))
            .await
            .map_err(told)?
            .value;
        let key = |key: &KeyView| format!("{} {:?} {}", key.minion, key.state, key.fingerprint);
        let mut settings =
            within(STEP_WITHIN, client.get::<Map>("/v1/config", "")).await.map_err(told)?.value;
        settings.retain(|name, _| !NOT_COMPARED.contains(&name.as_str()));
        let page = format!("limit={JOBS_MAX}");
        let page = within(STEP_WITHIN, client.get::<JobPage>("/v1/jobs", &page))
            .await
            .map_err(told)?
            .value;
        let jobs = page.jobs.iter().map(|job| format!("{} {}", job.jid, job.function)).collect();
        Ok(Self { keys: keys.iter().map(key).collect(), settings, jobs })
    }
}

/// Makes the backup and proves it. An error says why it could not be tried.
pub async fn perform(watcher: &Watcher) -> Result<Note, String> {
    let began = watcher.now();
    let dir = tempfile::Builder::new()
        .prefix("saltern-scratch-")
        .tempdir()
        .map_err(|error| error.to_string())?;
    let before = Content::of(&mut watcher.clients.any()).await?;
    let archive = dir.path().join("archive");
    let bytes = download(&mut watcher.clients.any(), &archive).await?;
    watcher.say(format!("the backup has {bytes} bytes")).await;
    let after = Content::of(&mut watcher.clients.any()).await?;

    let plan = Plan { masters: 1, dir: dir.path().join("scratch"), ..Plan::default() };
    let mut fleet = Fleet::lay_out(plan).map_err(|error| error.to_string())?;
    let words = [
        "restore".into(),
        archive.display().to_string(),
        "--practice".into(),
        "-c".into(),
        fleet.masters[0].config().display().to_string(),
    ];

    let program = fleet.binaries().master.clone();
    let restored = tokio::task::spawn_blocking(move || process::run(&program, &words, "")).await;
    restored.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    fleet.start_master(0).map_err(|error| error.to_string())?;
    let scratch = serving(&fleet).await.map_err(|error| fleet.first_dead().unwrap_or(error))?;
    let held = Content::of(&mut client_of(&fleet)).await?;
    drop(fleet);
    let (compared, mut differs) = compare(&before, &after, &held);
    if scratch.jobs_open != 0 {
        differs.push(format!("{} jobs are open that should be cancelled", scratch.jobs_open));
    }

    let at_ms = watcher.now();
    watcher
        .say(format!("restored and compared: {}; {} differ", compared.join(", "), differs.len()))
        .await;
    Ok(Note::Restored { at_ms, took_ms: at_ms.saturating_sub(began), compared, differs })
}

fn client_of(fleet: &Fleet) -> Client {
    Client::new(vec![Server::Unix(fleet.masters[0].socket())], Arc::new(SystemEntropy), None)
}

async fn serving(fleet: &Fleet) -> Result<ClusterStatus, String> {
    let mut last = "nothing".to_owned();
    let look = async {
        loop {
            match client_of(fleet)
                .get::<ClusterStatus>("/v1/cluster/status", "consistent=true")
                .await
            {
                Ok(answer) if answer.value.quorum => return answer.value,
                Ok(_) => last = "no quorum".into(),
                Err(error) => last = error.to_string(),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };

    let served = tokio::time::timeout(UP_WITHIN, look).await;
    served.map_err(|_| {
        format!("the restored cluster does not serve after {} s: {last}", UP_WITHIN.as_secs())
    })
}

/// What was there before the backup and is there behind it must be in it; what is in it must have
/// been there on one of both sides.
fn compare(before: &Content, after: &Content, held: &Content) -> (Vec<String>, Vec<String>) {
    let mut differs = Vec::new();
    for (what, before, after, held) in [
        ("key", &before.keys, &after.keys, &held.keys),
        ("job", &before.jobs, &after.jobs, &held.jobs),
    ] {
        // The oldest of a page of jobs leave it while newer ones come.
        let oldest = held.first();
        let is_comparable =
            |one: &&String| what == "key" || oldest.is_none_or(|oldest| *one >= oldest);
        differs.extend(
            before
                .intersection(after)
                .filter(is_comparable)
                .filter(|one| !held.contains(*one))
                .map(|one| format!("the {what} {one} is missing")),
        );

        if what == "key" {
            let known: BTreeSet<&String> = before.union(after).collect();
            differs.extend(
                held.iter()
                    .filter(|one| !known.contains(one))
                    .map(|one| format!("the {what} {one} was never there")),
            );
        }
    }

    for (name, value) in &held.settings {
        let known = [before.settings.get(name), after.settings.get(name)];
        if !known.contains(&Some(value)) {
            let before = known[0].cloned().unwrap_or(Value::Null);
            differs.push(format!("the setting {name} is {value} and was {before}"));
        }
    }

    let compared = vec![
        format!("{} keys", held.keys.len()),
        format!("{} settings", held.settings.len()),
        format!("{} jobs", held.jobs.len()),
    ];
    (compared, differs)
}

async fn download(client: &mut Client, file: &Path) -> Result<u64, String> {
    let refuse = |error: std::io::Error| format!("{}: {error}", file.display());
    let mut reply = within(STEP_WITHIN, client.download("/v1/snapshot"))
        .await
        .map_err(|error| error.to_string())?;
    let mut out = std::fs::File::create(file).map_err(refuse)?;
    let mut bytes = 0;
    loop {
        let chunk = tokio::time::timeout(STEP_WITHIN, reply.chunk())
            .await
            .map_err(|_| "the backup stands still".to_owned())?;
        let Some(chunk) = chunk else { return Ok(bytes) };
        let chunk = chunk.map_err(|error| format!("the backup broke off: {error:?}"))?;
        bytes += chunk.len() as u64;
        out.write_all(&chunk).map_err(refuse)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(keys: &[&str], jobs: &[&str], ttl: u64) -> Content {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let settings = Map::from_iter([("job_ttl_ms".to_owned(), ttl.into())]);
        Content { keys: set(keys), settings, jobs: set(jobs) }
    }

    #[test]
    fn what_came_or_went_during_the_backup_may_be_in_it_or_not() {
        let before = content(&["a", "b"], &["1", "2"], 5);
        let after = content(&["b", "c"], &["1", "2", "3"], 6);
        for held in
            [content(&["a", "b"], &["1", "2"], 5), content(&["b", "c"], &["1", "2", "3"], 6)]
        {
            assert_eq!(compare(&before, &after, &held).1, Vec::<String>::new());
        }

        let (_, differs) = compare(&before, &after, &content(&["a", "x"], &["1"], 7));
        assert_eq!(differs.len(), 4, "{differs:?}");
        assert!(
            differs[0].contains("the key b is missing") && differs[1].contains("x was never there"),
            "{differs:?}"
        );
        assert!(
            differs[2].contains("the job 2") && differs[3].contains("job_ttl_ms is 7 and was 5"),
            "{differs:?}"
        );
    }
}
