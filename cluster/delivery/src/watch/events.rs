//! Applied entries and presence as events, in Salt's tags and with Salt's field names.
//!
//! An event's revision is the index of the entry that caused it, the same at every master. Presence
//! never enters the log: its events have revision zero and are what this master noticed, where they
//! happen to fall among the others. So have its notices of clients and minions that ask too much of
//! it.

use crate::presence::{Change, Presence};
use crate::watch::presence::of_change;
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

/// Entries that a stream takes from the ring at one time.
const PAGE: usize = 64;

/// The newest entries of the log, kept for those who watch.
#[derive(Clone)]
pub struct Newest {
    ring: Arc<Mutex<Ring>>,
    pushed: Arc<watch::Sender<()>>,
}

impl Newest {
    /// Of `replica`, from now on.
    pub fn of(replica: &dyn Replica) -> Self {
        let newest = Self { ring: Arc::new(Mutex::new(Ring::new(0))), pushed: Arc::default() };
        let kept = newest.clone();
        replica.observe(Box::new(move |entries| kept.push(entries)));

        // Under the lock: no entry behind this revision has been pushed yet, and none will be
        // missed.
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

struct Source {
    replica: Arc<dyn Replica>,
    newest: Newest,
    cursor: Cursor,
    pushed: watch::Receiver<()>,
    changes: broadcast::Receiver<Change>,
    notices: broadcast::Receiver<Notice>,
    quarantined: Option<broadcast::Receiver<(MasterId, String)>>,
    queue: VecDeque<Event>,
}

/// Everything that happens behind `from`, or from now on. Where events of the log have gone that
/// the watcher has not seen, it is told so by an event `salt/gap`; where it fell behind with what
/// is in no log, by `salt/lag`.
pub fn events(
    replica: Arc<dyn Replica>,
    newest: Newest,
    presence: &Presence,
    rejections: &RejectionLog,
    from: Option<Cursor>,
) -> impl Stream<Item = Event> + Send + 'static {
    let pushed = newest.pushed.subscribe();
    let changes = presence.subscribe();

    let notices = rejections.subscribe();
    let quarantined = replica.quarantined();
    let cursor = from.unwrap_or_else(|| Cursor::behind(newest.ring.lock().newest()));
    let source = Source {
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

impl Source {
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Some(event);
            }

            // Before it looks: what is pushed while it does wakes it again.
            self.pushed.borrow_and_update();
            if self.read() {
                continue;
            }

            let now = self.replica.now();
            tokio::select! {
                pushed = self.pushed.changed() => pushed.ok()?,
                notice = self.notices.recv() => match notice {
                    Ok(notice) => self.queue.push_back(of_notice(notice, now)),
                    Err(RecvError::Lagged(missed)) => self.queue.push_back(lag(missed, now)),
                    Err(RecvError::Closed) => return None,
                },
                change = self.changes.recv() => match change {
                    Ok(change) => self.queue.extend(of_change(&change, self.replica.tables(), self.replica.now())),
                    Err(RecvError::Lagged(missed)) => self.queue.push_back(lag(missed, now)),
                    Err(RecvError::Closed) => return None,
                },
                (master, cause) = next_quarantined(&mut self.quarantined) => {
                    self.queue.extend(of_quarantined(master, &cause, self.replica.tables(), self.replica.now()));
                }
            }
        }
    }

    /// Takes what the ring has behind the cursor; whether there was anything.
    fn read(&mut self) -> bool {
        let page = self.newest.ring.lock().after(self.cursor, PAGE);
        match page {
            Ok(page) if page.is_empty() => false,
            Ok(page) => {
                for entry in page {
                    let seen = self.cursor;
                    let unseen = |event: &Event| {
                        Cursor { revision: entry.index, position: event.position } > seen
                    };
                    self.queue
                        .extend(of_entry(&entry, self.replica.tables()).into_iter().filter(unseen));
                    self.cursor = Cursor::behind(entry.index);
                }
                true
            }
            Err(Gap { floor }) => {
                self.queue.push_back(gap(self.cursor, floor, self.replica.now()));
                self.cursor = Cursor::behind(floor);
                true
            }
        }
    }
}

/// The id under which an event is sent: its place in the log. None for what is in no log.
pub fn id_of(event: &Event) -> Option<Cursor> {
    (event.revision.0 > 0)
        .then_some(Cursor { revision: event.revision.0, position: event.position })
}

/// Events that the watcher has not seen are no longer held here. Its own id is where it may go on.
fn gap(after: Cursor, floor: u64, time: LogicalTime) -> Event {
    let data = json!({
        "after": after.to_string(),
        "upto": floor,
        "remedy": "this master no longer holds what happened in between: read the jobs and keys anew, or ask another master \
                   with the same Last-Event-ID",
        "_stamp": time,
    });

    let Cursor { revision, position } = Cursor::behind(floor);
    Event { tag: "salt/gap".into(), revision: LogIndex(revision), position, time, data }
}

/// The next master that says that it takes part no more. One that was missed stands in the
/// cluster's status.
async fn next_quarantined(
    told: &mut Option<broadcast::Receiver<(MasterId, String)>>,
) -> (MasterId, String) {
    loop {
        match told {
            None => return std::future::pending().await,
            Some(receiver) => match receiver.recv().await {
                Ok(news) => return news,
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => *told = None,
            },
        }
    }
}

/// The event of a master that quarantined itself, as this master was told.
fn of_quarantined(
    master: MasterId,
    cause: &str,
    state: &Tables,
    time: LogicalTime,
) -> Option<Event> {
    let master_list = state.master_list()?.peek().ok()?;
    let name = &master_list.master(master)?.name;
    let data = json!({ "id": master, "name": name, "quarantined": cause, "_stamp": time });
    Some(Event {
        tag: format!("salt/master/{name}"),
        revision: LogIndex(0),
        position: 0,
        time,
        data,
    })
}

fn lag(missed: u64, time: LogicalTime) -> Event {
    Event {
        tag: "salt/lag".into(),
        revision: LogIndex(0),
        position: 0,
        time,
        data: json!({ "missed": missed }),
    }
}

/// The event of something that this master noticed about a client or minion that asks too much, or
/// about itself.
fn of_notice(notice: Notice, time: LogicalTime) -> Event {
    Event { tag: notice.tag, revision: LogIndex(0), position: 0, time, data: notice.data }
}

/// The events of one applied entry. `state` gives what an effect only names: functions, operators,
/// ids.
pub fn of_entry(entry: &AppliedEntry, state: &Tables) -> Vec<Event> {
    let mut events = Vec::new();
    let mut event = |tag: String, mut data: Value| {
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
            Effect::Key { record, deleted } => event("salt/key".into(), key_data(record, *deleted)),
            Effect::JobOpened { job, jid } => {
                if let Ok(job) = job.peek() {
                    event(format!("salt/job/{jid}/new"), new_data(&job, state));
                }
            }
            Effect::Returned { record } => {
                let tag = format!("salt/job/{}/ret/{}", record.jid, record.minion);
                // An entry carries hundreds of returns, often of one job: it is read once.
                let job = jobs.entry(record.jid).or_insert_with(|| job_of(record.jid, state));
                event(tag, return_data(record, job.as_ref()));
            }
            Effect::Facts { minion } => {
                event(format!("salt/minion/{minion}/refresh"), json!({ "id": minion }))
            }
            Effect::Mine { minion, functions } => {
                event(
                    format!("salt/mine/{minion}"),
                    json!({ "id": minion, "functions": functions }),
                );
            }
            Effect::MasterList { master_list } => {
                for (tag, data) in master_list_data(master_list) {
                    event(tag, data);
                }
            }
            Effect::Files { tree, environment, commit } => {
                let data = json!({ "tree": tree, "saltenv": environment, "commit": commit });
                event(format!("salt/fileserver/{tree}/update"), data);
            }
            Effect::Settings { settings } => {
                event("salt/config".into(), json!({ "settings": settings }))
            }
            Effect::Released { jid, ordinals } => {
                event(format!("salt/job/{jid}/batch"), batch_data(*jid, ordinals, state));
            }
            Effect::JobStands { jid, stand, by } => {
                let word = match (stand.end_reason, stand.paused) {
                    (Some(EndReason::Killed), _) => "killed",
                    (Some(EndReason::Failhard), _) => "failhard",
                    (None, true) => "paused",
                    (None, false) => "resumed",
                };
                event(format!("salt/job/{jid}/{word}"), json!({ "jid": jid, "user": by }));
            }
            Effect::JobDone { jid } => event(format!("salt/job/{jid}/done"), json!({ "jid": jid })),
            // Steps between these: their ends are told. A snapshot is told as a gap.
            Effect::JobAccepted { .. } | Effect::Settled { .. } | Effect::Replaced => {}
        }
    }

    events
}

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

fn new_data(job: &Job, state: &Tables) -> Value {
    let mut minions: Vec<MinionId> =
        job.targets.iter().filter_map(|ordinal| state.name_of(Ordinal(ordinal))).collect();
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

/// The trace that a job is a part of, where there is one: Salt's events know of none.
fn put_trace(data: &mut Value, job: &Job) {
    if let (Value::Object(fields), Some(trace)) = (data, &job.trace) {
        fields.insert("traceparent".into(), json!(trace));
    }
}

fn job_of(jid: JobId, state: &Tables) -> Option<Job> {
    state.signed_job(&jid).ok().flatten().and_then(|signed| signed.peek().ok())
}

/// A return whose job was purged is told without what only the job knew.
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

/// Whose turn has come, and how far the job is now.
fn batch_data(jid: JobId, ordinals: &RoaringBitmap, state: &Tables) -> Value {
    let mut minions: Vec<MinionId> =
        ordinals.iter().filter_map(|ordinal| state.name_of(Ordinal(ordinal))).collect();
    minions.sort();

    let stands = state.batch_of(&jid);
    json!({
        "jid": jid,
        "minions": minions,
        "held": stands.map(|batch| batch.held),
        "running": stands.map(|batch| batch.running),
    })
}

fn master_list_data(master_list: &Signed<MasterList>) -> Vec<(String, Value)> {
    let Ok(master_list) = master_list.peek() else { return Vec::new() };
    let version = (master_list.generation, master_list.version);
    let data = |master: &MasterRecord| {
        let data = json!({ "id": master.id, "name": master.name, "state": master.state, "region": master.region,
            "zone": master.zone, "master_list": version });
        (format!("salt/master/{}", master.name), data)
    };
    master_list.masters.iter().map(data).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_consensus::replica::memory::{MemoryReplica, master_key};
    use saltern_store::command::{Command, KeyCommand};

    #[tokio::test]
    async fn a_burst_longer_than_a_subscriber_may_lag_leaves_no_gap() {
        let consensus = MemoryReplica::bootstrap(1).remove(0);
        let before = consensus.revision().0;
        let public_key = master_key(9).public_key();
        let newest = Newest::of(&consensus);
        let mut subscriber = consensus.subscribe();

        let submit = |number| {
            let minion = MinionId::new(format!("web-{number}")).expect("an id");
            consensus
                .apply(Command::Key(KeyCommand::Submit { minion, public_key, source: None }), None)
                .revision
                .0
        };

        let applied: Vec<_> = (0..1100).map(submit).collect();
        assert!(
            matches!(subscriber.recv().await, Err(RecvError::Lagged(_))),
            "the burst was too short"
        );

        let held = |behind| newest.ring.lock().after(Cursor::behind(behind), usize::MAX);
        assert_eq!(
            held(before).expect("no gap").iter().map(|entry| entry.index).collect::<Vec<_>>(),
            applied
        );
        assert_eq!(held(before - 1).err(), Some(Gap { floor: before }), "it began with the master");
    }
}
