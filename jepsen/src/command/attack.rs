//! `saltern-jepsen attack`: the attack list over real processes.

use crate::attack;
use clap::Args;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Args)]
pub(super) struct AttackList {
    /// Decides the bytes and the addresses of the strikes
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How long the attack takes, in seconds
    #[arg(long, default_value_t = 300)]
    seconds: u64,
    /// Minions of the fleet that works meanwhile
    #[arg(long, default_value_t = 8)]
    minions: usize,
}

impl AttackList {
    pub(super) fn run(&self) -> anyhow::Result<ExitCode> {
        let time = Duration::from_secs(self.seconds);
        let options = attack::Options { seed: self.seed, time, minions: self.minions };
        let report = super::runtime()?.block_on(attack::run(options))?;
        println!("{report}");
        let cost = super::runtime()?.block_on(attack::cost::run(attack::cost::ATTACKED))?;
        println!("{cost}");
        Ok(if report.faults().is_empty() && cost.faults().is_empty() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }
}
