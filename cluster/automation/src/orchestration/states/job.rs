//! `salt.state` and `salt.function`, each of which is one job.

use super::results::{Absence, JobResults, MinionResult};
use super::size::{CHANGES_BYTES_MAX, list};
use super::{Task, would};
use saltern_api_types::SubmitJobRequest;
use saltern_sls::SALT_WORDS;
use saltern_sls::compile::State;
use saltern_sls::run::StateCall;
use saltern_wire::args::{Args, ArgumentError};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::function::{Invocation, check_name};
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::undo::{CONFIRM_KEYWORD, UNDO_ON_FAILURE_KEYWORD};
use saltern_wire::value::repr;
use saltern_wire::{
    JobId, Map, OMITTED, StateResult, Value, cast, omitted_returns, returner, salt_states,
};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest `deadline` that also serves as the default `timeout`, so that no minion starts the
/// job after its state has ended. It equals the default of the setting `job_ttl_ms`.
const SHORT_DEADLINE: Duration = Duration::from_secs(60);

/// The maximum number of minions whose failure a comment describes.
const DETAILS_MAX: usize = 10;

/// The part of the changes' size that is reserved for their fixed keys and the note about omitted
/// returns, in bytes.
const FRAME_BYTES: usize = 512;

/// The key that marks a mapping in `arg` as keyword arguments.
const KEYWORDS_MARK: &str = "__kwarg__";

/// A call of `salt.state` or `salt.function`.
pub(super) struct JobStep {
    pub(super) request: SubmitJobRequest,
    pub(super) deadline: Option<Duration>,
    /// The job that is opened instead of `request`, if the state has `ssh: True`.
    pub(super) over_ssh: Option<Box<SubmitJobRequest>>,
    /// Whether this is `salt.state`.
    runs_states: bool,
    /// Whether the minions only predict their changes.
    test: bool,
    expect_minions: bool,
    fail_minions: BTreeSet<String>,
    allow_fail: usize,
    warnings: Vec<String>,
}

/// The minions of a job, sorted by what they mean for the state.
#[derive(Default)]
struct Tally {
    /// The minions that belong into the changes, each with whether it failed and with its value.
    reported: Vec<(String, bool, Option<Value>)>,
    /// The minions that failed, except for those in `fail_minions`.
    failed: Vec<String>,
    /// The descriptions of those failures that are not a failed state.
    details: Vec<String>,
    /// The minions whose state run succeeded without changes.
    unchanged: Vec<String>,
    missing: BTreeMap<Absence, Vec<String>>,
}

/// Parses the arguments of `salt.state`.
pub(super) fn parse_state(args: &Args, call: &StateCall) -> Result<Task, ArgumentError> {
    let mut warnings = Vec::new();

    let highstate = args.flag("highstate", false)?;
    let top = args.non_empty_text("top")?;
    let sls = Some(args.items("sls")?.join(",")).filter(|names| !names.is_empty());
    if usize::from(highstate) + top.iter().chain(&sls).count() > 1 {
        warnings.push("Only the first of highstate, top and sls is used; remove the others".into());
    }
    let (function, argument) = match (highstate, top, sls) {
        (true, _, _) => (Some("state.highstate"), None),
        (false, Some(top), _) => (Some("state.top"), Some(top)),
        (false, None, Some(sls)) => (Some("state.sls"), Some(sls)),
        (false, None, None) => (None, None),
    };

    // In Salt, `test: False` lets a state change its minions during a dry run.
    let own_test = args.optional_flag("test")?;
    if call.test && own_test == Some(false) {
        warnings.push(
            "`test: False` has no effect in a dry run, which never changes a minion; run the \
             orchestration without test=True to apply this state"
                .into(),
        );
    }
    let test = if call.test { Some(true) } else { own_test };

    let pillar = Some(args.mapping("pillar")?).filter(|pillar| !pillar.is_empty());
    let keywords = [
        ("test", test.map(Value::from)),
        ("pillar", pillar.map(Value::from)),
        ("pillarenv", args.text("pillarenv")?.map(Value::from)),
        ("saltenv", args.text("saltenv")?.map(Value::from)),
        ("exclude", args.get("exclude").cloned()),
        ("queue", Some(args.get("queue").cloned().unwrap_or(Value::Bool(false)))),
        ("concurrent", Some(Value::from(args.flag("concurrent", false)?))),
        (CONFIRM_KEYWORD, args.get(CONFIRM_KEYWORD).cloned()),
        (UNDO_ON_FAILURE_KEYWORD, args.optional_flag(UNDO_ON_FAILURE_KEYWORD)?.map(Value::from)),
    ];
    let invocation = Invocation {
        function: function.unwrap_or_default().into(),
        arguments: argument.into_iter().map(Value::from).collect(),
        keywords: keywords
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect(),
    };

    let step = JobStep {
        runs_states: true,
        test: test == Some(true),
        expect_minions: args.flag("expect_minions", true)?,
        allow_fail: args.integer("allow_fail")?.unwrap_or(0),
        ..JobStep::new(args, invocation, warnings)?
    };
    if function.is_none() {
        let comment = "No highstate or sls specified, no execution made";
        return Ok(Task::Done(StateResult::failure(comment)));
    }
    Ok(step.into_task(&call.state))
}

/// Parses the arguments of `salt.function`.
pub(super) fn parse_function(args: &Args, call: &StateCall) -> Result<Task, ArgumentError> {
    let function = args.required_text("name")?;
    check_name(&function).map_err(|error| ArgumentError(error.to_string()))?;

    let mut warnings = Vec::new();
    let arguments = match args.get("arg").and_then(Value::as_str) {
        Some(words) => {
            warnings.push("Please specify 'arg' as a list of arguments.".into());
            words.split_whitespace().map(Value::from).collect()
        }
        None => args.list("arg").to_vec(),
    };

    let invocation = with_keywords(function.clone(), arguments, args.mapping("kwarg")?)?;
    let step = JobStep::new(args, invocation, warnings)?;
    if call.test {
        let target = args.get("tgt").unwrap_or(&Value::Null);
        let target = target.as_str().map_or_else(|| repr(target), str::to_owned);
        return Ok(would(format!("Function {function} would be executed on target {target}")));
    }
    Ok(step.into_task(&call.state))
}

/// Builds a call from `arg` and `kwarg`. As in Salt, an item of `arg` is a keyword argument if it
/// is written as `name=value`, or if it is a mapping with `__kwarg__`.
///
/// Fails if a keyword is given twice.
pub(crate) fn with_keywords(
    function: String,
    items: Vec<Value>,
    mut keywords: Map,
) -> Result<Invocation, ArgumentError> {
    let (marked, arguments): (Vec<Value>, Vec<Value>) =
        items.into_iter().partition(|item| item.get(KEYWORDS_MARK).is_some());
    let mut call = Invocation { function, arguments, keywords: Map::new() };
    let written =
        call.take_written_keywords(SALT_WORDS).map_err(|error| ArgumentError(error.to_string()))?;

    let marked = marked.iter().filter_map(Value::as_object).flat_map(Map::clone);
    for (name, value) in marked.chain(written).filter(|(name, _)| name != KEYWORDS_MARK) {
        if keywords.insert(name.clone(), value).is_some() {
            return Err(ArgumentError(format!(
                "the keyword {name} is in both `arg` and `kwarg`; remove one of them"
            )));
        }
    }
    Ok(Invocation { keywords, ..call })
}

/// Returns the request for a job that makes `call` on `target`, with the default options.
pub(crate) fn plain_request(target: Target, call: Invocation) -> SubmitJobRequest {
    SubmitJobRequest {
        target,
        function: call.function,
        arguments: call.arguments,
        keywords: call.keywords,
        raw_arguments: Vec::new(),
        ttl_ms: None,
        batch: None,
        subset: None,
        follow: false,
        returners: Vec::new(),
    }
}

impl JobStep {
    /// Makes the state run of `salt.state` wait for any other run on its host, unless `args` set
    /// `queue` or ask for `concurrent`.
    pub(super) fn queue_by_default(&mut self, args: &Args) {
        let keywords = &mut self.request.keywords;
        if self.runs_states
            && args.get("queue").is_none()
            && keywords.get("concurrent") != Some(&Value::Bool(true))
        {
            keywords.insert("queue".into(), Value::Bool(true));
        }
    }

    /// Parses the arguments that both functions have, with the defaults of `salt.function`.
    fn new(
        args: &Args,
        call: Invocation,
        mut warnings: Vec<String>,
    ) -> Result<Self, ArgumentError> {
        salt_states::refuse_unsupported(args)?;
        if args.non_empty("roster").is_some() && !args.flag("ssh", false)? {
            warnings.push("`roster` has no effect; add `ssh: True`, or remove it".into());
        }

        let size = args.non_empty_text("batch")?.map(|size| size.parse::<BatchSize>());
        let size = size.transpose().map_err(|error| ArgumentError(error.to_string()))?;
        let failhard = args.flag("failhard", false)?;
        let batch = size.map(|size| Batch { size, wait_ms: 0, failhard, minions_min: 0 });

        // In Salt, a subset of 0 and a timeout of 0 select the default.
        let subset = match args.non_empty("subset") {
            Some(_) => args.integer::<u32>("subset")?.filter(|count| *count > 0),
            None => None,
        };
        let timeout = args.seconds("timeout")?.filter(|timeout| !timeout.is_zero());
        let deadline = parse_deadline(args)?;
        let ttl = match (timeout, deadline) {
            (Some(timeout), Some(deadline)) => Some(timeout.min(deadline)),
            (timeout, deadline) => timeout.or(deadline.filter(|limit| *limit <= SHORT_DEADLINE)),
        };

        let returners = returner::parse_names(args.get("ret").unwrap_or(&Value::Null));
        let request = SubmitJobRequest {
            ttl_ms: ttl.map(|ttl| cast::millis(ttl).max(1)),
            batch,
            subset,
            returners: returners.map_err(|error| ArgumentError(error.to_string()))?,
            ..plain_request(parse_target(args)?, call)
        };
        Ok(Self {
            request,
            deadline,
            over_ssh: None,
            runs_states: false,
            test: false,
            expect_minions: args.flag("expect_minions", false)?,
            fail_minions: args.items("fail_minions")?.into_iter().collect(),
            allow_fail: 0,
            warnings,
        })
    }

    /// Returns the task for this step. An empty target, which a template may produce, needs no job.
    fn into_task(self, state: &State) -> Task {
        if self.request.target.expression.is_empty() {
            return Task::Done(self.without_minions(state));
        }
        Task::Job(Box::new(self))
    }

    /// Returns the result of `state` if its target matches no minion.
    pub(super) fn without_minions(self, state: &State) -> StateResult {
        let reason = format!(
            "no accepted minion matches the target {:?}; check `tgt` and `tgt_type`",
            self.request.target.expression
        );
        let mut result = self.result_of(&Tally::default());
        result.warnings = self.warnings;
        result.warnings.push(state.location.error(reason).to_string());
        result
    }

    /// Returns the state's result. Fails if the job is no longer stored.
    pub(super) fn conclude(self, results: JobResults) -> Result<StateResult, String> {
        let jid = results.jid;
        if results.minions.is_empty() {
            return Err(format!(
                "the result is unknown, because the job {jid} is no longer stored; check the \
                 minions before you repeat it"
            ));
        }

        let tally = self.tally(results);
        let mut result = self.result_of(&tally);
        result.warnings = self.warnings;
        for (absence, minions) in &tally.missing {
            result.warnings.push(absence.explain(&list(minions), jid));
        }

        if !tally.reported.is_empty() {
            result.changes = changes_of(tally.reported, jid, self.runs_states);
            if self.test && !result.is_failure() {
                result.result = None;
            }
        }
        Ok(result)
    }

    fn tally(&self, results: JobResults) -> Tally {
        // No failure is tolerated that has kept the job from other minions.
        let is_cut_short = results
            .minions
            .values()
            .any(|result| matches!(result, MinionResult::Missing(Absence::Skipped)));

        let mut tally = Tally::default();
        for (minion, result) in results.minions {
            let (failed, value, detail) = match result {
                MinionResult::Missing(absence) => {
                    tally.missing.entry(absence).or_default().push(minion.clone());
                    let is_tolerated = absence == Absence::Offline && !self.expect_minions;
                    if is_tolerated || [Absence::Skipped, Absence::Frozen].contains(&absence) {
                        continue;
                    }
                    (true, Some(Value::Bool(false)), Some("did not return a state result.".into()))
                }
                MinionResult::Returned(returned) if !self.runs_states => {
                    (!returned.succeeded, returned.value, None)
                }
                MinionResult::Returned(returned) => {
                    if returned.states_succeeded && !returned.has_changes {
                        tally.unchanged.push(minion);
                        continue;
                    }
                    (!returned.states_succeeded, returned.value, returned.detail)
                }
            };

            if failed && (is_cut_short || !self.fail_minions.contains(&minion)) {
                tally.failed.push(minion.clone());
                tally.details.extend(detail.map(|detail| format!("Minion {minion} {detail}")));
            }
            tally.reported.push((minion, failed, value));
        }
        tally
    }

    /// Returns the verdict and Salt's comment, without the changes.
    fn result_of(&self, tally: &Tally) -> StateResult {
        let reported: Vec<&str> = tally.reported.iter().map(|entry| entry.0.as_str()).collect();
        let is_cut_short = tally.missing.contains_key(&Absence::Skipped);
        let has_failed = is_cut_short || tally.failed.len() > self.allow_fail;
        let failed = list(&tally.failed);

        // A frozen minion has not failed, but later states must not rely on its state run.
        let frozen = tally.missing.get(&Absence::Frozen).into_iter().flatten();
        let frozen: Vec<&String> = frozen.filter(|id| !self.fail_minions.contains(*id)).collect();
        if self.expect_minions && !has_failed && !frozen.is_empty() {
            let frozen = list(&frozen);
            return StateResult::failure(format!("Left out, because of a freeze: {frozen}"));
        }

        if !self.runs_states {
            let function = &self.request.function;
            let ran = format!("Function {function} ran on {}.", list(&reported));
            return if reported.is_empty() {
                StateResult::failure("No minions responded")
            } else if has_failed {
                StateResult::failure(format!(
                    "Running function {function} failed on minions: {failed} {ran}"
                ))
            } else {
                StateResult::unchanged(format!("Function ran successfully. {ran}"))
            };
        }

        if has_failed {
            let details = tally.details.iter().take(DETAILS_MAX);
            let details: String = details.flat_map(|detail| ["\n", detail.as_str()]).collect();
            return StateResult::failure(format!("Run failed on minions: {failed}{details}"));
        }
        let has_minions = !(reported.is_empty() && tally.unchanged.is_empty());
        if self.expect_minions && !has_minions && tally.missing.is_empty() {
            return StateResult::failure("No minions returned");
        }

        let mut comment = "States ran successfully.".to_owned();
        if !reported.is_empty() {
            comment += &format!(" Updating {}.", list(&reported));
        }
        if !tally.unchanged.is_empty() {
            comment += &format!(" No changes made to {}.", list(&tally.unchanged));
        }
        StateResult::unchanged(comment)
    }
}

/// Builds the changes from the `reported` minions of the job `jid`. If not all values fit, those
/// of failed minions are preferred, and a note says how many are missing.
fn changes_of(
    mut reported: Vec<(String, bool, Option<Value>)>,
    jid: JobId,
    runs_states: bool,
) -> Value {
    let count = reported.len();
    reported.sort_by_key(|(_, failed, _)| !failed);

    let mut returns = BTreeMap::new();
    let mut free_bytes = CHANGES_BYTES_MAX - FRAME_BYTES;
    for (minion, _, value) in reported {
        let Some(value) = value else { continue };
        let bytes = json!({ minion.as_str(): value }).to_string().len();
        if bytes <= free_bytes {
            free_bytes -= bytes;
            returns.insert(minion, value);
        }
    }

    let omitted = count - returns.len();
    let mut changes = if runs_states { json!({"out": "highstate"}) } else { json!({}) };
    changes["ret"] = returns.into_iter().collect();
    if omitted > 0 {
        changes[OMITTED] = omitted_returns(jid, omitted as u64);
    }
    changes
}

/// Parses `tgt` and `tgt_type`.
fn parse_target(args: &Args) -> Result<Target, ArgumentError> {
    let kind = args.text("tgt_type")?.map_or(Ok(TargetKind::Glob), |name| TargetKind::parse(&name));
    let kind = kind.map_err(|error| ArgumentError(error.to_string()))?;

    let is_list = args.get("tgt").is_some_and(Value::is_array);
    let separator = if kind == TargetKind::Compound { " " } else { "," };
    if is_list && ![TargetKind::List, TargetKind::Compound].contains(&kind) {
        return Err(ArgumentError(
            "argument tgt is a list; add `tgt_type: list`, or put a single target in quotes".into(),
        ));
    }
    Ok(Target::new(kind, args.texts("tgt")?.join(separator)))
}

/// Parses `deadline`, which is a number of seconds or a duration such as `30m`.
fn parse_deadline(args: &Args) -> Result<Option<Duration>, ArgumentError> {
    let Some(text) = args.text("deadline")? else { return Ok(None) };
    match saltern_wire::duration::parse(&text) {
        Ok(deadline) if deadline.is_zero() => Err(ArgumentError(
            "a deadline of 0 would fail the state at once; remove it to wait without a limit"
                .into(),
        )),
        Ok(deadline) => Ok(Some(deadline)),
        Err(error) => Err(ArgumentError(format!("argument deadline: {error}"))),
    }
}
