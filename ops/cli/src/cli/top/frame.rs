//! Lays out the screen of `saltern cluster top`, without any I/O. Lines are truncated to the
//! terminal's width, and their number is fitted to its height.

use crate::output::style::{self, BAD, HEAD, KEY, TEXT, WARN};
use saltern_api_types::{ClusterStatus, JobSummary, MemberStatus};
use saltern_wire::LogicalTime;
use saltern_wire::text::fit_width;
use saltern_wire::time::{human, latency};
use std::time::Duration;

/// The window over which the job rate is computed, in microseconds of cluster time.
const RATE_WINDOW_US: u64 = 10_000_000;

/// The cluster data that one screen of `saltern cluster top` shows.
#[derive(Debug, Clone)]
pub struct TopView {
    /// The cluster status.
    pub status: ClusterStatus,
    /// The name of the master that responded.
    pub master: String,
    /// How stale the data is in milliseconds, if the responding master has no quorum and answered
    /// from its local copy. `None` if the data is current.
    pub stale_ms: Option<u64>,
    /// The cluster time of the response.
    pub as_of: LogicalTime,
    /// The rate at which jobs are submitted.
    pub rate: JobRate,
    /// The jobs that still wait for a return from some minion.
    pub active: Vec<JobSummary>,
}

/// The rate of job submissions, as a number of jobs in a window of time.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct JobRate {
    /// The number of jobs that were opened in the window.
    pub jobs: usize,
    /// The length of the window in seconds: 10, or less if the fetched list of jobs does not reach
    /// back that far.
    pub seconds: f64,
}

impl JobRate {
    /// Computes the rate of the jobs that were opened in the ten seconds before `now`. `newest`
    /// must be sorted newest first.
    #[expect(clippy::cast_precision_loss, reason = "a window of seconds has few digits")]
    pub fn from_jobs(newest: &[JobSummary], now: LogicalTime) -> Self {
        let now = now.unix_micros();
        let from = now.saturating_sub(RATE_WINDOW_US);
        let jobs = newest.iter().take_while(|job| job.opened.unix_micros() >= from).count();

        // If all listed jobs are inside the window, the list may be incomplete. Shorten the window
        // to the span that the list covers.
        let window = match newest.last() {
            Some(oldest) if jobs == newest.len() && jobs > 1 => {
                now.saturating_sub(oldest.opened.unix_micros()).clamp(1_000, RATE_WINDOW_US)
            }
            _ => RATE_WINDOW_US,
        };
        Self { jobs, seconds: window as f64 / 1e6 }
    }

    #[expect(clippy::cast_precision_loss, reason = "a page of jobs is a small number")]
    fn per_second(self) -> f64 {
        self.jobs as f64 / self.seconds
    }
}

/// One screen line with its colour codes, and its visible width in characters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Line {
    text: String,
    width: usize,
}

impl Line {
    /// Appends `text` in the given style.
    fn add(mut self, style: anstyle::Style, text: &str) -> Self {
        let text = style::sanitize(text);
        self.width += text.chars().count();
        self.text += &style::paint(style, &text);
        self
    }

    fn plain(self, text: &str) -> Self {
        self.add(style::PLAIN, text)
    }

    /// Returns the line's text, truncated with an ellipsis if it is wider than `width`.
    fn truncate(self, width: usize) -> String {
        if self.width <= width {
            return self.text;
        }
        // Drop all colours from a truncated line, because the cut could remove the code that resets
        // them.
        let kept: String =
            style::strip_colors(&self.text).chars().take(width.saturating_sub(1)).collect();
        kept + "…"
    }
}

/// Returns the lines of the whole screen: the header, the masters, the active jobs and the key
/// help.
///
/// `fetch_error` is the error of the latest refresh if it failed, and `age` is the time since
/// `view` was fetched. `scrolled` is the number of jobs scrolled past, which this function clamps
/// to the end of the list.
pub fn frame(
    view: &TopView,
    fetch_error: Option<&str>,
    age: Duration,
    (width, height): (usize, usize),
    scrolled: &mut usize,
) -> Vec<String> {
    let mut lines = header_lines(view, fetch_error, age);
    lines.push(Line::default());
    lines.extend(master_lines(&view.status));
    lines.push(Line::default());

    // The jobs get the rows that remain, apart from their heading and the key help.
    let columns = Columns::for_screen_width(width);
    let mut jobs = job_lines(view, columns);
    let job_rows = height.saturating_sub(lines.len() + 2);
    *scrolled = (*scrolled).min(jobs.len().saturating_sub(job_rows));
    let Columns { user, function } = columns;
    let heading = format!(
        "{:20}  {:>7}  {:>9}  {:user$}  {:function$}  {}",
        "SLOWEST JOBS", "AGE", "RETURNED", "USER", "FUNCTION", "TARGET"
    );
    lines.push(Line::default().add(HEAD, &heading));
    if jobs.is_empty() {
        lines.push(Line::default().plain("no jobs are waiting for minions"));
    }

    let shown = jobs.drain(..).skip(*scrolled).take(job_rows);
    lines.extend(shown);

    // Cut or pad to the screen's height, so that the key help is on the last row.
    lines.truncate(height.saturating_sub(1));
    lines.resize(height.saturating_sub(1), Line::default());

    lines.push(
        Line::default()
            .add(KEY, "q")
            .plain(" quit  ")
            .add(KEY, "r")
            .plain(" refresh  ")
            .add(KEY, "↑↓")
            .plain(" scroll"),
    );

    lines.into_iter().map(|line| line.truncate(width)).collect()
}

/// Returns the header lines: time, quorum, leader, and counts of minions and jobs. Adds a warning
/// if the data is stale, and `fetch_error` with the data's `age` if the last refresh failed.
fn header_lines(view: &TopView, fetch_error: Option<&str>, age: Duration) -> Vec<Line> {
    let TopView { status, master, stale_ms, rate, active, .. } = view;
    let (quorum, color) = if status.quorum { ("yes", TEXT) } else { ("NO", BAD) };
    let tolerance_color = if status.lacks_tolerance() { BAD } else { TEXT };
    let title_line = Line::default()
        .add(HEAD, "saltern cluster top")
        .plain(&format!("  {}  as seen by {master}", view.as_of));

    let quorum_line = Line::default()
        .plain("quorum ")
        .add(color, quorum)
        .plain("  failure tolerance ")
        .add(tolerance_color, &status.failure_tolerance.to_string())
        .plain(&format!(
            "  leader {}  term {}",
            status.leader.as_deref().unwrap_or("none"),
            status.term
        ));

    // To keep the line short, mention how many masters responded only if some did not.
    let partial_coverage = status.coverage.filter(|coverage| !coverage.is_complete());
    let partial_coverage =
        partial_coverage.map(|coverage| format!(" ({coverage})")).unwrap_or_default();
    let counts_line = Line::default().plain(&format!(
        "minions {} of {} connected{partial_coverage}   jobs/s {:.1}   open jobs {}   listed {}",
        status.minions_connected,
        status.minions_accepted,
        rate.per_second(),
        status.jobs_open,
        active.len()
    ));

    let mut lines = vec![title_line, quorum_line, counts_line];
    if let Some(stale_ms) = stale_ms {
        lines.push(
            Line::default()
                .add(WARN, &format!("no quorum: this data is {} s old", stale_ms / 1_000)),
        );
    }

    if let Some(fetch_error) = fetch_error {
        lines.push(
            Line::default()
                .add(BAD, &format!("{fetch_error} (last refreshed {} s ago)", age.as_secs())),
        );
    }

    lines
}

/// Returns the table of masters: a heading and one line for each master.
fn master_lines(status: &ClusterStatus) -> Vec<Line> {
    let name_width =
        status.members.iter().map(|member| member.name.len()).max().unwrap_or(0).max(6);
    let region_width =
        status.members.iter().map(|member| member.region.len()).max().unwrap_or(0).max(6);
    let heading = format!(
        "{:name_width$}  {:10}  {:region_width$}  {:>8}  {:>8}  {:>9}  {:>9}  {}",
        "MASTER", "ROLE", "REGION", "MINIONS", "LAG", "RTT P50", "RTT P99", "VERSION"
    );
    let mut lines = vec![Line::default().add(HEAD, &heading)];
    lines.extend(status.members.iter().map(|member| master_line(member, name_width, region_width)));
    lines
}

/// Returns the table line for one master. The widths are those of the name and region columns.
fn master_line(member: &MemberStatus, name_width: usize, region_width: usize) -> Line {
    let number = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |n| n.to_string());
    let round_trip = |us: Option<u64>| us.map_or_else(|| "-".to_owned(), |us| latency(us, 2));

    let (role, color) = match (&member.quarantined, member.reachable, member.role.as_str()) {
        (Some(_), ..) => ("quarantine", BAD),
        // Not quarantined, but unreachable.
        (None, false, _) => ("no reply", BAD),
        // A reachable master shows its role, and the leader stands out.
        (None, true, "leader") => ("leader", TEXT),
        (None, true, role) => (role, style::PLAIN),
    };

    let version = member.version.as_deref().unwrap_or("-");
    Line::default()
        .add(KEY, &format!("{:name_width$}", member.name))
        .plain("  ")
        .add(color, &format!("{role:10}"))
        .plain(&format!(
            "  {:region_width$}  {:>8}  {:>8}  {:>9}  {:>9}  {version}",
            member.region,
            number(member.minions),
            number(member.lag),
            round_trip(member.round_trip.map(|stats| stats.p50_us)),
            round_trip(member.round_trip.map(|stats| stats.p99_us))
        ))
}

/// The widths of the user and function columns in the job table, in characters.
#[derive(Debug, Clone, Copy)]
struct Columns {
    user: usize,
    function: usize,
}

impl Columns {
    /// Returns the column widths for a screen of `width` characters. A narrow screen gets narrow
    /// columns, to leave space for the target.
    fn for_screen_width(width: usize) -> Self {
        if width < 110 { Self { user: 8, function: 14 } } else { Self { user: 12, function: 28 } }
    }
}

/// Returns one table line for each active job, oldest first.
fn job_lines(view: &TopView, Columns { user, function }: Columns) -> Vec<Line> {
    let mut jobs: Vec<&JobSummary> = view.active.iter().collect();
    jobs.sort_by_key(|job| (job.opened, job.jid));

    let line = |job: &&JobSummary| {
        let age = view.as_of.unix_micros().saturating_sub(job.opened.unix_micros()) / 1_000_000;
        let returned = format!("{}/{}", job.returned, job.targeted);
        Line::default().add(KEY, &job.jid.to_string()).plain(&format!(
            " {:>8}  {returned:>9}  {:user$}  {:function$}  {}",
            human(Duration::from_secs(age)),
            fit_width(&job.user, user),
            fit_width(&job.function, function),
            job.target
        ))
    };
    jobs.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn job(seconds: u64, function: &str) -> JobSummary {
        serde_json::from_value(json!({
            "jid": format!("202611230006{seconds:02}290107"),
            "fun": function, "arguments": [], "user": "root",
            "target": {"kind": "glob", "expression": "*"},
            "opened": 1_795_392_390_000_000_u64 + seconds * 1_000_000,
            "state": "open", "targeted": 10, "returned": 3,
        }))
        .expect("a job")
    }

    /// Returns a view of three masters, of which m3 is unreachable, with two active jobs.
    fn sample_view() -> TopView {
        let member = |name: &str, role: &str, reachable: bool| {
            json!({
                "id": 1, "name": name, "role": role, "state": "active",
                "region": "eu", "zone": "", "reachable": reachable,
                "endpoints": {"fanout": "m:1", "session": "m:2", "mesh": "m:3", "api": "m:4"},
                "lag": 0, "minions": 7,
                "round_trip": {"p50_us": 300, "p99_us": 1_250, "count": 9}, "version": "0.1.0",
            })
        };

        let status = json!({
            "cluster": "00".repeat(16), "ca_fingerprint": "ab".repeat(32),
            "quorum": true, "failure_tolerance": 1, "leader": "m1", "term": 2,
            "members": [
                member("m1", "leader", true),
                member("m2", "follower", true),
                member("m3", "follower", false)
            ],
            "minions_accepted": 20, "minions_connected": 19, "masters_heard": 2, "masters_all": 3,
            "jobs_open": 2, "level": 1, "master_list": [1, 4],
        });

        let as_of = LogicalTime::from_unix_micros(1_795_392_390_000_000 + 60_000_000);
        let active = vec![job(50, "test.ping"), job(2, "cmd.run")];
        let rate = JobRate { jobs: 25, seconds: 10.0 };
        TopView {
            status: serde_json::from_value(status).expect("a status"),
            master: "m1".into(),
            stale_ms: None,
            as_of,
            rate,
            active,
        }
    }

    fn plain_lines(view: &TopView, size: (usize, usize), scrolled: &mut usize) -> Vec<String> {
        let lines = frame(view, None, Duration::ZERO, size, scrolled);
        lines.iter().map(|line| style::strip_colors(line).trim_end().to_owned()).collect()
    }

    #[test]
    fn screen_shows_masters_and_the_oldest_jobs() {
        let lines = plain_lines(&sample_view(), (120, 14), &mut 0);
        assert_eq!(lines.len(), 14);
        assert_eq!(lines[1], "quorum yes  failure tolerance 1  leader m1  term 2");
        assert_eq!(
            lines[2],
            "minions 19 of 20 connected (2/3 masters)   jobs/s 2.5   open jobs 2   listed 2"
        );
        assert_eq!(
            lines[5],
            "m1      leader      eu             7         0    0.30 ms    1.25 ms  0.1.0"
        );
        assert!(lines[7].starts_with("m3      no reply"), "{lines:?}");
        assert_eq!(
            lines[10],
            "20261123000602290107     58 s       3/10  root          cmd.run                       *"
        );
        assert_eq!(lines[13], "q quit  r refresh  ↑↓ scroll");
    }

    #[test]
    fn frame_fits_any_screen_size() {
        for (width, height) in [(80, 24), (200, 50), (20, 5), (1, 1), (10, 2)] {
            let mut view = sample_view();
            view.stale_ms = Some(9_000);
            view.active = (0..60)
                .map(|second| job(second, "module.with_a_very_long_name_of_a_function"))
                .collect();
            let lines =
                frame(&view, Some("no master"), Duration::from_secs(3), (width, height), &mut 0);
            assert_eq!(lines.len(), height);
            assert!(
                lines.iter().all(|line| style::strip_colors(line).chars().count() <= width),
                "{lines:?}"
            );
        }
    }

    #[test]
    fn scrolling_ends_at_the_last_job() {
        let mut view = sample_view();
        view.active = (0..60).map(|second| job(second, "test.ping")).collect();
        let mut scrolled = 1_000;
        let lines = plain_lines(&view, (120, 24), &mut scrolled);
        assert!(
            scrolled < 60 && lines.iter().any(|line| line.starts_with("20261123000659290107")),
            "{scrolled} {lines:?}"
        );
    }

    #[test]
    fn rate_window_shrinks_to_the_listed_jobs() {
        let now = LogicalTime::from_unix_micros(1_795_392_390_000_000 + 60_000_000);
        let newest: Vec<JobSummary> =
            [59, 58, 55, 20].map(|second| job(second, "test.ping")).into();
        assert_eq!(JobRate::from_jobs(&newest, now), JobRate { jobs: 3, seconds: 10.0 });
        assert_eq!(JobRate::from_jobs(&newest[..2], now), JobRate { jobs: 2, seconds: 2.0 });
        assert_eq!(JobRate::from_jobs(&[], now), JobRate { jobs: 0, seconds: 10.0 });
    }
}
