//! Changes the grains during a call, so that later states and templates see the new values.
//!
//! A minion with masters passes each change to its agent, which stores and reports it. A masterless
//! call writes the same file in the data directory itself.

use super::engine::{RunContext, failed};
use saltern_modules::dir::MinionDataDir;
use saltern_modules::grains::{self, Edit};
use saltern_modules::{Args, FunctionError, FunctionResult, Invocation};
use saltern_sls::data::from_json;
use saltern_system::disk::SystemDisk;
use saltern_wire::limits::FACTS_BYTES_MAX;
use saltern_wire::{Map, Value, catalog};
use std::sync::Arc;

impl RunContext {
    /// Runs one of the execution functions that set grains.
    ///
    /// Fails if its arguments are invalid, or if the change cannot be stored.
    pub(super) fn edit_grains(&self, call: &Invocation) -> FunctionResult {
        let parameters = catalog::parameters_of(&call.function).unwrap_or_default();
        let args = Args::bind(parameters, &call.arguments, &call.keywords)?;
        let mut current = Map::clone(&self.template_data.grains.borrow());
        let edit = Edit::decide(&call.function, &current, &args)?;
        if edit.values.is_empty() {
            return Ok(edit.returned.into());
        }

        edit.apply_to(&mut current);
        match &self.templates.masters {
            Some(masters) => drop(masters.call_agent(edit.to_call()).map_err(failed)?),
            None => self.store_edit(&edit, &current)?,
        }
        self.replace_grains(current);
        Ok(edit.returned.into())
    }

    /// Collects the grains again, after a state with `reload_grains`.
    ///
    /// Fails if the tree's custom grains fail, or if the stored grains cannot be read.
    pub(super) fn reload_grains(&self) -> Result<(), FunctionError> {
        let mut reloaded = match self.sync_grains()? {
            Some(grains) => grains,
            None => {
                let dir = self.data_directory();
                grains::merge_layers(
                    &self.templates.context.id,
                    &grains::facts_with_tree(&dir),
                    &self.settings.salt.grains,
                    &dir.grains().map_err(failed)?,
                )
            }
        };

        // The labels come from the masters and not from this host.
        let labels = self.template_data.grains.borrow().get("labels").cloned();
        reloaded.extend(labels.map(|labels| ("labels".to_owned(), labels)));
        self.replace_grains(reloaded);
        Ok(())
    }

    /// Writes `edit` to the data directory. `all` are the grains that result from it.
    fn store_edit(&self, edit: &Edit, all: &Map) -> Result<(), FunctionError> {
        // An agent that starts later must be able to report the grains.
        let len = Value::Object(all.clone()).to_string().len();
        if len > FACTS_BYTES_MAX {
            return Err(failed(grains::too_large(len)));
        }

        let dir = MinionDataDir::open(Arc::new(SystemDisk), &self.location.data_dir);
        let dir = dir.map_err(failed)?;
        let mut assigned = dir.grains().map_err(failed)?;
        edit.apply_to(&mut assigned);
        dir.store_grains(&assigned).map_err(failed)
    }

    /// Makes `new` the grains of this call. Only the grains that differ are replaced in the
    /// renderer, so changes that templates have made to the others survive.
    fn replace_grains(&self, new: Map) {
        let new = Arc::new(new);
        let old = self.template_data.grains.replace(Arc::clone(&new));
        let Some(renderer) = self.template_data.renderer.borrow().clone() else { return };

        for name in old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)) {
            renderer.set_grain(name, new.get(name).map(|value| from_json(value, false)));
        }
    }
}
