//! `saltern-sim planted`: breaks the product on purpose and looks whether the simulation notices.
//!
//! The last line says how many bugs were hunted: without it the command was interrupted.

use crate::hunt::{HUNTS, Hunt, SEEDS_MAX};
use anyhow::Context;
use clap::Args;
use saltern_wire::testing::planted;
use std::process::ExitCode;

#[derive(Args)]
pub(super) struct Planted {
    /// Which bugs, by name [default: all that the simulation can reach]
    names: Vec<String>,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many seeds are tried for each
    #[arg(long, default_value_t = SEEDS_MAX)]
    seeds_max: u64,
}

impl Planted {
    /// Prints one row of the table in RESULTS.md for each.
    pub(super) fn run(&self) -> anyhow::Result<ExitCode> {
        let named: Vec<Hunt> = self
            .names
            .iter()
            .map(|name| planted::by_name(name).map(Hunt::of))
            .collect::<Result<_, _>>()?;
        let hunts = if named.is_empty() { HUNTS.to_vec() } else { named };
        let program = std::env::current_exe().context("where this program is")?;
        let all = hunts.len();

        let mut missed = 0;
        for hunt in hunts {
            let caught = hunt.run(&program, self.seed, self.seeds_max)?;
            println!("{caught}");
            if let Some(by) = &caught.by {
                eprintln!("  again: {by}");
            }
            missed += usize::from(!caught.is_caught());
        }

        println!("{all} bugs, {missed} of them not caught");
        Ok(if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}
