//! The Prometheus metrics of a master.
//!
//! A metric's name includes its unit, and a counter's name ends in `_total`. Most values are read
//! from the modules that own them at each scrape. Only the API's request metrics and the counts of
//! drift are stored here.
//!
//! No label may have an unbounded set of values chosen by operators or minions. There are therefore
//! no labels for minion ids, jids, users or paths. Automations have one, because only admins name
//! them and their number is limited. So do the few accounts that are over their quotas.

mod automations;
mod backup;
mod certificates;
mod clock;
mod drift;
mod events;
mod files;
mod freezes;
mod gateway;
mod health;
mod machines;
mod moves;
mod orchestrations;
mod output;
mod panics;
mod pressure;
mod previews;
mod quotas;
mod reactor;
mod regions;
mod remote_write;
mod rollouts;
mod stalls;
mod statistics_store;
mod traffic;
mod transports;

pub(super) use health::count_minions;
pub(super) use reactor::automation_statuses;
pub(super) use stalls::find_stalled_work;

use crate::routes::Api;
use axum::http::StatusCode;
use procfs::process::Process;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use saltern_api_types::automation::AutomationStatus;
use saltern_model::access::ReadScope;
use saltern_model::automation::AutomationId;
use saltern_wire::cast;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// The bucket bounds of the request duration histogram, in seconds. They range from a read in
/// memory to a proposal that waits for an election.
const REQUEST_SECONDS: [f64; 9] = [0.001, 0.005, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0, 30.0];

/// The metric label for the class of an HTTP status code, such as `2xx`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StatusClassLabel {
    class: &'static str,
}

impl StatusClassLabel {
    fn of(status: StatusCode) -> Self {
        let class = match status.as_u16() {
            200..=299 => "2xx",
            400..=499 => "4xx",
            500..=599 => "5xx",
            _ => "other",
        };
        Self { class }
    }
}

/// The metric label for another master's name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PeerLabel {
    peer: String,
}

/// The request metrics of the API. Rendering adds all other metrics of the master, which are read
/// from their owners at each scrape.
pub struct Metrics {
    requests: Family<StatusClassLabel, Counter>,
    request_seconds: Histogram,
    salt_api_requests: Family<StatusClassLabel, Counter>,
    drift: drift::ScheduledDrift,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates the request metrics, with all counts at zero.
    pub fn new() -> Self {
        let salt_api_requests = Family::<StatusClassLabel, Counter>::default();
        for class in ["2xx", "4xx", "5xx"] {
            salt_api_requests.get_or_create(&StatusClassLabel { class }).inc_by(0);
        }

        Self {
            requests: Family::default(),
            salt_api_requests,
            request_seconds: Histogram::new(REQUEST_SECONDS),
            drift: drift::ScheduledDrift::default(),
        }
    }

    /// Records the status and duration of a finished API request. For a stream, `duration` is the
    /// time until the response headers were sent.
    pub fn record_response(&self, status: StatusCode, duration: Duration) {
        self.requests.get_or_create(&StatusClassLabel::of(status)).inc();
        self.request_seconds.observe(duration.as_secs_f64());
    }

    /// Records the status of a finished request to salt-api.
    pub fn record_salt_api_response(&self, status: StatusCode) {
        self.salt_api_requests.get_or_create(&StatusClassLabel::of(status)).inc();
    }

    /// Collects all metrics of the master and returns them in the OpenMetrics text format.
    /// `statuses` has the progress of the automations, `minions` the counts by condition, and
    /// `stalled` the stalls. All take too long to read here. Only the minions in `scope` are named.
    ///
    /// Fails only if a metric cannot be encoded.
    pub fn render(
        &self,
        api: &Api,
        scope: &ReadScope,
        statuses: &BTreeMap<AutomationId, AutomationStatus>,
        minions: Option<health::Census>,
        stalled: Option<&stalls::StalledWork>,
    ) -> Result<String, fmt::Error> {
        let mut registry = Registry::with_prefix("saltern");
        registry.register(
            "api_requests",
            "The number of API requests that this master has completed. The label `class` is the \
             class of the HTTP status: `2xx`, `4xx`, `5xx` or `other`",
            self.requests.clone(),
        );

        registry.register_with_unit(
            "api_request_duration",
            "The time that this master takes to respond to an API request, in seconds. For a \
             stream, it is the time until the response headers are sent",
            Unit::Seconds,
            self.request_seconds.clone(),
        );

        registry.register(
            "login_attempts",
            "The number of attempts to sign in at this master. The label `result` is `accepted`, \
             `refused` (wrong credentials), `no_rule`, `limited` (too many attempts) or \
             `unavailable`",
            api.logins.reports.attempts.clone(),
        );

        registry.register(
            "salt_api_requests",
            "The number of salt-api requests that this master has completed. The label `class` is \
             the class of the HTTP status: `2xx`, `4xx`, `5xx` or `other`",
            self.salt_api_requests.clone(),
        );

        // All other metrics are read from their owners now.
        register_raft(&mut registry, api);
        register_fleet(&mut registry, api);
        register_disk_space(&mut registry, api);
        quotas::register(&mut registry, api, scope);
        regions::register(&mut registry, api);
        pressure::register(&mut registry, api);
        backup::register(&mut registry, api);
        certificates::register(&mut registry, api);
        gateway::register(&mut registry, api);
        remote_write::register(&mut registry, api);
        files::register(&mut registry, api);
        events::register(&mut registry, api);
        freezes::register(&mut registry, api);
        clock::register(&mut registry, api);
        health::register(&mut registry, api, minions);
        rollouts::register(&mut registry, api);
        machines::register(&mut registry, api);
        let rows = api.consensus.tables().automations();
        reactor::register(&mut registry, &rows, statuses, api.consensus.now());
        automations::register(&mut registry, &rows, statuses, api.consensus.now());
        automations::register_minion_problems(&mut registry, api);
        automations::register_windows(&mut registry, api);
        orchestrations::register(&mut registry, api);
        if let Some(stalled) = stalled {
            stalls::register(&mut registry, &rows, stalled, api.consensus.now());
        }
        self.drift.register(&mut registry);

        register_counter(
            &mut registry,
            "pillar_renderings",
            "The number of times that this master has rendered a minion's pillar because it was \
             not in the cache",
            api.pillar.renderings(),
        );

        moves::register(&mut registry, api);
        transports::register(&mut registry, api);
        panics::register(&mut registry);
        output::register(&mut registry, api);
        previews::register(&mut registry, api);
        traffic::register(&mut registry, api);
        statistics_store::register(&mut registry, api);
        register_process(&mut registry);

        let mut text = String::new();
        encode(&mut text, &registry)?;
        Ok(text)
    }
}

/// Registers the metrics of Raft: quorum contact, this master's log, the membership, and the links
/// to the other masters.
fn register_raft(registry: &mut Registry, api: &Api) {
    let status = api.consensus.status();
    let quorum = &status.quorum;

    // Contact with a majority.
    let contact = u64::from(quorum.contact);
    register_gauge(
        registry,
        "quorum_contact",
        "Whether this master has recently had contact with a majority of the voters (1) or not \
         (0)",
        contact,
    );

    register_gauge(
        registry,
        "quorum_fresh",
        "Whether this master has contact with a majority of the voters and has caught up since it \
         gained that contact (1) or not (0)",
        u64::from(quorum.fresh),
    );

    let stale = quorum.stale_ms.unwrap_or(0);
    let help = "The time since this master last had contact with a majority of the voters, in \
                seconds. It is 0 while the master has contact";
    registry.register_with_unit(
        "quorum_stale",
        help,
        Unit::Seconds,
        seconds_gauge(Duration::from_millis(stale)),
    );

    // This master's role and log.
    let leads = quorum.leader == Some(api.consensus.id());
    register_gauge(
        registry,
        "raft_leader",
        "Whether this master is the Raft leader (1) or not (0)",
        u64::from(leads),
    );
    register_gauge(
        registry,
        "raft_term",
        "The current Raft term on this master. It increases with every leader election",
        quorum.term,
    );
    register_gauge(
        registry,
        "raft_last_log_index",
        "The log index of the last entry in this master's Raft log",
        status.last_log,
    );

    register_gauge(
        registry,
        "raft_applied_index",
        "The log index of the last entry that this master has applied to the cluster state",
        status.applied,
    );

    // The feature level decides which newer features the cluster may use during and after an
    // upgrade.
    register_gauge(
        registry,
        "feature_level",
        "The cluster's feature level, which an admin raises after an upgrade of all masters",
        u64::from(api.consensus.tables().level()),
    );

    // The checks that compare the replicated state between masters.
    let checked = api.consensus.tables().hash_samples().last().map_or(0, |check| check.index);
    register_gauge(
        registry,
        "state_checked_index",
        "The log index at which the masters last compared their copies of the cluster state",
        checked,
    );

    let help = "The latest log index at which the masters' copies of the cluster state differed \
                and no copy had a majority. It is 0 if that has not happened";
    register_gauge(registry, "state_divergence_index", help, api.consensus.hash_split_index());

    let help = "The number of stored rows that this master has found it cannot use, up to 16";
    register_gauge(
        registry,
        "state_bad_rows",
        help,
        api.consensus.tables().bad_rows().len() as u64,
    );

    // The membership.
    let voters = status.members.iter().filter(|member| member.voter).count();
    register_gauge(
        registry,
        "raft_voters",
        "The number of voting masters in the cluster",
        voters as u64,
    );

    register_gauge(
        registry,
        "raft_learners",
        "The number of non-voting masters (learners) in the cluster",
        (status.members.len() - voters) as u64,
    );

    let short_of_space = api.consensus.voters_short_of_space();
    let help = "The number of additional voters that can fail without stopping writes, as seen by \
                this master";
    register_gauge(
        registry,
        "failure_tolerance",
        help,
        u64::from(status.failure_tolerance(&short_of_space)),
    );

    // One series for each other master.
    let master_list = api.master_list();
    let reachable: Family<PeerLabel, Gauge> = Family::default();
    let round_trip: Family<PeerLabel, Gauge<f64, AtomicU64>> = Family::default();
    for member in status.members.iter().filter(|member| member.id != api.consensus.id()) {
        let label =
            PeerLabel { peer: saltern_wire::master::master_name(master_list.as_ref(), member.id) };
        reachable.get_or_create(&label).set(i64::from(member.reachable));
        if let Some(micros) = member.round_trip_us {
            round_trip.get_or_create(&label).set(Duration::from_micros(micros).as_secs_f64());
        }
    }

    registry.register(
        "peer_reachable",
        "Whether another master responds to this master's probes (1) or not (0). The label `peer` \
         is the name of the other master",
        reachable,
    );
    registry.register_with_unit(
        "peer_round_trip",
        "The round-trip time of the last probe to another master, in seconds. The label `peer` is \
         the name of the other master",
        Unit::Seconds,
        round_trip,
    );
}

/// Registers the metrics of minions, keys, jobs and presence.
fn register_fleet(registry: &mut Registry, api: &Api) {
    let counts = api.consensus.tables().counts();
    register_gauge(
        registry,
        "minions_accepted",
        "The number of minions in the cluster whose key is accepted",
        counts.accepted,
    );

    register_gauge(
        registry,
        "minions_cloned",
        "The number of minions whose key was used by two minion processes, for example after a \
         machine was cloned",
        api.consensus.tables().count_cloned(),
    );

    register_gauge(
        registry,
        "keys_pending",
        "The number of minion keys that are waiting to be accepted or rejected",
        counts.pending,
    );
    register_gauge(
        registry,
        "jobs_open",
        "The number of jobs that are still waiting for at least one minion to return",
        counts.open_jobs,
    );

    let connected = api.presence.all().len() as u64;
    register_gauge(
        registry,
        "minions_connected",
        "The number of minions in the cluster that are connected to a reachable master",
        connected,
    );

    let own_sessions = api.presence.sessions_of(api.consensus.id()).unwrap_or(0);
    register_gauge(
        registry,
        "sessions",
        "The number of accepted minions that are connected to this master",
        own_sessions,
    );

    let coverage = api.presence.coverage();
    register_gauge(
        registry,
        "presence_masters_reporting",
        "The number of masters that are currently reporting which minions are connected to them",
        u64::from(coverage.responsive),
    );

    register_gauge(
        registry,
        "presence_masters",
        "The number of masters that are expected to report which minions are connected to them",
        u64::from(coverage.all),
    );
}

/// Registers the metrics of free space on the disk of the data directory.
fn register_disk_space(registry: &mut Registry, api: &Api) {
    let space = api.consensus.space();
    let disk = api.consensus.space().disk_space();
    let bytes = Unit::Bytes;
    registry.register_with_unit(
        "disk_free",
        "The free space on the disk that holds the data directory, in bytes",
        bytes.clone(),
        gauge(disk.free_bytes),
    );
    registry.register_with_unit(
        "disk_size",
        "The size of the disk that holds the data directory, in bytes",
        bytes.clone(),
        gauge(disk.size_bytes),
    );

    registry.register_with_unit(
        "disk_reserve",
        "The space that this master keeps in reserve on the disk that holds the data directory, \
         in bytes. It starts to reject writes when less is free",
        bytes,
        gauge(disk.reserve_bytes),
    );

    let help = "The level of disk pressure on this master: 0 is normal, 1 rejects job returns, 2 \
                also rejects new jobs, 3 accepts only key revocations, and 4 rejects all writes";
    register_gauge(registry, "disk_level", help, disk.level() as u64);

    register_counter(
        registry,
        "disk_rejections",
        "The number of writes that this master has rejected because of low disk space",
        space.refusals(),
    );
}

/// Registers the build version and this process's memory and file descriptors. The last two are
/// left out if `/proc` is unavailable.
fn register_process(registry: &mut Registry) {
    let version: Family<VersionLabel, Gauge> = Family::default();
    version.get_or_create(&VersionLabel { version: env!("CARGO_PKG_VERSION") }).set(1);
    registry.register(
        "build_info",
        "The version of this master, in the label `version`. The value is always 1",
        version,
    );

    if let Ok(memory) = Process::myself().and_then(|process| process.statm()) {
        let gauge = gauge(memory.resident.saturating_mul(procfs::page_size()));
        registry.register_with_unit(
            "process_resident_memory",
            "The resident memory of the master process, in bytes",
            Unit::Bytes,
            gauge,
        );
    }

    if let Ok(descriptors) = std::fs::read_dir("/proc/self/fd") {
        register_gauge(
            registry,
            "process_open_descriptors",
            "The number of file descriptors that the master process has open",
            descriptors.count() as u64,
        );
    }
}

/// The metric label for the version of this build.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct VersionLabel {
    version: &'static str,
}

/// Registers a gauge with the given value.
fn register_gauge(registry: &mut Registry, name: &str, help: &str, value: u64) {
    registry.register(name, help, gauge(value));
}

/// Registers a counter with the given value.
fn register_counter(registry: &mut Registry, name: &str, help: &str, value: u64) {
    let counter: Counter = Counter::default();
    counter.inc_by(value);
    registry.register(name, help, counter);
}

/// Returns a gauge set to `value`, capped at `i64::MAX`.
fn gauge(value: u64) -> Gauge {
    let gauge: Gauge = Gauge::default();
    gauge.set(cast::saturating::<i64>(value));
    gauge
}

/// Returns a gauge set to `value` in seconds.
fn seconds_gauge(value: Duration) -> Gauge<f64, AtomicU64> {
    let gauge = Gauge::<f64, AtomicU64>::default();
    gauge.set(value.as_secs_f64());
    gauge
}
