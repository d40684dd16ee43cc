//! The query parameters of the statistics routes, and the requests into which they are parsed.

use crate::http::HttpError;
use saltern_api_types::ApiErrorCode;
use saltern_api_types::query::{GroupQuery, HostGraphQuery, TopQuery};
use saltern_api_types::statistics::Graph;
use saltern_statistics::graphs::{self, Span};
use saltern_statistics::{Resolution, Statistics, StatisticsError};
use saltern_wire::statistics::Selector;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{LogicalTime, Ordinal, cast, duration};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The period that is shown unless another one is requested.
const PERIOD_DEFAULT: Duration = Duration::from_secs(6 * 3_600);

/// The shortest period. It is the default time between two samples.
const PERIOD_MIN: Duration = Duration::from_secs(60);

/// The number of values in a line, unless another one is requested.
const POINTS_DEFAULT: u32 = 240;

/// The permitted numbers of values in a line. The upper end bounds the size of a response.
const POINTS: RangeInclusive<u32> = 1..=1_000;

/// The number of hosts in a ranking, unless another one is requested.
const LIMIT_DEFAULT: u32 = 10;

/// The permitted numbers of hosts in a ranking.
const LIMITS: RangeInclusive<u32> = 1..=10_000;

/// The period of time that graphs show.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Period {
    /// The length of the period.
    pub last: Duration,
    /// The end of the period, or `None` for the time of the request.
    pub until: Option<LogicalTime>,
    /// Whether the client has left the choice to the master, which then fits the period to the
    /// history.
    pub is_default: bool,
}

/// A valid request for graphs.
#[derive(Debug, Clone)]
pub struct GraphRequest {
    period: Period,
    choice: Choice,
    /// The maximum number of steps into which the period is divided.
    points: u32,
}

/// The graphs that a client has asked for.
#[derive(Debug, Clone)]
enum Choice {
    All,
    Named(Vec<String>),
    Series(Selector),
}

/// Parses the parameters. Relative times count back from `now`.
///
/// Fails with `Invalid` if a value is malformed or out of range, or if two contradict.
pub(super) fn host_request(
    query: HostGraphQuery,
    now: LogicalTime,
) -> Result<GraphRequest, HttpError> {
    let period = parse_period(&query, now)?;
    let choice = match (query.graph, query.series) {
        (None, None) => Choice::All,
        (Some(names), None) => Choice::Named(names.split(',').map(str::to_owned).collect()),
        (None, Some(series)) => Choice::Series(Selector::parse(&series).map_err(invalid)?),
        (Some(_), Some(_)) => {
            return Err(invalid("`graph` and `series` both choose the graphs; give only one"));
        }
    };

    Ok(GraphRequest {
        period,
        choice,
        points: in_range("points", query.points.unwrap_or(POINTS_DEFAULT), POINTS)?,
    })
}

/// Parses the period, which has either a length or a start. Fails if it has both, or if it does not
/// start before its end.
fn parse_period(query: &HostGraphQuery, now: LogicalTime) -> Result<Period, HttpError> {
    let until = query.until.as_deref();
    let Some(since) = &query.since else { return Period::parse(query.last.as_deref(), until, now) };
    if query.last.is_some() {
        return Err(invalid("`last` and `since` both choose the period's start; give only one"));
    }

    let parse = |text: &str| LogicalTime::parse(text, now).map_err(invalid);
    let start = parse(since)?;
    let end = until.map_or(Ok(now), parse)?;
    let seconds = end.since(start).as_secs();
    if seconds == 0 {
        return Err(invalid(format!(
            "the period starts at {}, which is not before its end; choose an earlier start",
            start.to_the_second()
        )));
    }
    Period::parse(Some(duration::write_millis(seconds * 1_000).as_str()), until, now)
}

/// Returns the target, or `None` for all hosts. Fails if only its options are given.
pub(super) fn group_target(query: &GroupQuery) -> Result<Option<Target>, HttpError> {
    parse_target(query.target.as_deref(), query.kind, query.delimiter.as_deref())
}

/// Parses the parameters that choose the graphs, like [`host_request`].
pub(super) fn group_request(
    query: GroupQuery,
    now: LogicalTime,
) -> Result<GraphRequest, HttpError> {
    let GroupQuery { last, since, until, graph, series, points, .. } = query;
    host_request(HostGraphQuery { last, since, until, graph, series, points }, now)
}

/// Returns the target, or `None` for all hosts. Fails if only its options are given.
pub(super) fn top_target(query: &TopQuery) -> Result<Option<Target>, HttpError> {
    parse_target(query.target.as_deref(), query.kind, query.delimiter.as_deref())
}

/// Returns the number of hosts to return. Fails if it is out of range.
pub(super) fn top_limit(query: &TopQuery) -> Result<usize, HttpError> {
    Ok(cast::saturating(in_range("limit", query.limit.unwrap_or(LIMIT_DEFAULT), LIMITS)?))
}

impl Period {
    /// Returns the period of the length `last` that ends at the time of the request.
    pub fn last(last: Duration) -> Self {
        Self { last, until: None, is_default: false }
    }

    /// Parses a length such as `6h`, and an end as [`LogicalTime::parse`] describes.
    ///
    /// Fails with `Invalid` if one is malformed, or if the length is under a minute or exceeds the
    /// time for which statistics are kept.
    pub fn parse(
        last: Option<&str>,
        until: Option<&str>,
        now: LogicalTime,
    ) -> Result<Self, HttpError> {
        let is_default = last.is_none() && until.is_none();
        let length = last.map(duration::parse).transpose().map_err(invalid)?;
        let length = length.unwrap_or(PERIOD_DEFAULT);
        let until = until.map(|text| LogicalTime::parse(text, now)).transpose().map_err(invalid)?;

        let retention = Resolution::Coarse.retention();
        if !(PERIOD_MIN..=retention).contains(&length) {
            return Err(invalid(format!(
                "cannot show a period of {}; choose one from 1m to {} days, the time for which \
                 statistics are kept",
                last.unwrap_or_default(),
                retention.as_secs() / 86_400
            )));
        }
        Ok(Self { last: length, until, is_default })
    }
}

impl GraphRequest {
    /// Returns a request for all graphs of `period`.
    pub fn all(period: Period) -> Self {
        Self { period, choice: Choice::All, points: POINTS_DEFAULT }
    }

    /// Returns the times between which `hosts` are shown. This function blocks.
    ///
    /// Fails if the store cannot be read.
    pub(super) fn span(
        &self,
        statistics: &Statistics,
        hosts: &[Ordinal],
    ) -> Result<Span, StatisticsError> {
        let until_ms = self.period.until.map(|until| until.unix_micros() / 1_000);
        let to_ms = until_ms.unwrap_or_else(|| statistics.now_ms());
        let from_ms = to_ms.saturating_sub(cast::millis(self.period.last));
        let span = Span { from_ms, to_ms, points: u64::from(self.points) };

        if self.period.is_default {
            graphs::fit_to_history(statistics, hosts, span)
        } else {
            Ok(span)
        }
    }

    /// Returns the selector, if the request is for series.
    pub(super) fn selector(&self) -> Option<&Selector> {
        match &self.choice {
            Choice::Series(selector) => Some(selector),
            Choice::All | Choice::Named(_) => None,
        }
    }

    /// Returns the requested ones of `graphs`. Those that are `built_in` may be missing, because
    /// they have no value in the period.
    ///
    /// Fails with `NotFound` if any other graph is missing.
    pub(super) fn choose(
        &self,
        graphs: Vec<Graph>,
        built_in: &[&str],
    ) -> Result<Vec<Graph>, HttpError> {
        let Choice::Named(names) = &self.choice else { return Ok(graphs) };

        let others = graphs.iter().map(|graph| graph.name.as_str());
        let mut known = built_in.to_vec();
        known.extend(others.filter(|name| !built_in.contains(name)));
        if let Some(unknown) = names.iter().find(|name| !known.contains(&name.as_str())) {
            let message = format!(
                "there is no graph {unknown:?} in this period; choose from {}, or select series",
                known.join(", ")
            );
            return Err(HttpError::new(ApiErrorCode::NotFound, message));
        }

        Ok(graphs.into_iter().filter(|graph| names.contains(&graph.name)).collect())
    }
}

fn parse_target(
    expression: Option<&str>,
    kind: Option<TargetKind>,
    delimiter: Option<&str>,
) -> Result<Option<Target>, HttpError> {
    if expression.is_none() && (kind.is_some() || delimiter.is_some()) {
        return Err(invalid("`kind` and `delimiter` describe a target; give `target` too"));
    }

    Ok(expression.map(|expression| Target {
        delimiter: delimiter.map(str::to_owned),
        ..Target::new(kind.unwrap_or_default(), expression)
    }))
}

fn in_range(name: &str, value: u32, range: RangeInclusive<u32>) -> Result<u32, HttpError> {
    if range.contains(&value) {
        return Ok(value);
    }
    let (lowest, highest) = range.into_inner();
    Err(invalid(format!("{name} is {value}; choose a number from {lowest} to {highest}")))
}

fn invalid(reason: impl ToString) -> HttpError {
    HttpError::new(ApiErrorCode::Invalid, reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn parse(query: Value) -> Result<GraphRequest, HttpError> {
        let query: GroupQuery = serde_json::from_value(query).unwrap();
        group_target(&query)?;
        group_request(query, LogicalTime::ZERO.plus(Duration::from_secs(3 * 86_400)))
    }

    #[test]
    fn only_a_period_that_the_client_leaves_open_is_fitted_to_the_history() {
        let period = |query| parse(query).unwrap().period;
        let day = Duration::from_secs(86_400);

        assert!(period(json!({})).is_default);
        assert_eq!(period(json!({"last": "1d"})), Period::last(day));
        assert_eq!(
            period(json!({"until": "2d"})),
            Period {
                last: PERIOD_DEFAULT,
                until: Some(LogicalTime::ZERO.plus(day)),
                is_default: false
            }
        );
    }

    #[test]
    fn parameters_that_cannot_be_obeyed_are_refused() {
        for (query, expected) in [
            (json!({"last": "36d"}), "cannot show a period of 36d; choose one from 1m to 35 days"),
            (json!({"last": "59"}), "cannot show a period of 59"),
            (json!({"until": "teatime"}), "teatime"),
            (json!({"points": 0}), "points is 0; choose a number from 1 to 1000"),
            (json!({"series": "a{"}), "is not a selector"),
            (json!({"series": "a", "graph": "cpu"}), "both choose the graphs; give only one"),
            (json!({"kind": "grain"}), "describe a target; give `target` too"),
        ] {
            let error = format!("{:?}", parse(query).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn an_unknown_graph_is_refused_with_the_names_of_the_others() {
        let graph = |name: &str| -> Graph {
            let graph = json!({
                "name": name, "title": "", "unit": "number", "start": 0, "step_ms": 1, "lines": [],
            });
            serde_json::from_value(graph).unwrap()
        };
        let choose = |names: &str| {
            let request = parse(json!({ "graph": names })).unwrap();
            request.choose(vec![graph("cpu"), graph("munin:users")], &["cpu", "swap"])
        };

        assert_eq!(choose("munin:users,swap").unwrap(), [graph("munin:users")]);
        let error = format!("{:?}", choose("cpus").unwrap_err());
        assert!(error.contains("in this period; choose from cpu, swap, munin:users"), "{error}");
    }

    #[test]
    fn a_start_gives_the_period_its_length() {
        let now = LogicalTime::ZERO.plus(Duration::from_secs(86_400));
        let hours = |since: &str, until: Option<&str>| {
            let since = Some(since.to_owned());
            let until = until.map(str::to_owned);
            let query = HostGraphQuery { since, until, ..HostGraphQuery::default() };
            parse_period(&query, now).ok().map(|period| period.last.as_secs() / 3_600)
        };

        assert_eq!(hours("2h", None), Some(2));
        assert_eq!(hours("1970-01-01T18:00", Some("1h")), Some(5));
        assert_eq!(hours("1h", Some("2h")), None);
    }
}
