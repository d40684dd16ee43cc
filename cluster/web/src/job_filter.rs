//! The filters of the list of jobs, which are those of `saltern job list`.

use crate::components::{glob_field, hidden_field, select_field};
use crate::html::Path;
use maud::{Html, html};
use saltern_api::http::HttpError;
use saltern_api_types::query::JobListQuery;
use saltern_api_types::{ApiErrorCode, JobOutcome};
use saltern_wire::{JobId, LogicalTime};
use serde::Deserialize;

/// The choices of the field `outcome`, each with its label.
const OUTCOMES: [(&str, &str); 5] = [
    ("", "Any"),
    ("failed", "Failed"),
    ("incomplete", "Incomplete"),
    ("succeeded", "Succeeded"),
    ("running", "Running"),
];

/// The query parameters of the list of jobs. A text is empty if its field was left blank.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ListParameters {
    /// Whether to list only open jobs.
    active: bool,
    /// Whether to list only jobs that failed on at least one minion.
    failed: bool,
    /// Whether to list only the runs of minions' own schedules.
    scheduled: bool,
    outcome: String,
    /// A glob for the id of a targeted minion.
    minion: String,
    /// A glob for the function.
    function: String,
    user: String,
    since: String,
    until: String,
    /// The last job of the previous page. Only older jobs are listed.
    before: Option<JobId>,
}

impl ListParameters {
    /// Converts the parameters into a query for `limit` jobs. Relative times count from `now`.
    ///
    /// Fails with `Invalid` if the outcome or a time is malformed.
    pub(super) fn to_query(
        &self,
        limit: usize,
        now: LogicalTime,
    ) -> Result<JobListQuery, HttpError> {
        let invalid = |message: String| HttpError::new(ApiErrorCode::Invalid, message);
        let given = |text: &str| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
        let time = |text: &str| {
            let parsed = given(text).map(|text| LogicalTime::parse(&text, now)).transpose();
            parsed.map_err(|error| invalid(error.to_string()))
        };

        let outcome = JobOutcome::ALL.into_iter().find(|outcome| outcome.as_str() == self.outcome);
        if outcome.is_none() && !self.outcome.is_empty() {
            return Err(invalid(format!(
                "invalid outcome {:?}; expected running, succeeded, failed or incomplete",
                self.outcome
            )));
        }

        // Scheduled runs would bury all other jobs, unless a filter narrows the list.
        let minion = given(&self.minion);
        let user = given(&self.user);
        let is_narrow = self.active || self.is_only_failed() || minion.is_some() || user.is_some();
        Ok(JobListQuery {
            limit: Some(limit),
            before: self.before,
            active: self.active,
            failed: self.failed,
            outcome,
            minion,
            function: given(&self.function),
            user,
            scheduled: (self.scheduled || !is_narrow).then_some(self.scheduled),
            since: time(&self.since)?,
            until: time(&self.until)?,
            since_ms: None,
            until_ms: None,
        })
    }

    /// Returns the path of the page that has the same filters and continues after the job `last`.
    pub(super) fn next_page(&self, last: JobId) -> Path {
        let mut path = Path::new("/ui/jobs").query("before", last);
        for (name, _) in self.flags().into_iter().filter(|(_, is_set)| *is_set) {
            path = path.query(name, "true");
        }
        for (name, text) in self.texts().into_iter().filter(|(_, text)| !text.is_empty()) {
            path = path.query(name, text);
        }
        path
    }

    /// Renders the links to the usual lists, and the form with all filters.
    pub(super) fn controls(&self) -> Html {
        let is_submitted = !self.active && !self.scheduled && !self.is_only_failed();
        let lists = [
            ("/ui/jobs", "Submitted", is_submitted),
            ("/ui/jobs?scheduled=true", "Run by minions' schedules", self.scheduled),
            ("/ui/jobs?active=true", "Open", self.active),
            ("/ui/jobs?failed=true", "Failed", self.is_only_failed()),
        ];
        let outcome = if self.failed { "failed" } else { self.outcome.as_str() };
        let has_text = self.texts().iter().any(|(_, text)| !text.is_empty());

        html! {
            ul class="choice" aria-label="Job filter" {
                @for (path, label, is_current) in lists {
                    li { a href=(path) aria-current=[is_current.then_some("true")] { (label) } }
                }
            }
            details class="job-filter" open[has_text] {
                summary { "Filter by outcome, minion, function, user or time" }
                form class="row" method="get" action="/ui/jobs" {
                    @if self.active { (hidden_field("active", "true")) }
                    @if self.scheduled { (hidden_field("scheduled", "true")) }
                    (select_field("outcome", "Outcome", &OUTCOMES, outcome))
                    (glob_field("minion", "Minion", &self.minion, "web-*"))
                    (glob_field("function", "Function", &self.function, "state.*"))
                    (glob_field("user", "User", &self.user, "root"))
                    (glob_field("since", "Since", &self.since, "12h"))
                    (glob_field("until", "Until (UTC)", &self.until, "2026-11-23 18:00"))
                    p { button { "Filter" } }
                }
            }
        }
    }

    fn is_only_failed(&self) -> bool {
        self.failed || self.outcome == JobOutcome::Failed.as_str()
    }

    fn flags(&self) -> [(&'static str, bool); 3] {
        [("active", self.active), ("failed", self.failed), ("scheduled", self.scheduled)]
    }

    fn texts(&self) -> [(&'static str, &String); 6] {
        [
            ("outcome", &self.outcome),
            ("minion", &self.minion),
            ("function", &self.function),
            ("user", &self.user),
            ("since", &self.since),
            ("until", &self.until),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn parse(query: &str) -> ListParameters {
        let uri = format!("/ui/jobs?{query}").parse().expect("a URI");
        axum::extract::Query::<ListParameters>::try_from_uri(&uri).expect("parameters").0
    }

    #[test]
    fn blank_fields_do_not_filter_and_the_next_page_keeps_the_others() {
        let now = LogicalTime::from_unix_micros(1_795_392_328_000_000);
        let parameters = parse("outcome=failed&minion=web-1&function=&user=&since=1h&until=");

        let query = parameters.to_query(50, now).expect("a query");
        let next = parameters.next_page("20261123180000000001".parse().expect("a jid"));

        assert_eq!(query.outcome, Some(JobOutcome::Failed));
        assert_eq!((query.function, query.until, query.scheduled), (None, None, None));
        assert_eq!(query.since.map(|since| now.since(since)), Some(Duration::from_secs(3600)));
        assert!(next.as_str().contains("outcome=failed") && next.as_str().ends_with("since=1h"));
    }

    #[test]
    fn a_malformed_filter_is_refused() {
        for query in ["outcome=green", "since=yesterday"] {
            assert!(parse(query).to_query(50, LogicalTime::ZERO).is_err(), "{query}");
        }
    }
}
