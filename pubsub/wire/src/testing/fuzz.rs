//! What all fuzz targets share: one way to make inputs, one way to run, one line that says what was
//! run. For tests only.
//!
//! ```text
//!   #[test]
//!   fn fuzz_thing() {
//!       saltern_wire::keep!("thing", "small", encode(&thing()));            a valid input for the corpus
//!       saltern_wire::fuzz!("thing", |bytes| decode::<Thing>(bytes).is_ok());   true means: accepted
//!   }
//! ```
//!
//! An input is what a random script makes of the corpus, the files in
//! `CRATE/tests/corpus/<parser>/`: mostly one of them with some bits flipped, bytes cut, inserted,
//! doubled, lengths overwritten, or another one spliced in; sometimes rubbish. The script comes
//! from bolero, so `cargo bolero test fuzz_thing` guides it by coverage where a nightly toolchain
//! is.
//!
//! - By default a target runs for less than a second. `SALTERN_FUZZ_EXECUTIONS=1000000` runs that
//!   many inputs and prints `fuzz thing: 1000000 executions, 52310 accepted`.
//! - `SALTERN_FUZZ_KEEP=1` writes what [`keep!`](crate::keep) is given to the corpus, which is then
//!   committed.
//! - Every file of a corpus is run as it is first, and has to be accepted; one whose name begins
//!   with `refused` is an input that once did harm, and only has to do none.
//! - Every input has to keep the [`Limits`] of its target: peak memory and steps, as functions of
//!   its length. The most expensive input so far is mutated further, so a run climbs towards the
//!   worst case. A crate with fuzz targets has `allocation-counter` among its dev-dependencies; as
//!   it sets the global allocator, this crate cannot bring it along.
//!
//! **Invariants.** A target that panics fails, and its shrunk input is printed in hexadecimal. What
//! a target does for one input depends on nothing else, so that the same seed
//! (`BOLERO_RANDOM_SEED`, printed) gives the same end.

pub use bolero;

use crate::limits::{TARGET_MEMORY_BYTES_MAX, TARGET_STEPS_MAX};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::time::Duration;

/// Executions of a short run, at most.
const EXECUTIONS_SHORT: usize = 20_000;

/// Time of a short run, at most. A suite has some dozens of targets.
const TIME_SHORT: Duration = Duration::from_millis(700);

/// Longest script, in bytes; also the longest rubbish.
pub const SCRIPT_BYTES_MAX: usize = 1024;

/// Longest input that comes of a mutation, in bytes: a few times the largest corpus file.
const INPUT_BYTES_MAX: usize = 64 * 1024;

/// Lengths that parsers trip over.
const LENGTHS: [u64; 16] = [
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

/// Every so many scripts, one is applied to the most expensive input too.
const CLIMB_EVERY: u64 = 8;

/// What one input may cost: a fixed amount, and so much more for each of its bytes.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Peak memory of the calling thread for the empty input, in bytes.
    pub bytes: u64,
    /// Further peak memory for each byte of input.
    pub bytes_per_byte: u64,
    /// Steps for the empty input.
    pub steps: u64,
    /// Further steps for each byte of input.
    pub steps_per_byte: u64,
}

impl Limits {
    /// The limits of a plain decoder, which counts no steps.
    ///
    /// serde reserves up to 1 MiB for each sequence that claims to be long. One byte of input may
    /// become a value of 72 bytes, in a vector that doubles, and targets hold a decoded input twice
    /// to compare it.
    pub const DECODER: Self =
        Self { bytes: 4 << 20, bytes_per_byte: 512, steps: 0, steps_per_byte: 0 };

    /// The limits of a parser that compiles a target. A counted repetition is expensive at any
    /// length, so they are those of its budget, with room for the compiler of one regular
    /// expression.
    pub const TARGET: Self = Self {
        bytes: TARGET_MEMORY_BYTES_MAX as u64 + (4 << 20),
        bytes_per_byte: 0,
        steps: TARGET_STEPS_MAX,
        steps_per_byte: 0,
    };
}

/// What a target reports about one input. A `bool` converts to it, with no steps.
#[derive(Debug, Clone, Copy)]
pub struct Verdict {
    /// Whether the parser took the input.
    pub accepted: bool,
    /// The steps that its budget counted.
    pub steps: u64,
}

impl From<bool> for Verdict {
    fn from(accepted: bool) -> Self {
        Self { accepted, steps: 0 }
    }
}

/// Runs a closure and returns the peak of the memory that it allocated, in bytes.
pub type Measure = fn(&mut dyn FnMut()) -> u64;

/// Runs a fuzz target: `fuzz!("parser", |bytes: &[u8]| -> bool)`, or
/// `fuzz!("parser", limits, target)` for one that is no plain decoder. See [the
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
        let (executions, time) = $crate::testing::fuzz::effort();
        $crate::testing::fuzz::bolero::check!()
            .with_iterations(executions)
            .with_test_time(time)
            .with_max_len($crate::testing::fuzz::SCRIPT_BYTES_MAX)
            .for_each(|script: &[u8]| run.execute(script));
        run.report();
    }};
}

/// Offers a valid input to the corpus: `keep!("parser", "name", bytes)`. See [the
/// module](crate::testing::fuzz).
#[macro_export]
macro_rules! keep {
    ($parser:literal, $name:expr, $bytes:expr) => {
        $crate::testing::fuzz::keep_in(
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/corpus/", $parser),
            $name,
            &$bytes,
        )
    };
}

/// How many executions, and for how long at most.
#[must_use]
pub fn effort() -> (usize, Duration) {
    match std::env::var("SALTERN_FUZZ_EXECUTIONS") {
        Ok(wish) => {
            let executions = wish.parse();
            (
                executions
                    .unwrap_or_else(|_| panic!("SALTERN_FUZZ_EXECUTIONS={wish} is no number")),
                Duration::MAX,
            )
        }
        Err(_) => (EXECUTIONS_SHORT, TIME_SHORT),
    }
}

/// Writes `bytes` to the corpus in `dir` if it was asked for.
pub fn keep_in(dir: &str, name: &str, bytes: &[u8]) {
    if std::env::var_os("SALTERN_FUZZ_KEEP").is_some() {
        let write = std::fs::create_dir_all(dir)
            .and_then(|()| std::fs::write(Path::new(dir).join(name), bytes));
        write.unwrap_or_else(|error| panic!("{dir}/{name}: {error}"));
    }
}

/// One target at work.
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
    /// The last input that failed: when the run ends by it, the smallest that was found.
    failed: Option<Vec<u8>>,
}

/// An input and what it cost.
struct Costliest {
    input: Vec<u8>,
    bytes: u64,
    steps: u64,
    /// The shares of the two limits that it used, added up.
    score: f64,
}

impl<F: FnMut(&[u8]) -> V, V: Into<Verdict>> Run<F> {
    /// Reads the corpus in `dir` and runs each file as it is.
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
            let accepted = run.try_one(&bytes);
            let refused =
                file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("refused"));
            assert!(
                accepted || refused,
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

    /// Runs the input that `script` makes.
    pub fn execute(&mut self, script: &[u8]) {
        let input = mutate(&self.corpus, script);
        self.try_one(&input);

        self.scripts += 1;
        if self.scripts.is_multiple_of(CLIMB_EVERY)
            && let Some(costliest) = &self.costliest
        {
            let input = mutate(std::slice::from_ref(&costliest.input), script);
            self.try_one(&input);
        }
    }

    /// Says what was run.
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

    fn try_one(&mut self, input: &[u8]) -> bool {
        self.executions += 1;

        // The panic is caught inside the measurement, which does not survive unwinding.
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

    /// Panics if `input` exceeded the limits, and remembers it if it is the most expensive one so
    /// far.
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

// bolero asks for it; after a panic nothing of a run is used but `failed`.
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

/// Reads a script. A script that has ended says zero.
struct Script<'a>(&'a [u8]);

impl Script<'_> {
    fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    /// A number below `end`, or 0 if there is none.
    fn below(&mut self, end: usize) -> usize {
        let wide = u32::from_le_bytes([self.byte(), self.byte(), self.byte(), 0]);
        usize::try_from(wide).unwrap_or(0) % end.max(1)
    }

    fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.byte()).collect()
    }
}

/// What `script` makes of `corpus`. The empty script gives the first input as it is.
#[must_use]
pub fn mutate(corpus: &[Vec<u8>], script: &[u8]) -> Vec<u8> {
    let mut script = Script(script);
    let kind = script.byte();
    if kind >= 240 {
        return script.0.to_vec();
    }

    let at = script.below(corpus.len());
    let mut input = corpus.get(at).cloned().unwrap_or_default();

    // Mostly one or two changes: more of them seldom come further than the first check.
    let changes = [0, 1, 1, 1, 2, 2, 3, 6][usize::from(kind % 8)];
    for _ in 0..changes {
        change(&mut input, corpus, &mut script);
        input.truncate(INPUT_BYTES_MAX);
    }

    input
}

/// Makes one change.
fn change(input: &mut Vec<u8>, corpus: &[Vec<u8>], script: &mut Script<'_>) {
    let change = script.byte() % 10;
    let at = script.below(input.len() + 1);
    let len = script.below(16).min(input.len() - at);
    match change {
        0 | 1 => {
            if let Some(byte) = input.get_mut(at) {
                *byte ^= 1 << (script.byte() % 8);
            }
        }
        2 => {
            let value =
                [0, 1, 0x7f, 0x80, 0xff, b' ', script.byte(), script.byte()][script.below(8)];
            if let Some(byte) = input.get_mut(at) {
                *byte = value;
            }
        }
        3 => {
            if let Some(byte) = input.get_mut(at) {
                *byte = byte.wrapping_add([1, 255][usize::from(script.byte() % 2)]);
            }
        }
        4 => drop(input.drain(at..at + len)),
        5 => input.truncate(at),
        6 => {
            let count = 1 + script.below(12);
            let new = script.bytes(count);
            input.splice(at..at, new);
        }
        7 => {
            // Something doubled, now and then so often that it is deep or long.
            let times = [1, 1, 2, 300][usize::from(script.byte() % 4)];
            let doubled = input[at..at + len].repeat(times);
            input.splice(at..at, doubled);
        }
        8 => {
            let other = corpus.get(script.below(corpus.len())).map_or(&[][..], Vec::as_slice);
            let from = script.below(other.len() + 1);
            let to = from + script.below(other.len() - from + 1);
            input.splice(at..at + len, other[from..to].iter().copied());
        }
        _ => {
            let value = LENGTHS[script.below(LENGTHS.len())]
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
        let passes = |bytes: usize, steps: u64| {
            let mut run = Run::new("test", dir, limits, MEASURE, |input: &[u8]| {
                let is_tried = input == b"!";
                std::hint::black_box(vec![0_u8; if is_tried { bytes } else { 0 }]);
                Verdict { accepted: true, steps: if is_tried { steps } else { 0 } }
            });
            catch_unwind(AssertUnwindSafe(|| run.execute(&[255, b'!']))).is_ok()
        };

        assert!(passes(1010, 101));
        assert!(!passes(1011, 101));
        assert!(!passes(1010, 102));
    }

    #[test]
    fn a_script_says_what_becomes_of_an_input() {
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
    fn every_change_is_made_and_none_fails() {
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
    fn a_harmful_input_fails_the_run_and_is_found() {
        let dir = std::env::temp_dir().join(format!("saltern-fuzz-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        std::fs::write(dir.join("one"), b"good").expect("a file");
        let dir = dir.to_str().expect("a name");
        let mut run = Run::new("test", dir, Limits::DECODER, MEASURE, |bytes: &[u8]| {
            assert_ne!(bytes.first(), Some(&b'G'), "harm");
            true
        });
        run.execute(&[0]);
        assert_eq!((run.executions, run.accepted), (2, 2));

        let harm = catch_unwind(AssertUnwindSafe(|| run.execute(&[255, b'G', 1])));
        assert!(harm.is_err());
        assert_eq!(run.failed.as_deref(), Some(b"G\x01".as_slice()));

        run.failed = None;
        let refused = catch_unwind(|| {
            Run::new("test", dir, Limits::DECODER, MEASURE, |_: &[u8]| false).report()
        });
        assert!(refused.is_err(), "a corpus holds valid inputs");
        std::fs::remove_dir_all(dir).expect("it was there");
    }
}
