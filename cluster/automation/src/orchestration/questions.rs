//! The jobs that an orchestration opens without a state. Such a job is a *question*, and the value
//! of its runner is the *answer* (ADR 83).
//!
//! ```text
//!   salt-run salt.execute …    one question, whose answer is the orchestration's result
//!
//!   a template's call          render ──▶ question ──▶ answer ──▶ render again ──▶ … ──▶ states
//! ```
//!
//! Each question is a step, so its job is authorised, opened at most once and killed like that of
//! any state. The compiled states replace these steps. A template's questions and answers are
//! therefore also the first entries of the journal.
//!
//! Nothing is kept in memory between two rounds.

use super::calls::{Opening, prepare_job};
use super::session::{COMMENT_CHARS_MAX, Progress};
use super::states::{list, plain_request, with_keywords};
use crate::context::{Blocked, Context};
use crate::kinds::WAITING_FOR_SLOTS;
use crate::pillar_values::PillarValues;
use crate::runners::{ExecuteCall, OrchestrateCall, Returns, Shape};
use saltern_api_types::SubmitJobRequest;
use saltern_delivery::submit::JobOrigin;
use saltern_model::access::Grant;
use saltern_model::automation::orchestration::{
    Ending, OrchestrationChange, OrchestrationStep, StateEntry, StepRecord, StepStatus, StepUpdate,
    Wait,
};
use saltern_model::automation::workflow::Workflow;
use saltern_render::orchestrations::Answer;
use saltern_store::view::StoredOrchestration;
use saltern_store::{StoreError, Tables};
use saltern_wire::job::OutcomeKind;
use saltern_wire::limits::LOG_ENTRY_BYTES_MAX;
use saltern_wire::opaque::Opaque;
use saltern_wire::runner::RunnerCall;
use saltern_wire::sensitive::Sensitive;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::text::truncate;
use saltern_wire::value::check_depth;
use saltern_wire::{Decoder, JobId, Value, cast};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The maximum size of an answer, in bytes. It must fit into a log entry, also when it is sealed.
const ANSWER_BYTES_MAX: usize = LOG_ENTRY_BYTES_MAX / 2;

/// The questions that an orchestration's templates have asked.
#[derive(Default)]
pub(super) struct History {
    pub(super) answers: Vec<Answer>,
    /// The question whose job has not ended, if there is one.
    pub(super) open: Option<RunnerCall>,
}

/// An orchestration that has no compiled states, with all that is needed to ask its questions.
pub(super) struct Questioner<'a> {
    pub(super) context: &'a Context,
    pub(super) workflow: &'a Workflow,
    /// The starter's current permissions.
    pub(super) grant: &'a Grant,
    pub(super) arguments: &'a OrchestrateCall,
    /// The pillar values in `arguments`, which must be masked in any text that is stored.
    pub(super) values: &'a PillarValues,
    /// The orchestration as it is stored, but with the arguments of its call decrypted.
    pub(super) stored: &'a StoredOrchestration,
}

/// An entry of the journal that precedes those of the states. This type is a stored format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Entry {
    Asked(RunnerCall),
    /// The answer to the question in the entry before.
    Answered(Result<Value, String>),
}

/// The progress of a question in one round.
struct Turn {
    update: StepUpdate,
    /// The end of the question, or `None` if its job has just been opened. An error means that
    /// there is no value.
    ended: Option<Result<Reply, String>>,
}

/// The value of a runner whose job has ended.
struct Reply {
    value: Value,
    /// The description of what went wrong, unless the job has succeeded on all its minions.
    failure: Option<String>,
}

impl History {
    /// Removes the questions and answers from the start of the decrypted `journal`, and returns
    /// them.
    pub(super) fn take_from(journal: &mut Vec<String>) -> Self {
        let decode = |json: &String| Decoder::RECORD.json::<Entry>(json.as_str()).ok();
        let entries: Vec<Entry> = journal.iter().map_while(decode).collect();
        journal.drain(..entries.len());

        let mut history = Self::default();
        for entry in entries {
            match entry {
                Entry::Asked(call) => history.open = Some(call),
                Entry::Answered(result) => {
                    history.answers.extend(history.open.take().map(|call| Answer { call, result }));
                }
            }
        }
        history
    }
}

impl Questioner<'_> {
    /// Runs one round of an orchestration that consists of a single job, such as `salt.execute`.
    ///
    /// Fails with `Blocked` on a temporary problem; the caller tries again later.
    pub(super) async fn execute(&self) -> Result<Progress, Blocked> {
        let call = &self.stored.request.call;
        let turn = if self.stored.steps.is_empty() {
            self.start(call, call.function.clone()).await?
        } else {
            self.poll(call)?
        };
        let Some(Turn { update, ended }) = turn else { return Ok(idle()) };

        let steps = vec![update];
        let mut change = OrchestrationChange { is_compiled: true, steps, ..Default::default() };
        match ended {
            None => {}
            Some(Ok(Reply { value, failure })) => {
                let tag = call.function.clone();
                change.results.push(StateEntry { tag, entry: value.into(), event: None });
                change.ending = Some(failure.map_or(Ending::Succeeded, Ending::Failed));
            }
            Some(Err(error)) => change.ending = Some(Ending::Invalid(vec![error])),
        }
        Ok(Progress::Change(Box::new(change)))
    }

    /// Opens the job for a template's new question `call`.
    ///
    /// Fails with `Blocked` on a temporary problem; the caller tries again later.
    pub(super) async fn ask(&self, call: RunnerCall) -> Result<Progress, Blocked> {
        let id = format!("template: {}", call.function);
        let Some(turn) = self.start(&call, id).await? else { return Ok(idle()) };
        self.record(Some(call), turn)
    }

    /// Stores the answer to a template's open question `call`, if its job has ended.
    ///
    /// Fails with `Blocked` on a temporary problem; the caller tries again later.
    pub(super) fn collect_answer(&self, call: &RunnerCall) -> Result<Progress, Blocked> {
        let Some(turn) = self.poll(call)? else { return Ok(idle()) };
        self.record(None, turn)
    }

    /// Returns the change that stores `turn`, and the template's question `asked` if it is new. The
    /// journal entries are encrypted, because a question may contain pillar values.
    fn record(&self, asked: Option<RunnerCall>, turn: Turn) -> Result<Progress, Blocked> {
        let answered = turn.ended.map(|ended| Entry::Answered(ended.map(|reply| reply.value)));

        let mut change = OrchestrationChange { steps: vec![turn.update], ..Default::default() };
        for entry in asked.map(Entry::Asked).into_iter().chain(answered) {
            let sealed = Sensitive::seal(&json!(entry), self.context.jobs.keys());
            let sealed = sealed.map_err(|error| Blocked(error.to_string()))?;
            change.journal.push(json!(sealed).to_string());
        }
        Ok(Progress::Change(Box::new(change)))
    }

    /// Starts `call` as a new step with the ID `id`. Returns `None` if the orchestration is paused.
    async fn start(&self, call: &RunnerCall, id: String) -> Result<Option<Turn>, Blocked> {
        let Self { context, workflow, grant, stored, .. } = *self;
        if stored.record.summary.paused_by.is_some() {
            return Ok(None);
        }
        if context.tables().free_job_slots(&workflow.id()) == 0 {
            return Err(Blocked(WAITING_FOR_SLOTS.into()));
        }

        let mut update = self.new_step(id, &call.function);
        let (request, shape) = match job_request(context.tables(), call) {
            Ok(parsed) => parsed,
            Err(error) => return Ok(Some(self.end(update, Err(error)))),
        };
        update.record.step.name = self.values.mask(&request.function);

        let target = request.target.expression.clone();
        let step_name = update.record.step.id.as_str();
        let revisions = &stored.request.revisions;
        let origin = JobOrigin::OrchestrationStep { workflow, step_name, grant, revisions };
        let opening = prepare_job(context, origin, &self.arguments.pillar, request).await?;

        let reply = match opening {
            Opening::Ready(jid, action) => {
                update.record.step.jids.push(jid);
                update.record.wait = Some(Wait::Job { jid, deadline: None });
                update.actions.push((jid, *action));
                return Ok(Some(Turn { update, ended: None }));
            }
            Opening::NoMinions if shape == Shape::Bare => Err(format!(
                "the orchestration minion {target} has no accepted key; accept it, or name another \
                 minion with `saltern config set orchestration_minion ID`"
            )),
            Opening::NoMinions => {
                let failure = format!(
                    "no accepted minion matches the target {target:?}; check `tgt` and `tgt_type`"
                );
                Ok(Reply { value: Returns::new(shape).into_value(), failure: Some(failure) })
            }
            Opening::Refused(reason) => Err(reason),
        };
        Ok(Some(self.end(update, reply)))
    }

    /// Ends the last step, which has opened the job of `call`. Returns `None` if that job is open.
    fn poll(&self, call: &RunnerCall) -> Result<Option<Turn>, Blocked> {
        let tables = self.context.tables();
        let Some(record @ StepRecord { wait: Some(Wait::Job { jid, .. }), .. }) =
            self.stored.steps.last()
        else {
            return Err(Blocked(format!("{} has lost the job that it waits for", self.workflow)));
        };

        let reply = if let Some((_, reason)) = record.refusals.first() {
            Err(reason.to_string())
        } else if tables.count_closed(std::iter::once(jid)) == 1 {
            match ExecuteCall::parse(call) {
                Ok(parsed) => read_reply(tables, *jid, parsed.shape)?,
                Err(error) => Err(error.message),
            }
        } else {
            return Ok(None);
        };

        let position = cast::saturating::<u32>(self.stored.steps.len() - 1);
        let update = StepUpdate { position, record: record.clone(), actions: Vec::new() };
        Ok(Some(self.end(update, reply)))
    }

    /// Returns a running step for the runner `function`, which follows the stored steps.
    pub(super) fn new_step(&self, id: String, function: &str) -> StepUpdate {
        let step = OrchestrationStep {
            id,
            name: function.into(),
            function: function.into(),
            source: String::new(),
            status: StepStatus::Running,
            changed: false,
            started: Some(self.context.replica.now()),
            finished: None,
            jids: Vec::new(),
            comment: String::new(),
            waits_for: None,
        };
        StepUpdate {
            position: cast::saturating::<u32>(self.stored.steps.len()),
            record: StepRecord { step, began: None, wait: None, refusals: Vec::new() },
            actions: Vec::new(),
        }
    }

    /// Ends the step in `update` with `reply`.
    fn end(&self, mut update: StepUpdate, mut reply: Result<Reply, String>) -> Turn {
        let failure = match &mut reply {
            Ok(reply) => reply.failure.as_mut(),
            Err(error) => Some(error),
        };

        let record = &mut update.record;
        record.wait = None;
        record.refusals.clear();
        record.step.finished = Some(self.context.replica.now());
        record.step.status = StepStatus::Succeeded;
        if let Some(failure) = failure {
            *failure = truncate(&self.values.mask(failure), COMMENT_CHARS_MAX);
            record.step.comment.clone_from(failure);
            record.step.status = StepStatus::Failed;
        }
        Turn { update, ended: Some(reply) }
    }
}

/// Returns the result of a round in which nothing happens. The orchestration is woken when the job
/// ends.
pub(super) fn idle() -> Progress {
    Progress::Idle { wake_after: None, paused: None }
}

/// Returns the job that `call` asks for, and the shape of the call's value.
///
/// Fails if an argument is wrong, or if the job is for the orchestration minion and none is set.
fn job_request(tables: &Tables, call: &RunnerCall) -> Result<(SubmitJobRequest, Shape), String> {
    let ExecuteCall { target, call, timeout, returners, shape } =
        ExecuteCall::parse(call).map_err(|error| error.message)?;
    let call = with_keywords(call.function, call.arguments, call.keywords);
    let call = call.map_err(|problem| problem.0)?;

    let request = match (target, tables.orchestration_minion()) {
        (Some(target), _) => plain_request(target, call),
        // Salt's `salt.cmd` calls the function without a job, so a command gets no shell.
        (None, Some(minion)) => {
            plain_request(Target::new(TargetKind::List, minion.as_str()), call.into_indirect())
        }
        (None, None) => {
            return Err(
                "masters run no execution functions for salt.cmd; name a minion that does \
                        with `saltern config set orchestration_minion ID`"
                    .into(),
            );
        }
    };
    let ttl_ms = timeout.map(|timeout| cast::millis(timeout).max(1));
    Ok((SubmitJobRequest { ttl_ms, returners, ..request }, shape))
}

/// Builds a value of this `shape` from the returns of the ended job `jid`. As in Salt, a minion
/// without a return has the value `false`. The inner error says why there is no value.
///
/// Fails if the tables cannot be read.
fn read_reply(
    tables: &Tables,
    jid: JobId,
    shape: Shape,
) -> Result<Result<Reply, String>, StoreError> {
    let Some(record) = tables.job(&jid)? else {
        return Ok(Err(format!(
            "the result is unknown, because the job {jid} is no longer stored; check the minions \
             before you repeat it"
        )));
    };
    let too_large = || {
        format!(
            "the job {jid} has run, but its returns are nested too deeply or have more than \
             {ANSWER_BYTES_MAX} bytes; read them with `salt-run jobs.lookup_jid {jid}`"
        )
    };

    let mut returns = Returns::new(shape);
    let mut failed = Vec::new();
    let mut left_out = Vec::new();
    let mut refused = Vec::new();
    let mut first_refusal = None;
    let mut missing: Vec<String> = record.job.unmatched.iter().map(ToString::to_string).collect();
    for (ordinal, minion, _) in tables.progress(&jid)? {
        let outcome = tables.return_of(&jid, ordinal)?.map(|returned| returned.outcome);
        let outcome = outcome
            .filter(|each| matches!(each.kind, OutcomeKind::Finished | OutcomeKind::Refused));
        let Some(outcome) = outcome else {
            missing.push(minion.to_string());
            continue;
        };

        // The value of a refusal is its reason, as in Salt for a function that is not available.
        if outcome.kind == OutcomeKind::Refused {
            refused.push(minion.to_string());
            first_refusal.get_or_insert_with(|| {
                let reason = outcome.value.as_str().unwrap_or("no reason given");
                format!("{minion}: {reason}")
            });
        } else if outcome.is_left_out(&record.job.function) {
            left_out.push(minion.to_string());
        } else if !outcome.success || outcome.retcode != 0 {
            failed.push(minion.to_string());
        }

        let value = if shape == Shape::Full {
            json!({ "ret": outcome.value, "retcode": outcome.retcode, "jid": jid.to_string() })
        } else {
            outcome.value
        };
        if check_depth([&value]).is_err() || returns.bytes() > ANSWER_BYTES_MAX {
            return Ok(Err(too_large()));
        }
        returns.add(minion.as_str(), value);
    }
    for minion in &missing {
        returns.add(minion, false.into());
    }

    // An answer is stored as JSON for a template, and in the log's own encoding as a result.
    let value = returns.into_value();
    if value.to_string().len().max(Opaque::of(&value).size()) > ANSWER_BYTES_MAX {
        return Ok(Err(too_large()));
    }

    let mut problems = Vec::new();
    if !missing.is_empty() {
        problems.push(format!("has no result from {}", list(&missing)));
    }
    if !left_out.is_empty() {
        let minions = list(&left_out);
        problems
            .push(format!("has applied no state on {minions}, where runs are frozen or disabled"));
    }
    if !failed.is_empty() {
        problems.push(format!("has failed on {}", list(&failed)));
    }
    if let Some(reason) = first_refusal {
        problems.push(format!("was refused by {} ({reason})", list(&refused)));
    }
    let failure = (!problems.is_empty()).then(|| {
        format!("the job {jid} {}; see `saltern job show {jid}`", problems.join(", and "))
    });

    // With `Shape::Bare`, the `false` for a missing return would look like the function's own
    // value, so report an error instead.
    Ok(match failure {
        Some(failure) if shape == Shape::Bare && !missing.is_empty() => Err(failure),
        failure => Ok(Reply { value, failure }),
    })
}
