//! `saltern ssh run TARGET FUNCTION …`: runs a function on hosts over SSH, and prints each result
//! as it arrives.

use super::HostArgs;
use super::calls::{Action, Replies, Reply};
use super::trees::CallOptions;
use crate::cli::{CliError, GlobalOptions};
use crate::output::highstate::Highstate;
use crate::output::table::Table;
use crate::output::{Format, Printable, Screen, document, ndjson, nested};
use saltern_wire::function::WordRule;
use saltern_wire::io::Entropy;
use saltern_wire::{Decoder, Map, MinionId, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The arguments of `saltern ssh run`.
#[derive(Debug, Clone, clap::Args)]
#[command(
    allow_negative_numbers = true,
    after_help = "\
Examples:
  saltern ssh run '*' test.ping
  saltern ssh run deploy@web-1.example.org --sudo state.apply nginx --file-root ./salt
  saltern ssh run --roster sshconfig 'web-*' -r 'uname -a' -o table

Exit codes:
  0   the function succeeded on all hosts
  1   the function or the login failed on at least one host
  2   no host matched the target
  3   the result of at least one host is unknown"
)]
pub struct RunArguments {
    #[command(flatten)]
    hosts: HostArgs,
    /// The function to run, as module.function
    function: String,
    /// The arguments of the function; NAME=VALUE passes a keyword argument
    arguments: Vec<String>,
    /// Run FUNCTION and its arguments as a shell command, without sudo and without copying a
    /// program to the host
    #[arg(short, long, conflicts_with_all = ["file_root", "pillar_root", "wipe"])]
    raw: bool,
    /// Read the function's arguments from standard input, where other users cannot see them. The
    /// input is a JSON object with the list `arg` and the object `kwarg`
    #[arg(long, conflicts_with_all = ["arguments", "raw"])]
    stdin: bool,
    /// Fail if there is no roster, instead of taking the target for an address
    #[arg(long, hide = true)]
    needs_roster: bool,
    /// Print all results together at the end
    #[arg(short = 's', long = "static")]
    at_end: bool,
    #[command(flatten)]
    call: CallOptions,
    #[command(flatten)]
    states: Highstate,
}

/// The arguments of the function, as `--stdin` reads them.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct InputArguments {
    arg: Vec<Value>,
    kwarg: Map,
}

/// Reads the arguments of `--stdin`. An error quotes nothing, because they may be secret.
fn read_input_arguments() -> Result<InputArguments, CliError> {
    let text = std::io::read_to_string(std::io::stdin()).ok();
    text.and_then(|text| Decoder::ANSWER.json(&text).ok()).ok_or_else(|| {
        let message = "standard input is invalid; write a JSON object with `arg` and `kwarg`";
        CliError::Usage(message.into())
    })
}

/// The results of a function on hosts that were reached over SSH.
#[derive(Serialize, JsonSchema)]
pub(crate) struct RunDocument<'a> {
    /// The function, or `ssh._raw` for a shell command.
    fun: &'a str,
    /// The result of each host, by its id.
    hosts: BTreeMap<&'a MinionId, HostStatus<'a>>,
}

/// The result of one host, with its id.
#[derive(Serialize, JsonSchema)]
pub(crate) struct RunLine<'a> {
    /// The id of the host.
    minion: &'a MinionId,
    #[serde(flatten)]
    status: HostStatus<'a>,
}

/// The result of one host.
#[derive(Serialize, JsonSchema)]
#[serde(tag = "status", rename_all = "snake_case")]
enum HostStatus<'a> {
    /// The function has run to its end.
    Returned {
        /// Whether the function has succeeded.
        success: bool,
        /// The exit code, which is 0 on success.
        retcode: i32,
        /// The value that the function has returned.
        #[serde(rename = "return")]
        value: &'a Value,
    },
    /// Nothing has run on the host.
    NotStarted {
        /// The reason, and its remedy.
        error: &'a str,
    },
    /// The function may have run, and may still be running.
    Unknown {
        /// The reason why no result has arrived.
        error: &'a str,
    },
}

/// The complete output of the command.
struct RunOutput<'a> {
    function: &'a str,
    replies: &'a Replies,
    states: Highstate,
}

/// Runs `saltern ssh run`, and returns the exit code.
///
/// Fails if the arguments, the settings or the roster are invalid, if no host matches, or if the
/// output cannot be written.
pub(super) async fn run(
    arguments: RunArguments,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let needs_roster = arguments.needs_roster;
    let RunArguments { hosts, function, arguments, raw, stdin, at_end, call, states, .. } =
        arguments;
    let format = screen.format();
    crate::cli::run::check_state_options(states, format)?;

    let mut action = Action::parse(WordRule::Saltern, &function, &arguments, raw, &hosts.options)?;
    if stdin && let Action::Call(call) = &mut action {
        let input = read_input_arguments()?;
        call.arguments = input.arg;
        call.keywords = input.kwarg;
    }
    let function = action.function().to_owned();
    let states = states.for_function(&function).with_sources();

    if needs_roster {
        hosts.require_roster()?;
    }
    let selection = hosts.select()?;

    // A call on standard input may come from an orchestration, which is not the operator.
    let connect = || global.client(entropy);
    if !stdin && let Some(code) = action.act_as_operator(connect, screen.for_messages()).await? {
        return Ok(code);
    }

    let streams = !at_end && matches!(format, Format::Text | Format::Ndjson);
    let show = |id: &MinionId, reply: &Reply| match (streams, format == Format::Text) {
        (true, true) => screen.write_data(&nested_reply(id, reply, states)),
        (true, false) => screen.write_data(&ndjson::line(&line(id, reply))),
        (false, _) => Ok(()),
    };
    let replies = action.run(selection, &call, show).await?;

    if !streams {
        screen.show(&RunOutput { function: &function, replies: &replies, states })?;
    }
    replies.conclude(screen)
}

fn nested_reply(id: &MinionId, reply: &Reply, states: Highstate) -> String {
    let value = reply.value();
    let layout = if reply.is_success() { nested::SALT } else { nested::FAILED };
    let highstate = states.format_return(id.as_str(), &value, !reply.is_success());
    highstate.unwrap_or_else(|| nested::entry(id.as_str(), &value, layout))
}

fn line(minion: &MinionId, reply: &Reply) -> Value {
    document(&RunLine { minion, status: HostStatus::of(reply) })
}

impl<'a> HostStatus<'a> {
    fn of(reply: &'a Reply) -> Self {
        match reply {
            Reply::Returned(outcome) => Self::Returned {
                success: outcome.success,
                retcode: outcome.retcode,
                value: &outcome.value,
            },
            Reply::NotStarted(error) => Self::NotStarted { error },
            Reply::Unknown(error) => Self::Unknown { error },
        }
    }
}

impl Printable for RunOutput<'_> {
    fn document(&self) -> Value {
        let hosts = self.replies.by_host.iter().map(|(id, reply)| (id, HostStatus::of(reply)));
        document(&RunDocument { fun: self.function, hosts: hosts.collect() })
    }

    fn lines(&self) -> Vec<Value> {
        self.replies.by_host.iter().map(|(id, reply)| line(id, reply)).collect()
    }

    fn text(&self) -> String {
        let replies = self.replies.by_host.iter();
        replies.map(|(id, reply)| nested_reply(id, reply, self.states)).collect()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(&["MINION", "RESULT", "RETCODE", "RETURN"]);
        for (id, reply) in &self.replies.by_host {
            let (result, retcode) = match reply {
                Reply::Returned(outcome) => {
                    (if outcome.success { "ok" } else { "failed" }, outcome.retcode.to_string())
                }
                Reply::NotStarted(_) => ("not started", String::new()),
                Reply::Unknown(_) => ("unknown", String::new()),
            };

            let value = reply.value();
            let shown = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            table.row([id.to_string(), result.into(), retcode, shown]);
        }
        table
    }
}
