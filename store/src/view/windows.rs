//! Reads maintenance windows.

use crate::index::Index;
use crate::machine::automation::window;
use crate::table::automation::AutomationRow;
use crate::tables::Tables;
use saltern_model::automation::window::{WindowState, WindowView};
use saltern_model::automation::{AutomationId, DefinitionKind};
use saltern_wire::{JobId, LogicalTime};

impl Tables {
    /// Returns all maintenance windows as of the last applied log entry, sorted by name.
    pub fn windows(&self) -> Vec<WindowView> {
        let live = self.live();
        live.index.automations.rows.values().filter_map(|row| view(&live.index, row)).collect()
    }

    /// Returns the maintenance window `name` as of the last applied log entry, or `None` if there
    /// is no such window.
    pub fn window(&self, name: &AutomationId) -> Option<WindowView> {
        let live = self.live();
        view(&live.index, live.index.automations.rows.get(name)?)
    }

    /// Returns whether the state machine would find the window `name` open at the cluster time
    /// `now`. An unknown window is closed.
    pub fn is_window_open(&self, name: &AutomationId, now: LogicalTime) -> bool {
        window::is_open(&self.live().index, name, now)
    }

    /// Returns the state that the leader has stored for the window `name`. Returns `None` if it has
    /// stored none since the window was pushed, paused or resumed.
    pub fn window_state(&self, name: &AutomationId) -> Option<WindowState> {
        self.live().index.automations.rows.get(name)?.window
    }

    /// Returns the closed window for which the remaining minions of the batch job `jid` wait, or
    /// `None` if the job waits for no window.
    pub fn window_awaited_by(&self, jid: JobId) -> Option<WindowView> {
        let live = self.live();
        let index = &live.index;
        let job = index.open.get(&jid).filter(|job| !job.queued.is_empty())?;
        let name = job.batch.as_ref()?.window.as_ref()?;
        view(index, index.automations.rows.get(name)?).filter(|window| !window.open)
    }
}

/// Returns the view of the window in `row`, or `None` if the row is not a window.
fn view(index: &Index, row: &AutomationRow) -> Option<WindowView> {
    let definition = &row.automation.definition;
    let DefinitionKind::Window(times) = &definition.kind else { return None };

    let name = &definition.id;
    let state = row.window.unwrap_or_default();
    let definitions = index.automations.rows.values().map(|row| &row.automation.definition);
    let users = definitions.filter(|user| user.window() == Some(name));
    Some(WindowView {
        name: name.clone(),
        times: times.to_string(),
        open: window::is_open(index, name, index.time),
        paused: row.automation.paused.is_some(),
        pending: row.window.is_none() && row.automation.paused.is_none(),
        closes: state.closes,
        next_opening: state.next_opening,
        used_by: users.map(|user| user.id.clone()).collect(),
    })
}
