//! `saltern cluster forecast --lose …`: predicts how the cluster would behave if the given masters
//! failed.

use super::{CliError, Session};
use crate::output::style::{self, BAD, HEAD, TEXT};
use crate::output::table::Table;
use crate::output::{Printable, document, nested};
use saltern_api_types::endpoints::{Endpoint, ShowForecast};
use saltern_api_types::query::ForecastQuery;
use saltern_api_types::{Forecast, LeaderCandidate, Outlook};
use saltern_wire::time::latency;
use saltern_wire::{Map, Value};
use serde_json::json;

/// Fetches and prints the forecast for losing the masters, zones or regions in `lose`.
///
/// Returns the exit code 0 if the cluster would still accept writes, and 1 if not.
pub(super) async fn run(lose: &[String], session: &mut Session) -> Result<u8, CliError> {
    let query = ForecastQuery { lose: lose.join(",") };
    let response = session.client.send(ShowForecast.query(&query)).await?;
    let forecast: Forecast = session.unwrap_response(response)?;
    let keeps_quorum = forecast.after.quorum;
    session.screen.show(&ForecastPage(forecast))?;
    Ok(if keeps_quorum { 0 } else { 1 })
}

struct ForecastPage(Forecast);

impl ForecastPage {
    /// Returns the first two lines of the output: the lost masters, and whether writes would
    /// continue.
    fn headline(&self) -> String {
        let forecast = &self.0;
        let lost = if forecast.lost.is_empty() { "none".into() } else { forecast.lost.join(", ") };

        let (verdict, color) = match forecast.write_gap_ms {
            None => ("NO: writes would stop".to_owned(), BAD),
            Some((0, 0)) => ("yes: no pause in writes".to_owned(), TEXT),
            Some((from, to)) => (
                format!(
                    "yes: writes would pause for {} to {} s",
                    format_seconds(from),
                    format_seconds(to)
                ),
                TEXT,
            ),
        };

        format!(
            "{}: {lost}\n{}: {}\n",
            style::paint(HEAD, "lost"),
            style::paint(HEAD, "stays available"),
            style::paint(color, &verdict)
        )
    }
}

/// Formats milliseconds as seconds with one decimal, rounded down.
fn format_seconds(ms: u64) -> String {
    format!("{}.{}", ms / 1_000, ms % 1_000 / 100)
}

/// Formats the commit latency that the cluster would have with `candidate` as its leader.
fn commit_latency(candidate: &LeaderCandidate) -> String {
    match candidate.commit_us {
        Some(us) => latency(us, 1),
        None => "unknown".into(),
    }
}

/// Returns the name of the leader in `outlook`, the cluster before or after a predicted loss of
/// masters. If an election has to decide, lists the candidates instead.
fn describe_leader(outlook: &Outlook) -> String {
    match (&outlook.leader, outlook.candidates.as_slice()) {
        (Some(leader), _) => leader.clone(),
        (None, []) => "none".into(),
        (None, several) => {
            let names: Vec<&str> =
                several.iter().map(|candidate| candidate.name.as_str()).collect();
            format!("one of {}", names.join(", "))
        }
    }
}

/// Returns the fields to print for `outlook`, the cluster before or after a predicted loss of
/// masters.
fn outlook_fields(outlook: &Outlook) -> Value {
    let commits: Map = outlook
        .candidates
        .iter()
        .map(|candidate| (candidate.name.clone(), commit_latency(candidate).into()))
        .collect();

    json!({
        "quorum": outlook.quorum,
        "failure tolerance": outlook.failure_tolerance,
        "leader": describe_leader(outlook),
        "commit latency by leader": commits,
    })
}

impl Printable for ForecastPage {
    fn document(&self) -> Value {
        document(&self.0)
    }

    fn text(&self) -> String {
        let forecast = &self.0;
        let mut out = self.headline();
        out += &nested::entry("before", &outlook_fields(&forecast.before), nested::ORDERED);
        out += &nested::entry("after", &outlook_fields(&forecast.after), nested::ORDERED);

        let mut rest = Map::new();
        rest.insert(
            "voters".into(),
            format!("{} (a majority is {})", forecast.voters, forecast.majority).into(),
        );
        rest.insert("minions that would move".into(), forecast.minions_moved.into());
        if !forecast.unreachable.is_empty() {
            rest.insert("already unreachable".into(), forecast.unreachable.join(", ").into());
        }
        if !forecast.notes.is_empty() {
            rest.insert("notes".into(), forecast.notes.clone().into());
        }

        out + &nested::text(&rest.into(), nested::ORDERED)
    }

    /// Formats the forecast for a loss of masters as a table. For the cluster before and after the
    /// loss, it has one row for each master that may become leader.
    fn table(&self) -> Table {
        let mut table =
            Table::new(&["", "QUORUM", "TOLERANCE", "LEADER", "CANDIDATE", "REGION", "COMMIT"]);
        table.add_preamble(style::strip_colors(&self.headline()).lines());

        for (when, outlook) in [("before", &self.0.before), ("after", &self.0.after)] {
            let quorum = if outlook.quorum { "yes" } else { "NO" };
            let row = |name: String, region: String, commit: String| {
                let tolerance = outlook.failure_tolerance.to_string();
                [
                    when.into(),
                    quorum.into(),
                    tolerance,
                    describe_leader(outlook),
                    name,
                    region,
                    commit,
                ]
            };
            if outlook.candidates.is_empty() {
                table.row(row(String::new(), String::new(), String::new()));
            }

            for candidate in &outlook.candidates {
                table.row(row(
                    candidate.name.clone(),
                    candidate.region.clone(),
                    commit_latency(candidate),
                ));
            }
        }

        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Format, text};

    /// Returns the forecast for a cluster of three masters that loses its leader m1.
    fn sample_forecast() -> ForecastPage {
        let candidate = |name: &str, region: &str, us| LeaderCandidate {
            name: name.into(),
            region: region.into(),
            commit_us: Some(us),
        };

        let before = Outlook {
            quorum: true,
            failure_tolerance: 1,
            leader: Some("m1".into()),
            candidates: vec![candidate("m1", "eu", 80_400)],
        };

        let after = Outlook {
            quorum: true,
            failure_tolerance: 0,
            leader: None,
            candidates: vec![candidate("m2", "us", 220_000), candidate("m3", "ap", 220_000)],
        };

        ForecastPage(Forecast {
            lost: vec!["m1".into()],
            unreachable: vec![],
            voters: 3,
            majority: 2,
            before,
            after,
            write_gap_ms: Some((4_940, 5_980)),
            minions_moved: 12,
            notes: vec!["Who is elected first cannot be known.".into()],
        })
    }

    #[test]
    fn verdict_is_printed_before_the_details() {
        let nested = style::strip_colors(&text(&sample_forecast(), Format::Text));
        assert!(
            nested.starts_with(
                "lost: m1\nstays available: yes: writes would pause for 4.9 to 5.9 s\nbefore:\n"
            ),
            "{nested}"
        );
        assert!(nested.contains("one of m2, m3") && nested.contains("80.4 ms"), "{nested}");

        let expect = "\
lost: m1
stays available: yes: writes would pause for 4.9 to 5.9 s
        QUORUM  TOLERANCE  LEADER         CANDIDATE  REGION  COMMIT
before  yes     1          m1             m1         eu      80.4 ms
after   yes     0          one of m2, m3  m2         us      220.0 ms
after   yes     0          one of m2, m3  m3         ap      220.0 ms
";
        assert_eq!(text(&sample_forecast(), Format::Table), expect);
    }

    #[test]
    fn loss_of_quorum_is_reported_as_writes_stopping() {
        let mut forecast = sample_forecast();
        forecast.0.after =
            Outlook { quorum: false, failure_tolerance: 0, leader: None, candidates: vec![] };
        forecast.0.write_gap_ms = None;
        let nested = style::strip_colors(&text(&forecast, Format::Text));
        assert!(nested.contains("stays available: NO: writes would stop"), "{nested}");
        assert!(text(&forecast, Format::Table).contains("none"));
    }
}
