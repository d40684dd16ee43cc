//! A live stream of one job. It yields the recorded returns, then new ones as they are applied, and
//! finally `Done`.
//!
//! **Invariants.** The subscription to applied entries begins before the tables are read, so
//! nothing is missed in between. Duplicates from this overlap are removed. Each minion's return is
//! sent once. A minion is reported as missing at most once, and never after its return.

use crate::presence::Presence;
use crate::watch::view::{missing, return_view};
use futures::Stream;
use saltern_api_types::{JobEvent, StreamedJobEvent};
use saltern_consensus::replica::Replica;
use saltern_store::command::Effect;
use saltern_store::returns::OpaqueReturn;
use saltern_store::{AppliedEntry, StoreError};
use saltern_wire::job::{Progress, Unexpanded};
use saltern_wire::master::MasterList;
use saltern_wire::{JobId, LogIndex, LogicalTime, MinionId, Ordinal};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

/// The last event that a job's stream has queued about one minion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    Missing,
    Returned,
}

/// An item that waits to be sent to a job's watcher.
enum QueuedItem {
    Event(JobEvent),
    /// A recorded return, which is read from the tables only when it is sent. A job's returns
    /// together may not fit in memory, and a watcher may read arbitrarily slowly.
    Recorded(Ordinal),
}

/// The state of one job's stream.
struct JobFollower {
    replica: Arc<dyn Replica>,
    presence: Presence,
    jid: JobId,
    function: String,
    opened: LogicalTime,
    master_list: Option<MasterList>,
    effects: broadcast::Receiver<Arc<AppliedEntry>>,
    names: BTreeMap<Ordinal, MinionId>,
    /// The last event queued for each minion, used to avoid duplicates.
    reported: BTreeMap<Ordinal, Sent>,
    queue: VecDeque<QueuedItem>,
    done: bool,
}

/// Opens a stream of the returns of the job `jid`. Returns `None` if this master's tables have no
/// such job.
///
/// Fails if the tables cannot be read.
pub fn follow(
    replica: Arc<dyn Replica>,
    presence: Presence,
    jid: JobId,
) -> Result<Option<impl Stream<Item = StreamedJobEvent> + Send + 'static>, StoreError> {
    let effects = replica.subscribe();
    let mut follower = JobFollower {
        replica,
        presence,
        jid,
        function: String::new(),
        opened: LogicalTime::ZERO,
        master_list: None,
        effects,
        names: BTreeMap::new(),
        reported: BTreeMap::new(),
        queue: VecDeque::new(),
        done: false,
    };

    if !follower.replay()? {
        return Ok(None);
    }

    let next = |mut follower: JobFollower| async move {
        follower.next().await.map(|event| (event, follower))
    };
    Ok(Some(futures::stream::unfold(follower, next)))
}

impl JobFollower {
    /// Waits for the job's next event. Returns `None` after `Done`, or if the job can no longer be
    /// read.
    async fn next(&mut self) -> Option<StreamedJobEvent> {
        loop {
            match self.queue.pop_front() {
                Some(QueuedItem::Event(head)) => {
                    return Some(StreamedJobEvent { head, states: None });
                }
                // Only the minion's ordinal (its number) was queued. Read the return itself now.
                Some(QueuedItem::Recorded(ordinal)) => {
                    match self.replica.tables().unexpanded_return_of(&self.jid, ordinal) {
                        Ok(Some(Unexpanded { head, states })) => {
                            let (minion, view) =
                                return_view(head, &self.function, self.master_list.as_ref());
                            let head = JobEvent::Return { minion, view };
                            return Some(StreamedJobEvent { head, states });
                        }
                        // The return was purged in the meantime, together with its job.
                        Ok(None) => continue,
                        Err(error) => {
                            tracing::error!(jid = %self.jid, %error, "cannot read a job's return from the cluster state, so a client \
                                 stops following the job; check this master's disk");
                            return None;
                        }
                    }
                }
                None => {}
            }

            if self.done {
                return None;
            }

            // The queue is empty, so wait for the next log entry. If entries were missed or a
            // snapshot was installed, catch up from the tables.
            let needs_replay = match self.effects.recv().await {
                Ok(entry) => self.handle_entry(&entry),
                Err(RecvError::Lagged(_)) => true,
                Err(RecvError::Closed) => return None,
            };

            if needs_replay {
                match self.replay() {
                    Ok(true) => {}
                    // The job no longer exists.
                    Ok(false) => return None,
                    Err(error) => {
                        tracing::error!(jid = %self.jid, %error, "cannot read a job from the cluster state, so a client stops \
                                 following it; check this master's disk");
                        return None;
                    }
                }
            }
        }
    }

    /// Queues events for everything in the tables that has not been reported yet. Returns `false`
    /// if the job does not exist.
    fn replay(&mut self) -> Result<bool, StoreError> {
        let tables = Arc::clone(self.replica.tables());
        let revision = self.replica.revision();

        // Read the job before its returns. If the job is done, the later read then includes all of
        // them.
        let Some(stored) = tables.job(&self.jid)? else { return Ok(false) };
        self.function.clone_from(&stored.job.function);
        self.opened = stored.opened;
        self.master_list = tables.decoded_master_list();

        let minions = tables.progress(&self.jid)?;
        for (ordinal, minion, progress) in minions {
            let recorded = progress.has_return();
            if recorded && self.reported.insert(ordinal, Sent::Returned) != Some(Sent::Returned) {
                self.queue.push_back(QueuedItem::Recorded(ordinal));
            }
            self.names.insert(ordinal, minion);
            self.handle_settled(ordinal, progress);
        }

        if stored.done.is_some() {
            self.finish(revision);
        } else {
            self.handle_batch();
        }

        Ok(true)
    }

    /// Queues the events for the effects of `entry` that concern this job. Returns `true` if the
    /// entry installed a snapshot, in which case the tables must be read again.
    fn handle_entry(&mut self, entry: &AppliedEntry) -> bool {
        let mut snapshot_installed = false;
        for effect in &entry.effects {
            match effect {
                Effect::SnapshotInstalled => snapshot_installed = true,
                Effect::Returned { jid, ordinal, record } if *jid == self.jid => {
                    self.handle_return(*ordinal, record.as_deref())
                }
                // The job has ended for one minion without a return, for example by expiring.
                Effect::Settled { jid, ordinal, progress } if *jid == self.jid => {
                    self.handle_settled(*ordinal, *progress);
                }

                // A batch job was released to more minions, or was paused, resumed or ended.
                Effect::Released { jid, .. } | Effect::JobStatusChanged { jid, .. }
                    if *jid == self.jid =>
                {
                    self.handle_batch()
                }
                Effect::JobDone { jid } if *jid == self.jid => self.finish(entry.revision),
                // These effects concern other jobs, or produce no job event.
                Effect::Returned { .. }
                | Effect::Settled { .. }
                | Effect::JobDone { .. }
                | Effect::Key { .. }
                | Effect::JobOpened { .. }
                | Effect::Released { .. }
                | Effect::JobStatusChanged { .. }
                | Effect::JobAccepted { .. }
                | Effect::ClockChanged
                | Effect::Facts { .. }
                | Effect::Mine { .. }
                | Effect::MasterList { .. }
                | Effect::Files { .. }
                | Effect::Event(_)
                | Effect::Freeze { .. }
                | Effect::Automation { .. }
                | Effect::Settings { .. } => {}
            }
        }

        snapshot_installed
    }

    fn handle_return(&mut self, ordinal: Ordinal, record: Option<&OpaqueReturn>) {
        if self.reported.insert(ordinal, Sent::Returned) == Some(Sent::Returned) {
            return;
        }

        self.queue.push_back(match record {
            Some(record) => {
                let (minion, view) =
                    return_view(record.decode_opaque(), &self.function, self.master_list.as_ref());
                QueuedItem::Event(JobEvent::Return { minion, view })
            }
            None => QueuedItem::Recorded(ordinal),
        });
    }

    /// Reports a minion as missing if `progress` shows that the job ended for it without a return.
    /// Does nothing if the minion was already reported.
    fn handle_settled(&mut self, ordinal: Ordinal, progress: Progress) {
        match progress {
            Progress::Expired
            | Progress::Unreachable
            | Progress::Cancelled
            | Progress::GivenUp
            | Progress::Skipped
            | Progress::Superseded
            | Progress::Killed => {}
            Progress::Waiting | Progress::Accepted | Progress::Held => return,
            // These are reported with the return itself.
            Progress::Returned | Progress::Failed | Progress::Interrupted | Progress::LeftOut => {
                return;
            }
        }

        let Some(minion) = self.names.get(&ordinal) else { return };
        if let Entry::Vacant(unreported) = self.reported.entry(ordinal) {
            unreported.insert(Sent::Missing);
            let missing = missing(
                self.replica.tables(),
                &self.presence,
                minion.clone(),
                progress,
                self.jid,
                self.opened,
            );
            self.queue.push_back(QueuedItem::Event(JobEvent::Missing(missing)));
        }
    }

    /// Queues the current progress of a batch job. If the last queued event is also batch progress,
    /// it is overwritten, so that a slow watcher gets only the newest.
    fn handle_batch(&mut self) {
        let batch = self.replica.tables().batch_of(&self.jid);
        let Some(batch) = batch.filter(|batch| batch.policy.limits_concurrency()) else { return };
        if let Some(QueuedItem::Event(JobEvent::Batch(last))) = self.queue.back_mut() {
            *last = batch;
            return;
        }
        self.queue.push_back(QueuedItem::Event(JobEvent::Batch(batch)));
    }

    fn finish(&mut self, revision: LogIndex) {
        if !self.done {
            self.done = true;
            self.queue.push_back(QueuedItem::Event(JobEvent::Done { log_index: revision }));
        }
    }
}
