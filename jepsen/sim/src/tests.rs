//! Whole runs of the plan `classic`. More of them, and the seeds that found something once: `jepsen/sim/tests/sim/seeds.rs`.

use crate::history::{Op, to_bytes};
use crate::plan::{FAULTS_DEFAULT, Nemesis};
use crate::world::{Options, Run, run};

fn good(nemesis: Nemesis, seed: u64) -> Run {
    let run = match run(Options::new(nemesis, seed)) {
        Ok(run) => run,
        Err(error) => panic!("{error}"),
    };
    let complaints: Vec<String> = run.violations.iter().map(ToString::to_string).collect();
    assert!(complaints.is_empty(), "seed {seed}: {complaints:#?}");
    run
}

#[test]
fn the_same_seed_gives_the_same_bytes() {
    let (first, second) = (to_bytes(&good(Nemesis::Classic, 1).history), to_bytes(&good(Nemesis::Classic, 1).history));
    if first != second {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).lines().map(str::to_owned).collect::<Vec<_>>();
        let (first, second) = (text(&first), text(&second));
        let at = first.iter().zip(&second).position(|(a, b)| a != b).unwrap_or(first.len().min(second.len()));
        panic!("line {at} differs: {:?} and {:?}", first.get(at), second.get(at));
    }
}

#[test]
fn different_seeds_keep_every_promise() {
    for seed in [2, 5, 7] {
        let run = good(Nemesis::Classic, seed);
        let faults = run.history.iter().filter(|operation| matches!(operation.op, Op::Fault { .. })).count();
        assert!(faults >= FAULTS_DEFAULT, "seed {seed}: {faults} faults were made");
    }
}
