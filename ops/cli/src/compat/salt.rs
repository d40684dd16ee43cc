//! `salt TARGET FUNCTION …`: flags and words of Salt's own program; [`super::form`] writes the
//! values.
//!
//! A job is submitted, followed and accounted for as [`crate::cli`] does it. Only a minion that has
//! not answered at the end of `--timeout`, and may still be running it, is waited for longer: Salt
//! asks those minions with `saltutil.find_job`, the truth knows it without asking.

use super::form::{Form, Outputter};
use super::{Common, UnsupportedFlag};
use crate::cli::follow::{Follow, Happened, PATIENCE_S_MAX};
use crate::cli::tally::{Step, Tally};
use crate::cli::{CliError, EXIT_NO_MATCH, Session, batch, lookup};
use saltern_wire::api::{ApiErrorCode, Missing, Presence, ReturnView, Submit, Submitted};
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::cast;
use saltern_wire::job::Progress;
use saltern_wire::target::{Budget, Target, TargetKind};
use saltern_wire::{JobId, Map, MinionId, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// Salt's flags that mean nothing here.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["-P", "--grain-pcre", "-N", "--nodegroup", "-S", "--ipcidr", "-R", "--range"],
        instead: "target by glob, -E, -L, -G, -I, -J or -C",
    },
    UnsupportedFlag {
        flags: &["-H", "--hosts", "--ssh", "--roster"],
        instead: "there is no salt-ssh",
    },
    UnsupportedFlag {
        flags: &["--return", "--return_config", "--return_kwargs"],
        instead: "returns are kept in the cluster: salt-run jobs.lookup_jid, \
                  or follow salt-run state.event",
    },
    UnsupportedFlag { flags: &["--metadata"], instead: "jobs carry no metadata" },
    UnsupportedFlag {
        flags: &["--module-executors", "--executor-opts"],
        instead: "every job has a supervisor of its own",
    },
    UnsupportedFlag {
        flags: &["--args-stdin", "--args-separator", "--no-parse"],
        instead: "write arguments as words",
    },
    UnsupportedFlag {
        flags: &["--batch-safe-limit", "--batch-safe-size"],
        instead: "use -b; a batch goes on without this terminal",
    },
    UnsupportedFlag {
        flags: &["-d", "--doc", "--documentation"],
        instead: "run the function sys.doc",
    },
    UnsupportedFlag {
        flags: &["--start-event"],
        instead: "saltern job why JID MINION says who has accepted a job",
    },
    UnsupportedFlag {
        flags: &["--preview-target"],
        instead: "saltern minion list and saltern minion show say what a target meets",
    },
    UnsupportedFlag {
        flags: &["-p", "--progress"],
        instead: "follow a batch with -v, or the cluster with saltern top",
    },
    UnsupportedFlag {
        flags: &["-g", "--gather-job-timeout"],
        instead: "who still runs a job is known without asking",
    },
];

/// What the program takes.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt",
    version,
    allow_negative_numbers = true,
    override_usage = "salt [options] '<target>' <function> [arguments]",
    about = "Salt's command line for a Saltern cluster: run functions on many machines in parallel",
    after_help = "Example:\n  salt 'web-*' cmd.run 'systemctl restart nginx' -b 10%\n\n\
                  The masters are those of SALTERN_SERVER, or the socket of this machine. \
                  What differs from Salt on\n\
                  purpose: /usr/share/doc/saltern/differences-from-salt.md"
)]
pub struct Arguments {
    /// For whom: a glob over minion ids, or as the target options say
    #[arg(value_name = "target")]
    expression: String,
    /// What to run: module.function
    function: String,
    /// Its arguments; NAME=VALUE passes one by name
    arguments: Vec<String>,
    /// TARGET is a regular expression over ids
    #[arg(short = 'E', long = "pcre", group = "kind", help_heading = "Target Options")]
    regex: bool,
    /// TARGET is a list of ids, separated by commas or blanks
    #[arg(short = 'L', long = "list", group = "kind", help_heading = "Target Options")]
    list: bool,
    /// TARGET is GRAIN:GLOB
    #[arg(short = 'G', long = "grain", group = "kind", help_heading = "Target Options")]
    grain: bool,
    /// TARGET is words: G@ E@ L@ I@ J@ and globs, joined by and, or, not, ( )
    #[arg(short = 'C', long = "compound", group = "kind", help_heading = "Target Options")]
    compound: bool,
    /// TARGET is KEY:GLOB over the pillar, for example role:web
    #[arg(short = 'I', long = "pillar", group = "kind", help_heading = "Target Options")]
    pillar: bool,
    /// TARGET is KEY:REGEX over the pillar
    #[arg(short = 'J', long = "pillar-pcre", group = "kind", help_heading = "Target Options")]
    pillar_regex: bool,
    /// Seconds without a return after which who does not run the job is not waited for any more
    #[arg(short, long, value_name = "TIMEOUT", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=PATIENCE_S_MAX))]
    timeout: u64,
    /// Print all returns together at the end
    #[arg(short, long = "static")]
    at_end: bool,
    /// Print the job's id and do not wait
    #[arg(long = "async")]
    no_wait: bool,
    /// End a batch at the first minion that fails
    #[arg(long)]
    failhard: bool,
    /// Run it on so many of the targeted minions, drawn at random
    #[arg(long, value_name = "SUBSET", value_parser = clap::value_parser!(u32).range(1..))]
    subset: Option<u32>,
    /// Print the job's id first
    #[arg(short, long)]
    verbose: bool,
    /// Say nothing of minions that do not return
    #[arg(long)]
    hide_timeout: bool,
    /// Say of minions that do not return: the default
    #[arg(long, conflicts_with = "hide_timeout")]
    show_timeout: bool,
    /// Print the job's id first
    #[arg(long)]
    show_jid: bool,
    /// Give it to so many minions at a time: a number, or a part of them such as 10%
    #[arg(short, long, value_name = "BATCH", visible_alias = "batch-size")]
    batch: Option<BatchSize>,
    /// Seconds that a minion's place in the batch stays empty after its return
    #[arg(long, value_name = "BATCH_WAIT")]
    batch_wait: Option<f64>,
    /// Print a summary at the end
    #[arg(long)]
    summary: bool,
    #[command(flatten)]
    common: Common,
}

impl AsRef<Common> for Arguments {
    fn as_ref(&self) -> &Common {
        &self.common
    }
}

impl Arguments {
    fn target(&self) -> Result<Target, CliError> {
        let kind = match (self.regex, self.list, self.grain, self.compound) {
            _ if self.pillar => TargetKind::Pillar,
            _ if self.pillar_regex => TargetKind::PillarRegex,
            (true, ..) => TargetKind::Regex,
            (_, true, ..) => TargetKind::List,
            (_, _, true, _) => TargetKind::Grain,
            (_, _, _, true) => TargetKind::Compound,
            (false, false, false, false) => TargetKind::Glob,
        };

        // Salt's lists may have blanks between the names.
        let names = || {
            self.expression
                .split([',', ' '])
                .filter(|name| !name.is_empty())
                .collect::<Vec<_>>()
                .join(",")
        };

        let expression = if kind == TargetKind::List { names() } else { self.expression.clone() };
        let target = Target { kind, expression };
        match target.job_matcher(&mut Budget::full()) {
            Ok(_) => Ok(target),
            Err(error) => Err(CliError::Usage(error.to_string())),
        }
    }

    fn submit(&self) -> Result<Submit, CliError> {
        let wait_s = self.batch_wait.unwrap_or(0.0);
        let wait = Duration::try_from_secs_f64(wait_s).map_err(|_| {
            CliError::Usage(format!("--batch-wait {wait_s} is not a time: give seconds, 0 or more"))
        })?;
        let wait_ms = cast::millis(wait);
        Ok(Submit {
            target: self.target()?,
            function: self.function.clone(),
            arguments: Vec::new(),
            keywords: Map::new(),
            raw_arguments: self.arguments.clone(),
            ttl_ms: None,
            batch: self.batch.map(|size| Batch { size, wait_ms, failhard: self.failhard }),
            subset: self.subset,
        })
    }

    fn paper(&self) -> Paper {
        Paper {
            form: self.common.form().of(&self.function),
            batch: self.batch.is_some(),
            tells_missing: !self.hide_timeout,
        }
    }
}

/// Carries it out.
pub async fn run(mut arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    arguments.at_end |= arguments.common.is_json();
    let submit = arguments.submit()?;
    let answer = match session.client.post("/v1/jobs", &submit).await.map_err(CliError::from) {
        Err(error) if error.refusal() == Some(ApiErrorCode::NoMatch) => {
            arguments.common.say(
                "No minions matched the target. No command was sent, no jid was assigned.",
                session,
            )?;
            arguments.common.document(&json!({}), session)?;
            lookup::report_unmatched(&lookup::unmatched(&submit.target, session).await?, session)?;
            session.screen.error("No return received")?;
            return Ok(EXIT_NO_MATCH);
        }
        outcome => outcome?,
    };

    let submitted: Submitted = session.fresh(answer)?;
    let jid = submitted.jid;
    let ended = attend(&arguments, submitted, session).await;
    ended.inspect_err(|_| lookup::name_job(jid, "salt-run jobs.lookup_jid", session))
}

/// Everything after the submission.
async fn attend(
    arguments: &Arguments,
    submitted: Submitted,
    session: &mut Session,
) -> Result<u8, CliError> {
    let jid = submitted.jid;
    if arguments.no_wait {
        arguments.common.say(&format!("Executed command with job ID: {jid}"), session)?;
        arguments.common.document(&json!({ "jid": jid }), session)?;
        return lookup::report_unmatched(&submitted.unmatched, session);
    }

    if arguments.verbose {
        arguments
            .common
            .say(&format!("Executing job with jid {jid}\n{}\n", "-".repeat(43)), session)?;
    } else if arguments.show_jid {
        arguments.common.say(&format!("jid: {jid}"), session)?;
    }

    let mut tally = Tally::new(arguments.function.clone(), submitted);
    let followed =
        follow(arguments, Duration::from_secs(arguments.timeout), &mut tally, session).await;
    let Some(broken_off) = followed.transpose() else { return report(arguments, &tally, session) };
    if arguments.at_end {
        tally.handle_silence("it was not waited for");
        session.screen.data(&arguments.paper().together(&tally))?;
    }

    let code = broken_off?;
    session.screen.note(&format!(
        "\n\
         Exiting gracefully on Ctrl-c\n\
         This job's jid is: {jid}\n\
         The minions may not have all finished running and any remaining minions will return upon \
         completion. To look up the return data for this job later, run the following command:\n\n\
         salt-run jobs.lookup_jid {jid}"
    ))?;

    Ok(code)
}

/// Follows the job to its end, or until no missing minion runs it any more; the code to end with if
/// it was not waited for.
async fn follow(
    arguments: &Arguments,
    patience: Duration,
    tally: &mut Tally,
    session: &mut Session,
) -> Result<Option<u8>, CliError> {
    let paper = arguments.paper();
    let mut follow = Follow::new(tally.jid, patience);
    let mut called = BTreeSet::new();
    loop {
        match follow.next(tally, session).await? {
            Happened::Step(Step::Returned(minion)) => {
                if arguments.batch.is_some() && !arguments.at_end && called.insert(minion.clone()) {
                    session.screen.data(&paper.turn(std::slice::from_ref(&minion)))?;
                }
                show_return(&minion, arguments, tally, session)?;
            }
            Happened::Step(Step::Batch(stands)) => {
                let turns = turns(&mut called, tally, session).await?;
                if !turns.is_empty() && !arguments.at_end {
                    session.screen.data(&paper.turn(&turns))?;
                }
                if arguments.verbose {
                    session.screen.note(&batch::line(&stands))?;
                }
            }
            Happened::Step(Step::GivenUp(_) | Step::Nothing) | Happened::Broken(_) => {}
            Happened::Step(Step::Done) => {
                if !tally.is_settled() {
                    look_up(arguments, tally, session).await?;
                }
                return Ok(None);
            }
            Happened::Quiet => {
                look_up(arguments, tally, session).await?;
                if tally.is_settled() && !tally.missing().iter().any(is_running) {
                    return Ok(None);
                }
                follow.wait_on();
            }
            Happened::Interrupted(code) => return Ok(Some(code)),
        }
    }
}

/// Whether it may be running the job: Salt would find it with `saltutil.find_job`, and wait.
fn is_running(missing: &Missing) -> bool {
    let away = matches!(missing.presence, Some(Presence::Disconnected | Presence::Unknown));
    matches!(missing.state, Progress::Accepted | Progress::Held) && !away
}

/// Asks for the whole job, and takes in and shows what no event has told.
async fn look_up(
    arguments: &Arguments,
    tally: &mut Tally,
    session: &mut Session,
) -> Result<(), CliError> {
    for minion in lookup::catch_up(tally, session).await? {
        show_return(&minion, arguments, tally, session)?;
    }
    Ok(())
}

/// Whose turn has come since it was asked last. Who has returned already is called beside its
/// return.
async fn turns(
    called: &mut BTreeSet<MinionId>,
    tally: &Tally,
    session: &mut Session,
) -> Result<Vec<MinionId>, CliError> {
    let mut at_work = lookup::outline(tally.jid, session).await?.missing;
    at_work.retain(|missing| {
        !matches!(missing.state, Progress::Held | Progress::Skipped | Progress::Killed)
    });
    Ok(at_work
        .into_iter()
        .map(|missing| missing.minion)
        .filter(|minion| called.insert(minion.clone()))
        .collect())
}

fn show_return(
    minion: &MinionId,
    arguments: &Arguments,
    tally: &Tally,
    session: &mut Session,
) -> Result<(), CliError> {
    let Some(view) = tally.returns().get(minion).filter(|_| !arguments.at_end) else {
        return Ok(());
    };
    Ok(session.screen.data(&arguments.paper().returned(tally.jid, minion, view))?)
}

/// What comes when the waiting is over; the exit code.
fn report(arguments: &Arguments, tally: &Tally, session: &mut Session) -> Result<u8, CliError> {
    let paper = arguments.paper();
    let missing = tally.missing();
    if arguments.at_end {
        session.screen.data(&paper.together(tally))?;
    } else {
        session.screen.data(
            &missing.iter().map(|missing| paper.missing(tally.jid, missing)).collect::<String>(),
        )?;
    }

    if arguments.summary && arguments.common.out.is_none_or(|out| out == Outputter::Nested) {
        session.screen.data(&tally.summary())?;
    }
    if tally.failures() > 0 || !missing.is_empty() {
        session.screen.error("Minions returned with non-zero exit code")?;
    }

    if !missing.is_empty() && (!paper.tells_missing || arguments.at_end) {
        let names: Vec<String> = missing
            .iter()
            .map(|missing| format!("{} ({})", missing.minion, missing.reason))
            .collect();
        let all = tally.returns().len() + missing.len();
        session.screen.error(&format!(
            "{} of {all} minions did not return: {}",
            missing.len(),
            names.join(", ")
        ))?;
    }

    Ok(tally.exit_code())
}

/// What stands on the paper: pure, so that transcripts can be compared with it.
struct Paper {
    form: Form,
    /// Returns are shown as Salt's batches show them.
    batch: bool,
    /// Minions that do not return are named among the data.
    tells_missing: bool,
}

impl Paper {
    fn returned(&self, jid: JobId, minion: &MinionId, view: &ReturnView) -> String {
        if !self.batch {
            return self.form.entry(minion.as_str(), &view.value, !view.success);
        }

        let mut map = Map::new();
        map.insert(minion.to_string(), view.value.clone());
        map.insert("jid".into(), jid.to_string().into());
        map.insert("retcode".into(), view.retcode.into());
        self.form.value(&map.into())
    }

    /// Whose turn has come, in a batch.
    fn turn(&self, minions: &[MinionId]) -> String {
        if self.form.outputter != Outputter::Nested {
            return String::new();
        }
        let names: Value = minions.iter().map(|minion| Value::from(minion.as_str())).collect();
        format!("\nExecuting run on {}\n\n", saltern_wire::value::repr(&names))
    }

    fn missing(&self, jid: JobId, missing: &Missing) -> String {
        if !self.tells_missing {
            return String::new();
        }
        self.form.entry(missing.minion.as_str(), &missing_text(jid, missing).into(), true)
    }

    /// Everything at the end. JSON and its like hold what returned and nothing else, as Salt's do.
    fn together(&self, tally: &Tally) -> String {
        let mut map: Map = tally
            .returns()
            .iter()
            .map(|(minion, view)| (minion.to_string(), view.value.clone()))
            .collect();

        if self.form.outputter == Outputter::Nested && self.tells_missing {
            let entry = |missing: &Missing| {
                (missing.minion.to_string(), missing_text(tally.jid, missing).into())
            };
            map.extend(tally.missing().iter().map(entry));
        }
        self.form.value(&map.into())
    }
}

/// Salt's words about a minion that did not return, and why.
fn missing_text(jid: JobId, missing: &Missing) -> String {
    let word = if missing.presence == Some(Presence::Disconnected) {
        "Not connected"
    } else {
        "No response"
    };

    let first = format!("Minion did not return. [{word}]\nWhy: {}", missing.reason);
    match missing.state {
        Progress::Waiting | Progress::Accepted | Progress::Held => format!(
            "{first}\n\
             The minions may not have all finished running and any remaining minions will return \
             upon completion. To look up the return data for this job later, \
             run the following command:\n\n\
             salt-run jobs.lookup_jid {jid}"
        ),
        Progress::Returned
        | Progress::Failed
        | Progress::Interrupted
        | Progress::Expired
        | Progress::Unreachable
        | Progress::Cancelled
        | Progress::Skipped
        | Progress::Superseded
        | Progress::Killed => first,
    }
}
