//! The grains of a tree's `_grains`, and `saltutil.sync_*`.
//!
//! Modules need no syncing: every call takes them from its revision. Grains do, because targets and
//! pillar need them on masters.

use crate::run::engine::{Engine, Site, Sources, failed};
use crate::settings::StateSettings;
use saltern_bridge::{OwnPython, Request};
use saltern_modules::dir::Directory;
use saltern_modules::grains;
use saltern_modules::{Args, Context, FunctionError, Invocation, Outcomes, Stopper};
use saltern_pubsub::disk::SystemDisk;
use saltern_sls::data::from_json;
use saltern_sls::{BASE, Minion, Place};
use saltern_wire::catalog;
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// In the data directory: a digest of each file of the tree's Python at the last sync.
const SYNCED: &str = "synced";

impl Engine {
    /// An engine for `call` whose grains hold those of the tree. `hold` gets what stops it.
    pub(in crate::run) fn with_tree_grains(
        mut context: Context,
        settings: StateSettings,
        site: Site,
        call: &Invocation,
        hold: impl Fn(Stopper),
    ) -> Result<Self, FunctionError> {
        let engine = Self::at(context.clone(), settings.clone(), site.clone());
        hold(engine.host.stopper());
        if !catalog::syncs_grains(&call.function) {
            return Ok(engine);
        }

        let args = catalog::parameters_of(&call.function)
            .and_then(|parameters| Args::bind(parameters, &call.arguments, &call.keywords).ok());
        let environment = args.and_then(|args| args.text("saltenv").ok()?);
        engine
            .sources
            .options
            .borrow_mut()
            .extend(environment.map(|name| ("saltenv".into(), name.into())));
        let Some(grains) = engine.sources.sync_grains()? else { return Ok(engine) };
        context.grains = Arc::new(grains);
        drop(engine);
        let engine = Self::at(context, settings, site);
        hold(engine.host.stopper());
        Ok(engine)
    }
}

impl Sources {
    /// `saltutil.sync_KIND`: names what has changed since it was last called.
    pub(in crate::run) fn sync(&self, kind: &str) -> Outcomes {
        let named = self.environment();
        let known = self.files().environments();
        if let Some(environment) =
            named.split(',').find(|name| *name != BASE && !known.iter().any(|one| one == name))
        {
            return Err(failed(format!(
                "there is no environment '{environment}': name one of {known:?}"
            )));
        }

        let own = self.own_python()?;
        let mut synced = self.dir().map(SYNCED).unwrap_or_default();
        let mut changed = Map::new();
        for dir in OwnPython::DIRS.into_iter().filter(|dir| kind == "all" || dir[1..] == *kind) {
            let latest: BTreeMap<_, _> =
                own.files.iter().map(|(environment, path)| (path, environment)).collect();
            synced.retain(|path, _| !path.starts_with(dir) || latest.contains_key(&path));

            let mut names = Vec::new();
            for (path, environment) in latest.into_iter().filter(|(path, _)| path.starts_with(dir))
            {
                if !self.settings.salt.bridge {
                    return Err(failed(
                        Place { file: path.clone(), line: 1 }.needs_bridge("Python"),
                    ));
                }

                let bytes =
                    self.files().read(environment, path).map_err(failed)?.unwrap_or_default();
                let digest = Value::from(blake3::hash(&bytes).to_string());
                if synced.insert(path.clone(), digest.clone()) != Some(digest) {
                    names.push(path[1..].trim_end_matches(".py").replace('/', "."));
                }
            }

            changed.insert(dir[1..].into(), names.into());
        }

        self.keep(SYNCED, &synced)?;
        Ok(changed.shift_remove(kind).unwrap_or(changed.into()).into())
    }

    /// All grains, if those of the tree are not the ones that this call began with. By then the
    /// masters have them.
    fn sync_grains(&self) -> Result<Option<Map>, FunctionError> {
        let context = &self.templates.context;
        let salt = &self.settings.salt;
        let kept = self.dir().map(grains::OF_TREE).unwrap_or_default();
        let module = if salt.bridge { self.own_python()?.grains() } else { None };
        if module.is_none() && kept.is_empty() {
            return Ok(None);
        }

        let mut facts = grains::host_facts();
        let set = self.dir().grains().unwrap_or_default();
        let merged = |facts: &Map| grains::merged(&context.id, facts, &salt.grains, &set);

        // A module must not see what it gave the last time: one that adds to a list would add
        // again.
        let found = module
            .map(|place| self.run_grains(&place, &merged(&facts)))
            .transpose()?
            .unwrap_or_default();
        facts.extend(found.clone());
        let all = merged(&facts);

        // An earlier run may have been killed after it kept them, and before it told the agent.
        if found == kept && found.keys().all(|name| context.grains.get(name) == all.get(name)) {
            return Ok(None);
        }

        self.report_grains(&found, &kept)?;
        Ok(Some(all))
    }

    /// What the modules of `_grains` give. `first` is the place of one of them.
    fn run_grains(&self, first: &Place, known: &Map) -> Result<Map, FunctionError> {
        let [grains, pillar, options] = [known, &Map::new(), &*self.options.borrow()]
            .map(|map| from_json(&map.clone().into(), false));
        let answer = self.ask_salt_for(&Minion { grains, pillar, options }, &Request::Grains);
        Ok(answer
            .map_err(|cause| failed(first.refuse(cause.to_string())))?
            .as_object()
            .cloned()
            .unwrap_or_default())
    }

    fn report_grains(&self, found: &Map, kept: &Map) -> Result<(), FunctionError> {
        if let Some(masters) = &self.templates.masters {
            self.keep(grains::OF_TREE, found)?;
            let refresh =
                Invocation { function: "saltutil.refresh_grains".into(), ..Invocation::default() };
            if let Err(cause) = masters.call_agent(refresh) {
                // So that the next run tries again.
                return self.keep(grains::OF_TREE, kept).and(Err(failed(cause)));
            }
        } else if self.option("master").is_null() {
            // A user who may not write the data directory has the grains for this call.
            let _ = self.keep(grains::OF_TREE, found);
        }
        Ok(())
    }

    fn dir(&self) -> Directory {
        Directory::at(Arc::new(SystemDisk), &self.bridged.data_dir)
    }

    fn keep(&self, name: &str, map: &Map) -> Result<(), FunctionError> {
        Directory::open(Arc::new(SystemDisk), &self.bridged.data_dir)
            .and_then(|dir| dir.keep_map(name, map))
            .map_err(failed)
    }
}
