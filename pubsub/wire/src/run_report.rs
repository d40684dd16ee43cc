//! The report with which a minion turns a run of one of its own schedules into a job (ADR 79).
//!
//! A master responds by opening a job that only this minion is expected to return for. The job
//! counts as accepted from the start, so no master ever offers it.

use crate::codec::{Encoded, encode};
use crate::fetch::Revisions;
use crate::function::{self, Invocation};
use crate::job::ScheduledRun;
use crate::limits::NAME_BYTES_MAX;
use crate::plan::{APPLY_PLAN, DEPLOY, PLAN};
use crate::value::check_depth;
use crate::{JobId, Map, Value, catalog};
use serde::{Deserialize, Serialize};

/// The user name of the jobs that record the runs of a minion's schedules.
pub const USER: &str = "schedule";

/// The schedule name under which a finished call of `salt-call --return` is reported.
pub const SALT_CALL: &str = "salt-call";

/// The number of every report of a stock minion, whose runs have always ended already. Several
/// masters report them at once, so the cluster recognises a repeated run by its local jid alone.
pub const UNNUMBERED: u64 = u64::MAX;

/// The maximum size of an encoded report, in bytes.
pub const REPORT_BYTES_MAX: usize = 32 * 1024;

/// The maximum length of a schedule's name in a report, in bytes.
const SCHEDULE_NAME_BYTES_MAX: usize = 255;

/// The maximum number of returners that a report may name.
const RETURNERS_MAX: usize = 16;

/// The text that replaces arguments or metadata that do not fit into a report.
const OMITTED: &str = "(omitted: too large)";

/// A minion's description of one run of one of its schedules.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RunReport {
    /// The local jid ([`JobId::is_local`]) that identifies the run on the minion.
    pub run: JobId,
    /// The function and its arguments, with secrets masked. They are only shown, never executed.
    pub call: Invocation,
    /// The schedule and the due time of the run.
    pub scheduled: ScheduledRun,
    /// The names of the returners that get the job and its return.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub returners: Vec<String>,
    /// For a run of `salt-call`, the milliseconds between its start and the sending of this report.
    /// They place it among the host's other runs, even if the minion's clock is wrong.
    #[serde(default)]
    pub age_ms: u64,
}

impl Encoded for RunReport {
    const KIND: u8 = 165;
}

/// A master's response to a [`RunReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunVerdict {
    /// The run has this job, which this report or an earlier copy of it has opened.
    Opened(JobId),
    /// The minion has already used the report's number, so no job was opened. This happens after
    /// the minion's data directory was replaced or restored.
    NumberUsed {
        /// The highest number among the minion's reports.
        last_number: u64,
    },
    /// Like `Opened`, for a state run that has yet to start and must use these revisions.
    Pinned(JobId, Box<Revisions>),
}

/// The reason why the cluster does not record a run of a minion's schedule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReport {
    /// The function's name is malformed.
    #[error("{0}")]
    FunctionName(function::InvalidFunctionName),
    /// The function needs revisions or approvals that only an operator's job has.
    #[error(
        "{0} cannot run from a minion's schedule, because it needs an operator's job; schedule \
         state.apply instead"
    )]
    Function(String),
    /// A name is too long or has control characters, or there are too many returners.
    #[error(
        "the run cannot be reported under its names; give the schedule a name of at most \
         {SCHEDULE_NAME_BYTES_MAX} bytes without control characters, and at most {RETURNERS_MAX} \
         returners with names of at most {NAME_BYTES_MAX} bytes"
    )]
    Names,
    /// The arguments or the metadata are too large or nested too deeply.
    #[error(
        "the report of a scheduled run is nested too deeply or exceeds {REPORT_BYTES_MAX} bytes; \
         this is a bug in the minion, please report it"
    )]
    Size,
}

/// Checks that a minion's schedule may call the function `name`.
///
/// Fails if the name is malformed, or if the function is reserved for the jobs of operators.
pub fn check_function(name: &str) -> Result<(), InvalidReport> {
    function::check_name(name).map_err(InvalidReport::FunctionName)?;
    if [PLAN, APPLY_PLAN, DEPLOY].contains(&name) {
        return Err(InvalidReport::Function(name.into()));
    }
    Ok(())
}

impl RunReport {
    /// Checks that the cluster may record this report.
    ///
    /// Fails if [`check_function`] does, or if a name or the report is too long.
    pub fn check(&self) -> Result<(), InvalidReport> {
        check_function(&self.call.function)?;

        let is_name = |name: &str, bytes_max: usize| {
            (1..=bytes_max).contains(&name.len()) && !name.contains(char::is_control)
        };
        if !is_name(&self.scheduled.name, SCHEDULE_NAME_BYTES_MAX)
            || self.returners.len() > RETURNERS_MAX
            || !self.returners.iter().all(|name| is_name(name, NAME_BYTES_MAX))
        {
            return Err(InvalidReport::Names);
        }

        if self.fits() { Ok(()) } else { Err(InvalidReport::Size) }
    }

    /// Replaces the arguments by a note if the report is too large, and then the metadata if it is
    /// still too large.
    pub fn shorten(&mut self) {
        if !self.fits() {
            self.call.arguments = vec![OMITTED.into()];
            self.call.keywords.clear();
        }
        if !self.fits() {
            self.scheduled.metadata = Map::from_iter([("metadata".to_owned(), OMITTED.into())]);
        }
    }

    /// Returns whether the run starts only when it has its job. Any other run has already ended.
    pub fn precedes_run(&self) -> bool {
        catalog::is_in_state_module(&self.call.function) && self.scheduled.name != SALT_CALL
    }

    /// Returns the arguments and the values of the metadata.
    pub fn values(&self) -> impl Iterator<Item = &Value> {
        let arguments = self.call.arguments.iter().chain(self.call.keywords.values());
        arguments.chain(self.scheduled.metadata.values())
    }

    /// Returns the size of the encoded report, in bytes.
    pub fn bytes(&self) -> usize {
        encode(self).len()
    }

    fn fits(&self) -> bool {
        check_depth(self.values()).is_ok() && self.bytes() <= REPORT_BYTES_MAX
    }
}

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-run-report" => RunReport);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogicalTime;

    fn report(function: &str, name: &str) -> RunReport {
        RunReport {
            run: JobId::local(LogicalTime::ZERO, None),
            call: Invocation { function: function.into(), ..Invocation::default() },
            scheduled: ScheduledRun { name: name.into(), due_ms: 1, metadata: Map::new() },
            returners: Vec::new(),
            age_ms: 0,
        }
    }

    fn refusal(report: &RunReport) -> String {
        report.check().expect_err("an invalid report").to_string()
    }

    #[test]
    fn plans_and_unprintable_names_are_refused() {
        assert_eq!(report("state.apply", "hourly").check(), Ok(()));
        assert_eq!(
            refusal(&report("state.deploy", "hourly")),
            "state.deploy cannot run from a minion's schedule, because it needs an operator's \
             job; schedule state.apply instead"
        );
        assert_eq!(
            refusal(&report("test.ping", "a\nb")),
            "the run cannot be reported under its names; give the schedule a name of at most 255 \
             bytes without control characters, and at most 16 returners with names of at most 64 \
             bytes"
        );
    }

    #[test]
    fn a_schedule_whose_runs_could_not_be_reported_is_refused_when_it_is_defined() {
        for (function, expected) in [
            ("state.plan", "cannot run from a minion's schedule"),
            ("a b.c", "invalid function name"),
        ] {
            let entry = serde_json::json!({"function": function, "hours": 1});

            let refusal = crate::minion_schedule::MinionSchedule::parse("a", &entry)
                .expect_err("refused")
                .to_string();

            assert!(refusal.contains(expected), "{refusal}");
        }
    }

    #[test]
    fn a_large_report_loses_its_arguments_before_its_metadata() {
        let mut large = report("test.arg", "hourly");
        large.call.arguments.push("x".repeat(REPORT_BYTES_MAX).into());
        large.scheduled.metadata.insert("team".into(), "shop".into());
        assert_eq!(
            refusal(&large),
            "the report of a scheduled run is nested too deeply or exceeds 32768 bytes; this is a \
             bug in the minion, please report it"
        );

        large.shorten();

        assert_eq!(large.check(), Ok(()));
        assert_eq!(large.call.arguments, [OMITTED]);
        assert_eq!(large.scheduled.metadata["team"], "shop");
    }

    #[test]
    fn local_jids_increase_and_differ_from_those_of_masters() {
        let time = LogicalTime::from_unix_micros(1_795_392_390_000_000);
        let first = JobId::local(time, None);

        assert_eq!(first.to_string(), "90261123000630000000");
        assert!(first.is_local() && !JobId::mint(time, 0).is_local());
        assert!(
            JobId::local(LogicalTime::from_unix_micros(time.unix_micros() - 500), Some(first))
                > first
        );
    }
}
