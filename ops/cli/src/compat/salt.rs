//! `salt TARGET FUNCTION …`: the flags and messages of Salt's main program. [`super::form`] formats
//! the returned values.
//!
//! A job is submitted and followed as in `saltern run`. A minion that has not returned after
//! `--timeout`, but is still running the job, is waited for longer. Salt finds these minions with
//! `saltutil.find_job`. Saltern reads the job's progress from the cluster and does not query the
//! minions.

use super::auth::{AuthOptions, Authentication};
use super::form::{Outputter, SaltFormat};
use super::{CommonOptions, SaltOutput, UnsupportedFlag, salt_functions};
use crate::cli::follow::TIMEOUT_SECONDS_MAX;
use crate::cli::submission::{JobReporter, WaitEnd, WaitOptions, submit_and_report};
use crate::cli::tally::Tally;
use crate::cli::target::TargetOptions;
use crate::cli::{CliError, Session, lookup};
use saltern_api_types::waiting::missing_text;
use saltern_api_types::{MissingMinion, ReturnView, SubmitJobRequest, SubmittedJob};
use saltern_sls::SALT_WORDS;
use saltern_system::stdio;
use saltern_wire::batch::{Batch, BatchSize};
use saltern_wire::cast;
use saltern_wire::function::Invocation;
use saltern_wire::job::Progress;
use saltern_wire::text::plural;
use saltern_wire::{JobId, Map, MinionId, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// The default of `--timeout`, which is Salt's.
const TIMEOUT_SECONDS_DEFAULT: u64 = 5;

/// The `--timeout` from which a batch keeps the cluster's time to live, whose default this is. A
/// long timeout is meant for slow functions, and must not prolong the wait for offline minions.
const LONG_TIMEOUT_SECONDS: u64 = 60;

/// The flags of `salt` that Saltern does not support.
pub const REFUSED: &[UnsupportedFlag] = &[
    UnsupportedFlag {
        flags: &["-R", "--range"],
        instead: "range servers are not supported; use a node group (-N) or a list (-L)",
    },
    UnsupportedFlag {
        flags: &["-H", "--hosts", "--ssh", "--roster"],
        instead: "use salt-ssh, or make the hosts minions with `saltern ssh attach`",
    },
    UnsupportedFlag {
        flags: &["--return_config", "--return_kwargs"],
        instead: "the masters hold a returner's options; define a second returner with the option \
                  `module`, and name it with --return",
    },
    UnsupportedFlag { flags: &["--metadata"], instead: "jobs have no metadata; remove the option" },
    UnsupportedFlag {
        flags: &["--module-executors", "--executor-opts"],
        instead: "executors cannot be chosen; remove the option",
    },
    UnsupportedFlag {
        flags: &["--args-stdin", "--no-parse"],
        instead: "pass each argument as a word, and put a value in a second pair of quotes \
                  to keep it text",
    },
    UnsupportedFlag {
        flags: &["--start-event"],
        instead: "use `saltern job why JID MINION` to see whether a minion has started a job",
    },
    UnsupportedFlag {
        flags: &["--preview-target"],
        instead: "use `saltern minion list` and `saltern minion show` to see the ids and grains \
                  that a target can match",
    },
    UnsupportedFlag {
        flags: &["-p", "--progress"],
        instead: "use -v to follow a batch, or `saltern cluster top` to watch the cluster",
    },
    UnsupportedFlag {
        flags: &["-g", "--gather-job-timeout"],
        instead: "the masters already track which minions are running a job; remove the option",
    },
];

/// The arguments of `salt`.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "salt",
    version,
    allow_negative_numbers = true,
    override_usage = "salt [options] '<target>' <function> [arguments]",
    about = "Salt-compatible command that runs a function on minions",
    after_help = "Example:\n  salt 'web-*' cmd.run 'systemctl restart nginx' -b 10%\n\n\
                  The command uses the masters in SALTERN_SERVER, or else the master on this \
                  machine.\nDifferences from Salt are listed in \
                  /usr/share/doc/saltern/reference/differences-from-salt.md"
)]
pub struct Arguments {
    /// The minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression
    #[arg(value_name = "target", required_unless_present = "doc")]
    expression: Option<String>,
    /// The function to run, as module.function, or several separated by commas
    #[arg(required_unless_present = "doc")]
    function: Option<String>,
    /// The arguments of the function; NAME=VALUE passes a keyword argument
    arguments: Vec<String>,
    #[command(flatten)]
    target: TargetOptions,
    /// Stop waiting after this many seconds without a return, unless a minion is still running the
    /// job. With --batch, a value below 60 is also the time that a minion has to take its slot
    /// [default: 5]
    #[arg(
        short,
        long,
        value_name = "TIMEOUT",
        value_parser = clap::value_parser!(u64).range(1..=TIMEOUT_SECONDS_MAX)
    )]
    timeout: Option<u64>,
    /// Print all returns together at the end
    #[arg(short = 's', long = "static")]
    at_end: bool,
    /// Print the job id and exit without waiting for returns
    #[arg(long = "async")]
    no_wait: bool,
    /// Stop the batch as soon as a minion fails
    #[arg(long)]
    failhard: bool,
    /// Run on only this many of the targeted minions, chosen at random
    #[arg(long, value_name = "SUBSET", value_parser = clap::value_parser!(u32).range(1..))]
    subset: Option<u32>,
    /// Print the job id first
    #[arg(short, long)]
    verbose: bool,
    /// Leave minions that do not return out of the results
    #[arg(long)]
    hide_timeout: bool,
    /// List minions that do not return among the results; this is the default
    #[arg(long, conflicts_with = "hide_timeout")]
    show_timeout: bool,
    /// Print the job id first
    #[arg(long)]
    show_jid: bool,
    /// Run on this many minions at a time: a number, or a percentage such as 10%
    #[arg(short, long, value_name = "BATCH", visible_alias = "batch-size")]
    #[arg(value_parser = |size: &str| size.trim_start().parse::<BatchSize>())]
    batch: Option<BatchSize>,
    /// Wait this many seconds after a minion finishes before starting the next one
    #[arg(long, value_name = "BATCH_WAIT")]
    batch_wait: Option<f64>,
    /// Run the job in batches if it targets at least this many minions
    #[arg(long, value_name = "BATCH_SAFE_LIMIT", default_value_t = 0)]
    batch_safe_limit: u32,
    /// The size of the batches that --batch-safe-limit causes
    #[arg(long, value_name = "BATCH_SAFE_SIZE", default_value = "8")]
    batch_safe_size: BatchSize,
    /// Show the documentation of a function or module, or of all functions
    #[arg(short, long, visible_alias = "documentation")]
    doc: bool,
    /// Also write the returns to these returners, separated by commas
    #[arg(long = "return", value_name = "RETURNER", value_delimiter = ',')]
    returners: Vec<String>,
    /// Print a summary at the end
    #[arg(long)]
    summary: bool,
    /// The word between the arguments of several functions, as in `test.echo,test.arg a , b`
    #[arg(long, value_name = "SEPARATOR", default_value = ",")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    args_separator: String,
    #[command(flatten)]
    auth: AuthOptions,
    #[command(flatten)]
    common: CommonOptions,
}

impl AsRef<CommonOptions> for Arguments {
    fn as_ref(&self) -> &CommonOptions {
        &self.common
    }
}

impl Arguments {
    /// Returns the way in which the command authenticates.
    pub(super) fn authentication(&self) -> Authentication {
        Authentication { options: self.auth.clone(), is_async: self.no_wait, names_user: false }
    }

    /// Returns whether the arguments describe a job. Otherwise [`run`] only reports their mistake.
    pub(super) fn needs_masters(&self) -> bool {
        if self.has_several_functions() {
            return self.split().is_ok_and(|calls| self.to_requests(&calls).is_ok());
        }
        (!self.doc || self.clone().expand_doc().is_ok()) && self.to_request().is_ok()
    }

    fn function(&self) -> &str {
        self.function.as_deref().unwrap_or_default()
    }

    fn has_several_functions(&self) -> bool {
        !self.doc && self.function().contains(',')
    }

    /// Returns one command line for each function in a list of functions. Fails with Salt's message
    /// if the number of argument lists is wrong.
    fn split(&self) -> Result<Vec<Self>, &'static str> {
        let functions = self.function().split(',');
        let count = functions.clone().count();
        let lists = salt_functions::split_arguments(count, &self.arguments, &self.args_separator)?;

        let call = |(function, arguments): (&str, Vec<String>)| Self {
            function: Some(function.to_owned()),
            arguments,
            ..self.clone()
        };
        Ok(functions.zip(lists).map(call).collect())
    }

    /// Builds the requests for the `calls` of a list of functions. Fails if one is invalid, or if
    /// an option needs a single job.
    fn to_requests(&self, calls: &[Self]) -> Result<Vec<SubmitJobRequest>, CliError> {
        // In batches, `service.stop,service.start` would stop the whole fleet before it starts any.
        for (is_given, flag, advice) in [
            (self.no_wait, "--async", "remove the option"),
            (self.batch.is_some(), "--batch", "put the steps into a state"),
        ] {
            if is_given {
                return Err(CliError::Usage(format!(
                    "{flag} does not work with several functions, because each is a job of its \
                     own; {advice}"
                )));
            }
        }

        // A minion that connects after the command has moved on must not run one function alone.
        let ttl_ms = Some(self.timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT) * 1000);
        let mut requests = Vec::new();
        for call in calls {
            saltern_wire::function::check_name(call.function())
                .map_err(|error| CliError::Usage(error.to_string()))?;
            requests.push(SubmitJobRequest { ttl_ms, ..call.to_request()? });
        }
        Ok(requests)
    }

    /// Turns `--doc [TARGET [NAME]]` into a call of `sys.doc`. Fails if there is more than one
    /// name.
    fn expand_doc(&mut self) -> Result<(), CliError> {
        let name = self.function.replace("sys.doc".into()).filter(|name| name != "sys.doc");
        self.arguments.extend(name);
        self.at_end = true;
        if self.arguments.len() > 1 { Err(super::too_many_doc_names()) } else { Ok(()) }
    }

    /// Returns the number of minions from which a job without `--batch` runs in batches. As in
    /// Salt, a limit of 1 is no limit.
    fn safe_limit(&self) -> Option<u32> {
        Some(self.batch_safe_limit).filter(|limit| *limit > 1 && self.batch.is_none())
    }

    /// Builds the request body that submits the job. Fails if the target or `--batch-wait` is
    /// invalid.
    fn to_request(&self) -> Result<SubmitJobRequest, CliError> {
        let wait_s = self.batch_wait.unwrap_or(0.0);
        let wait = Duration::try_from_secs_f64(wait_s).map_err(|_| {
            CliError::Usage(format!(
                "invalid --batch-wait {wait_s}; specify a number of seconds, 0 or more"
            ))
        })?;
        let wait_ms = cast::millis(wait);
        let safe_limit = self.safe_limit();
        let slot_seconds =
            self.timeout.filter(|seconds| self.batch.is_some() && *seconds < LONG_TIMEOUT_SECONDS);
        let call = Invocation::read_words(SALT_WORDS, self.function(), &self.arguments)
            .map_err(|error| CliError::Usage(error.to_string()))?;

        Ok(SubmitJobRequest {
            target: self.target.target(self.expression.as_deref().unwrap_or("*").to_owned())?,
            function: call.function,
            arguments: call.arguments,
            keywords: call.keywords,
            raw_arguments: Vec::new(),
            ttl_ms: slot_seconds.map(|seconds| seconds * 1000),
            batch: self.batch.or(safe_limit.map(|_| self.batch_safe_size)).map(|size| Batch {
                size,
                wait_ms,
                failhard: self.failhard,
                minions_min: safe_limit.unwrap_or(0),
            }),
            subset: self.subset,
            follow: false,
            returners: self.returners.clone(),
        })
    }

    fn renderer(&self) -> SaltRenderer {
        SaltRenderer {
            form: self.common.form().for_function(self.function()),
            batch: self.batch.is_some(),
            shows_missing: !self.hide_timeout,
        }
    }
}

/// Runs `salt`: submits the job and, unless `--async` is given, prints its returns.
///
/// Returns the exit code: 0 if all minions succeeded, 1 if some failed or did not return, and 2 if
/// none matched. If a minion fails in a batch, the exit code is the highest retcode.
///
/// Fails if the arguments are invalid, a request fails, or output cannot be written.
pub async fn run(mut arguments: Arguments, session: &mut Session) -> Result<u8, CliError> {
    // JSON output must be a single document, so it implies `--static`. A batch can take hours, so
    // it reports its progress as in Salt.
    arguments.at_end |= arguments.common.is_json() && arguments.batch.is_none();

    if arguments.doc {
        arguments.expand_doc()?;
    }

    let options = WaitOptions {
        no_wait: arguments.no_wait,
        timeout: Duration::from_secs(arguments.timeout.unwrap_or(TIMEOUT_SECONDS_DEFAULT)),
        verbose: arguments.verbose,
        show_jid: arguments.show_jid,
        show_progress: false,
    };
    let is_async = arguments.no_wait;
    if arguments.has_several_functions() {
        return run_functions(arguments, options, session).await;
    }

    let submit = arguments.to_request()?;
    let output = SaltReporter { arguments, announced: BTreeSet::new() };
    let code = submit_and_report(&submit, options, output, session).await?;
    Ok(if is_async { super::salt_code(code) } else { code })
}

/// Runs a list of functions, prints their merged returns and returns the exit code.
async fn run_functions(
    arguments: Arguments,
    options: WaitOptions,
    session: &mut Session,
) -> Result<u8, CliError> {
    let requests = match arguments.split() {
        Ok(calls) => arguments.to_requests(&calls)?,
        Err(message) => {
            session.screen.note(message)?;
            return Ok(super::EXIT_INCOMPLETE);
        }
    };

    // The requests also carry the limit, in case the target grows after this check.
    if let Some(limit) = arguments.safe_limit()
        && let Some(first) = requests.first()
    {
        salt_functions::check_safe_limit(first, limit, session).await?;
    }

    let outcome = salt_functions::run(&requests, options, &arguments.common, session).await?;
    let output = SaltReporter { arguments, announced: BTreeSet::new() };
    let Some((end, mut tally)) = outcome else {
        output.no_match(session)?;
        return Ok(crate::cli::EXIT_NO_MATCH);
    };

    for minion in tally.returns().keys() {
        output.returned(minion, &tally, session)?;
    }
    output.ended(end, &mut tally, session)
}

/// The output of `salt`.
struct SaltReporter {
    arguments: Arguments,
    /// The minions of a batch whose start has been printed. Like Salt, the command announces each
    /// of them once, before its return.
    announced: BTreeSet<MinionId>,
}

impl SaltReporter {
    /// Prints that `minions` of a batch have started, unless `--static` defers all output.
    fn announce(&self, minions: &[MinionId], session: &mut Session) -> Result<(), CliError> {
        if !self.arguments.at_end {
            session.screen.write_data(&self.arguments.renderer().format_batch_start(minions))?;
        }
        Ok(())
    }
}

impl JobReporter for SaltReporter {
    const LOOKUP_COMMAND: &'static str = "salt-run jobs.lookup_jid";

    fn message(&self, text: &str, session: &mut Session) -> Result<(), CliError> {
        Ok(self.arguments.common.print_message(text, session)?)
    }

    fn no_match(&self, session: &mut Session) -> Result<(), CliError> {
        Ok(self.arguments.common.print_if_json(&json!({}), session)?)
    }

    fn submitted(&mut self, job: &SubmittedJob, session: &mut Session) -> Result<(), CliError> {
        if self.arguments.safe_limit().is_some_and(|limit| job.targeted.len() >= limit as usize) {
            self.arguments.batch = Some(self.arguments.batch_safe_size);
            let notice = "\nNOTICE: Too many minions targeted, switching to batch execution.";
            self.message(notice, session)?;
        }
        Ok(())
    }

    fn not_waiting(&self, job: &SubmittedJob, session: &mut Session) -> Result<(), CliError> {
        // As in Salt, no output format changes this line, whose last word scripts read.
        let line = format!("Executed command with job ID: {}\n", job.jid);
        Ok(stdio::ignore_closed_pipe(session.screen.write_data(&line))?)
    }

    fn waiting(
        &mut self,
        mut targeted: Vec<MinionId>,
        session: &mut Session,
    ) -> Result<(), CliError> {
        // If all minions start together, some may return before the master can say who started.
        let count = targeted.len() as u64;
        if self.arguments.batch.is_some_and(|size| size.slot_count(count) >= count) {
            targeted.sort();
            self.announce(&targeted, session)?;
            self.announced.extend(targeted);
        }
        Ok(())
    }

    fn has_run(&mut self, minion: &MinionId, session: &mut Session) -> Result<(), CliError> {
        if self.arguments.batch.is_some() && self.announced.insert(minion.clone()) {
            self.announce(std::slice::from_ref(minion), session)?;
        }
        Ok(())
    }

    fn returned(
        &self,
        minion: &MinionId,
        tally: &Tally,
        session: &mut Session,
    ) -> Result<(), CliError> {
        show_return(minion, &self.arguments, tally, session)
    }

    async fn batch_advanced(
        &mut self,
        tally: &Tally,
        session: &mut Session,
    ) -> Result<(), CliError> {
        let started = newly_started_minions(&mut self.announced, tally, session).await;
        if !started.is_empty() {
            self.announce(&started, session)?;
        }
        Ok(())
    }

    fn ended(
        &self,
        end: WaitEnd,
        tally: &mut Tally,
        session: &mut Session,
    ) -> Result<u8, CliError> {
        let interruption = match end {
            WaitEnd::Finished => return print_final_report(&self.arguments, tally, session),
            WaitEnd::Interrupted(code) => Ok(code),
            WaitEnd::LookupFailed(error) | WaitEnd::Failed(error) => Err(error),
        };

        // A signal or an error ended the wait early. With `--static`, nothing has been printed yet,
        // so print the returns received so far.
        if self.arguments.at_end {
            tally.mark_pending_as_missing("the command stopped waiting before the minion returned");
            session.screen.write_data(&self.arguments.renderer().format_all(tally))?;
        }

        let code = interruption?;
        let jid = tally.jid;
        session.screen.note(&format!(
            "\n\
             Exiting gracefully on Ctrl-c\n\
             This job's jid is: {jid}\n\
             The minions may not have all finished running and any remaining minions will return \
             upon completion. To look up the return data for this job later, run the following \
             command:\n\n\
             salt-run jobs.lookup_jid {jid}"
        ))?;
        Ok(code)
    }
}

/// Returns the minions of a batch job that have been allowed to start and are not in `announced`
/// yet, and adds them to that set.
///
/// Minions that have already returned are not included. They are announced together with their
/// return.
async fn newly_started_minions(
    announced: &mut BTreeSet<MinionId>,
    tally: &Tally,
    session: &mut Session,
) -> Vec<MinionId> {
    // The follower reports lost masters, and gives them time to come back.
    let Ok(outline) = lookup::fetch_job_outline(tally.jid, session).await else {
        return Vec::new();
    };

    let mut started = outline.missing;
    started.retain(|missing| {
        !matches!(missing.state, Progress::Held | Progress::Skipped | Progress::Killed)
    });
    started
        .into_iter()
        .map(|missing| missing.minion)
        .filter(|minion| announced.insert(minion.clone()))
        .collect()
}

/// Prints the return of `minion` immediately, unless `--static` defers all output to the end.
fn show_return(
    minion: &MinionId,
    arguments: &Arguments,
    tally: &Tally,
    session: &mut Session,
) -> Result<(), CliError> {
    let Some(view) = tally.returns().get(minion) else { return Ok(()) };
    if arguments.at_end {
        return Ok(());
    }
    Ok(session.screen.write_data(&arguments.renderer().format_return(tally.jid, minion, view))?)
}

/// Prints the final output after the wait: the results not printed yet, the summary and error
/// messages. Returns the exit code.
fn print_final_report(
    arguments: &Arguments,
    tally: &Tally,
    session: &mut Session,
) -> Result<u8, CliError> {
    let renderer = arguments.renderer();
    let missing = tally.missing();
    if arguments.doc && arguments.common.out.is_none() && tally.failures() == 0 {
        let returns = tally.returns().values().map(|view| &view.value);
        session.screen.write_data(&super::form::documentation(returns))?;
    } else if arguments.at_end {
        session.screen.write_data(&renderer.format_all(tally))?;
    } else {
        session.screen.write_data(
            &missing
                .iter()
                .map(|missing| renderer.format_missing(tally.jid, missing))
                .collect::<String>(),
        )?;
    }

    if arguments.summary && arguments.common.out.is_none_or(|out| out == Outputter::Nested) {
        session.screen.write_data(&tally.summary())?;
    }
    if let Some(notice) = tally.dropped_notice() {
        session.screen.error(&notice)?;
    }
    if !renderer.batch && (tally.failures() > 0 || !missing.is_empty()) {
        session.screen.error("Minions returned with non-zero exit code")?;
    }

    // Name the missing minions on standard error if the results may not have listed them.
    if !missing.is_empty() && (!renderer.shows_missing || arguments.at_end) {
        let names: Vec<String> = missing
            .iter()
            .map(|missing| format!("{} ({})", missing.minion, missing.reason))
            .collect();
        let all = tally.returns().len() + missing.len();
        session.screen.error(&format!(
            "{} of {} did not return: {}",
            missing.len(),
            plural(all, "minion"),
            names.join(", ")
        ))?;
    }

    // A retcode that does not fit into an exit code must not turn into success.
    let finished = tally.returns().values().filter(|view| view.state != Progress::LeftOut);
    let retcode = finished.map(|view| view.retcode).max().unwrap_or(0);
    let batch_code = u8::try_from(retcode).ok().filter(|code| renderer.batch && *code > 0);
    Ok(batch_code.unwrap_or_else(|| super::salt_code(tally.exit_code())))
}

/// A formatter for the output of `salt`. It does no I/O, so that its output can be compared with
/// transcripts of stock Salt.
struct SaltRenderer {
    form: SaltFormat,
    /// Whether returns are shown as in Salt's batch mode, with the job id and the retcode.
    batch: bool,
    /// Whether minions that did not return are listed among the results.
    shows_missing: bool,
}

impl SaltRenderer {
    /// Formats the return of one minion.
    fn format_return(&self, jid: JobId, minion: &MinionId, view: &ReturnView) -> String {
        if !self.batch {
            return self.form.entry(minion.as_str(), &view.value, !view.success);
        }

        let mut map = Map::new();
        map.insert(minion.to_string(), view.value.clone());
        map.insert("jid".into(), jid.to_string().into());
        map.insert("retcode".into(), view.retcode.into());
        self.form.value(&map.into())
    }

    /// Formats Salt's `Executing run on […]` line for minions that start in a batch.
    fn format_batch_start(&self, minions: &[MinionId]) -> String {
        let names: Value = minions.iter().map(|minion| Value::from(minion.as_str())).collect();
        format!("\nExecuting run on {}\n\n", saltern_wire::value::repr(&names))
    }

    /// Formats the entry for a minion that did not return. The result is empty with
    /// `--hide-timeout`.
    fn format_missing(&self, jid: JobId, missing: &MissingMinion) -> String {
        if !self.shows_missing {
            return String::new();
        }
        self.form.entry(missing.minion.as_str(), &missing_text(jid, missing).into(), true)
    }

    /// Formats all results as one document, for `--static`. Only the nested format includes missing
    /// minions. JSON and the other formats contain only the returns, as in Salt.
    fn format_all(&self, tally: &Tally) -> String {
        let mut map: Map = tally
            .returns()
            .iter()
            .map(|(minion, view)| (minion.to_string(), view.value.clone()))
            .collect();

        if self.form.outputter == Outputter::Nested && self.shows_missing {
            let entry = |missing: &MissingMinion| {
                (missing.minion.to_string(), missing_text(tally.jid, missing).into())
            };
            map.extend(tally.missing().iter().map(entry));
        }
        self.form.value(&map.into())
    }
}
