//! Creates the leader's session of an orchestration, from its files or from the tables.

use super::execution::{Execution, JournalEntry};
use super::questions::{History, Questioner};
use super::session::{COMMENT_CHARS_MAX, Progress, Session, Upload};
use super::{rollout, states};
use crate::context::{Blocked, Context};
use crate::pillar_values::PillarValues;
use crate::runners::OrchestrateCall;
use saltern_model::access::Grant;
use saltern_model::automation::orchestration::{
    Ending, OrchestrationChange, OrchestrationRequest, SealedPart, Wait,
};
use saltern_model::automation::workflow::Workflow;
use saltern_model::sealed_call::hidden_in_result;
use saltern_render::orchestrations::{Answer, CompileRequest, Compiled};
use saltern_sls::compile::Low;
use saltern_sls::run::StateRunOptions;
use saltern_store::view::StoredOrchestration;
use saltern_wire::runner::{Form, RunnerCall};
use saltern_wire::sensitive::{Sensitive, SensitiveError};
use saltern_wire::testing::planted::{self, Planted};
use saltern_wire::text::truncate;
use saltern_wire::{Decoder, MinionId};

/// The size of one stored part of the compiled states, in bytes.
const PART_BYTES: usize = 128 * 1024;

/// The maximum number of errors that are stored for an orchestration that cannot start.
const ERRORS_MAX: usize = 21;

/// The message with which an orchestration stops if no master can decrypt or decode its journal.
const UNREADABLE_ANSWERS: &str = "the leader cannot read the stored results of its templates' \
                                  jobs; check what these jobs have done, and start it again";

/// The result of loading an orchestration.
pub(super) enum Loaded {
    /// The orchestration has states, which this session runs.
    Session(Box<Session>),
    /// The orchestration has no states to run, and this is the result of its round.
    Progress(Progress),
}

/// The result of rendering and checking an orchestration's files.
enum Checked {
    /// The states, and the JSON that is to be stored.
    States(Box<Low>, String),
    /// A template needs the value of this call.
    Question(RunnerCall),
    Errors(Vec<String>),
}

impl From<Ending> for Loaded {
    fn from(ending: Ending) -> Self {
        let change = OrchestrationChange { ending: Some(ending), ..Default::default() };
        Self::Progress(Progress::Change(Box::new(change)))
    }
}

/// Returns a session that continues from what the tables hold. If the compiled states are not
/// complete there, no state has run, and the files are rendered. Returns no session while the
/// orchestration waits for a job outside its states (see `questions.rs`), or if it must end.
///
/// Fails with `Blocked` on a temporary problem; the caller tries again later.
pub(super) async fn load(
    context: &Context,
    workflow: &Workflow,
    grant: &Grant,
) -> Result<Loaded, Blocked> {
    let stored = context.tables().stored_orchestration(workflow.jid)?;
    let mut stored = stored.ok_or_else(|| Blocked(format!("{workflow} has ended")))?;
    let call = &mut stored.request.call;
    if let Err(unreadable) = context.open_arguments(&mut call.arguments, &mut call.keywords)? {
        return Ok(Ending::Stopped(unreadable).into());
    }

    let call = match OrchestrateCall::parse(&stored.request.call) {
        Ok(call) => call,
        Err(error) => return Ok(Ending::Stopped(error.message).into()),
    };

    let credentials = hidden_in_result(&stored.request.call);
    let values = PillarValues::new(context.tables(), &call.pillar, credentials);

    open_journal(context, &mut stored.journal)?;
    let History { answers, open } = History::take_from(&mut stored.journal);
    let questioner =
        Questioner { context, workflow, grant, arguments: &call, values: &values, stored: &stored };
    if stored.record.form == Form::Execute {
        return questioner.execute().await.map(Loaded::Progress);
    }
    if stored.record.form == Form::Rollout {
        return rollout::advance(&questioner).await.map(Loaded::Progress);
    }

    if !stored.record.is_compiled {
        // The remaining entries are unreadable job results. Rendering without them would run those
        // jobs again.
        if !stored.journal.is_empty() {
            return Ok(Ending::Stopped(UNREADABLE_ANSWERS.into()).into());
        }
        if let Some(question) = open {
            return questioner.collect_answer(&question).map(Loaded::Progress);
        }

        let checked = compile(context, workflow, grant, &call, &stored.request, answers).await?;
        let (low, json) = match checked {
            Checked::States(low, json) => (*low, json),
            Checked::Question(question) => {
                return questioner.ask(question).await.map(Loaded::Progress);
            }
            Checked::Errors(mut errors) => {
                // A stale source may have caused the errors.
                errors.extend(call.stale_warnings(&stored.request.revisions));
                return Ok(invalid(&errors, &values).into());
            }
        };
        let (key, sealed) = context.sealing.seal(context.tables(), &json, &*context.io.entropy)?;
        let parts = sealed.chunks(PART_BYTES).map(|part| SealedPart(part.to_vec())).collect();

        let execution = Execution::new(low, options(&stored));
        stored.steps.clear();
        let upload = Upload { key: Some(key), parts };
        let session = Session::new(execution, call, values, stored, Some(upload));
        return Ok(Loaded::Session(Box::new(session)));
    }

    let low = if planted::is(Planted::NewLeaderRendersOrchestration) {
        stored.request.revisions = context.tables().revisions();
        match compile(context, workflow, grant, &call, &stored.request, answers).await? {
            Checked::States(low, _) => Ok(*low),
            Checked::Question(question) => Err(Ending::Stopped(question.function)),
            Checked::Errors(errors) => Err(invalid(&errors, &values)),
        }
    } else {
        unseal(context, &stored)?
    };
    if planted::is(Planted::NewLeaderRestartsStep) {
        for step in &mut stored.steps {
            step.wait.take_if(|wait| matches!(wait, Wait::Job { .. }));
        }
    }

    let execution = match low.and_then(|low| replay(low, &stored, &values)) {
        Ok(execution) => execution,
        Err(ending) => return Ok(ending.into()),
    };
    Ok(Loaded::Session(Box::new(Session::new(execution, call, values, stored, None))))
}

/// Opens the sealed entries of `journal`. One that no master can open stays as it is, and so stops
/// the replay.
///
/// Fails if this master has no key at the moment.
fn open_journal(context: &Context, journal: &mut [String]) -> Result<(), Blocked> {
    for json in journal {
        let Ok(sealed) = Decoder::RECORD.json::<Sensitive>(json.as_str()) else { continue };

        match sealed.open(context.jobs.keys()) {
            Ok(entry) => *json = entry.to_string(),
            Err(SensitiveError::NoKey(cause)) => return Err(Blocked(cause)),
            Err(_) => {}
        }
    }
    Ok(())
}

/// Renders and checks the states. `answers` are the results of the jobs that templates have opened.
async fn compile(
    context: &Context,
    workflow: &Workflow,
    grant: &Grant,
    call: &OrchestrateCall,
    request: &OrchestrationRequest,
    answers: Vec<Answer>,
) -> Result<Checked, Blocked> {
    let by_operator = workflow.starter.cause().is_none();
    let inputs = call.compile_request(request.revisions.clone(), grant, by_operator);
    let inputs = CompileRequest { answers, ..inputs };
    let low = match context.reactions.compile_orchestration(inputs).await? {
        Ok(Compiled::States(low)) => low,
        Ok(Compiled::Question(question)) => return Ok(Checked::Question(question)),
        Err(errors) => return Ok(Checked::Errors(errors)),
    };

    // The first leader runs the states as a later one would read them.
    let stored = serde_json::to_string(&low)
        .ok()
        .and_then(|json| Decoder::RECORD.json::<Low>(&json).ok().map(|low| (low, json)));
    let Some((low, json)) = stored else {
        return Ok(Checked::Errors(vec![
            "the orchestration cannot be stored, because an argument of a state is nested too \
             deeply; move that data into the pillar"
                .into(),
        ]));
    };

    let minion = context.tables().orchestration_minion();
    let minion = minion.as_ref().map(MinionId::as_str);
    let surroundings = super::calls::surroundings(call, minion, 0, /* is_automatic */ false);
    Ok(match states::check(&low, &surroundings) {
        Ok(()) => Checked::States(Box::new(low), json),
        Err(errors) => Checked::Errors(errors),
    })
}

/// Decrypts and decodes the stored states.
fn unseal(context: &Context, stored: &StoredOrchestration) -> Result<Result<Low, Ending>, Blocked> {
    let json = match stored.record.key {
        Some(key) => context.sealing.open(context.tables(), key, &stored.sealed)?,
        None => None,
    };
    let low = json.and_then(|json| Decoder::RECORD.json(&json).ok());
    Ok(low.ok_or_else(|| {
        Ending::Stopped(
            "the leader cannot read the stored states, which another version of Saltern may have \
             written; check which steps have run, and start the rest again"
                .into(),
        )
    }))
}

/// Runs `low` through the stored journal.
///
/// Fails if the run asks for another call than the journal or a running step has recorded.
fn replay(
    low: Low,
    stored: &StoredOrchestration,
    values: &PillarValues,
) -> Result<Execution, Ending> {
    let mismatch = |recorded: &str| {
        Ending::Stopped(format!(
            "this version of Saltern would run the states differently from the one that started \
             them, and does not get to {recorded}; check which steps have run, and start the rest \
             again"
        ))
    };

    let mut execution = Execution::new(low, options(stored));
    for json in &stored.journal {
        let entry = Decoder::RECORD.json::<JournalEntry>(json);
        let entry = entry.map_err(|_| mismatch("a stored result"))?;
        if !execution.handle(&entry) {
            return Err(mismatch(&values.mask(&entry.call)));
        }
    }

    for (position, stored) in (0..).zip(&stored.steps) {
        if stored.wait.is_some() && execution.pending_at(position).is_none() {
            return Err(mismatch(&stored.step.place()));
        }
    }
    Ok(execution)
}

fn options(stored: &StoredOrchestration) -> StateRunOptions {
    let failhard = stored.request.revisions.options.get("failhard");
    StateRunOptions {
        test: stored.record.summary.test,
        failhard: failhard.is_some_and(|failhard| *failhard == true),
        mock: false,
    }
}

/// Returns the ending for `errors`, which a template can make as long as it likes.
fn invalid(errors: &[String], values: &PillarValues) -> Ending {
    let errors = errors.iter().take(ERRORS_MAX).map(|error| values.mask(error));
    Ending::Invalid(errors.map(|error| truncate(&error, 2 * COMMENT_CHARS_MAX)).collect())
}
