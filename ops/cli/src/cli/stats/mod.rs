//! `saltern stats`: draws the statistics of a host or a group in the terminal, or ranks hosts.
//!
//! The master computes the graphs. The form of the target, and not the number of hosts that it
//! matches, decides whether a host or a group is shown, so a script always gets the same document.

mod pages;

use super::target::TargetOptions;
use super::{CliError, EXIT_NO_MATCH, Session, lookup};
use crate::output::Format;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use pages::{GroupPage, HostPage, RankingPage};
use saltern_api_types::endpoints::{Endpoint, RankHosts, ShowGroupStatistics, ShowHostStatistics};
use saltern_api_types::query::{GroupQuery, HostGraphQuery, TopQuery};
use saltern_api_types::statistics::{GroupStatistics, HostStatistics, RankBy, Ranking};
use saltern_wire::MinionId;
use saltern_wire::statistics::Selector;
use saltern_wire::target::{Target, TargetKind};

/// The value of `--graph` that selects every graph.
const ALL_GRAPHS: &str = "all";

/// The width of graphs if standard output is not a terminal, in characters.
const COLUMNS_DEFAULT: usize = 100;

/// The exit code if there are no samples to show.
const EXIT_NO_SAMPLES: u8 = 1;

const AFTER_HELP: &str = "\
Examples:
  saltern stats web-1
  saltern stats 'web-*' --since 7d --graph cpu,memory
  saltern stats db-1 --series 'node_disk_written_bytes_total{device=\"sda\"}' -o json
  saltern stats --top forecast

Exit codes:
  0  the statistics were shown
  1  there are no samples to show
  2  the target matches no minion, or the graph does not exist
  3  the target lists an id that is not an accepted minion";

/// The arguments of `saltern stats`.
#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub struct StatsArguments {
    /// The hosts to show: a glob of minion ids, unless a target option selects another kind of
    /// expression
    #[arg(value_name = "TARGET", default_value = "*")]
    expression: String,
    /// The start of the period, which may be 1m to 35d long: a duration before now such as 7d, or a
    /// time in UTC [default: 6h before the end, or less if the history is shorter]
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// The end of the period: a time in UTC such as 2026-11-23T18:00, or a duration before now
    /// [default: now]
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// The graphs to show, separated by commas, or all [default: the main graphs are drawn, and the
    /// other output formats have all]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    graph: Vec<String>,
    /// Show the series that match this selector, such as node_load1 or
    /// 'node_filesystem_avail_bytes{mountpoint="/"}'. Counters are shown as rates per second
    #[arg(long, value_name = "SELECTOR", conflicts_with = "graph")]
    series: Option<Selector>,
    /// The maximum number of steps into which the period is divided, up to 1000 [default: 240]
    #[arg(long, value_name = "N")]
    points: Option<u32>,
    /// List the hosts that are worst off now by this figure, instead of drawing graphs. The figure
    /// forecast lists the hosts that are running out of disk
    #[arg(
        long,
        value_name = "FIGURE",
        value_parser = figure_parser(),
        conflicts_with_all = ["since", "until", "graph", "series", "points"]
    )]
    top: Option<RankBy>,
    /// The number of hosts that --top lists [default: 10]
    #[arg(
        long,
        value_name = "N",
        requires = "top",
        conflicts_with_all = ["since", "until", "graph", "series", "points"]
    )]
    limit: Option<u32>,
    #[command(flatten)]
    target: TargetOptions,
}

impl StatsArguments {
    /// Returns the query for the graphs of one host. The master checks its values.
    fn host_query(&self) -> HostGraphQuery {
        let wants_all = self.graph.is_empty() || self.graph.iter().any(|name| name == ALL_GRAPHS);
        HostGraphQuery {
            last: None,
            since: self.since.clone(),
            until: self.until.clone(),
            graph: (!wants_all).then(|| self.graph.join(",")),
            series: self.series.as_ref().map(Selector::to_string),
            points: self.points,
        }
    }

    /// Returns the query for the graphs of the hosts of `target`.
    fn group_query(&self, target: Target) -> GroupQuery {
        let HostGraphQuery { last, since, until, graph, series, points } = self.host_query();
        let Target { kind, expression, delimiter } = target;
        GroupQuery {
            target: Some(expression),
            kind: Some(kind),
            delimiter,
            last,
            since,
            until,
            graph,
            series,
            points,
        }
    }

    /// Returns the query that ranks the hosts of `target`, or `None` without `--top`.
    fn top_query(&self, target: Target) -> Option<TopQuery> {
        let Target { kind, expression, delimiter } = target;
        Some(TopQuery {
            target: Some(expression),
            kind: Some(kind),
            delimiter,
            by: self.top?,
            limit: self.limit,
        })
    }
}

/// Runs `saltern stats`, and returns the exit code.
///
/// Fails if the target or an option is invalid, a request fails, or output cannot be written.
pub async fn run(arguments: StatsArguments, session: &mut Session) -> Result<u8, CliError> {
    let target = arguments.target.target(arguments.expression.clone())?;

    if let Some(query) = arguments.top_query(target.clone()) {
        return show_ranking(&target, &query, session).await;
    }
    let Some(id) = single_host(&target) else {
        return show_group(&target, &arguments.group_query(target.clone()), session).await;
    };

    let call = ShowHostStatistics { id }.query(&arguments.host_query());
    let response = session.client.send(call).await?;
    let host: HostStatistics = session.unwrap_response(response)?;

    let only_main = arguments.graph.is_empty() && arguments.series.is_none();
    session.screen.show(&HostPage { host: &host, only_main, columns: columns() })?;
    if !host.graphs.is_empty() {
        return Ok(0);
    }
    session.screen.error(&pages::no_graphs_text(&host))?;
    Ok(EXIT_NO_SAMPLES)
}

async fn show_group(
    target: &Target,
    query: &GroupQuery,
    session: &mut Session,
) -> Result<u8, CliError> {
    let response = session.client.send(ShowGroupStatistics.query(query)).await?;
    let group: GroupStatistics = session.unwrap_response(response)?;

    if group.matched > 0 || session.screen.format() != Format::Text {
        session.screen.show(&GroupPage { group: &group, columns: columns() })?;
    }
    finish(target, group.matched, !group.graphs.is_empty(), session).await
}

async fn show_ranking(
    target: &Target,
    query: &TopQuery,
    session: &mut Session,
) -> Result<u8, CliError> {
    let response = session.client.send(RankHosts.query(query)).await?;
    let ranking: Ranking = session.unwrap_response(response)?;

    if ranking.matched > 0 || session.screen.format() != Format::Text {
        session.screen.show(&RankingPage(&ranking))?;
    }
    finish(target, ranking.matched, ranking.reporting > 0, session).await
}

/// Reports what is missing from the statistics of the `matched` hosts, and returns the exit code.
async fn finish(
    target: &Target,
    matched: usize,
    has_samples: bool,
    session: &mut Session,
) -> Result<u8, CliError> {
    let unmatched = lookup::find_unmatched_ids(target, session).await?;
    let code = lookup::report_unmatched(&unmatched, session)?;

    if matched == 0 {
        session.screen.error(&format!("no minion matches {target}; see `saltern minion list`"))?;
        return Ok(EXIT_NO_MATCH);
    }
    if !has_samples {
        session.screen.error(&format!(
            "there are no such samples of the hosts that match {target}; run `saltern stats` with \
             the id of one host to see when it last reported"
        ))?;
        return Ok(EXIT_NO_SAMPLES);
    }
    Ok(code)
}

/// Returns the minion id if `target` is nothing but one.
fn single_host(target: &Target) -> Option<MinionId> {
    let is_literal =
        target.kind == TargetKind::Glob && !target.expression.contains(['*', '?', '[']);
    MinionId::new(target.expression.as_str()).ok().filter(|_| is_literal)
}

/// Returns the width of the terminal, in characters.
fn columns() -> usize {
    match rustix::termios::tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_col > 0 => usize::from(size.ws_col),
        Ok(_) | Err(_) => COLUMNS_DEFAULT,
    }
}

/// Returns the parser for the value of `--top`, which also lists the figures in the help.
fn figure_parser() -> impl TypedValueParser<Value = RankBy> {
    PossibleValuesParser::new(RankBy::ALL.map(RankBy::as_str)).map(|name| {
        RankBy::ALL.into_iter().find(|figure| figure.as_str() == name).unwrap_or_default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        arguments: StatsArguments,
    }

    fn query(line: &str) -> Result<String, clap::Error> {
        let arguments = Command::try_parse_from(line.split(' '))?.arguments;
        let call = match arguments.top_query(Target::glob("a")) {
            Some(query) => RankHosts.query(&query).to_string(),
            None => ShowHostStatistics { id: "a".parse().unwrap() }
                .query(&arguments.host_query())
                .to_string(),
        };
        Ok(call.split_once('?').unwrap_or_default().1.to_owned())
    }

    #[test]
    fn options_become_query_parameters() {
        assert_eq!(
            query("stats a --since 2d --graph cpu --graph b,c").unwrap(),
            "since=2d&graph=cpu%2Cb%2Cc"
        );
        assert_eq!(query("stats a --graph all").unwrap(), "");
        assert_eq!(
            query("stats --top disk --limit 3").unwrap(),
            "target=a&kind=glob&by=disk&limit=3"
        );
    }

    #[test]
    fn options_that_would_be_ignored_are_refused() {
        for line in [
            "stats --top cpu --since 1h",
            "stats --limit 3",
            "stats --limit 3 --since 1h",
            "stats --graph cpu --series node_load1",
            "stats --top heat",
        ] {
            assert!(query(line).is_err(), "{line}");
        }
    }

    #[test]
    fn only_a_plain_id_selects_the_graphs_of_one_host() {
        assert!(single_host(&Target::new(TargetKind::Glob, "web-1")).is_some());
        assert!(single_host(&Target::new(TargetKind::Glob, "web-?")).is_none());
        assert!(single_host(&Target::new(TargetKind::NodeGroup, "web")).is_none());
    }
}
