//! What apply and the views need at every step, in memory: counters, keys, names, open jobs.
//! Everything here is also on the disk and is rebuilt from it when the state is opened; the disk is
//! the truth.

use crate::error::StoreError;
use crate::kv::Kv;
use crate::level;
use crate::shares::Shares;
use crate::table::access::{self, AccessRow};
use crate::table::chain::Chain;
use crate::table::environment::{self, Environments};
use crate::table::meta::{self, CaRow};
use crate::table::timeline::{self, Due, Horizons};
use crate::table::{audit, job, key, minion, returns};
use roaring::RoaringBitmap;
use saltern_wire::access::TokenId;
use saltern_wire::audit::AuditHead;
use saltern_wire::batch::{BatchPolicy, EndReason, JobStatus};
use saltern_wire::crypto::Signed;
use saltern_wire::files::{ObjectId, TreeKind};
use saltern_wire::job::{Job, Progress};
use saltern_wire::key::{KeyRecord, KeyState};
use saltern_wire::master::MasterList;
use saltern_wire::settings::Settings;
use saltern_wire::{JobId, LogicalTime, MinionId, Ordinal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A job that at least one minion owes an answer for.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct OpenJob {
    pub(crate) opened: LogicalTime,
    /// The token under which it was opened, if it was one.
    pub(crate) token: Option<TokenId>,
    pub(crate) expires: LogicalTime,
    /// The revisions of files and pillar that it keeps usable.
    pub(crate) revisions: Vec<ObjectId>,
    pub(crate) expected: RoaringBitmap,
    /// May accept it, and have not.
    pub(crate) waiting: RoaringBitmap,
    /// Have accepted it and not answered.
    pub(crate) accepted: RoaringBitmap,
    /// Those of a long answer of which pieces are missing: for all others there is nothing to look
    /// for.
    pub(crate) partial: RoaringBitmap,
    /// Minions with a result.
    pub(crate) returned: u32,
    /// Their turn has not come. Empty, unless the job is a batch job or a deployment.
    pub(crate) held: RoaringBitmap,
    pub(crate) stand: JobStatus,
    /// Where the next tick is told to go on with it.
    pub(crate) more: Option<LogicalTime>,
    pub(crate) batch: Option<Box<BatchProgress>>,
    /// What it deploys, if it is a deployment.
    pub(crate) scope: Option<String>,
}

/// What a batch job has besides.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BatchProgress {
    pub(crate) policy: BatchPolicy,
    /// How many may have it at one time.
    pub(crate) width: u64,
    /// Those who are waiting: until when they may accept it.
    pub(crate) turns: BTreeMap<u32, LogicalTime>,
    /// Those whose place stays empty behind them: until when.
    pub(crate) rests: BTreeMap<u32, LogicalTime>,
}

impl BatchProgress {
    pub(crate) fn new(policy: BatchPolicy, expected: u64) -> Self {
        Self {
            policy,
            width: policy.size.of(expected),
            turns: BTreeMap::new(),
            rests: BTreeMap::new(),
        }
    }

    /// Until when a minion whose turn comes at `time` may accept a job that ends at `expires`.
    pub(crate) fn turn_ends(&self, time: LogicalTime, expires: LogicalTime) -> LogicalTime {
        time.plus(Duration::from_millis(self.policy.slot_timeout_ms)).min(expires)
    }
}

impl OpenJob {
    /// The revisions that `job` names.
    pub(crate) fn revisions_of(job: &Job) -> Vec<ObjectId> {
        job.revisions
            .iter()
            .flat_map(|named| named.files.values().chain(named.pillar.values()))
            .copied()
            .collect()
    }

    /// Whether `ordinal` owes an answer, or will when its turn comes.
    pub(crate) fn is_owed_by(&self, ordinal: Ordinal) -> bool {
        [&self.waiting, &self.accepted, &self.held].iter().any(|whom| whom.contains(ordinal.0))
    }

    /// Returns whether this is a batch in which `ordinal` has claimed its slot and not answered
    /// yet, so that it may be running the job.
    pub(crate) fn has_confirmed_slot(&self, ordinal: Ordinal) -> bool {
        self.batch.is_some() && self.accepted.contains(ordinal.0)
    }

    /// Whether every minion is settled.
    pub(crate) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.accepted.is_empty() && self.held.is_empty()
    }

    /// Whether an operator ended it: no minion is offered it any more.
    pub(crate) fn is_killed(&self) -> bool {
        self.stand.end_reason == Some(EndReason::Killed)
    }

    /// How many have it, or may have it, at this moment.
    pub(crate) fn running(&self) -> u64 {
        self.waiting.len() + self.accepted.len()
    }
}

/// The state in memory.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Index {
    pub(crate) applied: u64,
    /// The cluster's feature level.
    pub(crate) level: u32,
    /// What the entries so far have changed, as a hash.
    pub(crate) chain: Chain,
    pub(crate) position: Option<Vec<u8>>,
    pub(crate) membership: Option<Vec<u8>>,
    pub(crate) time: LogicalTime,
    pub(crate) settings: Settings,
    pub(crate) ca: Option<CaRow>,
    pub(crate) master_list: Option<Signed<MasterList>>,
    pub(crate) next_ordinal: u32,
    pub(crate) next_master: u64,
    pub(crate) orphans_bytes: u64,
    /// How much of that each minion takes.
    pub(crate) orphans_bytes_by: BTreeMap<Ordinal, u64>,
    pub(crate) newest_job: Option<JobId>,
    /// Keys that are not denied.
    pub(crate) keys: BTreeMap<MinionId, KeyRecord>,
    /// How many of them are pending, by the source that they came from.
    pub(crate) pending: Shares<String>,
    /// Every ordinal ever given.
    pub(crate) names: BTreeMap<Ordinal, MinionId>,
    /// Ordinals of accepted keys.
    pub(crate) accepted: RoaringBitmap,
    /// Changed by [`Index::put_open`] and [`Index::remove_open`], but for what happens to a job
    /// while it is open.
    pub(crate) open: BTreeMap<JobId, OpenJob>,
    /// How many jobs are open, by the token under which they were.
    pub(crate) open_by: Shares<TokenId>,
    /// API tokens.
    pub(crate) access: BTreeMap<TokenId, AccessRow>,
    /// From where on there is something in the timeline.
    pub(crate) horizons: Horizons,
    /// Where the audit log begins and ends.
    pub(crate) audit: AuditHead,
    /// Environments of files and pillar.
    pub(crate) environments: Environments,
}

impl Index {
    /// Reads everything from `kv`. Refuses a state of a level that this build does not know before
    /// it looks at any row.
    pub(crate) fn load(kv: &Arc<dyn Kv>) -> Result<Self, StoreError> {
        let number = |name: &str| meta::number(kv, name);
        let count = |name: &str, first: u64| Ok::<_, StoreError>(number(name)?.unwrap_or(first));
        let level = level::read(kv)?;
        let next_ordinal = u32::try_from(count(meta::NEXT_ORDINAL, 1)?)
            .map_err(|error| StoreError::corrupt("the counter next_ordinal", error))?;
        let mut index = Self {
            applied: count(meta::APPLIED, 0)?,
            level,
            chain: Chain::load(kv)?,
            position: meta::bytes(kv, meta::POSITION)?,
            membership: meta::bytes(kv, meta::MEMBERSHIP)?,
            time: LogicalTime::from_unix_micros(count(meta::TIME, 0)?),
            settings: meta::settings(kv)?,
            ca: meta::ca(kv)?,
            master_list: meta::master_list(kv)?,
            next_ordinal,
            next_master: count(meta::NEXT_MASTER, 1)?,
            orphans_bytes: count(meta::ORPHANS_BYTES, 0)?,
            orphans_bytes_by: returns::orphans_bytes_by(kv)?,
            newest_job: meta::newest_job(kv)?,
            keys: BTreeMap::new(),
            pending: Shares::default(),
            names: minion::all(kv)?.into_iter().collect(),
            accepted: RoaringBitmap::new(),
            open: BTreeMap::new(),
            open_by: Shares::default(),
            access: access::all(kv)?.into_iter().collect(),
            horizons: Horizons::default(),
            audit: audit::head(kv)?,
            environments: environment::all(kv)?,
        };

        for record in key::all(kv)? {
            index.put_key(record);
        }

        for (jid, stand) in job::open(kv)? {
            index.put_open(jid, load_open(kv, jid, stand)?);
        }

        index.load_places(kv)?;
        Ok(index)
    }

    /// What the timeline says about open jobs and nothing else does.
    fn load_places(&mut self, kv: &Arc<dyn Kv>) -> Result<(), StoreError> {
        for (time, subject) in timeline::all(kv, Due::Rest)? {
            let (jid, ordinal) = job::parse_place(&subject)?;
            if let Some(batch) = self.open.get_mut(&jid).and_then(|open| open.batch.as_mut()) {
                batch.rests.insert(ordinal.0, time);
            }
        }

        for (time, subject) in timeline::all(kv, Due::More)? {
            if let Some(open) = self.open.get_mut(&job::parse_jid(&subject)?) {
                open.more = Some(time);
            }
        }
        Ok(())
    }

    /// The usable revisions of a tree; one may come more than once.
    pub(crate) fn usable(&self, tree: TreeKind) -> impl Iterator<Item = ObjectId> {
        let rows = self.environments.values().filter(move |row| row.tree == tree);
        rows.flat_map(|row| &row.revisions).map(|revision| revision.commit)
    }

    /// Puts a job that is open, keeping the counts.
    pub(crate) fn put_open(&mut self, jid: JobId, open: OpenJob) {
        self.open_by.take(open.token.as_ref());
        self.open.insert(jid, open);
    }

    /// Removes a job that is done, keeping the counts.
    pub(crate) fn remove_open(&mut self, jid: JobId) -> Option<OpenJob> {
        let open = self.open.remove(&jid)?;
        self.open_by.give_back(open.token.as_ref());
        Some(open)
    }

    /// Puts a key that is not denied, keeping the counts.
    pub(crate) fn put_key(&mut self, record: KeyRecord) {
        self.remove_key(&record.minion.clone());
        if record.state == KeyState::Pending {
            self.pending.take(record.source.as_ref());
        }
        if let (KeyState::Accepted, Some(ordinal)) = (record.state, record.ordinal) {
            self.accepted.insert(ordinal.0);
        }
        self.keys.insert(record.minion.clone(), record);
    }

    /// Removes a key that is not denied, keeping the counts.
    pub(crate) fn remove_key(&mut self, minion: &MinionId) -> Option<KeyRecord> {
        let record = self.keys.remove(minion)?;
        if record.state == KeyState::Pending {
            self.pending.give_back(record.source.as_ref());
        }
        if let Some(ordinal) = record.ordinal {
            self.accepted.remove(ordinal.0);
        }
        Some(record)
    }
}

fn load_open(kv: &Arc<dyn Kv>, jid: JobId, stand: JobStatus) -> Result<OpenJob, StoreError> {
    let absent = || StoreError::corrupt(format!("the open job {jid}"), "it has no record");
    let row = job::get(kv, jid)?.ok_or_else(absent)?;
    let intent =
        row.job.peek().map_err(|error| StoreError::corrupt(format!("the job {jid}"), error))?;
    let holds = row.holds();

    let mut open = OpenJob {
        opened: row.opened,
        token: row.token,
        expires: intent.expires(),
        revisions: OpenJob::revisions_of(&intent),
        accepted: RoaringBitmap::new(),
        partial: returns::incomplete(kv, jid)?,
        returned: 0,
        waiting: RoaringBitmap::new(),
        held: RoaringBitmap::new(),
        stand,
        more: None,
        batch: row
            .batch_policy
            .map(|policy| Box::new(BatchProgress::new(policy, row.expected.len()))),
        expected: row.expected,
        scope: row.scope,
    };

    let mut untouched = open.expected.clone();
    for (ordinal, row) in job::progress_of(kv, jid)? {
        untouched.remove(ordinal.0);
        match row.progress {
            Progress::Waiting => {
                open.waiting.insert(ordinal.0);
                if let Some(batch) = &mut open.batch {
                    batch.turns.insert(ordinal.0, batch.turn_ends(row.since, open.expires));
                }
            }
            Progress::Accepted => {
                open.accepted.insert(ordinal.0);
            }
            Progress::Returned | Progress::Failed | Progress::Interrupted => open.returned += 1,
            Progress::Held => {
                return Err(StoreError::corrupt(format!("the open job {jid}"), "a row says held"));
            }
            Progress::Expired
            | Progress::Unreachable
            | Progress::Cancelled
            | Progress::Skipped
            | Progress::Superseded
            | Progress::Killed => {}
        }
    }

    *(if holds { &mut open.held } else { &mut open.waiting }) |= untouched;
    Ok(open)
}
