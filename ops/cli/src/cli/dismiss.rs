//! `saltern minion dismiss`: makes minions forget an owed state or a leftover that `saltern plan`
//! reports. It runs one job, and changes nothing else on the hosts.

use super::run::{self, RunArguments};
use super::tally::Tally;
use super::target::TargetOptions;
use super::{CliError, Session};
use serde_json::json;

/// The arguments of `saltern minion dismiss`.
#[derive(Debug, clap::Args)]
#[command(
    group = clap::ArgGroup::new("subject").required(true).args(["owed", "leftover"]),
    after_help = "\
Examples:
  saltern minion dismiss web-1 --owed nginx
  saltern minion dismiss 'web-*' --leftover /etc/cron.d/backup --leftover telnet

The command exits with 2 if no minion has anything that matches. The other exit codes are those of
`saltern run`."
)]
pub struct DismissArguments {
    /// The minions to target: a glob of minion ids, unless a target option selects another kind of
    /// expression
    #[arg(value_name = "TARGET")]
    expression: String,
    /// Forget that this state is owed. The value is a glob of the state's ID or name, and
    /// the option can be repeated
    #[arg(long, value_name = "STATE")]
    owed: Vec<String>,
    /// Stop reporting a leftover, and leave it on the host. The value is a glob of a path, a
    /// package or a service, and the option can be repeated
    #[arg(long, value_name = "NAME")]
    leftover: Vec<String>,
    #[command(flatten)]
    target: TargetOptions,
}

/// Runs `saltern minion dismiss`, and prints what each minion has dismissed. Returns the exit code
/// of `saltern run`, and fails as that command does.
pub async fn run(arguments: DismissArguments, session: &mut Session) -> Result<u8, CliError> {
    let DismissArguments { expression, owed, leftover, target } = arguments;
    let (function, argument) = if owed.is_empty() {
        ("state.dismiss_leftovers", format!("names={}", json!(leftover)))
    } else {
        ("state.dismiss_owed", format!("states={}", json!(owed)))
    };

    let mut arguments = RunArguments::of_call(expression, target, function, argument)?;
    arguments.no_match = Some(nothing_dismissed);
    run::run(arguments, session).await
}

/// Returns the message for a job in which no minion has dismissed anything.
fn nothing_dismissed(tally: &Tally) -> Option<&'static str> {
    let is_empty = tally.returns().values().all(|view| view.value["dismissed"] == json!([]));
    is_empty.then_some("nothing was dismissed, because nothing matches; see `saltern plan`")
}
