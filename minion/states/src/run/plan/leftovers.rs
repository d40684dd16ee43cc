//! Finds leftovers: files, packages and services that an earlier run managed, that are still on the
//! host, and that the state tree no longer mentions.
//!
//! A resource is identified by its kind and name alone, so it does not matter which ID or SLS
//! declares it. It is compared with the highstate, because only that has all of a host's states. An
//! SLS that was applied by name and is not in the top file keeps its resources until it is applied
//! without them or is deleted.
//!
//! **Invariants.** Nothing here changes the host. In a doubtful case, a resource is not reported.

use super::applied::AppliedRecord;
use crate::run::apply::Applying;
use crate::run::engine::Engine;
use crate::run::options::RunOptions;
use saltern_modules::{self as modules, Args, FunctionError, Invocation};
use saltern_sls::compile::{Low, State};
use saltern_sls::data::{fnmatch, pairs, python_str};
use saltern_sls::run::Run;
use saltern_wire::Value;
use saltern_wire::plan::{Leftover, ResourceKind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The number of recorded resources above which those outside the latest run are forgotten.
/// Without a limit, names that contain a date would accumulate forever.
const RESOURCES_MAX: usize = 20_000;

/// The state functions that put a resource on the host. Those that only edit a file, such as
/// `file.append`, do not own it.
const OWNING_FUNCTIONS: [&str; 13] = [
    "file.copy",
    "file.decode",
    "file.directory",
    "file.hardlink",
    "file.managed",
    "file.mknod",
    "file.recurse",
    "file.serialize",
    "file.symlink",
    "pkg.installed",
    "pkg.latest",
    "service.enabled",
    "service.running",
];

/// The state functions that retire a resource.
const RETIRING_FUNCTIONS: [&str; 5] =
    ["file.absent", "pkg.purged", "pkg.removed", "service.dead", "service.disabled"];

/// The arguments with which a run has other states than the host's highstate.
const SELECTING_ARGUMENTS: [&str; 3] = ["mods", "exclude", "pillar"];

/// The kind and the normalised name of a resource.
type ResourceId = (ResourceKind, String);

/// The environment and the name of an SLS.
type SlsId = (String, String);

/// The files, packages and services that runs have managed on this host.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ManagedResources {
    resources: BTreeMap<ResourceId, Managed>,
    /// The SLS files of the latest highstate.
    top: BTreeSet<SlsId>,
}

/// The origin of one managed resource.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Managed {
    /// The state function that last managed the resource.
    function: String,
    /// The SLS that last managed the resource.
    sls: SlsId,
    /// The SLS files that mention the resource, were applied by name, and are not in the highstate.
    outside_top: BTreeSet<SlsId>,
}

/// The way in which the states of a run were selected from the tree.
struct Selection {
    /// Whether the top file selected the states.
    is_highstate: bool,
    /// The SLS files that the call names.
    named: Vec<SlsId>,
    /// Whether the run has all states of the selection.
    is_complete: bool,
}

/// The resources that a set of states refers to in any way.
#[derive(Default)]
struct Mentions {
    resources: BTreeSet<ResourceId>,
    paths: BTreeSet<PathBuf>,
    /// The directories whose whole content a state manages.
    trees: BTreeSet<PathBuf>,
}

impl Applying<'_> {
    /// Returns how the call selects its states, or `None` if they are not the tree's usual ones.
    fn selection(&self) -> Option<Selection> {
        let RunOptions { verb, args, .. } = *self.options;

        // The states of `state.single`, or those that need `pillar=`, are missing from the next
        // highstate although the tree has not changed.
        let is_from_tree = matches!(
            verb,
            "apply" | "apply_plan" | "deploy" | "highstate" | "run_request" | "sls" | "sls_id"
        );
        if !is_from_tree || args.non_empty("pillar").is_some() {
            return None;
        }

        let mods = args.texts("mods").unwrap_or_default().join(",");
        let names = mods.split(',').map(str::trim).filter(|name| !name.is_empty());
        let is_highstate = args.get("mods").is_none();
        let is_filtered = ["exclude", "whitelist"].iter().any(|name| args.get(name).is_some())
            || (is_highstate && args.get("saltenv").is_some())
            || !self.engine.disabled_runs().is_empty();

        Some(Selection {
            is_highstate,
            named: names.map(|name| (self.engine.run_context.environment(), name.into())).collect(),
            is_complete: !is_filtered,
        })
    }

    /// Adds the resources of the real `run` to `record`. `was_called` tells whether the function of
    /// a state was called, which its requisites and conditions may have prevented.
    pub(super) fn record_managed(
        &self,
        record: &mut ManagedResources,
        run: &Run,
        was_called: impl Fn(&State) -> bool,
    ) {
        let Some(selection) = self.selection() else { return };

        let effective = run.finished().iter().filter(|finished| {
            let report = &finished.report;
            was_called(&finished.state) && (!report.is_failure() || report.has_changes())
        });
        for state in effective.map(|finished| &*finished.state) {
            let function = state.full_function();
            if RETIRING_FUNCTIONS.contains(&function.as_str()) {
                for id in resources_of(state) {
                    record.resources.remove(&id);
                }
            }
            if !OWNING_FUNCTIONS.contains(&function.as_str()) || state.flag("no_log") == Some(true)
            {
                continue;
            }

            // A name with a secret in it must not reach the disk.
            for id in resources_of(state) {
                if self.engine.run_context.secrets.mask(&id.1) == id.1 {
                    let managed = record.resources.entry(id).or_default();
                    managed.function.clone_from(&function);
                    managed.sls = sls_of(state);
                }
            }
        }

        let states: Vec<&State> = run.states().iter().map(|state| &**state).collect();
        record.update_origins(&selection, &states);
        if record.resources.len() > RESOURCES_MAX {
            let current: BTreeSet<_> = states.into_iter().flat_map(resources_of).collect();
            record.resources.retain(|id, _| current.contains(id));
        }
    }
}

impl Engine {
    /// Returns whether the latest highstate that was applied here had states from `environment`.
    pub(in crate::run) fn highstate_has_used(&self, environment: &str) -> bool {
        AppliedRecord::load(&self.data_dir).managed.top.iter().any(|(name, _)| name == environment)
    }

    /// Returns the leftovers of this host, sorted by kind and name. `low` are the states that a
    /// call with `args` has selected.
    ///
    /// Fails if these are not the highstate, or if the installed packages cannot be listed.
    pub(super) fn find_leftovers(&self, args: &Args, low: &Low) -> Result<Vec<Leftover>, String> {
        if let Some(name) = SELECTING_ARGUMENTS.iter().find(|name| args.get(name).is_some()) {
            return Err(format!(
                "leftovers can only be found in the whole highstate, but this call has the \
                 argument {name}; leave out SLS names, exclude and pillar"
            ));
        }

        let mut mentions = Mentions::default();
        low.states().for_each(|state| mentions.add_state(state));
        let rendered = rendered_sls(low.states());
        let environment = args.get("saltenv").and_then(Value::as_str);
        let disabled = self.disabled_runs();

        // This run cannot speak for states that it has not rendered, so their resources count as
        // mentioned.
        let record = AppliedRecord::load(&self.data_dir).managed;
        for (id, managed) in &record.resources {
            let mut outside_top = managed.outside_top.iter();
            let is_out_of_reach = environment.is_some_and(|name| name != managed.sls.0)
                || disabled.iter().any(|glob| fnmatch(glob, &managed.function))
                || outside_top.any(|sls| !rendered.contains(sls) && self.may_have_sls(sls));
            if is_out_of_reach {
                mentions.add(id.clone());
            }
        }

        let mut packages = None;
        let mut leftovers = Vec::new();
        for (id, managed) in record.resources {
            if mentions.covers(&id) {
                continue;
            }

            let (kind, name) = id;
            let exists = self.has_resource(kind, &name, &mut packages);
            if exists.map_err(|error| format!("cannot check the leftover {name}: {error}"))? {
                leftovers.push(Leftover { kind, name, sls: managed.sls.1 });
            }
        }
        Ok(leftovers)
    }

    /// Implements `state.dismiss_leftovers`: forgets the leftovers whose name matches one of the
    /// globs in the argument `names`, and returns them.
    ///
    /// Fails if the leftovers cannot be found or the record cannot be written.
    pub(super) fn dismiss_leftovers(
        &self,
        args: &Args,
        low: &Low,
    ) -> Result<Vec<Leftover>, String> {
        let globs = args.texts("names").map_err(|error| error.0)?;
        let mut leftovers = self.find_leftovers(args, low)?;
        leftovers.retain(|Leftover { name, .. }| {
            globs.iter().any(|glob| glob == name || fnmatch(glob, name))
        });

        AppliedRecord::update_durably(&self.data_dir, |applied| {
            for Leftover { kind, name, .. } in &leftovers {
                applied.managed.resources.remove(&(*kind, name.clone()));
            }
        })
        .map_err(|error| {
            format!("cannot record the dismissal in the minion's data directory: {error}")
        })?;
        Ok(leftovers)
    }

    /// Returns whether the state tree has this SLS, or cannot be read.
    fn may_have_sls(&self, (environment, sls): &SlsId) -> bool {
        let stem = sls.replace('.', "/");
        [format!("{stem}.sls"), format!("{stem}/init.sls")]
            .iter()
            .any(|path| !matches!(self.host.tree().file(environment, path), Ok(None)))
    }

    /// Returns whether a file exists, a package is installed, or a service is running or enabled.
    /// `packages` caches the result of `pkg.list_pkgs`.
    fn has_resource(
        &self,
        kind: ResourceKind,
        name: &str,
        packages: &mut Option<Value>,
    ) -> Result<bool, FunctionError> {
        let call = |function: &str, arguments: Vec<Value>| {
            let call = Invocation { function: function.into(), arguments, ..Invocation::default() };
            modules::call(&self.host, &call).map(|returned| returned.value)
        };

        match kind {
            ResourceKind::File => Ok(matches!(self.host.symlink_metadata(name), Ok(Some(_)))),
            ResourceKind::Package => {
                if packages.is_none() {
                    *packages = Some(call("pkg.list_pkgs", Vec::new())?);
                }
                Ok(packages.as_ref().is_some_and(|installed| installed.get(name).is_some()))
            }
            ResourceKind::Service => {
                let holds = |function| call(function, vec![name.into()]).map(|value| value == true);
                Ok(holds("service.available")?
                    && (holds("service.status")? || holds("service.enabled")?))
            }
        }
    }
}

impl ManagedResources {
    /// Records which SLS files outside the highstate mention each resource, after a run of
    /// `states`.
    fn update_origins(&mut self, selection: &Selection, states: &[&State]) {
        let mut rendered = rendered_sls(states.iter().copied());
        rendered.extend(selection.named.iter().cloned());
        if selection.is_highstate || selection.is_complete {
            for managed in self.resources.values_mut() {
                managed.outside_top.retain(|sls| !rendered.contains(sls));
            }
        }

        if selection.is_highstate {
            if selection.is_complete {
                self.top.clear();
            }
            self.top.extend(rendered);
            return;
        }

        for state in states.iter().filter(|state| !self.top.contains(&sls_of(state))) {
            for id in resources_of(state) {
                if let Some(managed) = self.resources.get_mut(&id) {
                    managed.outside_top.insert(sls_of(state));
                }
            }
        }
    }
}

impl Mentions {
    fn add(&mut self, (kind, name): ResourceId) {
        match kind {
            ResourceKind::File => self.paths.insert(name.into()),
            ResourceKind::Package | ResourceKind::Service => self.resources.insert((kind, name)),
        };
    }

    /// Adds the resources of `state`, and the paths that it uses, such as the target of a link.
    fn add_state(&mut self, state: &State) {
        resources_of(state).into_iter().for_each(|id| self.add(id));

        let paths = |key| state.list(key).into_iter().map(|path| PathBuf::from(python_str(&path)));
        let used = ["name", "source", "target"].into_iter().flat_map(paths);
        self.paths.extend(used.filter(|path| path.is_absolute()));

        let manages_tree = match state.module.as_str() {
            "archive" | "git" => true,
            "file" => {
                matches!(state.function.as_str(), "absent" | "copy" | "recurse")
                    || state.flag("clean") == Some(true)
            }
            _ => false,
        };
        if manages_tree {
            let roots = ["name", "target"].into_iter().flat_map(paths);
            self.trees.extend(roots.filter(|path| path.is_absolute()));
        }
    }

    /// Returns whether the resource is mentioned. A path also is if it contains a mentioned path,
    /// or lies in a managed tree.
    fn covers(&self, id: &ResourceId) -> bool {
        if id.0 != ResourceKind::File {
            return self.resources.contains(id);
        }

        // The descendants of a path directly follow it in the order of paths.
        let path = Path::new(&id.1);
        self.paths.range(path.to_path_buf()..).next().is_some_and(|next| next.starts_with(path))
            || path.ancestors().any(|ancestor| self.trees.contains(ancestor))
    }
}

/// Returns the files, packages or services that `state` is about.
fn resources_of(state: &State) -> Vec<ResourceId> {
    match state.module.as_str() {
        "file" if state.name.starts_with('/') => {
            let path: PathBuf = Path::new(&state.name).components().collect();
            vec![(ResourceKind::File, path.display().to_string())]
        }
        "service" => {
            vec![(ResourceKind::Service, state.name.trim_end_matches(".service").into())]
        }
        "pkg" => {
            // An item is a name, or a map from names to versions or sources.
            let has_list = |key: &&str| state.chunk.get(*key).is_some_and(|list| !list.is_none());
            let key = ["pkgs", "sources"].into_iter().find(has_list).unwrap_or("name");
            let mut names = Vec::new();
            for item in state.list(key) {
                names.extend(item.as_str().map(str::to_owned));
                names.extend(pairs(&item).iter().map(|(name, _)| python_str(name)));
            }
            names.into_iter().map(|name| (ResourceKind::Package, name)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the SLS that declares `state`.
fn sls_of(state: &State) -> SlsId {
    (state.chunk.get("__env__").map(python_str).unwrap_or_default(), state.sls.clone())
}

/// Returns the SLS files that declare or include `states`.
fn rendered_sls<'a>(states: impl Iterator<Item = &'a State>) -> BTreeSet<SlsId> {
    let mut rendered = BTreeSet::new();
    for state in states {
        let (environment, sls) = sls_of(state);
        for including in state.list("__sls_included_from__") {
            rendered.insert((environment.clone(), python_str(&including)));
        }
        rendered.insert((environment, sls));
    }
    rendered
}
