//! Custom grains from the file tree's `_grains` directory, and `saltutil.sync_*`.
//!
//! Custom modules need no syncing, because every call loads them from its own revision of the
//! files. Custom grains do, because the masters need them for targeting and for pillar.
//!
//! A call that only tries out a revision keeps its grains to itself, and records no sync. Rules and
//! schedules would otherwise select minions by the output of a staged module (ADR 129).

use crate::definitions::obstacles;
use crate::policy;
use crate::run::engine::{Engine, RunContext, RunLocation, failed};
use crate::settings::StateSettings;
use saltern_bridge::{CustomModules, Request};
use saltern_modules::dir::MinionDataDir;
use saltern_modules::grains;
use saltern_modules::{Args, Context, FunctionError, FunctionResult, Invocation, StopGuard};
use saltern_sls::data::from_json;
use saltern_sls::{BASE, Minion, Renderer, SourceLocation};
use saltern_system::disk::SystemDisk;
use saltern_wire::catalog;
use saltern_wire::plan::{APPLY_PLAN, AT_KEYWORD, PLAN, STAGED_KEYWORD};
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of the file in the data directory that holds the digest of each custom Python file, as
/// of the last `saltutil.sync_*`.
const SYNCED_DIGESTS_FILE: &str = "synced";

/// The kinds of custom modules that Salt syncs and a minion does not load, each with its directory.
const UNUSED_KINDS: [(&str, &str); 10] = [
    ("clouds", "_clouds"),
    ("engines", "_engines"),
    ("executors", "_executors"),
    ("log_handlers", "_log_handlers"),
    ("matchers", "_matchers"),
    ("output", "_output"),
    ("proxymodules", "_proxy"),
    ("resources", "_resources"),
    ("returners", "_returners"),
    ("thorium", "_thorium"),
];

/// The same as [`UNUSED_KINDS`], for the kinds that Salt syncs only to a masterless minion.
const UNUSED_LOCAL_KINDS: [(&str, &str); 3] =
    [("pillar", "_pillar"), ("tops", "_tops"), ("wrapper", "_wrapper")];

/// Returns whether `call` may use revisions that are not current. The check of a rollout has the
/// revisions of its plan, but not the arguments that selected them.
fn tries_out_revisions(call: &Invocation) -> bool {
    let is_set = |name: &str| call.keywords.get(name).is_some_and(|value| !value.is_null());
    match call.function.as_str() {
        PLAN | APPLY_PLAN => is_set(STAGED_KEYWORD) || is_set(AT_KEYWORD),
        function => function == "state.check",
    }
}

/// Returns the modules of `kind` that the argument `parameter` lists, or `None` if the argument
/// does not apply to that kind. A string applies to every kind, and a mapping to its keys.
///
/// Fails if the argument is neither, or if a name is not a string.
fn listed_modules(
    args: &Args,
    parameter: &str,
    kind: &str,
) -> Result<Option<Vec<String>>, FunctionError> {
    let listed = match args.get(parameter) {
        None => None,
        Some(Value::Object(by_kind)) => by_kind.get(kind),
        Some(names @ Value::String(_)) => Some(names),
        Some(other) => {
            return Err(failed(format!(
                "argument {parameter} must be a comma-separated string or a mapping such as \
                 '{{modules: [a]}}', not {other}"
            )));
        }
    };
    let Some(listed) = listed else { return Ok(None) };

    let texts = Args::default().with(parameter, listed.clone()).texts(parameter)?;
    Ok(Some(texts.iter().flat_map(|text| text.split(',')).map(str::to_owned).collect()))
}

impl Engine {
    /// Creates an engine for `call`. If the function is one that syncs grains, first runs the file
    /// tree's `_grains` modules, so that the engine has the current custom grains.
    ///
    /// `register_stopper` receives the handle that cancels the engine. It is called a second time
    /// if the grains changed and the engine had to be replaced.
    pub(in crate::run) fn with_tree_grains(
        mut context: Context,
        settings: StateSettings,
        location: RunLocation,
        call: &Invocation,
        register_stopper: impl Fn(StopGuard),
    ) -> Result<Self, FunctionError> {
        let engine = Self::at(context.clone(), settings.clone(), location.clone());
        engine.run_context.keeps_sync_private.set(tries_out_revisions(call));
        register_stopper(engine.host.stop_guard());

        // Salt's `salt-ssh` needs no sync, so a custom function expects the custom grains there.
        let is_python_over_ssh =
            engine.run_context.is_over_ssh() && policy::may_need_python(&call.function);
        if !catalog::syncs_grains(&call.function) && !is_python_over_ssh {
            return Ok(engine);
        }

        // Fail early if a git remote is unavailable. Otherwise its environments would appear not to
        // exist.
        if engine.run_context.remote.is_none() {
            engine.run_context.roots.prepare().map_err(failed)?;
        }

        // Look for custom grains in the environment that the call names, if any.
        let args = catalog::parameters_of(&call.function)
            .and_then(|parameters| Args::bind(parameters, &call.arguments, &call.keywords).ok());
        let environment = args.and_then(|args| args.text("saltenv").ok()?);
        if let Some(name) = environment {
            engine.run_context.template_data.set_option("saltenv", name.into());
        }

        // If the tree cannot be listed, the call fails for the same reason in its own form, unless
        // a freeze or another run stops it before that.
        if let Some(error) = engine.run_context.custom_python().err() {
            engine.run_context.bridged.listing_error.replace(Some(error.to_string()));
            return Ok(engine);
        }
        let Some(grains) = engine.run_context.sync_grains()? else { return Ok(engine) };

        // An engine's grains are fixed, so changed grains need a new engine.
        context.grains = Arc::new(grains);
        drop(engine);
        let engine = Self::at(context, settings, location);
        engine.run_context.keeps_sync_private.set(tries_out_revisions(call));
        register_stopper(engine.host.stop_guard());
        Ok(engine)
    }
}

impl RunContext {
    /// Implements `saltutil.sync_<kind>`: returns the names of the custom modules that changed
    /// since the last sync. For the kind `all`, returns a map from each kind to its names.
    ///
    /// A module that the `extmod_whitelist` or `extmod_blacklist` in `args` excludes is neither
    /// reported nor recorded. Jobs still load it, so the call warns.
    ///
    /// Fails if an environment does not exist, if a module would replace a built-in beacon, or if a
    /// file cannot be read or written.
    pub(in crate::run) fn sync(&self, kind: &str, args: &Args) -> FunctionResult {
        let requested = self.environment();
        let known = self.files().environments();
        if let Some(environment) =
            requested.split(',').find(|name| *name != BASE && !known.iter().any(|one| one == name))
        {
            return Err(failed(format!(
                "environment '{environment}' not found; use one of {known:?}"
            )));
        }

        let custom_python = self.custom_python()?;
        if matches!(kind, "all" | "beacons")
            && let Some(error) = obstacles::of_modules(&custom_python).pop()
        {
            return Err(failed(error));
        }

        let mut synced = self.data_directory().load_map(SYNCED_DIGESTS_FILE).unwrap_or_default();
        let mut changed = Map::new();

        // The directories are named after their kind, with a leading underscore.
        for dir in CustomModules::DIRS.into_iter().filter(|dir| kind == "all" || dir[1..] == *kind)
        {
            // If several environments have the same path, the last one wins. Forget deleted files.
            let latest: BTreeMap<_, _> =
                custom_python.files.iter().map(|(environment, path)| (path, environment)).collect();
            synced.retain(|path, _| !path.starts_with(dir) || latest.contains_key(&path));

            let whitelist = listed_modules(args, "extmod_whitelist", &dir[1..])?;
            let blacklist = listed_modules(args, "extmod_blacklist", &dir[1..])?;

            let mut names = Vec::new();
            for (path, environment) in latest.into_iter().filter(|(path, _)| path.starts_with(dir))
            {
                // `_modules/a.py` is reported as `modules.a`. The whitelist and blacklist call it
                // `a`.
                let name = path[1..].trim_end_matches(".py").replace('/', ".");
                let short_name = name.split_once('.').map_or("", |(_, rest)| rest);
                let is_in = |list: &Vec<String>| list.iter().any(|listed| listed == short_name);
                if !whitelist.as_ref().is_none_or(is_in) || blacklist.as_ref().is_some_and(is_in) {
                    synced.shift_remove(path);
                    self.notes.add_mistake(format!(
                        "{path} was not synced, but jobs still load it from the state tree; \
                         remove it there"
                    ));
                    continue;
                }

                // Report the module if its content has changed.
                let bytes =
                    self.files().read(environment, path).map_err(failed)?.unwrap_or_default();
                let digest = Value::from(blake3::hash(&bytes).to_string());
                if synced.insert(path.clone(), digest.clone()) != Some(digest) {
                    names.push(name);
                }
            }

            changed.insert(dir[1..].into(), names.into());
        }

        changed.extend(self.sync_unused(kind)?);
        if !self.keeps_sync_private.get() {
            self.store_map(SYNCED_DIGESTS_FILE, &synced)?;
        }

        // Return the list of the requested kind. `all` is not a key, so it gets the whole map.
        Ok(changed.shift_remove(kind).unwrap_or(changed.into()).into())
    }

    /// Returns an empty list for each kind of module that `kind` selects and a minion does not
    /// load. Warns if the tree has such modules.
    ///
    /// Fails if the tree cannot be listed. As in Salt, also fails if `kind` is only for masterless
    /// minions and this run gets its files from the masters.
    fn sync_unused(&self, kind: &str) -> Result<Map, FunctionError> {
        let is_local = self.remote.is_none();
        if !is_local && UNUSED_LOCAL_KINDS.iter().any(|(name, _)| *name == kind) {
            return Err(failed(format!(
                "the modules in _{kind} can only be synced to masterless minions; remove the call"
            )));
        }

        let wanted = if kind == "outputters" { "output" } else { kind };
        let local_kinds = UNUSED_LOCAL_KINDS.into_iter().filter(|_| is_local);
        let kinds = UNUSED_KINDS.into_iter().chain(local_kinds);

        let mut lists = Map::new();
        for (name, dir) in kinds.filter(|(name, _)| kind == "all" || *name == wanted) {
            for environment in self.environment().split(',') {
                if self.module_entries(environment, dir)?.iter().any(|entry| !entry.is_dir) {
                    self.notes.warn(format!(
                        "The modules in {dir} were not synced, because a minion does not load \
                         this kind of module"
                    ));
                }
            }

            let key = if kind == "all" { name } else { kind };
            lists.insert(key.into(), Value::Array(Vec::new()));
        }
        Ok(lists)
    }

    /// Runs the file tree's `_grains` modules and reports changed custom grains to the masters,
    /// unless the call only tries out its revisions.
    ///
    /// Returns the minion's complete grains if the custom grains differ from the ones that this
    /// call started with. Returns `None` if nothing changed.
    pub(in crate::run) fn sync_grains(&self) -> Result<Option<Map>, FunctionError> {
        let context = &self.templates.context;
        let salt = &self.settings.salt;
        let stored = self.data_directory().load_map(grains::CUSTOM_GRAINS_FILE).unwrap_or_default();
        let first_module = self.custom_python()?.grains();
        if first_module.is_none() && stored.is_empty() {
            return Ok(None);
        }

        let mut facts = grains::host_facts();
        let assigned = self.data_directory().grains().unwrap_or_default();
        let merged =
            |facts: &Map| grains::merge_layers(&context.id, facts, &salt.grains, &assigned);

        // Run the modules without their own previous output. Otherwise a module that appends to a
        // list would append again on every run.
        let custom = first_module
            .map(|location| self.run_grains(&location, &merged(&facts)))
            .transpose()?
            .unwrap_or_default();
        facts.extend(custom.clone());
        let all_grains = merged(&facts);

        // Compare with the agent's grains too. An earlier run may have been killed after storing
        // the custom grains but before notifying the agent.
        if custom == stored
            && custom.keys().all(|name| context.grains.get(name) == all_grains.get(name))
        {
            return Ok(None);
        }

        if !self.keeps_sync_private.get() {
            self.report_grains(&custom, &stored)?;
        }
        Ok(Some(all_grains))
    }

    /// Runs the `_grains` modules and returns the grains that they produce.
    ///
    /// The modules see `known` as the existing grains. `first` is the location of one of the
    /// modules, for error messages.
    fn run_grains(&self, first: &SourceLocation, known: &Map) -> Result<Map, FunctionError> {
        let [grains, pillar, options] = [known, &Map::new(), &*self.template_data.options()]
            .map(|map| from_json(&map.clone().into(), false));
        let minion = Minion { grains, pillar, options };

        // A built-in function that a module calls must not load the pillar, which may depend on
        // these grains and on options that the call has not applied yet.
        let renderer = Renderer::new(self.files(), self.templates.clone(), &minion);
        let outer = self.template_data.renderer.replace(Some(renderer));
        let response = self.request_salt_as(&minion, &Request::Grains);
        self.template_data.renderer.replace(outer);

        Ok(response
            .map_err(|reason| failed(first.error(reason.to_string())))?
            .as_object()
            .cloned()
            .unwrap_or_default())
    }

    /// Stores the new custom grains and makes the agent report them to the masters. If the agent
    /// fails, restores the `previous` custom grains.
    ///
    /// A masterless minion only stores the grains.
    fn report_grains(&self, custom: &Map, previous: &Map) -> Result<(), FunctionError> {
        if let Some(masters) = &self.templates.masters {
            self.store_map(grains::CUSTOM_GRAINS_FILE, custom)?;
            let refresh =
                Invocation { function: "saltutil.refresh_grains".into(), ..Invocation::default() };
            if let Err(reason) = masters.call_agent(refresh) {
                // Restore the old grains, so that the next run sees a change and tries again.
                return self
                    .store_map(grains::CUSTOM_GRAINS_FILE, previous)
                    .and(Err(failed(reason)));
            }
        } else if self.option("master").is_null() {
            // Ignore errors. A user who cannot write to the data directory still gets the grains
            // for this call.
            let _ = self.store_map(grains::CUSTOM_GRAINS_FILE, custom);
        }
        Ok(())
    }

    pub(in crate::run) fn data_directory(&self) -> MinionDataDir {
        MinionDataDir::at(Arc::new(SystemDisk), &self.bridged.data_dir)
    }

    /// Writes `map` to the file `name` in the data directory.
    fn store_map(&self, name: &str, map: &Map) -> Result<(), FunctionError> {
        MinionDataDir::open(Arc::new(SystemDisk), &self.bridged.data_dir)
            .and_then(|dir| dir.store_map(name, map))
            .map_err(failed)
    }
}
