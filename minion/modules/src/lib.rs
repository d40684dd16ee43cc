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
//! read from; parameters stand in [`catalog`], where masters read them too. An unknown function and wrong arguments are failed
//! returns in words, never errors of the minion.
//!
//! The states for PostgreSQL, MySQL and Docker reach their server through a program of the host
//! (`psql`, `mysql`, `curl`), so the minion links no driver. They put no password on a command line
//! or in a result, and they never mistake a server that does not answer for an empty one.

mod account;
mod alias;
mod alternatives;
mod archive;
mod cmd;
mod cp;
mod cron;
mod debconf;
mod disk;
mod docker;
mod engine;
mod file;
mod gem;
mod git;
pub mod grains;
mod hosts;
mod ini;
pub mod interfaces;
mod iptables;
mod kmod;
mod locale;
mod mine;
mod module;
mod mount;
mod mysql;
mod network;
mod pip;
mod pkg;
mod postgres;
mod ps;
mod saltutil;
mod service;
mod ssh_auth;
mod ssh_known_hosts;
mod status;
mod supervisord;
mod sys;
mod sysctl;
mod system;
mod test;
mod timezone;
pub mod trial;
mod webutil;

pub use module::module_run_calls;
pub use saltern_host::*;

use saltern_wire::Value;
use saltern_wire::cast;
use saltern_wire::catalog;
use saltern_wire::job::{Outcome, OutcomeKind};
use std::rc::Rc;
use std::sync::Arc;

/// Salt's retcode of a function that is not available.
const RETCODE_UNAVAILABLE: i32 = 254;

/// Declares a state that manages something inside a server.
///
/// An earlier state of the same run may install that server. So if the server does not answer, a
/// dry run reports a missing prerequisite, and a real run fails.
macro_rules! server_state {
    ($name:literal, $doc:literal, $parameters:expr, $check:expr $(,)?) => {
        saltern_host::State::new($name, $doc, $parameters, |host, args| {
            saltern_host::Found::or_lacking($check(host, args))
        })
    };
}
use server_state;

/// All functions by module.
pub const FUNCTIONS: &[&[Function]] = &[
    account::FUNCTIONS,
    alternatives::FUNCTIONS,
    archive::FUNCTIONS,
    cmd::FUNCTIONS,
    cp::FUNCTIONS,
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
    alternatives::STATES,
    archive::STATES,
    cmd::STATES,
    cron::STATES,
    debconf::STATES,
    file::STATES,
    gem::STATES,
    git::STATES,
    hosts::STATES,
    ini::STATES,
    iptables::STATES,
    kmod::STATES,
    locale::STATES,
    module::STATES,
    mount::STATES,
    pip::STATES,
    pip::virtualenv::STATES,
    pkg::STATES,
    pkg::repo::STATES,
    docker::STATES,
    mysql::STATES,
    postgres::STATES,
    service::STATES,
    ssh_auth::STATES,
    ssh_known_hosts::STATES,
    supervisord::STATES,
    sysctl::STATES,
    test::STATES,
    timezone::STATES,
    webutil::STATES,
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
    outcome(&call.function, result, cast::millis(took))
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
            work.await.map_err(|error| FunctionError::Failed(format!("{} did not finish: {error}", function.name)))?
        }
        Body::Later(body) => body(context, args).await,
        Body::Engine => Err(FunctionError::Failed(format!("{} runs only as a job or call of its own", function.name))),
        Body::Agent => Err(FunctionError::Failed(format!("{} needs a running minion that is attached", function.name))),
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
    let function = function.ok_or_else(|| FunctionError::Failed(format!("'{}' is not available.", call.function)))?;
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
        Err(failure) => (failure.explain(function, catalog::of(function).unwrap_or(catalog::ANYTHING)).into(), 1),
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
        assert_eq!(names, catalog::all().map(|(name, _)| *name).collect(), "each function has its parameters");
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
