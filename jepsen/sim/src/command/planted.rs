//! `saltern-sim planted` switches on known bugs in the product and checks that the simulation
//! catches them.
//!
//! The last line of output gives the number of bugs. If that line is missing, the command was
//! interrupted.

use crate::hunt::{HUNTS, Hunt, SEEDS_MAX};
use anyhow::Context;
use clap::Args;
use saltern_wire::testing::planted;
use std::process::ExitCode;

#[derive(Args)]
pub(super) struct PlantedArgs {
    /// Names of the bugs to plant [default: all that the simulation can reach]
    names: Vec<String>,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum number of seeds to try for each bug
    #[arg(long, default_value_t = SEEDS_MAX)]
    seeds_max: u64,
}

impl PlantedArgs {
    /// Switches on each known bug in turn, runs simulations until one detects it, and prints its
    /// row of the table in RESULTS.md. The exit code is 1 if any bug was not caught.
    ///
    /// Fails if a bug's name is unknown or a child process cannot be run.
    pub(super) fn run(&self) -> anyhow::Result<ExitCode> {
        let named: Vec<Hunt> = self
            .names
            .iter()
            .map(|name| planted::by_name(name).map(Hunt::for_bug))
            .collect::<Result<_, _>>()?;
        let hunts = if named.is_empty() { HUNTS.to_vec() } else { named };
        let program = std::env::current_exe().context("where this program is")?;
        let all = hunts.len();

        let mut missed = 0;
        for hunt in hunts {
            let result = hunt.run(&program, self.seed, self.seeds_max)?;
            println!("{result}");
            if let Some(failing_run) = &result.failing_run {
                eprintln!("  again: {failing_run}");
            }
            missed += usize::from(!result.is_caught());
        }

        println!("{all} bugs, {missed} of them not caught");
        Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}
