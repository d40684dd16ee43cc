//! Defines the cluster's schedules and its returner at the start of a run. At the end, waits until
//! everything has been delivered, and records what the cluster holds.

use super::{LIVENESS_MAX, QUIET, RunError, SETTLING_MAX, Simulation};
use crate::check::{deliveries, occurrences_of};
use crate::history::{History, Op, Operation};
use crate::machine::membership_client::MembershipTask;
use crate::requests::OperatorRequest;
use crate::schedules::{definitions, reads};
use saltern_history::occurrences::{CLOCK_ERROR_MS, Fact};
use saltern_model::automation::AutomationId;
use saltern_wire::cast;
use saltern_wire::event::Cursor;
use std::time::Duration;

/// The time limit for a minion to deliver the backlog of an outage. A minion may send 16 KiB of
/// events in a second, and keeps 8 MiB of beacon events.
const BACKLOG_MAX: Duration = Duration::from_secs(900);

/// The pause between two checks of whether that backlog has arrived.
const BACKLOG_POLL: Duration = Duration::from_secs(30);

/// The point of a run from which the schedules and the returner are certainly active.
#[derive(Debug, Clone, Copy)]
pub(super) struct Activation {
    /// The correct time, in Unix milliseconds.
    unix_ms: u64,
    /// The position after which the returner must write every event.
    cursor: Cursor,
}

impl Simulation {
    /// Pushes the schedules of the cluster and the returner, and gives them time to start. Does
    /// nothing in a simulation without schedules.
    ///
    /// Fails if the cluster does not accept them in time.
    pub(super) fn define_schedules(&mut self) -> Result<(), RunError> {
        if self.shape.automation.is_none() {
            return Ok(());
        }

        let config = definitions::cluster_config(&self.shape);
        saltern_model::automation::parse(&config)
            .map_err(|error| RunError::Setup { seed: self.seed, cause: error.to_string() })?;
        let push = move |request| OperatorRequest::PushConfig { config: config.clone(), request };
        self.admin_client.enqueue(MembershipTask::Send(Box::new(push)));
        self.require("the push of the schedules", |simulation| simulation.admin_client.is_idle())?;
        self.run_for(QUIET)?;

        let index = self.read_first_master(|tables| Ok(tables.applied_index()))?;
        self.activation = index.map(|index| Activation {
            unix_ms: self.correct_clock.read(self.now()) + CLOCK_ERROR_MS,
            cursor: Cursor::after_entry(index),
        });
        Ok(())
    }

    /// Waits until every occurrence that is due has run, pauses the schedules of the cluster, and
    /// waits until everything has been delivered. Then records what the cluster and the database
    /// hold. After a timeout, the checker reports what is missing. Does nothing in a simulation
    /// without schedules.
    ///
    /// Fails if a machine's software fails, or if the first master's tables cannot be read.
    pub(super) fn settle_schedules(&mut self) -> Result<(), RunError> {
        let Some(activation) = self.activation else { return Ok(()) };
        self.record_timetables(activation);
        self.run_until_observed(activation, |history| occurrences_of(history).is_complete())?;

        for schedule in definitions::of_cluster(&self.shape) {
            let pause = move |request| {
                let rule = AutomationId(schedule.name.into());
                OperatorRequest::SetPaused { rule, paused: true, request }
            };
            self.admin_client.enqueue(MembershipTask::Send(Box::new(pause)));
        }
        self.require("the pause of the schedules", |simulation| simulation.admin_client.is_idle())?;
        self.run_until(LIVENESS_MAX, Self::all_jobs_done)?;
        let is_delivered = |history: &[Operation]| deliveries::check(history).is_empty();
        if self.run_until_observed(activation, is_delivered)? {
            // Leave time for a second copy of anything to arrive.
            self.run_for(QUIET)?;
            self.run_until_observed(activation, is_delivered)?;
        }

        for operation in self.observe(activation)? {
            self.history.push(operation);
        }
        Ok(())
    }

    /// Records the runs that each minion must have made by now.
    fn record_timetables(&self, activation: Activation) {
        let now = self.now();
        let now_ms = self.correct_clock.read(now) - CLOCK_ERROR_MS;
        let until_ms = self.minion_schedules_end_ms;
        let own = definitions::of_minion(&self.shape, until_ms);

        let of_cluster = definitions::of_cluster(&self.shape).into_iter();
        let schedules = of_cluster.map(|schedule| (schedule, now_ms));
        for (schedule, end_ms) in schedules.chain([(own, until_ms - CLOCK_ERROR_MS)]) {
            for minion in self.shape.minions() {
                let timetable = schedule.timetable(minion.name(), activation.unix_ms..=end_ms);
                self.history.note(
                    "simulation",
                    Op::Schedule { fact: Fact::Expected(timetable) },
                    0,
                    now,
                );
            }
        }
    }

    /// Advances the simulation until `is_done` holds for the history together with the current
    /// contents of the cluster. Returns `false` if that does not happen in time.
    fn run_until_observed(
        &mut self,
        activation: Activation,
        is_done: fn(&[Operation]) -> bool,
    ) -> Result<bool, RunError> {
        let (limit, pause) = if self.shape.has_outage() {
            (BACKLOG_MAX, BACKLOG_POLL)
        } else {
            (SETTLING_MAX, QUIET)
        };

        for _ in 0..cast::millis(limit) / cast::millis(pause) {
            if is_done(&[self.history.operations(), self.observe(activation)?].concat()) {
                return Ok(true);
            }
            self.run_for(pause)?;
        }
        Ok(false)
    }

    /// Returns history lines for the runs, skips and events that the first master holds, and for
    /// the rows of the database.
    fn observe(&self, activation: Activation) -> Result<Vec<Operation>, RunError> {
        let history = self.history.operations();
        let read = self.read_first_master(|tables| {
            let mut ops = reads::runs(tables, &history, &self.correct_clock)?;
            ops.extend(reads::skips(tables, &self.shape)?);
            ops.extend(reads::events(tables, activation.cursor)?);
            Ok(ops)
        })?;

        let observed = History::default();
        for op in read.into_iter().flatten().chain(self.database.arrivals()) {
            observed.note(self.masters[0].host.name(), op, 0, self.now());
        }
        Ok(observed.operations())
    }
}
