//! Turns the cluster status and doctor's measurements into findings, without any I/O.
//!
//! A finding states the measured value, the limit if there is one, and the recommended fix.

use super::Finding;
use saltern_wire::api::{ClusterStatus, ClusterWarning, MemberStatus, MinionView};
use saltern_wire::key::{CLONED, remedy_for_clone};
use saltern_wire::profile::{Profile, ProfileChoice};
use saltern_wire::time::latency;
use std::collections::BTreeMap;

/// The replication lag, in log entries, above which a master gets a warning. A cluster under load
/// commits this many entries in a few seconds.
const LAG_WARNING: u64 = 10_000;

/// The p99 fsync latency, in microseconds, from which the disk gets a warning, because it slows
/// down every write.
const SYNC_WARNING_US: u64 = 20_000;

/// The p99 fsync latency, in microseconds, from which the disk gets an error, because it delays
/// Raft heartbeats at the timeouts that are used on a LAN.
const SYNC_ERROR_US: u64 = 100_000;

/// The percentage of free disk space below which a warning is given. A snapshot and its copy must
/// fit next to the data.
const FREE_WARNING_PERCENT: u64 = 15;

/// The percentage of free disk space below which an error is given, because the master will soon
/// refuse writes.
const FREE_ERROR_PERCENT: u64 = 5;

/// The number of file descriptors that a master needs without any minions, for its Raft log, its
/// database, its connections to other masters and its API.
const DESCRIPTORS_BASE: u64 = 2_048;

/// The number of file descriptors that each connected minion uses on a master: one for its session
/// and one for its subscription to broadcasts.
const DESCRIPTORS_PER_MINION: u64 = 2;

/// The difference between a master's clock and this machine's, in seconds, above which a warning is
/// given. It is small because operators compare the timestamps in lists.
const CLOCK_WARNING_S: u64 = 2;

/// The difference between a master's clock and this machine's, in seconds, above which an error is
/// given.
const CLOCK_ERROR_S: u64 = 60;

/// The remaining validity of a certificate, in days, below which a warning is given.
const CERTIFICATE_WARNING_DAYS: i64 = 30;

/// The age, in seconds, above which the newest scheduled backup gets a warning. Scheduled backups
/// run at least daily.
const BACKUP_OLD_S: u64 = 2 * 86_400;

/// The results of probing one master's ports, certificate and clock from this machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MasterProbe {
    /// The master's name.
    pub name: String,
    /// The probed ports, each as its purpose, its address, and the connection error if it is
    /// unreachable.
    pub ports: Vec<(&'static str, String, Option<String>)>,
    /// The number of days until the master's certificate expires, or the reason why it is not
    /// trusted. `None` if the API port was unreachable.
    pub certificate: Option<Result<i64, String>>,
    /// The number of seconds by which the master's clock is ahead of this machine's (negative if
    /// behind). `None` if the master did not report its time.
    pub clock_ahead_s: Option<i64>,
}

/// The measurements that doctor took on this machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalMeasurements {
    /// The data directory whose disk was measured.
    pub dir: String,
    /// The median and 99th-percentile latency of a synced 4 KiB write, in microseconds, or the
    /// reason why it could not be measured.
    pub sync_us: Option<Result<(u64, u64), String>>,
    /// The free and the total size of the directory's disk, in bytes.
    pub space: Option<(u64, u64)>,
    /// The open-file limit of each `saltern-master` process on this machine, by process id.
    pub files_max: BTreeMap<u32, u64>,
    /// Whether systemd reports the clock as synchronised. `None` if that is unknown.
    pub clock_synced: Option<bool>,
}

/// Returns an error finding if `minion` has been cloned (several hosts use its identity) or reports
/// a storage error, and otherwise `None`.
pub fn judge_minion(minion: &MinionView) -> Option<Finding> {
    let id = minion.id.as_str();
    if minion.cloned.is_some() {
        return Some(Finding::error("minions", id, CLONED, remedy_for_clone(&minion.id)));
    }

    let remedy = format!(
        "make room, or make the directory writable: by `saltern run {id} cmd.run …` while its \
         reserve lasts, else on the host"
    );
    minion.storage_error.as_ref().map(|error| Finding::error("minions", id, error, remedy))
}

/// Returns a warning about the minions that cannot reach their master's fan-out (its publish port),
/// or `None` if there are none.
///
/// These minions share one finding, because a single firewall rule or proxy is usually the cause.
pub fn judge_fanout(minions: &[MinionView]) -> Option<Finding> {
    let mut affected =
        minions.iter().filter_map(|minion| Some((&minion.id, minion.fanout_error.as_ref()?)));
    let (first, error) = affected.next()?;
    let subject = match affected.count() {
        0 => first.to_string(),
        others => format!("{first} and {others} more"),
    };

    let text = format!(
        "cannot reach the master's fan-out ({error}); \
         every job goes through the session instead, which is slower in a large fleet"
    );
    let remedy = "let the masters' publish_port through, or set `publish_port` on the minions to \
                  the forwarded port; `saltern minion list` names the minions, \
                  and the runbook proxy.md has the details";
    Some(Finding::warning("minions", &subject, text, remedy))
}

/// Evaluates the cluster status: quorum, members, files, versions, latency, backups and the
/// cluster's own warnings.
///
/// `answered_by` names the master that reported `status`, and `own_version` is the version of this
/// program.
pub fn judge_cluster(status: &ClusterStatus, answered_by: &str, own_version: &str) -> Vec<Finding> {
    let mut findings = vec![judge_quorum(status)];
    findings.extend(status.members.iter().map(judge_member));
    findings.extend(status.members.iter().filter_map(judge_revisions));
    findings.extend(status.members.iter().flat_map(judge_sources));
    findings.push(judge_versions(status, own_version));
    findings.push(judge_round_trips(status, answered_by));
    findings.extend(judge_profile(status));
    findings.extend(judge_backups(status, answered_by));
    findings.extend(status.warnings.iter().map(judge_warning));
    findings
}

/// Converts a warning that the cluster itself reports into a finding.
fn judge_warning(warning: &ClusterWarning) -> Finding {
    let finding = if warning.is_error { Finding::error } else { Finding::warning };
    finding(&warning.check, &warning.subject, warning.text.clone(), warning.remedy.clone())
}

/// Returns a warning if the cluster has switched itself from the LAN timing profile (a set of
/// timeouts) to a slower one. The cluster never switches back without an operator.
fn judge_profile(status: &ClusterStatus) -> Option<Finding> {
    let timing = status.timing.as_ref()?;
    let profile = timing.timing;
    if timing.profile != ProfileChoice::Auto || profile == Profile::Lan {
        return None;
    }

    let text = format!(
        "the cluster slowed itself from the profile lan to {profile}, so a failover takes longer. \
         It measured high latency between its masters, which distance or CPU load can cause"
    );
    let remedy = format!(
        "if the masters were overloaded, undo this with `saltern config set profile auto`; \
         if they are far apart, confirm it with `saltern config set profile {profile}`"
    );
    Some(Finding::warning("profile", "cluster", text, remedy))
}

/// Evaluates the quorum. No quorum is an error. A failure tolerance of 0 is an error too, except in
/// a cluster with a single voter, where it is a warning.
fn judge_quorum(status: &ClusterStatus) -> Finding {
    let voters = status.members.iter().filter(|member| is_voter(member)).count();
    let text = format!(
        "quorum {}, failure tolerance {}, {voters} voters, leader {}",
        if status.quorum { "yes" } else { "NO" },
        status.failure_tolerance,
        status.leader.as_deref().unwrap_or("none")
    );

    if !status.quorum {
        let remedy =
            "bring masters back; where they are lost for ever: saltern-master recover plan";
        return Finding::error("quorum", "cluster", text, remedy);
    }

    match (status.failure_tolerance, voters) {
        (0, 1) => Finding::warning(
            "quorum",
            "cluster",
            text,
            "one master survives no failure: join two more",
        ),
        (0, _) => Finding::error(
            "quorum",
            "cluster",
            text,
            "the next loss stops all writes: bring the missing voters back",
        ),
        _ => Finding::ok("quorum", "cluster", text),
    }
}

fn is_voter(member: &MemberStatus) -> bool {
    matches!(member.role.as_str(), "leader" | "follower")
}

/// Evaluates one master: an error if it is quarantined or unreachable, and a warning if it lags far
/// behind the log.
fn judge_member(member: &MemberStatus) -> Finding {
    let name = &member.name;
    if let Some(cause) = &member.quarantined {
        let text = format!("it no longer takes part: {cause}");
        return Finding::error(
            "members",
            name,
            text,
            format!("join it anew under a fresh number: saltern-master rejoin on {name}"),
        );
    }

    if !member.reachable {
        let remedy = format!(
            "look at it: systemctl status saltern-master on {name}, then the network to it"
        );
        return Finding::error("members", name, "it does not answer", remedy);
    }

    match member.lag {
        Some(lag) if lag > LAG_WARNING => {
            let remedy =
                "it catches up by itself, unless its disk or link is too slow for the load";
            Finding::warning(
                "members",
                name,
                format!("{} that lacks {lag} entries", member.role),
                remedy,
            )
        }
        lag => Finding::ok("members", name, format!("{}, lag {}", member.role, lag.unwrap_or(0))),
    }
}

/// Evaluates whether a master holds the revisions of the state and pillar files that it should
/// serve. Returns `None` if the master reported nothing about its files.
fn judge_revisions(member: &MemberStatus) -> Option<Finding> {
    let name = &member.name;
    let files = member.files.as_ref()?;
    let text = format!("it {files}");
    Some(if files.lost > 0 {
        Finding::error(
            "revisions",
            name,
            text,
            "bring back a master that has them, or push the same files again",
        )
    } else if files.error.is_some() {
        Finding::error(
            "revisions",
            name,
            text,
            format!("mend that on {name}; it then catches up by itself"),
        )
    } else if files.missing > 0 {
        Finding::warning(
            "revisions",
            name,
            text,
            "it fetches them by itself; meanwhile its minions ask other masters",
        )
    } else {
        Finding::ok("revisions", name, text)
    })
}

/// Returns an error finding for each problem that a master has with the sources of its state and
/// pillar files, such as directories and Git remotes.
fn judge_sources(member: &MemberStatus) -> impl Iterator<Item = Finding> {
    let remedy = "mend that; until then the former revision is served";
    let problems = member.files.iter().flat_map(|files| &files.problems);
    problems.map(move |problem| Finding::error("sources", &member.name, problem.clone(), remedy))
}

/// Warns if the masters run different versions, or a version other than `own_version`, which is
/// this program's.
fn judge_versions(status: &ClusterStatus, own_version: &str) -> Finding {
    let mut masters_by_version: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in &status.members {
        if let Some(version) = &member.version {
            masters_by_version.entry(version).or_default().push(&member.name);
        }
    }

    let descriptions: Vec<String> = masters_by_version
        .iter()
        .map(|(version, names)| format!("{version} ({})", names.join(", ")))
        .collect();
    let text = format!(
        "masters run {}; feature level {}; this program is {own_version}",
        descriptions.join(" and "),
        status.level
    );

    // The feature level determines which features are in use. It rises only once all masters
    // support the next one.
    if masters_by_version.len() > 1 {
        Finding::warning(
            "versions",
            "cluster",
            text,
            "finish the upgrade: new features wait for the last master",
        )
    } else if masters_by_version.keys().next().is_some_and(|version| *version != own_version) {
        Finding::warning("versions", "cluster", text, "install the same version of this program")
    } else {
        Finding::ok("versions", "cluster", text)
    }
}

/// Evaluates whether the latency between the masters suits the cluster's timing profile (its set of
/// timeouts), and whether all masters use that profile. The round trips were measured from the
/// master `answered_by`.
fn judge_round_trips(status: &ClusterStatus, answered_by: &str) -> Finding {
    let worst = status
        .members
        .iter()
        .filter_map(|member| Some((member.round_trip?.p99_us, &member.name)))
        .max();

    let Some(timing) = &status.timing else {
        return Finding::warning(
            "round_trips",
            "cluster",
            "the master does not report its timing",
            "upgrade it",
        );
    };

    let slowest_link = worst.map_or_else(
        || "nothing measured yet".to_owned(),
        |(us, name)| format!("p99 from {answered_by} at most {} (to {name})", latency(us, 2)),
    );
    let text = format!("{slowest_link}; heartbeat {} ms", timing.timing.timing().heartbeat_ms);
    if let Some(latency_warning) = &timing.latency_warning {
        let remedy = "relieve the masters or their network, or let the cluster choose: \
                      saltern config set profile auto";
        return Finding::error(
            "round_trips",
            "cluster",
            format!("{text}; {latency_warning}"),
            remedy,
        );
    }

    if timing.mismatched_masters.is_empty() {
        Finding::ok("round_trips", "cluster", text)
    } else {
        // Some masters still run with another profile. They restart one at a time to adopt the new
        // one.
        let text =
            format!("{text}; another timing runs on {}", timing.mismatched_masters.join(", "));
        Finding::warning(
            "round_trips",
            "cluster",
            text,
            "each starts anew in its turn; where one does not, restart it",
        )
    }
}

/// Evaluates the scheduled backups of the master `answered_by`. Returns `None` if that master
/// reports no backup schedule.
fn judge_backups(status: &ClusterStatus, answered_by: &str) -> Option<Finding> {
    let backup = status.backup.as_ref()?;
    if let Some(failure) = &backup.failure {
        let remedy =
            format!("fix the cause, or set `backup_dir` on {answered_by} to another directory");
        return Some(Finding::error(
            "backups",
            answered_by,
            format!("the last backup failed: {failure}"),
            remedy,
        ));
    }

    Some(match backup.age_seconds {
        Some(age) if age > BACKUP_OLD_S => {
            let text = format!("the newest backup is {} h old", age / 3_600);
            Finding::warning(
                "backups",
                answered_by,
                text,
                format!("look at {} and at the log of {answered_by}", backup.dir),
            )
        }
        Some(age) => Finding::ok(
            "backups",
            answered_by,
            format!("{} kept, the newest {} min old", backup.kept, age / 60),
        ),
        None => Finding::warning(
            "backups",
            answered_by,
            "none is made yet",
            "wait for the first, or saltern snapshot save FILE",
        ),
    })
}

/// Evaluates the probes of all masters, and returns findings about each master's ports, certificate
/// and clock.
pub fn judge_probes(probes: &[MasterProbe]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for master in probes {
        // A port has a `cause` only if the connection to it failed.
        let closed: Vec<String> = master
            .ports
            .iter()
            .filter_map(|(purpose, address, cause)| {
                Some(format!("{purpose} {address} ({})", cause.as_ref()?))
            })
            .collect();

        findings.push(if closed.is_empty() {
            let open: Vec<&str> =
                master.ports.iter().map(|(_, address, _)| address.as_str()).collect();
            Finding::ok("ports", &master.name, format!("open: {}", open.join(" ")))
        } else {
            let remedy =
                "let 4505, 4506, 4510 and 4511 through, and see that saltern-master runs there";
            Finding::error(
                "ports",
                &master.name,
                format!("not reached from here: {}", closed.join(", ")),
                remedy,
            )
        });

        findings.extend(judge_certificate(master));
        findings.extend(judge_clock(master));
    }

    findings
}

/// Returns a warning if this machine seems to be outside the masters' network, and otherwise
/// `None`.
///
/// This is the case if the API responded over HTTPS at `server`, but no port at any master's own
/// address is reachable. The closed ports then prove nothing about the masters.
pub fn judge_outside(probes: &[MasterProbe], server: &str) -> Option<Finding> {
    let mut ports = probes.iter().flat_map(|master| &master.ports);
    let is_outside = server.starts_with("https://") && ports.all(|(_, _, error)| error.is_some());

    is_outside.then(|| {
        let text = format!(
            "the cluster answers at {server}, but the masters' own addresses are not reachable \
             from here, so their ports, certificates and clocks were not checked"
        );
        Finding::warning("ports", "cluster", text, "run `saltern doctor` on a master to check them")
    })
}

/// Evaluates a master's certificate: an error if it is untrusted or expired, and a warning if it
/// expires soon. Returns `None` if no certificate was obtained.
fn judge_certificate(master: &MasterProbe) -> Option<Finding> {
    let name = &master.name;
    Some(match master.certificate.as_ref()? {
        Err(cause) => {
            let remedy = "it is not a master of this cluster, or was bootstrapped anew: \
                          saltern cluster remove, then join it again";
            Finding::error(
                "certificates",
                name,
                format!("its certificate is not trusted: {cause}"),
                remedy,
            )
        }

        // `days` is the time until the certificate expires, and is negative if it has expired.
        Ok(days) if *days < CERTIFICATE_WARNING_DAYS => {
            let remedy = "give it a new certificate: see the runbook on certificates";
            if *days < 0 {
                Finding::error(
                    "certificates",
                    name,
                    format!("its certificate ended {} days ago", -days),
                    remedy,
                )
            } else {
                Finding::warning(
                    "certificates",
                    name,
                    format!("its certificate ends in {days} days"),
                    remedy,
                )
            }
        }
        Ok(days) => Finding::ok(
            "certificates",
            name,
            format!("signed by the cluster's CA, ends in {days} days"),
        ),
    })
}

/// Evaluates the difference between a master's clock and this machine's. Returns `None` if the
/// master did not report its time.
fn judge_clock(master: &MasterProbe) -> Option<Finding> {
    let ahead = master.clock_ahead_s?;
    let text = match ahead {
        0 => "the same as here".to_owned(),
        1.. => format!("{ahead} s ahead of this machine's"),
        _ => format!("{} s behind this machine's", -ahead),
    };
    let remedy = "let chrony or systemd-timesyncd set both clocks; \
                  a single wrong clock does not change cluster time";
    Some(match ahead.unsigned_abs() {
        0..=CLOCK_WARNING_S => Finding::ok("clock", &master.name, text),
        apart if apart <= CLOCK_ERROR_S => Finding::warning("clock", &master.name, text, remedy),
        _ => Finding::error("clock", &master.name, text, remedy),
    })
}

/// Evaluates the measurements of this machine: clock synchronisation, fsync latency, free disk
/// space and open-file limits.
pub fn judge_local(local: &LocalMeasurements, status: &ClusterStatus) -> Vec<Finding> {
    let here = "this machine";
    let mut findings = Vec::new();
    match local.clock_synced {
        Some(true) => {
            findings.push(Finding::ok("clock", here, "the system says that it is synchronised"))
        }
        Some(false) => {
            let remedy = "start chrony or systemd-timesyncd";
            findings.push(Finding::warning(
                "clock",
                here,
                "the system says that its clock is not synchronised",
                remedy,
            ));
        }
        None => {}
    }

    findings
        .extend(local.sync_us.as_ref().map(|measured| judge_sync_latency(&local.dir, measured)));
    if let Some((free, total)) = local.space.filter(|(_, total)| *total > 0) {
        let percent = free.saturating_mul(100) / total;
        let text =
            format!("{percent} % of the disk of {} are free ({} MiB)", local.dir, free / (1 << 20));
        let remedy =
            "free some, or lower keep_jobs_seconds: saltern config set keep_jobs_seconds 3600";
        findings.push(match percent {
            0..FREE_ERROR_PERCENT => Finding::error("disk", here, text, remedy),
            FREE_ERROR_PERCENT..FREE_WARNING_PERCENT => {
                Finding::warning("disk", here, text, remedy)
            }
            _ => Finding::ok("disk", here, text),
        });
    }

    // After a failover, a single master may have to hold the connections of all minions.
    let needed = DESCRIPTORS_BASE + DESCRIPTORS_PER_MINION * status.minions_accepted;
    for (process, files_max) in &local.files_max {
        let text = format!(
            "saltern-master (process {process}) may open {files_max} files; \
             it needs {needed} if all {} minions come to it",
            status.minions_accepted
        );

        findings.push(if *files_max < needed {
            Finding::error(
                "limits",
                here,
                text,
                "raise LimitNOFILE of saltern-master.service, then restart it",
            )
        } else {
            Finding::ok("limits", here, text)
        });
    }

    findings
}

/// Evaluates the fsync latency in `dir`. `measured` holds the median and the 99th percentile in
/// microseconds, or the reason why the measurement failed.
fn judge_sync_latency(dir: &str, measured: &Result<(u64, u64), String>) -> Finding {
    let here = "this machine";
    match measured {
        Err(cause) => Finding::warning(
            "disk",
            here,
            format!("no sync was measured in {dir}: {cause}"),
            "run it on a master, as its user, or give --data-dir",
        ),
        Ok((p50, p99)) => {
            let text = format!(
                "a synced write of 4 KiB in {dir} takes {} (p99 {})",
                latency(*p50, 2),
                latency(*p99, 2)
            );
            let remedy =
                "give the log a disk of its own with power-loss protection, or fewer neighbours";
            match *p99 {
                0..SYNC_WARNING_US => Finding::ok("disk", here, text),
                SYNC_WARNING_US..SYNC_ERROR_US => Finding::warning("disk", here, text, remedy),
                _ => Finding::error("disk", here, text, remedy),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;
    use serde_json::json;

    fn member_of(name: &str, role: &str) -> serde_json::Value {
        json!({
            "id": 1, "name": name, "role": role, "state": "active",
            "region": "", "zone": "", "reachable": true,
            "endpoints": {
                "fanout": "m:4505", "session": "m:4506", "mesh": "m:4510", "api": "m:4511"
            },
            "lag": 0,
            "version": "0.1.0",
            "round_trip": {"p50_us": 300, "p99_us": 1_250, "count": 9},
        })
    }

    /// Returns the status of a healthy three-master cluster, after `change` has edited its JSON.
    fn status(change: impl FnOnce(&mut serde_json::Value)) -> ClusterStatus {
        let members = json!([
            member_of("m1", "leader"),
            member_of("m2", "follower"),
            member_of("m3", "follower")
        ]);
        let mut status = json!({
            "cluster": "00".repeat(16), "ca_fingerprint": "ab".repeat(32),
            "quorum": true, "failure_tolerance": 1, "leader": "m1", "term": 2, "members": members,
            "minions_accepted": 100, "minions_connected": 2, "jobs_open": 0,
            "level": 1, "master_list": [1, 4],
            "timing": {"profile": "lan", "timing": "lan"},
        });
        change(&mut status);
        serde_json::from_value(status).expect("a status")
    }

    /// Returns the check name, verdict and text of each warning or error in `findings`.
    fn faults(findings: &[Finding]) -> Vec<(String, Verdict, String)> {
        let faults = findings.iter().filter(|finding| finding.verdict != Verdict::Ok);
        faults
            .map(|finding| (finding.check.clone(), finding.verdict, finding.text.clone()))
            .collect()
    }

    /// Asserts that one of the findings has the given check name and verdict, contains
    /// `expected_text`, and offers a remedy.
    fn assert_finding(findings: &[Finding], check: &str, verdict: Verdict, expected_text: &str) {
        let hit = findings.iter().any(|finding| {
            finding.check == check
                && finding.verdict == verdict
                && finding.text.contains(expected_text)
                && finding.remedy.is_some()
        });
        assert!(hit, "no {check} {verdict:?} with {expected_text:?}: {findings:?}");
    }

    #[test]
    fn a_healthy_cluster_has_no_faults() {
        assert_eq!(faults(&judge_cluster(&status(|_| {}), "m1", "0.1.0")), []);
    }

    #[test]
    fn each_cluster_problem_yields_a_finding_with_a_remedy() {
        // Each case changes one thing in a healthy cluster's status.
        let judged =
            |change: fn(&mut serde_json::Value)| judge_cluster(&status(change), "m1", "0.1.0");
        assert_finding(
            &judged(|s| s["quorum"] = json!(false)),
            "quorum",
            Verdict::Error,
            "quorum NO",
        );

        assert_finding(
            &judged(|s| s["failure_tolerance"] = json!(0)),
            "quorum",
            Verdict::Error,
            "tolerance 0",
        );

        assert_finding(
            &judged(|s| s["members"][1]["reachable"] = json!(false)),
            "members",
            Verdict::Error,
            "does not answer",
        );

        assert_finding(
            &judged(|s| s["members"][1]["quarantined"] = json!("torn")),
            "members",
            Verdict::Error,
            "torn",
        );

        assert_finding(
            &judged(|s| s["members"][2]["lag"] = json!(20_000)),
            "members",
            Verdict::Warning,
            "lacks 20000",
        );

        assert_finding(
            &judged(|s| s["members"][2]["version"] = json!("0.2.0")),
            "versions",
            Verdict::Warning,
            "0.2.0 (m3)",
        );

        assert_finding(
            &judged(|s| s["timing"]["latency_warning"] = json!("too far")),
            "round_trips",
            Verdict::Error,
            "too far",
        );

        assert_finding(
            &judged(|s| s["timing"]["mismatched_masters"] = json!(["m3"])),
            "round_trips",
            Verdict::Warning,
            "m3",
        );

        let failed_backup = |s: &mut serde_json::Value| {
            s["backup"] = json!({"dir": "/b", "bytes": 0, "kept": 0, "failure": "no space"});
        };
        assert_finding(&judged(failed_backup), "backups", Verdict::Error, "no space");

        let old_backup = |s: &mut serde_json::Value| {
            s["backup"] = json!({"dir": "/b", "bytes": 9, "kept": 1, "age_seconds": 999_999});
        };
        assert_finding(&judged(old_backup), "backups", Verdict::Warning, "277 h old");

        let single_master = |s: &mut serde_json::Value| {
            s["members"] = json!([member_of("m1", "leader")]);
            s["failure_tolerance"] = json!(0);
        };
        assert_finding(&judged(single_master), "quorum", Verdict::Warning, "1 voters");
    }

    #[test]
    fn automatic_slowdown_is_reported_with_a_remedy() {
        let judged = |profile: &str| {
            let status = status(|s| s["timing"] = json!({"profile": profile, "timing": "geo"}));
            judge_cluster(&status, "m1", "0.1.0")
        };

        let slowed = judged("auto");
        assert_finding(
            &slowed,
            "profile",
            Verdict::Warning,
            "slowed itself from the profile lan to geo",
        );
        assert_finding(&slowed, "profile", Verdict::Warning, "CPU load");
        assert!(
            slowed
                .iter()
                .flat_map(|finding| &finding.remedy)
                .any(|remedy| remedy.contains("set profile auto"))
        );
        assert_eq!(faults(&judged("geo")), [], "an operator chose this profile");
    }

    /// A probe holds what `saltern doctor` measured of one master. A port is
    /// `(purpose, address, connection error)`, and `certificate` holds the days until expiry.
    #[test]
    fn ports_certificates_and_clocks_are_judged() {
        // Each case changes one thing in the probe of a healthy master.
        let master = |change: fn(&mut MasterProbe)| {
            let mut probe = MasterProbe {
                name: "m2".into(),
                ports: vec![("fan-out", "m:4505".into(), None)],
                certificate: Some(Ok(900)),
                clock_ahead_s: Some(-1),
            };

            change(&mut probe);
            judge_probes(&[probe])
        };

        assert_eq!(faults(&master(|_| {})), []);
        assert_finding(
            &master(|m| m.ports[0].2 = Some("refused".into())),
            "ports",
            Verdict::Error,
            "m:4505 (refused)",
        );

        assert_finding(
            &master(|m| m.certificate = Some(Ok(9))),
            "certificates",
            Verdict::Warning,
            "in 9 days",
        );

        assert_finding(
            &master(|m| m.certificate = Some(Ok(-3))),
            "certificates",
            Verdict::Error,
            "ended 3 days ago",
        );

        assert_finding(
            &master(|m| m.certificate = Some(Err("unknown".into()))),
            "certificates",
            Verdict::Error,
            "unknown",
        );

        assert_finding(
            &master(|m| m.clock_ahead_s = Some(30)),
            "clock",
            Verdict::Warning,
            "30 s ahead",
        );
        assert_finding(
            &master(|m| m.clock_ahead_s = Some(-3_600)),
            "clock",
            Verdict::Error,
            "3600 s behind",
        );
    }

    /// Checks the findings of `saltern doctor` about this machine. `sync_us` holds the median and
    /// p99 of the fsync latency, `space` the free and total bytes, and `files_max` each process's
    /// open-file limit.
    #[test]
    fn local_disk_limits_and_clock_are_judged() {
        // Each case changes one of the measurements of a healthy machine.
        let local = |change: fn(&mut LocalMeasurements)| {
            let mut local = LocalMeasurements {
                dir: "/d".into(),
                sync_us: Some(Ok((900, 4_000))),
                space: Some((50 << 30, 100 << 30)),
                files_max: [(7, 65_536)].into(),
                clock_synced: Some(true),
            };

            change(&mut local);
            judge_local(&local, &status(|_| {}))
        };

        assert_eq!(faults(&local(|_| {})), []);
        assert_finding(
            &local(|l| l.sync_us = Some(Ok((9_000, 30_000)))),
            "disk",
            Verdict::Warning,
            "p99 30.00 ms",
        );

        assert_finding(
            &local(|l| l.sync_us = Some(Ok((9_000, 300_000)))),
            "disk",
            Verdict::Error,
            "p99 300.00 ms",
        );

        assert_finding(
            &local(|l| l.sync_us = Some(Err("denied".into()))),
            "disk",
            Verdict::Warning,
            "denied",
        );

        assert_finding(
            &local(|l| l.space = Some((10 << 30, 100 << 30))),
            "disk",
            Verdict::Warning,
            "10 %",
        );
        assert_finding(
            &local(|l| l.space = Some((1 << 30, 100 << 30))),
            "disk",
            Verdict::Error,
            "1 %",
        );

        assert_finding(
            &local(|l| l.files_max = [(7, 1_024)].into()),
            "limits",
            Verdict::Error,
            "needs 2248",
        );

        assert_finding(
            &local(|l| l.clock_synced = Some(false)),
            "clock",
            Verdict::Warning,
            "not synchronised",
        );
    }
}
