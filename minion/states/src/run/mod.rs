//! Runs states on this host, by connecting the state engine (`saltern_sls`) to the state and
//! execution functions (`saltern_modules`).
//!
//! ```text
//!   state.apply ── lock ── pillar ── top ── render ── compile ── check ── apply ──▶ Salt's return
//!                          └──── from masters, or local roots ───┘   │
//!                                                     finds the faulty states
//! ```
//!
//! Start at `phases`, which takes a run through these steps.
//!
//! The pillar and all SLS are rendered and validated before the first state runs. Only one run at a
//! time holds the host's lock. When a run is a job, it executes in the job's supervisor process.
//! The agent can therefore restart during the run, and retains none of the run's memory.
//!
//! A killed run is not resumed. The next run starts from the beginning, and finds that the
//! completed states need no change. It also performs the reactions that the killed run still owed.
//! Only a run that reboots the host itself continues afterwards (see `reboot`).

mod admission;
mod aggregate;
mod apply;
mod assess;
mod bridge;
mod checkouts;
mod command_globs;
mod condition;
mod controls;
mod databases;
mod decryption;
mod definitions;
mod disabled;
mod engine;
mod events;
mod exists;
mod faults;
mod freeze;
mod functions;
mod grains;
mod keys;
mod last_good;
mod limits;
mod live;
mod lock;
mod low;
mod machines;
mod notes;
mod options;
mod owed;
mod parallel;
mod partial;
mod patch;
mod phases;
mod pillar;
mod pillar_passes;
mod plan;
mod prefetch;
mod publish;
mod push;
mod reboot;
mod rendering;
mod requests;
mod required_files;
mod restored;
mod roots;
mod sensitive;
mod served_pillar;
mod served_sources;
mod shadow;
mod stale;
mod start_rules;
mod template_answers;
mod template_data;
mod test_mode;
pub mod testing;
mod time_limit;
mod undo;
mod upgrade;
mod validate;
mod warnings;

pub use assess::{AssessmentRequest, assess};
pub use bridge::{SaltBeaconCheck, SaltBeaconError, SaltBeacons};
pub use controls::{blackout_refusal, current_controls};
pub use engine::{Engine, RunLocation};
pub use lock::{is_state_run_in_progress, progress};
pub use partial::with_partial_results;
pub use reboot::PendingReboot;
pub use sensitive::{SealedArgumentsError, fill_sealed_arguments, sealed_arguments_request};
pub use served_pillar::{PillarAccess, render_pillar_of_host};
pub use served_sources::read_vault_for_host;
pub use undo::recover;
pub use validate::arguments_for;

use crate::policy;
use crate::secrets::KnownSecrets;
use crate::settings::StateSettings;
use saltern_modules::{self as modules, Context, FunctionError, FunctionOutput, Invocation};
use saltern_sls::secrets::Secrets;
use saltern_wire::cast;
use saltern_wire::catalog::{self, Runner};
use saltern_wire::job::Outcome;
use saltern_wire::sealed_call::hidden_in_return;
use std::sync::Arc;

/// The stack size of the state engine's thread, in bytes. It is large because Jinja macros and
/// includes recurse. Only the part in use is backed by memory.
pub const STACK_BYTES: usize = 64 << 20;

/// Runs a call of any function on this minion and returns its outcome, with secrets masked.
///
/// A function that may need the state tree or pillar runs on a separate thread with the state
/// engine. Dropping the future stops the call. Errors are reported in the outcome. This includes a
/// call that is rejected because the minion is in shadow mode, in which it must not change the
/// host, and a job that a blackout forbids.
pub async fn run(
    context: Context,
    settings: StateSettings,
    mut location: RunLocation,
    mut call: Invocation,
) -> Outcome {
    if let Some(dir) = &settings.cache_dir {
        modules::host::set_cache_dir(dir);
    }

    // Only a run of one of the minion's own schedules has a local jid.
    if context.job.is_some_and(|jid| jid.is_local())
        && !catalog::is_in_state_module(&call.function)
        && let Some(masters) = location.masters.take()
    {
        location.masters = Some(Arc::new(restored::UnlessRestored(masters)));
    }

    if let Err(reason) = sensitive::prepare_arguments(&context, &location, &mut call).await {
        let duration_ms = 0;
        return modules::outcome(&call.function, Err(FunctionError::Failed(reason)), duration_ms);
    }

    let hidden = Secrets::default();
    hidden.hide(hidden_in_return(&call));
    if let Some(live) = &location.live {
        live.hide(&hidden);
    }

    let mut outcome = run_opened(context, settings, location, call).await;
    hidden.mask_json(&mut outcome.value);
    outcome
}

/// Does the work of [`run`] for a `call` that has no sealed arguments.
async fn run_opened(
    context: Context,
    settings: StateSettings,
    location: RunLocation,
    call: Invocation,
) -> Outcome {
    let mut refusal = policy::refusal(&settings.salt, &call);
    if refusal.is_none() && context.job.is_some() {
        refusal = blackout_refusal(&context, &settings, &location, &call).await;
    }
    if refusal.is_none() {
        refusal = command_globs::refusal(&context, &settings, &location, &call).await;
    }

    // A run that continues after its reboot was admitted when it began.
    let has_begun = || context.job.and_then(|jid| PendingReboot::load(&location.data_dir, jid));
    if let Some(reason) = refusal.filter(|_| has_begun().is_none()) {
        let duration_ms = 0;
        return modules::outcome(&call.function, Err(FunctionError::Failed(reason)), duration_ms);
    }

    // A function that is not built in needs the engine only to be passed on to Python.
    let needs_engine = match catalog::runner_of(&call.function) {
        Some(Runner::Engine) => true,
        Some(Runner::Module) => modules::takes_host(&call.function),
        Some(Runner::Agent) => {
            location.masters.is_some()
                || modules::grains::is_setter(&call.function)
                || crate::definitions::is_function(&call.function)
        }
        None => policy::may_need_python(&call.function),
    };

    if !needs_engine && !limits::may_be_reached(&context, &settings, &call) {
        let outcome = modules::run(context, call).await;
        return KnownSecrets::load(&location.data_dir).masked(outcome);
    }

    // Evaluating a function's limits may read the pillar. The last git checkout is enough for that.
    let settings = if needs_engine { settings } else { settings.without_fetching() };

    let clock = context.clock.clone();
    let function = call.function.clone();
    let started = clock.monotonic();
    let plain_call = (context.clone(), call.clone(), location.data_dir.clone());

    // A stopper is a guard that cancels the run when it is dropped. The engine's thread puts each
    // stopper into this channel, which is never read, so they are dropped with this future.
    let (stopper_sender, _stoppers) = tokio::sync::mpsc::unbounded_channel();
    let work = move || -> Result<Option<FunctionOutput>, FunctionError> {
        let engine = Engine::with_tree_grains(context, settings, location, &call, |stopper| {
            drop(stopper_sender.send(stopper))
        })?;
        let is_unknown = catalog::find(&call.function).is_none()
            && !engine.run_context.python_may_call(&call.function);
        let result = if is_unknown {
            None
        } else if needs_engine {
            Some(engine.run_context.with_staleness(&call, engine.call(&call)))
        } else {
            modules::limits::divert(&engine.host, &call)
        };
        let shows_secrets = engine.shows_pillar(&call.function);
        result.map(|result| engine.run_context.mask_secrets(result, shows_secrets)).transpose()
    };

    // Join the thread in a blocking task. The runtime waits for such tasks at shutdown, so a
    // stopped run can finish the file that it is writing.
    let thread = std::thread::Builder::new().name("states".into()).stack_size(STACK_BYTES);
    let result =
        tokio::task::spawn_blocking(|| thread.spawn(work).ok()?.join().ok()).await.ok().flatten();

    // There is no result if the thread could not be started or has panicked.
    let result = result.unwrap_or_else(|| {
        Err(FunctionError::Failed(format!(
            "{function} stopped with an internal error; see the minion's log for the cause, and \
             please report it if it is a bug"
        )))
    });

    // The engine has found neither a limit that the call reaches, nor a module for an unknown name.
    let Some(result) = result.transpose() else {
        let (context, call, data_dir) = plain_call;
        let outcome = modules::run(context, call).await;
        return KnownSecrets::load(&data_dir).masked(outcome);
    };

    let elapsed = clock.monotonic().saturating_sub(started);
    modules::outcome(&function, result, cast::millis(elapsed))
}
