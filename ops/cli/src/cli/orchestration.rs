//! The commands `saltern orchestration`, and the following of `salt-run state.orchestrate`.
//!
//! An orchestration runs on the masters. These commands only start it and watch it, so it goes on
//! when they exit or lose their master.

use super::ids::{IdKind, JobRef};
use super::lookup::PageOptions;
use super::progress::{self, Ending, Followed};
use super::{CliError, Session};
use crate::output::highstate::Highstate;
use crate::output::progress::{Frame, Mark, Row};
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Format, List, Printable, document};
use saltern_api_types::Answer;
use saltern_api_types::endpoints::{
    Call, CallRunner, Endpoint, KillOrchestration, ListOrchestrations, PauseOrchestration,
    ResumeOrchestration, ShowOrchestration, ShowOrchestrationResult,
};
use saltern_api_types::orchestration::OrchestrationPage;
use saltern_api_types::query::{OrchestrationListQuery, OrchestrationQuery};
use saltern_model::automation::orchestration::{
    ORCHESTRATE, OrchestrationStatus, OrchestrationStep, OrchestrationSummary, OrchestrationView,
    StepStatus, WaitsFor,
};
use saltern_model::automation::runner_response::RunnerResponse;
use saltern_salt_cli::form::SaltFormat;
use saltern_wire::runner::RunnerCall;
use saltern_wire::time::human;
use saltern_wire::{JobId, LogicalTime, Map, Value};
use serde_json::json;

/// The subcommands of `saltern orchestration`.
#[derive(Debug, clap::Subcommand)]
pub enum OrchestrationCommand {
    /// Start an orchestration, and follow it until it ends
    ///
    /// The orchestration runs on the masters, and continues if this command is interrupted. The
    /// exit code is 0 if it has succeeded, and otherwise 1.
    #[command(after_help = "Examples:\n  saltern orchestration start orch.deploy\n  saltern \
                            orchestration start orch.deploy --pillar '{version: 2}' --async")]
    Start(StartArguments),
    /// List orchestrations, newest first
    #[command(after_help = "Example:\n  saltern orchestration list --active")]
    List {
        /// List only orchestrations that have not ended
        #[arg(long)]
        active: bool,
        #[command(flatten)]
        page: PageOptions,
    },
    /// Show the steps of an orchestration, and what it waits for
    #[command(after_help = "Example:\n  saltern orchestration show 20261123000630290107")]
    Show(Id),
    /// Show the progress of an orchestration until it ends
    ///
    /// The exit code is 0 if the orchestration has succeeded, and otherwise 1.
    #[command(after_help = "Example:\n  saltern orchestration follow 20261123000630290107")]
    Follow(Id),
    /// Print the full result of an orchestration that has ended, as salt-run does
    #[command(after_help = "Example:\n  saltern orchestration result 20261123000630290107")]
    Result(Id),
    /// Let an orchestration start no further step
    ///
    /// Minions that are running a step continue.
    #[command(after_help = "Example:\n  saltern orchestration pause 20261123000630290107")]
    Pause(Id),
    /// Continue a paused orchestration
    #[command(after_help = "Example:\n  saltern orchestration resume 20261123000630290107")]
    Resume(Id),
    /// End an orchestration, and kill the jobs of its running steps
    ///
    /// Changes that have been made are not undone, and onfail steps do not run.
    #[command(after_help = "Example:\n  saltern orchestration kill 20261123000630290107")]
    Kill(Id),
}

/// The argument that selects one orchestration.
#[derive(Debug, clap::Args)]
pub struct Id {
    /// The orchestration: its id, the last six or more digits of its id, or `last`
    #[arg(value_name = "ID")]
    id: JobRef,
}

impl Id {
    async fn resolve(&self, session: &mut Session) -> Result<JobId, CliError> {
        self.id.resolve(IdKind::Orchestration, session).await
    }
}

/// The arguments of `saltern orchestration start`.
#[derive(Debug, clap::Args)]
pub struct StartArguments {
    /// The SLS names of the orchestration files
    #[arg(value_name = "SLS", required = true, value_parser = parse_name)]
    names: Vec<String>,
    /// The environment of the files [default: base]
    #[arg(long = "env", value_name = "NAME")]
    saltenv: Option<String>,
    /// The environment of the pillar
    #[arg(long, value_name = "NAME")]
    pillarenv: Option<String>,
    /// Pillar data for the orchestration's templates, as a mapping in YAML or JSON
    #[arg(long, value_name = "MAPPING", value_parser = parse_pillar)]
    pillar: Option<Value>,
    /// The SLS names to leave out, separated by commas
    #[arg(long, value_name = "SLS")]
    exclude: Option<String>,
    /// Make a dry run, which changes nothing
    #[arg(long)]
    dry_run: bool,
    /// Print the orchestration's id instead of following it
    #[arg(long = "async")]
    is_async: bool,
}

impl OrchestrationCommand {
    /// Returns whether the command only reads and exits by itself.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::List { .. } | Self::Show(_) | Self::Result(_))
    }
}

impl StartArguments {
    /// Returns the call of the runner that starts the orchestration.
    fn into_call(self) -> RunnerCall {
        let options = [
            ("saltenv", self.saltenv.map(Value::from)),
            ("pillarenv", self.pillarenv.map(Value::from)),
            ("pillar", self.pillar),
            ("exclude", self.exclude.map(Value::from)),
            ("test", self.dry_run.then_some(Value::Bool(true))),
        ];
        let keywords: Map =
            options.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect();

        RunnerCall {
            function: ORCHESTRATE.into(),
            arguments: vec![self.names.join(",").into()],
            keywords,
            ..RunnerCall::default()
        }
    }
}

/// Refuses the `NAME=VALUE` of `salt-run`, which would otherwise be taken for an SLS name.
fn parse_name(text: &str) -> Result<String, &'static str> {
    if text.contains('=') {
        return Err("this is not an SLS name; pass options as --pillar, --env and so on");
    }
    Ok(text.to_owned())
}

fn parse_pillar(text: &str) -> Result<Value, &'static str> {
    let value = saltern_wire::value::from_word(text).ok().filter(Value::is_object);
    value.ok_or("expected a mapping, such as '{version: 2}'")
}

/// Runs a `saltern orchestration` subcommand and returns the exit code.
///
/// Fails if there is no such orchestration, a request fails, or output cannot be written.
pub async fn run(command: OrchestrationCommand, session: &mut Session) -> Result<u8, CliError> {
    match command {
        OrchestrationCommand::Start(arguments) => start(arguments, session).await,
        OrchestrationCommand::List { active, page } => list(active, page, session).await,
        OrchestrationCommand::Show(id) => show(id.resolve(session).await?, session).await,
        OrchestrationCommand::Follow(id) => follow(id.resolve(session).await?, session).await,
        OrchestrationCommand::Result(id) => print_result(id.resolve(session).await?, session).await,
        OrchestrationCommand::Pause(id) => {
            change(PauseOrchestration { jid: id.resolve(session).await? }.into(), session).await
        }
        OrchestrationCommand::Resume(id) => {
            change(ResumeOrchestration { jid: id.resolve(session).await? }.into(), session).await
        }
        OrchestrationCommand::Kill(id) => {
            change(KillOrchestration { jid: id.resolve(session).await? }.into(), session).await
        }
    }
}

/// Prints the orchestration `jid`, and returns the exit code 0.
///
/// Fails if there is no such orchestration, the request fails, or output cannot be written.
pub(super) async fn show(jid: JobId, session: &mut Session) -> Result<u8, CliError> {
    let response = session.client.send(ShowOrchestration { jid }).await?;
    let now = response.as_of;
    let view = session.unwrap_response(response)?;
    session.screen.show(&ViewPage { view, now })?;
    Ok(0)
}

/// Follows orchestration `jid` until it has ended, and returns its result in Salt's form. Shows the
/// progress on stderr unless `is_quiet` is set.
///
/// Fails if a request fails, or if stderr cannot be written.
pub async fn wait_for_result(
    jid: JobId,
    is_quiet: bool,
    session: &mut Session,
) -> Result<Ending<RunnerResponse>, CliError> {
    if let Ending::Detached(code) = show_progress(jid, is_quiet, session).await? {
        return Ok(Ending::Detached(code));
    }

    let fetched = fetch_result(jid, session).await;
    if fetched.is_err() {
        session.screen.note(&format!(
            "The orchestration has ended. To get its result, run: saltern orchestration result \
             {jid}"
        ))?;
    }
    fetched.map(Ending::Ended)
}

/// Formats the return value of `state.orchestrate` as `salt-run` does.
pub fn result_text(value: &Value) -> String {
    SaltFormat { states: Some(Highstate::default()), ..SaltFormat::default() }.value(value)
}

async fn start(arguments: StartArguments, session: &mut Session) -> Result<u8, CliError> {
    let is_async = arguments.is_async;
    let request = Some(session.client.next_request_id());
    let response =
        session.client.send_with_id(CallRunner.body(&arguments.into_call()), request).await?;
    let response: RunnerResponse = session.unwrap_response(response)?;

    session.show_notices(&response.warnings)?;
    let Some(jid) = response.jid else {
        session.screen.error(&sanitize(&response.errors.join("; ")))?;
        return Ok(1);
    };

    if is_async {
        session.screen.show(&Started(jid))?;
        return Ok(0);
    }
    follow(jid, session).await
}

async fn follow(jid: JobId, session: &mut Session) -> Result<u8, CliError> {
    let is_quiet = false;
    let view = match show_progress(jid, is_quiet, session).await? {
        Ending::Ended(view) => view,
        Ending::Detached(code) => return Ok(code),
    };

    // People have just seen the steps in the progress display.
    let has_succeeded = view.summary.status == OrchestrationStatus::Succeeded;
    if session.screen.format() != Format::Text {
        session.screen.show(&ViewPage { now: view.summary.updated, view })?;
    } else if view.summary.finished_steps > 0 {
        let hint = format!("For the full results, run: saltern orchestration result {jid}");
        session.screen.note(&hint)?;
    }
    Ok(u8::from(!has_succeeded))
}

async fn show_progress(
    jid: JobId,
    is_quiet: bool,
    session: &mut Session,
) -> Result<Ending<OrchestrationView>, CliError> {
    let hint = format!(
        "This command no longer follows the orchestration, which does not end it.\nTo follow it \
         again, run: saltern orchestration follow {jid}"
    );
    progress::follow(jid, &hint, is_quiet, session).await
}

async fn list(active: bool, page: PageOptions, session: &mut Session) -> Result<u8, CliError> {
    let query = OrchestrationListQuery { limit: Some(page.limit()), before: page.before, active };
    let response = session.client.send(ListOrchestrations.query(&query)).await?;
    let page: OrchestrationPage = session.unwrap_response(response)?;

    let list = List::page(&page.orchestrations, summary_table(&page.orchestrations)).within(&page);
    session.screen.show_list(&list, "No orchestrations found.")?;
    if let Some(next) = page.next {
        session.screen.note(&format!("To list older orchestrations, add --before {next}"))?;
    }
    Ok(0)
}

async fn print_result(jid: JobId, session: &mut Session) -> Result<u8, CliError> {
    let result = fetch_result(jid, session).await?;
    if result.running {
        session.screen.error(&format!(
            "orchestration {jid} has no result yet; to wait for it, run: saltern orchestration \
             follow {jid}"
        ))?;
        return Ok(1);
    }

    if !result.value.is_null() {
        session.screen.show(&ResultPage(result.value))?;
    }
    session.show_notices(&result.warnings)?;
    for line in result.errors.iter().flat_map(|error| error.lines()) {
        session.screen.error(&sanitize(line))?;
    }
    Ok(result.retcode)
}

async fn fetch_result(jid: JobId, session: &mut Session) -> Result<RunnerResponse, CliError> {
    let response = session.client.send(ShowOrchestrationResult { jid }).await?;
    session.unwrap_response(response)
}

/// Pauses, resumes or kills an orchestration with `call`, and prints its new status.
async fn change(
    call: Call<Answer<OrchestrationSummary>>,
    session: &mut Session,
) -> Result<u8, CliError> {
    let response = session.client.send(call).await?;
    let page = ChangePage(session.unwrap_response(response)?);
    session.screen.show(&page)?;
    Ok(0)
}

impl Followed for OrchestrationView {
    fn next_view(jid: JobId) -> Call<Answer<Self>> {
        ShowOrchestration { jid }.query(&OrchestrationQuery { wait: true })
    }

    fn frame(&self, now: LogicalTime) -> Frame {
        let summary = &self.summary;
        let title = format!(
            "Orchestration {}: {}, started by {}",
            summary.jid,
            summary.name_text(),
            summary.starter_text()
        );

        // If the files have errors, the reason only repeats the first one.
        let mut notes = status_notes(summary);
        let reason = summary.reason.as_ref().map(ToString::to_string);
        let reasons = if self.errors.is_empty() { reason.as_slice() } else { &self.errors };
        for reason in reasons {
            notes.extend(format!("Reason: {reason}").lines().map(str::to_owned));
        }

        let rows = self.steps.iter().zip(self.step_labels());
        Frame { title, rows: rows.map(|(step, label)| step_row(step, label, now)).collect(), notes }
    }

    fn has_ended(&self) -> bool {
        self.summary.status.has_ended()
    }
}

/// Returns the row of the progress display for `step`.
fn step_row(step: &OrchestrationStep, label: String, now: LogicalTime) -> Row {
    let mark = match (step.status, &step.waits_for) {
        (StepStatus::Running, Some(WaitsFor::Event { .. } | WaitsFor::Retry { .. })) => {
            Mark::Waiting
        }
        (StepStatus::Running, _) => Mark::Running,
        (StepStatus::Pending, _) => Mark::Pending,
        (StepStatus::Succeeded, _) => Mark::Succeeded,
        (StepStatus::Failed, _) => Mark::Failed,
        (StepStatus::Interrupted, _) => Mark::Stopped,
        (StepStatus::Skipped, _) => Mark::Skipped,
    };

    // An operator needs the id of a job to look into a failure or a long wait.
    let mut detail = step.detail_text().lines().collect::<Vec<_>>().join(" ");
    if step.status == StepStatus::Interrupted && detail.is_empty() {
        detail = step.status.as_str().to_owned();
    }
    if let (Mark::Running | Mark::Failed | Mark::Stopped, [jid]) = (mark, step.jids.as_slice())
        && !detail.contains(&jid.to_string())
    {
        detail = format!("{detail} [{jid}]").trim_start().to_owned();
    }

    Row { elapsed: step.elapsed(now), ..Row::new(mark, label, detail) }
}

/// Returns the sentences that say why an orchestration does not go on, or how it has ended.
fn status_notes(summary: &OrchestrationSummary) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(blocked) = &summary.blocked {
        notes.push(format!("Blocked: {blocked}"));
    }

    if let Some(ended) = summary.ended {
        notes.push(format!(
            "Status: {} after {}. Steps: {}.",
            summary.status.as_str(),
            human(summary.elapsed(ended)),
            summary.steps_text()
        ));
    } else if let Some(user) = &summary.paused_by {
        notes.push(format!("Paused by {user}."));
        notes.push(format!("To continue, run: saltern orchestration resume {}", summary.jid));
    } else if summary.status == OrchestrationStatus::Paused {
        notes.push("The batch of a step is paused. Find the reason with `saltern job why`.".into());
        notes.push(format!("To continue, run: saltern orchestration resume {}", summary.jid));
    }
    notes
}

/// Returns a table with one row for each orchestration.
fn summary_table(summaries: &[OrchestrationSummary]) -> Table {
    let mut table =
        Table::new(&["ID", "STARTED", "NAME", "STATUS", "STEPS", "CURRENT STEP", "STARTED BY"]);
    for summary in summaries {
        let blocked = if summary.blocked.is_some() { " (blocked)" } else { "" };
        table.row([
            summary.jid.to_string(),
            summary.started.to_the_second(),
            summary.name_text(),
            format!("{}{blocked}", summary.status.as_str()),
            summary.steps_text(),
            summary.current_steps.join(", "),
            summary.starter_text(),
        ]);
    }
    table
}

/// The id of an orchestration that has just been started, for printing.
struct Started(JobId);

impl Printable for Started {
    fn document(&self) -> Value {
        json!({"jid": self.0})
    }

    fn text(&self) -> String {
        format!("{}\n", self.0)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["JID"]);
        table.row([self.0.to_string()]);
        table
    }
}

/// One orchestration with its steps, for printing.
struct ViewPage {
    view: OrchestrationView,
    /// The cluster time of the view.
    now: LogicalTime,
}

impl Printable for ViewPage {
    fn document(&self) -> Value {
        document(&self.view)
    }

    fn text(&self) -> String {
        let summary = &self.view.summary;
        let mut frame = self.view.frame(self.now);
        if !self.view.has_ended() {
            let status = summary.status.as_str();
            frame.notes.insert(0, format!("Status: {status}. Steps: {}.", summary.steps_text()));
        }
        frame.text()
    }

    fn table(&self) -> Table {
        let mut table =
            Table::new(&["STEP", "FUNCTION", "SOURCE", "STATUS", "DURATION", "JID", "DETAILS"]);
        for (step, label) in self.view.steps.iter().zip(self.view.step_labels()) {
            table.row([
                label,
                step.function.clone(),
                step.source.clone(),
                step.status.as_str().to_owned(),
                step.elapsed(self.now).map(human).unwrap_or_default(),
                step.jids.iter().map(JobId::to_string).collect::<Vec<_>>().join(","),
                step.detail_text().replace('\n', " "),
            ]);
        }

        for note in self.view.frame(self.now).notes {
            table.note(sanitize(&note));
        }
        table
    }
}

/// An orchestration that has just been paused, resumed or killed, for printing.
struct ChangePage(OrchestrationSummary);

impl Printable for ChangePage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        let OrchestrationSummary { jid, status, .. } = &self.0;
        format!("Orchestration {jid}: {}. Steps: {}.\n", status.as_str(), self.0.steps_text())
    }

    fn table(&self) -> Table {
        summary_table(std::slice::from_ref(&self.0))
    }
}

/// The return value of `state.orchestrate`, for printing.
struct ResultPage(Value);

impl Printable for ResultPage {
    fn document(&self) -> Value {
        self.0.clone()
    }

    fn text(&self) -> String {
        result_text(&self.0)
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["STEP", "RESULT", "COMMENT"]);
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);

        // The value under the master's id has the results, or else the errors of compiling.
        let data = self.0.get("data").unwrap_or(&self.0);
        for results in data.as_object().into_iter().flat_map(Map::values) {
            for result in results.as_object().into_iter().flat_map(Map::values) {
                table.row(["__id__", "result", "comment"].map(|field| text(&result[field])));
            }
            for error in results.as_array().into_iter().flatten() {
                table.note(sanitize(&text(error)));
            }
        }
        table
    }
}
