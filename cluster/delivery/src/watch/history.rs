//! The step-by-step history of one minion's part in a job.
//!
//! [`gather_facts`] collects the facts. Decisions and their times come from the replicated tables,
//! and the minion's location comes from presence. The pure function [`history`] turns these facts
//! into a [`JobHistory`].
//!
//! The tables store only one row per minion, with its current progress and the time of the last
//! change. The time of acceptance is therefore lost once the return arrives. The history then shows
//! how long the function ran instead.

use crate::presence::MinionPresence;
use saltern_api_types::{HistoryStep, HistoryStepKind, JobHistory, Presence as Presentness};
use saltern_model::batch::OFFER_CUTOFF_MS;
use saltern_store::{StoreError, Tables};
use saltern_wire::agent::{CLONED, IgnoreCause, remedy_for_clone};
use saltern_wire::job::{OutcomeKind, Progress, ReturnRecord};
use saltern_wire::master::MasterList;
use saltern_wire::time::human_millis;
use saltern_wire::undo::UNDONE_TAG;
use saltern_wire::{JobId, LogIndex, LogicalTime, MinionId, failure};

/// The facts about one minion's part in a job, from which its history is built.
#[derive(Debug, Clone, PartialEq)]
pub struct HistoryFacts {
    /// The job's id.
    pub jid: JobId,
    /// The minion's id.
    pub minion: MinionId,
    /// Whether the minion is now a stock minion, for which a master accepts each job. It may have
    /// been of the other kind during a job that has ended.
    pub is_stock: bool,
    /// The function that the job calls.
    pub function: String,
    /// The user who submitted the job.
    pub user: String,
    /// The name of the master at which the job was submitted.
    pub submitted_at: String,
    /// The time at which the job was opened.
    pub opened: LogicalTime,
    /// The index of the log entry that opened the job.
    pub revision: LogIndex,
    /// The number of minions that the job targets.
    pub targeted: u64,
    /// The time that the minion has to accept the job, in milliseconds. In a batch job, it starts
    /// when the minion gets its slot.
    pub ttl_ms: u64,
    /// Whether the job runs in batches.
    pub batched: bool,
    /// Whether the job runs only after the earlier jobs of its rule.
    pub ordered: bool,
    /// The earlier job of the same rule that the minion has yet to leave.
    pub behind: Option<JobId>,
    /// The given-up state run because of which a stock minion cannot be sent this job.
    pub given_up_run: Option<JobId>,
    /// The job that a stock minion must finish before it is sent this one. One of the two belongs
    /// to a plan, and the other could get its revisions if they overlapped (ADR 139).
    pub conflicting_run: Option<JobId>,
    /// Whether the job is offered to no further minion, because its rule is paused.
    pub is_held_by_pause: bool,
    /// Whether the job is not offered, because of an unconfirmed jump of the masters' clocks.
    pub is_suspended: bool,
    /// The minion's progress in the job, and the time at which that last changed.
    pub progress: (Progress, LogicalTime),
    /// The time at which the minion's current incarnation (its installation) was first recorded.
    pub enrolled: Option<LogicalTime>,
    /// The minion's recorded return, with the name of the master that wrote it to the log.
    pub recorded_return: Option<(ReturnRecord, String)>,
    /// The number of parts of later returns that contradict the recorded one.
    pub conflicts: usize,
    /// The time at which two agents were found to use the minion's key, unless an operator has
    /// resolved that since.
    pub cloned: Option<LogicalTime>,
    /// The minion's connection status and its master.
    pub whereabouts: MinionPresence,
    /// The name of the master to which the minion is or was last attached.
    pub attached_to: Option<String>,
    /// The interval at which masters repeat the offer of a job, in milliseconds.
    pub offer_again_ms: u64,
}

/// Gathers the facts from which the history of the job `jid` on `minion` is told to an operator.
/// `whereabouts` says whether and where the minion is connected. Returns `None` if the job does not
/// exist or does not target the minion.
///
/// Fails if the tables cannot be read.
pub fn gather_facts(
    tables: &Tables,
    whereabouts: MinionPresence,
    master_list: Option<&MasterList>,
    jid: JobId,
    minion: &MinionId,
) -> Result<Option<HistoryFacts>, StoreError> {
    let Some(ordinal) = tables.ordinal_of(minion) else { return Ok(None) };
    let (Some(stored), Some(progress)) = (tables.job(&jid)?, tables.progress_of(&jid, ordinal)?)
    else {
        return Ok(None);
    };

    let master_name = |id| super::view::master_name(id, master_list);
    let recorded_return = tables.return_of(&jid, ordinal)?.map(|record| {
        let via = master_name(record.via);
        (record, via)
    });

    Ok(Some(HistoryFacts {
        jid,
        minion: minion.clone(),
        is_stock: tables.is_stock(ordinal),
        function: stored.job.function.clone(),
        user: stored.job.user.clone(),
        submitted_at: master_name(stored.job.master),
        opened: stored.opened,
        revision: stored.revision,
        targeted: stored.expected.len(),
        // In a batch job, the minion must claim its slot some time before the slot times out.
        ttl_ms: stored.batch_policy.map_or(stored.job.ttl_ms, |policy| {
            policy.slot_timeout_ms.saturating_sub(OFFER_CUTOFF_MS)
        }),
        batched: stored.batch.is_some(),
        ordered: stored.batch_policy.is_some_and(|policy| policy.ordered),
        behind: tables.blocking_job(jid, ordinal),
        given_up_run: tables.blocking_given_up_run(jid, ordinal)?,
        conflicting_run: tables.conflicting_run(jid, ordinal)?,
        is_held_by_pause: tables.is_held_by_pause(&jid),
        is_suspended: tables.is_suspended(&jid),
        progress,
        enrolled: tables.facts(minion)?.map(|facts| facts.enrolled),
        recorded_return,
        conflicts: tables.conflicts_of(&jid, ordinal)?,
        cloned: tables.cloned_since(minion),
        attached_to: whereabouts.master.map(master_name),
        whereabouts,
        offer_again_ms: tables.settings().offer_again_ms,
    }))
}

/// Builds the history of a minion's part in a job, with advice for the operator if the job is stuck
/// or has ended without a result.
pub fn history(facts: &HistoryFacts) -> JobHistory {
    let HistoryFacts { jid, minion, progress: (state, _), .. } = facts;
    let mut steps = vec![opened_step(facts)];
    steps.extend(slot_step(facts));
    steps.extend(progress_steps(facts));
    let (obstacle, obstacle_remedy) = obstacle(facts).unzip();
    steps.extend(obstacle);

    if facts.conflicts > 0 {
        let text = format!(
            "the minion later sent a different return, which is stored separately (parts: {}); \
             only the first return counts",
            facts.conflicts
        );
        steps.push(HistoryStep { at: None, step: HistoryStepKind::Conflict, text });
    }

    // A cloned key matters only while the minion has not returned.
    let cloned = facts.cloned.filter(|_| facts.recorded_return.is_none());
    if let Some(since) = cloned {
        steps.push(step(Some(since), HistoryStepKind::Presence, format!("{minion} is {CLONED}")));
    }

    if let Some(trouble) = &facts.whereabouts.trouble {
        steps.push(step(None, HistoryStepKind::Presence, trouble));
    }

    let remedy =
        cloned.map(|_| remedy_for_clone(minion)).or(obstacle_remedy).or_else(|| remedy(facts));
    JobHistory { jid: *jid, minion: minion.clone(), state: *state, steps, remedy }
}

fn step(at: Option<LogicalTime>, step: HistoryStepKind, text: impl Into<String>) -> HistoryStep {
    HistoryStep { at, step, text: text.into() }
}

/// Returns the step and the remedy for a job that has not started because the minion has ignored
/// it, or because it is suspended. Returns `None` for any other job.
fn obstacle(facts: &HistoryFacts) -> Option<(HistoryStep, String)> {
    let HistoryFacts { jid, minion, function, progress: (progress, _), .. } = facts;
    if facts.is_suspended && matches!(progress, Progress::Waiting | Progress::Held) {
        let text = "the job is suspended: the masters' clocks have jumped ahead, and the job has \
                    expired if they are right";
        let remedy = "correct the clocks to let the job continue; see `saltern doctor`";
        return Some((step(None, HistoryStepKind::Delivery, text), remedy.into()));
    }

    let cause = facts.whereabouts.ignore_cause(*jid)?;
    let find_running = format!("see what it runs with `saltern run -L {minion} saltutil.running`");
    let remedy = match progress {
        Progress::Waiting if cause == IgnoreCause::Busy => {
            format!("{minion} takes the job at a later offer if it has room then; {find_running}")
        }
        Progress::Expired if cause == IgnoreCause::Busy => format!(
            "{minion} had no room in time; {find_running}, and repeat the job if it is still needed"
        ),
        Progress::Waiting if !cause.is_final() => format!(
            "wait for the next offer, or check the log on {minion} with `journalctl -u \
             saltern-minion`"
        ),
        Progress::Waiting | Progress::Expired => {
            format!(
                "if it is still needed, run the job again with `saltern run -L {minion} {function}`"
            )
        }
        Progress::Held
        | Progress::Accepted
        | Progress::Returned
        | Progress::Failed
        | Progress::Interrupted
        | Progress::Unreachable
        | Progress::Cancelled
        | Progress::GivenUp
        | Progress::Superseded
        | Progress::LeftOut
        | Progress::Skipped
        | Progress::Killed => return None,
    };
    let text = format!("{minion} received the job but ignored it, because {}", cause.text());
    Some((step(None, HistoryStepKind::Delivery, text), remedy))
}

/// Returns the first step of a history, which describes the job's submission.
fn opened_step(facts: &HistoryFacts) -> HistoryStep {
    let HistoryFacts { user, submitted_at: by, function, targeted, revision, .. } = facts;
    let minions =
        if *targeted == 1 { "1 minion".to_owned() } else { format!("{targeted} minions") };
    let text = format!(
        "{user} submitted {function} for {minions} through {by}; a majority of the masters stored \
         the job at log index {revision}"
    );
    step(Some(facts.opened), HistoryStepKind::Opened, text)
}

/// Returns the step that describes whether the minion has had its slot in the batch, or `None` if
/// the job is not batched and waits for no earlier job.
fn slot_step(facts: &HistoryFacts) -> Option<HistoryStep> {
    if let (Some(earlier), Progress::Waiting) = (facts.given_up_run, facts.progress.0) {
        let text = format!("the minion must first finish job {earlier}, which was given up");
        return Some(step(None, HistoryStepKind::Slot, text));
    }
    if let (Some(earlier), Progress::Waiting | Progress::Expired) =
        (facts.conflicting_run, facts.progress.0)
    {
        let text = format!("the stock minion must first finish job {earlier}");
        return Some(step(None, HistoryStepKind::Slot, text));
    }
    if let Some(earlier) = facts.behind {
        let text = format!("the minion must first finish job {earlier} of the same rule");
        return Some(step(None, HistoryStepKind::Slot, text));
    }
    if !facts.batched {
        return None;
    }

    match facts.progress {
        (Progress::Held, _) => Some(step(
            None,
            HistoryStepKind::Slot,
            "the job runs in batches, and this minion is waiting for a free slot",
        )),
        (Progress::Waiting, since) => {
            Some(step(Some(since), HistoryStepKind::Slot, "the minion got a slot in the batch"))
        }
        _ => Some(step(
            None,
            HistoryStepKind::Slot,
            "the job ran in batches, and the minion got a slot",
        )),
    }
}

/// Returns the step that describes to which master the minion is attached, if any.
fn presence_step(facts: &HistoryFacts) -> HistoryStep {
    let minion = &facts.minion;
    let at = facts.attached_to.as_deref().unwrap_or("a master");
    match (facts.whereabouts.presence, facts.whereabouts.since) {
        (Presentness::Connected, since) => step(
            since,
            HistoryStepKind::Presence,
            format!("{minion} connected to {at}, and is still connected"),
        ),
        (Presentness::Unknown, _) => step(
            None,
            HistoryStepKind::Presence,
            format!(
                "{minion} was connected to {at}, which is not responding, so it is unknown whether \
                 the minion is online"
            ),
        ),
        (Presentness::Disconnected, Some(since)) => step(
            Some(since),
            HistoryStepKind::Presence,
            format!("{minion} disconnected, and has not reconnected to any master"),
        ),
        (Presentness::Disconnected, None) => step(
            None,
            HistoryStepKind::Presence,
            format!("{minion} has not connected since the masters started"),
        ),
    }
}

/// Returns the steps of a job's history that describe the minion's current progress: what is still
/// awaited, or how the job ended for it.
///
/// The steps are shown to an operator. The first argument of `step` is the time of the step, if
/// known.
fn progress_steps(facts: &HistoryFacts) -> Vec<HistoryStep> {
    let (progress, since) = facts.progress;
    let minion = &facts.minion;
    match progress {
        Progress::Returned | Progress::Failed | Progress::Interrupted | Progress::LeftOut => {
            return_steps(facts)
        }
        // The job is held back until a batch slot is free or an older deployment has finished.
        Progress::Held => vec![presence_step(facts)],
        // The job is on offer, but the minion has not accepted it yet.
        Progress::Waiting => {
            let ttl_start = if facts.batched {
                "the minion got its slot in the batch"
            } else if facts.ordered {
                "the minion's turn came"
            } else {
                "the job was submitted"
            };
            let text = match facts.whereabouts.presence {
                Presentness::Connected => format!(
                    "the minion has not accepted the job yet; its master resends the job every {} \
                     until {} after {ttl_start}",
                    human_millis(facts.offer_again_ms),
                    human_millis(facts.ttl_ms)
                ),
                Presentness::Disconnected | Presentness::Unknown => format!(
                    "the job is not delivered yet; the minion receives it if it connects to any \
                     master within {} after {ttl_start}",
                    human_millis(facts.ttl_ms)
                ),
            };
            vec![presence_step(facts), step(None, HistoryStepKind::Delivery, text)]
        }
        Progress::Accepted if facts.is_stock => {
            let claimed = format!(
                "a master claimed the job for {minion}; salt-minion does not confirm that a job \
                 has arrived"
            );
            let waiting = "waiting for the minion's return; a master asks the minion about the \
                           job while it is connected";
            vec![
                step(Some(since), HistoryStepKind::Accepted, claimed),
                presence_step(facts),
                step(None, HistoryStepKind::Delivery, waiting),
            ]
        }
        Progress::Accepted => vec![
            step(
                Some(since),
                HistoryStepKind::Accepted,
                format!(
                    "{minion} accepted the job and saved it to disk, and is running it or about to \
                     start"
                ),
            ),
            presence_step(facts),
            step(
                None,
                HistoryStepKind::Delivery,
                match facts.whereabouts.presence {
                    Presentness::Connected => "waiting for the minion's return",
                    Presentness::Disconnected | Presentness::Unknown => {
                        "the minion keeps its return on disk until it can deliver it to a master \
                         that has a quorum"
                    }
                },
            ),
        ],
        Progress::Expired if facts.ordered => {
            let text = format!(
                "expired: {minion} was offline or did not take the job for {}, so the job never \
                 started there",
                human_millis(facts.ttl_ms)
            );
            vec![presence_step(facts), step(Some(since), HistoryStepKind::Ended, text)]
        }
        Progress::Expired if facts.batched => {
            let text = format!(
                "expired: {minion} did not claim its slot in the batch within {}, so the job \
                 never started there",
                human_millis(facts.ttl_ms)
            );
            vec![presence_step(facts), step(Some(since), HistoryStepKind::Ended, text)]
        }
        Progress::Expired => {
            let text = format!(
                "expired: {minion} did not confirm within {} that it had accepted the job; a \
                 return that arrives later is still recorded",
                human_millis(facts.ttl_ms)
            );
            vec![presence_step(facts), step(Some(since), HistoryStepKind::Ended, text)]
        }

        // The minion can no longer answer, because it was reinstalled or lost its key.
        Progress::Unreachable if facts.enrolled.is_some_and(|enrolled| enrolled > facts.opened) => {
            let text = format!(
                "{minion} was reinstalled after the job was submitted, so it is unknown whether \
                 the job ran"
            );
            vec![step(facts.enrolled, HistoryStepKind::Ended, text)]
        }
        Progress::Unreachable if facts.user == saltern_wire::run_report::USER => {
            let text = format!(
                "{minion} did not return before later scheduled runs needed room, or before its \
                 key was rejected or deleted"
            );
            vec![step(Some(since), HistoryStepKind::Ended, text)]
        }
        Progress::Unreachable => {
            vec![step(
                Some(since),
                HistoryStepKind::Ended,
                format!("the key of {minion} was rejected or deleted before the minion returned"),
            )]
        }
        Progress::Cancelled => {
            vec![step(
                Some(since),
                HistoryStepKind::Ended,
                "the job was cancelled because the cluster was restored from a backup or \
                 recovered",
            )]
        }
        Progress::GivenUp => {
            let text = format!(
                "an operator gave up on {minion}, which may still be running the job; a return \
                 that arrives later is still recorded"
            );
            vec![step(Some(since), HistoryStepKind::Ended, text)]
        }
        Progress::Superseded => {
            vec![step(Some(since), HistoryStepKind::Ended, "a newer job superseded this one")]
        }

        // A rule cannot ask for `failhard`.
        Progress::Skipped if facts.ordered => {
            let text = "the job was skipped, because its environment was frozen or rolled back, \
                        or its rule is no longer ordered";
            vec![step(Some(since), HistoryStepKind::Ended, text)]
        }

        // The batch was started with `failhard`.
        Progress::Skipped => {
            vec![step(
                Some(since),
                HistoryStepKind::Ended,
                "the job was skipped on this minion because another minion in the batch failed \
                 (--failhard)",
            )]
        }
        Progress::Killed => {
            vec![step(
                Some(since),
                HistoryStepKind::Ended,
                "an operator killed the job before the minion accepted it",
            )]
        }
    }
}

/// Returns the steps for a minion that has returned: how the function ended, when its result was
/// committed, and why it failed if it did.
fn return_steps(facts: &HistoryFacts) -> Vec<HistoryStep> {
    let minion = &facts.minion;
    let Some((record, via)) = &facts.recorded_return else {
        // The minion has returned, but the content of its return has been purged. A return is
        // purged before its progress row, and both within one retention period.
        return vec![step(
            Some(facts.progress.1),
            HistoryStepKind::Committed,
            format!("{minion} returned, but the content of its return has since been purged"),
        )];
    };

    if facts.progress.0 == Progress::Interrupted {
        let value = &record.outcome.value;
        let undo = value[UNDONE_TAG]["comment"].as_str().and_then(|report| report.lines().next());
        let reason = value.as_str().or(undo).unwrap_or("the job was interrupted");
        let ended = step(Some(record.recorded), HistoryStepKind::Ended, reason);

        // A change of the minion's kind enrols it again, so its kind during the job is unknown.
        if facts.enrolled.is_some_and(|enrolled| enrolled > record.recorded) {
            return vec![ended];
        }

        // A master has recorded this outcome in the place of a return, with what it knows.
        if facts.is_stock {
            let claimed = format!("a master claimed the job for {minion}, which did not return");
            return vec![step(None, HistoryStepKind::Accepted, claimed), ended];
        }
    }

    // `Interrupted` means that the minion crashed while it ran the job.
    let ran = if facts.progress.0 == Progress::Interrupted {
        format!(
            "{minion} accepted the job, but crashed before the job finished; the job was not run \
             again"
        )
    } else {
        let took = human_millis(record.outcome.duration_ms);
        let code = record.outcome.retcode;
        format!("{minion} accepted the job, which finished after {took} with return code {code}")
    };

    let mut steps = vec![
        step(None, HistoryStepKind::Accepted, ran),
        step(
            Some(record.recorded),
            HistoryStepKind::Committed,
            format!("the return arrived through {via}, and a majority of the masters stored it"),
        ),
    ];

    if matches!(facts.progress.0, Progress::Failed | Progress::LeftOut)
        || record.outcome.kind == OutcomeKind::OutputDropped
    {
        let reasons = failure::reasons(&record.outcome.value);
        steps.extend(reasons.into_iter().map(|text| step(None, HistoryStepKind::Reason, text)));
    }
    steps
}

/// Returns whether the minion has undone the state run that `record` reports.
fn is_undone(record: &ReturnRecord) -> bool {
    record.outcome.value.get(UNDONE_TAG).is_some()
}

/// Returns advice for the operator that fits the minion's progress and presence, or `None` if no
/// action is needed.
fn remedy(facts: &HistoryFacts) -> Option<String> {
    let HistoryFacts { jid, minion, function, .. } = facts;
    let again = format!("run the job again with `saltern run -L {minion} {function}`");
    if facts.recorded_return.as_ref().is_some_and(|(record, _)| is_undone(record)) {
        return Some(format!(
            "{minion} has undone this run, and does not repeat it automatically; see what stays \
             with `saltern job show {jid}`, fix the cause, and apply the states again"
        ));
    }
    if facts.is_held_by_pause && facts.progress.0 == Progress::Held {
        return Some(format!(
            "the job's rule is paused; resume it with `saltern automation resume`, or end the job \
             with `saltern job kill {jid}`"
        ));
    }
    if let Some(earlier) = facts.given_up_run
        && matches!(facts.progress.0, Progress::Waiting | Progress::Expired)
    {
        let first = if facts.whereabouts.presence == Presentness::Connected {
            format!(
                "wait for that run, or stop it with `saltern job kill {earlier}`; if it is stuck \
                 in Salt's queue, delete `queues/*/*_queue/queued_*_{earlier}.p` in the minion's \
                 cachedir"
            )
        } else {
            "bring the minion back online, so that the masters can ask it about that run".into()
        };
        let has_expired = facts.progress.0 == Progress::Expired;
        let then = if has_expired { format!("; then {again}") } else { String::new() };
        return Some(format!(
            "{minion} gets no state run while it may still be running job {earlier}, on which an \
             operator gave up; {first}{then}"
        ));
    }
    if let Some(earlier) = facts.behind {
        return Some(format!("see what that job waits for with `saltern job why {earlier}`"));
    }

    match (facts.progress.0, facts.whereabouts.presence) {
        (Progress::Returned, _) | (Progress::Failed, _) => None,
        (Progress::Interrupted, _) => {
            Some(format!("check {minion} for partial changes, then {again}"))
        }
        (Progress::Held, _) if facts.ordered && !facts.batched => {
            Some("wait until the maintenance window of the job's rule opens again".into())
        }
        // Outside a batch, any other job is only held back while the minion has yet to finish an
        // older deployment.
        (Progress::Held, _) if !facts.batched => Some(
            "the minion must finish an older state.deploy first; find it with `saltern job list \
             --active`"
                .into(),
        ),

        // The minion is waiting for a free slot in the batch.
        (Progress::Held, _) => Some(format!(
            "run `saltern job show {jid}` to see which minions occupy the batch's slots; if the \
             batch is paused, resume it with `saltern job resume {jid}`"
        )),
        (Progress::Accepted, Presentness::Disconnected) if facts.batched => Some(format!(
            "{minion} keeps its slot in the batch until it returns; bring it back online, or make \
             sure that it is switched off and run `saltern job give-up {jid} {minion}`"
        )),
        // `Unreachable` means that the minion was reinstalled or lost its key before it answered.
        (Progress::Unreachable, _) if facts.batched => Some(format!(
            "if the batch is paused, make sure that the job no longer runs on {minion}, \
             then run `saltern job resume {jid}`"
        )),
        (Progress::Waiting, Presentness::Connected) => None,
        // The presence is unknown because the minion's master is unreachable.
        (Progress::Waiting | Progress::Accepted, Presentness::Unknown) => Some(
            "restart the minion's master, or wait until the minion connects to another one; \
             `saltern cluster status` shows which master is down"
                .into(),
        ),
        (Progress::Accepted, Presentness::Disconnected) => Some(format!(
            "check the minion's log on {minion} with `journalctl -u saltern-minion`; to stop \
             waiting for it, run `saltern job give-up {jid} {minion}`"
        )),
        (Progress::Waiting, Presentness::Disconnected) => {
            Some(format!("check the minion's log on {minion} with `journalctl -u saltern-minion`"))
        }
        (Progress::Accepted, Presentness::Connected) => Some(format!(
            "show the job's process with `saltern run -L {minion} saltutil.find_job {jid}`, or \
             stop it with `saltern job kill {jid}`"
        )),
        (Progress::Expired, _) => {
            Some(format!("{again}; add `--queue 7d` to wait longer for offline minions"))
        }
        (Progress::Unreachable, _) => {
            Some(format!("check the minion's key with `saltern key show {minion}`"))
        }
        (Progress::GivenUp, _) => Some(format!(
            "find out whether the job still runs with `saltern run -L {minion} saltutil.find_job \
             {jid}`"
        )),
        (Progress::Superseded, _) => None,
        (Progress::LeftOut, _) => {
            Some(format!("once the freeze has ended or the highstate is enabled, {again}"))
        }
        (Progress::Cancelled | Progress::Skipped | Progress::Killed, _) => Some(again),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::job::Outcome;
    use saltern_wire::{MasterId, Ordinal, Value};

    fn at(seconds: u64) -> LogicalTime {
        LogicalTime::from_unix_micros(1_795_392_390_000_000 + seconds * 1_000_000)
    }

    /// Returns the facts for a connected minion that has not accepted its job yet.
    fn waiting() -> HistoryFacts {
        let presence = Presentness::Connected;
        HistoryFacts {
            jid: "20261123000630290107".parse().expect("a jid"),
            minion: MinionId::new("web-b").expect("an id"),
            is_stock: false,
            function: "cmd.run".into(),
            user: "root".into(),
            submitted_at: "m1".into(),
            opened: at(0),
            revision: LogIndex(42),
            targeted: 2,
            ttl_ms: 60_000,
            batched: false,
            ordered: false,
            behind: None,
            given_up_run: None,
            conflicting_run: None,
            is_held_by_pause: false,
            is_suspended: false,
            progress: (Progress::Waiting, at(0)),
            enrolled: None,
            recorded_return: None,
            conflicts: 0,
            whereabouts: MinionPresence {
                presence,
                master: None,
                since: Some(at(1)),
                version: None,
                round_trip_us: None,
                trouble: None,
                fanout_error: None,
                transport: None,
                problems: saltern_wire::agent::MinionProblems::default(),
                congestion_refusal: None,
                progress: None,
                reboot: None,
                ignored: Vec::new(),
            },
            attached_to: Some("m2".into()),
            offer_again_ms: 2_000,
            cloned: None,
        }
    }

    /// Returns the kind and the text of each step in the history.
    fn step_texts(facts: &HistoryFacts) -> Vec<(&'static str, String)> {
        history(facts).steps.into_iter().map(|step| (step.step.as_str(), step.text)).collect()
    }

    fn kinds(facts: &HistoryFacts) -> Vec<&'static str> {
        step_texts(facts).into_iter().map(|(kind, _)| kind).collect()
    }

    #[test]
    fn the_history_of_a_waiting_job_shows_opening_presence_and_delivery() {
        let facts = waiting();
        let expect = [
            (
                "opened",
                "root submitted cmd.run for 2 minions through m1; \
                 a majority of the masters stored the job at log index 42",
            ),
            ("presence", "web-b connected to m2, and is still connected"),
            (
                "delivery",
                "the minion has not accepted the job yet; its master resends the job every 2 s \
                 until 60 s after the job was submitted",
            ),
        ];

        assert_eq!(step_texts(&facts), expect.map(|(kind, text)| (kind, text.to_owned())));
        assert_eq!(history(&facts).remedy, None);
    }

    #[test]
    fn a_given_up_run_is_named_also_after_the_job_that_it_held_back_has_expired() {
        let given_up_run = Some("20261123000630290007".parse().expect("a jid"));
        let names_it = |progress| {
            let facts = HistoryFacts { given_up_run, progress: (progress, at(9)), ..waiting() };
            history(&facts).remedy.is_some_and(|text| text.contains("kill 20261123000630290007"))
        };

        assert!(names_it(Progress::Waiting));
        assert!(names_it(Progress::Expired));
        assert!(!names_it(Progress::Accepted));
    }

    #[test]
    fn a_busy_minion_is_named_as_the_cause_also_after_the_job_has_expired() {
        for progress in [Progress::Waiting, Progress::Expired] {
            let mut facts =
                HistoryFacts { ordered: true, progress: (progress, at(70)), ..waiting() };
            facts.whereabouts.ignored = vec![(facts.jid, IgnoreCause::Busy)];

            let (_, cause) = step_texts(&facts).pop().expect("a step");
            assert!(cause.ends_with("because the minion was running too many jobs"), "{cause}");
            let remedy = history(&facts).remedy.expect("a remedy");
            assert!(remedy.contains("saltern run -L web-b saltutil.running"), "{remedy}");
        }
    }

    /// Checks which kinds of step a job's history shows, and which remedy (advice for the operator)
    /// it gives, for a minion that has not returned.
    #[test]
    fn every_state_has_its_steps_and_its_remedy() {
        // Each case has a progress and a presence, then the expected steps and a part of the
        // remedy.
        for (progress, presence, expected_kinds, expected_remedy) in [
            (
                Progress::Waiting,
                Presentness::Disconnected,
                vec!["opened", "presence", "delivery"],
                Some("journalctl"),
            ),
            (
                Progress::Waiting,
                Presentness::Unknown,
                vec!["opened", "presence", "delivery"],
                Some("restart the minion's master"),
            ),
            (
                Progress::Accepted,
                Presentness::Connected,
                vec!["opened", "accepted", "presence", "delivery"],
                Some("find_job"),
            ),
            (
                Progress::Expired,
                Presentness::Disconnected,
                vec!["opened", "presence", "ended"],
                Some("--queue 7d"),
            ),
            (
                Progress::Unreachable,
                Presentness::Connected,
                vec!["opened", "ended"],
                Some("key show web-b"),
            ),
            (
                Progress::Killed,
                Presentness::Connected,
                vec!["opened", "ended"],
                Some("run the job again"),
            ),
            (
                Progress::Skipped,
                Presentness::Connected,
                vec!["opened", "ended"],
                Some("run the job again"),
            ),
            (
                Progress::Cancelled,
                Presentness::Connected,
                vec!["opened", "ended"],
                Some("run the job again"),
            ),
        ] {
            let mut facts = waiting();
            facts.progress = (progress, at(9));
            facts.whereabouts.presence = presence;
            assert_eq!(kinds(&facts), expected_kinds, "{progress:?}");
            let actual_remedy = history(&facts).remedy;
            assert_eq!(actual_remedy.is_some(), expected_remedy.is_some(), "{progress:?}");
            assert!(
                actual_remedy.unwrap_or_default().contains(expected_remedy.unwrap_or_default()),
                "{progress:?}"
            );
        }
    }

    #[test]
    fn a_batch_explains_expired_kept_and_lost_slots() {
        let in_batch = |progress| {
            let mut facts =
                HistoryFacts { batched: true, progress: (progress, at(9)), ..waiting() };
            facts.whereabouts.presence = Presentness::Disconnected;
            format!("{:?}", history(&facts))
        };

        assert!(in_batch(Progress::Waiting).contains("within 60 s after the minion got its slot"));
        assert!(in_batch(Progress::Expired).contains("so the job never started"));
        assert!(in_batch(Progress::Accepted).contains("saltern job give-up"));
        assert!(in_batch(Progress::Unreachable).contains("saltern job resume"));
    }

    /// Checks the history that an operator sees for a minion that has returned in a batch job.
    /// `waiting()` gives the facts before the return, and `conflicts` counts further returns that
    /// differed from the recorded one.
    #[test]
    fn the_history_of_a_return_names_the_master_that_committed_it() {
        let outcome = Outcome {
            kind: OutcomeKind::Finished,
            success: true,
            retcode: 0,
            value: Value::Null,
            duration_ms: 120,
        };

        let mut facts = HistoryFacts { batched: true, conflicts: 2, ..waiting() };
        let record = ReturnRecord {
            jid: facts.jid,
            minion: facts.minion.clone(),
            ordinal: Ordinal(1),
            outcome,
            via: MasterId(3),
            recorded: at(5),
        };

        facts.progress = (Progress::Returned, at(5));
        facts.recorded_return = Some((record, "m3".into()));
        let steps = step_texts(&facts);
        assert_eq!(kinds(&facts), ["opened", "slot", "accepted", "committed", "conflict"]);
        assert_eq!(
            steps[2].1,
            "web-b accepted the job, which finished after 120 ms with return code 0"
        );
        assert_eq!(
            steps[3].1,
            "the return arrived through m3, and a majority of the masters stored it"
        );
        assert_eq!(history(&facts).steps[3].at, Some(at(5)));

        facts.progress.0 = Progress::Interrupted;
        assert!(any_step_contains(&facts, "crashed before the job finished"));

        // The minion's kind decides, whatever the reason says.
        let (record, _) = facts.recorded_return.as_mut().expect("a return");
        record.outcome.value = "salt-minion: in doubt".into();
        assert!(any_step_contains(&facts, "crashed before the job finished"));

        facts.is_stock = true;
        assert!(any_step_contains(&facts, "a master claimed the job"));
        assert!(any_step_contains(&facts, "in doubt") && !any_step_contains(&facts, "crashed"));

        // The kind may have changed since the job, so only the reason is certain.
        facts.enrolled = Some(at(6));
        for is_stock in [false, true] {
            facts.is_stock = is_stock;
            assert_eq!(kinds(&facts), ["opened", "slot", "ended", "conflict"]);
            assert!(any_step_contains(&facts, "in doubt"));
        }
    }

    #[test]
    fn a_reinstalled_minion_is_distinguished_from_one_with_a_revoked_key() {
        let mut facts = HistoryFacts { progress: (Progress::Unreachable, at(9)), ..waiting() };
        assert!(any_step_contains(&facts, "the key of web-b was rejected or deleted"));
        facts.enrolled = Some(at(3));
        assert!(any_step_contains(&facts, "was reinstalled"));
    }

    fn any_step_contains(facts: &HistoryFacts, part: &str) -> bool {
        step_texts(facts).iter().any(|(_, text)| text.contains(part))
    }

    #[test]
    fn the_history_of_a_failed_job_ends_with_the_reason() {
        let mut facts = waiting();
        let record = ReturnRecord {
            jid: facts.jid,
            minion: facts.minion.clone(),
            ordinal: Ordinal(1),
            outcome: Outcome {
                kind: OutcomeKind::Finished,
                success: false,
                retcode: 3,
                value: Value::from("disk full"),
                duration_ms: 5,
            },
            via: MasterId(1),
            recorded: at(2),
        };
        facts.progress = (Progress::Failed, at(2));
        facts.recorded_return = Some((record, "m1".into()));

        assert_eq!(step_texts(&facts).pop(), Some(("reason", "disk full".to_owned())));
    }
}
