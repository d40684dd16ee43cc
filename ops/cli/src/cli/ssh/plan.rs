//! `saltern ssh plan`: shows what states would change on hosts over SSH, in the layout of `saltern
//! plan`. No cluster stores the plan, so it has no id by which it could be applied.

use super::HostArgs;
use super::calls::{Action, Replies, Reply};
use super::trees::CallOptions;
use crate::cli::CliError;
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, Screen, document};
use saltern_api_types::changes::{GroupedChange, GroupedLeftover, JobChanges};
use saltern_api_types::grouping::ChangesBuilder;
use saltern_api_types::{MissingMinion, SubmitJobRequest};
use saltern_wire::fetch::Revisions;
use saltern_wire::function::WordRule;
use saltern_wire::job::Progress;
use saltern_wire::target::Target;
use saltern_wire::{JobId, LogicalTime, MinionId, Value};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// The arguments of `saltern ssh plan`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "\
Examples:
  saltern ssh plan '*'
  saltern ssh plan deploy@web-1.example.org --sudo nginx --file-root ./salt

Exit codes:
  0   the plan was made on all hosts, with or without changes
  1   a state would fail, or the login failed on at least one host
  2   no host matched the target
  3   the result of at least one host is unknown")]
pub struct PlanArguments {
    #[command(flatten)]
    hosts: HostArgs,
    /// The SLS names, and any of the options saltenv=, pillarenv=, pillar=, exclude=, failhard=
    /// and strict= [default: the states in the top file]
    #[arg(value_name = "SLS")]
    words: Vec<String>,
    /// Also list the files, packages and services that an earlier run managed and that the
    /// highstate no longer mentions. Nothing removes them
    #[arg(long)]
    leftovers: bool,
    #[command(flatten)]
    call: CallOptions,
}

/// The changes that states would make on hosts that were reached over SSH.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PlanDocument<'a> {
    /// The distinct changes, in the order in which the states run.
    changes: &'a [GroupedChange],
    /// The distinct leftovers, if `--leftovers` was given.
    leftovers: &'a [GroupedLeftover],
    /// The hosts on which no state needs a change.
    unchanged: &'a [MinionId],
    /// The errors that prevented any state from running, each with the affected hosts.
    errors: &'a BTreeMap<String, Vec<MinionId>>,
    /// The commands that the state tree executed during the dry run, each with its hosts.
    commands: &'a BTreeMap<String, Vec<MinionId>>,
    /// The hosts that were not reached, or whose result did not arrive.
    missing: &'a [MissingMinion],
    /// The warnings of the hosts.
    notices: &'a [String],
}

/// A plan whose job id means nothing and is never shown.
struct PlanOutput(JobChanges);

/// Runs `saltern ssh plan`, and returns the exit code.
///
/// Fails if the arguments, the settings or the roster are invalid, if no host matches, or if the
/// output cannot be written.
pub(super) async fn run(arguments: PlanArguments, screen: &mut Screen) -> Result<u8, CliError> {
    let PlanArguments { hosts, words, leftovers, call } = arguments;
    let request = SubmitJobRequest::plan(Target::glob("*"), words, leftovers, None);
    let action = Action::call(WordRule::Saltern, &request.function, &request.raw_arguments)?;
    let replies = action.run(hosts.select()?, &call, |_, _| Ok(())).await?;

    let output = PlanOutput(group(&replies));
    screen.show(&output)?;
    for notice in &output.0.notices {
        screen.warn(&sanitize(notice))?;
    }

    let code = replies.conclude(screen)?;
    let would_fail = !output.0.errors.is_empty()
        || output.0.changes.iter().any(|change| change.state.status.is_failure());
    Ok(if would_fail && replies.interruption.is_none() { 1 } else { code })
}

/// Merges the equal results of the hosts.
fn group(replies: &Replies) -> JobChanges {
    let jid = JobId::local(LogicalTime::ZERO, None);
    let mut builder = ChangesBuilder::new(jid, Revisions::default(), Vec::new());
    for (id, reply) in &replies.by_host {
        match reply {
            Reply::Returned(outcome) => builder.add(id, outcome),
            Reply::NotStarted(reason) => {
                builder.add_missing(MissingMinion::new(id.clone(), Progress::Unreachable, reason));
            }
            Reply::Unknown(reason) => {
                builder.add_missing(MissingMinion::new(id.clone(), Progress::Interrupted, reason));
            }
        }
    }
    builder.finish()
}

impl Printable for PlanOutput {
    fn document(&self) -> Value {
        let plan = &self.0;
        document(&PlanDocument {
            changes: &plan.changes,
            leftovers: &plan.leftovers,
            unchanged: &plan.unchanged,
            errors: &plan.errors,
            commands: &plan.commands,
            missing: &plan.missing,
            notices: &plan.notices,
        })
    }

    fn text(&self) -> String {
        self.0.text()
    }

    fn short_text(&self) -> Option<String> {
        self.0.short_text()
    }

    fn table(&self) -> Table {
        self.0.table()
    }
}
