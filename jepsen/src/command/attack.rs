//! `saltern-jepsen attack`: runs all network attacks, and then the expensive inputs, against real
//! processes.

use crate::attack;
use clap::Args;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Args)]
pub(super) struct AttackArgs {
    /// Seed for the attackers' random payloads and source addresses
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Duration of the attack, in seconds
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// Number of minions that run jobs during the attack (at least 2)
    #[arg(long, default_value_t = 8)]
    minions: usize,
}

impl AttackArgs {
    /// Runs both attacks and prints their reports. Returns a failure code if either found a
    /// violation.
    pub(super) fn run(&self) -> anyhow::Result<ExitCode> {
        let time = Duration::from_secs(self.seconds);
        let options = attack::Options { seed: self.seed, time, minions: self.minions };
        let report = super::runtime()?.block_on(attack::run(options))?;
        println!("{report}");
        let cost = super::runtime()?.block_on(attack::cost::run(attack::cost::ATTACKED))?;
        println!("{cost}");
        Ok(if report.violations().is_empty() && cost.violations().is_empty() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }
}
