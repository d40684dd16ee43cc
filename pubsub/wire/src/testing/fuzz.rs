//! The harness that all fuzz targets share. It generates the inputs, runs the target, and prints a
//! summary. It is compiled only for tests.
//!
//! ```text
//!   #[test]
//!   fn fuzz_thing() {
//!       // Offer a valid input for the corpus.
//!       crate::keep!("thing", "small", encode(&thing()));
//!       // The closure returns whether the parser accepted the input.
//!       crate::fuzz!("thing", |bytes| decode::<Thing>(bytes).is_ok());
//!   }
//! ```
//!
//! Inputs are derived from the corpus, which is the files in `CRATE/tests/corpus/<parser>/`. A
//! script, which is a string of random bytes, picks a file and mutates it. It may flip bits,
//! delete, insert or repeat bytes, overwrite length fields, or splice in another file. Sometimes
//! the input is just random bytes. The scripts come from bolero, and `jepsen/fuzz --parsers`
//! guides them by coverage.
//!
//! - By default a target runs for less than a second. `SALTERN_FUZZ_EXECUTIONS=1000000` runs that
//!   many inputs and prints `fuzz thing: 1000000 executions, 52310 accepted`.
//! - `SALTERN_FUZZ_KEEP=1` writes the inputs given to [`keep!`](crate::keep) to the corpus, to be
//!   committed.
//! - Every corpus file is first run unchanged and must be accepted. The exception is a file whose
//!   name begins with `refused`. Such a file once triggered a bug, and only must not trigger one
//!   again.
//! - Every input must stay within the target's [`Limits`] on peak memory and steps, which depend on
//!   the input's length. The most expensive input so far is mutated further, so a run moves towards
//!   the worst case.
//!
//! A crate with fuzz targets needs `allocation-counter` as a dev-dependency. This crate cannot
//! supply it, because it replaces the global allocator.
//!
//! A target fails if it panics, and the shrunk input is then printed in hexadecimal. A target's
//! behaviour must depend only on its input, so that the same seed gives the same result. The seed
//! is printed and can be set with `BOLERO_RANDOM_SEED`.

pub use bolero;

use crate::limits::{TARGET_MEMORY_BYTES_MAX, TARGET_STEPS_MAX};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::time::Duration;

/// The maximum number of executions in a default fuzz run.
const EXECUTIONS_SHORT: usize = 20_000;

/// The maximum duration of a default fuzz run. It is short because a test suite has dozens of
/// targets.
const TIME_SHORT: Duration = Duration::from_millis(700);

/// The maximum length of a mutation script, the random bytes that choose how a corpus file is
/// mutated. It also limits the length of purely random inputs.
pub const SCRIPT_BYTES_MAX: usize = 1024;

/// The maximum length of a mutated input, in bytes. It is a few times the size of the largest
/// corpus file.
const INPUT_BYTES_MAX: usize = 64 * 1024;

/// Boundary values that often break parsers when they appear in a length field.
const BOUNDARY_LENGTHS: [u64; 16] = [
    0,
    1,
    0x7f,
    0x80,
    0xff,
    0x100,
    0x7fff,
    0xffff,
    0x1_0000,
    0x7fff_ffff,
    0xffff_ffff,
    1 << 32,
    1 << 35,
    1 << 40,
    1 << 62,
    u64::MAX,
];

/// How often the fuzzer also mutates the most expensive input so far, to search for the worst case:
/// once per this many generated inputs.
const CLIMB_EVERY: u64 = 8;

/// The memory and steps that a fuzz target may use for one input. Each limit is a fixed amount plus
/// an amount per byte of input.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The peak memory that the calling thread may allocate for the empty input, in bytes.
    pub bytes: u64,
    /// The additional peak memory allowed per byte of input, in bytes.
    pub bytes_per_byte: u64,
    /// The units of work, as counted by the parser itself, that are allowed for the empty input.
    pub steps: u64,
    /// The additional units of work allowed per byte of input.
    pub steps_per_byte: u64,
}

impl Limits {
    /// The limits for a plain decoder, which counts no steps.
    ///
    /// The fixed amount allows for serde, which reserves up to 1 MiB for each sequence that claims
    /// to be long. One byte of input may become a 72-byte value, in a vector that grows by
    /// doubling, and fuzz targets hold two decoded copies to compare them.
    pub const DECODER: Self =
        Self { bytes: 4 << 20, bytes_per_byte: 512, steps: 0, steps_per_byte: 0 };

    /// The limits for a parser that compiles a minion target. A counted repetition is expensive
    /// even in a short input, so the limits are those of the full pattern budget, plus memory for
    /// compiling one regular expression.
    pub const TARGET: Self = Self {
        bytes: TARGET_MEMORY_BYTES_MAX as u64 + (4 << 20),
        bytes_per_byte: 0,
        steps: TARGET_STEPS_MAX,
        steps_per_byte: 0,
    };
}

/// The result that a fuzz target reports for one input. A `bool` converts to it, with zero steps.
#[derive(Debug, Clone, Copy)]
pub struct Verdict {
    /// Whether the parser accepted the input.
    pub accepted: bool,
    /// The units of work that the parser counted against its budget.
    pub steps: u64,
}

impl From<bool> for Verdict {
    fn from(accepted: bool) -> Self {
        Self { accepted, steps: 0 }
    }
}

/// A function that runs a closure and returns the peak memory that the closure allocated, in bytes.
pub type Measure = fn(&mut dyn FnMut()) -> u64;

/// Runs a fuzz target, as in `fuzz!("parser", |bytes: &[u8]| -> bool)`. Use
/// `fuzz!("parser", limits, target)` if the target is not a plain decoder. See [the
/// module](crate::testing::fuzz).
#[macro_export]
macro_rules! fuzz {
    ($parser:literal, $target:expr) => {
        $crate::fuzz!($parser, $crate::testing::fuzz::Limits::DECODER, $target)
    };
    ($parser:literal, $limits:expr, $target:expr) => {{
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/corpus/", $parser);
        let measure: $crate::testing::fuzz::Measure =
            |work| ::allocation_counter::measure(work).bytes_max;
        let mut run = $crate::testing::fuzz::Run::new($parser, dir, $limits, measure, $target);
        let (executions, time) = $crate::testing::fuzz::run_limits();
        $crate::testing::fuzz::bolero::check!()
            .with_iterations(executions)
            .with_test_time(time)
            .with_max_len($crate::testing::fuzz::SCRIPT_BYTES_MAX)
            .for_each(|script: &[u8]| run.execute(script));
        run.report();
    }};
}

/// Offers a valid input to the fuzz corpus, as in `keep!("parser", "name", bytes)`. The file is
/// written only if `SALTERN_FUZZ_KEEP` is set. See [the module](crate::testing::fuzz).
#[macro_export]
macro_rules! keep {
    ($parser:literal, $name:expr, $bytes:expr) => {
        $crate::testing::fuzz::add_to_corpus(
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/corpus/", $parser),
            $name,
            &$bytes,
        )
    };
}

/// Returns the maximum number of executions and the maximum duration of a fuzz run. If
/// `SALTERN_FUZZ_EXECUTIONS` is set, it gives the number and there is no time limit. Panics if its
/// value is not a number.
#[must_use]
pub fn run_limits() -> (usize, Duration) {
    match std::env::var("SALTERN_FUZZ_EXECUTIONS") {
        Ok(requested) => {
            let executions = requested.parse();
            (
                executions
                    .unwrap_or_else(|_| panic!("SALTERN_FUZZ_EXECUTIONS={requested} is no number")),
                Duration::MAX,
            )
        }
        Err(_) => (EXECUTIONS_SHORT, TIME_SHORT),
    }
}

/// Writes `bytes` to the file `name` in the corpus directory `dir`, if `SALTERN_FUZZ_KEEP` is set.
/// Panics if the write fails.
pub fn add_to_corpus(dir: &str, name: &str, bytes: &[u8]) {
    if std::env::var_os("SALTERN_FUZZ_KEEP").is_some() {
        let write = std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(Path::new(dir).join(name), bytes));
        write.unwrap_or_else(|error| panic!("{dir}/{name}: {error}"));
    }
}

/// The state of one run of a fuzz target.
pub struct Run<F> {
    parser: &'static str,
    corpus: Vec<Vec<u8>>,
    target: F,
    limits: Limits,
    measure: Measure,
    /// The input that came closest to its limits.
    costliest: Option<Costliest>,
    scripts: u64,
    executions: u64,
    accepted: u64,
    /// The last input that failed. After bolero has finished shrinking, this is the smallest
    /// failing input that it found.
    failed: Option<Vec<u8>>,
}

/// The most expensive input of a fuzz run so far, with its peak memory and steps.
struct Costliest {
    input: Vec<u8>,
    bytes: u64,
    steps: u64,
    /// The sum of the fractions of the memory limit and the step limit that the input used.
    score: f64,
}

impl<F: FnMut(&[u8]) -> V, V: Into<Verdict>> Run<F> {
    /// Reads the corpus in `dir` and runs `target` on each file unchanged.
    ///
    /// Panics if the corpus is missing or empty, or if the target rejects a file whose name does
    /// not begin with `refused`.
    pub fn new(
        parser: &'static str,
        dir: &str,
        limits: Limits,
        measure: Measure,
        target: F,
    ) -> Self {
        let mut run = Self {
            parser,
            corpus: Vec::new(),
            target,
            limits,
            measure,
            costliest: None,
            scripts: 0,
            executions: 0,
            accepted: 0,
            failed: None,
        };

        let files = std::fs::read_dir(dir).unwrap_or_else(|error| panic!("{dir}: {error}"));
        let mut files: Vec<_> = files.flatten().map(|file| file.path()).collect();
        files.sort();

        for file in files {
            let bytes =
                std::fs::read(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
            let accepted = run.run_input(&bytes);
            let may_be_rejected =
                file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("refused"));
            assert!(
                accepted || may_be_rejected,
                "{} is refused: a corpus holds valid inputs",
                file.display()
            );
            run.corpus.push(bytes);
        }

        assert!(
            !run.corpus.is_empty(),
            "{dir} holds no input; SALTERN_FUZZ_KEEP=1 makes the target write some"
        );
        run
    }

    /// Mutates a corpus file, using the bytes of `script` as random choices, and runs the fuzz
    /// target on the result. Every few calls, it also mutates and runs the most expensive input so
    /// far.
    pub fn execute(&mut self, script: &[u8]) {
        let input = mutate(&self.corpus, script);
        self.run_input(&input);

        self.scripts += 1;
        if self.scripts.is_multiple_of(CLIMB_EVERY)
            && let Some(costliest) = &self.costliest
        {
            let input = mutate(std::slice::from_ref(&costliest.input), script);
            self.run_input(&input);
        }
    }

    /// Prints the number of executions and the cost of the most expensive input.
    pub fn report(self) {
        println!(
            "fuzz {}: {} executions, {} accepted",
            self.parser, self.executions, self.accepted
        );

        if let Some(Costliest { input, bytes, steps, .. }) = &self.costliest {
            println!(
                "  the most expensive input has {} bytes: {bytes} bytes of memory, {steps} steps",
                input.len()
            );
        }
    }

    /// Runs the target on `input` and returns whether it was accepted. Panics if the target panics
    /// or exceeds its limits.
    fn run_input(&mut self, input: &[u8]) -> bool {
        self.executions += 1;

        // Catch a panic inside the measurement, because the allocation counter does not survive
        // unwinding.
        let target = &mut self.target;
        let mut outcome = Ok(Verdict::from(false));
        let bytes = (self.measure)(&mut || {
            outcome = catch_unwind(AssertUnwindSafe(|| target(input).into()))
        });
        let Verdict { accepted, steps } = outcome.unwrap_or_else(|panic| {
            self.failed = Some(input.to_vec());
            resume_unwind(panic)
        });

        self.check_cost(input, bytes, steps);
        self.accepted += u64::from(accepted);
        accepted
    }

    /// Panics if the peak memory (`bytes`) or the work (`steps`) spent on `input` exceeded the
    /// limits. Remembers `input` if it is the most expensive one so far.
    fn check_cost(&mut self, input: &[u8], bytes: u64, steps: u64) {
        let len = input.len() as u64;
        let bytes_max = self.limits.bytes + self.limits.bytes_per_byte * len;
        let steps_max = self.limits.steps + self.limits.steps_per_byte * len;
        if bytes > bytes_max || steps > steps_max {
            self.failed = Some(input.to_vec());
            panic!(
                "{len} bytes took {bytes} bytes of memory (limit {bytes_max}) and {steps} steps \
                 (limit {steps_max})"
            );
        }

        let score = bytes as f64 / bytes_max.max(1) as f64 + steps as f64 / steps_max.max(1) as f64;
        if self.costliest.as_ref().is_none_or(|costliest| score > costliest.score) {
            self.costliest = Some(Costliest { input: input.to_vec(), bytes, steps, score });
        }
    }
}

// bolero requires unwind safety. After a panic, only the field `failed` is read.
impl<F> std::panic::UnwindSafe for Run<F> {}
impl<F> std::panic::RefUnwindSafe for Run<F> {}

impl<F> Drop for Run<F> {
    fn drop(&mut self) {
        if let Some(input) = &self.failed {
            eprintln!(
                "fuzz {}: fails on {} bytes, {}",
                self.parser,
                input.len(),
                hex::encode(input)
            );
        }
    }
}

/// A cursor over the random bytes that drive a mutation. It yields zeros once they are used up.
struct Script<'a>(&'a [u8]);

impl Script<'_> {
    fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    /// Consumes three bytes and returns a number below `end`, or 0 if `end` is 0.
    fn below(&mut self, end: usize) -> usize {
        let wide = u32::from_le_bytes([self.byte(), self.byte(), self.byte(), 0]);
        usize::try_from(wide).unwrap_or(0) % end.max(1)
    }

    fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.byte()).collect()
    }
}

/// Derives a fuzz input from `corpus`, using the bytes of `script` as random choices. An empty
/// script gives the first corpus file unchanged.
#[must_use]
pub fn mutate(corpus: &[Vec<u8>], script: &[u8]) -> Vec<u8> {
    let mut script = Script(script);
    let kind = script.byte();

    // One script in sixteen is used directly as a purely random input.
    if kind >= 240 {
        return script.0.to_vec();
    }

    let at = script.below(corpus.len());
    let mut input = corpus.get(at).cloned().unwrap_or_default();

    // Prefer one or two changes, because an input with more seldom passes a parser's first check.
    let changes = [0, 1, 1, 1, 2, 2, 3, 6][usize::from(kind % 8)];
    for _ in 0..changes {
        mutate_once(&mut input, corpus, &mut script);
        input.truncate(INPUT_BYTES_MAX);
    }

    input
}

/// Applies one mutation to `input`, using the bytes of `script` as random choices. Some mutations
/// copy from a file of `corpus`.
fn mutate_once(input: &mut Vec<u8>, corpus: &[Vec<u8>], script: &mut Script<'_>) {
    let mutation = script.byte() % 10;
    let at = script.below(input.len() + 1);
    let len = script.below(16).min(input.len() - at);

    match mutation {
        // Flip one bit.
        0 | 1 => {
            if let Some(byte) = input.get_mut(at) {
                *byte ^= 1 << (script.byte() % 8);
            }
        }
        // Replace one byte with a boundary value or a random one.
        2 => {
            let value =
                [0, 1, 0x7f, 0x80, 0xff, b' ', script.byte(), script.byte()][script.below(8)];
            if let Some(byte) = input.get_mut(at) {
                *byte = value;
            }
        }
        // Increment or decrement one byte.
        3 => {
            if let Some(byte) = input.get_mut(at) {
                *byte = byte.wrapping_add([1, 255][usize::from(script.byte() % 2)]);
            }
        }
        // Delete a range.
        4 => drop(input.drain(at..at + len)),
        5 => input.truncate(at),
        // Insert random bytes.
        6 => {
            let count = 1 + script.below(12);
            let new = script.bytes(count);
            input.splice(at..at, new);
        }
        7 => {
            // Repeat a range, sometimes often enough to make the input very long or deeply nested.
            let times = [1, 1, 2, 300][usize::from(script.byte() % 4)];
            let repeated = input[at..at + len].repeat(times);
            input.splice(at..at, repeated);
        }
        8 => {
            // Replace a range with a piece of another corpus file.
            let other = corpus.get(script.below(corpus.len())).map_or(&[][..], Vec::as_slice);
            let from = script.below(other.len() + 1);
            let to = from + script.below(other.len() - from + 1);
            input.splice(at..at + len, other[from..to].iter().copied());
        }
        _ => {
            // Overwrite a possible length field with a value within 1 of a boundary.
            let value = BOUNDARY_LENGTHS[script.below(BOUNDARY_LENGTHS.len())]
                .wrapping_add(u64::from(script.byte() % 3))
                .wrapping_sub(1);
            let width = [1, 2, 4, 8][usize::from(script.byte() % 4)];
            let big_endian = script.byte().is_multiple_of(2);
            let bytes = if big_endian { value.to_be_bytes() } else { value.to_le_bytes() };
            let bytes = if big_endian { &bytes[8 - width..] } else { &bytes[..width] };
            for (byte, new) in input.iter_mut().skip(at).zip(bytes) {
                *byte = *new;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEASURE: Measure = |work| allocation_counter::measure(work).bytes_max;

    #[test]
    fn an_input_that_exceeds_a_limit_fails_the_run() {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/corpus/target");
        let limits = Limits { bytes: 1000, bytes_per_byte: 10, steps: 100, steps_per_byte: 1 };

        // Runs a target that uses `bytes` of memory and `steps` steps for the one-byte input `!`.
        // The limits for that input are 1,010 bytes and 101 steps.
        let passes = |bytes: usize, steps: u64| {
            let mut run = Run::new("test", dir, limits, MEASURE, |input: &[u8]| {
                let is_expensive = input == b"!";
                std::hint::black_box(vec![0_u8; if is_expensive { bytes } else { 0 }]);
                Verdict { accepted: true, steps: if is_expensive { steps } else { 0 } }
            });
            catch_unwind(AssertUnwindSafe(|| run.execute(&[255, b'!']))).is_ok()
        };

        assert!(passes(1010, 101));
        assert!(!passes(1011, 101));
        assert!(!passes(1010, 102));
    }

    #[test]
    fn a_script_determines_the_mutation() {
        let corpus = vec![b"abcdef".to_vec(), b"123".to_vec()];
        assert_eq!(mutate(&corpus, &[]), b"abcdef");
        assert_eq!(mutate(&corpus, &[0, 1]), b"123");
        assert_eq!(mutate(&corpus, &[255, 9, 8]), [9, 8]);

        let flipped = mutate(&corpus, &[1, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 1]);
        assert_eq!(flipped, [b'a', b'b', b'c' ^ 2, b'd', b'e', b'f']);
        let cut = mutate(&corpus, &[1, 0, 0, 0, 5, 2, 0, 0]);
        assert_eq!(cut, b"ab");
    }

    #[test]
    fn random_scripts_give_many_different_inputs_without_panicking() {
        let corpus = vec![b"{\"a\": [1, 2, 3]}".to_vec(), vec![0; 40], Vec::new()];
        let mut seen = std::collections::BTreeSet::new();
        let mut state = 7_u32;
        for _ in 0..20_000 {
            let script: Vec<u8> = (0..40)
                .map(|_| {
                    state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                    state.to_be_bytes()[0]
                })
                .collect();
            seen.insert(mutate(&corpus, &script));
        }
        assert!(seen.len() > 5_000, "{} different inputs", seen.len());
    }

    #[test]
    fn a_panic_fails_the_run_and_records_the_input() {
        let dir = std::env::temp_dir().join(format!("saltern-fuzz-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        std::fs::write(dir.join("one"), b"good").expect("a file");
        let dir = dir.to_str().expect("a name");

        // The target panics on any input that begins with `G`.
        let mut run = Run::new("test", dir, Limits::DECODER, MEASURE, |bytes: &[u8]| {
            assert_ne!(bytes.first(), Some(&b'G'), "deliberate panic");
            true
        });
        run.execute(&[0]);
        assert_eq!((run.executions, run.accepted), (2, 2));

        // A script that begins with 255 passes its other bytes to the target unchanged.
        let panicked = catch_unwind(AssertUnwindSafe(|| run.execute(&[255, b'G', 1])));
        assert!(panicked.is_err());
        assert_eq!(run.failed.as_deref(), Some(b"G\x01".as_slice()));

        // A target that rejects a corpus file fails too.
        run.failed = None;
        let refused = catch_unwind(|| {
            Run::new("test", dir, Limits::DECODER, MEASURE, |_: &[u8]| false).report()
        });
        assert!(refused.is_err(), "a corpus holds valid inputs");
        std::fs::remove_dir_all(dir).expect("the directory is removed");
    }
}
