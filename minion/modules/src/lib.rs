//! Execution and state functions: what a minion can do, in Salt's names and shapes. One module a file, one table of functions.
//!
//! ```text
//!   pure      runs inside the agent, may run again after a crash        test.ping, grains.get, status.*, …
//!   agent     the agent carries it out itself, because it is about it   mine.*, saltutil.*, grains.setval
//!   the rest  runs once, under a supervisor process of its own          cmd.run, test.sleep, …
//! ```
//!
//! A [`State`] is a look at the host and an act on it, through [`Host`] and [`HostMut`]. They stand in [`STATES`].
//!
//! **Invariants.** The table [`FUNCTIONS`] is what `sys.doc`, `sys.list_functions` and the choice of where a function runs
//! read from; parameters stand in [`signature`], where masters read them too. An unknown function and wrong arguments are failed
//! returns in words, never errors of the minion.

mod account;
mod alias;
mod archive;
pub mod args;
mod cmd;
mod cron;
mod disk;
mod engine;
mod file;
mod git;
mod grains;
mod host;
mod hosts;
mod ini;
pub mod interfaces;
mod locale;
mod mine;
mod module;
mod network;
mod pip;
mod pkg;
mod process;
mod ps;
mod python;
pub mod remains;
mod saltutil;
mod service;
mod source;
mod ssh_known_hosts;
mod state;
mod status;
mod sys;
mod sysctl;
mod system;
mod test;
mod timezone;
mod words;

pub use args::{Args, ArgumentError};
pub use host::{Fetched, Host, HostMut, NoTree, Stopper, Template, Tree, TreeEntry};
pub use module::module_run_calls;
pub use process::{Program, Ran};
pub use saltern_wire::function::Invocation;
pub use saltern_wire::parameters;
pub use state::{Change, Found, Look, Looked, Report, State};

use futures::future::BoxFuture;
use saltern_wire::function::signature::{self, Parameter};
use saltern_wire::io::Clock;
use saltern_wire::job::{Outcome, OutcomeKind};
use saltern_wire::{JobId, Map, MinionId, Value};
use std::rc::Rc;
use std::sync::Arc;

/// Salt's retcode of a function that is not available.
const RETCODE_UNAVAILABLE: i32 = 254;

/// What a function may look at besides its arguments.
#[derive(Clone)]
pub struct Context {
    /// The minion.
    pub id: MinionId,
    /// The job, where the call has a supervisor of its own.
    pub job: Option<JobId>,
    /// Its grains.
    pub grains: Arc<Map>,
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Bytes of one stream of a command's output that are kept.
    pub output_bytes_max: usize,
}

/// A function's result.
#[derive(Debug, Clone, PartialEq)]
pub struct Returned {
    /// What it returns.
    pub value: Value,
    /// 0 for success.
    pub retcode: i32,
}

impl From<Value> for Returned {
    fn from(value: Value) -> Self {
        Self { value, retcode: 0 }
    }
}

/// Why a function has no result.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Failure {
    /// Its arguments do not fit.
    #[error(transparent)]
    Arguments(ArgumentError),
    /// It could not do what was asked.
    #[error("{0}")]
    Failed(String),
}

impl Failure {
    /// The message for the operator who called `function`: wrong arguments come with the usage.
    fn explain(&self, function: &str, parameters: &[Parameter]) -> String {
        match self {
            Self::Failed(text) => text.clone(),
            Self::Arguments(error) => {
                format!("Passed invalid arguments to {function}: {error}. Usage: {}", usage(function, parameters))
            }
        }
    }
}

fn usage(function: &str, parameters: &[Parameter]) -> String {
    let parameters: Vec<String> = parameters.iter().map(ToString::to_string).collect();
    format!("{function}({})", parameters.join(", "))
}

impl From<ArgumentError> for Failure {
    fn from(error: ArgumentError) -> Self {
        Self::Arguments(error)
    }
}

/// What every function gives.
pub type Outcomes = Result<Returned, Failure>;

/// How a function runs.
#[derive(Clone, Copy)]
pub enum Body {
    /// At once, in microseconds.
    Now(fn(&Context, &Args) -> Outcomes),
    /// Reads files or asks the kernel: off the agent's loop.
    Blocking(fn(&Context, &Args) -> Outcomes),
    /// Waits for something.
    Later(fn(Context, Args) -> BoxFuture<'static, Outcomes>),
    /// Looks at the host, on a thread that may block.
    Reads(fn(&Host, &Args) -> Outcomes),
    /// Changes the host, on a thread that may block.
    Writes(fn(&HostMut, &Args) -> Outcomes),
    /// The agent does it.
    Agent,
    /// The state engine does it.
    Engine,
}

/// One function of the table.
#[derive(Clone, Copy)]
pub struct Function {
    /// `module.function`.
    pub name: &'static str,
    /// What it does, in a line or a few.
    pub doc: &'static str,
    /// It changes nothing: it needs no journal and may run again.
    pub pure: bool,
    /// How it runs.
    pub body: Body,
}

impl Function {
    /// A function that looks at the host. It is not pure: it may hang on a mount or a program, so it needs a supervisor.
    pub const fn reads(name: &'static str, doc: &'static str, body: fn(&Host, &Args) -> Outcomes) -> Self {
        Self { name, doc, pure: false, body: Body::Reads(body) }
    }

    /// A function that changes the host.
    pub const fn writes(name: &'static str, doc: &'static str, body: fn(&HostMut, &Args) -> Outcomes) -> Self {
        Self { name, doc, pure: false, body: Body::Writes(body) }
    }

    /// What it takes.
    pub fn parameters(&self) -> &'static [Parameter] {
        signature::of(self.name).unwrap_or(signature::ANYTHING)
    }

    /// `name(parameters)`.
    pub fn usage(&self) -> String {
        usage(self.name, self.parameters())
    }

    /// Binds the arguments of a call to the parameters.
    pub fn bind(&self, arguments: &[Value], keywords: &Map) -> Result<Args, Failure> {
        Ok(Args::bind(self.parameters(), arguments, keywords)?)
    }

    /// Whether the agent carries it out itself.
    pub fn is_agents(&self) -> bool {
        matches!(self.body, Body::Agent)
    }
}

/// All functions by module.
pub const FUNCTIONS: &[&[Function]] = &[
    account::FUNCTIONS,
    archive::FUNCTIONS,
    cmd::FUNCTIONS,
    cron::FUNCTIONS,
    disk::FUNCTIONS,
    engine::FUNCTIONS,
    file::FUNCTIONS,
    file::QUERIES,
    git::FUNCTIONS,
    grains::FUNCTIONS,
    mine::FUNCTIONS,
    network::FUNCTIONS,
    pip::FUNCTIONS,
    pkg::FUNCTIONS,
    pkg::repo::FUNCTIONS,
    ps::FUNCTIONS,
    saltutil::FUNCTIONS,
    service::FUNCTIONS,
    status::FUNCTIONS,
    sys::FUNCTIONS,
    sysctl::FUNCTIONS,
    system::FUNCTIONS,
    test::FUNCTIONS,
    timezone::FUNCTIONS,
];

/// All state functions by module.
pub const STATES: &[&[State]] = &[
    account::group::STATES,
    account::user::STATES,
    alias::STATES,
    archive::STATES,
    cmd::STATES,
    cron::STATES,
    file::STATES,
    git::STATES,
    hosts::STATES,
    ini::STATES,
    locale::STATES,
    module::STATES,
    pip::STATES,
    pip::virtualenv::STATES,
    pkg::STATES,
    pkg::repo::STATES,
    service::STATES,
    ssh_known_hosts::STATES,
    sysctl::STATES,
    test::STATES,
    timezone::STATES,
];

/// All state functions.
pub fn all_states() -> impl Iterator<Item = &'static State> {
    STATES.iter().copied().flatten()
}

/// The state function with this name.
pub fn find_state(name: &str) -> Option<&'static State> {
    all_states().find(|state| state.name == name)
}

/// All functions.
pub fn all() -> impl Iterator<Item = &'static Function> {
    FUNCTIONS.iter().copied().flatten()
}

/// The function with this name.
pub fn find(name: &str) -> Option<&'static Function> {
    all().find(|function| function.name == name)
}

/// Runs one call to its end. Functions of the agent are refused: the agent carries them out itself.
pub async fn run(context: Context, call: Invocation) -> Outcome {
    let clock = Arc::clone(&context.clock);
    let began = clock.monotonic();
    let result = match find(&call.function) {
        None => return unavailable(&call.function),
        Some(function) => match function.bind(&call.arguments, &call.keywords) {
            Ok(args) => run_bound(function, context, args).await,
            Err(failure) => Err(failure),
        },
    };
    let took = clock.monotonic().saturating_sub(began);
    outcome(&call.function, result, u64::try_from(took.as_millis()).unwrap_or(u64::MAX))
}

async fn run_bound(function: &'static Function, context: Context, args: Args) -> Outcomes {
    match function.body {
        Body::Now(body) => body(&context, &args),
        Body::Blocking(_) | Body::Reads(_) | Body::Writes(_) => {
            // The stopper stays in the channel, so it is dropped with this future.
            let (keep, _kept) = tokio::sync::oneshot::channel();
            let work = tokio::task::spawn_blocking(move || {
                let host = HostMut::new(context, "/", Rc::new(NoTree));
                drop(keep.send(host.stopper()));
                call_bound(function, &host, args)
            });
            work.await.map_err(|error| Failure::Failed(format!("{} did not finish: {error}", function.name)))?
        }
        Body::Later(body) => body(context, args).await,
        Body::Engine => Err(Failure::Failed(format!("{} runs only as a job or call of its own", function.name))),
        Body::Agent => Err(Failure::Failed(format!("{} needs a running minion that is attached", function.name))),
    }
}

/// Runs one call of a template or a state, on a thread that may block. The host's [`Tree`] is asked for what the table lacks.
pub fn call(host: &HostMut, call: &Invocation) -> Outcomes {
    let function = find(&call.function);
    if function.is_none_or(|function| matches!(function.body, Body::Agent | Body::Engine))
        && let Some(result) = host.tree().call(call)
    {
        return result;
    }
    let function = function.ok_or_else(|| Failure::Failed(format!("'{}' is not available.", call.function)))?;
    call_bound(function, host, function.bind(&call.arguments, &call.keywords)?)
}

fn call_bound(function: &'static Function, host: &HostMut, args: Args) -> Outcomes {
    match function.body {
        Body::Now(body) | Body::Blocking(body) => body(&host.context, &args),
        Body::Reads(body) => body(host, &args),
        Body::Writes(body) => host.change(|| body(host, &args)),
        Body::Later(_) | Body::Agent | Body::Engine => {
            host.change(|| host.wait(run_bound(function, host.context.clone(), args)))
        }
    }
}

/// The outcome of a function that does not exist.
pub fn unavailable(function: &str) -> Outcome {
    Outcome {
        kind: OutcomeKind::Finished,
        success: false,
        retcode: RETCODE_UNAVAILABLE,
        value: Value::String(format!("'{function}' is not available.")),
        duration_ms: 0,
    }
}

/// Turns a function's result into the outcome of its job.
pub fn outcome(function: &str, result: Outcomes, duration_ms: u64) -> Outcome {
    let (value, retcode) = match result {
        Ok(returned) => (returned.value, returned.retcode),
        Err(failure) => (failure.explain(function, signature::of(function).unwrap_or(signature::ANYTHING)).into(), 1),
    };
    Outcome { kind: OutcomeKind::Finished, success: retcode == 0, retcode, value, duration_ms }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_table_is_complete_and_has_no_doubles() {
        let names: BTreeSet<&str> = all().map(|function| function.name).collect();
        assert_eq!(names.len(), all().count(), "a name stands twice");
        assert_eq!(names, signature::all().map(|(name, _)| *name).collect(), "each function has its parameters");
        for function in all() {
            assert!(!function.doc.is_empty() && function.name.len() <= saltern_wire::limits::FUNCTION_NAME_BYTES_MAX);
        }
    }

    #[test]
    fn what_changes_something_is_not_pure() {
        for name in ["cmd.run", "cmd.run_all", "grains.setval", "grains.delval", "mine.send", "saltutil.kill_job"] {
            assert!(!find(name).expect("there").pure, "{name}");
        }
        for name in ["test.ping", "grains.get", "status.loadavg", "network.ip_addrs", "sys.doc", "saltutil.running"] {
            assert!(find(name).expect("there").pure, "{name}");
        }
    }
}
