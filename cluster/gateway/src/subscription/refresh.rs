//! Takes a minion back to the current pillar after a job of a plan or a rollout (ADR 139).
//!
//! A minion that refreshes its pillar by itself sends the same request as a state run. During such
//! a job it therefore gets the job's pillar, which may be staged, and keeps it with its schedules
//! and beacons. `saltutil.refresh_pillar` always gets the current pillar, so a master sends that:
//!
//! - when a job with a staged pillar has ended, however it has ended;
//! - when a session begins, if such a job is running or is among the minion's recent claims. The
//!   minion may just have restarted, or have lost its master before the refresh;
//! - when jobs have left the recent claims unseen, while there is a staged pillar.
//!
//! These follow from the replicated state, so any master can take over. Nothing records whether the
//! minion has got the job's pillar, or has been refreshed since, so most refreshes are needless.
//! They only make the minion see the published pillar sooner than it would in Salt.

use super::Subscription;
use crate::pillar;
use crate::queries::Query;
use saltern_store::gateway::RECENT_CLAIMS_MAX;
use saltern_wire::JobId;
use saltern_wire::files::TreeKind;
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval at which the minion's jobs are read. A refresh follows one interval later, so that
/// it does not overtake a request that is still being answered with the job's pillar.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after a refresh. It keeps refreshes from filling the minion's memory of jids, on which
/// the recovery of jobs depends.
const REFRESH_PAUSE: Duration = Duration::from_secs(30);

/// The jobs that have been claimed for a minion, at one moment.
struct ClaimedJobs {
    /// The jobs of the last few claims, whether they have ended or not.
    recent: BTreeSet<JobId>,
    /// The jobs that the minion may still be running.
    running: BTreeSet<JobId>,
    /// Whether there is a staged pillar that a job could have used.
    is_pillar_staged: bool,
}

/// The refresh that one session owes its minion.
#[derive(Default)]
struct Refresh {
    /// The jobs at the previous poll, or `None` before the first one.
    earlier: Option<ClaimedJobs>,
    /// Whether a refresh is owed because the session has begun. A minion has one pillar for each of
    /// its masters, and the one for this master has missed the refreshes while it was detached.
    is_owed_for_start: bool,
    /// Whether a refresh is owed because a job has ended. One master's refresh renews all of the
    /// minion's pillars, so this waits for as long as a lower master looks after the minion.
    is_owed_for_end: bool,
}

impl Refresh {
    /// Notes the minion's `jobs` at this moment.
    fn handle_jobs(&mut self, jobs: ClaimedJobs, has_staged_pillar: impl Fn(&JobId) -> bool) {
        let has_gap = jobs.recent.len() >= RECENT_CLAIMS_MAX
            && self.earlier.as_ref().is_none_or(|earlier| earlier.recent.is_disjoint(&jobs.recent));
        let may_have_missed_one = has_gap && jobs.is_pillar_staged;

        if let Some(earlier) = &self.earlier {
            // A short job begins and ends between two polls, and a long one outlasts its claim.
            let started = jobs.recent.difference(&earlier.recent).chain(&earlier.running);
            self.is_owed_for_end |= may_have_missed_one
                || started.filter(|jid| !jobs.running.contains(*jid)).any(has_staged_pillar);
        } else {
            self.is_owed_for_start =
                may_have_missed_one || jobs.recent.union(&jobs.running).any(has_staged_pillar);
        }
        self.earlier = Some(jobs);
    }

    /// Notes that the minion has answered a refresh.
    fn handle_answer(&mut self) {
        self.is_owed_for_start = false;
        self.is_owed_for_end = false;
    }

    /// Returns whether this master has to send a refresh now.
    fn is_due(&self, is_at_lower_master: impl FnOnce() -> bool) -> bool {
        self.is_owed_for_start || (self.is_owed_for_end && !is_at_lower_master())
    }
}

impl Subscription<'_> {
    /// Refreshes the minion's pillar whenever it may have kept that of a job. It never returns.
    pub(super) async fn refresh_pillar(&self) {
        let context = &self.services.context;
        let mut refresh = Refresh::default();
        let mut was_safe = true;
        let mut pause = Duration::ZERO;
        loop {
            if context.consensus.quorum().fresh
                && let Ok(claims) = context.tables().recent_claims(self.minion.ordinal)
            {
                let recent = claims.iter().map(|claim| claim.jid).collect();
                let is_pillar_staged = context.tables().has_staged(TreeKind::Pillar);
                let jobs = ClaimedJobs { recent, running: self.claimed_jobs(), is_pillar_staged };
                refresh.handle_jobs(jobs, |jid| self.has_staged_pillar(jid));
            }
            tokio::time::sleep(POLL_INTERVAL).await;

            // Polls go on during the pause. Otherwise more jobs would leave the recent claims
            // unseen, which causes another refresh.
            pause = pause.saturating_sub(POLL_INTERVAL);
            if pause.is_zero()
                && refresh.is_due(|| context.presence.is_at_lower_master(&self.minion.id))
            {
                let is_safe = self.is_refresh_safe().await;
                if !is_safe && was_safe {
                    tracing::info!(
                        minion = %self.minion.id,
                        "holding back the refresh of a stock minion that may have a staged pillar, \
                         until its current pillar renders and the cluster is not frozen"
                    );
                }
                was_safe = is_safe;

                if is_safe && self.ask(Query::RefreshPillar).await.is_some() {
                    refresh.handle_answer();
                }
                pause = REFRESH_PAUSE;
            }
        }
    }

    /// Returns whether a refresh would give the minion a pillar that it may keep.
    ///
    /// Salt replaces its pillar even by a list of errors, and so drops its schedules and its
    /// blackout. A restored pillar must wait until an operator has ended the freeze.
    async fn is_refresh_safe(&self) -> bool {
        let context = &self.services.context;
        context.consensus.quorum().fresh
            && context.tables().cluster_freeze().is_none()
            && pillar::renders(context, self.minion, self.environments.clone()).await
    }

    /// Returns whether job `jid` uses a staged pillar, or `true` if the job cannot be read.
    fn has_staged_pillar(&self, jid: &JobId) -> bool {
        let tables = self.services.context.tables();
        let Ok(job) = tables.decoded_job(jid) else { return true };
        let Some(revisions) = job.and_then(|job| job.revisions) else { return false };
        tables.staged_among(&revisions).iter().any(|staged| staged.tree == TreeKind::Pillar)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A job with a staged pillar.
    const PLAN: &str = "20260102030405060700";
    const PING: &str = "20260102030405060800";

    /// Shows `refresh` these jobs, and returns whether the lowest master would then send it.
    fn poll(refresh: &mut Refresh, recent: &[&str], running: &[&str]) -> bool {
        let parse = |jids: &[&str]| -> BTreeSet<JobId> {
            jids.iter().map(|jid| jid.parse().unwrap()).collect()
        };
        let jobs =
            ClaimedJobs { recent: parse(recent), running: parse(running), is_pillar_staged: true };
        refresh.handle_jobs(jobs, |jid| parse(&[PLAN]).contains(jid));
        refresh.is_due(|| false)
    }

    #[test]
    fn a_refresh_is_owed_from_the_end_of_a_plan_until_it_is_answered() {
        let mut refresh = Refresh::default();
        assert!(!poll(&mut refresh, &[], &[]));
        assert!(!poll(&mut refresh, &[PLAN], &[PLAN]));

        assert!(poll(&mut refresh, &[PLAN], &[]));
        assert!(poll(&mut refresh, &[PLAN], &[]));

        refresh.handle_answer();
        assert!(!poll(&mut refresh, &[PLAN, PING], &[]));
    }

    #[test]
    fn a_plan_that_outlasts_its_claim_is_followed_by_a_refresh() {
        let mut refresh = Refresh::default();
        assert!(!poll(&mut refresh, &[], &[]));
        assert!(!poll(&mut refresh, &[PING], &[PLAN]));

        assert!(poll(&mut refresh, &[PING], &[]));
    }

    #[test]
    fn a_refresh_is_owed_if_a_plan_may_have_left_the_recent_claims_between_two_polls() {
        let pings = Vec::from_iter((10..60).map(|second| format!("202601020305{second}000000")));
        let pings = Vec::from_iter(pings.iter().map(String::as_str));
        let mut refresh = Refresh::default();
        assert!(!poll(&mut refresh, &pings[..1], &[]));
        assert!(!poll(&mut refresh, &pings[..RECENT_CLAIMS_MAX], &[]));

        assert!(poll(&mut refresh, &pings[pings.len() - RECENT_CLAIMS_MAX..], &[]));
    }

    #[test]
    fn the_refresh_after_a_short_plan_waits_while_a_lower_master_has_the_minion() {
        let mut refresh = Refresh::default();
        assert!(!poll(&mut refresh, &[PING], &[]));
        poll(&mut refresh, &[PING, PLAN], &[]);

        assert!(!refresh.is_due(|| true));
        assert!(refresh.is_due(|| false));
    }

    #[test]
    fn a_new_session_refreshes_during_and_after_a_plan_at_any_master() {
        let mut after = Refresh::default();
        poll(&mut after, &[PLAN, PING], &[]);
        assert!(after.is_due(|| true));

        let mut during = Refresh::default();
        poll(&mut during, &[PING], &[PLAN]);
        assert!(during.is_due(|| true));

        during.handle_answer();
        assert!(poll(&mut during, &[PING], &[]));
    }
}
