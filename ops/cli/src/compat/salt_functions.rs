//! `salt TARGET FUNCTION,FUNCTION …`, which Salt calls a compound command.
//!
//! Salt sends one job with all functions. Here each function is a job of its own, so that it is
//! authorised and recorded like any other. A job goes only to the minions that have finished the
//! one before it. The returns are then merged, so that the output is Salt's.
//!
//! That output has one result for each function name. If a function is repeated, the output has its
//! last result, and the failures of its other runs go to standard error.

use super::{CommonOptions, SaltOutput};
use crate::cli::submission::{JobReporter, WaitEnd, WaitOptions, submit_and_report};
use crate::cli::tally::Tally;
use crate::cli::{CliError, Session};
use crate::output::style::sanitize;
use crate::termination::termination_signal;
use saltern_api_types::endpoints::{Endpoint, ListMinions};
use saltern_api_types::query::MinionQuery;
use saltern_api_types::waiting::missing_text;
use saltern_api_types::{ReturnView, SubmitJobRequest, SubmittedJob};
use saltern_wire::job::Progress;
use saltern_wire::limits::TARGET_BYTES_MAX;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::{JobId, MinionId};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// The return of a function that was not sent to a minion.
const NOT_RUN: &str = "Not run, because the command stopped or an earlier function did not finish.";

/// The number of characters of a result that a message quotes. A state run's result has thousands.
const RESULT_CHARS_MAX: usize = 500;

/// The returns of the functions that have been run so far.
struct Merged {
    /// The first job's tally, in which each minion's value maps the functions to their returns.
    tally: Tally,
    /// The jobs of the failed returns in `tally`, by minion and function.
    failed_jobs: BTreeMap<(MinionId, String), JobId>,
    /// The messages about failures that `tally` does not show, because a function is repeated.
    hidden_failures: Vec<String>,
}

impl Merged {
    /// Creates the merged returns from the `tally` of the first job.
    fn new(mut tally: Tally) -> Self {
        let jid = tally.jid;
        let function = tally.function.clone();
        let mut failed_jobs = BTreeMap::new();
        for (minion, view) in tally.returns_mut() {
            view.value = json!({ function.as_str(): view.value.take() });
            if !view.success {
                failed_jobs.insert((minion.clone(), function.clone()), jid);
            }
        }
        Self { tally, failed_jobs, hidden_failures: Vec::new() }
    }

    /// Adds the returns of `function`, which `tallies` hold. Marks each minion as failed that has
    /// not run the function successfully. If a minion has not returned, its earlier result of the
    /// same function is kept.
    fn add_function(&mut self, function: &str, tallies: &[Tally]) {
        let mut reasons = BTreeMap::new();
        for tally in tallies {
            for missing in tally.missing() {
                reasons.insert(missing.minion.clone(), missing_text(tally.jid, &missing));
            }
        }

        for (minion, view) in self.tally.returns_mut() {
            let returned =
                tallies.iter().find_map(|tally| Some((tally.jid, tally.returns().get(minion)?)));
            let Some((jid, later)) = returned else {
                let reason = reasons.remove(minion).unwrap_or_else(|| NOT_RUN.to_owned());
                if view.value.get(function).is_some() {
                    let message = format!("the repeated {function} has no result on {minion}");
                    self.hidden_failures.push(format!("{message}: {reason}"));
                } else {
                    view.value[function] = reason.into();
                }
                mark_failed(view);
                continue;
            };

            let key = (minion.clone(), function.to_owned());
            if let Some(earlier) = self.failed_jobs.remove(&key) {
                self.hidden_failures.push(format!(
                    "an earlier {function} has failed on {minion} with {:.RESULT_CHARS_MAX$}; to \
                     see its result, run: salt-run jobs.lookup_jid {earlier}",
                    view.value[function].to_string()
                ));
            }

            view.value[function] = later.value.clone();
            view.output_dropped |= later.output_dropped;
            if !later.success {
                self.failed_jobs.insert(key, jid);
                mark_failed(view);
            }
        }
    }
}

/// Splits `words` into the arguments of `count` functions, as Salt does. If the words that equal
/// `separator` do not give that many lists, a separator inside a word counts too.
///
/// Fails with Salt's message if the number of lists is wrong even then.
pub(super) fn split_arguments(
    count: usize,
    words: &[String],
    separator: &str,
) -> Result<Vec<Vec<String>>, &'static str> {
    let lists: Vec<Vec<String>> =
        words.split(|word| word == separator).map(<[String]>::to_vec).collect();
    if lists.len() == count {
        return Ok(lists);
    }

    let mut lists = Vec::new();
    let mut current = Vec::new();
    for word in words {
        for (position, piece) in word.split(separator).enumerate() {
            if position > 0 {
                lists.push(std::mem::take(&mut current));
            }
            if !piece.is_empty() || word.is_empty() {
                current.push(piece.to_owned());
            }
        }
    }
    lists.push(current);

    match lists.len().cmp(&count) {
        std::cmp::Ordering::Equal => Ok(lists),
        std::cmp::Ordering::Less => {
            Err("Cannot execute compound command without defining all arguments.")
        }
        std::cmp::Ordering::Greater => {
            Err("Cannot execute compound command with more arguments than commands.")
        }
    }
}

/// Fails if the `first` request of a list targets at least `limit` minions, so that it would run in
/// batches. Also fails if the masters cannot count the minions.
pub(super) async fn check_safe_limit(
    first: &SubmitJobRequest,
    limit: u32,
    session: &mut Session,
) -> Result<(), CliError> {
    let query = MinionQuery { limit: Some(0), ..MinionQuery::of(first.target.clone()) };
    let response = session.client.send(ListMinions.query(&query)).await?;
    let count = session.unwrap_response(response)?.matching;

    // The masters also compare the limit with the whole target, before they draw a subset.
    if count >= limit {
        return Err(CliError::Usage(format!(
            "the target has {count} minions and --batch-safe-limit is {limit}, but several \
             functions cannot run in batches; target fewer minions, put the steps into a state, or \
             pass --batch-safe-limit=0"
        )));
    }
    Ok(())
}

/// Runs `requests` one after another. Returns how the wait has ended, and a tally in which each
/// minion's value maps the functions to their returns. Returns `None` if the target matches no
/// minion, which has then been reported.
///
/// Fails if the first job cannot be submitted, or if output cannot be written.
pub(super) async fn run(
    requests: &[SubmitJobRequest],
    options: WaitOptions,
    common: &CommonOptions,
    session: &mut Session,
) -> Result<Option<(WaitEnd, Tally)>, CliError> {
    let Some((first, later)) = requests.split_first() else { return Ok(None) };

    // Listen for signals here too, because `run_job` misses one that arrives between two jobs.
    let mut interrupt = termination_signal();
    let Some((mut end, tally)) = run_job(first, options, common, session).await? else {
        return Ok(None);
    };
    let mut remaining: BTreeSet<MinionId> = finished_minions(&tally).collect();
    let mut merged = Merged::new(tally);

    for request in later {
        let mut tallies = Vec::new();
        for target in list_targets(&remaining) {
            if matches!(end, WaitEnd::Finished) {
                end = tokio::select! {
                    biased;
                    code = &mut interrupt => WaitEnd::Interrupted(code),
                    () = std::future::ready(()) => WaitEnd::Finished,
                };
            }
            if !matches!(end, WaitEnd::Finished) {
                break;
            }

            let request = SubmitJobRequest { target, subset: None, ..request.clone() };
            match run_job(&request, options, common, session).await {
                Ok(Some((job_end, tally))) => {
                    end = job_end;
                    tallies.push(tally);
                }
                Ok(None) => {}
                Err(error) => end = WaitEnd::Failed(error),
            }
        }

        // After an interruption, the operator is told to look up the newest job.
        if let Some(tally) = tallies.last().filter(|_| !matches!(end, WaitEnd::Finished)) {
            merged.tally.jid = tally.jid;
        }
        remaining = tallies.iter().flat_map(finished_minions).collect();
        merged.add_function(&request.function, &tallies);
    }

    for line in merged.hidden_failures.iter().flat_map(|message| message.lines()) {
        session.screen.error(&sanitize(line))?;
    }
    Ok(Some((end, merged.tally)))
}

/// Submits one job and waits for it, without printing its returns. Returns `None` if its target
/// matches no minion. Fails if the job cannot be submitted.
async fn run_job(
    request: &SubmitJobRequest,
    options: WaitOptions,
    common: &CommonOptions,
    session: &mut Session,
) -> Result<Option<(WaitEnd, Tally)>, CliError> {
    let tally = OnceLock::new();
    let collector = Collector { common, tally: &tally };
    let result = submit_and_report(request, options, collector, session).await;

    let Some(tally) = tally.into_inner() else { return result.map(|_| None) };
    let end = match result {
        Ok(0) => WaitEnd::Finished,
        Ok(code) => WaitEnd::Interrupted(code),
        Err(error) => WaitEnd::Failed(error),
    };
    Ok(Some((end, tally)))
}

/// Returns the minions that ran the job to its end. As in Salt, a minion goes on to the next
/// function after a failure.
fn finished_minions(tally: &Tally) -> impl Iterator<Item = MinionId> {
    let returns = tally.returns().iter();
    returns
        .filter(|(_, view)| matches!(view.state, Progress::Returned | Progress::Failed))
        .map(|(minion, _)| minion.clone())
}

/// Returns list targets that together name `minions`. A large fleet needs more than one.
fn list_targets(minions: &BTreeSet<MinionId>) -> Vec<Target> {
    let mut targets: Vec<Target> = Vec::new();
    for id in minions.iter().map(MinionId::as_str) {
        match targets.last_mut() {
            Some(target) if target.expression.len() + id.len() < TARGET_BYTES_MAX => {
                target.expression.push(',');
                target.expression.push_str(id);
            }
            _ => {
                let expression = id.to_owned();
                targets.push(Target { kind: TargetKind::List, expression, delimiter: None });
            }
        }
    }
    targets
}

/// Marks a merged return as failed, unless it already records an earlier failure.
fn mark_failed(view: &mut ReturnView) {
    if view.success {
        view.success = false;
        view.retcode = 1;
        view.state = Progress::Failed;
    }
}

/// A reporter that keeps the returns of a job instead of printing them.
struct Collector<'a> {
    common: &'a CommonOptions,
    tally: &'a OnceLock<Tally>,
}

impl JobReporter for Collector<'_> {
    const LOOKUP_COMMAND: &'static str = "salt-run jobs.lookup_jid";

    fn message(&self, text: &str, session: &mut Session) -> Result<(), CliError> {
        Ok(self.common.print_message(text, session)?)
    }

    fn not_waiting(&self, job: &SubmittedJob, session: &mut Session) -> Result<(), CliError> {
        self.message(&format!("jid: {}", job.jid), session)
    }

    fn returned(&self, _: &MinionId, _: &Tally, _: &mut Session) -> Result<(), CliError> {
        Ok(())
    }

    /// Returns 0, or the exit code for the signal that has ended the wait.
    fn ended(&self, end: WaitEnd, tally: &mut Tally, _: &mut Session) -> Result<u8, CliError> {
        if !matches!(end, WaitEnd::Finished) {
            tally.mark_pending_as_missing("the command stopped waiting before the minion returned");
        }
        self.tally.get_or_init(|| tally.clone());

        match end {
            WaitEnd::Finished => Ok(0),
            WaitEnd::Interrupted(code) => Ok(code),
            WaitEnd::LookupFailed(error) | WaitEnd::Failed(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_split_as_in_salt() {
        let split = |count, line: &str, separator| {
            let words: Vec<String> = line.split_whitespace().map(Into::into).collect();
            split_arguments(count, &words, separator).map(|lists| json!(lists))
        };

        assert_eq!(split(2, ",", ","), Ok(json!([[], []])));
        assert_eq!(split(2, "a,b c , d", ","), Ok(json!([["a,b", "c"], ["d"]])));
        assert_eq!(split(3, "a,,b c", ","), Ok(json!([["a"], [], ["b", "c"]])));
        assert_eq!(split(2, "a,b :: c", "::"), Ok(json!([["a,b"], ["c"]])));
        assert!(split(2, "", ",").is_err_and(|error| error.contains("without defining all")));
        assert!(split(2, "a,b,c", ",").is_err_and(|error| error.contains("more arguments")));
    }

    /// Returns the tally of a `cmd.run` on one minion that has returned `value`.
    fn returned(value: &str, success: bool) -> Tally {
        let minion = MinionId::new("web").expect("an id");
        let job = SubmittedJob {
            jid: "20261123000630290107".parse().expect("a jid"),
            targeted: vec![minion.clone()],
            unmatched: Vec::new(),
            notices: Vec::new(),
        };
        let view = ReturnView {
            value: value.into(),
            retcode: i32::from(!success),
            success,
            state: if success { Progress::Returned } else { Progress::Failed },
            master: "m1".into(),
            duration_ms: 3,
            output_dropped: false,
        };

        let mut tally = Tally::new("cmd.run".into(), job);
        tally.returns_mut().insert(minion, view);
        tally
    }

    #[test]
    fn a_repeated_function_shows_its_last_result_and_hides_no_failure() {
        let mut merged = Merged::new(returned("first", false));
        for (value, success) in [("second", false), ("third", true), ("fourth", true)] {
            merged.add_function("cmd.run", &[returned(value, success)]);
        }

        let values: Vec<_> = merged.tally.returns().values().map(|view| &view.value).collect();
        assert_eq!(json!(values), json!([{"cmd.run": "fourth"}]));
        assert_eq!(merged.tally.exit_code(), 1);
        let [first, second] = merged.hidden_failures.as_slice() else { panic!("not two failures") };
        assert!(first.contains("first") && second.contains("second"), "{first}, {second}");
    }

    #[test]
    fn a_repeated_function_that_is_not_run_leaves_the_earlier_result() {
        let mut merged = Merged::new(returned("first", true));

        merged.add_function("cmd.run", &[]);
        merged.add_function("test.ping", &[]);

        let values: Vec<_> = merged.tally.returns().values().map(|view| &view.value).collect();
        assert_eq!(json!(values), json!([{"cmd.run": "first", "test.ping": NOT_RUN}]));
        assert_eq!(merged.tally.exit_code(), 1);
        assert!(merged.hidden_failures.concat().contains(NOT_RUN));
    }

    #[test]
    fn a_large_fleet_is_named_by_several_targets() {
        let id = |number| MinionId::new(format!("web-{number}.example.org").as_str());
        let minions: BTreeSet<MinionId> = (0..10_000).map(|n| id(n).expect("an id")).collect();

        let targets = list_targets(&minions);

        assert!(targets.iter().all(|target| target.expression.len() <= TARGET_BYTES_MAX));
        let named = targets.iter().flat_map(|target| target.expression.split(','));
        assert!(named.eq(minions.iter().map(MinionId::as_str)));
    }
}
