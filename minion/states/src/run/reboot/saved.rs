//! Everything that a run keeps in memory and still needs after a reboot.
//!
//! The compiled states are saved, and no SLS is rendered again. A template could give other states
//! after the reboot, and the commands in it would run twice.

use crate::run::engine::Engine;
use crate::run::faults::Faults;
use crate::run::time_limit::{Ending, TimeLimit};
use saltern_modules::{Accumulators, FunctionError, Invocation};
use saltern_sls::{Minion, Renderer};
use saltern_wire::pillar::Pillar;
use saltern_wire::{Map, Value};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// The data of an [`Engine`] that later states can observe.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedEngine {
    /// The grains, pillar and options of templates, with the changes that templates have made.
    minion: Minion,
    grains: Map,
    options: Map,
    pillar: Pillar,
    pillar_override: Map,
    /// The strings that results must not show.
    secrets: Vec<String>,
    mine: Vec<(Invocation, Result<Value, String>)>,
    /// The environment variables that states have set or removed.
    variables: BTreeMap<String, Option<String>>,
    accumulators: Accumulators,
    #[serde(default)]
    warnings: BTreeSet<String>,
    #[serde(default)]
    faults: Faults,
    time_limit: Option<TimeLimit>,
}

impl SavedEngine {
    /// Copies the data of `engine`, whose run has `time_limit`.
    ///
    /// Fails if the pillar has to be fetched and cannot be.
    pub(super) fn of(
        engine: &Engine,
        time_limit: Option<TimeLimit>,
    ) -> Result<Self, FunctionError> {
        let run_context = &engine.run_context;
        let minion = engine.renderer()?.minion_for_copy();
        let pillar = Rc::unwrap_or_clone(run_context.received_pillar()?);
        Ok(Self {
            minion,
            grains: Map::clone(&run_context.template_data.grains.borrow()),
            options: run_context.template_data.options().clone(),
            pillar,
            pillar_override: run_context.template_data.pillar_override.borrow().clone(),
            secrets: run_context.secrets.hidden(),
            mine: run_context.template_data.mine_cache.borrow().clone(),
            variables: engine.host.run_env(),
            accumulators: Accumulators::of(&engine.host),
            warnings: run_context.notes.warnings(),
            faults: engine.faults.borrow().clone(),
            time_limit,
        })
    }

    /// Puts the data into the new `engine`, and restarts the run's time limit.
    pub(super) fn restore(self, engine: &Engine, ending: &mut Ending) {
        let run_context = &engine.run_context;
        run_context.template_data.grains.replace(Arc::new(self.grains));
        run_context.template_data.restore_options(self.options);
        run_context.template_data.pillar_override.replace(self.pillar_override);
        run_context.secrets.hide(self.secrets);
        run_context.secrets.set_named(self.pillar.secrets.clone());
        run_context.template_data.master_pillar.replace(Some(Rc::new(self.pillar)));
        run_context.template_data.mine_cache.replace(self.mine);

        let renderer =
            Renderer::new(run_context.files(), run_context.templates.clone(), &self.minion);
        run_context.template_data.renderer.replace(Some(renderer));

        for (name, value) in self.variables {
            engine.host.set_variable(name, value);
        }
        self.accumulators.restore(&engine.host);
        run_context.notes.restore_warnings(self.warnings);
        engine.faults.replace(self.faults);
        if let Some(limit) = self.time_limit {
            ending.enforce_time_limit(limit);
        }
    }
}
