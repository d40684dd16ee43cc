//! The ids of jobs, plans, rollouts and other operations, as an operator types them: in full, by
//! their last digits, or as `last`.

use super::{CliError, Session};
use saltern_api_types::endpoints::{
    Endpoint, ListJobs, ListOrchestrations, ListRollouts, ShowCaller,
};
use saltern_api_types::query::{JobListQuery, OrchestrationListQuery, RolloutListQuery};
use saltern_api_types::{ApiError, ApiErrorCode, JobSummary};
use saltern_client::ClientError;
use saltern_model::freeze::name_some;
use saltern_wire::JobId;
use saltern_wire::event::Cause;
use saltern_wire::id::WorkflowKind;
use saltern_wire::plan::{PLAN, PlanId};
use std::collections::BTreeSet;
use std::str::FromStr;

/// The fewest digits of a short id. The last two only name a master, so six digits tell 10,000 ids
/// of each master apart.
const DIGITS_MIN: usize = 6;

/// The number of digits of a full id.
const DIGITS_MAX: usize = 20;

/// The number of ids among which a short one is looked up. It is the largest page of a list.
const CANDIDATES_MAX: usize = 1000;

/// The kind of thing that an id names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IdKind {
    /// Any job.
    Job,
    /// A job that has made a plan.
    Plan,
    /// A job that has applied states, a rollout, or an orchestration with such a job.
    StateRun,
    /// A rollout.
    Rollout,
    /// An orchestration.
    Orchestration,
    /// An operation on machines.
    MachineOperation,
}

/// An id as the operator has typed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobRef {
    /// The full id.
    Full(JobId),
    /// The last digits of the id.
    Short(String),
    /// The caller's own newest.
    Last,
}

/// The id of a plan as the operator has typed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanRef {
    /// The id that `saltern plan` has printed, which says exactly which returns were shown.
    Full(PlanId),
    /// Only the plan's job, which may have got more returns since it was shown.
    Job(JobRef),
}

/// The error for a text that is no form of an id.
#[derive(Debug, thiserror::Error)]
#[error("expected an id of {DIGITS_MAX} digits, at least its last {DIGITS_MIN} digits, or `last`")]
pub struct InvalidId;

impl FromStr for JobRef {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let is_short = (DIGITS_MIN..DIGITS_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_digit());
        if text == "last" {
            Ok(Self::Last)
        } else if is_short {
            Ok(Self::Short(text.to_owned()))
        } else {
            text.parse().map(Self::Full).map_err(|_| InvalidId)
        }
    }
}

impl FromStr for PlanRef {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        text.parse().map(Self::Full).or_else(|_| text.parse().map(Self::Job))
    }
}

impl IdKind {
    fn noun(self) -> &'static str {
        match self {
            Self::Job => "job",
            Self::Plan => "plan",
            Self::StateRun => "state run",
            Self::Rollout => "rollout",
            Self::Orchestration => "orchestration",
            Self::MachineOperation => "machine operation",
        }
    }

    /// Returns the glob that the functions of such jobs match, or `None` if they can have any.
    fn function_glob(self) -> Option<&'static str> {
        match self {
            Self::Plan => Some(PLAN),
            Self::StateRun => Some("state.*"),
            Self::Job | Self::Rollout | Self::Orchestration | Self::MachineOperation => None,
        }
    }

    /// Returns the command that lists the ids of this kind.
    fn list_command(self) -> &'static str {
        match self {
            Self::Job | Self::StateRun | Self::MachineOperation => "saltern job list",
            Self::Plan => "saltern job list --function state.plan",
            Self::Rollout => "saltern rollout list",
            Self::Orchestration => "saltern orchestration list",
        }
    }
}

impl JobRef {
    /// Returns the full id. If it had to be looked up, says on stderr which one was found.
    ///
    /// Fails with `NotFound` if no id fits, with `Usage` if several do, and also if a request
    /// fails.
    pub async fn resolve(&self, kind: IdKind, session: &mut Session) -> Result<JobId, CliError> {
        let id = match self {
            Self::Full(id) => return Ok(*id),
            Self::Short(digits) => choose(digits, kind, &fetch_ids(kind, None, session).await?)?,
            Self::Last => {
                let caller = session.client.send(ShowCaller).await?.value.name;
                let newest = fetch_last(kind, &caller, session).await?;
                newest.ok_or_else(|| not_found(kind, &format!("was started by {caller}")))?
            }
        };

        session.screen.note(&format!("Using {} {id}.", kind.noun()))?;
        Ok(id)
    }
}

impl PlanRef {
    /// Returns the id of the plan. Unless it was given in full, it includes all returns so far.
    ///
    /// Fails as [`JobRef::resolve`] does.
    pub async fn resolve(&self, session: &mut Session) -> Result<PlanId, CliError> {
        match self {
            Self::Full(id) => Ok(*id),
            Self::Job(job) => {
                Ok(PlanId { jid: job.resolve(IdKind::Plan, session).await?, within: None })
            }
        }
    }
}

/// Returns the only one of `ids` that ends with `digits`.
fn choose(digits: &str, kind: IdKind, ids: &BTreeSet<JobId>) -> Result<JobId, CliError> {
    let matching: Vec<JobId> =
        ids.iter().copied().filter(|id| id.to_string().ends_with(digits)).collect();
    match matching.as_slice() {
        [id] => Ok(*id),
        [] => Err(not_found(
            kind,
            &format!("among the newest {CANDIDATES_MAX} has an id that ends with {digits}"),
        )),
        _ => Err(CliError::Usage(format!(
            "several {}s have an id that ends with {digits}: {}; give more digits",
            kind.noun(),
            name_some(&matching)
        ))),
    }
}

fn not_found(kind: IdKind, predicate: &str) -> CliError {
    let message = format!("no {} {predicate}; see `{}`", kind.noun(), kind.list_command());
    ClientError::Refused { failure: ApiError::new(ApiErrorCode::NotFound, message) }.into()
}

/// Returns the ids of `kind` that a list of jobs shows for `job`. If `only_own`, these are only the
/// ids of what the job's user has started by hand.
fn ids_of(job: &JobSummary, kind: IdKind, only_own: bool) -> Vec<JobId> {
    let cause = job.cause.as_ref();
    if kind == IdKind::MachineOperation {
        return cause.and_then(|cause| cause.rule.runner()).into_iter().collect();
    }
    if kind == IdKind::StateRun && !job.applies_states() {
        return Vec::new();
    }
    if only_own && (cause.is_some() || job.scheduled.is_some()) {
        return Vec::new();
    }

    let workflow =
        cause.and_then(Cause::workflow).filter(|_| matches!(kind, IdKind::Job | IdKind::StateRun));
    workflow.map(|(_, id)| id).into_iter().chain([job.jid]).collect()
}

/// Returns the orchestration of which `job` is a step that applies states, if an operator has
/// started that orchestration.
fn orchestration_of(job: &JobSummary) -> Option<JobId> {
    let cause = job.cause.as_ref().filter(|cause| !cause.is_automatic())?;
    let (kind, id) = cause.workflow()?;
    (kind == WorkflowKind::Orchestration && job.applies_states()).then_some(id)
}

/// Fetches the newest id of `kind` that `user` has started, if there is one.
async fn fetch_last(
    kind: IdKind,
    user: &str,
    session: &mut Session,
) -> Result<Option<JobId>, CliError> {
    let newest = fetch_ids(kind, Some(user), session).await?.pop_last();
    if kind != IdKind::StateRun {
        return Ok(newest);
    }

    // An orchestration counts from its newest step, which may be much newer than its own id.
    let query = JobListQuery {
        limit: Some(CANDIDATES_MAX),
        function: kind.function_glob().map(str::to_owned),
        user: Some(user.to_owned()),
        scheduled: Some(false),
        ..JobListQuery::default()
    };
    let jobs = session.client.send(ListJobs.query(&query).consistent()).await?.value.jobs;
    let steps = jobs.iter().filter_map(|job| Some((job.jid, orchestration_of(job)?)));
    Ok(steps.chain(newest.map(|id| (id, id))).max().map(|(_, id)| id))
}

/// Fetches the newest ids of `kind`, of everyone or only of `user`.
///
/// The reads are consistent, because a master that lags would take an older id for the newest.
async fn fetch_ids(
    kind: IdKind,
    user: Option<&str>,
    session: &mut Session,
) -> Result<BTreeSet<JobId>, CliError> {
    let is_wanted = |owner: &str| user.is_none_or(|user| user == owner);
    let limit = Some(CANDIDATES_MAX);

    match kind {
        IdKind::Job | IdKind::Plan | IdKind::StateRun | IdKind::MachineOperation => {
            let mut query = JobListQuery {
                limit,
                function: kind.function_glob().map(str::to_owned),
                user: user.map(str::to_owned),
                ..JobListQuery::default()
            };

            // The runs of a fleet's own schedules would push out all other jobs.
            let mut ids = BTreeSet::new();
            for scheduled in [false, true] {
                query.scheduled = Some(scheduled);
                let jobs =
                    session.client.send(ListJobs.query(&query).consistent()).await?.value.jobs;
                ids.extend(jobs.iter().flat_map(|job| ids_of(job, kind, user.is_some())));
            }
            if kind == IdKind::StateRun {
                ids.extend(fetch_rollout_ids(user, session).await?);
            }
            Ok(ids)
        }
        IdKind::Rollout => fetch_rollout_ids(user, session).await,
        IdKind::Orchestration => {
            let query = OrchestrationListQuery { limit, before: None, active: false };
            let call = ListOrchestrations.query(&query).consistent();
            let listed = session.client.send(call).await?.value.orchestrations;
            Ok(listed.iter().filter(|one| is_wanted(&one.user)).map(|one| one.jid).collect())
        }
    }
}

/// Fetches the ids of the rollouts of everyone, or only of `user`.
async fn fetch_rollout_ids(
    user: Option<&str>,
    session: &mut Session,
) -> Result<BTreeSet<JobId>, CliError> {
    let call = ListRollouts.query(&RolloutListQuery::default()).consistent();
    let rollouts = session.client.send(call).await?.value;
    let wanted = rollouts.iter().filter(|one| user.is_none_or(|user| user == one.user));
    Ok(wanted.map(|one| one.id).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{EXIT_NO_MATCH, EXIT_USAGE};

    #[test]
    fn an_id_is_full_short_or_last() {
        let full = "20261123000630290107";

        assert_eq!(full.parse::<JobRef>().unwrap(), JobRef::Full(full.parse().unwrap()));
        assert_eq!("290107".parse::<JobRef>().unwrap(), JobRef::Short("290107".into()));
        assert_eq!("last".parse::<JobRef>().unwrap(), JobRef::Last);
        for invalid in ["", "90107", "web-123456", "202611230006302901070"] {
            assert!(invalid.parse::<JobRef>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn a_short_id_must_fit_exactly_one() {
        let ids = ["20261123000630290107", "20261123000631290107"].map(|id| id.parse().unwrap());
        let choose = |digits| choose(digits, IdKind::Job, &BTreeSet::from(ids));

        assert_eq!(choose("1290107").unwrap(), ids[1]);
        assert_eq!(choose("290107").unwrap_err().exit_code(), EXIT_USAGE);
        assert_eq!(choose("202611").unwrap_err().exit_code(), EXIT_NO_MATCH);
    }
}
