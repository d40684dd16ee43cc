//! Collects the final state of every test job (canary job) at the end of a drill.
//!
//! The data comes from two independent sources: the masters' job records, and the files in which
//! the canary minions logged each job that they ran.

use crate::clients::{MasterClients, with_request_timeout};
use crate::note::Note;
use crate::probe::execution_log_path;
use saltern_api_types::endpoints::{Endpoint, ShowJob};
use saltern_api_types::{ApiError, ApiErrorCode, JobState, MissingMinion, ReturnView};
use saltern_client::{Client, ClientError};
use saltern_fleet::jobs;
use saltern_wire::io::Clock;
use saltern_wire::job::Progress;
use saltern_wire::target::TargetKind;
use saltern_wire::{JobId, MinionId, Value};
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout for one request to a master.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// The maximum time to wait for a minion to return its log of the test jobs that it ran during a
/// drill.
const EXECUTION_LOG_TIMEOUT: Duration = Duration::from_secs(40);

/// The number of attempts to read one job's record from one master.
const ATTEMPTS: u32 = 3;

/// The pause between two checks of the test jobs that are still open.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long the drill waits for the next open test job to end. A marker job's run time is added.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Collects the final results of a drill's test jobs. Returns each master's record of every
/// acknowledged job in `notes`, followed by the log of executed jobs from each of `canaries`, the
/// minions that received them. `drill` is the drill's id, and `run_time` is how long each of its
/// marker jobs runs.
pub async fn collect_job_results(
    clients: &MasterClients,
    clock: &dyn Clock,
    drill: &str,
    notes: &[Note],
    canaries: &[String],
    run_time: Duration,
) -> Vec<Note> {
    let jids: Vec<&String> = notes
        .iter()
        .filter_map(|note| {
            let Note::Job { jid, .. } = note else { return None };
            jid.as_ref()
        })
        .collect();

    await_open_jobs(clients, clock, &jids, run_time + IDLE_TIMEOUT).await;

    // Query the masters concurrently, each for one job after another.
    let by_master = clients.names().into_iter().map(|master| {
        let jids = &jids;
        async move {
            let mut records = Vec::new();
            for jid in jids {
                records.extend(read_job_record(clients, &master, jid).await);
            }
            records
        }
    });

    let mut records: Vec<Note> =
        futures::future::join_all(by_master).await.into_iter().flatten().collect();
    for minion in canaries {
        records.push(collect_execution_log(clients, drill, minion).await);
    }

    records
}

/// Waits for those of the jobs `jids` that are still open, until none has ended for
/// `idle_timeout`. A slow canary may have a backlog, whose returns would otherwise count as lost.
async fn await_open_jobs(
    clients: &MasterClients,
    clock: &dyn Clock,
    jids: &[&String],
    idle_timeout: Duration,
) {
    let mut client = clients.any();
    let mut awaited: Vec<JobId> = jids.iter().filter_map(|jid| jid.parse().ok()).collect();

    let mut deadline = clock.monotonic() + idle_timeout;
    while clock.monotonic() < deadline {
        let mut open = Vec::new();
        for &jid in &awaited {
            let view = with_request_timeout(REQUEST_TIMEOUT, jobs::look_up(&mut client, jid)).await;
            if !view.is_ok_and(|view| view.summary.state == JobState::Done) {
                open.push(jid);
            }
        }
        if open.is_empty() {
            return;
        }

        if open.len() < awaited.len() {
            deadline = clock.monotonic() + idle_timeout;
        }
        awaited = open;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads the record of the job `jid` from `master` with a consistent read. An unknown job gives a
/// note with `known: false`. Returns `None` if all attempts fail.
async fn read_job_record(clients: &MasterClients, master: &str, jid: &str) -> Option<Note> {
    let call = ShowJob { jid: jid.parse().ok()? }.consistent();
    for _ in 0..ATTEMPTS {
        let mut client = clients.client(master);
        let response = with_request_timeout(REQUEST_TIMEOUT, client.send(call.clone())).await;

        let jid = jid.to_owned();
        let master = master.to_owned();
        match response {
            Ok(response) => {
                let job = response.value;
                return Some(record_of_known_job(jid, master, job.returns, job.missing));
            }
            Err(ClientError::Refused {
                failure: ApiError { code: ApiErrorCode::NotFound, .. },
            }) => {
                return Some(Note::JobRecord {
                    jid,
                    master,
                    known: false,
                    returned: Vec::new(),
                    failed: Vec::new(),
                    missing: Vec::new(),
                    interrupted: Vec::new(),
                });
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(300)).await,
        }
    }

    None
}

/// Converts what `master` knows about the job `jid` into a [`Note::JobRecord`]. `returns` has the
/// stored outcomes, and `missing` the targeted minions that have none.
///
/// A minion whose job was interrupted counts as missing. That outcome only stands in for a result,
/// and does not say whether the job ran.
fn record_of_known_job(
    jid: String,
    master: String,
    returns: BTreeMap<MinionId, ReturnView>,
    missing: Vec<MissingMinion>,
) -> Note {
    let mut returned = Vec::new();
    let mut failed = Vec::new();
    let mut interrupted = Vec::new();
    let mut missing: Vec<_> =
        missing.into_iter().map(|missing| (missing.minion.to_string(), missing.reason)).collect();

    for (minion, view) in returns {
        let output = || view.value.as_str().map_or_else(|| view.value.to_string(), str::to_owned);
        if view.state == Progress::Interrupted {
            missing.push((minion.to_string(), output()));
            interrupted.push(minion.to_string());
            continue;
        }

        returned.push(minion.to_string());
        if !view.success {
            failed.push((minion.to_string(), output()));
        }
    }

    Note::JobRecord { jid, master, known: true, returned, failed, missing, interrupted }
}

/// Reads and then deletes the file in which `minion` logged the test jobs that it ran during the
/// drill with the id `drill`. Returns a [`Note::Ran`] with the number of executions per job, or
/// with the error.
async fn collect_execution_log(clients: &MasterClients, drill: &str, minion: &str) -> Note {
    let file = execution_log_path(drill, minion);

    // A minion that ran no job has no file, and returns empty output.
    let script = format!("if [ -e '{file}' ]; then sort '{file}' | uniq -c; fi");
    let log = run_on_minion(&mut clients.any(), minion, script).await;
    if log.is_ok() {
        // Ignore errors, since a leftover file does no harm.
        let _ = run_on_minion(&mut clients.any(), minion, format!("rm -f '{file}'")).await;
    }

    let minion = minion.to_owned();
    match log.and_then(|text| parse_counts(&text)) {
        Ok(jobs) => Note::Ran { minion, jobs, failed: None },
        Err(error) => Note::Ran { minion, jobs: BTreeMap::new(), failed: Some(error) },
    }
}

/// Runs `script` on `minion` with `cmd.run` and returns its output. Fails with a message if the job
/// fails or does not return in time.
async fn run_on_minion(
    client: &mut Client,
    minion: &str,
    script: String,
) -> Result<String, String> {
    let job = jobs::job(TargetKind::List, minion, "cmd.run", &[Value::String(script)]);
    let submitted = with_request_timeout(REQUEST_TIMEOUT, jobs::submit(client, &job))
        .await
        .map_err(|error| error.to_string())?;
    let jid: JobId = submitted.jid;
    let view =
        with_request_timeout(EXECUTION_LOG_TIMEOUT, jobs::wait(client, jid, EXECUTION_LOG_TIMEOUT))
            .await
            .map_err(|error| error.to_string())?;
    match view.returns.values().next() {
        Some(returned) if returned.is_complete_success() => {
            Ok(returned.value.as_str().unwrap_or_default().to_owned())
        }
        Some(returned) => Err(format!(
            "cannot read the minion's record of the drill's test jobs: the command failed with {}",
            returned.value
        )),
        None => {
            Err("cannot read the minion's record of the drill's test jobs: the minion did not \
                 return a result"
                .into())
        }
    }
}

/// Parses the output of `uniq -c`, a count and a jid per line, into a map from jid to count.
///
/// Fails at a malformed line, because the job behind it would otherwise count as lost.
fn parse_counts(text: &str) -> Result<BTreeMap<String, u64>, String> {
    let parse = |line: &str| {
        let (times, jid) = line.split_once(' ')?;
        Some((jid.trim().to_owned(), times.parse::<u64>().ok()?))
    };
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(|line| parse(line).ok_or_else(|| format!("unexpected output {line:?}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_job_has_no_return_but_a_failed_one_has() {
        let returns = [
            ("web-1", Progress::Returned, ""),
            ("web-2", Progress::Failed, "disk full"),
            ("web-3", Progress::Interrupted, "in doubt"),
        ];
        let returns = returns.map(|(minion, state, output)| {
            let success = state == Progress::Returned;
            let view = ReturnView {
                value: output.into(),
                retcode: i32::from(!success),
                success,
                state,
                master: "m1".into(),
                duration_ms: 0,
                output_dropped: false,
            };
            (minion.parse().expect("a minion id"), view)
        });

        let record = record_of_known_job("j1".into(), "m1".into(), returns.into(), Vec::new());

        let expected = Note::JobRecord {
            jid: "j1".into(),
            master: "m1".into(),
            known: true,
            returned: vec!["web-1".into(), "web-2".into()],
            failed: vec![("web-2".into(), "disk full".into())],
            missing: vec![("web-3".into(), "in doubt".into())],
            interrupted: vec!["web-3".into()],
        };
        assert_eq!(record, expected);
    }

    #[test]
    fn uniq_output_is_parsed_into_counts() {
        let text = "      1 20261123180000000001\n      2 20261123180000000002\n\n";
        let expect =
            [("20261123180000000001".to_owned(), 1), ("20261123180000000002".to_owned(), 2)];
        assert_eq!(parse_counts(text), Ok(BTreeMap::from(expect)));
        assert_eq!(parse_counts(""), Ok(BTreeMap::new()));
        assert!(parse_counts(&format!("{text}ERROR: no output")).is_err());
    }
}
