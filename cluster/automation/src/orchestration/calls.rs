//! Starts the calls of an orchestration's states, and finds out whether they have ended.

use super::execution::Pending;
use super::session::Round;
use super::states::{self, EventWait, Finished, JobResults, Surroundings, Work};
use crate::context::{Blocked, Context};
use crate::filter::TagPattern;
use crate::kinds::read_page;
use crate::pillar_values::PillarValues;
use crate::reaction::{STEP_BYTES_MAX, encoded_size, fail, job_failure, plan_runner};
use crate::runners::{CallSource, OrchestrateCall};
use saltern_api_types::{ApiErrorCode, SubmitJobRequest};
use saltern_delivery::submit::{JobOrigin, JobSpec};
use saltern_model::automation::orchestration::{LISTED_MAX, Wait};
use saltern_model::automation::reaction::ActionOutcome;
use saltern_model::automation::runner::RunnerWork;
use saltern_model::automation::step::Action;
use saltern_model::event::Event;
use saltern_model::reason::Message;
use saltern_sls::run::Outcome;
use saltern_store::Tables;
use saltern_wire::event::{Cursor, Origin};
use saltern_wire::fetch::Revisions;
use saltern_wire::io::draw;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, LogicalTime, Map, MinionId, RequestId, Value, cast};
use std::time::Duration;

/// The result of a runner call that was deleted before the leader had read it.
const RESULT_GONE: &str = "the call has ended, but its result is no longer retained; check whether \
                           it took effect, and raise keep_events_bytes";

/// The maximum extra time that a `salt.wait_for_event` step waits after an outage of the masters.
/// The minions need it to reconnect, and to send the events that they could not deliver. The value
/// is the default time that a rollout waits for an offline minion.
const RECONNECT_TIME_MAX: Duration = Duration::from_secs(120);

/// The maximum time between two rounds of an orchestration that waits for events. The leader can
/// only tell that its process was suspended because a round starts late, so rounds must be due
/// regularly even if no event arrives.
const EVENT_POLL_PERIOD: Duration = Duration::from_secs(2);

/// One pending call, with all that is needed to start or to conclude it.
pub(super) struct CallInRound<'a> {
    pub(super) round: &'a Round<'a>,
    /// The runner call that started the orchestration.
    pub(super) arguments: &'a OrchestrateCall,
    /// The values of the pillar in `arguments`.
    pub(super) values: &'a PillarValues,
    /// The revisions of files and pillar for the orchestration's jobs and children.
    pub(super) revisions: &'a Revisions,
    pub(super) pending: &'a Pending,
}

/// The result of starting a call.
pub(super) enum Start {
    /// The call has this outcome at once.
    Done(Outcome),
    /// The call is under way once the actions have been applied.
    Waiting(Wait, Vec<(JobId, Action)>),
}

/// The state of a call that is under way.
pub(super) enum Poll {
    /// The call has ended in this way.
    Ended(Finished),
    /// The call continues. It must be looked at again at this time at the latest.
    Until(Option<LogicalTime>),
}

/// The result of preparing a job.
pub(super) enum Opening {
    /// The job with this id opens when the action is applied.
    Ready(JobId, Box<Action>),
    /// The target matches no minion.
    NoMinions,
    /// The job is refused for good, with this message.
    Refused(String),
}

/// Resolves the target of a step's job, and signs the job. `pillar` is the `pillar` argument of the
/// call that started the orchestration.
///
/// Fails with `Blocked` on a temporary problem; the caller tries again later.
pub(super) async fn prepare_job(
    context: &Context,
    origin: JobOrigin<'_>,
    pillar: &Map,
    request: SubmitJobRequest,
) -> Result<Opening, Blocked> {
    let seed = RequestId::from_bytes(draw(&*context.io.entropy));
    let prepared = match JobSpec::from_request(request, seed) {
        Ok(spec) => context.jobs.prepare(origin, spec.made_from(pillar)).await,
        Err(error) => Err(error),
    };

    match prepared {
        Ok(prepared) => Ok(Opening::Ready(prepared.job().jid, Box::new(prepared.into_action()))),
        Err(error) if error.code == ApiErrorCode::NoMatch => Ok(Opening::NoMinions),
        Err(error) => {
            // `job_failure` fails for a temporary problem, so only permanent ones become `Refused`.
            let message = error.message.clone();
            job_failure(error, "")?;
            Ok(Opening::Refused(message))
        }
    }
}

/// Returns the facts about the orchestration that `arguments` started.
pub(super) fn surroundings<'a>(
    arguments: &'a OrchestrateCall,
    minion: Option<&'a str>,
    random: u64,
    is_automatic: bool,
) -> Surroundings<'a> {
    let pillarenv = arguments.pillarenv.as_ref().map(|name| name.as_str());
    Surroundings { minion, pillar: &arguments.pillar, pillarenv, random, is_automatic }
}

impl CallInRound<'_> {
    /// Prepares the start of the call. `step_name` is the ID under which operators see its state,
    /// and a wait for events reads those after `events_from`.
    ///
    /// Fails if the call may be able to start later.
    pub(super) async fn start(
        &self,
        step_name: &str,
        events_from: Cursor,
    ) -> Result<Start, Blocked> {
        let now = self.round.now;
        Ok(match self.work() {
            Work::Done(outcome) => Start::Done(outcome),
            Work::Job { request, deadline } => self.open_job(*request, deadline, step_name).await?,
            Work::Runners(calls) => self.start_runners(calls).await?,
            Work::WaitForEvent(awaited) => {
                let (missing, missing_count) = list_missing(&awaited, &[], self.values);
                let wait = Wait::Event {
                    cursor: events_from,
                    seen: Vec::new(),
                    has_gap: false,
                    missing,
                    missing_count,
                    since: now,
                    until: now.plus(awaited.timeout),
                    tag: self.values.mask_glob(&awaited.tag),
                };
                Start::Waiting(wait, Vec::new())
            }
            Work::Sleep { interval, splay } => {
                let extra = self.random() % cast::micros(splay).saturating_add(1);
                let until = now.plus(interval).plus(Duration::from_micros(extra));
                Start::Waiting(Wait::Retry { until }, Vec::new())
            }
        })
    }

    /// Finds out whether the call that `wait` records has ended. A wait for events is updated with
    /// the next page of events. `refusals` are the call's actions that the state machine refused.
    pub(super) fn poll(
        &self,
        wait: &mut Wait,
        refusals: &[(JobId, Message)],
    ) -> Result<Poll, Blocked> {
        let tables = self.round.context.tables();
        let now = self.round.now;
        Ok(match wait {
            Wait::Job { jid, deadline } => {
                let is_closed = tables.count_closed(std::iter::once(&*jid)) == 1;
                if let Some((_, reason)) = refusals.first() {
                    Poll::Ended(Finished::Refused(reason.to_string()))
                } else if is_closed || deadline.is_some_and(|deadline| deadline <= now) {
                    Poll::Ended(Finished::Job(JobResults::read(tables, *jid)?))
                } else {
                    Poll::Until(*deadline)
                }
            }
            Wait::Runners(calls) => poll_runners(tables, calls, refusals)?,
            Wait::Event { cursor, seen, has_gap, missing, missing_count, since, until, .. } => {
                let waited = now.since(*since);
                let Work::WaitForEvent(awaited) = self.work() else {
                    let seen = seen.clone();
                    return Ok(Poll::Ended(Finished::Events { seen, waited, has_gap: *has_gap }));
                };

                let pattern = TagPattern::new(&awaited.tag);
                let (page, is_last) = read_page(tables, *cursor, &|tag| pattern.matches(tag))?;
                let scope = self.round.grant.read_scope();
                let may_read = |event: &&Event| {
                    scope.is_unrestricted()
                        || matches!(&event.origin, Origin::Minion(minion) if scope.contains(minion))
                };
                for event in page.events.iter().filter(may_read) {
                    awaited.observe(event, seen);
                }
                *cursor = page.next;
                *has_gap |= page.gap.is_some();
                (*missing, *missing_count) = list_missing(&awaited, seen, self.values);

                // If the wait began before an outage or a change of leader, extend its deadline.
                // Minions may still hold events that they could not deliver in that time.
                let mut until = *until;
                if *since < self.round.watched_since {
                    let reconnect_time = awaited.timeout.min(RECONNECT_TIME_MAX);
                    until = until.max(self.round.watched_since.plus(reconnect_time));
                }

                // An event that arrived in time counts, however late a new leader reads it.
                if *missing_count == 0 || (is_last && until <= now) {
                    Poll::Ended(Finished::Events { seen: seen.clone(), waited, has_gap: *has_gap })
                } else {
                    let next = if is_last { until.min(now.plus(EVENT_POLL_PERIOD)) } else { now };
                    Poll::Until(Some(next))
                }
            }
            Wait::Retry { until } if *until <= now => Poll::Ended(Finished::Slept),
            Wait::Retry { until } => Poll::Until(Some(*until)),
        })
    }

    /// Returns the outcome of the call, whose work has ended as `finished`.
    pub(super) fn conclude(&self, finished: Finished) -> Outcome {
        let Pending { call, state, .. } = self.pending;
        self.with_surroundings(|surroundings| states::conclude(call, state, surroundings, finished))
    }

    fn work(&self) -> Work {
        let Pending { call, state, .. } = self.pending;
        let minion = self.round.context.tables().orchestration_minion();
        let replacement = states::with_full_result(call, self.round.grant, minion.as_ref());
        let call = replacement.as_ref().unwrap_or(call);
        self.with_surroundings(|surroundings| states::prepare(call, state, surroundings))
    }

    fn with_surroundings<T>(&self, act: impl FnOnce(&Surroundings<'_>) -> T) -> T {
        let minion = self.round.context.tables().orchestration_minion();
        let minion = minion.as_ref().map(MinionId::as_str);
        let is_automatic = self.round.workflow.starter.cause().is_some();
        act(&surroundings(self.arguments, minion, self.random(), is_automatic))
    }

    fn random(&self) -> u64 {
        u64::from_be_bytes(draw(&*self.round.context.io.entropy))
    }

    /// Starts the call with a job.
    async fn open_job(
        &self,
        request: SubmitJobRequest,
        deadline: Option<Duration>,
        step_name: &str,
    ) -> Result<Start, Blocked> {
        let Round { context, workflow, grant, now, .. } = *self.round;
        let origin =
            JobOrigin::OrchestrationStep { workflow, step_name, grant, revisions: self.revisions };

        let finished = match prepare_job(context, origin, &self.arguments.pillar, request).await? {
            Opening::Ready(jid, action) => {
                let wait = Wait::Job { jid, deadline: deadline.map(|limit| now.plus(limit)) };
                return Ok(Start::Waiting(wait, vec![(jid, *action)]));
            }
            Opening::NoMinions => Finished::NoMinions,
            Opening::Refused(message) => Finished::Refused(message),
        };
        Ok(Start::Done(self.conclude(finished)))
    }

    /// Plans runner calls. One that cannot be made becomes an action that records its failure.
    async fn start_runners(&self, calls: Vec<RunnerCall>) -> Result<Start, Blocked> {
        let Round { context, workflow, grant, .. } = *self.round;
        let mut started = Vec::new();
        let mut actions = Vec::new();
        for call in calls {
            let function = format!("{:.128}", call.function);
            let source = CallSource {
                revisions: Some(self.revisions),
                by_automation: workflow.starter.cause().is_some(),
                ..CallSource::new(workflow.to_string(), grant)
            };
            let mut action = match context.runners.check_available(&call) {
                Err(error) if error.code != ApiErrorCode::Busy => fail(error.message),
                Ok(()) | Err(_) => plan_runner(context, call, source).await?,
            };

            if let Action::Fail(message) = &mut action {
                *message = self.values.mask(message);
            }

            let jid = if let Action::Runner(planned) = &mut action {
                if let RunnerWork::Orchestrate(child) = &mut planned.work {
                    child.revisions.clone_from(self.revisions);
                }
                planned.jid
            } else {
                context.jobs.new_jid()
            };
            started.push((jid, function));
            actions.push((jid, action));
        }

        if encoded_size(&actions) > STEP_BYTES_MAX {
            return Ok(Start::Done(self.conclude(Finished::Refused(format!(
                "the arguments of its runner calls have more than {STEP_BYTES_MAX} bytes; pass \
                 less data, or divide the calls among several states"
            )))));
        }
        Ok(Start::Waiting(Wait::Runners(started), actions))
    }
}

/// Returns the results of the runner `calls`, once all of them have ended.
fn poll_runners(
    tables: &Tables,
    calls: &[(JobId, String)],
    refusals: &[(JobId, Message)],
) -> Result<Poll, Blocked> {
    let mut outcomes = Vec::new();
    for (jid, _) in calls {
        let outcome = match refusals.iter().find(|(refused, _)| refused == jid) {
            Some((_, reason)) => Some(ActionOutcome::Failed(reason.clone())),
            None => tables.runner_result(jid)?,
        };
        if outcome == Some(ActionOutcome::Started(*jid)) {
            return Ok(Poll::Until(None));
        }
        outcomes.push((*jid, outcome));
    }

    let mut results = Vec::new();
    for (jid, outcome) in outcomes {
        if let Some(failure) = outcome.as_ref().and_then(ActionOutcome::read_failure) {
            results.push((jid, Err(failure.to_owned())));
            continue;
        }

        // Only the record of an orchestration has its whole result. A value with a `retcode` shows
        // its own failure.
        let child = tables.stored_orchestration_result(jid)?;
        let child = child.filter(|child| {
            child.errors.is_empty() && (child.retcode == 0 || child.value.get("retcode").is_some())
        });
        let result = match (child, outcome) {
            (Some(child), _) => Ok(child.value),
            (None, Some(ActionOutcome::Returned { value, .. })) => {
                value.decode_opaque().map_err(|error| error.to_string())
            }
            (None, Some(ActionOutcome::Failed(message))) => Err(message.to_string()),
            (None, _) => Err(RESULT_GONE.to_owned()),
        };
        results.push((jid, result));
    }
    Ok(Poll::Ended(Finished::Runners(results)))
}

/// Returns the first ids for which `awaited` still waits after `seen`, and the number of all.
fn list_missing(awaited: &EventWait, seen: &[Value], values: &PillarValues) -> (Vec<String>, u32) {
    let missing = awaited.missing(seen);
    let listed =
        missing.iter().take(LISTED_MAX).map(|id| format!("{:.255}", values.mask(id))).collect();
    (listed, cast::saturating::<u32>(missing.len()))
}
