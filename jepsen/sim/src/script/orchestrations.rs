//! The workload of the plan `orchestration` (promise P14). Operators run this orchestration again
//! and again:
//!
//! ```text
//!            ┌─ left ──┐             ┌─ announce ─▶ listen ─▶ child ─▶ risky ─▶ last
//!   first ─▶─┤         ├─▶ batched ─▶┤
//!            └─ right ─┘             └─ call
//! ```
//!
//! `left` and `right` run in parallel. `announce` sends an event, for which `listen` waits. `child`
//! is a nested orchestration, and `call` is an outside call. `risky` fails in some orchestrations.
//!
//! Meanwhile, the operators push new versions of the files, and pause and resume their
//! orchestrations. [`crate::check::orchestrations`] judges what the hosts record.

use super::Session;
use crate::history::Op;
use crate::history::orchestrations::{ExpectedStep, Fact};
use crate::reactor::rules::{self, SERVER};
use crate::requests::{OPERATOR, OperatorRequest};
use crate::workflow_jobs::orchestrations::{FAILS, Label};
use anyhow::Context;
use rand::RngExt;
use saltern_model::automation::orchestration::StepStatus;
use saltern_store::command::{Command, JobCommand};
use saltern_store::{StoreError, Tables};
use saltern_wire::job::Progress;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, Map};
use serde_json::json;

/// The probability that the step `risky` fails, and also that an orchestration is paused.
const PROBABILITY: f64 = 0.25;

/// The ID, the hosts and the requisites of each step. They match [`MAIN`] and [`CHILD`].
const STEPS: [(&str, &[&str], &[&str]); 10] = [
    ("first", &["minion-1", "minion-2", "minion-3"], &[]),
    ("left", &["minion-1"], &["first"]),
    ("right", &["minion-2"], &["first"]),
    ("batched", &["minion-2", "minion-3"], &["left", "right"]),
    ("announce", &[], &["batched"]),
    ("listen", &[], &["announce"]),
    ("child", &["minion-3"], &["listen"]),
    ("risky", &["minion-1"], &["child"]),
    ("last", &["minion-2"], &["risky"]),
    ("call", &[SERVER], &["batched"]),
];

/// The orchestration file. Each push replaces `VERSION`. The timeouts outlast every fault, except
/// for that of `call`, which a new leader waits for if the outcome of that call is lost.
const MAIN: &str = "\
{% macro job(step, minions) %}name: cmd.run, tgt: '{{ minions }}', timeout: 3600, \
arg: ['step/{{ pillar.name }}/{{ step }}/VERSION']{% endmacro %}
first:
  salt.function: [{{ job('first', '*') }}]
left:
  salt.function: [{{ job('left', 'minion-1') }}, parallel: True, require: [salt: first]]
right:
  salt.function: [{{ job('right', 'minion-2') }}, parallel: True, require: [salt: first]]
batched:
  salt.function: [{{ job('batched', 'minion-[23]') }}, batch: 1, require: [salt: left, salt: right]]
announce:
  salt.runner:
    - name: event.send
    - tag: sim/announced/{{ pillar.name }}
    - data: {stage: ready}
    - require: [salt: batched]
listen:
  salt.wait_for_event:
    - name: sim/announced/{{ pillar.name }}
    - event_id: stage
    - id_list: [ready]
    - timeout: 3600
    - require: [salt: announce]
child:
  salt.runner:
    - name: state.orchestrate
    - mods: child
    - pillar: {label: 'step/{{ pillar.name }}/child/VERSION'}
    - require: [salt: listen]
risky:
  salt.function: [{{ job('risky', 'minion-1') }}, require: [salt: child]]
last:
  salt.function: [{{ job('last', 'minion-2') }}, require: [salt: risky]]
call:
  salt.runner:
    - name: http.query
    - url: http://server/step/{{ pillar.name }}/call/VERSION
    - timeout: 1
    - require: [salt: batched]
";

/// The file of the nested orchestration.
const CHILD: &str = "\
inner:
  salt.function: [name: cmd.run, tgt: minion-3, timeout: 3600, arg: ['{{ pillar.label }}']]
";

/// Runs one orchestration after another as the operator with this `number`, while the run's clients
/// are active.
///
/// Fails if a push or a start is refused, or if a master's tables cannot be read.
pub async fn operate(mut session: Session, number: u64) -> anyhow::Result<()> {
    session.push(files(&format!("v{number}-0"))).await?;

    let mut round = 0;
    while session.is_active() {
        round += 1;
        let suffix = if session.rng.random_bool(PROBABILITY) { FAILS } else { "" };
        let name = format!("o{number}-{round}{suffix}");
        let jid = start(&mut session, &name).await?;

        // A second rendering would now give other commands.
        session.sleep(0..600).await;
        session.push(files(&format!("v{number}-{round}"))).await?;

        if session.rng.random_bool(PROBABILITY) {
            for paused in [true, false] {
                session.sleep(0..800).await;
                let pause = JobCommand::Pause { jid, paused, by: OPERATOR.into() };
                session.control(Command::Job(pause)).await?;
            }
        }

        for fact in session.wait_for(|tables| read_end(tables, jid, &name)).await? {
            session.note(Op::Orchestration { name: name.clone(), fact });
        }
    }
    Ok(())
}

/// Returns the path and the text of each orchestration file, in the given `version`.
fn files(version: &str) -> Vec<(String, String)> {
    vec![("main.sls".into(), MAIN.replace("VERSION", version)), ("child.sls".into(), CHILD.into())]
}

/// Records the steps of the orchestration `name`, starts it, and returns its id.
async fn start(session: &mut Session, name: &str) -> anyhow::Result<JobId> {
    let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
    let steps = STEPS.map(|(name, hosts, requires)| ExpectedStep {
        name: name.into(),
        hosts: owned(hosts),
        requires: owned(requires),
    });
    session.note(Op::Orchestration { name: name.into(), fact: Fact::Expected(steps.into()) });

    let call = RunnerCall {
        function: "state.orchestrate".into(),
        arguments: vec!["main".into()],
        keywords: Map::from_iter([("pillar".to_owned(), json!({"name": name}))]),
        ..RunnerCall::default()
    };
    let request = session.request_id();
    let jid = session.request(OperatorRequest::Orchestrate { call, request }).await;
    jid.with_context(|| format!("cannot start {name}"))?.context("the reply has no jid")
}

/// Returns what the masters report about the end of the orchestration `name` with the id `jid`, or
/// `None` if it has not ended.
fn read_end(tables: &Tables, jid: JobId, name: &str) -> Result<Option<Vec<Fact>>, StoreError> {
    if !tables.orchestration_summary(jid)?.is_some_and(|summary| summary.status.has_ended()) {
        return Ok(None);
    }
    let (Some(view), Some(result)) =
        (tables.orchestration(jid)?, tables.orchestration_result(jid)?)
    else {
        return Ok(None);
    };

    // A step is cut short if its minion crashes, or if the leader fails during the outside call.
    let mut facts = Vec::new();
    let mut jids: Vec<JobId> = view.steps.iter().flat_map(|step| step.jids.clone()).collect();
    while let Some(jid) = jids.pop() {
        if let Some(child) = tables.orchestration(jid)? {
            jids.extend(child.steps.into_iter().flat_map(|step| step.jids));
        }

        let label = tables.job(&jid)?.and_then(|record| Label::of_job(&record.job.arguments));
        let Some(label) = label else { continue };
        for (_, minion, progress) in tables.progress(&jid)? {
            if progress == Progress::Interrupted {
                facts.push(Fact::CutShort { step: label.step.clone(), host: minion.to_string() });
            }
        }
    }
    if rules::call_excuse(&result.value.to_string()).is_some() {
        facts.push(Fact::CutShort { step: "call".into(), host: SERVER.into() });
    }

    tracing::info!(name, value = %result.value, "an orchestration has ended");
    let succeeded = view.steps.into_iter().filter(|step| step.status == StepStatus::Succeeded);
    facts.push(Fact::Ended(succeeded.map(|step| step.id).collect()));
    Ok(Some(facts))
}
