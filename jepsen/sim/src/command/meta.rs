//! `saltern-sim meta` checks determinism. It runs each seed twice, and the two histories must be
//! identical.

use crate::parallel::check_determinism;
use crate::{Nemesis, Options};
use clap::Args;
use std::process::ExitCode;

#[derive(Args)]
pub(super) struct MetaArgs {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds; each runs with the nemeses `classic` and `full`
    #[arg(long, default_value_t = 3)]
    count: u64,
    /// Number of faults to inject in each run
    #[arg(long, default_value_t = 5)]
    steps: usize,
}

impl MetaArgs {
    pub(super) fn run(&self) -> ExitCode {
        let seeds = self.seed..self.seed.saturating_add(self.count);
        let all: Vec<Options> = seeds
            .flat_map(|seed| {
                [Nemesis::Classic, Nemesis::Full].map(|nemesis| Options::new(nemesis, seed))
            })
            .map(|options| Options { faults: self.steps, ..options })
            .collect();
        let failures = check_determinism(&all);
        failures.iter().for_each(|outcome| println!("{outcome}"));
        println!(
            "{} runs made twice, {} of them not the same or broken",
            all.len(),
            failures.len()
        );
        if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}
