//! Salt's execution functions and state functions, with Salt's names and result formats. Each Salt
//! module is one file or directory.
//!
//! An execution function has an entry in the [`catalog`], with its parameters and flags,
//! and an implementation in its module's `FUNCTIONS`. Some entries, such as `mine.get` and
//! `state.apply`, name the agent or the state engine as their [`Runner`] and are implemented there.
//!
//! A [`StateFunction`] checks the host through a [`Host`], and applies changes through a
//! [`HostMut`]. All state functions are listed in [`STATES`].
//!
//! Both kinds are documented in `ops/docs/reference`. The program embeds those pages, and passes
//! them to `sys.doc` as a [`Reference`].
//!
//! **Invariant.** An unknown function or an invalid argument produces a failed return with a
//! message. It is never an error of the minion itself.
//!
//! The states for PostgreSQL, MySQL and Docker reach their server through a program on the host
//! (`psql`, `mysql`, `curl`), so the minion links no driver. They never put a password on a command
//! line or in a result, and they never mistake an unreachable server for an empty one.

mod account;
mod acme;
mod alias;
mod alternatives;
mod apache;
mod archive;
pub mod argument_names;
mod beacon_states;
pub mod beacons;
mod blockdev;
mod chroot;
mod cmd;
mod cp;
mod cron;
mod data;
mod debconf;
mod disk;
mod dnsutil;
mod docker;
mod environ;
mod event;
mod file;
mod firewalld;
mod gem;
mod git;
pub mod gpg;
pub mod grains;
mod hosts;
pub mod http;
mod ini;
pub mod interfaces;
mod iptables;
mod keyboard;
mod kmod;
pub mod limits;
mod locale;
mod lvm;
pub mod lxc;
mod module;
mod module_arguments;
mod mount;
mod mysql;
mod network;
mod nftables;
mod npm;
mod pending_step;
mod pip;
mod pkg;
mod postgres;
pub mod preflight;
mod ps;
mod reversal;
mod saltutil;
mod saltutil_ssh;
mod schedule;
mod service;
mod slsutil;
mod ssh;
mod ssh_auth;
mod ssh_known_hosts;
mod status;
mod supervisord;
mod sys;
mod sysctl;
mod system;
mod temp;
mod test;
mod timezone;
pub mod undo;
pub mod unknown_arguments;
pub mod virt;
mod webutil;
mod xml;

pub use beacon_states::beacon_config_of_state;
pub use file::accumulated::Accumulators;
pub use file::unified_diff;
pub use module::module_run_calls;
pub use pkg::package_watch_paths;
pub use saltern_host::*;
pub use schedule::schedule_keywords_of_state;
pub use system::{REACTS_ONLY_ARGUMENT, REBOOT_STATE, RebootRequest};

use saltern_wire::Value;
use saltern_wire::cast;
use saltern_wire::catalog::{self, Entry, Runner};
use saltern_wire::job::{Outcome, OutcomeKind};
use std::rc::Rc;
use std::sync::Arc;

/// Salt's return code for a function that is not available.
const RETCODE_UNAVAILABLE: i32 = 254;

/// Declares a Salt state that manages something inside a server such as PostgreSQL or Docker.
///
/// An earlier state of the same run may install that server. If the server does not respond, a dry
/// run therefore reports a missing prerequisite, and a real run fails.
macro_rules! server_state {
    ($name:literal, $parameters:expr, $check:expr $(,)?) => {
        saltern_host::StateFunction::new($name, $parameters, |host, args| {
            saltern_host::CheckOutcome::or_missing_prerequisite($check(host, args))
        })
    };
}
use server_state;

/// The implementations of the execution functions, by module.
const FUNCTIONS: &[&[Function]] = &[
    account::FUNCTIONS,
    account::shadow::FUNCTIONS,
    alias::FUNCTIONS,
    alternatives::FUNCTIONS,
    apache::FUNCTIONS,
    archive::FUNCTIONS,
    chroot::FUNCTIONS,
    cmd::FUNCTIONS,
    cp::FUNCTIONS,
    cron::FUNCTIONS,
    data::FUNCTIONS,
    disk::FUNCTIONS,
    dnsutil::FUNCTIONS,
    docker::compose::FUNCTIONS,
    file::FILTERS,
    environ::FUNCTIONS,
    file::FUNCTIONS,
    file::QUERIES,
    file::STEPS,
    firewalld::FUNCTIONS,
    git::FUNCTIONS,
    gpg::FUNCTIONS,
    grains::FUNCTIONS,
    hosts::FUNCTIONS,
    http::FUNCTIONS,
    ini::FUNCTIONS,
    lvm::FUNCTIONS,
    lxc::FUNCTIONS,
    mount::FUNCTIONS,
    network::FUNCTIONS,
    nftables::FUNCTIONS,
    npm::FUNCTIONS,
    pip::FUNCTIONS,
    pkg::FUNCTIONS,
    pkg::repo::FUNCTIONS,
    postgres::FUNCTIONS,
    ps::FUNCTIONS,
    saltutil::FUNCTIONS,
    saltutil_ssh::FUNCTIONS,
    service::FUNCTIONS,
    ssh::FUNCTIONS,
    ssh_auth::FUNCTIONS,
    ssh_known_hosts::FUNCTIONS,
    status::FUNCTIONS,
    sys::FUNCTIONS,
    sysctl::FUNCTIONS,
    system::FUNCTIONS,
    temp::FUNCTIONS,
    test::FUNCTIONS,
    timezone::FUNCTIONS,
    virt::FUNCTIONS,
];

/// All state functions, grouped by module.
pub const STATES: &[&[StateFunction]] = &[
    account::group::STATES,
    account::user::STATES,
    acme::STATES,
    alias::STATES,
    alternatives::STATES,
    apache::STATES,
    archive::STATES,
    beacon_states::STATES,
    blockdev::STATES,
    cmd::STATES,
    cron::STATES,
    debconf::STATES,
    environ::STATES,
    event::STATES,
    file::STATES,
    firewalld::STATES,
    gem::STATES,
    git::STATES,
    grains::STATES,
    hosts::STATES,
    ini::STATES,
    iptables::STATES,
    keyboard::STATES,
    kmod::STATES,
    locale::STATES,
    lvm::STATES,
    lxc::STATES,
    module::STATES,
    mount::STATES,
    nftables::STATES,
    npm::STATES,
    pip::STATES,
    pip::virtualenv::STATES,
    pkg::STATES,
    pkg::repo::STATES,
    docker::STATES,
    mysql::STATES,
    postgres::STATES,
    schedule::STATES,
    service::STATES,
    ssh_auth::STATES,
    ssh_known_hosts::STATES,
    supervisord::STATES,
    sysctl::STATES,
    system::STATES,
    test::STATES,
    timezone::STATES,
    virt::STATES,
    webutil::STATES,
    xml::STATES,
];

/// Returns all state functions.
pub fn all_states() -> impl Iterator<Item = &'static StateFunction> {
    STATES.iter().copied().flatten()
}

/// Returns the state function called `name`, such as `file.managed`, or `None` if there is none.
pub fn find_state(name: &str) -> Option<&'static StateFunction> {
    all_states().find(|state| state.name == name)
}

/// Returns the code of `function`, or `None` if no module implements it.
fn body_of(function: &str) -> Option<Body> {
    let mut implemented = FUNCTIONS.iter().copied().flatten();
    implemented.find(|candidate| candidate.name == function).map(|candidate| candidate.body)
}

/// Returns whether a module implements `function` with a [`Host`] or a [`HostMut`]. Such a function
/// may request files from the state tree.
pub fn takes_host(function: &str) -> bool {
    matches!(body_of(function), Some(Body::Reads(_) | Body::Writes(_)))
}

/// Runs one execution function to completion, without access to a state tree.
///
/// The outcome is a failure if the function is unknown, if the arguments are invalid, or if only
/// the agent or the state engine can run the function.
pub async fn run(context: Context, call: Invocation) -> Outcome {
    let clock = Arc::clone(&context.clock);
    let started_at = clock.monotonic();

    let Some(entry) = catalog::find(&call.function) else { return unavailable(&call.function) };
    let result = match Args::bind(entry.parameters, &call.arguments, &call.keywords) {
        Ok(args) => run_bound(entry, context, args).await,
        Err(error) => Err(error.into()),
    };

    let elapsed = clock.monotonic().saturating_sub(started_at);
    outcome(&call.function, result, cast::millis(elapsed))
}

/// Runs the execution function `entry` with validated arguments, and moves it to another thread if
/// it may block.
async fn run_bound(entry: &'static Entry, context: Context, args: Args) -> FunctionResult {
    let name = entry.name;
    match body_of(name) {
        Some(Body::Immediate(body)) => body(&context, &args),
        Some(Body::Blocking(_) | Body::Reads(_) | Body::Writes(_)) => {
            // The blocking thread sends its stop guard into this channel, where it stays unread.
            // Dropping this future drops the guard, which stops the function.
            let (guard_sender, _guard_receiver) = tokio::sync::oneshot::channel();
            let work = tokio::task::spawn_blocking(move || {
                let host = HostMut::new(context, "/", Rc::new(NoTree));
                drop(guard_sender.send(host.stop_guard()));
                call_bound(entry, &host, args)
            });
            work.await.map_err(|error| {
                FunctionError::Failed(format!(
                    "{name} stopped with an internal error: {error}; this is a bug, please report \
                     it"
                ))
            })?
        }
        Some(Body::Async(body)) => body(context, args).await,
        None if entry.runner == Runner::Agent => Err(FunctionError::Failed(format!(
            "{name} needs a running minion that is connected to a master; run \
             it as a job with `saltern run`"
        ))),
        None => Err(FunctionError::Failed(format!(
            "{name} cannot be called from a template, a state or another \
             function; run it directly"
        ))),
    }
}

/// Runs an execution function for a template or a state, and blocks the calling thread.
///
/// A function that no module implements is passed to the host's [`Tree`]. A command gets no
/// shell by default (see [`Invocation::into_indirect`]).
/// A call that reaches one of the function's [`limits`] goes to stock Salt, or is refused.
///
/// Fails if neither has the function, if the arguments are invalid, or if the function fails.
pub fn call(host: &HostMut, call: &Invocation) -> FunctionResult {
    call_directly(host, &call.clone().into_indirect())
}

/// Runs an execution function for a job or `salt-call`. It is the same as [`call`], except that a
/// command gets a shell by default.
///
/// Fails if the function is unknown, if the arguments are invalid, or if the function fails.
pub fn call_directly(host: &HostMut, call: &Invocation) -> FunctionResult {
    if let Some(reason) = host.tree().refusal(&call.function) {
        return Err(FunctionError::Failed(reason));
    }
    if limits::exist_for(&call.function)
        && let Some(result) = limits::divert(host, call)
    {
        return result;
    }

    // The tree has the current grains, which a state may have changed since the call began.
    let entry = catalog::find(&call.function);
    if entry.is_none_or(|entry| entry.runner != Runner::Module || entry.name.starts_with("grains."))
        && let Some(result) = host.tree().call(call)
    {
        return result;
    }

    let Some(entry) = entry else {
        return Err(FunctionError::Failed(format!("'{}' is not available.", call.function)));
    };

    let args = Args::bind(entry.parameters, &call.arguments, &call.keywords)?;
    call_bound(entry, host, args)
}

/// Runs the execution function `entry` with validated arguments on the calling thread, which may
/// block.
fn call_bound(entry: &'static Entry, host: &HostMut, args: Args) -> FunctionResult {
    match body_of(entry.name) {
        Some(Body::Immediate(body) | Body::Blocking(body)) => body(&host.context, &args),
        Some(Body::Reads(body)) => body(host, &args),
        Some(Body::Writes(body)) => host.change(|| body(host, &args)),
        Some(Body::Async(_)) | None => {
            host.change(|| host.block_on(run_bound(entry, host.context.clone(), args)))
        }
    }
}

/// Returns the job outcome for a function that does not exist, with Salt's message and return code.
pub fn unavailable(function: &str) -> Outcome {
    let advice = match function {
        "state.pause" | "state.resume" | "state.soft_kill" | "state.get_pauses" => {
            " To stop state runs on a host, including one in progress, use `saltern freeze`."
        }
        "state.event" => " To watch events, use `saltern event follow`.",
        "state.orchestrate" => {
            " Run it on the masters with `salt-run`, or send an event that a reactor rule answers."
        }
        "saltutil.cmd" | "saltutil.cmd_iter" => " To call other minions, use publish.publish.",
        "saltutil.update" => " To upgrade a minion, use agent.upgrade.",
        _ => "",
    };
    let is_beyond_bridge =
        function.contains('.') && !catalog::salt_modules::is_bridgeable(function);
    let bridge = if is_beyond_bridge { " The bridge to Salt does not run it either." } else { "" };
    Outcome {
        kind: OutcomeKind::Finished,
        success: false,
        retcode: RETCODE_UNAVAILABLE,
        value: Value::String(format!("'{function}' is not available.{bridge}{advice}")),
        duration_ms: 0,
    }
}

/// Turns a function's result into the outcome of its job.
pub fn outcome(function: &str, result: FunctionResult, duration_ms: u64) -> Outcome {
    let (value, retcode) = match result {
        Ok(returned) => (returned.value, returned.retcode),
        Err(error) => (
            error
                .to_message(function, catalog::parameters_of(function).unwrap_or(catalog::ANYTHING))
                .into(),
            1,
        ),
    };
    Outcome { kind: OutcomeKind::Finished, success: retcode == 0, retcode, value, duration_ms }
}

/// Turns a successful outcome into a failure if its value is a mapping whose `result` or `success`
/// is false or empty.
///
/// As in Salt, this applies only to jobs and to `salt-call`. Templates, states and the mine get
/// such a mapping as ordinary data.
pub fn with_reported_failure(outcome: Outcome) -> Outcome {
    let is_false = |key: &str| outcome.value.get(key).is_some_and(|value| !python::is_true(value));
    if outcome.success && (is_false("result") || is_false("success")) {
        return Outcome { success: false, retcode: 1, ..outcome };
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::catalog::Flag;

    #[test]
    fn the_modules_implement_exactly_their_catalog_entries() {
        let functions = FUNCTIONS.iter().copied().flatten();
        let mut implemented: Vec<&str> = functions.map(|function| function.name).collect();
        implemented.sort_unstable();

        let rows = catalog::all().filter(|entry| entry.runner == Runner::Module);
        let mut listed: Vec<&str> = rows.map(|entry| entry.name).collect();
        listed.sort_unstable();

        assert_eq!(implemented, listed);
    }

    #[test]
    fn the_flags_of_a_catalog_entry_match_its_implementation() {
        for function in FUNCTIONS.iter().copied().flatten() {
            // Whether the catalog entry must be constant, pure and read-only.
            let expected = match function.body {
                Body::Immediate(_) => [true, true, true],
                Body::Blocking(_) => [false, true, true],
                Body::Reads(_) => [false, false, true],
                Body::Writes(_) | Body::Async(_) => [false, false, false],
            };

            let flags = [Flag::Constant, Flag::Pure, Flag::ReadOnly];
            let actual = flags.map(|flag| catalog::has(function.name, flag));
            assert_eq!(actual, expected, "{}", function.name);
        }
    }
}
