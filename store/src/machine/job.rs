//! Jobs: open and accept, and the bookkeeping of who still owes an answer.
//!
//! ```text
//!   held ─▶ waiting ── Accept ──▶ accepted ── Record ──▶ returned | failed | interrupted
//!             │  └──────────────── Record ─────────────▶       ▲
//!             ├── Tick after the TTL ──▶ expired ──── Record ──┤
//!             ├── key gone (also from accepted) ─▶ unreachable ┤
//!             └── End ─▶ killed ──────────────────── Record ───┘
//! ```
//!
//! Held is where the minions of a batch job begin ([`super::batch`]).
//!
//! **Invariant (P5).** A targeted minion is in exactly one of these: its row in the table of
//! progress, or waiting if it has none (held, in a batch job); `Index::open` mirrors the states in
//! which it owes an answer.

use super::{Stop, Tx, batch, deployment};
use crate::command::{CommandError, Effect, Reply};
use crate::error::StoreError;
use crate::index::{BatchProgress, OpenJob};
use crate::shares::Full;
use crate::table::job::{self, EndRow, JobRow, ProgressRow};
use crate::table::timeline::{self, Due};
use crate::table::{master, meta};
use roaring::RoaringBitmap;
use saltern_wire::access::TokenId;
use saltern_wire::batch::{BatchPolicy, JobStatus};
use saltern_wire::crypto::Signed;
use saltern_wire::job::{Job, Progress};
use saltern_wire::limits::{FUNCTION_NAME_BYTES_MAX, JOB_BYTES_MAX};
use saltern_wire::plan::deployment_scope;
use saltern_wire::{JobId, MinionId, Ordinal};
use std::sync::Arc;

/// Opens a job for all of its minions, or for so many of them at a time. `token`: under which it is
/// opened.
pub(super) fn open(
    tx: &mut Tx<'_>,
    job: &Signed<Job>,
    batch_policy: Option<BatchPolicy>,
    token: Option<TokenId>,
) -> Result<Reply, Stop> {
    let intent = check(tx, job)?;
    if let Some(batch_policy) = &batch_policy {
        batch::check(batch_policy)?;
    }

    // Minions wait for their slots only if the signed job tells them to.
    if intent.batched != batch_policy.is_some() {
        let message = format!(
            "the job {} must be marked as batched exactly if it is opened in a batch",
            intent.jid
        );
        return Err(CommandError::Invalid(message).into());
    }

    let scope = deployment_scope(&intent.invocation());
    if scope.is_some() && batch_policy.is_some() {
        let message = "a deployment takes no batch, whose places absent minions would keep: \
                       apply a plan in batches";
        return Err(CommandError::Invalid(message.into()).into());
    }

    let jid = intent.jid;
    let mut expected = &intent.targets & &tx.index.accepted;

    // Rows have one form for one set, however a job's came: what masters hold is compared by its
    // bytes.
    expected.remove_run_compression();
    if expected.is_empty() {
        return Err(CommandError::NoTargets.into());
    }

    let max = tx.index.settings.open_jobs_max;
    tx.index.open_by.check(token.as_ref(), max).map_err(|full| {
        CommandError::Limit(match full {
            Full::All => {
                format!(
                    "{max} jobs are open, which is the setting open_jobs_max; \
                     wait for some of them to end"
                )
            }
            Full::Own(own) => format!(
                "{own} jobs of this token are open, and no more places than that are left for all \
                 others (the setting open_jobs_max is {max}); \
                 wait for some of them to end, or end some"
            ),
        })
    })?;

    let row = JobRow {
        job: job.clone(),
        opened: tx.time,
        revision: tx.entry,
        expected,
        batch_policy,
        token,
        scope,
    };

    job::put(&mut tx.over, jid, &row);
    let expires = intent.expires();
    timeline::put(&mut tx.over, Due::Acceptance, expires, &jid.to_bytes());
    if tx.index.newest_job.is_none_or(|newest| newest < jid) {
        tx.index.newest_job = Some(jid);
        meta::put_bytes(&mut tx.over, meta::NEWEST_JOB, &jid.to_bytes());
    }

    let minions = names(tx, &row.expected);
    let none = RoaringBitmap::new;
    let batch = batch_policy
        .map(|batch_policy| Box::new(BatchProgress::new(batch_policy, row.expected.len())));
    let (waiting, held) =
        if row.holds() { (none(), row.expected.clone()) } else { (row.expected.clone(), none()) };
    let open = OpenJob {
        opened: tx.time,
        token,
        expires,
        revisions: OpenJob::revisions_of(&intent),
        waiting,
        held,
        expected: row.expected,
        accepted: none(),
        partial: none(),
        returned: 0,
        stand: JobStatus::default(),
        more: None,
        batch,
        scope: row.scope,
    };

    tx.index.put_open(jid, open);
    tx.closed.remove(&jid);
    tx.effects.push(Effect::JobOpened { job: job.clone(), jid });
    batch::go_on(tx, jid)?;
    deployment::supersede(tx, jid)?;
    Ok(Reply::Opened { jid, minions })
}

/// Everything about a job that can be refused without looking at its targets.
fn check(tx: &Tx<'_>, job: &Signed<Job>) -> Result<Job, Stop> {
    if job.len() > JOB_BYTES_MAX {
        return Err(CommandError::Limit(format!(
            "the job has {} bytes, the limit is {JOB_BYTES_MAX}",
            job.len()
        ))
        .into());
    }

    let intent = job
        .peek()
        .map_err(|error| CommandError::Invalid(format!("the job cannot be read: {error}")))?;
    if let Some(ca) = &tx.index.ca
        && ca.cluster != intent.cluster
    {
        return Err(CommandError::Invalid(format!(
            "the job {} belongs to the cluster {}, this is {}",
            intent.jid, intent.cluster, ca.cluster
        ))
        .into());
    }

    // A master that was removed takes nothing any more: minions would not believe it.
    let is_bootstrapped = tx.index.ca.is_some();
    if is_bootstrapped && !master::is_known(&tx.over, intent.master)? {
        return Err(CommandError::Limit(format!(
            "the master {}, which took the job {}, is not one of the cluster (any more): \
             ask another one",
            intent.master, intent.jid
        ))
        .into());
    }

    if intent.function.is_empty() || intent.function.len() > FUNCTION_NAME_BYTES_MAX {
        return Err(CommandError::Invalid(format!(
            "the function's name has {} bytes, it must have 1 to {FUNCTION_NAME_BYTES_MAX}",
            intent.function.len()
        ))
        .into());
    }

    if tx.index.open.contains_key(&intent.jid) || job::get(&tx.over, intent.jid)?.is_some() {
        return Err(CommandError::Conflict(format!(
            "there is a job {} already; submit it again",
            intent.jid
        ))
        .into());
    }

    if let Some(revisions) = &intent.revisions {
        super::files::require_usable(tx.index, revisions)?;
    }

    Ok(intent)
}

pub(super) fn accept(tx: &mut Tx<'_>, accepted: &[(JobId, Ordinal)]) -> Result<Reply, Stop> {
    let mut changed = Vec::new();
    for (jid, ordinal) in accepted {
        let Some(open) = tx.index.open.get_mut(jid) else { continue };
        if !open.waiting.remove(ordinal.0) {
            continue;
        }

        open.accepted.insert(ordinal.0);
        batch::end_turn(&mut tx.over, open, *jid, *ordinal);
        let row = ProgressRow { progress: Progress::Accepted, since: tx.time };
        job::put_progress(&mut tx.over, *jid, *ordinal, row);
        changed.push((*jid, *ordinal));
    }

    if !changed.is_empty() {
        tx.effects.push(Effect::JobAccepted { accepted: changed });
    }

    Ok(Reply::Done)
}

/// The minion will not answer what it owes: its key or its journal is gone.
pub(super) fn lose(tx: &mut Tx<'_>, ordinal: Ordinal) -> Result<(), StoreError> {
    let owed: Vec<JobId> = tx
        .index
        .open
        .iter()
        .filter(|(_, open)| open.is_owed_by(ordinal))
        .map(|(jid, _)| *jid)
        .collect();
    for jid in owed {
        batch::pause_if_running(tx, jid, ordinal);
        settle(tx, jid, ordinal, Progress::Unreachable)?;
        close_if_done(tx, jid)?;
    }
    Ok(())
}

/// Settles a minion that owes an answer without one.
pub(super) fn settle(
    tx: &mut Tx<'_>,
    jid: JobId,
    ordinal: Ordinal,
    progress: Progress,
) -> Result<(), StoreError> {
    let Some(open) = tx.index.open.get_mut(&jid) else { return Ok(()) };
    batch::leave(&mut tx.over, open, jid, ordinal, tx.time);
    put_progress(tx, jid, ordinal, progress);
    tx.effects.push(Effect::Settled { jid, ordinal, progress });
    Ok(())
}

/// Whether the job is open, and `ordinal` has not answered it.
pub(super) fn is_owed(tx: &Tx<'_>, jid: JobId, ordinal: Ordinal) -> bool {
    tx.index.open.get(&jid).is_some_and(|open| open.is_owed_by(ordinal))
}

/// Says how far `ordinal` has come since now.
pub(super) fn put_progress(tx: &mut Tx<'_>, jid: JobId, ordinal: Ordinal, progress: Progress) {
    job::put_progress(&mut tx.over, jid, ordinal, ProgressRow { progress, since: tx.time });
}

/// Puts the first result in place of whatever stood there.
pub(super) fn put_result(
    tx: &mut Tx<'_>,
    jid: JobId,
    ordinal: Ordinal,
    progress: Progress,
) -> Result<(), StoreError> {
    put_progress(tx, jid, ordinal, progress);
    if let Some(open) = tx.index.open.get_mut(&jid) {
        batch::leave(&mut tx.over, open, jid, ordinal, tx.time);
        open.returned += 1;
        if progress != Progress::Returned {
            batch::note_failure(tx, jid);
        }
        return Ok(());
    }

    if let Some(end) = job::end(&tx.over, jid)? {
        job::put_end(&mut tx.over, jid, EndRow { returned: end.returned + 1, ..end });
    }
    Ok(())
}

/// After a minion was settled: starts the next turns, and closes the job if every minion is
/// settled.
pub(super) fn close_if_done(tx: &mut Tx<'_>, jid: JobId) -> Result<(), StoreError> {
    batch::go_on(tx, jid)?;
    if tx.index.open.get(&jid).is_some_and(|open| open.scope.is_some()) {
        deployment::release(tx);
    }
    if !tx.index.open.get(&jid).is_some_and(OpenJob::is_done) {
        return Ok(());
    }
    let Some(open) = tx.index.remove_open(jid) else { return Ok(()) };
    job::put_end(
        &mut tx.over,
        jid,
        EndRow { done: tx.time, returned: open.returned, ending: open.stand.end_reason },
    );
    timeline::delete(&mut tx.over, Due::Acceptance, open.expires, &jid.to_bytes());
    batch::forget(&mut tx.over, &open, jid);
    timeline::put(&mut tx.over, Due::Retention, tx.time, &jid.to_bytes());
    tx.closed.insert(jid, Some(Arc::new(open.expected)));
    tx.effects.push(Effect::JobDone { jid });
    Ok(())
}

/// Who has to answer the job; `None` if the truth does not hold it.
pub(super) fn expected(tx: &Tx<'_>, jid: JobId) -> Result<Option<Arc<RoaringBitmap>>, StoreError> {
    if let Some(open) = tx.index.open.get(&jid) {
        return Ok(Some(Arc::new(open.expected.clone())));
    }
    if let Some(known) = tx.closed.get(&jid) {
        return Ok(known.clone());
    }
    Ok(job::get(&tx.over, jid)?.map(|row| Arc::new(row.expected)))
}

/// Whether pieces of a long answer of `ordinal` may be held, without the rest; what is known of an
/// open job is exact.
pub(super) fn may_be_partial(tx: &Tx<'_>, jid: JobId, ordinal: Ordinal) -> bool {
    tx.index.open.get(&jid).is_none_or(|open| open.partial.contains(ordinal.0))
}

/// Notes that pieces of a long answer of `ordinal` are held without the rest, or that they are no
/// longer.
pub(super) fn note_partial(tx: &mut Tx<'_>, jid: JobId, ordinal: Ordinal, is_partial: bool) {
    let Some(open) = tx.index.open.get_mut(&jid) else { return };
    if is_partial {
        open.partial.insert(ordinal.0);
    } else {
        open.partial.remove(ordinal.0);
    }
}

/// A minion's involvement in a job for which a return arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Involvement {
    /// The truth does not hold the job.
    NoJob,
    /// It is not among those who have to answer.
    Untargeted,
    /// It owes an answer, so none is recorded.
    Owing,
    /// It was settled, with an answer or without.
    Settled,
}

pub(super) fn standing(
    tx: &mut Tx<'_>,
    jid: JobId,
    ordinal: Ordinal,
) -> Result<Involvement, StoreError> {
    if let Some(open) = tx.index.open.get(&jid) {
        return Ok(match (open.is_owed_by(ordinal), open.expected.contains(ordinal.0)) {
            (true, _) => Involvement::Owing,
            (false, true) => Involvement::Settled,
            (false, false) => Involvement::Untargeted,
        });
    }

    let expected = expected(tx, jid)?;
    let standing = match &expected {
        None => Involvement::NoJob,
        Some(expected) if expected.contains(ordinal.0) => Involvement::Settled,
        Some(_) => Involvement::Untargeted,
    };

    // A batch of late returns is often about one job: its record is read once.
    tx.closed.insert(jid, expected);
    Ok(standing)
}

/// The names behind `ordinals`, sorted.
pub(super) fn names(tx: &Tx<'_>, ordinals: &RoaringBitmap) -> Vec<MinionId> {
    let mut names: Vec<_> = ordinals.iter().filter_map(|number| tx.name(Ordinal(number))).collect();
    names.sort_unstable();
    names
}
