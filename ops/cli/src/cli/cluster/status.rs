//! `saltern cluster status`: shows the quorum and the failure tolerance, followed by the details of
//! every master.

use super::{CliError, Session};
use crate::output::style::{self, BAD, HEAD, TEXT};
use crate::output::table::Table;
use crate::output::{Printable, nested};
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_api_types::{BackupStatus, ClusterStatus, MemberStatus, TimingStatus};
use saltern_wire::Value;
use saltern_wire::master::MasterState;
use saltern_wire::time::{human_millis, latency};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

/// Fetches and prints the cluster status, followed by any warnings. Returns the exit code 0.
pub(super) async fn run(session: &mut Session) -> Result<u8, CliError> {
    let response = session.client.send(ShowClusterStatus).await?;
    let master = response.master.clone();
    let status: ClusterStatus = session.unwrap_response(response)?;

    let mut warnings =
        Vec::from_iter(status.timing.as_ref().and_then(|timing| timing.latency_warning.clone()));
    for warning in &status.warnings {
        warnings.push(format!("{}: {}; {}", warning.subject, warning.text, warning.remedy));
    }

    session.screen.show(&Status { status, master })?;
    for warning in warnings {
        session.screen.warn(&warning)?;
    }

    Ok(0)
}

/// The status of the cluster, as reported by one master.
#[derive(Serialize, JsonSchema)]
pub(in crate::cli) struct Status {
    #[serde(flatten)]
    status: ClusterStatus,
    #[serde(rename = "answered_by")]
    master: String,
}

impl Status {
    /// Returns the first two lines of the output, which matter most in an incident: the quorum and
    /// the failure tolerance.
    fn headline(&self) -> String {
        let (quorum, color) = if self.status.quorum { ("yes", TEXT) } else { ("NO", BAD) };
        let tolerance = self.status.failure_tolerance;
        let tolerance_color = if self.status.lacks_tolerance() { BAD } else { TEXT };

        // A master whose own disk is full falls behind, and then has no quorum.
        let disks = self.status.full_disks_text().map(|text| format!(" ({text})"));
        let disks = style::sanitize(&disks.unwrap_or_default());
        let quorum_note = if self.status.quorum { "" } else { disks.as_str() };
        format!(
            "{}: {}{quorum_note}\n{}: {}{disks}\n",
            style::paint(HEAD, "quorum"),
            style::paint(color, quorum),
            style::paint(HEAD, "failure tolerance"),
            style::paint(tolerance_color, &tolerance.to_string())
        )
    }
}

/// Formats a number, or returns an empty string if it is unknown.
fn number_or_empty(number: Option<u64>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}

/// Formats the median round-trip time to `member`, or returns an empty string if it is unknown.
fn round_trip(member: &MemberStatus) -> String {
    // Prefer the median to the latest sample, which may have been taken in a busy moment.
    match member.round_trip.map(|stats| stats.p50_us).or(member.round_trip_us) {
        Some(micros) => latency(micros, 2),
        None => String::new(),
    }
}

impl Printable for Status {
    fn document(&self) -> Value {
        crate::output::document(self)
    }

    /// Formats the cluster status in Salt's nested style: the headline, facts about the cluster,
    /// the backups, and each master.
    ///
    /// The coverage says how many masters contributed to the minion count. The profile is the
    /// cluster's set of timeouts. The feature level determines which features the masters may use.
    fn nested(&self) -> String {
        let status = &self.status;
        let mut out = self.headline();

        let coverage = status.coverage.map(|coverage| format!(" ({coverage})")).unwrap_or_default();
        let facts = json!({
            "leader": status.leader.as_deref().unwrap_or("unknown"),
            "term": status.term,
            "cluster": status.cluster,
            "CA fingerprint": status.ca_fingerprint,
            "minions": format!(
                "{} connected{coverage}, {} accepted",
                status.minions_connected, status.minions_accepted
            ),
            "open jobs": status.jobs_open,
            "profile": status.timing.as_ref().map_or_else(|| "unknown".into(), describe_profile),
            "preferred region": preferred_region(status),
            "feature level": status.level,
            "master list": format!(
                "generation {}, version {}",
                status.master_list.0, status.master_list.1
            ),
            "answered by": self.master,
        });

        out += &nested::text(&facts, nested::ORDERED);
        if let Some(backup) = &status.backup {
            out += &nested::entry("backups", &backup_fields(backup), nested::ORDERED);
        }

        let members: saltern_wire::Map = status
            .members
            .iter()
            .map(|member| (member.name.clone(), member_fields(member)))
            .collect();
        out + &nested::entry("members", &members.into(), nested::ORDERED)
    }

    /// Formats the cluster status as a table with one row for each master, below the headline.
    fn table(&self) -> Table {
        let status = &self.status;
        let mut table = Table::new(&[
            "MASTER",
            "ROLE",
            "REACHABLE",
            "TERM",
            "LAST INDEX",
            "LAG",
            "ROUND TRIP",
            "VERSION",
            "REGION",
            "MINIONS",
            "API",
        ]);

        table.add_preamble(style::strip_colors(&self.headline()).lines());
        for member in &status.members {
            table.row([
                member.name.clone(),
                describe_role(member),
                if member.reachable { "yes" } else { "NO" }.into(),
                status.term.to_string(),
                number_or_empty(member.last_log),
                number_or_empty(member.lag),
                round_trip(member),
                member.version.clone().unwrap_or_default(),
                member.region.clone(),
                number_or_empty(member.minions),
                member.endpoints.api.to_string(),
            ]);
        }

        table
    }
}

/// Formats a master's software version and the newest feature level (cluster protocol version) that
/// it supports. The result is empty if the software version is unknown.
fn version(member: &MemberStatus) -> String {
    let level =
        member.level.map(|level| format!(" (supports feature level {level})")).unwrap_or_default();
    member.version.as_ref().map(|version| format!("{version}{level}")).unwrap_or_default()
}

/// Returns the fields that describe the scheduled backups of the master that responded.
fn backup_fields(backup: &BackupStatus) -> Value {
    let age = backup
        .age_seconds
        .map_or_else(|| "no backup yet".to_owned(), |age| human_millis(age.saturating_mul(1_000)));
    let last_attempt = match &backup.failure {
        Some(cause) => format!("FAILED: {cause}"),
        None => "done".to_owned(),
    };
    json!({
        "dir": backup.dir,
        "newest": backup.newest.as_deref().unwrap_or("none"),
        "age": age,
        "bytes": backup.bytes,
        "kept": backup.kept,
        "last attempt": last_attempt,
    })
}

/// Formats the cluster's timing profile (the set of timeouts that suits its network latency), and
/// names the masters that do not use it yet.
fn describe_profile(timing: &TimingStatus) -> String {
    let chosen = if timing.profile.fixed().is_none() { " (auto)" } else { "" };
    let other = if timing.mismatched_masters.is_empty() {
        String::new()
    } else {
        format!("; not yet on {}", timing.mismatched_masters.join(", "))
    };
    format!("{}{chosen}{other}", timing.timing)
}

fn preferred_region(status: &ClusterStatus) -> &str {
    let region = status.timing.as_ref().map_or("", |timing| timing.preferred_region.as_str());
    if region.is_empty() { "none" } else { region }
}

/// Formats a master's Raft role. Where these apply, appends how far it has caught up with the log,
/// that it is handing over its minions (draining), and that it lacks state or pillar files.
fn describe_role(member: &MemberStatus) -> String {
    let mut role = member.role.clone();
    if let Some((percent, _)) = catch_up_progress(member) {
        role += &format!(" {percent} %");
    }
    if member.state == MasterState::Draining {
        role += ", draining";
    }
    if member.files.as_ref().is_some_and(|files| files.missing > 0) {
        role += ", missing files";
    }
    role
}

/// Returns how far a joining master or learner has caught up with the log, as a percentage and as a
/// text with entry counts.
///
/// Returns `None` for other roles, or if the lag is unknown or negligible.
fn catch_up_progress(member: &MemberStatus) -> Option<(u64, String)> {
    /// The largest lag, in log entries, that is not shown, because it is replicated within a
    /// moment.
    const NEGLIGIBLE_LAG: u64 = 500;
    let last = member.last_log?;
    let lag = member.lag.filter(|lag| *lag > NEGLIGIBLE_LAG)?;
    if !matches!(member.role.as_str(), "joining" | "learner") {
        return None;
    }

    let total = last.saturating_add(lag);
    Some((
        last.saturating_mul(100) / total.max(1),
        format!("{last} of {total} log entries, {lag} behind"),
    ))
}

/// Returns the fields that the nested format shows for one master, the most important first. For a
/// master that is quarantined and must rejoin the cluster, returns the cause and the remedy instead
/// of its statistics.
fn member_fields(member: &MemberStatus) -> Value {
    let or_unknown = |text: String| if text.is_empty() { "unknown".to_owned() } else { text };
    if let Some(cause) = &member.quarantined {
        return json!({
            "role": member.role,
            "reachable": member.reachable,
            "cause": cause,
            "remedy": "run `saltern-master rejoin` on that machine, then start the master",
            "region": member.region,
            "zone": member.zone,
            "api": member.endpoints.api,
        });
    }

    let p99 = member
        .round_trip
        .map_or_else(String::new, |stats| format!(" (p99 {})", latency(stats.p99_us, 2)));
    let mut fields = json!({
        "role": describe_role(member),
        "reachable": member.reachable,
        "state": member.state,
        "catching up": catch_up_progress(member).map_or_else(|| "no".to_owned(), |(_, text)| text),
        "last index": or_unknown(number_or_empty(member.last_log)),
        "lag": or_unknown(number_or_empty(member.lag)),
        "round trip": or_unknown(round_trip(member) + &p99),
        "version": or_unknown(version(member)),
        "region": member.region,
        "zone": member.zone,
        "minions": or_unknown(number_or_empty(member.minions)),
        "api": member.endpoints.api,
    });

    if let Some(ports) = &member.gateway {
        fields["gateway"] = ports.to_string().into();
    }
    if let Some(files) = &member.files {
        fields["files"] = files.to_string().into();
        if !files.problems.is_empty() {
            fields["sources"] = files.problems.clone().into();
        }
    }

    fields
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Format, text};
    use saltern_api_types::{Coverage, RoundTrip};
    use saltern_model::profile::{Profile, ProfileChoice};
    use saltern_wire::crypto::Fingerprint;
    use saltern_wire::io::Address;
    use saltern_wire::master::Endpoints;
    use saltern_wire::{ClusterId, MasterId};

    fn member(name: &str, reachable: bool) -> MemberStatus {
        let at = |port| Address::new("10.0.0.1", port);
        MemberStatus {
            id: MasterId(1),
            name: name.into(),
            role: if reachable { "leader" } else { "follower" }.into(),
            state: MasterState::Active,
            endpoints: Endpoints {
                fanout: at(4505),
                session: at(4506),
                mesh: at(4510),
                api: at(4511),
            },
            region: "eu".into(),
            zone: "a".into(),
            reachable,
            quarantined: None,
            last_log: reachable.then_some(120),
            lag: reachable.then_some(0),
            files: None,
            round_trip_us: reachable.then_some(1_234),
            round_trip: reachable.then_some(RoundTrip { p50_us: 1_230, p99_us: 9_876, count: 100 }),
            minions: reachable.then_some(8),
            version: reachable.then(|| "0.1.0".into()),
            level: reachable.then_some(2),
            congestion_refusal: None,
            disk_full: false,
            gateway: None,
        }
    }

    fn page() -> Status {
        let status = ClusterStatus {
            cluster: ClusterId::from_bytes([1; 16]),
            clock: None,
            ca_fingerprint: Fingerprint([2; 32]),
            quorum: false,
            failure_tolerance: 0,
            leader: None,
            term: 7,
            members: vec![member("m1", true), member("m2", false)],
            minions_accepted: 8,
            minions_connected: 8,
            coverage: Some(Coverage { masters_heard: 1, masters_all: 2 }),
            jobs_open: 0,
            master_list: (1, 3),
            timing: Some(TimingStatus {
                profile: ProfileChoice::Auto,
                timing: Profile::Geo,
                mismatched_masters: vec!["m2".into()],
                latency_warning: Some("too far".into()),
                preferred_region: "eu".into(),
            }),
            level: 2,
            backup: None,
            warnings: Vec::new(),
        };

        Status { status, master: "m1".into() }
    }

    #[test]
    fn scheduled_backups_are_shown_with_their_age_and_their_failure() {
        let mut page = page();
        let backup = BackupStatus {
            dir: "/b".into(),
            newest: Some("x.archive".into()),
            kept: 2,
            ..BackupStatus::default()
        };

        page.status.backup = Some(BackupStatus { age_seconds: Some(75), ..backup.clone() });
        let nested = style::strip_colors(&text(&page, Format::Nested));
        assert!(
            nested.contains("age:\n        75 s") && nested.contains("last attempt:\n        done"),
            "{nested}"
        );

        page.status.backup =
            Some(BackupStatus { failure: Some("the disk is full".into()), ..backup });
        let nested = style::strip_colors(&text(&page, Format::Nested));
        assert!(
            nested.contains("no backup yet") && nested.contains("FAILED: the disk is full"),
            "{nested}"
        );
    }

    #[test]
    fn lagging_joiner_shows_its_catch_up_progress() {
        let joiner = MemberStatus {
            role: "joining".into(),
            last_log: Some(1_000),
            lag: Some(3_000),
            state: MasterState::Draining,
            ..member("m3", true)
        };

        assert_eq!(describe_role(&joiner), "joining 25 %, draining");
        assert_eq!(
            catch_up_progress(&joiner),
            Some((25, "1000 of 4000 log entries, 3000 behind".into()))
        );
        assert_eq!(describe_role(&member("m1", true)), "leader");
    }

    #[test]
    fn quorum_and_tolerance_come_first() {
        let nested = style::strip_colors(&text(&page(), Format::Nested));
        assert!(
            nested.starts_with(
                "quorum: NO\nfailure tolerance: 0\nleader:\n    unknown\nterm:\n    7\n"
            ),
            "{nested}"
        );

        // The details of the masters follow, in this order.
        let order = [
            "members:",
            "    m1:",
            "role:",
            "reachable:",
            "last index:",
            "0.1.0 (supports feature level 2)",
            "    m2:",
            "        unknown",
        ];

        let positions: Vec<usize> = order
            .iter()
            .map(|part| nested.find(part).unwrap_or_else(|| panic!("{part}: {nested}")))
            .collect();
        assert!(positions.is_sorted(), "{nested}");

        assert!(nested.contains("8 connected (1/2 masters), 8 accepted"), "{nested}");
        assert!(
            nested.contains("geo (auto); not yet on m2")
                && nested.contains("1.23 ms (p99 9.87 ms)"),
            "{nested}"
        );

        // The table format starts with the same two lines.
        let expect = "\
quorum: NO
failure tolerance: 0
MASTER  ROLE      REACHABLE  TERM  LAST INDEX  LAG  ROUND TRIP  VERSION  REGION  MINIONS  API
m1      leader    yes        7     120         0    1.23 ms     0.1.0    eu      8        10.0.0.1:4511
m2      follower  NO         7     -           -    -           -        eu      -        10.0.0.1:4511
";
        assert_eq!(text(&page(), Format::Table), expect);
    }
}
