//! `saltern minion list`: shows the minions with their health and their connection.
//!
//! A terminal gets the minions that need attention first. If they do not fit on a screen, it gets
//! one line for each group of minions with the same trouble.

use super::health::grain_text;
use super::{conditions_text, groups, no_match, round_trip};
use crate::cli::lookup::{CsvOption, one_of, print_download};
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session};
use crate::output::table::{ROWS_MAX, Table};
use crate::output::{Printable, document, names, style};
use saltern_api_types::endpoints::{DownloadInventoryCsv, Endpoint, ListMinions};
use saltern_api_types::equal_changes::replace_word;
use saltern_api_types::minion::{Condition, MinionOrder};
use saltern_api_types::preview::ID_PLACEHOLDER;
use saltern_api_types::query::MinionQuery;
use saltern_api_types::{MinionList, MinionView, Presence};
use saltern_model::host::StateRun;
use saltern_wire::agent::CLONED;
use saltern_wire::text::plural;
use saltern_wire::{LogicalTime, Value};

/// The maximum number of minions that a master returns in one page.
const PAGE_MAX: u32 = 1000;

/// The columns that `--wide` adds.
const WIDE_COLUMNS: [&str; 6] =
    ["RESULT", "SINCE", "TRANSPORT", "ROUND TRIP", "VERSION", "LAST JOB"];

/// The arguments of `saltern minion list`.
#[derive(Debug, clap::Args)]
pub struct ListArguments {
    /// The minions to list
    #[arg(value_name = "TARGET", default_value = "*")]
    target: String,
    /// List only minions with this condition
    #[arg(
        long,
        value_name = "CONDITION",
        value_parser = one_of(&Condition::ALL, Condition::as_str)
    )]
    condition: Option<Condition>,
    /// List only minions that have each of these words in their id, operating system, address or
    /// labels
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// The order of the minions [default: id]
    #[arg(
        long,
        value_name = "ORDER",
        value_parser = one_of(&MinionOrder::ALL, MinionOrder::as_str)
    )]
    sort: Option<MinionOrder>,
    /// Also show these grains, separated by commas. A colon selects a nested value
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    grains: Vec<String>,
    /// Also show the result of the last run, the connection, the version and the last job
    #[arg(long, conflicts_with = "csv")]
    wide: bool,
    #[command(flatten)]
    csv: CsvOption,
    #[command(flatten)]
    target_options: TargetOptions,
}

/// The output of `minion list`.
struct ListOutput {
    list: MinionList,
    /// Whether the table has the [`WIDE_COLUMNS`].
    is_wide: bool,
    /// Whether the operator has chosen the order, which a shortened table then keeps.
    is_sorted: bool,
}

/// Prints the minions that `arguments` select.
///
/// Fails with `NoMatch` if a target or a search matches no minion. Also fails if the arguments are
/// invalid, a request fails, or the output cannot be written.
pub(super) async fn run(arguments: ListArguments, session: &mut Session) -> Result<(), CliError> {
    let is_csv = arguments.csv.is_set(session)?;
    let is_narrowed = arguments.target != "*" || arguments.search.is_some();
    let target = arguments.target_options.target(arguments.target)?;
    let query = MinionQuery {
        condition: arguments.condition,
        search: arguments.search,
        sort: arguments.sort,
        grains: (!arguments.grains.is_empty()).then(|| arguments.grains.join(",")),
        ..MinionQuery::of(target)
    };

    // A download does not say how many minions have matched, so they are counted first.
    let list = if is_csv {
        let count = MinionQuery { limit: Some(0), ..query.clone() };
        let response = session.client.send(ListMinions.query(&count)).await?;
        session.unwrap_response(response)?
    } else {
        fetch_minions(&query, session).await?
    };
    if is_narrowed && list.counts.all == 0 {
        return Err(no_match("no minion matches; run `saltern minion list` to see all minions"));
    }

    if is_csv {
        return print_download(DownloadInventoryCsv.query(&query), session).await;
    }

    let if_empty = if list.counts.all == 0 {
        "No minion is accepted yet. Run `saltern key list` to see the pending keys."
    } else {
        "No minion has this condition."
    };
    let output = ListOutput { list, is_wide: arguments.wide, is_sorted: arguments.sort.is_some() };
    Ok(session.screen.show_list(&output, if_empty)?)
}

/// Returns all minions that `filters` selects. It asks for pages, because only those have the
/// versions of offline minions, and because the grains in one response are limited.
///
/// Fails if a request fails.
pub(super) async fn fetch_minions(
    filters: &MinionQuery,
    session: &mut Session,
) -> Result<MinionList, CliError> {
    let mut query = MinionQuery { limit: Some(PAGE_MAX), ..filters.clone() };
    let mut minions = Vec::new();
    loop {
        let response = session.client.send(ListMinions.query(&query)).await?;
        let mut page: MinionList = session.unwrap_response(response)?;
        minions.append(&mut page.minions);
        if page.next.is_none() {
            return Ok(MinionList { minions, ..page });
        }
        query.offset = page.next;
    }
}

/// Returns whether something is wrong with `minion`. A missing run or a pending update is not
/// enough for that.
fn needs_attention(minion: &MinionView) -> bool {
    let is_calm = |condition: &Condition| {
        condition.is_routine() || matches!(condition, Condition::Healthy | Condition::NoRecentRun)
    };
    !minion.conditions.iter().all(is_calm) || !problems(minion).is_empty()
}

/// Describes what is wrong with `minion`, apart from a failed run and from being offline.
fn problems(minion: &MinionView) -> Vec<String> {
    let fallback = minion.transport.as_ref().filter(|transport| transport.fallback.is_some());
    let problems = [
        minion.cloned.map(|_| CLONED.to_owned()),
        minion.storage_error.clone(),
        minion.low_disk.clone(),
        minion.undone.map(|undo| undo.to_string()),
        minion.drift.map(|drift| format!("{} drifted", plural(drift.states, "state"))),
        minion.problems.text(),
        minion.fanout_error.as_ref().map(|error| format!("publish port unreachable ({error})")),
        fallback.map(|transport| format!("over {transport}")),
    ];
    let freezes = minion.freezes.iter().map(ToString::to_string);
    problems.into_iter().flatten().chain(freezes).collect()
}

/// Describes the program of a stock minion, and the grains that the operator has asked for.
fn facts(minion: &MinionView) -> Vec<String> {
    let mut facts = Vec::new();
    if !minion.kind.is_native() {
        let misconfigured = minion
            .stock
            .filter(|report| report.config.is_some_and(|config| !config.lacking().is_empty()));
        facts.push(match misconfigured {
            Some(report) => format!("stock ({})", report.config_text()),
            None => "stock".to_owned(),
        });
    }

    for (name, value) in minion.grains.iter().flatten() {
        facts.push(format!("{name}={}", grain_text(value)));
    }
    facts
}

/// Returns the cell of `minion` in the column DETAILS.
fn details(minion: &MinionView) -> String {
    let mut parts = Vec::new();
    parts.extend(minion.failed_run.as_ref().map(|run| format!("job {} failed", run.jid)));
    parts.extend(match minion.presence {
        Presence::Connected => None,
        Presence::Disconnected => {
            minion.since.map(|since| format!("offline since {}", since.to_the_second()))
        }
        Presence::Unknown => Some("connection unknown".to_owned()),
    });
    parts.extend(problems(minion));
    parts.extend(facts(minion));
    parts.join("; ")
}

/// Returns what `minion` must have in common with others to share a line. Unlike [`details`], it
/// has no job and no time, which differ between minions that have the same trouble.
fn reason(minion: &MinionView) -> String {
    let mut parts = Vec::new();
    if let Some(run) = &minion.failed_run {
        let error = run.error.clone().unwrap_or_else(|| run.result());
        parts.push(replace_word(&error, minion.id.as_str(), ID_PLACEHOLDER));
    }
    parts.extend(problems(minion));
    parts.extend(facts(minion));
    parts.join("; ")
}

/// Returns the cells of `minion` in the [`WIDE_COLUMNS`].
fn wide_cells(minion: &MinionView) -> [String; WIDE_COLUMNS.len()] {
    [
        minion.last_run.as_ref().map(StateRun::result).unwrap_or_default(),
        minion.since.map(LogicalTime::to_the_second).unwrap_or_default(),
        minion.transport.as_ref().map_or("", |transport| transport.kind.name()).to_owned(),
        minion.round_trip_us.map(round_trip).unwrap_or_default(),
        minion.version.clone().unwrap_or_default(),
        minion.last_job.map(|jid| jid.to_string()).unwrap_or_default(),
    ]
}

impl ListOutput {
    /// Returns the table with a row for each of `minions`, followed by the summary.
    fn table_of<'a>(&self, minions: impl IntoIterator<Item = &'a MinionView>) -> Table {
        let has_labels = self.list.minions.iter().any(|minion| !minion.labels.is_empty());
        let mut headings = vec!["MINION", "CONDITION", "MASTER", "OS", "ADDRESS", "LAST RUN"];
        if self.is_wide {
            headings.extend(WIDE_COLUMNS);
        }
        if has_labels {
            headings.push("LABELS");
        }
        headings.push("DETAILS");

        let mut table = Table::new(&headings).with_wide_column("LABELS");
        for minion in minions {
            let mut cells = vec![
                minion.id.to_string(),
                conditions_text(minion),
                minion.masters_text().unwrap_or_default(),
                minion.os.clone().unwrap_or_default(),
                minion.address.clone().unwrap_or_default(),
                minion.last_run.as_ref().map(|run| run.time.to_the_second()).unwrap_or_default(),
            ];
            if self.is_wide {
                cells.extend(wide_cells(minion));
            }
            if has_labels {
                let labels = minion.labels.iter().map(|(name, value)| format!("{name}={value}"));
                cells.push(labels.collect::<Vec<_>>().join(","));
            }
            cells.push(details(minion));
            table.row_from_slice(&cells, needs_attention(minion));
        }

        for line in self.summary() {
            table.note(line);
        }
        table
    }

    /// Returns the closing lines: the counts, and a caveat if some masters did not answer.
    fn summary(&self) -> Vec<String> {
        let counts = self.list.counts;
        let present = Condition::ALL.into_iter().filter(|condition| counts.of(*condition) > 0);
        let parts: Vec<String> = present
            .map(|condition| format!("{} {}", counts.of(condition), condition.label()))
            .collect();

        let mut total = plural(counts.all, "minion");
        if !parts.is_empty() {
            total += &format!(": {}", parts.join(", "));
        }

        let mut lines = vec![total];
        if !self.list.coverage().is_complete() {
            lines.push(format!(
                "Only {} of {} masters answered. The minions of the others count as offline.",
                self.list.masters_heard, self.list.masters_all
            ));
        }
        lines
    }

    /// Returns one line for each group of minions with the same conditions and reason, with the
    /// most serious first. Every failed or offline minion is named.
    fn grouped_text(&self) -> String {
        let items = self.list.minions.iter().map(|minion| {
            // Routine conditions would split the minions that have the same trouble.
            let mut conditions = minion.conditions.clone();
            conditions.retain(|condition| !condition.is_routine());
            let kind = (!needs_attention(minion), conditions);
            ((kind, reason(minion)), minion.id.clone())
        });

        let mut out = String::new();
        for (((_, conditions), reason), minions) in groups::by_reason(items) {
            let is_down =
                conditions.contains(&Condition::Failed) || conditions.contains(&Condition::Offline);
            let ids = if is_down { names::fold(&minions) } else { names::abridge(&minions) };

            let labels: Vec<&str> = conditions.iter().map(|condition| condition.label()).collect();
            let mut heading = format!("{} {}", minions.len(), labels.join(", "));
            if !reason.is_empty() {
                heading += &format!(" ({})", style::sanitize(&reason));
            }
            let color = if is_down { style::BAD } else { style::HEAD };
            out += &format!("{}: {ids}\n", style::paint(color, &heading));
        }
        out + &self.summary().join("\n") + "\n"
    }
}

impl Printable for ListOutput {
    fn document(&self) -> Value {
        document(&self.list)
    }

    fn lines(&self) -> Vec<Value> {
        self.list.minions.iter().map(document).collect()
    }

    fn text(&self) -> String {
        if self.list.counts.all == 0 { String::new() } else { self.table().text() }
    }

    fn short_text(&self) -> Option<String> {
        let mut minions: Vec<&MinionView> = self.list.minions.iter().collect();

        // Groups have neither the columns nor the order that the operator may have asked for.
        let troubled = minions.iter().filter(|minion| needs_attention(minion)).count();
        if troubled > ROWS_MAX && !self.is_wide && !self.is_sorted {
            return Some(self.grouped_text());
        }

        if minions.len() > ROWS_MAX && !self.is_sorted {
            minions.sort_by_cached_key(|minion| !needs_attention(minion));
        }
        self.table_of(minions).shortened(ROWS_MAX).map(|table| table.text())
    }

    fn table(&self) -> Table {
        self.table_of(&self.list.minions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_api_types::minion::MinionCounts;
    use saltern_wire::Ordinal;

    fn minion(number: u32, conditions: &[Condition]) -> MinionView {
        let id = format!("web-{number:03}").parse().expect("an id");
        let is_offline = conditions.contains(&Condition::Offline);
        let presence = if is_offline { Presence::Disconnected } else { Presence::Connected };
        MinionView {
            conditions: conditions.to_vec(),
            ..MinionView::new(id, Ordinal(number), presence)
        }
    }

    fn failed(number: u32, error: &str) -> MinionView {
        let run = StateRun {
            jid: "20261123180000000001".parse().expect("a jid"),
            time: LogicalTime::ZERO,
            function: "state.apply".into(),
            success: false,
            states: 2,
            changed: 0,
            failed: 1,
            error: Some(error.into()),
        };
        MinionView { failed_run: Some(run), ..minion(number, &[Condition::Failed]) }
    }

    fn output(minions: Vec<MinionView>) -> ListOutput {
        let mut counts = MinionCounts::default();
        for minion in &minions {
            counts.add(&minion.conditions);
        }

        let matching = counts.all;
        let list =
            MinionList { minions, counts, matching, next: None, masters_heard: 3, masters_all: 3 };
        ListOutput { list, is_wide: false, is_sorted: false }
    }

    fn on_terminal(minion: impl Fn(u32) -> MinionView) -> String {
        let text = output((1..=800).map(minion).collect()).short_text().expect("a short text");
        style::strip_colors(&text)
    }

    #[test]
    fn the_table_ends_with_the_counts_and_says_if_masters_are_missing() {
        let cloned =
            MinionView { cloned: Some(LogicalTime::ZERO), ..minion(2, &[Condition::Healthy]) };
        let mut output = output(vec![failed(1, "no such user"), cloned]);
        output.list.masters_heard = 2;

        let expected = format!(
            "\
MINION   CONDITION  MASTER  OS  ADDRESS  LAST RUN  DETAILS
web-001  failed     -       -   -        -         job 20261123180000000001 failed
web-002  cloned     -       -   -        -         {CLONED}
2 minions: 1 healthy, 1 failed
Only 2 of 3 masters answered. The minions of the others count as offline.
"
        );
        assert_eq!(output.text(), expected);
        assert_eq!(output.short_text(), None);
    }

    #[test]
    fn a_terminal_gets_the_minions_that_need_attention_first() {
        let text = on_terminal(|number| match number {
            700 => failed(number, "no such user"),
            _ => minion(number, &[Condition::Healthy]),
        });

        assert!(text.lines().nth(1).is_some_and(|row| row.starts_with("web-700 ")), "{text}");
        assert!(text.ends_with("760 more rows\n800 minions: 799 healthy, 1 failed\n"), "{text}");
    }

    #[test]
    fn pending_updates_do_not_bury_a_failure() {
        let text = on_terminal(|number| match number {
            700 => failed(number, "no such user"),
            _ => minion(number, &[Condition::Healthy, Condition::SecurityUpdates]),
        });

        assert!(text.lines().nth(1).is_some_and(|row| row.starts_with("web-700 ")), "{text}");
        assert!(text.ends_with("799 healthy, 1 failed, 799 with security updates\n"), "{text}");
    }

    #[test]
    fn many_minions_with_the_same_trouble_share_a_line() {
        let text = on_terminal(|number| match number {
            ..=300 => failed(number, &format!("web-{number:03} has no such user")),
            301..=400 => minion(number, &[Condition::Offline]),
            _ => minion(number, &[Condition::Healthy]),
        });

        let expected = "\
300 failed (<id> has no such user): web-[001-300]
100 offline: web-[301-400]
400 healthy: web-[401-800]
800 minions: 400 healthy, 300 failed, 100 offline
";
        assert_eq!(text, expected);
    }

    #[test]
    fn no_distinct_failure_is_left_out() {
        let text = on_terminal(|number| failed(number, &format!("error {number:03}")));

        assert_eq!(text.matches("1 failed (error ").count(), 800, "{text}");
    }

    #[test]
    fn minions_are_not_grouped_if_the_operator_has_chosen_columns_or_an_order() {
        for (is_wide, is_sorted) in [(true, false), (false, true)] {
            let minions = (1..=100).map(|number| minion(number, &[Condition::Offline])).collect();
            let output = ListOutput { is_wide, is_sorted, ..output(minions) };

            let text = output.short_text().unwrap_or_else(|| output.text());

            assert_eq!(text.matches("\nweb-").count(), 100, "{text}");
        }
    }
}
