//! Decides what a followed job shows while it runs.
//!
//! **Invariant.** Live output shows nothing that the job's return would not. So it has the output
//! of a `cmd` function that the job calls and of `cmd` states without `no_log`. It never has the
//! output of conditions, of templates or of the programs that other functions run.

use super::engine::Engine;
use saltern_sls::compile::State;
use saltern_sls::run::FinishedState;
use saltern_wire::live::OutputSource;

impl Engine {
    /// Runs `work`, and adds these `sources` of the commands that it runs to the live output.
    pub(super) fn showing<T>(
        &self,
        sources: &'static [OutputSource],
        work: impl FnOnce() -> T,
    ) -> T {
        let live = self.run_context.location.live.as_ref().filter(|_| !sources.is_empty());
        let Some(live) = live else { return work() };

        let target = live.target(sources, &self.run_context.secrets);
        self.host.with_live_target(Some(target), work)
    }

    /// Adds a line to the live output which says that a state has started. `progress` describes the
    /// state, and has its secrets masked.
    pub(super) fn show_started(&self, progress: &str) {
        if let Some(live) = &self.run_context.location.live {
            live.note(&format!("Running {progress}"));
        }
    }

    /// Adds a line to the live output for each of the `finished` states.
    pub(super) fn show_finished(&self, finished: &[FinishedState]) {
        let Some(live) = &self.run_context.location.live else { return };
        for FinishedState { state, report, .. } in finished {
            let result = match report.result {
                Some(false) => "failed",
                None => "would change",
                Some(true) if report.has_changes() => "changed",
                Some(true) => "unchanged",
            };
            let id = self.run_context.secrets.mask(&state.id);
            live.note(&format!("Finished {} '{id}': {result}", state.full_function()));
        }
    }
}

/// Returns the streams of the commands of `state` that belong in the live output.
pub(super) fn sources_of_state(state: &State) -> &'static [OutputSource] {
    if state.module == "cmd" && state.flag("no_log") != Some(true) {
        &[OutputSource::Stdout, OutputSource::Stderr]
    } else {
        &[]
    }
}
