//! What became of every job, from two sides that do not know of each other: the masters' tables,
//! and the canaries' own notes.

use crate::clients::{Clients, within};
use crate::note::Note;
use crate::probe::notes_file;
use saltern_client::{Client, ClientError};
use saltern_lab::fleet::jobs;
use saltern_wire::api::{ApiError, ApiErrorCode, JobView};
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long one question may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// How long a canary may take to hand its notes in.
const NOTES_WITHIN: Duration = Duration::from_secs(40);

/// Attempts at one question.
const ATTEMPTS: u32 = 3;

/// Reads what the masters hold of every acknowledged job, and what the canaries noted down.
pub async fn read(
    clients: &Clients,
    drill: &str,
    notes: &[Note],
    canaries: &[String],
) -> Vec<Note> {
    let jids: Vec<&String> = notes
        .iter()
        .filter_map(|note| {
            let Note::Job { jid, .. } = note else { return None };
            jid.as_ref()
        })
        .collect();

    let by_master = clients.names().into_iter().map(|master| {
        let jids = &jids;
        async move {
            let mut told = Vec::new();
            for jid in jids {
                told.extend(truth(clients, &master, jid).await);
            }
            told
        }
    });

    let mut told: Vec<Note> =
        futures::future::join_all(by_master).await.into_iter().flatten().collect();
    for minion in canaries {
        told.push(ran(clients, drill, minion).await);
    }

    told
}

/// What one master holds of a job; nothing if it does not say.
async fn truth(clients: &Clients, master: &str, jid: &str) -> Option<Note> {
    for _ in 0..ATTEMPTS {
        let mut client = clients.client(master);
        let answer = within(
            ANSWER_WITHIN,
            client.get::<JobView>(&format!("/v1/jobs/{jid}"), "consistent=true"),
        )
        .await;

        let jid = jid.to_owned();
        let master = master.to_owned();
        match answer {
            Ok(answer) => {
                let returned = answer.value.returns.keys().map(ToString::to_string).collect();
                let missing = answer
                    .value
                    .missing
                    .iter()
                    .map(|missing| (missing.minion.to_string(), missing.reason.clone()));

                return Some(Note::Truth {
                    jid,
                    master,
                    known: true,
                    returned,
                    missing: missing.collect(),
                });
            }
            Err(ClientError::Refused {
                failure: ApiError { code: ApiErrorCode::NotFound, .. },
            }) => {
                return Some(Note::Truth {
                    jid,
                    master,
                    known: false,
                    returned: Vec::new(),
                    missing: Vec::new(),
                });
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(300)).await,
        }
    }

    None
}

/// Has a canary hand in its notes, and throw them away.
async fn ran(clients: &Clients, drill: &str, minion: &str) -> Note {
    let file = notes_file(drill, minion);

    // One that ran nothing has no notes, and says so with an empty text.
    let script = format!("if [ -e '{file}' ]; then sort '{file}' | uniq -c; fi");
    let handed_in = shell(&mut clients.any(), minion, script).await;
    if handed_in.is_ok() {
        // A leftover file does no harm.
        let _ = shell(&mut clients.any(), minion, format!("rm -f '{file}'")).await;
    }

    let minion = minion.to_owned();
    match handed_in {
        Ok(text) => Note::Ran { minion, jobs: counted(&text), failed: None },
        Err(cause) => Note::Ran { minion, jobs: BTreeMap::new(), failed: Some(cause) },
    }
}

async fn shell(client: &mut Client, minion: &str, script: String) -> Result<String, String> {
    let job = jobs::job(TargetKind::List, minion, "cmd.run", &[Value::String(script)]);
    let submitted = within(ANSWER_WITHIN, jobs::submit(client, &job))
        .await
        .map_err(|error| error.to_string())?;
    let jid: JobId = submitted.jid;
    let view = within(NOTES_WITHIN, jobs::wait(client, jid, NOTES_WITHIN))
        .await
        .map_err(|error| error.to_string())?;
    match view.returns.values().next() {
        Some(returned) if returned.success => {
            Ok(returned.value.as_str().unwrap_or_default().to_owned())
        }
        Some(returned) => Err(format!("it said {}", returned.value)),
        None => Err("it returned nothing".into()),
    }
}

/// Reads what `uniq -c` prints: a number and a job's id a line.
fn counted(text: &str) -> BTreeMap<String, u64> {
    let line = |line: &str| {
        let (times, jid) = line.trim().split_once(' ')?;
        Some((jid.trim().to_owned(), times.parse::<u64>().ok()?))
    };
    text.lines().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_are_counted() {
        let text = "      1 20261123180000000001\n      2 20261123180000000002\n\nnonsense\n";
        let expect =
            [("20261123180000000001".to_owned(), 1), ("20261123180000000002".to_owned(), 2)];
        assert_eq!(counted(text), BTreeMap::from(expect));
        assert!(counted("").is_empty());
    }
}
