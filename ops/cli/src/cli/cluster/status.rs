//! `saltern cluster status`: shows the quorum and the failure tolerance, a few facts about the
//! cluster, and a table of the masters.
//!
//! Anything else about a master is mentioned below the table, and only if it needs attention.

use super::{CliError, Session};
use crate::output::Printable;
use crate::output::style::{self, BAD, HEAD, TEXT};
use crate::output::table::Table;
use saltern_api_types::endpoints::ShowClusterStatus;
use saltern_api_types::{BackupStatus, ClusterStatus, GatewayState, MemberStatus, TimingStatus};
use saltern_wire::Value;
use saltern_wire::master::MasterState;
use saltern_wire::time::{human_millis, latency};
use schemars::JsonSchema;
use serde::Serialize;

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

    /// Returns the lines between the headline and the table.
    ///
    /// The coverage says how many masters contributed to the minion count. The profile is the
    /// cluster's set of timeouts. The feature level determines which features the masters may use.
    fn summary(&self) -> Vec<String> {
        let status = &self.status;
        let leader = status.leader.as_deref().unwrap_or("unknown");
        let coverage = status.coverage.map(|coverage| format!(" ({coverage})")).unwrap_or_default();
        let profile = status.timing.as_ref().map_or_else(|| "unknown".into(), describe_profile);
        let (generation, version) = status.master_list;

        let mut lines = vec![
            format!("leader: {leader} (term {}), answered by {}", status.term, self.master),
            format!(
                "minions: {} connected{coverage}, {} accepted; open jobs: {}",
                status.minions_connected, status.minions_accepted, status.jobs_open
            ),
            format!("profile: {profile}; preferred region: {}", preferred_region(status)),
            format!("feature level: {}", status.level),
            format!(
                "cluster: {} (master list: generation {generation}, version {version})",
                status.cluster
            ),
            format!("CA fingerprint: {}", status.ca_fingerprint),
        ];
        lines.extend(status.backup.as_ref().map(describe_backups));
        lines.iter().map(|line| style::sanitize(line)).collect()
    }

    /// Builds the table of the masters, below `headline` and the summary.
    fn table_below(&self, headline: &str) -> Table {
        let mut table = Table::new(&[
            "MASTER",
            "ROLE",
            "REACHABLE",
            "LAST INDEX",
            "LAG",
            "ROUND TRIP",
            "VERSION",
            "REGION",
            "ZONE",
            "MINIONS",
            "API",
        ]);
        table.add_preamble(headline.lines());
        table.add_preamble(self.summary().iter().map(String::as_str).chain([""]));

        for member in &self.status.members {
            table.row([
                member.name.clone(),
                describe_role(member),
                if member.reachable { "yes" } else { "NO" }.into(),
                number_or_empty(member.last_log),
                number_or_empty(member.lag),
                round_trip(member),
                member.version.clone().unwrap_or_default(),
                member.region.clone(),
                member.zone.clone(),
                number_or_empty(member.minions),
                member.endpoints.api.to_string(),
            ]);
            for remark in remarks(member, self.status.level) {
                table.note(style::sanitize(&format!("{}: {remark}", member.name)));
            }
        }
        table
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

    fn text(&self) -> String {
        self.table_below(&self.headline()).text()
    }

    fn table(&self) -> Table {
        self.table_below(&style::strip_colors(&self.headline()))
    }
}

/// Describes the scheduled backups of the master that responded.
fn describe_backups(backup: &BackupStatus) -> String {
    let mut text = format!("backups: {} kept in {}; ", backup.kept, backup.dir);
    match backup.newest.as_ref().zip(backup.age_seconds) {
        Some((newest, age_seconds)) => {
            let age = human_millis(age_seconds.saturating_mul(1_000));
            text += &format!("the newest is {newest} ({age} old, {} bytes)", backup.bytes);
        }
        None => text += "no backup yet",
    }
    if let Some(cause) = &backup.failure {
        text += &format!("; the last attempt FAILED: {cause}");
    }
    text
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

/// Returns what is unusual about `member`, in a cluster that has the feature level `level`.
fn remarks(member: &MemberStatus, level: u32) -> Vec<String> {
    let mut remarks = Vec::new();
    if let Some(cause) = &member.quarantined {
        remarks.push(format!(
            "quarantined: {cause}; run `saltern-master rejoin` on that machine, then start the \
             master"
        ));
    }
    if let Some((_, progress)) = catch_up_progress(member) {
        remarks.push(format!("catching up: {progress}"));
    }
    if let Some(supported) = member.level.filter(|supported| *supported != level) {
        remarks.push(format!("supports feature level {supported}"));
    }

    if let Some(ports) = &member.gateway
        && ports.state != GatewayState::Listening
    {
        remarks.push(format!("gateway {ports}"));
    }
    if let Some(files) = &member.files {
        if files.missing > 0 || files.error.is_some() {
            remarks.push(files.to_string());
        }
        remarks.extend(files.problems.iter().cloned());
    }
    remarks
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
        let shown = page.text();
        let expected = "\nbackups: 2 kept in /b; the newest is x.archive (75 s old, 0 bytes)\n";
        assert!(shown.contains(expected), "{shown}");

        page.status.backup =
            Some(BackupStatus { failure: Some("the disk is full".into()), ..backup });
        let shown = page.text();
        assert!(
            shown.contains("no backup yet; the last attempt FAILED: the disk is full"),
            "{shown}"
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
        let page = page();
        let ClusterStatus { cluster, ca_fingerprint, .. } = &page.status;

        let expected = format!(
            "\
quorum: NO
failure tolerance: 0
leader: unknown (term 7), answered by m1
minions: 8 connected (1/2 masters), 8 accepted; open jobs: 0
profile: geo (auto); not yet on m2; preferred region: eu
feature level: 2
cluster: {cluster} (master list: generation 1, version 3)
CA fingerprint: {ca_fingerprint}

MASTER  ROLE      REACHABLE  LAST INDEX  LAG  ROUND TRIP  VERSION  REGION  ZONE  MINIONS  API
m1      leader    yes        120         0    1.23 ms     0.1.0    eu      a     8        {api}
m2      follower  NO         -           -    -           -        eu      a     -        {api}
",
            api = "10.0.0.1:4511"
        );
        assert_eq!(style::strip_colors(&text(&page, Format::Text)), expected);
        assert_eq!(text(&page, Format::Table), expected);
    }

    #[test]
    fn only_what_is_unusual_about_a_master_is_remarked() {
        assert!(remarks(&member("m1", true), 2).is_empty());
        assert_eq!(remarks(&member("m1", true), 1), ["supports feature level 2"]);

        let quarantined = MemberStatus { quarantined: Some("bad".into()), ..member("m2", false) };
        assert!(remarks(&quarantined, 2)[0].starts_with("quarantined: bad; run `saltern-master"));
    }
}
