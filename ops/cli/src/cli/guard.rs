//! The options that make a minion undo a state run by itself (ADR 148).

use saltern_api_types::undo::{guard_arguments, parse_period};
use std::time::Duration;

/// The options of `saltern apply` that make a minion undo its run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::Args)]
pub struct GuardOptions {
    /// Make a minion undo its changes if it can then make no new connection to a master for this
    /// long, from 10s to 1h, or never with `none` [default: none, or 60s with --waves]
    #[arg(long, value_name = "DURATION", value_parser = parse_period)]
    pub confirm_within: Option<Duration>,
    /// Make a minion undo its changes if one of its states or health checks fails
    #[arg(long)]
    pub undo_on_failure: bool,
}

impl GuardOptions {
    /// Returns the arguments that pass these options to a state function.
    pub(super) fn arguments(self) -> Vec<String> {
        guard_arguments(self.confirm_within, self.undo_on_failure)
    }
}
