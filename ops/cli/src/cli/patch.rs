//! The options with which `saltern plan` and `saltern apply` install updates instead of states.

use saltern_wire::patch::{Patch, PatchScope, RebootPolicy};

/// The options that make a plan a patch plan.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Patch options")]
// clap waives a requirement that conflicts with another argument, so the whole group must conflict.
#[group(requires = "patch", conflicts_with_all = ["words", "at", "current", "staged"])]
pub(super) struct PatchOptions {
    /// Install updates of packages instead of applying states: `security` or `all`. The plan fixes
    /// their versions, and only a rollout can apply it
    #[arg(long, value_name = "UPDATES")]
    patch: Option<PatchScope>,
    /// Update only the packages whose own or source name matches, and their dependencies. Can be
    /// repeated
    #[arg(long = "package", value_name = "GLOB")]
    packages: Vec<String>,
    /// Reboot each host after its updates: `never`, `if-needed` or `always` [default: never]
    #[arg(long, value_name = "WHEN")]
    reboot: Option<RebootPolicy>,
}

impl PatchOptions {
    /// Returns whether `--patch` was given.
    pub(super) fn is_wanted(&self) -> bool {
        self.patch.is_some()
    }

    /// Returns the unparsed arguments of `state.plan`. There are none without `--patch`.
    pub(super) fn words(&self) -> Vec<String> {
        let Some(scope) = self.patch else { return Vec::new() };
        let reboot = self.reboot.unwrap_or_default();
        let keywords = Patch { scope, packages: self.packages.clone(), reboot }.to_keywords();

        let texts = keywords.iter().filter_map(|(name, value)| Some((name, value.as_str()?)));
        texts.map(|(name, text)| format!("{name}={text}")).collect()
    }
}
