//! `saltern job`: lists, inspects and controls jobs.

mod list;
mod saved;

use super::ids::{IdKind, JobRef};
use super::lookup::{self, JobFilter, PageOptions};
use super::{CliError, Session, batch, orchestration, rollout};
use crate::output::changes::{Extent, group_by_reason};
use crate::output::highstate::Highstate;
use crate::output::style::{self, KEY};
use crate::output::table::{ROWS_MAX, Table};
use crate::output::{Printable, document, names, nested};
use saltern_api_types::endpoints::{
    Endpoint, GiveUpMinions, KillJob, PauseJob, ResumeJob, ShowClusterStatus,
};
use saltern_api_types::{
    ApiErrorCode, GiveUpRequest, GiveUpResult, JobOutcome, JobState, JobSummary, JobView,
    KillResult, MissingMinion, ReturnView,
};
use saltern_model::freeze::name_some;
use saltern_wire::job::Progress;
use saltern_wire::text::plural;
use saltern_wire::{JobId, Map, MinionId, Value, cast, failure};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

/// The subcommands of `saltern job`.
#[derive(Debug, clap::Subcommand)]
pub enum JobCommand {
    /// List jobs, newest first
    ///
    /// A rollout, an orchestration, a machine operation or an adoption has one row, with its jobs
    /// beneath it, and counts as one towards the limit.
    #[command(after_help = "Examples:\n  saltern job list --active\n  saltern job list --failed \
                            --minion web-2 --since 12h")]
    List {
        #[command(flatten)]
        filter: JobFilter,
        #[command(flatten)]
        page: PageOptions,
    },
    /// Show a job with all of its returns
    #[command(after_help = "Example:\n  saltern job show last")]
    Show(Selection),
    /// Show the output of a job that was started with --follow, while it runs
    ///
    /// The command begins with the output that the minions still have, and exits when the job has
    /// ended. Its exit code does not depend on the job's result.
    #[command(after_help = "Example:\n  saltern job follow 20261123000630290107")]
    Follow(Selection),
    /// Explain why a job failed on some minions, or why they have not returned
    ///
    /// The command lists each failed minion with its return code and the reason, such as the states
    /// that failed, and then each minion that has not returned. If you name a minion, the command
    /// shows each step of the job on that minion.
    #[command(after_help = "Examples:\n  saltern job why 290107\n  saltern job why \
                            20261123000630290107 web-b")]
    Why {
        #[command(flatten)]
        job: Selection,
        /// The minion whose history to show, from the job's submission to its result
        minion: Option<MinionId>,
    },
    /// Pause a job that was started with --batch
    ///
    /// The job is not sent to any more minions. Minions that already have it continue.
    #[command(after_help = "Example:\n  saltern job pause 20261123000630290107")]
    Pause(Selection),
    /// Resume a paused job
    #[command(after_help = "Example:\n  saltern job resume 20261123000630290107")]
    Resume(Selection),
    /// Cancel a job, and stop it on the minions that are running it
    #[command(after_help = "Example:\n  saltern job kill 20261123000630290107")]
    Kill(Selection),
    /// Stop waiting for minions that do not return
    ///
    /// The command stops nothing, so the job may still be running on these minions. Their slots in
    /// a batch go to the next minions, and they count as failed for --failhard, an orchestration or
    /// a rollout. A return that arrives later is still stored. To stop a run, use `job kill`.
    #[command(after_help = "Example:\n  saltern job give-up 20261123000630290107 web-3")]
    GiveUp {
        #[command(flatten)]
        job: Selection,
        /// The ids of the minions
        #[arg(required = true, value_name = "MINION")]
        minions: Vec<MinionId>,
    },
    /// Save jobs under a name, and run them again
    #[command(subcommand)]
    Saved(saved::SavedJobCommand),
}

/// The argument that names a job.
#[derive(Debug, clap::Args)]
pub struct Selection {
    /// The job: its id, the last six or more digits of its id, or `last`
    #[arg(value_name = "ID")]
    id: JobRef,
}

impl JobCommand {
    /// Returns whether the command only reads and exits by itself.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::List { .. }
                | Self::Show(_)
                | Self::Why { .. }
                | Self::Saved(saved::SavedJobCommand::List)
        )
    }
}

impl Selection {
    async fn resolve(&self, session: &mut Session) -> Result<JobId, CliError> {
        self.id.resolve(IdKind::Job, session).await
    }
}

/// Runs a `saltern job` subcommand and returns the exit code.
///
/// Fails if a request fails, for example because the job does not exist, or if the output cannot be
/// written.
pub async fn run(command: JobCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        JobCommand::List { filter, page } => list::run(&filter, page, session).await,
        JobCommand::Show(job) => show(job.resolve(session).await?, session).await,
        JobCommand::Follow(job) => super::live::run(job.resolve(session).await?, session).await,
        JobCommand::Why { job, minion } => {
            explain(job.resolve(session).await?, minion, session).await
        }
        JobCommand::Kill(job) => {
            let jid = job.resolve(session).await?;
            let answer = session.client.send(KillJob { jid }).await?;
            let killed: KillResult = session.unwrap_response(answer)?;
            session.screen.show(&KillResultPage(killed))?;
            Ok(0)
        }
        JobCommand::GiveUp { job, minions } => {
            give_up(job.resolve(session).await?, minions, session).await
        }
        JobCommand::Pause(job) => {
            let jid = job.resolve(session).await?;
            batch::pause_or_resume(jid, PauseJob { jid }.into(), session).await
        }
        JobCommand::Resume(job) => {
            let jid = job.resolve(session).await?;
            batch::pause_or_resume(jid, ResumeJob { jid }.into(), session).await
        }
        JobCommand::Saved(command) => saved::run(command, session).await,
    }
}

/// Prints the job `jid`. The list of jobs also has the ids of rollouts and orchestrations, so such
/// an id shows that operation.
async fn show(jid: JobId, session: &mut Session) -> Result<u8, CliError> {
    let is_not_found = |error: &CliError| error.api_error_code() == Some(ApiErrorCode::NotFound);
    let no_job = match lookup::fetch_job(jid, session).await {
        Ok(view) => {
            session.screen.show(&JobDetailsPage(view))?;
            return Ok(0);
        }
        Err(error) if is_not_found(&error) => error,
        Err(error) => return Err(error),
    };

    match rollout::show(jid, session).await {
        Err(error) if is_not_found(&error) => {}
        shown => return shown,
    }
    let shown = orchestration::show(jid, session).await;
    shown.map_err(|error| if is_not_found(&error) { no_job } else { error })
}

/// Asks the operator, and ends the wait of job `jid` for `minions`.
async fn give_up(
    jid: JobId,
    minions: Vec<MinionId>,
    session: &mut Session,
) -> Result<u8, CliError> {
    session.confirm(&format!(
        "Job {jid} may still be running on {}. The next minions and steps will start nevertheless.",
        name_some(&minions)
    ))?;

    let request = GiveUpRequest { minions };
    let answer = session.client.send(GiveUpMinions { jid }.body(&request)).await?;
    let result: GiveUpResult = session.unwrap_response(answer)?;
    session.screen.show(&GiveUpPage(result))?;
    Ok(0)
}

/// Prints why job `jid` failed on each failed minion, and why each missing minion has not returned.
/// If `minion` is given, prints that minion's history of the job instead.
async fn explain(
    jid: JobId,
    minion: Option<MinionId>,
    session: &mut Session,
) -> Result<u8, CliError> {
    if let Some(minion) = minion {
        return super::history::run(jid, &minion, session).await;
    }

    let view = lookup::fetch_job(jid, session).await?;
    if let Some(cause) = &view.summary.cause {
        session.screen.note(&style::sanitize(&format!("The job was opened by {cause}.")))?;
    }

    let failed = view.returns.into_iter().filter(|(_, view)| !view.is_complete_success());
    let mut problems: Vec<_> =
        failed.map(|(minion, view)| Problem::failed(minion, &view)).collect();
    let missing = view.missing.into_iter().chain(view.unmatched);
    problems.extend(missing.map(|status| Problem { status, retcode: None }));

    let has_missing = problems.iter().any(|problem| problem.retcode.is_none());
    if problems.is_empty() {
        session.screen.note("Every targeted minion has returned successfully.")?;
    } else if has_missing
        && let Some(coverage) = view.coverage.filter(|coverage| !coverage.is_complete())
    {
        session.screen.note(&format!(
            "Connection status is based on {coverage} only, so it may be incomplete; run `saltern \
             cluster status` to see which masters are unreachable."
        ))?;
    }

    let is_awaited =
        |problem: &Problem| matches!(problem.status.state, Progress::Waiting | Progress::Accepted);
    if problems.iter().any(is_awaited) {
        warn_of_full_disks(session).await?;
    }

    session.screen.show(&ProblemsPage(problems))?;
    Ok(0)
}

/// Names each master whose disk is at its reserve, because it may keep returns from being stored.
/// Prints nothing if the cluster's status is not available.
async fn warn_of_full_disks(session: &mut Session) -> Result<(), CliError> {
    let status = session.client.send(ShowClusterStatus).await;
    let warnings = status.map(|status| status.value.warnings).unwrap_or_default();
    for disk in warnings.iter().filter(|warning| warning.check == "disk") {
        session.screen.warn(&format!("{}: {}; {}", disk.subject, disk.text, disk.remedy))?;
    }
    Ok(())
}

/// Returns the job's arguments as Salt lists them: the positional ones, followed by one object with
/// the keyword arguments if there are any.
fn arguments(job: &JobSummary) -> Vec<Value> {
    let mut arguments = job.arguments.clone();
    if !job.keywords.is_empty() {
        arguments.push(Value::Object(job.keywords.clone()));
    }
    arguments
}

/// Returns the summary of `job` as a map with Salt's field names, such as `Function` and
/// `StartTime`.
fn summary_fields(job: &JobSummary) -> Map {
    let entries = json!({
        "Arguments": arguments(job),
        "Failed": job.failed,
        "Function": job.function,
        "Returned": format!("{} of {}", job.returned, job.targeted),
        "StartTime": job.opened.to_salt_start_time(),
        "State": state_word(job),
        "Target": job.target.to_salt_value(),
        "Target-type": job.target.kind.as_str(),
        "User": job.user,
    });

    let mut fields = if let Value::Object(map) = entries { map } else { Map::new() };
    if let Some(batch_view) = &job.batch {
        fields.insert("Batch".into(), batch::progress_line(batch_view).into());
    }
    if let Some(cause) = &job.cause {
        fields.insert("Cause".into(), cause.to_string().into());
    }
    if let Some(run) = &job.scheduled {
        let due = saltern_wire::LogicalTime::from_unix_micros(run.due_ms.saturating_mul(1000));
        fields.insert("Schedule".into(), run.name.clone().into());
        fields.insert("DueTime".into(), due.to_salt_start_time().into());
    }
    if !job.returners.is_empty() {
        fields.insert("Returners".into(), json!(job.returners));
    }

    fields
}

/// Returns the word for the state of `job`. A job that has ended is `done` only if it succeeded.
pub(super) fn state_word(job: &JobSummary) -> &'static str {
    match (job.state, job.outcome) {
        (JobState::Open, _) => "open",
        (JobState::Done, JobOutcome::Running | JobOutcome::Succeeded) => "done",
        (JobState::Done, JobOutcome::Failed | JobOutcome::Incomplete) => job.outcome.as_str(),
    }
}

pub(super) fn progress_word(progress: Progress) -> &'static str {
    match progress {
        Progress::Waiting => "waiting",
        Progress::Accepted => "accepted",
        Progress::Returned => "returned",
        Progress::Failed => "failed",
        Progress::Interrupted => "interrupted",
        Progress::Expired => "expired",
        Progress::Unreachable => "unreachable",
        Progress::Cancelled => "cancelled",
        Progress::Held => "held",
        Progress::Superseded => "superseded",
        Progress::Skipped => "skipped",
        Progress::LeftOut => "left out",
        Progress::Killed => "killed",
        Progress::GivenUp => "given up",
    }
}

/// One job with all of its returns, for printing.
struct JobDetailsPage(JobView);

impl Printable for JobDetailsPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    /// Formats one job in Salt's nested style: its summary, its returns, and the minions that have
    /// not returned. State runs follow at the end, in the highstate format.
    fn text(&self) -> String {
        let mut entries = summary_fields(&self.0.summary);
        entries.insert("Master".into(), self.0.master.as_str().into());
        entries.insert("Minions".into(), document(&self.0.minions));

        // Collect the returns, and the reasons why the other minions have not returned.
        let highstate = Highstate::default().with_sources();
        let mut results = Map::new();
        let mut state_runs = String::new();
        for (minion, view) in &self.0.returns {
            let mut result = json!({
                "retcode": view.retcode,
                "success": view.success,
                "state": progress_word(view.state),
                "master": view.master,
                "duration_ms": view.duration_ms,
            });
            match highstate.format_return(minion.as_str(), &view.value, !view.success) {
                Some(text) => state_runs += &text,
                None => result["return"] = view.value.clone(),
            }
            results.insert(minion.to_string(), result);
        }

        let missing: Map = self
            .0
            .missing
            .iter()
            .chain(&self.0.unmatched)
            .map(|missing| (missing.minion.to_string(), Value::from(missing.reason.as_str())))
            .collect();

        // Leave out empty sections. `Missing-by` shows how many masters contributed to the reasons.
        if !results.is_empty() {
            entries.insert("Result".into(), results.into());
        }

        if !missing.is_empty() {
            entries.insert("Missing".into(), missing.into());
            if let Some(coverage) = self.0.coverage {
                entries.insert("Missing-by".into(), coverage.to_string().into());
            }
        }

        nested::entry(&self.0.summary.jid.to_string(), &entries.into(), nested::SALT) + &state_runs
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "STATE", "RETCODE", "MASTER", "MS", "RETURN"]);
        for (minion, view) in &self.0.returns {
            table.row([
                minion.to_string(),
                progress_word(view.state).into(),
                view.retcode.to_string(),
                view.master.clone(),
                view.duration_ms.to_string(),
                view.value.as_str().map_or_else(|| view.value.to_string(), str::to_owned),
            ]);
        }

        for missing in self.0.missing.iter().chain(&self.0.unmatched) {
            table.row([
                missing.minion.to_string(),
                progress_word(missing.state).into(),
                String::new(),
                String::new(),
                String::new(),
                missing.reason.clone(),
            ]);
        }

        table
    }
}

/// A minion on which a job failed, or that has not returned.
#[derive(Serialize, JsonSchema)]
pub(super) struct Problem {
    #[serde(flatten)]
    status: MissingMinion,
    /// The return code of the failed function. Absent if the minion has not returned.
    #[serde(skip_serializing_if = "Option::is_none")]
    retcode: Option<i32>,
}

impl Problem {
    /// Describes the failed return `view`. The reason has one line for each cause.
    fn failed(minion: MinionId, view: &ReturnView) -> Self {
        let reason = failure::reasons(&view.value).join("\n");
        Self { status: MissingMinion::new(minion, view.state, reason), retcode: Some(view.retcode) }
    }
}

/// Returns the reason of `status` after its state, unless the reason already begins with that.
fn state_and_reason(status: &MissingMinion) -> String {
    let state = progress_word(status.state);
    if status.reason.starts_with(state) {
        return status.reason.clone();
    }
    format!("{state}: {}", status.reason)
}

/// The output of `job why`: the failed and the missing minions, with the reasons.
struct ProblemsPage(Vec<Problem>);

impl Printable for ProblemsPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn text(&self) -> String {
        let entry = |Problem { status, retcode }: &Problem| {
            let state = progress_word(status.state);
            let text = match retcode {
                Some(retcode) => format!("{state} with return code {retcode}\n{}", status.reason),
                None => state_and_reason(status),
            };
            nested::entry(status.minion.as_str(), &text.into(), nested::SALT)
        };
        self.0.iter().map(entry).collect()
    }

    /// Names all minions with the same problem together, if there are many.
    fn short_text(&self) -> Option<String> {
        if self.0.len() <= ROWS_MAX / 2 {
            return None;
        }

        let describe = |Problem { status, .. }: &Problem| state_and_reason(status);
        let texts: Vec<String> = self.0.iter().map(describe).collect();
        let minions = self.0.iter().map(|problem| &problem.status.minion);
        let groups = group_by_reason(texts.iter().map(String::as_str).zip(minions), Extent::Short);
        let entry = |(text, minions): (String, Vec<MinionId>)| {
            nested::entry(&names::fold(&minions), &text.into(), nested::SALT)
        };
        Some(groups.into_iter().map(entry).collect())
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "STATE", "RETURN CODE", "REASON"]);
        for Problem { status, retcode } in &self.0 {
            table.row([
                status.minion.to_string(),
                progress_word(status.state).into(),
                retcode.map(|retcode| retcode.to_string()).unwrap_or_default(),
                status.reason.replace('\n', "; "),
            ]);
        }
        table
    }
}

/// The result of killing a job, for printing.
struct KillResultPage(KillResult);

impl Printable for KillResultPage {
    fn document(&self) -> Value {
        json!({
            "killed": self.0.killed,
            "not_started": self.0.not_started,
            "jid": self.0.jid,
            "targeted": self.0.targeted,
            "offline": self.0.offline,
        })
    }

    fn text(&self) -> String {
        let KillResult { killed, not_started: not_started_count, jid, targeted, offline } = &self.0;
        let minions = |count: usize| plural(count, "minion");
        let shown = style::paint(KEY, &killed.to_string());
        let mut text = String::new();
        if *not_started_count > 0 {
            let not_started_count = minions(cast::saturating::<usize>(*not_started_count));
            text.push_str(&format!(
                "Job {shown} will not be sent to {not_started_count} that had not accepted it \
                 yet.\n"
            ));
        }

        match jid {
            Some(jid) => text.push_str(&format!(
                "Requested {} to stop job {shown}. To check the result, run: saltern job show \
                 {jid}\n",
                minions(targeted.len())
            )),
            None => text.push_str("No minion is running the job.\n"),
        }

        if !offline.is_empty() {
            let names: Vec<&str> = offline.iter().map(MinionId::as_str).collect();
            text.push_str(&format!(
                "The job stays open for {}. To stop waiting, run: saltern job give-up {killed} \
                 {}\n",
                plural(offline.len(), "offline minion"),
                names.join(" ")
            ));
        }

        text
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["KILLED", "SPARED", "JID", "TARGETED"]);
        let KillResult { killed, not_started: not_started_count, jid, targeted, .. } = &self.0;
        let jid = jid.map(|jid| jid.to_string()).unwrap_or_default();
        table.row([
            killed.to_string(),
            not_started_count.to_string(),
            jid,
            targeted.len().to_string(),
        ]);
        table
    }
}

/// The result of giving up on minions, for printing.
struct GiveUpPage(GiveUpResult);

impl Printable for GiveUpPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        let GiveUpResult { jid, minions, is_open } = &self.0;
        let state = if *is_open { "still waits for other minions" } else { "has ended" };
        format!(
            "Gave up on {}, where the job may still be running. Job {} {state}.\n",
            name_some(minions),
            style::paint(KEY, &jid.to_string())
        )
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["JID", "GIVEN UP"]);
        for minion in &self.0.minions {
            table.row([self.0.jid.to_string(), minion.to_string()]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Format, text};
    use saltern_api_types::Coverage;
    use saltern_wire::target::{Target, TargetKind};

    pub(super) fn summary() -> JobSummary {
        JobSummary {
            jid: "20261123000528429535".parse().expect("a jid"),
            function: "saltutil.find_job".into(),
            arguments: vec!["20261123000523274339".into()],
            keywords: Map::new(),
            target: Target::new(TargetKind::List, "web-a,web-b"),
            user: "root".into(),
            opened: saltern_wire::LogicalTime::from_unix_micros(1_795_392_328_429_535),
            state: JobState::Open,
            outcome: JobOutcome::Failed,
            targeted: 2,
            returned: 1,
            failed: 1,
            batch: None,
            cause: None,
            scheduled: None,
            returners: Vec::new(),
            trace: None,
        }
    }

    #[test]
    fn a_reason_names_the_state_once() {
        for (state, reason, expected) in [
            (Progress::Expired, "expired", "expired"),
            (Progress::Skipped, "skipped: failhard", "skipped: failhard"),
            (Progress::Waiting, "not delivered yet", "waiting: not delivered yet"),
        ] {
            let status = MissingMinion::new(MinionId::new("web-a").expect("an id"), state, reason);

            assert_eq!(state_and_reason(&status), expected);
        }
    }

    #[test]
    fn a_job_shows_who_is_missing_and_why() {
        let minion = |name: &str| MinionId::new(name).expect("an id");
        let missing = MissingMinion::new(minion("web-b"), Progress::Waiting, "disconnected");

        let view = ReturnView {
            value: json!(true),
            retcode: 0,
            success: true,
            state: Progress::Returned,
            master: "m2".into(),
            duration_ms: 4,
            output_dropped: false,
        };

        let job = JobView {
            summary: summary(),
            master: "m1".into(),
            minions: vec![minion("web-a"), minion("web-b")],
            returns: [(minion("web-a"), view)].into(),
            missing: vec![missing.clone()],
            coverage: Some(Coverage { masters_heard: 2, masters_all: 3 }),
            unmatched: Vec::new(),
            next: None,
        };

        let shown = style::strip_colors(&text(&JobDetailsPage(job), Format::Text));
        for part in [
            "    Missing:\n        ----------\n        web-b:\n            disconnected\n    \
             Missing-by:\n        2/3 masters\n",
            "            return:\n                True\n",
        ] {
            assert!(shown.contains(part), "{shown}");
        }

        assert_eq!(
            style::strip_colors(&text(
                &ProblemsPage(vec![Problem { status: missing, retcode: None }]),
                Format::Text
            )),
            "web-b:\n    waiting: disconnected\n"
        );
    }
}
