//! Turns the cluster status and doctor's measurements into findings, without any I/O.
//!
//! A finding states the measured value, the limit if there is one, and the recommended fix.

use super::{DEFAULT_DATA_DIR, Finding};
use saltern_api_types::{ClusterStatus, ClusterWarning, MemberStatus, MinionView};
use saltern_model::profile::{Profile, ProfileChoice};
use saltern_wire::agent::{CLONED, remedy_for_clone};
use saltern_wire::text::plural;
use saltern_wire::time::{human, latency};
use std::collections::BTreeMap;
use std::time::Duration;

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

/// The same on a master with a gateway, which sets four more aside for its ports.
const DESCRIPTORS_WITH_GATEWAY: u64 = 6;

/// The difference between a master's clock and this machine's, in seconds, above which a warning is
/// given. It is small because operators compare the timestamps in lists.
const CLOCK_WARNING_S: u64 = 2;

/// The difference between a master's clock and this machine's, in seconds, above which an error is
/// given.
const CLOCK_ERROR_S: u64 = 60;

/// The remaining validity of a certificate, in days, below which a warning is given.
const CERTIFICATE_WARNING_DAYS: i64 = 30;

/// The remaining validity, in days, above which a certificate is reported as not expiring. X.509
/// has no such value, so the cluster's CA issues certificates that are valid until the year 9999.
const CERTIFICATE_UNLIMITED_DAYS: i64 = 1_000 * 365;

/// The age, in seconds, above which the newest scheduled backup gets a warning. Scheduled backups
/// run at least daily.
const BACKUP_OLD_S: u64 = 2 * 86_400;

/// The results of probing one master's ports, certificate, clock and disk from this machine.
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
    /// The master's own message, if it reports that its free disk space is below its reserve.
    pub disk_failure: Option<String>,
}

/// The measurements that doctor took on this machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalMeasurements {
    /// The data directory whose disk was measured.
    pub dir: String,
    /// Whether that directory exists.
    pub dir_exists: bool,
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
        let remedy = format!(
            "{}; see runbook/suspicious-minion.md in the documentation",
            remedy_for_clone(&minion.id)
        );
        return Some(Finding::error("minions", id, CLONED, remedy));
    }

    let remedy = format!(
        "free disk space on the minion, or make its directory writable; `saltern run {id} cmd.run \
         …` works until its reserved space is used up, and after that you have to log in to the \
         host"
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
        "cannot reach the master's publish port ({error}); jobs still arrive, but are sent to \
         each minion separately, which is slower in a large fleet"
    );
    let remedy = "open the masters' `publish_port` in the firewall, or set `publish_port` on the \
                  minions to the forwarded port; `saltern minion list` shows the affected \
                  minions; see how-to/nat-and-load-balancers.md in the documentation";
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
    findings.extend(judge_cluster_time(status));
    findings.extend(status.warnings.iter().map(judge_warning));
    findings
}

/// Reports that the cluster's time agrees with the masters' clocks. Returns `None` if that is not
/// known, or if the cluster itself warns that they differ.
fn judge_cluster_time(status: &ClusterStatus) -> Option<Finding> {
    let is_compared = status.clock.is_some_and(|clock| clock.clocks.is_some());
    let differs = status.warnings.iter().any(|warning| warning.check == "clock");
    let text = "the cluster's time matches the masters' clocks";
    (is_compared && !differs).then(|| Finding::ok("clock", "cluster", text))
}

/// Converts a warning that the cluster itself reports into a finding.
pub fn judge_warning(warning: &ClusterWarning) -> Finding {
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
        "the cluster switched from the timing profile lan to {profile}, so a failover takes \
         longer; it measured high latency between the masters, which distance or CPU load can \
         cause"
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
    let voter_count = plural(voters, "voter");
    let text = format!(
        "quorum {}, failure tolerance {}, {voter_count}, leader {}",
        if status.quorum { "yes" } else { "NO" },
        status.failure_tolerance,
        status.leader.as_deref().unwrap_or("none")
    );

    if !status.quorum {
        let silent = status.members.iter().filter(|member| !member.reachable);
        let silent: Vec<&str> = silent.map(|member| member.name.as_str()).collect();
        let text = if silent.is_empty() {
            text
        } else {
            format!("{text}; not responding: {}", silent.join(", "))
        };
        let remedy = "the cluster rejects writes until a majority of the voters is running; \
                      restart the failed masters, or run `saltern-master recover plan` if they \
                      are permanently lost; see runbook/quorum-lost.md in the documentation";
        return Finding::error("quorum", "cluster", text, remedy);
    }

    // If no master has failed and one is joining, the operator only has to wait.
    let is_any_joining = status.members.iter().any(is_joining);
    let has_none_failed =
        status.members.iter().all(|member| member.reachable || is_joining(member));

    match (status.failure_tolerance, voters) {
        (0, 1) => Finding::warning(
            "quorum",
            "cluster",
            text,
            "a cluster with one voter cannot survive its failure; add two more masters; see \
             how-to/manage-masters.md in the documentation",
        ),
        (0, _) if is_any_joining && has_none_failed => Finding::error(
            "quorum",
            "cluster",
            text,
            "a master is still joining, and cannot vote until it has caught up; wait until \
             `saltern cluster status` no longer shows it as joining, then check again",
        ),
        (0, _) => Finding::error(
            "quorum",
            "cluster",
            text,
            "if one more voter fails, the cluster stops accepting writes; restart the failed \
             masters, or add masters until there are three voters; see runbook/master-died.md in \
             the documentation",
        ),
        _ => Finding::ok("quorum", "cluster", text),
    }
}

fn is_joining(member: &MemberStatus) -> bool {
    member.role == "joining"
}

/// Returns whether `member` has a vote.
pub fn is_voter(member: &MemberStatus) -> bool {
    matches!(member.role.as_str(), "leader" | "follower")
}

/// Evaluates one master: an error if it is quarantined or unreachable, and a warning if it lags far
/// behind the log.
fn judge_member(member: &MemberStatus) -> Finding {
    let name = &member.name;
    if let Some(cause) = &member.quarantined {
        let text =
            format!("the master is quarantined and no longer takes part in the cluster: {cause}");
        return Finding::error(
            "members",
            name,
            text,
            format!(
                "run `saltern-master rejoin` on {name}, then start the master; see \
                 runbook/master-died.md in the documentation"
            ),
        );
    }

    if !member.reachable {
        let remedy = if is_joining(member) {
            format!(
                "{name} is still joining; if you have just started it, wait a few seconds; \
                 otherwise run `systemctl status saltern-master` on {name}, then check the \
                 network to it"
            )
        } else {
            format!(
                "run `systemctl status saltern-master` on {name}, then check the network to it; \
                 see runbook/master-died.md in the documentation"
            )
        };
        return Finding::error("members", name, "the master is not responding", remedy);
    }

    match member.lag {
        Some(lag) if lag > LAG_WARNING => {
            let remedy = "the master catches up automatically; if the lag keeps growing, check \
                          its disk and network";
            Finding::warning(
                "members",
                name,
                format!("{}, {lag} log entries behind the leader", member.role),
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
    let text = format!("the master {files}");
    Some(if files.lost > 0 {
        Finding::error(
            "revisions",
            name,
            text,
            "no reachable master has these files; start a master that has them, or run `saltern \
             files push` with the same files; see runbook/files-lag.md in the documentation",
        )
    } else if files.error.is_some() {
        Finding::error(
            "revisions",
            name,
            text,
            format!(
                "fix this error on {name}, which then fetches the missing files automatically; see \
                 runbook/files-lag.md in the documentation"
            ),
        )
    } else if files.missing > 0 {
        Finding::warning(
            "revisions",
            name,
            text,
            "no action is needed: the master is fetching the files, and its minions get them from \
             other masters meanwhile; if this persists, see runbook/files-lag.md in the \
             documentation",
        )
    } else {
        Finding::ok("revisions", name, text)
    })
}

/// Returns an error finding for each problem that a master has with the sources of its state and
/// pillar files, such as directories and Git remotes.
fn judge_sources(member: &MemberStatus) -> impl Iterator<Item = Finding> {
    let remedy = "fix the source, then run `saltern files update`; until then, minions get the \
                  previous revision, if there is one; see runbook/stale-environment.md in the \
                  documentation";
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

    // The feature level determines which features are in use. The next one can be activated only
    // once all masters support it.
    if masters_by_version.len() > 1 {
        Finding::warning(
            "versions",
            "cluster",
            text,
            "upgrade the remaining masters, because new features stay disabled until all of them \
             are upgraded; see runbook/upgrade.md in the documentation",
        )
    } else if masters_by_version.keys().next().is_some_and(|version| *version != own_version) {
        Finding::warning(
            "versions",
            "cluster",
            text,
            "install the version of `saltern` that the masters run",
        )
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
            "the master does not report its timing profile, so latency was not checked",
            "upgrade the master; see runbook/upgrade.md in the documentation",
        );
    };

    let slowest_link = worst.map_or_else(
        || "no latency measured yet".to_owned(),
        |(us, name)| {
            format!("the highest p99 latency from {answered_by} is {} (to {name})", latency(us, 2))
        },
    );
    let text = format!("{slowest_link}; heartbeat {} ms", timing.timing.timing().heartbeat_ms);
    if let Some(latency_warning) = &timing.latency_warning {
        // The warning has its own measurement, which covers all voters, followed by advice.
        let (problem, advice) = latency_warning
            .split_once("; ")
            .unwrap_or((latency_warning.as_str(), "check the network and the masters' CPU load"));
        let remedy = format!(
            "{advice}; a profile is a set of timeouts, see how-to/multi-region.md in the \
             documentation"
        );
        // This is no error, because a short burst of load is enough to exceed the limit.
        return Finding::warning("round_trips", "cluster", problem.to_owned(), remedy);
    }

    if timing.mismatched_masters.is_empty() {
        Finding::ok("round_trips", "cluster", text)
    } else {
        // Some masters still run with another profile. They restart one at a time to adopt the new
        // one.
        let text = format!(
            "{text}; a different timing profile is still in use on {}",
            timing.mismatched_masters.join(", ")
        );
        Finding::warning(
            "round_trips",
            "cluster",
            text,
            "the masters restart one at a time to switch profile; if one does not, run `systemctl \
             restart saltern-master` on it",
        )
    }
}

/// Evaluates the scheduled backups of the master `answered_by`. Returns `None` if that master
/// reports no backup schedule.
fn judge_backups(status: &ClusterStatus, answered_by: &str) -> Option<Finding> {
    let backup = status.backup.as_ref()?;
    if let Some(failure) = &backup.failure {
        let remedy = format!(
            "fix the cause, or set `backup_dir` on {answered_by} to another directory; see \
             how-to/backup.md in the documentation"
        );
        return Some(Finding::error(
            "backups",
            answered_by,
            format!("the last backup failed: {failure}"),
            remedy,
        ));
    }

    Some(match backup.age_seconds {
        Some(age) if age > BACKUP_OLD_S => {
            let text = format!("the newest backup is {} old", human(Duration::from_secs(age)));
            Finding::warning(
                "backups",
                answered_by,
                text,
                format!(
                    "check the directory {} and the log of {answered_by}; see how-to/backup.md in \
                     the documentation",
                    backup.dir
                ),
            )
        }
        Some(age) => Finding::ok(
            "backups",
            answered_by,
            format!("{} kept, the newest is {} old", backup.kept, human(Duration::from_secs(age))),
        ),
        None => Finding::warning(
            "backups",
            answered_by,
            "no scheduled backup has been made yet",
            "wait for the first scheduled backup, or make one now with `saltern backup save \
             FILE`",
        ),
    })
}

/// Evaluates the probes of all masters, and returns findings about each master's ports,
/// certificate, clock and disk.
pub fn judge_probes(probes: &[MasterProbe]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for master in probes {
        let closed = describe_closed_ports(master);

        findings.push(if closed.is_empty() {
            let open: Vec<&str> =
                master.ports.iter().map(|(_, address, _)| address.as_str()).collect();
            Finding::ok("ports", &master.name, format!("open: {}", open.join(" ")))
        } else {
            let remedy =
                "check that saltern-master is running on that master, and that the firewall \
                 allows these ports; see runbook/master-died.md in the documentation";
            Finding::error(
                "ports",
                &master.name,
                format!("unreachable from this machine: {}", closed.join("; ")),
                remedy,
            )
        });

        findings.extend(judge_certificate(master));
        findings.extend(judge_clock(master));
        findings.extend(judge_disk_reserve(master));
    }

    findings
}

/// Describes the unreachable ports of `master`. Ports that failed for the same reason share one
/// description.
fn describe_closed_ports(master: &MasterProbe) -> Vec<String> {
    let mut ports_by_cause: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (purpose, address, cause) in &master.ports {
        // A port has a `cause` only if the connection to it failed.
        if let Some(cause) = cause {
            ports_by_cause.entry(cause).or_default().push(format!("{address} ({purpose})"));
        }
    }

    ports_by_cause.iter().map(|(cause, ports)| format!("{}: {cause}", ports.join(", "))).collect()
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
            "the cluster responds at {server}, but the masters' own addresses are not reachable \
             from this machine, so their ports, certificates and clocks were not checked"
        );
        Finding::warning(
            "ports",
            "cluster",
            text,
            "run `saltern doctor` on a master to check the masters' ports, certificates and clocks",
        )
    })
}

/// Evaluates a master's certificate: an error if it is untrusted or expired, and a warning if it
/// expires soon. Returns `None` if no certificate was obtained.
fn judge_certificate(master: &MasterProbe) -> Option<Finding> {
    let name = &master.name;
    Some(match master.certificate.as_ref()? {
        Err(cause) => {
            let remedy = format!(
                "the master belongs to another cluster or was initialised again; run `saltern \
                 cluster remove {name}`, then join it again; see runbook/certificate.md in the \
                 documentation"
            );
            Finding::error(
                "certificates",
                name,
                format!("the master's certificate is not trusted: {cause}"),
                remedy,
            )
        }

        // `days` is the time until the certificate expires, and is negative if it has expired.
        Ok(days) if *days < CERTIFICATE_WARNING_DAYS => {
            let remedy = "check this machine's clock; if it is correct, remove the master and \
                          join it again to get a new certificate; see runbook/certificate.md in \
                          the documentation";
            if *days < 0 {
                Finding::error(
                    "certificates",
                    name,
                    format!("the master's certificate expired {} ago", plural(-days, "day")),
                    remedy,
                )
            } else {
                Finding::warning(
                    "certificates",
                    name,
                    format!("the master's certificate expires in {}", plural(*days, "day")),
                    remedy,
                )
            }
        }
        Ok(days) if *days > CERTIFICATE_UNLIMITED_DAYS => {
            Finding::ok("certificates", name, "signed by the cluster's CA, does not expire")
        }
        Ok(days) => Finding::ok(
            "certificates",
            name,
            format!("signed by the cluster's CA, expires in {}", plural(*days, "day")),
        ),
    })
}

/// Evaluates the difference between a master's clock and this machine's. Returns `None` if the
/// master did not report its time.
fn judge_clock(master: &MasterProbe) -> Option<Finding> {
    let ahead = master.clock_ahead_s?;
    let text = match ahead {
        0 => "matches this machine's clock".to_owned(),
        1.. => format!("{ahead} s ahead of this machine's clock"),
        _ => format!("{} s behind this machine's clock", -ahead),
    };
    let remedy = "synchronise the clocks of this machine and the master with chrony or \
                  systemd-timesyncd; a single wrong clock does not affect the cluster's time";
    Some(match ahead.unsigned_abs() {
        0..=CLOCK_WARNING_S => Finding::ok("clock", &master.name, text),
        apart if apart <= CLOCK_ERROR_S => Finding::warning("clock", &master.name, text, remedy),
        _ => Finding::error("clock", &master.name, text, remedy),
    })
}

/// Returns an error if a master reports that its free disk space is below its reserve.
fn judge_disk_reserve(master: &MasterProbe) -> Option<Finding> {
    let failure = master.disk_failure.as_ref()?;
    let remedy = "the master rejects writes until it has more free space; see \
                  runbook/disk-full.md in the documentation";
    Some(Finding::error("disk", &master.name, failure, remedy))
}

/// Evaluates the measurements of this machine: clock synchronisation, fsync latency, free disk
/// space and open-file limits.
pub fn judge_local(local: &LocalMeasurements, status: &ClusterStatus) -> Vec<Finding> {
    let here = "this machine";
    let mut findings = Vec::new();
    match local.clock_synced {
        Some(true) => findings.push(Finding::ok("clock", here, "the system clock is synchronised")),
        Some(false) => {
            let remedy = "start chrony or systemd-timesyncd to synchronise the clock";
            findings.push(Finding::warning(
                "clock",
                here,
                "the system clock is not synchronised",
                remedy,
            ));
        }
        None => {}
    }

    // The remaining checks concern a master. A missing directory is still reported if the operator
    // chose it, or if a master is running here.
    if !local.dir_exists && local.dir == DEFAULT_DATA_DIR && local.files_max.is_empty() {
        return findings;
    }

    findings
        .extend(local.sync_us.as_ref().map(|measured| judge_sync_latency(&local.dir, measured)));
    if let Some((free, total)) = local.space.filter(|(_, total)| *total > 0) {
        let percent = free.saturating_mul(100) / total;
        let text = format!(
            "the disk that holds {} has {percent}% free space ({} MiB)",
            local.dir,
            free / (1 << 20)
        );
        let remedy = "free disk space, or keep jobs for less time with `saltern config set \
                      keep_jobs_seconds 3600`; see runbook/disk-full.md in the documentation";
        findings.push(match percent {
            0..FREE_ERROR_PERCENT => Finding::error("disk", here, text, remedy),
            FREE_ERROR_PERCENT..FREE_WARNING_PERCENT => {
                Finding::warning("disk", here, text, remedy)
            }
            _ => Finding::ok("disk", here, text),
        });
    }

    // After a failover, a single master may have to hold the connections of all minions.
    let has_gateway = status.members.iter().any(|member| member.gateway.is_some());
    let per_minion = if has_gateway { DESCRIPTORS_WITH_GATEWAY } else { DESCRIPTORS_PER_MINION };
    let needed = DESCRIPTORS_BASE + per_minion * status.minions_accepted;
    for (process, files_max) in &local.files_max {
        let text = format!(
            "saltern-master (process {process}) has a limit of {files_max} open files; it needs \
             {needed} if the whole fleet ({}) connects to it",
            plural(status.minions_accepted, "minion")
        );

        findings.push(if *files_max < needed {
            Finding::error(
                "limits",
                here,
                text,
                "raise LimitNOFILE in saltern-master.service, then restart the master",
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
            format!("cannot measure the write latency in {dir}: {cause}"),
            "run `saltern doctor` on a master as the master's user, pass its data directory with \
             --data-dir, or skip this check with --no-local",
        ),
        Ok((p50, p99)) => {
            let text = format!(
                "a synced write of 4 KiB in {dir} takes {} (p99 {})",
                latency(*p50, 2),
                latency(*p99, 2)
            );
            let remedy = "slow disk writes delay every change in the cluster; move the data \
                          directory to a dedicated disk with power-loss protection, or reduce \
                          other load on this disk";
            match *p99 {
                0..SYNC_WARNING_US => Finding::ok("disk", here, text),
                SYNC_WARNING_US..SYNC_ERROR_US => Finding::warning("disk", here, text, remedy),
                _ => Finding::error("disk", here, text, remedy),
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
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
    pub fn status(change: impl FnOnce(&mut serde_json::Value)) -> ClusterStatus {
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
            "is not responding",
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
            "20000 log entries behind",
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
            Verdict::Warning,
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
        assert_finding(&judged(old_backup), "backups", Verdict::Warning, "11.5 days old");

        let single_master = |s: &mut serde_json::Value| {
            s["members"] = json!([member_of("m1", "leader")]);
            s["failure_tolerance"] = json!(0);
        };
        assert_finding(&judged(single_master), "quorum", Verdict::Warning, "1 voter,");
    }

    #[test]
    fn waiting_for_a_joining_master_is_advised_only_if_none_has_failed() {
        let advises_waiting = |is_voter_reachable: bool| {
            let status = status(|s| {
                s["failure_tolerance"] = json!(0);
                s["members"][1]["reachable"] = json!(is_voter_reachable);
                s["members"][2]["role"] = json!("joining");
            });
            judge_quorum(&status).remedy.is_some_and(|remedy| remedy.contains("still joining"))
        };

        assert!(advises_waiting(true));
        assert!(!advises_waiting(false));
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
            "switched from the timing profile lan to geo",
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
                ports: vec![("publish", "m:4505".into(), None)],
                certificate: Some(Ok(900)),
                clock_ahead_s: Some(-1),
                disk_failure: None,
            };

            change(&mut probe);
            judge_probes(&[probe])
        };

        assert_eq!(faults(&master(|_| {})), []);

        let unlimited = master(|m| m.certificate = Some(Ok(2_912_082)));
        assert!(
            unlimited.iter().any(|finding| finding.text.ends_with("does not expire")),
            "{unlimited:?}"
        );

        assert_finding(
            &master(|m| m.ports[0].2 = Some("refused".into())),
            "ports",
            Verdict::Error,
            "m:4505 (publish): refused",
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
            "expired 3 days ago",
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
                dir_exists: true,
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
            "10% free",
        );
        assert_finding(
            &local(|l| l.space = Some((1 << 30, 100 << 30))),
            "disk",
            Verdict::Error,
            "has 1% free",
        );

        assert_finding(
            &local(|l| l.files_max = [(7, 1_024)].into()),
            "limits",
            Verdict::Error,
            "needs 2248 if the whole fleet (100 minions) connects to it",
        );

        assert_finding(
            &local(|l| l.clock_synced = Some(false)),
            "clock",
            Verdict::Warning,
            "not synchronised",
        );
    }

    #[test]
    fn ports_that_fail_for_the_same_reason_share_it() {
        let port =
            |purpose, address: &str, cause: &str| (purpose, address.into(), Some(cause.into()));
        let ports = vec![
            port("publish", "m:4505", "refused"),
            port("masters", "m:4510", "timed out"),
            port("API", "m:4511", "refused"),
        ];

        let findings = judge_probes(&[MasterProbe { ports, ..MasterProbe::default() }]);

        let expected = "m:4505 (publish), m:4511 (API): refused; m:4510 (masters): timed out";
        assert_finding(&findings, "ports", Verdict::Error, expected);
    }

    #[test]
    fn a_machine_without_a_master_gets_no_disk_warning() {
        let status = status(|_| {});
        let workstation = LocalMeasurements {
            dir: DEFAULT_DATA_DIR.into(),
            sync_us: Some(Err("not found".into())),
            ..LocalMeasurements::default()
        };
        assert_eq!(faults(&judge_local(&workstation, &status)), []);

        let chosen_dir = LocalMeasurements { dir: "/d".into(), ..workstation.clone() };
        let master = LocalMeasurements { files_max: [(7, 65_536)].into(), ..workstation };
        for local in [chosen_dir, master] {
            assert_finding(&judge_local(&local, &status), "disk", Verdict::Warning, "not found");
        }
    }

    #[test]
    fn a_master_below_its_disk_reserve_is_an_error() {
        let probe =
            MasterProbe { disk_failure: Some("only 3 MiB".into()), ..MasterProbe::default() };
        assert_finding(&judge_probes(&[probe]), "disk", Verdict::Error, "only 3 MiB");
    }
}
