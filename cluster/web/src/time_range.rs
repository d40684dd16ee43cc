//! The period that the graphs of a page show, and the controls that change it.
//!
//! The period is part of the page's address: either `last`, or `from` and `until`. When the user
//! drags over a graph, the script sets the last two, as the form does.

use crate::components::timestamp;
use crate::forms::{Field, hidden_fields, invalid, non_empty, text_field};
use crate::html::Path;
use maud::{Html, html};
use saltern_api::http::HttpError;
use saltern_api::routes::statistics::Period;
use saltern_wire::{LogicalTime, cast, duration};
use serde::Deserialize;
use std::time::Duration;

/// The periods that the user can choose with one click, as they are written in a query.
const RANGES: [&str; 6] = ["15m", "1h", "6h", "1d", "7d", "35d"];

/// The shortest period that the API draws. A shorter selection is widened to it.
const LENGTH_MIN: Duration = Duration::from_secs(60);

/// The number of days for which the masters keep statistics.
const DAYS_MAX: u64 = 35;

/// The longest period that the API draws.
const LENGTH_MAX: Duration = Duration::from_secs(DAYS_MAX * 86_400);

/// The query parameters that choose the period. A text is empty if its field was left blank.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RangeParameters {
    /// The length of the period, such as `6h`. It is ignored if there is a `from`.
    last: String,
    /// The beginning, as a time or as a duration before now.
    from: String,
    /// The end, in the same form. The default is now.
    until: String,
}

impl RangeParameters {
    /// Returns the period. Fails with `Invalid` if a value is malformed, if the period ends before
    /// it begins, or if it is too long.
    pub(super) fn period(&self, now: LogicalTime) -> Result<Period, HttpError> {
        let until = non_empty(&self.until);
        let Some(from) = non_empty(&self.from) else {
            return Period::parse(non_empty(&self.last), until, now);
        };

        let parse = |text: &str| LogicalTime::parse(text, now).map_err(invalid);
        let start = parse(from)?;
        let until = until.map(parse).transpose()?;
        let end = until.unwrap_or(now);
        if end < start {
            return Err(invalid("the period ends before it begins; swap the two times"));
        }

        let length = end.since(start).max(LENGTH_MIN);
        if length > LENGTH_MAX {
            return Err(invalid(format!(
                "the period is longer than the {DAYS_MAX} days for which statistics are kept; \
                 choose a shorter one"
            )));
        }
        Ok(Period { until, ..Period::last(length) })
    }

    /// Returns the names and values of the parameters.
    pub(super) fn fields(&self) -> [Field<'_>; 3] {
        [("last", &self.last), ("from", &self.from), ("until", &self.until)]
    }
}

/// Renders the controls that change `period`. They lead to `page`, which has no query, and they
/// keep its parameters `kept`.
pub(super) fn range_controls(
    period: Period,
    now: LogicalTime,
    page: &Path,
    kept: &[Field<'_>],
) -> Html {
    let mut base = page.clone();
    for &(name, value) in kept.iter().filter(|(_, value)| !value.is_empty()) {
        base = base.query(name, value);
    }

    let is_current = |range: &str| {
        let is_live = !period.is_default && period.until.is_none();
        is_live && duration::parse(range).ok() == Some(period.last)
    };
    let zoomed = period.until.map(|end| (before(end, period.last), end));
    let from = zoomed.map(|(start, _)| start.to_the_second()).unwrap_or_default();
    let until = period.until.map(LogicalTime::to_the_second).unwrap_or_default();

    html! {
        div class="range" {
            ul class="choice" aria-label="Time range" {
                @for range in RANGES {
                    @let path = base.clone().query("last", range);
                    li {
                        a href=(path) aria-current=[is_current(range).then_some("true")] { (range) }
                    }
                }
            }
            details {
                summary id="other-period" { "Other period" }
                form class="row" method="get" action=(page) {
                    (hidden_fields(kept))
                    (text_field("from", "From (UTC)", &from, "2027-01-01 09:00, or 3h"))
                    (text_field("until", "Until (UTC)", &until, "now"))
                    button class="quiet" { "Show" }
                }
            }
        }
        @if let Some((start, end)) = zoomed {
            @let (wider_start, wider_end) = zoom_out(period.last, end, now);
            @let wider = base.clone().query("from", wider_start.to_the_second());
            @let wider = wider.query("until", wider_end.to_the_second());
            p class="zoomed" {
                span { "From " (timestamp(start)) " until " (timestamp(end)) }
                a id="zoom-out" href=(wider) { "Zoom out" }
                a id="zoom-reset" href=(base) { "Back to the present" }
            }
        }
    }
}

/// Returns the beginning and the end of a period of twice the `length`, around the one that ends at
/// `end`. It does not reach into the future.
fn zoom_out(length: Duration, end: LogicalTime, now: LogicalTime) -> (LogicalTime, LogicalTime) {
    let wider_end = end.plus(length / 2).min(now);
    (before(wider_end, (length * 2).min(LENGTH_MAX)), wider_end)
}

fn before(time: LogicalTime, duration: Duration) -> LogicalTime {
    LogicalTime::from_unix_micros(time.unix_micros().saturating_sub(cast::micros(duration)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn noon() -> LogicalTime {
        LogicalTime::parse("2027-01-01T12:00:00Z", LogicalTime::ZERO).expect("a time")
    }

    fn period(last: &str, from: &str, until: &str) -> Result<Period, HttpError> {
        RangeParameters { last: last.into(), from: from.into(), until: until.into() }.period(noon())
    }

    fn controls(period: Period) -> String {
        let page = Path::new("/ui/statistics");
        range_controls(period, noon(), &page, &[("target", "web")]).into_string()
    }

    #[test]
    fn two_times_choose_the_period() {
        let chosen = period("7d", "2027-01-01T09:00:00Z", "2027-01-01 10:00").expect("a period");
        assert_eq!((chosen.last, chosen.until), (HOUR, Some(before(noon(), HOUR * 2))));

        assert_eq!(period("", "10s", "5s").expect("a period").last, LENGTH_MIN);
        assert!(period("", "", "").expect("a period").is_default);
    }

    #[test]
    fn a_period_that_cannot_be_drawn_is_refused() {
        for (from, until) in [("1h", "2h"), ("36d", ""), ("yesterday", "")] {
            assert!(period("", from, until).is_err(), "{from} to {until}");
        }
    }

    #[test]
    fn the_current_range_is_marked() {
        let html = controls(Period::last(HOUR * 24));

        assert_eq!(html.matches("aria-current").count(), 1);
        assert!(html.contains("?target=web&amp;last=1d\" aria-current"), "{html}");
        assert!(!html.contains("Zoom out"), "{html}");
    }

    #[test]
    fn zooming_out_doubles_the_period_and_stops_at_the_present() {
        let ago = |hours: u32| before(noon(), HOUR * hours);

        assert_eq!(zoom_out(HOUR * 2, ago(4), noon()), (ago(7), ago(3)));
        assert_eq!(zoom_out(HOUR * 2, noon(), noon()), (ago(4), noon()));

        let html = controls(period("", "2h", "1h").expect("a period"));
        assert!(html.contains("Zoom out") && !html.contains("aria-current"), "{html}");
    }
}
