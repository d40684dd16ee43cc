//! `saltern doctor --bundle`: collects the information that remote support needs first into one
//! archive without secrets.
//!
//! ```text
//!   masters ─ status · settings · jobs · metrics · readiness ─┐
//!   this machine ─ doctor · which variables are set ──────────┴─▶ redact ─▶ tar, mode 0600
//! ```
//!
//! The bundle never includes job arguments, returns, grains or mine values, because they are the
//! operator's private data. All collected data passes through [`redact`]. If a part cannot be
//! fetched, the archive contains the error message in its place.

mod archive;
mod redact;

use super::{DoctorArguments, examine};
use crate::cli::{CliError, GlobalOptions};
use crate::output::table::Table;
use crate::output::{Printable, Screen, document, json as json_format, nested};
use redact::{redact_text, redact_value};
use saltern_api_types::endpoints::{
    Call, CheckReadiness, Download, DownloadMetrics, Endpoint, ListAutomations, ListJobs,
    ListMinions, ListOrchestrations, ListRollouts, ListSettings, ShowClusterStatus, Text,
};
use saltern_api_types::orchestration::OrchestrationPage;
use saltern_api_types::query::{JobListQuery, ReadinessQuery};
use saltern_api_types::reactor::{AutomationList, AutomationView, kind_word};
use saltern_api_types::{JobPage, MinionList, Presence};
use saltern_client::Client;
use saltern_model::automation::orchestration::OrchestrationSummary;
use saltern_model::rollout::RolloutSummary;
use saltern_system::clock::SystemClock;
use saltern_wire::io::{Clock, Entropy};
use saltern_wire::{LogicalTime, Map, Value};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;

/// The maximum size of the metrics or readiness text, in bytes. A master with all metrics produces
/// a few hundred KiB.
const TEXT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The timeout for downloading the metrics or readiness text.
const TEXT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(20);

/// The number of recent jobs listed in a debug bundle, without their arguments.
const JOBS_LIMIT: usize = 200;

/// Collects and redacts the diagnostics, and writes them to the tar file `file`, or else to one in
/// the working directory. `arguments` select the checks. Returns the exit code 0.
///
/// Fails if the file already exists, the cluster status cannot be fetched, or the file cannot be
/// written.
pub(super) async fn run(
    file: Option<PathBuf>,
    arguments: &DoctorArguments,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let now = SystemClock::new().wall_unix_micros();
    let stamp = LogicalTime::from_unix_micros(now).to_string().replace([':', '.'], "-");
    let file = file.unwrap_or_else(|| PathBuf::from(format!("saltern-debug-{stamp}.tar")));
    if file.exists() {
        let message = format!(
            "{} already exists; choose another file name for the debug bundle",
            file.display()
        );
        return Err(CliError::Usage(message));
    }

    // Collect the parts from this program, the masters and `doctor`.
    let mut parts = Vec::new();
    let mut client = global.client(Arc::clone(&entropy))?;
    parts.push(("about.json", about(now)));
    collect_from_masters(&mut client, screen, &mut parts).await?;
    let findings = examine(arguments, global, entropy, screen).await;
    parts.push((
        "doctor.json",
        findings.map(|findings| document(&findings)).map_err(|error| error.to_string()),
    ));

    // Redact every part. A part that failed becomes `NAME.missing`, with the error message.
    let mut files = Vec::new();
    for (name, part) in &parts {
        let (name, text) = match part {
            Ok(Value::String(text)) => ((*name).to_owned(), redact_text(text)),
            Ok(value) => ((*name).to_owned(), json_format::text(&redact_value(value))),
            Err(cause) => (format!("{name}.missing"), redact_text(&format!("{cause}\n"))),
        };
        files.push((name, text.into_bytes()));
    }

    files.push(("logs.txt".to_owned(), LOGS_NOTE.as_bytes().to_vec()));

    let bytes = archive::pack(&files, now / 1_000_000).map_err(CliError::Output)?;
    write_private_file(&file, &bytes).map_err(|error| {
        CliError::Output(std::io::Error::new(error.kind(), format!("{}: {error}", file.display())))
    })?;

    let parts = files.into_iter().map(|(name, _)| name).collect();
    screen.show(&Bundled { file, bytes: bytes.len(), parts })?;
    Ok(0)
}

/// The text of `logs.txt`, which explains how to collect the logs. The bundle omits the logs
/// themselves, because they may contain the commands that the operator ran.
const LOGS_NOTE: &str = "This bundle does not include logs, because they may contain commands \
                         that you ran.\n\
                         Collect them as follows, and review them before you share them:\n\n\
                         journalctl -u saltern-master --since -2h -o short-iso-precise > \
                         master.log\n\
                         journalctl -u saltern-minion --since -2h -o short-iso-precise > \
                         minion.log\n";

/// The content of one file in a debug bundle, or the reason why it could not be collected.
type BundlePart = Result<Value, String>;

/// Describes this program: its version, its platform, and the names (not the values) of the
/// `SALTERN_` environment variables that are set. `now` is in Unix microseconds.
fn about(now: u64) -> BundlePart {
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let mut variables: Vec<String> =
        variables.filter(|name| name.starts_with("SALTERN_")).collect();
    variables.sort();
    Ok(json!({
        "version": env!("CARGO_PKG_VERSION"),
        "time": LogicalTime::from_unix_micros(now).to_string(),
        "system": std::env::consts::OS,
        "architecture": std::env::consts::ARCH,
        "variables_set": variables,
    }))
}

/// Fetches the status, settings, minion counts, jobs, automations, metrics and readiness from the
/// masters, and appends each to `parts` with its file name.
///
/// Fails if the cluster status cannot be fetched. Any other failed request is recorded in its part.
async fn collect_from_masters(
    client: &mut Client,
    screen: &mut Screen,
    parts: &mut Vec<(&'static str, BundlePart)>,
) -> Result<(), CliError> {
    screen.progress("collecting diagnostics from the masters …")?;
    let status = client.send(ShowClusterStatus).await?;
    let response_metadata = json!({
        "log_index": status.log_index,
        "as_of": status.as_of,
        "master": status.master,
        "stale_ms": status.stale_ms
    });
    parts.push(("status.json", Ok(document(&status.value))));
    parts.push(("answer.json", Ok(response_metadata)));

    let settings = client.send(ListSettings.undecoded()).await;
    parts.push((
        "settings.json",
        settings.map(|response| response.value).map_err(|error| error.to_string()),
    ));

    let minions = client.send(ListMinions).await;
    parts.push((
        "minions.json",
        minions
            .map(|response| count_by_presence(&response.value))
            .map_err(|error| error.to_string()),
    ));

    let query = JobListQuery { limit: Some(JOBS_LIMIT), ..JobListQuery::default() };
    let jobs = client.send(ListJobs.query(&query)).await;
    parts.push((
        "jobs.json",
        jobs.map(|response| jobs_without_arguments(&response.value))
            .map_err(|error| error.to_string()),
    ));

    let automations = client.send(ListAutomations).await;
    parts.push((
        "automations.json",
        automations
            .map(|response| automations_without_messages(&response.value))
            .map_err(|error| error.to_string()),
    ));

    let orchestrations = client.send(ListOrchestrations).await;
    parts.push((
        "orchestrations.json",
        orchestrations
            .map(|response| orchestrations_without_names(&response.value))
            .map_err(|error| error.to_string()),
    ));

    let rollouts = client.send(ListRollouts).await;
    parts.push((
        "rollouts.json",
        rollouts
            .map(|response| rollouts_without_messages(&response.value))
            .map_err(|error| error.to_string()),
    ));

    let readiness = CheckReadiness.query(&ReadinessQuery { verbose: true });
    parts.push(("metrics.txt", download_text(client, DownloadMetrics.into()).await));
    parts.push(("readyz.txt", download_text(client, readiness).await));

    screen.progress("")?;
    Ok(())
}

/// Downloads the plain-text response to `call`.
async fn download_text(client: &mut Client, call: Call<Download<Text>>) -> BundlePart {
    let reply = client.download(call).await.map_err(|error| error.to_string())?;
    let bytes =
        reply.bytes(TEXT_BYTES_MAX, TEXT_TIMEOUT).await.map_err(|error| format!("{error:?}"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned().into())
}

/// Counts the minions by connection state and master. Their grains are left out.
fn count_by_presence(list: &MinionList) -> Value {
    let mut counts = Map::new();
    let mut count = |name: String| {
        let before = counts.get(&name).and_then(Value::as_u64).unwrap_or(0);
        counts.insert(name, (before + 1).into());
    };

    for minion in &list.minions {
        count(match (minion.presence, &minion.master) {
            (Presence::Connected, Some(master)) => format!("connected to {master}"),
            (Presence::Connected, None) => "connected".into(),
            (Presence::Disconnected, _) => "disconnected".into(),
            (Presence::Unknown, _) => "unknown".into(),
        });
    }

    json!({
        "minions": list.minions.len(),
        "masters_heard": list.masters_heard,
        "masters_all": list.masters_all,
        "presence": counts
    })
}

/// Lists the progress of each automation. Definitions and error messages are left out, because they
/// may contain URLs with secrets, or lines of reaction files.
fn automations_without_messages(list: &AutomationList) -> Value {
    let describe = |view: &AutomationView| {
        json!({
            "name": view.id(),
            "kind": kind_word(&view.automation.definition.kind),
            "state": view.state_text(),
            "cursor": view.automation.cursor,
            "lag_events": view.status.lag_events,
            "lag_ms": view.lag_ms(),
            "counts": view.automation.counts,
            "next_run_ms": view.status.schedule.as_ref().and_then(|schedule| schedule.next_run_ms),
            "returner": view.status.returner,
            "last_failure": view.automation.last_error.as_ref().map(|error| error.time),
        })
    };
    list.automations.iter().map(describe).collect()
}

/// Lists the progress of each orchestration. Its names and messages are left out, because they come
/// from the operator's files.
fn orchestrations_without_names(page: &OrchestrationPage) -> Value {
    let describe = |summary: &OrchestrationSummary| {
        json!({
            "jid": summary.jid,
            "parent": summary.parent,
            "status": summary.status,
            "is_blocked": summary.blocked.is_some(),
            "started": summary.started,
            "updated": summary.updated,
            "ended": summary.ended,
            "steps": summary.steps_text(),
        })
    };
    page.orchestrations.iter().map(describe).collect()
}

/// Lists the progress of each rollout. The reason for a stop is left out, because it may quote the
/// response to the check of a URL.
fn rollouts_without_messages(rollouts: &[RolloutSummary]) -> Value {
    let describe = |summary: &RolloutSummary| {
        json!({
            "id": summary.id,
            "status": summary.status,
            "started": summary.started,
            "since": summary.since,
            "wave": summary.wave,
            "wave_count": summary.wave_count,
            "minions": summary.counts_text(),
            "frozen": summary.frozen,
            "waiting_for": summary.waiting_for,
        })
    };
    rollouts.iter().map(describe).collect()
}

/// Lists each job's function, user and progress, but not its arguments.
fn jobs_without_arguments(page: &JobPage) -> Value {
    let job = |job: &saltern_api_types::JobSummary| {
        json!({
            "jid": job.jid,
            "fun": job.function,
            "user": job.user,
            "opened": job.opened,
            "state": job.state,
            "targeted": job.targeted,
            "returned": job.returned,
            "failed": job.failed,
            "batch": job.batch,
        })
    };
    page.jobs.iter().map(job).collect()
}

/// Creates `file` with mode 0600, writes `bytes` and syncs it. Fails if the file already exists.
fn write_private_file(file: &std::path::Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut out =
        std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
    out.write_all(bytes)?;
    out.sync_all()
}

/// The debug bundle that was written: its path, its size and the names of the files in it.
#[derive(Serialize, JsonSchema)]
pub(in crate::cli) struct Bundled {
    file: PathBuf,
    bytes: usize,
    parts: Vec<String>,
}

impl Printable for Bundled {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        nested::text(&self.document(), nested::ORDERED)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["FILE", "BYTES", "PARTS"]);
        table.row([
            self.file.display().to_string(),
            self.bytes.to_string(),
            self.parts.len().to_string(),
        ]);
        table
    }
}
