//! Records the returns of stock minions: those of jobs, and those of runs that the minion has
//! started itself, which get a job first.
//!
//! **Invariants.** An outcome depends only on the job, and on the return's value, `retcode` and
//! `success`. A return that is repeated, or recovered through another master, is thus a duplicate.
//! The exception is a return whose value a master has withheld, because it could not mask it.

use super::{Sender, hash, invalid, is_trimmed, unexpected_response};
use crate::context::{Context, Minion, unreadable};
use crate::pillar::{MaskError, mask_texts};
use crate::plans;
use saltern_model::sealed_call::mask_reported_call;
use saltern_wire::function::Invocation;
use saltern_wire::job::{Job, Outcome, OutcomeKind, ReturnPart, ReturnVerdict, ScheduledRun};
use saltern_wire::lowstate::KEYWORDS_MARK;
use saltern_wire::run_report::{RunReport, RunVerdict, SALT_CALL, UNNUMBERED};
use saltern_wire::sealed_call::hidden_in_return;
use saltern_wire::sensitive::{self, SensitiveError};
use saltern_wire::session::{Call, CallError, CallResponse};
use saltern_wire::stock::RECOMMENDED_MAX_EVENT_SIZE;
use saltern_wire::value::MASK;
use saltern_wire::{JobId, Value, catalog};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

/// The functions that return the arguments of a minion's running jobs.
const JOB_LISTS: [&str; 3] = ["saltutil.find_job", "saltutil.is_running", "saltutil.running"];

/// The jid with which a minion asks the master to choose one.
const JID_REQUESTED: &str = "req";

/// The jid of the runs of a schedule with `return_job: nocache`, which must not be stored.
const JID_NOT_CACHED: &str = "nocache";

/// The schedule name under which the run of a minion's `startup_states` is recorded.
const STARTUP_STATES: &str = "startup_states";

/// The number of parts of a return in one call. They are as large as a native minion's message.
const PARTS_PER_CALL: usize = 4;

/// The number of times that the parts of a return are sent. One round may not complete a return
/// during which the minion's quota runs out.
const SEND_ATTEMPTS: usize = 3;

/// The time that this master may take to catch up with the one that has sent a job.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The fields of the request `_return`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Return {
    jid: String,
    fun: String,
    fun_args: Value,
    #[serde(rename = "return")]
    value: Value,
    /// The exit code. A module can put any value here.
    retcode: Value,
    /// `salt-call` omits this field unless it has a returner. A schedule always sets it.
    success: Option<bool>,
    schedule: Option<String>,
    metadata: Value,
    /// The process of a scheduled run.
    pid: Value,
    /// The time at which the run has ended, by the minion's clock. `salt-call` omits it.
    #[serde(rename = "_stamp")]
    stamp: Option<String>,
    nonce: Value,
    /// Whether the gateway has dropped all that may contain a secret.
    #[serde(skip)]
    is_withheld: bool,
}

/// Masks the sensitive arguments in `jobs`, a minion's description of one running job or of all.
fn mask_listed_jobs(jobs: &mut Value) {
    jobs.as_array_mut().into_iter().flatten().for_each(mask_listed_jobs);

    let function = jobs["fun"].as_str().unwrap_or_default().to_owned();
    let Some(listed) = jobs.get_mut("arg").and_then(Value::as_array_mut) else { return };

    let mut arguments = std::mem::take(listed);
    let keywords = arguments.pop_if(|last| last.get(KEYWORDS_MARK).is_some());
    let keywords = keywords.and_then(|last| last.as_object().cloned()).unwrap_or_default();
    let mut call = Invocation { function, arguments, keywords };
    mask_reported_call(&mut call);

    *listed = call.arguments;
    listed.extend((!call.keywords.is_empty()).then(|| call.keywords.into()));
}

/// Returns the job `jid`, or `None` if it is no longer stored. The job decides how its return is
/// judged, so a master that lacks it first catches up with the log.
async fn read_job(context: &Context, jid: JobId) -> Result<Option<Job>, CallError> {
    let read = || context.tables().decoded_job(&jid).map_err(unreadable);
    if let Some(job) = read()? {
        return Ok(Some(job));
    }

    context.consensus.confirm(CATCH_UP_TIMEOUT).await.map_err(|_| CallError::NoQuorum)?;
    read()
}

/// Masks the credentials among the arguments of `job` in `value`, which is its return.
///
/// Fails if this master lacks the key for the job's arguments.
async fn mask_credentials(
    context: &Context,
    job: Option<&Job>,
    value: &mut Value,
) -> Result<(), CallError> {
    let Some(job) = job.filter(|job| sensitive::is_among(&job.arguments, &job.keywords)) else {
        return Ok(());
    };

    match context.opened_call(job) {
        Ok(call) => mask_texts(hidden_in_return(&call), value).await,
        Err(SensitiveError::NoKey(_)) => Err(CallError::Unknown),
        Err(_) => Ok(()),
    }
}

/// Masks each `pillar` in `jobs`, a minion's description of its running jobs. A scheduled run has
/// its pillar in other places than a job from a master.
fn mask_pillar_arguments(jobs: &mut Value) {
    for item in jobs.as_array_mut().into_iter().flatten() {
        mask_pillar_arguments(item);
    }

    for (name, value) in jobs.as_object_mut().into_iter().flatten() {
        if name == "pillar" && value.is_object() {
            *value = MASK.into();
        } else {
            mask_pillar_arguments(value);
        }
    }
}

/// Masks and commits a return.
pub(super) async fn receive(sender: &Sender<'_>, mut sent: Return) -> Result<(), CallError> {
    if sent.jid == JID_NOT_CACHED {
        return Ok(());
    }

    // A minion soon gives up on a return, so one that cannot be masked is stored without its value.
    match sender.pillar.mask(sender.context, sender.minion, &mut sent.value).await {
        Ok(()) => {}
        Err(MaskError::SlowPillar) => sent.withhold(),
        Err(MaskError::Call(error)) => return Err(error),
    }
    if JOB_LISTS.contains(&sent.fun.as_str()) {
        mask_pillar_arguments(&mut sent.value);
        mask_listed_jobs(&mut sent.value);
    }

    let is_state_run = catalog::is_in_state_module(&sent.fun);
    let jid = match &sent.schedule {
        Some(name) => open_run(sender, name, &sent).await?,
        None if sent.jid == JID_REQUESTED => {
            let is_startup = sent.success.is_some() && is_state_run;
            let name = if is_startup { STARTUP_STATES } else { SALT_CALL };
            open_run(sender, name, &sent).await?
        }
        None => sent.jid.parse().map_err(invalid)?,
    };
    let job = read_job(sender.context, jid).await?;
    mask_credentials(sender.context, job.as_ref(), &mut sent.value).await?;

    let mut outcome = crate::translate::check_outcome(job.as_ref(), sent.into_outcome());
    if let Some(job) = &job {
        plans::complete(sender.context, sender.files, sender.minion, job, &mut outcome).await?;
    }
    if is_state_run {
        crate::last_good::note_return(sender.context, sender.minion, jid, &outcome).await;
    }
    record(sender.context, sender.minion, jid, &outcome).await
}

/// Commits `outcome` as the return of `minion` for the job `jid`. An outcome that is too large is
/// reduced, as on a native minion.
///
/// Fails with `Invalid` if the job does not target the minion, and with another `CallError` if the
/// cluster cannot write now.
pub(crate) async fn record(
    context: &Context,
    minion: &Minion,
    jid: JobId,
    outcome: &Outcome,
) -> Result<(), CallError> {
    let parts = ReturnPart::split(jid, outcome)
        .or_else(|error| ReturnPart::split(jid, &outcome.reduced(error.len)))
        .map_err(invalid)?;

    for _ in 0..SEND_ATTEMPTS {
        if send_parts(context, minion, jid, &parts).await? {
            return Ok(());
        }
    }
    Err(CallError::Unknown)
}

/// Sends the `parts` of one return, and returns whether the cluster has given a final verdict.
async fn send_parts(
    context: &Context,
    minion: &Minion,
    jid: JobId,
    parts: &[ReturnPart],
) -> Result<bool, CallError> {
    let mut is_final = false;
    for parts in parts.chunks(PARTS_PER_CALL) {
        let response = context.call(minion, Call::Return(parts.to_vec())).await?;
        let CallResponse::Recorded(verdicts) = response else { return Err(unexpected_response()) };
        if verdicts.contains(&ReturnVerdict::Untargeted) {
            return Err(invalid(format!(
                "the minion has sent a return for job {jid}, which does not target it; check that \
                 the host is not compromised"
            )));
        }
        is_final |= verdicts.iter().any(|verdict| *verdict != ReturnVerdict::Part);
    }
    Ok(is_final)
}

/// Returns the job for a run of the schedule `name`. Opens it unless another master has done so.
async fn open_run(sender: &Sender<'_>, name: &str, sent: &Return) -> Result<JobId, CallError> {
    let mut shown = json!([sent.fun_args, sent.metadata]);
    if !sent.is_withheld {
        sender.mask(&mut shown).await?;
    }

    // Salt sends the keyword arguments of a schedule as a last mapping, without its usual marker.
    let mut arguments = shown[0].as_array().cloned().unwrap_or_default();
    let keywords = arguments.pop_if(|last| last.is_object()).unwrap_or_default();
    let to_map = |value: &Value| value.as_object().cloned().unwrap_or_default();

    let due_ms = sender.context.io.clock.wall_unix_micros() / 1000;
    let mut report = RunReport {
        run: sent.local_jid()?,
        call: Invocation { function: sent.fun.clone(), arguments, keywords: to_map(&keywords) },
        scheduled: ScheduledRun { name: name.to_owned(), due_ms, metadata: to_map(&shown[1]) },
        // A stock minion calls its returners itself.
        returners: Vec::new(),
        age_ms: 0,
    };
    report.shorten();

    let call = Call::ScheduledRun { number: UNNUMBERED, report: Box::new(report) };
    let response = sender.context.call(sender.minion, call).await?;
    let CallResponse::Run(RunVerdict::Opened(jid)) = response else {
        return Err(unexpected_response());
    };
    Ok(jid)
}

impl Return {
    /// Returns a local jid that is the same in the copies of this return at all masters.
    fn local_jid(&self) -> Result<JobId, CallError> {
        let identity = match &self.stamp {
            Some(stamp) => json!([self.schedule, self.pid, stamp]),
            None => self.nonce.clone(),
        };
        format!("9{:019}", u64::from_be_bytes(hash(&identity)) >> 1).parse().map_err(invalid)
    }

    /// Drops all that may contain a secret.
    fn withhold(&mut self) {
        self.value = Value::Null;
        self.fun_args = Value::Null;
        self.metadata = Value::Null;
        self.is_withheld = true;
    }

    /// Converts the return into an outcome that has succeeded exactly if its exit code is 0.
    fn into_outcome(self) -> Outcome {
        let reported = if self.retcode.is_null() { Some(0) } else { self.retcode.as_i64() };
        let reported = reported.and_then(|code| i32::try_from(code).ok()).unwrap_or(1);

        // A state run without some details still says what has changed and failed.
        let mut value = self.value;
        let is_state =
            |(tag, entry): (&String, &Value)| tag.contains("_|-") && !is_trimmed(&entry["result"]);
        let is_state_run = value.as_object().is_some_and(|entries| entries.iter().all(is_state));
        let is_lost = is_trimmed(&value) && !is_state_run;
        if is_lost {
            value = Value::String(format!(
                "the function finished with retcode {reported}, but the minion has discarded its \
                 result (VALUE_TRIMMED); set max_event_size to {RECOMMENDED_MAX_EVENT_SIZE} in \
                 the minion's configuration"
            ));
        }

        if self.is_withheld {
            value = Value::String(format!(
                "the function finished with retcode {reported}, but its result was not stored, \
                 because the master could not render the minion's pillar in time to mask its \
                 secrets; check the pillar and its external sources with `saltern pillar show`"
            ));
        }

        let has_failed = is_lost || self.is_withheld || self.success == Some(false);
        let retcode = if reported == 0 && has_failed { 1 } else { reported };

        // Salt does not report how long a function has run.
        Outcome {
            kind: OutcomeKind::Finished,
            success: retcode == 0,
            retcode,
            value,
            duration_ms: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(fields: Value) -> Return {
        serde_json::from_value(fields).unwrap()
    }

    fn check(fields: Value, retcode: i32) {
        let outcome = sent(fields.clone()).into_outcome();
        assert_eq!((outcome.retcode, outcome.success), (retcode, retcode == 0), "{fields}");
    }

    #[test]
    fn a_return_fails_if_either_of_its_fields_says_so() {
        check(json!({"return": false, "retcode": 0, "success": true}), 0);
        check(json!({"retcode": 0}), 0);
        check(json!({"retcode": 2, "success": true}), 2);
        check(json!({"retcode": -9, "success": false}), -9);
        check(json!({"success": false}), 1);
        check(json!({"retcode": 1_u64 << 32}), 1);
        check(json!({"retcode": "bad"}), 1);
    }

    #[test]
    fn a_listed_job_shows_no_credential() {
        let job = |url: &str, password: &str| {
            let keywords = json!({ "__kwarg__": true, "https_pass": password });
            json!([{ "fun": "git.clone", "arg": ["/srv", url, keywords] }])
        };
        let mut listed = job("https://me:first@h", "second");

        mask_listed_jobs(&mut listed);

        assert_eq!(listed, job("https://me:(secret)@h", MASK));
    }

    #[test]
    fn a_trimmed_return_fails_unless_it_is_a_state_run_with_its_results() {
        check(json!({"return": "VALUE_TRIMMED"}), 1);
        check(json!({"return": {"stdout": "VALUE_TRIMMED"}, "retcode": 0}), 1);
        check(json!({"return": {"a_|-b": {"result": true, "comment": "VALUE_TRIMMED"}}}), 0);
        check(json!({"return": {"a_|-b": {"result": "VALUE_TRIMMED"}}}), 1);
    }

    #[test]
    fn a_return_that_cannot_be_masked_keeps_only_its_exit_code() {
        let mut slow = sent(json!({"return": "hunter2", "fun_args": ["hunter2"], "retcode": 0}));

        slow.withhold();

        assert!(slow.fun_args.is_null());
        let outcome = slow.into_outcome();
        let text = outcome.value.to_string();
        assert!(text.contains("finished with retcode 0") && !text.contains("hunter2"), "{text}");
        assert!(!outcome.success);
    }

    #[test]
    fn the_copies_of_a_run_have_one_local_jid() {
        let jid = |stamp: Option<&str>, nonce: &str| {
            sent(json!({"_stamp": stamp, "nonce": nonce})).local_jid().unwrap()
        };

        assert!(jid(None, "a").is_local());
        assert_eq!(jid(Some("1"), "a"), jid(Some("1"), "b"));
        assert_ne!(jid(Some("1"), "a"), jid(Some("2"), "a"));
        assert_ne!(jid(None, "a"), jid(None, "b"));
    }
}
