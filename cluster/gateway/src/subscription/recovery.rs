//! Finds out what has become of the jobs that were claimed for a minion and have no return.
//!
//! A stock minion confirms no job, and gives up on a return after half a minute. So one master asks
//! it about each silent job:
//!
//! ```text
//!   running or queued? ── yes ─▶ ask again later
//!      └─ no ─▶ cached? ── yes ─▶ the answer is recorded as the job's return
//!                  └─ no ─▶ would the minion ignore a second copy? ── yes ─▶ publish it again
//!                              └─ no, and it stays missing ─▶ interrupted
//! ```
//!
//! A minion ignores a jid that is among the last hundred that its process has seen. Queries count
//! too, so the constants below keep a job well within that memory when it is published again.
//!
//! The master also asks about a run that an operator has given up on, because that run pins the
//! minion's revisions until it has a return. Such a job is never published again.

use super::{Message, Subscription};
use crate::queries::Query;
use crate::reports;
use crate::translate::{Translation, translate};
use saltern_delivery::inbox::unreadable_table_error;
use saltern_model::stock::Finding;
use saltern_wire::JobId;
use saltern_wire::job::{Outcome, OutcomeKind, Progress};
use saltern_wire::session::CallError;
use saltern_wire::stock::StockConfig;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The least time between two inquiries to one minion, each of which takes up to two queries.
const INQUIRY_INTERVAL: Duration = Duration::from_secs(5);

/// The time after its claim within which a job may be published again. Even three masters that all
/// inquire publish only 72 queries in this time, besides at most 15 later jobs and 6 refreshes.
const REPUBLISH_WITHIN: Duration = Duration::from_secs(60);

/// The number of jids that a minion must remember for a job to be published again.
const REMEMBERED_JIDS_MIN: u64 = 100;

/// The time for which a job must be missing before it counts as interrupted. A job is neither
/// running nor cached for a moment at its start, and again at its end.
const MISSING_MIN: Duration = Duration::from_secs(10);

/// The same for a minion without `cache_jobs`, which may still be trying to deliver the return.
const MISSING_WITHOUT_CACHE_MIN: Duration = Duration::from_secs(45);

/// The same if the minion's answer about its cache does not arrive. The cache may hold a return
/// that is delayed, or one that is too large ever to arrive.
const MISSING_UNANSWERED_MIN: Duration = Duration::from_secs(300);

/// The number of unanswered inquiries in a row after which the connection is closed. libzmq still
/// answers pings when Salt hangs, so such a minion would count as connected and lose every job.
const UNANSWERED_MAX: u32 = 2;

/// The inquiries about one job so far. Times are monotonic.
#[derive(Default)]
struct Inquiries {
    /// The time before which the minion is not asked again.
    due: Duration,
    /// The time since which the minion has neither run the job nor had its return.
    missing_since: Option<Duration>,
    /// Whether the minion has ever said that it does not have the job.
    was_missing: bool,
    /// Whether the minion has ever said that it has the job, which is then never published again.
    was_found: bool,
    /// Whether the job was published a second time. There is no third.
    was_republished: bool,
}

impl Subscription<'_> {
    /// Inquires about the minion's silent jobs, one at a time. Returns once the minion has stopped
    /// answering.
    pub(super) async fn recover_jobs(&self) {
        let context = &self.services.context;
        let mut jobs: BTreeMap<JobId, Inquiries> = BTreeMap::new();
        let mut unanswered = 0;
        while unanswered < UNANSWERED_MAX {
            let answer_time = self.pace.lock().await.answer_time;
            let now = context.io.clock.monotonic();
            let mut known = std::mem::take(&mut jobs);
            for jid in self.claimed_jobs() {
                // Even the shortest job needs as long as a query, and gets one interval more.
                // The limit keeps one slow answer from using up the time to publish it again.
                let inquiries = known.remove(&jid).unwrap_or_else(|| {
                    let age = self.time_since_claim(jid).ok().flatten();
                    let age = age.unwrap_or_default();
                    let start = answer_time.min(REPUBLISH_WITHIN / 2).saturating_sub(age);
                    Inquiries { due: now + start + INQUIRY_INTERVAL, ..Inquiries::default() }
                });
                jobs.insert(jid, inquiries);
            }

            let is_in_charge = || {
                context.consensus.quorum().fresh
                    && !context.presence.is_at_lower_master(&self.minion.id)
            };
            let mut pause = INQUIRY_INTERVAL;
            let next = jobs.iter_mut().min_by_key(|(_, inquiries)| inquiries.due);
            if let Some((jid, inquiries)) =
                next.filter(|(_, next)| next.due <= now && is_in_charge())
            {
                inquiries.due = now;
                let query = find_query(*jid, self.config, inquiries.was_missing);
                let running = self.ask(query).await;
                unanswered = if running.is_some() { 0 } else { unanswered + 1 };
                if let Err(error) = Box::pin(self.follow_up(*jid, running, inquiries)).await {
                    tracing::debug!(minion = %self.minion.id, %jid, %error, "cannot recover a job yet");
                }

                // A slow minion needs time for its jobs too.
                pause = pause.max(self.pace.lock().await.answer_time);
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns the jobs that were claimed for the minion, and that it may still be running.
    pub(super) fn claimed_jobs(&self) -> BTreeSet<JobId> {
        let tables = self.services.context.tables();
        let open = tables.open_jobs_for(self.minion.ordinal).into_iter();
        let accepted = open.filter(|open| open.accepted).map(|open| open.jid);
        accepted.chain(tables.given_up_runs(self.minion.ordinal).into_keys()).collect()
    }

    /// Returns whether an operator has given up on the minion's run of job `jid`.
    fn is_given_up(&self, jid: JobId) -> bool {
        self.services.context.tables().given_up_runs(self.minion.ordinal).contains_key(&jid)
    }

    /// Returns whether job `jid` is known to have been sent to an earlier process of the minion.
    fn has_restarted_since(&self, jid: JobId) -> bool {
        let claim = self.services.context.tables().recent_claim(jid, self.minion.ordinal);
        let earlier = claim.ok().flatten().and_then(|claim| claim.process);
        earlier.zip(self.process).is_some_and(|(earlier, current)| earlier != current)
    }

    /// Acts on the minion's answer to whether job `jid` is `running`.
    async fn follow_up(
        &self,
        jid: JobId,
        running: Option<Finding>,
        inquiries: &mut Inquiries,
    ) -> Result<(), CallError> {
        let context = &self.services.context;
        let Some(age) = self.time_since_claim(jid)? else { return Ok(()) };
        if running != Some(Finding::NotFound) {
            inquiries.was_found |= running == Some(Finding::Found);
            inquiries.missing_since = None;
            inquiries.due += self.pace.lock().await.running_interval(age);
            return Ok(());
        }
        inquiries.was_missing = true;

        // The master that receives a cached return records it, before it passes on the answer.
        let cached = self.ask(Query::FindCachedJob(jid)).await;
        let is_killed = context.tables().is_killed(&jid);
        if cached == Some(Finding::NotFound)
            && !is_killed
            && !inquiries.was_found
            && !inquiries.was_republished
            && self.publish_again(jid).await?
        {
            inquiries.was_republished = true;
            inquiries.missing_since = None;
            return Ok(());
        }

        let now = context.io.clock.monotonic();
        let has_cache = self.config.is_some_and(|config| config.cache_jobs);
        let missing_for = now - *inquiries.missing_since.get_or_insert(now);
        let limit = match cached {
            None => MISSING_UNANSWERED_MIN,
            Some(_) if has_cache || is_killed => MISSING_MIN,
            // A host that was given up for dead must get its next state run before that expires.
            Some(_) if self.is_given_up(jid) && self.has_restarted_since(jid) => MISSING_MIN,
            Some(_) => MISSING_WITHOUT_CACHE_MIN,
        };
        if missing_for >= limit && self.time_since_claim(jid)?.is_some() {
            let outcome = interrupted(is_killed, inquiries.was_found, has_cache);
            reports::record(context, self.minion, jid, &outcome).await?;
        }
        Ok(())
    }

    /// Publishes job `jid` a second time, if the minion would ignore it in case it got the first
    /// copy. Returns whether it was published.
    async fn publish_again(&self, jid: JobId) -> Result<bool, CallError> {
        let context = &self.services.context;
        let unreadable = |error| unreadable_table_error(&error);

        let Some(job) = context.tables().decoded_job(&jid).map_err(unreadable)? else {
            return Ok(false);
        };
        let Translation::Publish { function, arguments, keywords } =
            translate(context, self.minion, &job).await?
        else {
            return Ok(false);
        };

        // Other masters may have claimed many jobs that this one has not applied yet.
        context.consensus.confirm(INQUIRY_INTERVAL).await.map_err(|_| CallError::NoQuorum)?;
        let claim = context.tables().recent_claim(jid, self.minion.ordinal).map_err(unreadable)?;
        let is_safe = self.process.is_some()
            && claim.is_some_and(|claim| claim.process == self.process)
            && self.config.is_some_and(|config| config.minion_jid_queue_hwm >= REMEMBERED_JIDS_MIN)
            && self.time_since_claim(jid)?.is_some_and(|age| age < REPUBLISH_WITHIN)
            && !context.tables().is_killed(&jid)
            && !self.is_given_up(jid);
        if is_safe {
            self.send(Message::of_job(&job, function, arguments, keywords)).await?;
        }
        Ok(is_safe)
    }

    /// Returns the time since job `jid` was claimed, or `None` if its run is known to be over.
    fn time_since_claim(&self, jid: JobId) -> Result<Option<Duration>, CallError> {
        let context = &self.services.context;
        let progress = context.tables().progress_of(&jid, self.minion.ordinal);
        let progress = progress.map_err(|error| unreadable_table_error(&error))?;
        let claimed = progress.filter(|(progress, _)| *progress == Progress::Accepted);
        let given_up = || context.tables().given_up_runs(self.minion.ordinal).get(&jid).copied();
        let since = claimed.map(|(_, since)| since).or_else(given_up);
        Ok(since.map(|since| context.consensus.now().since(since)))
    }
}

/// Returns the query that finds out whether a minion with `config` has the job `jid`.
///
/// A search of Salt's queues costs more, and needs the function with which the probe has read the
/// configuration. Any minion queues jobs when it runs short of resources, so a job that
/// `was_missing` is looked for there too.
fn find_query(jid: JobId, config: Option<StockConfig>, was_missing: bool) -> Query {
    let may_be_queued = config
        .is_some_and(|config| was_missing || config.state_queue || config.process_count_max > 0);
    if may_be_queued { Query::FindQueuedJob(jid) } else { Query::FindJob(jid) }
}

/// Returns the outcome of a job that the minion neither runs nor has a return for. `was_found` is
/// whether the minion is known to have received the job.
fn interrupted(is_killed: bool, was_found: bool, has_cache: bool) -> Outcome {
    let mut reason = String::from(if is_killed {
        "the job was killed, and salt-minion returns nothing for a killed job"
    } else if was_found {
        "salt-minion has received the job, but no longer runs it, and no return has arrived; the \
         job may have run in part or in full, so check the host before you run it again"
    } else {
        "the delivery of the job is in doubt: salt-minion is not running it, and no return has \
         arrived; it may have run in full, in part or not at all, so check the host"
    });
    if !is_killed && !has_cache {
        reason += "; set `cache_jobs: True` there so that lost returns can be recovered";
    }

    let kind = OutcomeKind::Interrupted;
    Outcome { kind, success: false, retcode: 1, value: reason.into(), duration_ms: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_queues_are_searched_if_the_job_may_wait_there() {
        let jid: JobId = "20260102030405060700".parse().unwrap();
        let searches = |config: Option<StockConfig>, was_missing: bool| {
            matches!(find_query(jid, config, was_missing), Query::FindQueuedJob(_))
        };
        let plain = StockConfig::default();

        assert!(searches(Some(StockConfig { state_queue: true, ..plain }), false));
        assert!(searches(Some(StockConfig { process_count_max: 2, ..plain }), false));
        assert!(searches(Some(plain), true));
        assert!(!searches(Some(plain), false));
        assert!(!searches(None, true), "the minion has refused the function");
    }

    #[test]
    fn only_the_delivery_of_a_job_that_was_never_found_is_in_doubt() {
        let is_in_doubt = |outcome: Outcome| outcome.value.to_string().contains("in doubt");

        assert!(is_in_doubt(interrupted(false, false, true)));
        assert!(!is_in_doubt(interrupted(false, true, true)));
        assert!(!is_in_doubt(interrupted(true, false, true)));
    }
}
