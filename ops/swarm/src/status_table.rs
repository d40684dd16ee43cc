//! Which of a worker's minions work: kept up to date by what their agents say, read for figures.

use parking_lot::Mutex;
use saltern_minion::agent::Status;
use saltern_wire::io::Clock;
use saltern_wire::session::KeyStatus;
use saltern_wire::testing::swarm::{Event, Figures, Line};
use std::sync::Arc;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

/// What is known of one minion.
#[derive(Debug, Clone, Default)]
struct Row {
    id: String,
    attached: Option<String>,
    /// It works through its master.
    ready: bool,
    standing: Option<KeyStatus>,
    waiting: usize,
    /// A second session waits.
    standby: bool,
    /// What its present agent has counted.
    attempts: u64,
    /// It was told to stay away, or to leave for a moment.
    away: bool,
    frozen: bool,
}

#[derive(Debug, Default)]
struct Rows {
    rows: Vec<Row>,
    lost: u64,
    attempts: u64,
    ready_since_us: u64,
}

/// The minions of a worker, by their number in it.
pub struct StatusTable {
    rows: Mutex<Rows>,
    clock: Arc<dyn Clock>,
    /// Where changes are sent, if events were asked for. What waits there is bounded by what
    /// changes.
    events: Option<UnboundedSender<Line>>,
}

impl StatusTable {
    /// Minions with these ids, all of them away.
    pub fn new(
        ids: impl Iterator<Item = String>,
        clock: Arc<dyn Clock>,
        events: Option<UnboundedSender<Line>>,
    ) -> Self {
        let rows = ids.map(|id| Row { id, away: true, ..Row::default() }).collect();
        let ready_since_us = clock.wall_unix_micros();
        Self { rows: Mutex::new(Rows { rows, ready_since_us, ..Rows::default() }), clock, events }
    }

    /// It was told to be away, or not to be any more.
    pub fn tell_away(&self, number: usize, away: bool) {
        if let Some(row) = self.rows.lock().rows.get_mut(number) {
            row.away = away;
        }
    }

    /// It was told to stand still, or to go on.
    pub fn tell_frozen(&self, number: usize, frozen: bool) {
        if let Some(row) = self.rows.lock().rows.get_mut(number) {
            row.frozen = frozen;
        }
    }

    /// Notes what an agent says of itself; `None` when it has ended.
    fn note(&self, number: usize, status: Option<&Status>) {
        let at_us = self.clock.wall_unix_micros();
        let mut held = self.rows.lock();
        let rows = &mut *held;
        let Some(row) = rows.rows.get_mut(number) else { return };
        let before = row.ready.then(|| row.attached.clone()).flatten();
        let name = |status: &Status| status.attached.as_ref().map(|attached| attached.name.clone());
        row.attached = status.and_then(name);
        row.standing = status.and_then(|status| status.standing).or(row.standing);
        row.waiting = status.map_or(row.waiting, |status| status.waiting);
        row.standby = status.is_some_and(|status| status.standby.is_some());
        let attempts = status.map_or(0, |status| status.attempts);

        // An agent that was started anew counts from nothing.
        rows.attempts += attempts.checked_sub(row.attempts).unwrap_or(attempts);
        row.attempts = attempts;
        let accepted = matches!(row.standing, Some(KeyStatus::Accepted { .. }));
        row.ready =
            accepted && row.attached.is_some() && status.is_some_and(|status| status.subscribed);
        let now = row.ready.then(|| row.attached.clone()).flatten();
        if before == now {
            return;
        }

        let minion = row.id.clone();
        let was_told = row.away;
        rows.lost += u64::from(now.is_none() && !was_told);
        if before.is_none() || now.is_none() {
            rows.ready_since_us = at_us;
        }
        if let Some(events) = &self.events {
            // The writer ends with the worker.
            let _ = events.send(Line::Event(Event { minion, master: now, at_us }));
        }
    }

    /// The part of the figures that is known here.
    pub fn figures(&self) -> Figures {
        let rows = self.rows.lock();
        let mut figures = Figures {
            at_us: self.clock.wall_unix_micros(),
            minions: rows.rows.len(),
            lost: rows.lost,
            attempts: rows.attempts,
            ready_since_us: rows.ready_since_us,
            ..Figures::default()
        };

        for row in &rows.rows {
            figures.away += usize::from(row.away);
            figures.frozen += usize::from(row.frozen);
            figures.attached += usize::from(row.attached.is_some());
            figures.ready += usize::from(row.ready);
            figures.standby += usize::from(row.standby);
            figures.waiting += row.waiting;

            if let Some(master) = &row.attached {
                match figures.masters.get_mut(master) {
                    Some(count) => *count += 1,
                    None => drop(figures.masters.insert(master.clone(), 1)),
                }
            }

            match row.standing {
                Some(KeyStatus::Pending) => figures.pending += 1,
                Some(
                    KeyStatus::Rejected
                    | KeyStatus::Denied
                    | KeyStatus::Cloned
                    | KeyStatus::Deleted,
                ) => figures.refused += 1,
                Some(KeyStatus::Accepted { .. }) | None => {}
            }
        }

        figures
    }
}

/// Keeps the row of one agent up to date until the agent has ended.
pub async fn follow(
    status_table: Arc<StatusTable>,
    number: usize,
    mut status: watch::Receiver<Status>,
) {
    loop {
        let now = status.borrow_and_update().clone();
        status_table.note(number, Some(&now));
        if status.changed().await.is_err() {
            status_table.note(number, None);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_minion::agent::Attached;
    use saltern_pubsub::clock::SystemClock;
    use saltern_wire::MasterId;
    use saltern_wire::crypto::Identity;
    use saltern_wire::id::Ordinal;
    use saltern_wire::io::Address;
    use tokio::sync::mpsc;

    fn status(master: Option<&str>, subscribed: bool) -> Status {
        let attached = |name: &str| Attached {
            master: MasterId(1),
            name: name.into(),
            address: Address::new("m", 4506),
        };

        Status {
            fingerprint: Identity::from_seed([1; 32]).public_key().fingerprint(),
            attached: master.map(attached),
            standing: Some(KeyStatus::Accepted { ordinal: Ordinal(1) }),
            standby: None,
            attempts: 1,
            subscribed,
            running: 0,
            waiting: 0,
        }
    }

    #[test]
    fn second_sessions_and_attempts_are_counted_over_an_agents_lives() {
        let ids = std::iter::once("web-1".to_owned());
        let status_table = StatusTable::new(ids, Arc::new(SystemClock::new()), None);
        let waits = Status { standby: status(Some("b"), true).attached, ..status(Some("a"), true) };
        status_table.note(0, Some(&waits));
        assert_eq!((status_table.figures().standby, status_table.figures().attempts), (1, 1));

        status_table.note(0, Some(&Status { attempts: 4, ..status(Some("b"), true) }));
        assert_eq!(
            (status_table.figures().standby, status_table.figures().attempts),
            (0, 4),
            "it works through that one now"
        );

        status_table.note(0, None);
        status_table.note(0, Some(&waits));
        assert_eq!(
            (status_table.figures().standby, status_table.figures().attempts),
            (1, 5),
            "a new life begins at nothing"
        );
    }

    #[test]
    fn a_minion_works_once_it_listens_and_is_lost_unless_it_was_told_to_go() {
        let (events, mut told) = mpsc::unbounded_channel();
        let ids = ["web-1".to_owned(), "web-2".to_owned()].into_iter();
        let status_table = StatusTable::new(ids, Arc::new(SystemClock::new()), Some(events));
        for number in 0..2 {
            status_table.tell_away(number, false);
            status_table.note(number, Some(&status(Some("a"), false)));
            status_table.note(number, Some(&status(Some("a"), true)));
        }

        let figures = status_table.figures();
        assert_eq!((figures.attached, figures.ready, figures.away, figures.lost), (2, 2, 0, 0));

        // A promotion: another master, and no moment without one.
        status_table.note(0, Some(&status(Some("b"), true)));
        status_table.note(0, Some(&status(None, false)));
        status_table.tell_away(1, true);
        status_table.note(1, None);
        let figures = status_table.figures();
        assert_eq!((figures.attached, figures.ready, figures.away, figures.lost), (0, 0, 1, 1));

        let mut masters = Vec::new();
        while let Ok(Line::Event(event)) = told.try_recv() {
            masters.push((event.minion, event.master));
        }

        assert_eq!(figures.attempts, 2, "one each");
        let expect = [
            ("web-1", Some("a")),
            ("web-2", Some("a")),
            ("web-1", Some("b")),
            ("web-1", None),
            ("web-2", None),
        ];

        assert_eq!(
            masters,
            expect.map(|(minion, master)| (minion.to_owned(), master.map(str::to_owned)))
        );
    }
}
