//! Many runs in parallel: each on a thread of its own, so that none sees another one's random
//! numbers.
//!
//! **Invariant.** A panic is a result like others: the run says what panicked *first*. A runtime
//! that shuts down drops its tasks, and some of those panic after it, which hides the cause.

use crate::check::Violation;
use crate::history::to_bytes;
use crate::world::{Options, REACHED, Run, RunError, run};
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind, set_hook, take_hook};
use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Threads that runs are spread over: the machines have two cores.
const THREADS: usize = 2;

/// What came of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// What was run.
    pub options: Options,
    /// Everything that it broke, in words; empty if nothing was.
    pub broken: Vec<String>,
    /// Whether all that it broke is that it showed nothing.
    pub is_empty: bool,
    /// Operations in its history.
    pub operations: usize,
    /// A digest of its history, byte for byte; zeros if there is none.
    pub digest: [u8; 32],
    /// How much simulated time it took.
    pub simulated: Duration,
}

impl fmt::Display for Outcome {
    /// What was broken, and the line that replays it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.broken.iter().try_for_each(|cause| writeln!(f, "  {cause}"))?;
        write!(f, "  again: {}", self.options)
    }
}

thread_local! {
    /// The first panic of the run on this thread, if there is a run on it.
    static FIRST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    static IS_RUN: Cell<bool> = const { Cell::new(false) };
}

/// Remembers the first panic of a run, and keeps those to itself that follow from it.
fn note_panic(info: &PanicHookInfo<'_>, usual: &dyn Fn(&PanicHookInfo<'_>)) {
    if !IS_RUN.get() {
        return usual(info);
    }

    FIRST_PANIC.with_borrow_mut(|first| {
        if first.is_none() {
            *first = Some(in_words(info));
            usual(info);
        }
    });
}

/// What panicked and where, without the directory in which this machine keeps other people's
/// source.
fn in_words(info: &PanicHookInfo<'_>) -> String {
    let payload = info.payload();
    let said = payload
        .downcast_ref::<&str>()
        .copied()
        .or(payload.downcast_ref::<String>().map(String::as_str));
    let said = said.unwrap_or("a panic without words").replace('\n', " ");
    let Some(place) = info.location() else { return said };
    let file = place.file();
    let short = file
        .split_once("/registry/src/")
        .and_then(|(_, rest)| rest.split_once('/'))
        .map_or(file, |(_, rest)| rest);
    format!("panic: {said}, at {short}:{}", place.line())
}

/// Runs one on a thread of its own: whatever it leaves behind in its thread goes with it.
///
/// # Errors
///
/// As [`run`]; a panic is [`RunError::Panicked`].
pub fn run_apart(options: Options) -> Result<Run, RunError> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = take_hook();
        set_hook(Box::new(move |info| note_panic(info, &usual)));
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

/// Runs one to its end, whatever that is.
pub fn outcome(options: Options) -> Outcome {
    outcome_of(options, &run_apart(options))
}

/// What a run came to.
pub fn outcome_of(options: Options, done: &Result<Run, RunError>) -> Outcome {
    match done {
        Ok(run) => Outcome {
            options,
            broken: run.violations.iter().map(ToString::to_string).collect(),
            is_empty: run
                .violations
                .iter()
                .all(|violation| matches!(violation, Violation::Empty(_))),
            operations: run.history.len(),
            digest: *blake3::hash(&to_bytes(&run.history)).as_bytes(),
            simulated: run.simulated,
        },
        Err(error) => {
            let simulated = match error {
                RunError::Software { at, .. } | RunError::Panicked { at, .. } => *at,
                RunError::Setup { .. } | RunError::Stuck { .. } | RunError::Read { .. } => {
                    Duration::ZERO
                }
            };

            let broken = vec![error.to_string()];
            Outcome { options, broken, is_empty: false, operations: 0, digest: [0; 32], simulated }
        }
    }
}

/// Runs all of them, two at a time, and says what came of each, in their order. `told` hears of
/// each as it ends.
pub fn run_all(all: &[Options], told: impl Fn(&Outcome) + Sync) -> Vec<Outcome> {
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::with_capacity(all.len()));
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some((at, options)) = take(&next, all) {
                    let outcome = outcome(options);
                    told(&outcome);
                    done.lock().push((at, outcome));
                }
            });
        }
    });

    let mut done = done.into_inner();
    done.sort_by_key(|(at, _)| *at);
    done.into_iter().map(|(_, outcome)| outcome).collect()
}

fn take(next: &AtomicUsize, all: &[Options]) -> Option<(usize, Options)> {
    let at = next.fetch_add(1, Ordering::Relaxed);
    all.get(at).map(|options| (at, *options))
}

/// Runs each twice; the ones whose two histories are not the same bytes, or that broke something.
pub fn differing(all: &[Options]) -> Vec<Outcome> {
    let twice: Vec<Options> = all.iter().flat_map(|options| [*options, *options]).collect();
    let outcomes = run_all(&twice, |_| ());
    let pairs =
        outcomes.chunks_exact(2).filter(|pair| pair[0] != pair[1] || !pair[0].broken.is_empty());
    pairs
        .map(|pair| {
            let mut outcome = pair[0].clone();
            if pair[0].digest != pair[1].digest {
                outcome.broken.push("the same seed gave two histories".into());
            }
            outcome
        })
        .collect()
}
