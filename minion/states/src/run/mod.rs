//! State runs on this host: the engine (`saltern_sls`) joined to the functions (`saltern_modules`).
//!
//! ```text
//!   state.apply ── lock ── pillar ── top ── render ── compile ── check ── apply ──▶ Salt's return
//!                          └──── from masters, or local roots ───┘   │
//!                                                     refuses what is not built in
//! ```
//!
//! **Invariants.** Pillar and all SLS are rendered and checked before the first state runs. One run
//! holds the host at a time. As a job, a run is its supervisor's process: the agent may restart
//! under it, and keeps none of its memory.
//!
//! **Caveats.** A run that is killed is not taken up again: the next one starts over
//! and finds done what was done.

mod aggregate;
mod apply;
mod assess;
mod bridge;
mod check;
mod condition;
mod engine;
mod functions;
mod lock;
mod needs;
mod pillar;
mod plan;
mod prefetch;
mod push;
mod roots;
mod shadow;
pub mod testing;

pub use assess::assess;
pub use engine::{Engine, Site};
pub use lock::progress;

use crate::policy;
use crate::secrets::KnownSecrets;
use crate::settings::StateSettings;
use saltern_modules::{self as modules, Context, FunctionError, Invocation};
use saltern_wire::cast;
use saltern_wire::catalog::{self, Runner};
use saltern_wire::job::Outcome;

/// Stack of the engine's thread, in bytes: macros and includes recurse. Only what is used is backed
/// by memory.
pub const STACK_BYTES: usize = 64 << 20;

/// Runs any call to its end, with files and pillar at hand for the functions that may want them.
/// Dropping the future stops it.
pub async fn run(
    context: Context,
    settings: StateSettings,
    site: Site,
    call: Invocation,
) -> Outcome {
    if let Some(reason) = policy::shadow_refusal(&settings.salt, &call) {
        return modules::outcome(&call.function, Err(FunctionError::Failed(reason)), 0);
    }

    let needs_engine = match catalog::runner_of(&call.function) {
        Some(Runner::Engine) => true,
        Some(Runner::Module) => modules::takes_host(&call.function),
        Some(Runner::Agent) => site.masters.is_some(),
        None => policy::is_bridged(&settings.salt, &call.function),
    };

    if !needs_engine {
        let outcome = modules::run(context, call).await;
        return KnownSecrets::load(&site.data_dir).masked(outcome);
    }

    let clock = context.clock.clone();
    let function = call.function.clone();
    let began = clock.monotonic();

    // The stopper stays in the channel, so it is dropped with this future.
    let (keep, _kept) = tokio::sync::mpsc::unbounded_channel();
    let work = move || {
        let engine = Engine::with_tree_grains(context, settings, site, &call, |stopper| {
            drop(keep.send(stopper))
        })?;
        engine.sources.without_secrets(engine.call(&call))
    };

    // The runtime waits for its blocking tasks, so a stopped run finishes the file that it is
    // writing.
    let thread = std::thread::Builder::new().name("states".into()).stack_size(STACK_BYTES);
    let result =
        tokio::task::spawn_blocking(|| thread.spawn(work).ok()?.join().ok()).await.ok().flatten();
    let result = result.unwrap_or_else(|| {
        Err(FunctionError::Failed(format!("{function} did not finish: see the minion's log")))
    });
    let took = clock.monotonic().saturating_sub(began);
    modules::outcome(&function, result, cast::millis(took))
}
