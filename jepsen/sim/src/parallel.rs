//! Runs many simulations in parallel. Each gets a new thread, so that runs cannot affect each
//! other's random numbers.
//!
//! **Invariant.** A panic is reported as a run's result, with the message of the *first* panic. A
//! runtime that shuts down drops its tasks, and the panics that this can cause would hide the real
//! reason.

use crate::check::Violation;
use crate::history::to_bytes;
use crate::volume::Volume;
use crate::world::{Options, REACHED, Run, RunError, run};
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The number of simulations that run at once. The test machines have two cores.
const THREADS: usize = 2;

/// The summary of one simulation run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SimOutcome {
    /// The options of the run.
    pub options: Options,
    /// The run's violations, or the error that ended it, as text. Empty if the run passed.
    pub violations: Vec<String>,
    /// Whether the run has no violations other than `Violation::Empty`, which means that it did too
    /// little to prove anything.
    pub is_vacuous: bool,
    /// The number of operations in the run's history.
    pub operations: usize,
    /// The BLAKE3 hash of the serialized history, or zeros if the run ended with an error.
    pub digest: [u8; 32],
    /// The simulated duration of the run.
    pub simulated: Duration,
    /// The faults and reactions of the run, or zeros if it ended with an error.
    pub volume: Volume,
}

impl fmt::Display for SimOutcome {
    /// Writes the violations, and then the command line that replays the run.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.violations.iter().try_for_each(|violation| writeln!(f, "  {violation}"))?;
        write!(f, "  again: {}", self.options)
    }
}

thread_local! {
    /// The message of the first panic of the simulation on this thread.
    static FIRST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    /// Whether this thread runs a simulation.
    static IS_RUN: Cell<bool> = const { Cell::new(false) };
}

/// Records and prints the first panic of a simulation, and suppresses the later ones. Panics on
/// other threads go to `default_hook`.
fn record_panic(info: &PanicHookInfo<'_>, default_hook: &dyn Fn(&PanicHookInfo<'_>)) {
    if !IS_RUN.get() {
        default_hook(info);
        return;
    }

    FIRST_PANIC.with_borrow_mut(|first| {
        if first.is_none() {
            *first = Some(describe_panic(info));
            default_hook(info);
        }
    });
}

/// Formats a panic's message and location on one line. The path of the Cargo registry is removed,
/// because it differs between hosts.
fn describe_panic(info: &PanicHookInfo<'_>) -> String {
    let payload = info.payload();
    let message = payload
        .downcast_ref::<&str>()
        .copied()
        .or(payload.downcast_ref::<String>().map(String::as_str));
    let message = message.unwrap_or("a panic without words").replace('\n', " ");

    let Some(location) = info.location() else { return message };
    let file = location.file();
    let short_path = file
        .split_once("/registry/src/")
        .and_then(|(_, rest)| rest.split_once('/'))
        .map_or(file, |(_, rest)| rest);
    format!("panic: {message}, at {short_path}:{}", location.line())
}

/// Runs one simulation on a new thread, so that no thread-local state carries over between runs.
///
/// Fails if the simulation cannot be set up or completed, and with [`RunError::Panicked`] if it
/// panics.
pub fn run_on_new_thread(options: Options) -> Result<Run, RunError> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let default_hook = take_hook();
        set_hook(Box::new(move |info| record_panic(info, &default_hook)));
    });

    let panicked = |(at, cause): (Duration, Option<String>)| RunError::Panicked {
        seed: options.seed,
        at,
        cause: cause.unwrap_or_else(|| "panicked at an unknown location".into()),
    };
    let thread = std::thread::spawn(move || {
        IS_RUN.set(true);
        catch_unwind(AssertUnwindSafe(|| run(options)))
            .map_err(|_| (REACHED.get(), FIRST_PANIC.take()))
    });
    thread.join().unwrap_or(Err((Duration::ZERO, None))).map_err(panicked)?
}

/// Runs one simulation on a new thread and summarizes it. Errors and panics are reported as
/// violations.
pub fn run_and_summarize(options: Options) -> SimOutcome {
    summarize_run(options, &run_on_new_thread(options))
}

/// Summarizes the result of the simulation run with `options`. An error becomes the summary's only
/// violation.
///
/// A run is vacuous if all its violations only say that it exercised too little. The digest of the
/// history shows whether two runs were identical.
pub fn summarize_run(options: Options, result: &Result<Run, RunError>) -> SimOutcome {
    match result {
        Ok(run) => SimOutcome {
            options,
            violations: run.violations.iter().map(ToString::to_string).collect(),
            is_vacuous: run
                .violations
                .iter()
                .all(|violation| matches!(violation, Violation::Empty(_))),
            operations: run.history.len(),
            digest: *blake3::hash(&to_bytes(&run.history)).as_bytes(),
            simulated: run.simulated,
            volume: Volume::of(&run.history),
        },
        Err(error) => {
            let simulated = match error {
                RunError::Software { at, .. } | RunError::Panicked { at, .. } => *at,
                RunError::Setup { .. } | RunError::Stuck { .. } | RunError::Read { .. } => {
                    Duration::ZERO
                }
            };

            let violations = vec![error.to_string()];
            SimOutcome {
                options,
                violations,
                volume: Volume::default(),
                is_vacuous: false,
                operations: 0,
                digest: [0; 32],
                simulated,
            }
        }
    }
}

/// Runs a simulation for each of `all`, two at a time, and returns the summaries in the same order.
/// Calls `on_finished` as each run ends.
pub fn run_all(all: &[Options], on_finished: impl Fn(&SimOutcome) + Sync) -> Vec<SimOutcome> {
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::with_capacity(all.len()));
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some((index, options)) = claim_next(&next, all) {
                    let outcome = run_and_summarize(options);
                    on_finished(&outcome);
                    done.lock().push((index, outcome));
                }
            });
        }
    });

    let mut done = done.into_inner();
    done.sort_by_key(|(index, _)| *index);
    done.into_iter().map(|(_, outcome)| outcome).collect()
}

/// Claims the next run that no thread has started, and returns its index and options.
fn claim_next(next: &AtomicUsize, all: &[Options]) -> Option<(usize, Options)> {
    let index = next.fetch_add(1, Ordering::Relaxed);
    all.get(index).map(|options| (index, *options))
}

/// Runs each simulation twice, to check determinism. Returns the summaries of those that differ
/// between the two runs or have violations.
pub fn check_determinism(all: &[Options]) -> Vec<SimOutcome> {
    let twice: Vec<Options> = all.iter().flat_map(|options| [*options, *options]).collect();
    let outcomes = run_all(&twice, |_| ());
    let pairs = outcomes
        .as_chunks::<2>()
        .0
        .iter()
        .filter(|pair| pair[0] != pair[1] || !pair[0].violations.is_empty());
    pairs
        .map(|pair| {
            let mut outcome = pair[0].clone();
            if pair[0].digest != pair[1].digest {
                outcome.violations.push("the same seed gave two histories".into());
            }
            outcome
        })
        .collect()
}
