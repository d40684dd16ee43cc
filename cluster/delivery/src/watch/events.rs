//! The cluster's event stream, which uses Salt's tags and field names.
//!
//! Most events come from the log, and are read from the tables. Their ids are the same at every
//! master. A stream holds only its cursor, so a slow client costs no memory.
//!
//! Presence changes never enter the log, and neither do notices about clients and minions that
//! exceed limits. Their events have revision zero. They reflect only this master's view, and have
//! no defined order relative to the other events.

use crate::presence::{Presence, PresenceChange};
use crate::watch::presence::presence_events;
use futures::Stream;
use saltern_consensus::admission::rejections::{Notice, RejectionLog};
use saltern_consensus::replica::Replica;
use saltern_model::event::Event;
use saltern_store::{StoreError, Tables};
use saltern_wire::event::Cursor;
use saltern_wire::{LogIndex, LogicalTime, MasterId};
use serde_json::json;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

/// The number of log entries whose events a stream reads from the tables at a time.
const ENTRIES_PER_READ: usize = 64;

/// Returns a signal that changes whenever `replica` has applied log entries that can have events,
/// or has installed a snapshot.
pub(super) fn signal_applied(replica: &dyn Replica) -> watch::Receiver<()> {
    let (sender, receiver) = watch::channel(());
    replica.observe(Box::new(move |entries| {
        if entries.iter().any(|entry| !entry.effects.is_empty()) {
            sender.send_replace(());
        }
    }));
    receiver
}

/// The state of one event stream: its position in the log and its subscriptions.
struct EventStream {
    replica: Arc<dyn Replica>,
    cursor: Cursor,
    applied: watch::Receiver<()>,
    changes: broadcast::Receiver<PresenceChange>,
    notices: broadcast::Receiver<Notice>,
    quarantined: Option<broadcast::Receiver<(MasterId, String)>>,
    /// The events that are ready to be sent.
    queue: VecDeque<Event>,
}

/// Streams all events after the cursor `from`, or from now on if `from` is `None`.
///
/// A `salt/gap` event reports that log events were deleted before the watcher read them. A
/// `salt/lag` event reports that the watcher missed events that are not in the log, such as
/// presence changes. The stream ends if the tables cannot be read.
pub fn events(
    replica: Arc<dyn Replica>,
    applied: watch::Receiver<()>,
    presence: &Presence,
    rejections: &RejectionLog,
    from: Option<Cursor>,
) -> impl Stream<Item = Event> + Send + 'static {
    let changes = presence.subscribe();
    let notices = rejections.subscribe();
    let quarantined = replica.quarantined();
    let cursor = from.unwrap_or_else(|| Cursor::after_entry(replica.tables().applied_index()));
    let source = EventStream {
        replica,
        cursor,
        applied,
        changes,
        notices,
        quarantined,
        queue: VecDeque::new(),
    };

    futures::stream::unfold(source, |mut source| async move {
        source.next().await.map(|event| (event, source))
    })
}

impl EventStream {
    /// Waits for the next event. Returns `None` once the master shuts down.
    ///
    /// Events come from applied log entries (signalled by `applied`), from this master's notices,
    /// from changes in which minions are connected, and from masters being quarantined.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Some(event);
            }

            // Mark the signal as seen before reading, so that entries that are applied during the
            // read wake this stream again. A master whose tables fail stops and reports that.
            self.applied.borrow_and_update();
            if self.read_page().ok()? {
                // Catching up can take many pages, and must not hold up other tasks.
                tokio::task::yield_now().await;
                continue;
            }

            // The log has nothing new. Wait for the first of all event sources.
            let now = self.replica.now();
            tokio::select! {
                applied = self.applied.changed() => applied.ok()?,
                notice = self.notices.recv() => match notice {
                    Ok(notice) => self.queue.push_back(notice_event(notice, now)),
                    Err(RecvError::Lagged(missed)) => self.queue.push_back(lag_event(missed, now)),
                    Err(RecvError::Closed) => return None,
                },
                change = self.changes.recv() => match change {
                    Ok(change) => {
                        let events = presence_events(&change, self.replica.tables(), self.replica.now());
                        self.queue.extend(events);
                    }
                    Err(RecvError::Lagged(missed)) => self.queue.push_back(lag_event(missed, now)),
                    Err(RecvError::Closed) => return None,
                },
                (master, reason) = next_quarantined(&mut self.quarantined) => {
                    let tables = self.replica.tables();
                    self.queue.extend(quarantine_event(master, &reason, tables, self.replica.now()));
                }
            }
        }
    }

    /// Queues the next page of stored events after the cursor, preceded by a gap event if some have
    /// been deleted. Returns `false` if there was nothing to read.
    fn read_page(&mut self) -> Result<bool, StoreError> {
        let page = self.replica.tables().events_after(self.cursor, ENTRIES_PER_READ, &|_| true)?;
        if let Some(deleted) = page.gap {
            self.queue.push_back(gap_event(self.cursor, deleted, self.replica.now()));
        }

        let has_moved = page.next != self.cursor;
        self.queue.extend(page.events);
        self.cursor = page.next;
        Ok(has_moved)
    }
}

/// Returns the id with which `event` is sent, which is its position in the log. Returns `None` for
/// an event that does not come from the log.
pub fn event_id(event: &Event) -> Option<Cursor> {
    (event.revision.0 > 0)
        .then_some(Cursor { revision: event.revision.0, position: event.position })
}

/// Builds the `salt/gap` event, which reports that the events after `after`, up to the event
/// `deleted`, no longer exist. The event's own id is the cursor at which the watcher can resume.
fn gap_event(after: Cursor, deleted: Cursor, time: LogicalTime) -> Event {
    let data = json!({
        "after": after,
        "upto": deleted.revision,
        "remedy": "some events were missed because the cluster has deleted them; read the jobs and \
                   keys again, and consider raising keep_events_seconds or keep_events_bytes",
    });

    let Cursor { revision, position } = Cursor::after_entry(deleted.revision);
    Event { revision: LogIndex(revision), position, ..Event::unlogged("salt/gap", data, time) }
}

/// Waits until a master reports that it has quarantined itself (stopped serving because it cannot
/// trust its own data), and returns its id and reason. Never completes if there is no subscription.
///
/// Missed reports are skipped, because the cluster status also shows quarantined masters.
async fn next_quarantined(
    subscription: &mut Option<broadcast::Receiver<(MasterId, String)>>,
) -> (MasterId, String) {
    loop {
        match subscription {
            None => return std::future::pending().await,
            Some(receiver) => match receiver.recv().await {
                Ok(report) => return report,
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => *subscription = None,
            },
        }
    }
}

/// Builds the event for a master that has quarantined itself. Returns `None` if the master list
/// does not contain it.
fn quarantine_event(
    master: MasterId,
    reason: &str,
    tables: &Tables,
    time: LogicalTime,
) -> Option<Event> {
    let master_list = tables.decoded_master_list()?;
    let name = &master_list.master(master)?.name;
    let data = json!({ "id": master, "name": name, "quarantined": reason });
    Some(Event::unlogged(format!("salt/master/{name}"), data, time))
}

/// Builds the `salt/lag` event, which reports the number of missed messages that are not in the
/// log.
fn lag_event(missed: u64, time: LogicalTime) -> Event {
    Event::unlogged("salt/lag", json!({ "missed": missed }), time)
}

/// Builds the event for one of this master's notices, about a client or minion that exceeds a limit
/// or about the master itself.
fn notice_event(notice: Notice, time: LogicalTime) -> Event {
    Event::unlogged(notice.tag, notice.data, time)
}
