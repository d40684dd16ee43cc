//! Tracks the connection status of a worker's minions. The agents' status updates fill the table,
//! and the swarm's statistics are computed from it.

use parking_lot::Mutex;
use saltern_minion::agent::Status;
use saltern_wire::io::Clock;
use saltern_wire::session::KeyStatus;
use saltern_wire::testing::swarm::{SwarmEvent, SwarmLine, SwarmStats};
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

/// The last known status of one minion.
#[derive(Debug, Clone, Default)]
struct Row {
    id: String,
    /// The name of the master to which the minion is connected.
    attached: Option<String>,
    /// Whether the minion can receive jobs: its key is accepted, and it is connected and
    /// subscribed.
    ready: bool,
    key_status: Option<KeyStatus>,
    /// The number of outcomes that the minion has yet to deliver.
    waiting: usize,
    /// Whether the minion has a standby session with a second master.
    standby: bool,
    /// The connection attempts counted by the minion's current agent.
    attempts: u64,
    /// Whether the swarm has stopped the minion on purpose, possibly for a restart.
    stopped: bool,
    frozen: bool,
}

/// The status of all minions of a worker, and the counters over all of them.
#[derive(Debug, Default)]
struct Rows {
    rows: Vec<Row>,
    /// The number of times that a minion became unable to receive jobs without having been stopped
    /// on purpose.
    lost: u64,
    /// The total connection attempts, including those of agents that have exited.
    attempts: u64,
    /// The last time at which any minion became able or unable to receive jobs, in Unix
    /// microseconds.
    ready_since_us: u64,
}

/// The connection status of a worker's minions, indexed by their number within the worker.
pub struct StatusTable {
    rows: Mutex<Rows>,
    clock: Arc<dyn Clock>,
    /// The channel for status changes, if `--events` was given. It holds at most one line per
    /// change.
    events: Option<UnboundedSender<SwarmLine>>,
}

impl StatusTable {
    /// Creates a table in which the minions `ids` are all stopped.
    pub fn new(
        ids: impl Iterator<Item = String>,
        clock: Arc<dyn Clock>,
        events: Option<UnboundedSender<SwarmLine>>,
    ) -> Self {
        let rows = ids.map(|id| Row { id, stopped: true, ..Row::default() }).collect();
        let ready_since_us = clock.wall_unix_micros();
        Self { rows: Mutex::new(Rows { rows, ready_since_us, ..Rows::default() }), clock, events }
    }

    /// Records whether the swarm has stopped minion `number` on purpose.
    pub fn set_stopped(&self, number: usize, stopped: bool) {
        if let Some(row) = self.rows.lock().rows.get_mut(number) {
            row.stopped = stopped;
        }
    }

    /// Records whether minion `number` is frozen.
    pub fn set_frozen(&self, number: usize, frozen: bool) {
        if let Some(row) = self.rows.lock().rows.get_mut(number) {
            row.frozen = frozen;
        }
    }

    /// Records the status that the agent of minion `number` reports. `None` means that the agent
    /// has exited.
    ///
    /// Sends an event if the minion has gained, lost or changed the master from which it can
    /// receive jobs.
    fn record_status(&self, number: usize, status: Option<&Status>) {
        let at_us = self.clock.wall_unix_micros();
        let mut guard = self.rows.lock();
        let rows = &mut *guard;
        let Some(row) = rows.rows.get_mut(number) else { return };
        let master_before = if row.ready { row.attached.clone() } else { None };

        let master_name =
            |status: &Status| status.attached.as_ref().map(|attached| attached.name.clone());
        row.attached = status.and_then(master_name);
        row.key_status = status.and_then(|status| status.key_status).or(row.key_status);
        row.waiting = status.map_or(row.waiting, |status| status.waiting);
        row.standby = status.is_some_and(|status| status.standby.is_some());
        let attempts = status.map_or(0, |status| status.attempts);

        // A restarted agent counts its attempts from zero again.
        rows.attempts += attempts.checked_sub(row.attempts).unwrap_or(attempts);
        row.attempts = attempts;

        // The rest applies only if the minion became ready, stopped being ready or changed masters.
        let accepted = matches!(row.key_status, Some(KeyStatus::Accepted { .. }));
        row.ready =
            accepted && row.attached.is_some() && status.is_some_and(|status| status.subscribed);
        let master_now = if row.ready { row.attached.clone() } else { None };
        if master_before == master_now {
            return;
        }

        let minion = row.id.clone();
        let was_stopped = row.stopped;

        // Losing the master counts only if the minion was not stopped on purpose.
        rows.lost += u64::from(master_now.is_none() && !was_stopped);
        if master_before.is_none() || master_now.is_none() {
            rows.ready_since_us = at_us;
        }
        if let Some(events) = &self.events {
            // Sending fails only when the worker is exiting.
            let _ = events.send(SwarmLine::Event(SwarmEvent { minion, master: master_now, at_us }));
        }
    }

    /// Returns the statistics on the minions' connections and keys. Other fields have their default
    /// values.
    pub fn figures(&self) -> SwarmStats {
        let rows = self.rows.lock();
        let mut stats = SwarmStats {
            at_us: self.clock.wall_unix_micros(),
            minions: rows.rows.len(),
            lost: rows.lost,
            attempts: rows.attempts,
            ready_since_us: rows.ready_since_us,
            ..SwarmStats::default()
        };

        for row in &rows.rows {
            stats.away += usize::from(row.stopped);
            stats.frozen += usize::from(row.frozen);
            stats.attached += usize::from(row.attached.is_some());
            stats.ready += usize::from(row.ready);
            stats.standby += usize::from(row.standby);
            stats.waiting += row.waiting;

            if let Some(master) = &row.attached {
                match stats.masters.get_mut(master) {
                    Some(count) => *count += 1,
                    None => drop(stats.masters.insert(master.clone(), 1)),
                }
            }

            match row.key_status {
                Some(KeyStatus::Pending) => stats.pending += 1,
                Some(
                    KeyStatus::Rejected
                    | KeyStatus::Denied
                    | KeyStatus::Cloned
                    | KeyStatus::Deleted,
                ) => stats.refused += 1,
                Some(KeyStatus::Accepted { .. }) | None => {}
            }
        }

        stats
    }
}

/// Copies each status change of minion `number` into the table, until its agent exits.
pub async fn track_status(
    status_table: Arc<StatusTable>,
    number: usize,
    mut status: watch::Receiver<Status>,
) {
    loop {
        let current = status.borrow_and_update().clone();
        status_table.record_status(number, Some(&current));
        if status.changed().await.is_err() {
            status_table.record_status(number, None);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_minion::agent::Attached;
    use saltern_system::clock::SystemClock;
    use saltern_wire::MasterId;
    use saltern_wire::crypto::Identity;
    use saltern_wire::id::Ordinal;
    use saltern_wire::io::Address;
    use tokio::sync::mpsc;

    /// Returns the status of an accepted minion that is connected to `master`. `subscribed` is
    /// whether it also receives that master's job publications.
    fn status(master: Option<&str>, subscribed: bool) -> Status {
        let attached = |name: &str| Attached {
            master: MasterId(1),
            name: name.into(),
            address: Address::new("m", 4506),
        };

        Status {
            fingerprint: Identity::from_seed([1; 32]).public_key().fingerprint(),
            attached: master.map(attached),
            key_status: Some(KeyStatus::Accepted { ordinal: Ordinal(1) }),
            standby: None,
            attempts: 1,
            subscribed,
            running: 0,
            waiting: 0,
        }
    }

    #[test]
    fn standby_sessions_and_attempts_are_counted_across_agent_restarts() {
        let ids = std::iter::once("web-1".to_owned());
        let status_table = StatusTable::new(ids, Arc::new(SystemClock::new()), None);
        let with_standby =
            Status { standby: status(Some("b"), true).attached, ..status(Some("a"), true) };
        status_table.record_status(0, Some(&with_standby));
        assert_eq!((status_table.figures().standby, status_table.figures().attempts), (1, 1));

        status_table.record_status(0, Some(&Status { attempts: 4, ..status(Some("b"), true) }));
        assert_eq!(
            (status_table.figures().standby, status_table.figures().attempts),
            (0, 4),
            "the standby master has become the primary"
        );

        status_table.record_status(0, None);
        status_table.record_status(0, Some(&with_standby));
        assert_eq!(
            (status_table.figures().standby, status_table.figures().attempts),
            (1, 5),
            "the restarted agent's attempt is added to the total"
        );
    }

    /// Checks the statistics and events of the table that tracks simulated minions. `status` takes
    /// the minion's master and whether it has subscribed to broadcasts. `away` counts stopped
    /// minions.
    #[test]
    fn a_minion_is_ready_once_subscribed_and_counts_as_lost_unless_stopped_on_purpose() {
        let (events, mut received) = mpsc::unbounded_channel();
        let ids = ["web-1".to_owned(), "web-2".to_owned()].into_iter();
        let status_table = StatusTable::new(ids, Arc::new(SystemClock::new()), Some(events));

        // Both minions connect to master "a" and then subscribe.
        for number in 0..2 {
            status_table.set_stopped(number, false);
            status_table.record_status(number, Some(&status(Some("a"), false)));
            status_table.record_status(number, Some(&status(Some("a"), true)));
        }

        let stats = status_table.figures();
        assert_eq!((stats.attached, stats.ready, stats.away, stats.lost), (2, 2, 0, 0));

        // web-1 moves to its standby master without a gap, and then loses it. web-2 is stopped on
        // purpose, so only web-1 counts as lost.
        status_table.record_status(0, Some(&status(Some("b"), true)));
        status_table.record_status(0, Some(&status(None, false)));
        status_table.set_stopped(1, true);
        status_table.record_status(1, None);
        let stats = status_table.figures();
        assert_eq!((stats.attached, stats.ready, stats.away, stats.lost), (0, 0, 1, 1));

        // Each change of a minion's master produced one event.
        let mut masters = Vec::new();
        while let Ok(SwarmLine::Event(event)) = received.try_recv() {
            masters.push((event.minion, event.master));
        }

        assert_eq!(stats.attempts, 2, "one attempt per minion");
        let expected = [
            ("web-1", Some("a")),
            ("web-2", Some("a")),
            ("web-1", Some("b")),
            ("web-1", None),
            ("web-2", None),
        ];

        assert_eq!(
            masters,
            expected.map(|(minion, master)| (minion.to_owned(), master.map(str::to_owned)))
        );
    }
}
