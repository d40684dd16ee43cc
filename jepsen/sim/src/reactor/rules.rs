//! The simulation's reactor rules and reaction files, and the way back from a job or an outside
//! call to the reaction that it belongs to.

use crate::history::Op;
use crate::plan::Host;
use saltern_api_types::ApiError;
use saltern_fileserver::Files;
use saltern_history::reactions::Reaction;
use saltern_minion::executor::JobSpec;
use saltern_model::automation::AutomationId;
use saltern_model::automation::reaction::ActionOutcome;
use saltern_store::{StoreError, Tables};
use saltern_wire::job::Progress;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{LogIndex, Value};
use serde_json::json;
use std::collections::BTreeSet;

/// The names of all rules.
pub const RULES: [&str; 5] = [DIRECT_RULE, "relay", "chained", CALL_RULE, PHASED_RULE];

/// The rules that open jobs.
const JOB_RULES: [&str; 3] = [DIRECT_RULE, "chained", PHASED_RULE];

/// The rule without phases that opens a job for each event that is sent.
pub const DIRECT_RULE: &str = "direct";

/// The rule with phases. Every event moves it to its other phase.
const PHASED_RULE: &str = "phased";

/// The rule that makes an outside call.
pub const CALL_RULE: &str = "outside";

/// The name of the server that gets the outside calls.
pub const SERVER: &str = "server";

/// The start of the URL of every outside call. The event's name follows.
const URL_PREFIX: &str = "http://server/";

/// The function of the reactions' jobs. It has side effects, so a minion starts it at most once.
/// The simulated minions only record it.
const FUNCTION: &str = "cmd.run";

/// The error messages with which an outside call may end without having started, each with the name
/// of that state in the history.
const CALL_EXCUSES: [(&str, &str); 2] =
    [("the result is unknown", "unknown"), ("the call was not made", "expired")];

/// The maximum number of reactions to read for one rule. It is far more than a run causes.
const REACTIONS_MAX: usize = 1_000_000;

/// Returns the tag with which `event` is sent, so that its jobs run on `minion`.
pub fn tag(event: &str, minion: Host) -> String {
    format!("sim/sent/{event}/{minion}")
}

/// Returns whether `tag` is one that [`tag()`] returns.
pub fn is_sent(tag: &str) -> bool {
    tag.starts_with("sim/sent/")
}

/// Returns the reactions that `event` must cause, if its tag names `minion`.
pub fn expected(event: &str, minion: Host) -> BTreeSet<Reaction> {
    let jobs = JOB_RULES.map(|rule| Reaction::new(rule, event, &minion.name()));
    jobs.into_iter().chain([Reaction::new(CALL_RULE, event, SERVER)]).collect()
}

/// Returns the reaction that `job` belongs to, or `None` if an operator submitted the job.
pub fn reaction_of_job(job: &JobSpec) -> Option<Reaction> {
    let command = job.arguments.first().filter(|_| job.function == FUNCTION)?;
    let (rule, event) = command.as_str()?.split_once(' ')?;
    Some(Reaction::new(rule, event, job.minion.as_str()))
}

/// Returns the reaction that the outside `call` belongs to, or `None` if no rule makes such a call.
pub fn reaction_of_call(call: &RunnerCall) -> Option<Reaction> {
    let url = call.keywords.get("url").or(call.arguments.first())?;
    Some(Reaction::new(CALL_RULE, url.as_str()?.strip_prefix(URL_PREFIX)?, SERVER))
}

/// Returns the text of the reaction file of `rule`.
fn reaction_file(rule: &str) -> String {
    let call = match rule {
        "relay" => {
            "runner.event.send: [args: [tag: 'sim/relayed/{{ event }}/{{ minion }}']]".into()
        }
        CALL_RULE => format!("runner.http.query: [args: [url: '{URL_PREFIX}{{{{ event }}}}']]"),
        _ => {
            format!("local.{FUNCTION}: [tgt: '{{{{ minion }}}}', arg: ['{rule} {{{{ event }}}}']]")
        }
    };
    format!(
        "{{% set event = tag.split('/')[2] %}}{{% set minion = tag.split('/')[3] %}}\n\
         react:\n  {call}\n"
    )
}

/// Pushes a state tree with the reaction files, and returns the Raft log index of the push.
///
/// Fails if the tree cannot be written or committed.
pub async fn push_files(files: &Files) -> Result<LogIndex, ApiError> {
    let texts = RULES.map(|rule| (format!("{rule}.sls"), reaction_file(rule)));
    crate::state_runs::push_texts(files, "reactions", texts.into()).await
}

/// Returns the definitions of all rules, as the content of a definitions file.
pub fn config() -> Value {
    let file = |rule: &str| format!("salt://{rule}.sls");
    let entry = |rule: &str| {
        let tag = if rule == "chained" { "sim/relayed/*" } else { "sim/sent/*" };
        let allow = json!({"urls": [URL_PREFIX]});
        json!({tag: {"name": rule, "files": [file(rule)], "from": "*", "allow": allow}})
    };
    let entries: Vec<_> =
        RULES.into_iter().filter(|rule| *rule != PHASED_RULE).map(entry).collect();

    let phase = |next: &str| {
        let files = file(PHASED_RULE);
        json!([{"event": "sim/sent/*", "from": "*", "do": files, "to": next}])
    };
    let phased = json!({"phases": {"even": phase("odd"), "odd": phase("even")}});
    json!({"reactor": entries, "reactor_phases": {PHASED_RULE: phased}})
}

/// Returns a history entry for each reaction that `tables` report as interrupted, expired or
/// unknown. Any other failure is no excuse.
///
/// Fails if the tables cannot be read.
pub fn cut_short(tables: &Tables) -> Result<Vec<Op>, StoreError> {
    let mut ops = Vec::new();
    for rule in JOB_RULES.into_iter().chain([CALL_RULE]) {
        for record in tables.reactions_of(&AutomationId(rule.into()), None, REACTIONS_MAX)? {
            let [_, _, event, minion] = record.tag.split('/').collect::<Vec<_>>()[..] else {
                continue;
            };
            let host = if rule == CALL_RULE { SERVER } else { minion };
            for action in &record.actions {
                if let Some(state) = excuse(tables, &action.outcome)? {
                    let reaction = Reaction::new(rule, event, host);
                    ops.push(Op::ReactionCutShort { reaction, state: state.into() });
                }
            }
        }
    }
    Ok(ops)
}

/// Returns a history entry for each rule that opens jobs, with its events in the order of the log.
///
/// Fails if the tables cannot be read.
pub fn event_orders(tables: &Tables) -> Result<Vec<Op>, StoreError> {
    let mut ops = Vec::new();
    for rule in JOB_RULES {
        let mut records = tables.reactions_of(&AutomationId(rule.into()), None, REACTIONS_MAX)?;
        records.sort_by_key(|record| record.event);
        let names = records.iter().filter_map(|record| record.tag.split('/').nth(2));
        ops.push(Op::ReadEvents { rule: rule.into(), events: names.map(str::to_owned).collect() });
    }
    Ok(ops)
}

/// Returns the state of an outside call that failed with `message`, if that message means that the
/// call may never have started.
pub fn call_excuse(message: &str) -> Option<&'static str> {
    CALL_EXCUSES.iter().find(|(text, _)| message.contains(text)).map(|(_, state)| *state)
}

/// Returns the reason why the action with `outcome` need not have started, if there is one.
fn excuse(tables: &Tables, outcome: &ActionOutcome) -> Result<Option<&'static str>, StoreError> {
    match outcome {
        ActionOutcome::Opened(jid) => {
            let progress = tables.progress(jid)?;
            let has = |wanted| progress.iter().any(|(_, _, state)| *state == wanted);
            let interrupted = has(Progress::Interrupted).then_some("interrupted");
            Ok(interrupted.or(has(Progress::Expired).then_some("expired")))
        }
        ActionOutcome::Started(jid) => match tables.runner_result(jid)? {
            Some(result @ ActionOutcome::Failed(_)) => excuse(tables, &result),
            Some(_) | None => Ok(None),
        },
        ActionOutcome::Failed(message) => Ok(call_excuse(&message.to_string())),
        ActionOutcome::Returned { .. } | ActionOutcome::Sent => Ok(None),
    }
}
