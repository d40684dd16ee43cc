//! Metrics of schedules, beacons, returners and the permissions of peers.
//!
//! The values come from the replicated state or from the minions' reports, so all masters that have
//! caught up report the same. The counters begin when an automation is defined, and continue when a
//! master restarts.

use super::reactor::{PAUSE_LABELS, pause_label};
use super::register_gauge;
use crate::routes::Api;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use saltern_api_types::automation::{AutomationStatus, ScheduleStatus};
use saltern_api_types::reactor::is_failing;
use saltern_model::automation::reaction::SkipReason;
use saltern_model::automation::{Automation, AutomationId, DefinitionKind};
use saltern_wire::{LogicalTime, cast};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// The labels of one series, as pairs of name and value.
type Labels = Vec<(&'static str, String)>;

/// The automations of one kind, for which each metric gets one series.
struct Group<'a> {
    registry: &'a mut Registry,
    /// The start of each metric's name, which is also the label that names an automation.
    kind: &'static str,
    rows: Vec<&'a Automation>,
    /// The progress of the automations. It is empty if it could not be read in time.
    statuses: &'a BTreeMap<AutomationId, AutomationStatus>,
}

/// Registers the metrics of the schedules, returners and peers among `automations`.
pub(super) fn register(
    registry: &mut Registry,
    automations: &[Automation],
    statuses: &BTreeMap<AutomationId, AutomationStatus>,
    now: LogicalTime,
) {
    let select = |is_wanted: fn(&DefinitionKind) -> bool| -> Vec<&Automation> {
        automations.iter().filter(|row| is_wanted(&row.definition.kind)).collect()
    };

    let peers = select(|kind| matches!(kind, DefinitionKind::Peers(_)));
    let is_paused = peers.iter().any(|row| row.paused.is_some());
    let help = "Whether peer calls are refused because the automation `peers` is paused (1) or \
                not (0)";
    register_gauge(registry, "peer_calls_paused", help, u64::from(is_paused));

    let rows = select(|kind| matches!(kind, DefinitionKind::Schedule(_)));
    register_schedules(Group { registry, kind: "schedule", rows, statuses }, now);

    let rows = select(|kind| matches!(kind, DefinitionKind::Returner(_)));
    register_returners(Group { registry, kind: "returner", rows, statuses });
}

/// Registers whether each maintenance window is open, and when it opens next.
pub(super) fn register_windows(registry: &mut Registry, api: &Api) {
    let open = Family::<Labels, Gauge>::default();
    let next_opening = Family::<Labels, Gauge<f64, AtomicU64>>::default();
    for window in api.consensus.tables().windows() {
        let labels = vec![("window", window.name.to_string())];
        open.get_or_create(&labels).set(i64::from(window.open));
        if let Some(time) = window.next_opening.filter(|_| !window.paused) {
            next_opening.get_or_create(&labels).set(seconds(time.unix_micros() / 1000));
        }
    }

    let help = "Whether a maintenance window is open (1) or not (0)";
    registry.register("window_open", help, open);
    registry.register(
        "window_next_opening_timestamp_seconds",
        "The Unix time at which a maintenance window opens next. A window that is paused, or \
         that has no further opening, has no series",
        next_opening,
    );
}

/// Registers the number of connected minions whose own schedules or beacons do not work.
pub(super) fn register_minion_problems(registry: &mut Registry, api: &Api) {
    let mut totals: [(&str, i64); 3] =
        [("invalid_entry", 0), ("failing_beacon", 0), ("missed_schedule", 0)];
    for minion in api.presence.all() {
        let found = api.presence.where_is(&minion).problems;
        let counts = [found.invalid_entries, found.failing_beacons, found.missed_schedules];
        for ((_, total), count) in totals.iter_mut().zip(counts) {
            *total += i64::from(count > 0);
        }
    }

    let family = Family::<Labels, Gauge>::default();
    for (reason, total) in totals {
        family.get_or_create(&vec![("reason", reason.to_owned())]).set(total);
    }
    registry.register(
        "minions_with_problems",
        "The number of connected minions whose own schedules or beacons do not work. The label \
         `reason` is `invalid_entry`, `failing_beacon` or `missed_schedule`",
        family,
    );
}

/// Returns the `status` of `row`, unless it is paused or frozen and so cannot be late.
fn if_active<'a>(
    row: &Automation,
    status: Option<&'a AutomationStatus>,
) -> Option<&'a AutomationStatus> {
    status.filter(|status| row.paused.is_none() && !status.is_frozen)
}

fn register_schedules(mut group: Group<'_>, now: LogicalTime) {
    group.paused();
    group.gauge(
        "failing",
        "Whether a schedule is failing (1) or not (0): its last job or rollout has failed on a \
         minion, or a run has failed in the last 15 minutes and its jobs have not succeeded again",
        |row, status| {
            let schedule = status.and_then(|status| status.schedule.as_ref());
            let has_failed_job = schedule.is_some_and(|schedule| schedule.failed_minions > 0);
            let has_failed_rollout = schedule.is_some_and(ScheduleStatus::has_failed_rollout);
            Some(f64::from(u8::from(has_failed_job || has_failed_rollout || is_failing(row, now))))
        },
    );
    group.gauge(
        "failed_minions",
        "The number of minions on which the job of a schedule's last run has failed",
        |_, status| {
            Some(f64::from(cast::saturating::<u32>(status?.schedule.as_ref()?.failed_minions)))
        },
    );
    group.gauge(
        "late_seconds",
        "The time by which the next run of a schedule is overdue, in seconds. A paused or frozen \
         schedule has no series",
        |row, status| {
            let schedule = if_active(row, status)?.schedule.as_ref()?;
            Some(seconds(schedule.late_ms))
        },
    );
    group.gauge(
        "next_run_timestamp_seconds",
        "The Unix time of the next run of a schedule. A schedule without a next run has no series",
        |row, status| {
            let schedule = if_active(row, status)?.schedule.as_ref()?;
            schedule.next_run_ms.map(seconds)
        },
    );
    group.gauge(
        "rollout_skipped",
        "Whether a schedule has skipped its last occurrence because of its earlier rollout (1) or \
         not (0). A paused or frozen schedule has no series",
        |row, status| {
            let last = if_active(row, status)?.schedule.as_ref()?.last.as_ref();
            let reason = last.and_then(|last| last.skipped);
            Some(f64::from(u8::from(reason == Some(SkipReason::UnfinishedRollout))))
        },
    );
    group.gauge(
        "ahead",
        "Whether a schedule waits because the masters' clocks were set back (1) or not (0)",
        |_, status| Some(f64::from(u8::from(status?.schedule.as_ref()?.is_ahead))),
    );

    group.counter(
        "runs",
        "The number of runs that a schedule has started since it was defined",
        |row, _| Some(row.counts.acted),
    );
    group.counter(
        "failures",
        "The number of runs of a schedule that have failed to start, or whose job or runner failed",
        |row, _| Some(row.counts.failed),
    );

    // Zeros are included, so that the first skipped occurrence is visible as an increase.
    let skipped = Family::<Labels, Counter>::default();
    for row in &group.rows {
        for (skip, reason) in [
            (SkipReason::Missed, "missed"),
            (SkipReason::MaxRunning, "max_running"),
            (SkipReason::WindowClosed, "window_closed"),
            (SkipReason::UnfinishedRollout, "unfinished_rollout"),
        ] {
            let labels = group.labels_with_reason(row, reason);
            skipped.get_or_create(&labels).inc_by(skip_count(row, skip));
        }
    }
    group.registry.register(
        "schedule_occurrences_skipped",
        "The number of occurrences that a schedule has skipped since it was defined. The label \
         `reason` is `missed`, `max_running`, `window_closed` or `unfinished_rollout`",
        skipped,
    );
}

fn register_returners(mut group: Group<'_>) {
    group.paused();
    group.gauge(
        "failing",
        "Whether the attempts of a returner to write to its destination are failing (1) or not \
         (0). A paused or frozen returner has no series",
        |row, status| {
            let returner = if_active(row, status)?.returner.as_ref()?;
            Some(f64::from(u8::from(returner.failing_since.is_some())))
        },
    );
    group.gauge(
        "lag_seconds",
        "The age of the oldest event that a returner has not written yet, in seconds. A paused or \
         frozen returner has no series",
        |row, status| if_active(row, status).map(|status| seconds(status.lag_ms)),
    );

    group.counter(
        "written",
        "The number of events, jobs and returns that a returner has written since it was defined",
        |_, status| Some(status?.returner.as_ref()?.written),
    );
    group.counter(
        "stubs",
        "The number of records that a returner has replaced by a stub since it was defined",
        |_, status| Some(status?.returner.as_ref()?.stubs),
    );
    group.counter(
        "gaps",
        "The number of times that events were deleted before a returner had written them",
        |row, _| Some(skip_count(row, SkipReason::Gap)),
    );
}

impl Group<'_> {
    /// Registers a gauge with a series for each automation for which `value` returns one.
    fn gauge(
        &mut self,
        name: &str,
        help: &str,
        value: impl Fn(&Automation, Option<&AutomationStatus>) -> Option<f64>,
    ) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for row in &self.rows {
            if let Some(value) = value(row, self.statuses.get(&row.definition.id)) {
                family.get_or_create(&self.labels(row)).set(value);
            }
        }
        self.registry.register(format!("{}_{name}", self.kind), help, family);
    }

    /// Registers a counter with a series for each automation for which `value` returns one.
    fn counter(
        &mut self,
        name: &str,
        help: &str,
        value: impl Fn(&Automation, Option<&AutomationStatus>) -> Option<u64>,
    ) {
        let family = Family::<Labels, Counter>::default();
        for row in &self.rows {
            if let Some(value) = value(row, self.statuses.get(&row.definition.id)) {
                family.get_or_create(&self.labels(row)).inc_by(value);
            }
        }
        self.registry.register(format!("{}_{name}", self.kind), help, family);
    }

    /// Registers whether each automation is paused, and why.
    fn paused(&mut self) {
        let family = Family::<Labels, Gauge>::default();
        for row in &self.rows {
            for reason in PAUSE_LABELS {
                let is_paused = pause_label(row) == Some(reason);
                family
                    .get_or_create(&self.labels_with_reason(row, reason))
                    .set(i64::from(is_paused));
            }
        }

        let help = format!(
            "Whether a {} is paused (1) or not (0). The label `reason` is `operator` or `loop`",
            self.kind
        );
        self.registry.register(format!("{}_paused", self.kind), help, family);
    }

    fn labels(&self, row: &Automation) -> Labels {
        vec![(self.kind, row.definition.id.to_string())]
    }

    fn labels_with_reason(&self, row: &Automation, reason: &str) -> Labels {
        [self.labels(row), vec![("reason", reason.to_owned())]].concat()
    }
}

fn skip_count(row: &Automation, reason: SkipReason) -> u64 {
    row.counts.skipped.get(&reason).copied().unwrap_or(0)
}

fn seconds(millis: u64) -> f64 {
    Duration::from_millis(millis).as_secs_f64()
}
