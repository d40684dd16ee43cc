//! The cluster's event stream, which uses Salt's tags and field names.
//!
//! Most events come from applied log entries. The revision of such an event is the index of its
//! entry, which is the same at every master.
//!
//! Presence changes never enter the log, and neither do notices about clients and minions that
//! exceed limits. Their events have revision zero. They reflect only this master's view, and have
//! no defined order relative to the other events.

use crate::presence::{Presence, PresenceChange};
use crate::watch::presence::presence_events;
use crate::watch::ring::{Cursor, Gap, Ring};
use futures::Stream;
use parking_lot::Mutex;
use roaring::RoaringBitmap;
use saltern_consensus::admission::rejections::{Notice, RejectionLog};
use saltern_consensus::replica::Replica;
use saltern_store::command::Effect;
use saltern_store::{AppliedEntry, Tables};
use saltern_wire::batch::EndReason;
use saltern_wire::cast;
use saltern_wire::crypto::Signed;
use saltern_wire::event::Event;
use saltern_wire::job::{Job, OutcomeKind, ReturnRecord};
use saltern_wire::key::{KeyRecord, KeyState};
use saltern_wire::master::{MasterList, MasterRecord};
use saltern_wire::{JobId, LogIndex, LogicalTime, MasterId, MinionId, Ordinal, Value};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{broadcast, watch};

/// The number of log entries that a stream reads from the ring buffer at a time.
const ENTRIES_PER_READ: usize = 64;

/// A shared buffer of the newest applied log entries, from which event streams read.
#[derive(Clone)]
pub struct RecentEntries {
    ring: Arc<Mutex<Ring>>,
    /// The signal that wakes the streams when entries are added.
    pushed: Arc<watch::Sender<()>>,
}

impl RecentEntries {
    /// Creates a buffer that receives every entry that `replica` applies from now on.
    pub fn observing(replica: &dyn Replica) -> Self {
        let newest = Self { ring: Arc::new(Mutex::new(Ring::new(0))), pushed: Arc::default() };
        let observer = newest.clone();
        replica.observe(Box::new(move |entries| observer.push(entries)));

        // Read the revision while holding the lock. No later entry can then have been pushed yet,
        // so the reset loses none.
        let mut ring = newest.ring.lock();
        ring.reset(replica.revision().0);
        drop(ring);
        newest
    }

    fn push(&self, entries: &[Arc<AppliedEntry>]) {
        let mut ring = self.ring.lock();
        for entry in entries {
            ring.push(Arc::clone(entry));
        }
        drop(ring);
        self.pushed.send_replace(());
    }
}

/// The state of one event stream: its position in the log and its subscriptions.
struct EventStream {
    replica: Arc<dyn Replica>,
    newest: RecentEntries,
    cursor: Cursor,
    pushed: watch::Receiver<()>,
    changes: broadcast::Receiver<PresenceChange>,
    notices: broadcast::Receiver<Notice>,
    quarantined: Option<broadcast::Receiver<(MasterId, String)>>,
    /// The events that are ready to be sent.
    queue: VecDeque<Event>,
}

/// Streams all events after the cursor `from`, or from now on if `from` is `None`.
///
/// A `salt/gap` event reports that log events were dropped from the buffer before the watcher read
/// them. A `salt/lag` event reports that the watcher missed events that are not in the log, such as
/// presence changes.
pub fn events(
    replica: Arc<dyn Replica>,
    newest: RecentEntries,
    presence: &Presence,
    rejections: &RejectionLog,
    from: Option<Cursor>,
) -> impl Stream<Item = Event> + Send + 'static {
    let pushed = newest.pushed.subscribe();
    let changes = presence.subscribe();

    let notices = rejections.subscribe();
    let quarantined = replica.quarantined();
    let cursor = from.unwrap_or_else(|| Cursor::after_entry(newest.ring.lock().newest()));
    let source = EventStream {
        replica,
        newest,
        cursor,
        pushed,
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
    /// Events come from applied log entries (signalled by `pushed`), from this master's notices,
    /// from changes in which minions are connected, and from masters being quarantined.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Some(event);
            }

            // Mark the signal as seen before reading, so that entries pushed during the read wake
            // this stream again.
            self.pushed.borrow_and_update();
            if self.read_entries() {
                continue;
            }

            // The log has nothing new. Wait for the first of all event sources.
            let now = self.replica.now();
            tokio::select! {
                pushed = self.pushed.changed() => pushed.ok()?,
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

    /// Queues the events of the next buffered log entries after the cursor, or a gap event if those
    /// entries were dropped. Returns `false` if there was nothing to read.
    fn read_entries(&mut self) -> bool {
        let page = self.newest.ring.lock().after(self.cursor, ENTRIES_PER_READ);
        match page {
            Ok(page) if page.is_empty() => false,
            Ok(page) => {
                for entry in page {
                    let seen = self.cursor;
                    let unseen = |event: &Event| {
                        Cursor { revision: entry.index, position: event.position } > seen
                    };
                    self.queue.extend(
                        events_of_entry(&entry, self.replica.tables()).into_iter().filter(unseen),
                    );
                    self.cursor = Cursor::after_entry(entry.index);
                }
                true
            }
            Err(Gap { floor }) => {
                self.queue.push_back(gap_event(self.cursor, floor, self.replica.now()));
                self.cursor = Cursor::after_entry(floor);
                true
            }
        }
    }
}

/// Returns the id with which `event` is sent, which is its position in the log. Returns `None` for
/// an event that does not come from the log.
pub fn event_id(event: &Event) -> Option<Cursor> {
    (event.revision.0 > 0)
        .then_some(Cursor { revision: event.revision.0, position: event.position })
}

/// Builds the `salt/gap` event, which reports that the events between `after` and the entry `floor`
/// are no longer buffered. The event's own id is the cursor at which the watcher can resume.
fn gap_event(after: Cursor, floor: u64, time: LogicalTime) -> Event {
    let data = json!({
        "after": after.to_string(),
        "upto": floor,
        "remedy": "some events were missed because this master no longer has them; read the jobs \
                   and keys again, or connect to another master with the same Last-Event-ID",
        "_stamp": time,
    });

    let Cursor { revision, position } = Cursor::after_entry(floor);
    Event { tag: "salt/gap".into(), revision: LogIndex(revision), position, time, data }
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
    let master_list = tables.master_list()?.decode_unverified().ok()?;
    let name = &master_list.master(master)?.name;
    let data = json!({ "id": master, "name": name, "quarantined": reason, "_stamp": time });
    Some(Event {
        tag: format!("salt/master/{name}"),
        revision: LogIndex(0),
        position: 0,
        time,
        data,
    })
}

/// Builds the `salt/lag` event, which reports the number of missed messages that are not in the
/// log.
fn lag_event(missed: u64, time: LogicalTime) -> Event {
    Event {
        tag: "salt/lag".into(),
        revision: LogIndex(0),
        position: 0,
        time,
        data: json!({ "missed": missed }),
    }
}

/// Builds the event for one of this master's notices, about a client or minion that exceeds a limit
/// or about the master itself.
fn notice_event(notice: Notice, time: LogicalTime) -> Event {
    Event { tag: notice.tag, revision: LogIndex(0), position: 0, time, data: notice.data }
}

/// Converts the effects of one applied log entry into events. Details that the effects lack, such
/// as function names, users and minion ids, are read from `tables`.
pub fn events_of_entry(entry: &AppliedEntry, tables: &Tables) -> Vec<Event> {
    let mut events = Vec::new();
    let mut emit = |tag: String, mut data: Value| {
        if let Value::Object(fields) = &mut data {
            fields.insert("_stamp".into(), json!(entry.time));
        }
        // An entry has a few hundred events at most.
        let position = cast::saturating::<u32>(events.len());
        events.push(Event { tag, revision: entry.revision, position, time: entry.time, data });
    };

    let mut jobs = BTreeMap::new();
    for effect in &entry.effects {
        match effect {
            Effect::Key { record, deleted } => emit("salt/key".into(), key_data(record, *deleted)),
            Effect::JobOpened { job, jid } => {
                if let Ok(job) = job.decode_unverified() {
                    emit(format!("salt/job/{jid}/new"), new_job_data(&job, tables));
                }
            }
            Effect::Returned { record } => {
                let tag = format!("salt/job/{}/ret/{}", record.jid, record.minion);
                // An entry may carry hundreds of returns, often of the same job, so each job is
                // read only once.
                let job = jobs.entry(record.jid).or_insert_with(|| job_of(record.jid, tables));
                emit(tag, return_data(record, job.as_ref()));
            }
            Effect::Facts { minion } => {
                emit(format!("salt/minion/{minion}/refresh"), json!({ "id": minion }))
            }
            Effect::Mine { minion, functions } => {
                emit(
                    format!("salt/mine/{minion}"),
                    json!({ "id": minion, "functions": functions }),
                );
            }
            Effect::MasterList { master_list } => {
                for (tag, data) in master_list_data(master_list) {
                    emit(tag, data);
                }
            }
            Effect::Files { tree, environment, commit } => {
                let data = json!({ "tree": tree, "saltenv": environment, "commit": commit });
                emit(format!("salt/fileserver/{tree}/update"), data);
            }
            Effect::Freeze { change, freeze, minions, by } => {
                let data = json!({
                    "minions": tables.sorted_names(minions),
                    "user": by,
                    "frozen_by": freeze.by,
                    "reason": freeze.reason,
                    "until": freeze.until,
                });
                emit(format!("salt/freeze/{}", change.as_str()), data);
            }
            Effect::Settings { settings } => {
                emit("salt/config".into(), json!({ "settings": settings }))
            }
            Effect::Released { jid, ordinals } => {
                emit(format!("salt/job/{jid}/batch"), batch_data(*jid, ordinals, tables));
            }
            Effect::JobStatusChanged { jid, status, by } => {
                let action = match (status.end_reason, status.paused) {
                    (Some(EndReason::Killed), _) => "killed",
                    (Some(EndReason::Failhard), _) => "failhard",
                    (None, true) => "paused",
                    (None, false) => "resumed",
                };
                emit(format!("salt/job/{jid}/{action}"), json!({ "jid": jid, "user": by }));
            }
            Effect::JobDone { jid } => emit(format!("salt/job/{jid}/done"), json!({ "jid": jid })),
            // The intermediate steps of a job produce no events. An installed snapshot is reported
            // as a gap instead.
            Effect::JobAccepted { .. } | Effect::Settled { .. } | Effect::SnapshotInstalled => {}
        }
    }

    events
}

/// Builds the data of a `salt/key` event.
fn key_data(record: &KeyRecord, deleted: bool) -> Value {
    let act = match record.state {
        _ if deleted => "delete",
        KeyState::Accepted if record.cloned.is_some() => "cloned",
        KeyState::Accepted => "accept",
        KeyState::Pending => "pend",
        KeyState::Rejected => "reject",
        KeyState::Denied => "denied",
    };

    json!({
        "id": record.minion,
        "act": act,
        "result": !matches!(record.state, KeyState::Denied),
        "finger": record.fingerprint(),
        "user": record.decided_by.as_ref().filter(|_| record.cloned.is_none()),
    })
}

/// Builds the data of a `salt/job/<jid>/new` event.
fn new_job_data(job: &Job, tables: &Tables) -> Value {
    let mut minions: Vec<MinionId> =
        job.targets.iter().filter_map(|ordinal| tables.name_of(Ordinal(ordinal))).collect();
    minions.sort();

    let mut data = json!({
        "jid": job.jid,
        "tgt_type": job.target.kind,
        "tgt": job.target.expression,
        "user": job.user,
        "fun": job.function,
        "arg": job.arguments,
        "kwarg": job.keywords,
        "minions": minions,
        "missing": [],
    });

    put_trace(&mut data, job);
    data
}

/// Adds the job's `traceparent` to the event `data`, if the job has one. Salt's events have no such
/// field.
fn put_trace(data: &mut Value, job: &Job) {
    if let (Value::Object(fields), Some(trace)) = (data, &job.trace) {
        fields.insert("traceparent".into(), json!(trace));
    }
}

fn job_of(jid: JobId, tables: &Tables) -> Option<Job> {
    tables.signed_job(&jid).ok().flatten().and_then(|signed| signed.decode_unverified().ok())
}

/// Builds the data of a `salt/job/<jid>/ret/<minion>` event. `job` is `None` if the job was purged,
/// and the fields that come from it are then null.
fn return_data(record: &ReturnRecord, job: Option<&Job>) -> Value {
    let outcome = &record.outcome;
    let mut data = json!({
        "cmd": "_return",
        "id": record.minion,
        "success": outcome.success,
        "return": outcome.value,
        "retcode": outcome.retcode,
        "jid": record.jid,
        "fun": job.map(|job| job.function.as_str()),
        "fun_args": job.map(|job| &job.arguments),
        "user": job.map(|job| job.user.as_str()),
        "interrupted": matches!(outcome.kind, OutcomeKind::Interrupted),
        "master": record.via,
    });

    if let Some(job) = job {
        put_trace(&mut data, job);
    }

    data
}

/// Builds the data of a `salt/job/<jid>/batch` event: the minions in `ordinals`, whose turn in the
/// batch has just come, and the numbers of queued and running minions.
fn batch_data(jid: JobId, ordinals: &RoaringBitmap, tables: &Tables) -> Value {
    let mut minions: Vec<MinionId> =
        ordinals.iter().filter_map(|ordinal| tables.name_of(Ordinal(ordinal))).collect();
    minions.sort();

    let status = tables.batch_of(&jid);
    json!({
        "jid": jid,
        "minions": minions,
        "held": status.map(|batch| batch.held),
        "running": status.map(|batch| batch.running),
    })
}

/// Builds the tag and data of one `salt/master/<name>` event for each master in the list.
fn master_list_data(master_list: &Signed<MasterList>) -> Vec<(String, Value)> {
    let Ok(master_list) = master_list.decode_unverified() else { return Vec::new() };
    let version = (master_list.generation, master_list.version);
    let data = |master: &MasterRecord| {
        let data = json!({
            "id": master.id,
            "name": master.name,
            "state": master.state,
            "region": master.region,
            "zone": master.zone,
            "master_list": version,
        });
        (format!("salt/master/{}", master.name), data)
    };
    master_list.masters.iter().map(data).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::replica::memory::{MemoryReplica, master_key};
    use saltern_store::command::{Command, KeyCommand};

    /// Checks that `RecentEntries`, the buffer of applied log entries behind the event stream,
    /// keeps every entry of a burst that makes an ordinary subscriber lag.
    #[tokio::test]
    async fn a_burst_that_overflows_a_subscription_leaves_no_gap_in_the_buffer() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let before = consensus.revision().0;
        let public_key = master_key(9).public_key();
        let newest = RecentEntries::observing(&consensus);
        let mut subscriber = consensus.subscribe();

        // Applies one log entry, a key submission, and returns its index.
        let submit = |number| {
            let minion = MinionId::new(format!("web-{number}")).expect("an id");
            consensus
                .apply(Command::Key(KeyCommand::Submit { minion, public_key, source: None }), None)
                .revision
                .0
        };

        // Apply more entries than an ordinary subscription can hold.
        let applied: Vec<_> = (0..1100).map(submit).collect();
        assert!(
            matches!(subscriber.recv().await, Err(RecvError::Lagged(_))),
            "the burst was too short"
        );

        // The buffer still has all of them, but nothing from before its creation.
        let entries_after =
            |index| newest.ring.lock().after(Cursor::after_entry(index), usize::MAX);
        assert_eq!(
            entries_after(before)
                .expect("no gap")
                .iter()
                .map(|entry| entry.index)
                .collect::<Vec<_>>(),
            applied
        );
        assert_eq!(
            entries_after(before - 1).err(),
            Some(Gap { floor: before }),
            "entries from before the buffer was created are a gap"
        );
    }
}
