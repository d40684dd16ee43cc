//! `saltern minion inventory|runs|grain-changes`: shows the health and the history of hosts.

use crate::cli::lookup::one_of;
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session};
use crate::output::table::Table;
use crate::output::{Format, Printable, document};
use saltern_api_types::endpoints::{
    DownloadInventoryCsv, Endpoint, ListGrainChanges, ListHosts, ListStateRuns,
};
use saltern_api_types::host::{Condition, HostCounts, HostOrder, HostPage, HostView};
use saltern_api_types::query::HostQuery;
use saltern_model::host::{GrainChange, StateRun};
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, MinionId, Value};

/// The maximum number of hosts that a master returns in one page.
const PAGE_MAX: u32 = 1000;

/// The orders that `--sort` accepts.
const ORDERS: [HostOrder; 4] =
    [HostOrder::Id, HostOrder::Condition, HostOrder::Os, HostOrder::LastRun];

/// The arguments of `saltern minion inventory`.
#[derive(Debug, clap::Args)]
pub struct InventoryArgs {
    /// The hosts to list
    #[arg(value_name = "TARGET", default_value = "*")]
    target: String,
    /// List only hosts with this condition
    #[arg(
        long,
        value_name = "CONDITION",
        value_parser = one_of(&Condition::ALL, Condition::as_str)
    )]
    condition: Option<Condition>,
    /// List only hosts that have each of these words in their id, operating system, address or
    /// labels
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// The order of the hosts [default: id]
    #[arg(long, value_name = "ORDER", value_parser = one_of(&ORDERS, HostOrder::as_str))]
    sort: Option<HostOrder>,
    /// Also show these grains, separated by commas. A colon selects a nested value
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    grains: Vec<String>,
    /// Print comma-separated values for a spreadsheet
    #[arg(long)]
    csv: bool,
    #[command(flatten)]
    target_options: TargetOptions,
}

/// The output of `minion inventory`.
struct InventoryOutput {
    hosts: Vec<HostView>,
    counts: HostCounts,
}

/// The output of `minion runs`.
struct RunsOutput(Vec<StateRun>);

/// The output of `minion grain-changes`.
struct GrainChangesOutput(Vec<GrainChange>);

/// Prints the hosts that `args` select.
///
/// Fails if the arguments are invalid, a request fails, or the output cannot be written.
pub(super) async fn inventory(args: InventoryArgs, session: &mut Session) -> Result<(), CliError> {
    let target = args.target_options.target(args.target)?;
    let filters = HostQuery {
        condition: args.condition,
        search: args.search,
        sort: args.sort,
        grains: Some(args.grains.join(",")),
        ..HostQuery::of(target)
    };

    if args.csv {
        if session.screen.format() != Format::Nested {
            let message = "--csv is an output format of its own; remove either it or --output";
            return Err(CliError::Usage(message.into()));
        }
        let call = DownloadInventoryCsv.query(&filters);
        return crate::cli::lookup::print_download(call, session).await;
    }

    let (hosts, counts) = fetch_hosts(&filters, session).await?;
    let output = InventoryOutput { hosts, counts };
    Ok(session.screen.show_list(&output, "No hosts match.")?)
}

/// Returns all hosts that `filters` selects, and their counts.
///
/// Fails if a request fails.
pub(super) async fn fetch_hosts(
    filters: &HostQuery,
    session: &mut Session,
) -> Result<(Vec<HostView>, HostCounts), CliError> {
    let mut hosts = Vec::new();
    let mut counts = HostCounts::default();
    let mut next = Some(0);
    while let Some(offset) = next {
        let query = HostQuery { limit: Some(PAGE_MAX), offset: Some(offset), ..filters.clone() };
        let response = session.client.send(ListHosts.query(&query)).await?;
        let page: HostPage = session.unwrap_response(response)?;
        hosts.extend(page.hosts);
        counts = page.counts;
        next = page.next;
    }
    Ok((hosts, counts))
}

/// Prints the recent state runs of the minion `id`.
///
/// Fails if the request fails or the output cannot be written.
pub(super) async fn runs(id: &MinionId, session: &mut Session) -> Result<(), CliError> {
    let response = session.client.send(ListStateRuns { id: id.clone() }).await?;
    let output = RunsOutput(session.unwrap_response(response)?);
    Ok(session.screen.show_list(&output, "The minion has run no states in the last 35 days.")?)
}

/// Prints the recent changes to the grains of the minion `id`.
///
/// Fails if the request fails or the output cannot be written.
pub(super) async fn grain_changes(id: &MinionId, session: &mut Session) -> Result<(), CliError> {
    let response = session.client.send(ListGrainChanges { id: id.clone() }).await?;
    let output = GrainChangesOutput(session.unwrap_response(response)?);
    Ok(session.screen.show_list(&output, "No grain of the minion has changed.")?)
}

/// Formats `time` without the fractions of a second.
fn to_the_second(time: LogicalTime) -> String {
    format!("{:.19}Z", time.to_string())
}

/// Formats a grain's value. A string has no quotes, and an absent value is empty.
fn grain_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => value.to_string(),
    }
}

/// Describes the chosen grains of `host`, and the reasons for its conditions.
fn details(host: &HostView) -> String {
    let grains = host.grains.iter().map(|(name, value)| format!("{name}={}", grain_text(value)));
    let reasons = [
        host.failed_run.as_ref().map(|run| format!("job {} failed", run.jid)),
        host.low_disk.clone(),
        host.drift.map(|drift| format!("{} drifted", plural(drift.states, "state"))),
    ];
    grains.chain(reasons.into_iter().flatten()).collect::<Vec<_>>().join("; ")
}

impl Printable for InventoryOutput {
    fn document(&self) -> Value {
        document(&self.hosts)
    }

    fn lines(&self) -> Vec<Value> {
        self.hosts.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&[
            "MINION",
            "CONDITION",
            "OS",
            "ADDRESS",
            "LABELS",
            "LAST STATE RUN",
            "RESULT",
            "DETAILS",
        ]);
        for host in &self.hosts {
            let conditions = host.conditions.iter().map(|condition| condition.as_str());
            let labels = host.labels.iter().map(|(name, value)| format!("{name}={value}"));
            let run = host.last_run.as_ref();
            table.row([
                host.id.to_string(),
                conditions.collect::<Vec<_>>().join(","),
                host.os.clone().unwrap_or_default(),
                host.address.clone().unwrap_or_default(),
                labels.collect::<Vec<_>>().join(","),
                run.map(|run| to_the_second(run.time)).unwrap_or_default(),
                run.map(StateRun::result).unwrap_or_default(),
                details(host),
            ]);
        }

        let counts = Condition::ALL
            .map(|condition| format!("{} {}", self.counts.of(condition), condition.label()));
        table.note(format!("{}: {}", plural(self.counts.all, "host"), counts.join(", ")));
        table
    }
}

impl Printable for RunsOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["JID", "RETURNED", "FUNCTION", "RESULT", "ERROR"]);
        for run in &self.0 {
            table.row([
                run.jid.to_string(),
                to_the_second(run.time),
                run.function.clone(),
                run.result(),
                run.error.clone().unwrap_or_default(),
            ]);
        }
        table
    }
}

impl Printable for GrainChangesOutput {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn lines(&self) -> Vec<Value> {
        self.0.iter().map(document).collect()
    }

    fn nested(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["REPORTED", "GRAIN", "OLD", "NEW"]);
        for change in &self.0 {
            table.row([
                to_the_second(change.time),
                change.grain.clone(),
                grain_text(&change.old),
                grain_text(&change.new),
            ]);
        }
        table
    }
}
