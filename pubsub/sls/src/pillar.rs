//! Builds a minion's pillar from a pillar tree. The top file selects SLS files, which are rendered
//! and merged together with their includes.
//!
//! **Invariants.** If one file does not render, the whole pillar fails. A state could not tell a
//! partial pillar from a complete one.

pub use crate::controls::{
    BLACKOUT_KEY, BLACKOUT_WHITELIST_KEY, DISABLED_RUNS_GRAIN, blackout_in, controls,
    disabled_runs_in, test_mode_in,
};
pub use crate::exposure::{EXTERNAL_PATH_KEYS, Exposure, find_exposures};
pub use crate::jinja::{MINE_FUNCTIONS, RUNNER_FUNCTIONS};

use crate::data::{
    MARKS_KEY, Map, MergeStrategy, Value, deep_copy, get, items, lookup_path, map_of,
    merge_in_place, pairs, python_str,
};
use crate::error::{Error, SourceLocation};
use crate::guard::Harm;
use crate::jinja::{Document, Renderer, missing_sls};
use crate::top::{self, SlsSelection};
use crate::tree::resolve_include;
use indexmap::IndexMap;
use saltern_wire::id::MASTER_ID;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

/// The execution functions that a master runs on its host for a pillar template, if it has
/// `pillar_host_access`.
pub const HOST_FUNCTIONS: [&str; 7] = [
    "cmd.run",
    "cmd.run_stdout",
    "cmd.shell",
    "cmd.retcode",
    "file.read",
    "file.file_exists",
    "file.directory_exists",
];

/// Merged pillar data, together with the files that it came from.
#[derive(Clone)]
pub struct MergedPillar {
    /// The pillar data, which is always a map.
    pub data: Value,
    /// The files that contributed to the data, in the order in which they were merged.
    pub sources: Vec<PillarSourceFile>,
}

/// An SLS file that was merged into a pillar.
#[derive(Clone)]
pub struct PillarSourceFile {
    /// The pillar environment that contains the file.
    pub environment: String,
    /// The locations of the includes and of the top file's target that led to the file, the nearest
    /// first.
    pub via: Vec<SourceLocation>,
    document: Rc<Document>,
    /// The path of keys under which the `key` options of includes have nested the file's data.
    key_prefix: Vec<String>,
}

impl PillarSourceFile {
    /// Returns the location and the value with which this file sets a pillar key such as `a:b`.
    /// Returns `None` if this file does not set the key.
    pub fn lookup(&self, key: &str) -> Option<(SourceLocation, Value)> {
        let data = nest(&self.key_prefix, own_data(&self.document).ok()?);
        let value = lookup_path(&data, &key.into(), ":")?;
        let keys_in_file: Vec<&str> = key.split(':').skip(self.key_prefix.len()).collect();
        Some((self.document.locate_deep(&keys_in_file), value))
    }
}

impl MergedPillar {
    fn empty() -> Self {
        Self { data: Map::value(IndexMap::new(), true), sources: Vec::new() }
    }

    /// Merges `over` into this pillar, giving precedence to `over`.
    fn add(&mut self, over: Self, strategy: MergeStrategy) {
        strategy.apply(&self.data, &over.data);
        self.sources.extend(over.sources);
    }

    /// Records that all files of this pillar were reached through the include or target at
    /// `location`.
    fn reached_from(mut self, location: &SourceLocation) -> Self {
        self.sources.iter_mut().for_each(|source| source.via.push(location.clone()));
        self
    }
}

/// Renders the pillar tree of `renderer`, in the environment `only` or else in all environments.
///
/// The renderer's own pillar is the one given on the command line. Templates can read it, and it is
/// merged over the result.
///
/// Fails if `only` is not a known environment, if the merging strategy is unsupported, or if a file
/// is missing or does not render.
pub fn render(renderer: &Renderer, only: Option<&str>) -> Result<Value, Error> {
    let merge_lists = renderer.option("pillar_merge_lists").is_true();
    Ok(merge_in_place(&gather(renderer, only)?.data, renderer.pillar(), merge_lists))
}

/// Merges the map `over` into the map `under` in place, by the pillar merging strategy that
/// `options` configures.
///
/// Fails if `pillar_source_merging_strategy` names an unsupported strategy.
pub fn merge(options: &Value, under: &Value, over: &Value) -> Result<(), Error> {
    // No strategy may drop the marks of values that it keeps.
    let marks: Vec<_> = [under, over]
        .iter()
        .filter_map(|map| get(map, MARKS_KEY))
        .flat_map(|marks| pairs(&marks))
        .collect();
    merge_strategy(options)?.apply(under, over);

    if let Some(under) = under.downcast_object_ref::<Map>().filter(|_| !marks.is_empty()) {
        under.insert(MARKS_KEY.into(), map_of(marks));
    }
    Ok(())
}

/// Returns a copy of `pillar` with `overrides`, the pillar from the command line, merged over it.
/// If `merge_lists` is set, lists are joined instead of replaced.
pub fn with_overrides(pillar: &Value, overrides: &Value, merge_lists: bool) -> Value {
    merge_in_place(&deep_copy(pillar), overrides, merge_lists)
}

/// Renders and merges the pillar files that the top file selects, in the environment `only` or else
/// in all environments. The pillar from the command line is not merged into the result.
///
/// If the pillar has foreign values, it carries their marks under [`crate::data::MARKS_KEY`].
///
/// Fails if `only` is not a known environment, if the merging strategy is unsupported, or if a file
/// is missing or does not render.
pub fn gather(renderer: &Renderer, only: Option<&str>) -> Result<MergedPillar, Error> {
    if let Some(unknown) =
        only.filter(|only| !renderer.tree().environments().iter().any(|known| known == only))
    {
        let chooser = if renderer.option("pillarenv_from_saltenv").is_true() {
            ", and note that pillarenv_from_saltenv makes saltenv the default of pillarenv"
        } else {
            ""
        };
        return Err(SourceLocation::default().error(format!(
            "pillar environment '{unknown}' not found; check pillarenv and pillar_roots{chooser}"
        )));
    }

    renderer.mark_grains();
    let strategy = merge_strategy(&renderer.minion().options)?;
    let mut files = PillarLoader { renderer, strategy, rendered: HashMap::new() };
    let mut pillar = MergedPillar::empty();
    let mut seen = HashSet::new();

    // Within each environment, merge the files in the order that the top file's `order` options
    // give.
    let mut selected = top::select_pillar(renderer, only)?;
    for environment in selected.chunk_by_mut(|a, b| a.environment == b.environment) {
        environment.sort_by_key(|selection| selection.order);
    }

    // The environments in `env_order` come first.
    let order = top::environment_order(renderer);
    selected
        .sort_by_key(|selection| order.get_index_of(&selection.environment).unwrap_or(usize::MAX));

    // Merge each selected SLS once, even if several targets list it.
    for selection in selected {
        if seen.insert((selection.environment.clone(), selection.sls.clone())) {
            for sls in
                renderer.expand(&selection.environment, &selection.sls, &selection.location)?
            {
                // An include may already have rendered this file with `defaults`, which must not
                // apply here.
                files.rendered.remove(&(selection.environment.clone(), sls.clone()));
                let file = files
                    .load_file(&SlsSelection { sls, ..selection.clone() }, &Value::UNDEFINED)?;
                pillar.add(file.reached_from(&selection.location), strategy);
            }
        }
    }

    // The minion's own templates will print this data, and it runs the schedules in it.
    // The masters' pillar has the grains of a minion, and serves orchestrations for all others.
    let guard = renderer.guard();
    let data = if renderer.option("id").as_str() == Some(MASTER_ID) {
        guard.export(&pillar.data)
    } else {
        guard.prepare_pillar(&pillar.data)?
    };
    Ok(MergedPillar { data, ..pillar })
}

/// Returns the pillar merging strategy that `options` configures. Fails if the strategy is
/// unsupported.
fn merge_strategy(options: &Value) -> Result<MergeStrategy, Error> {
    let [name, merge_lists] = ["pillar_source_merging_strategy", "pillar_merge_lists"]
        .map(|key| get(options, key).unwrap_or_default());
    let strategy = MergeStrategy::from_name(name.as_str(), merge_lists.is_true());
    strategy.map_err(|reason| SourceLocation::default().error(reason))
}

/// Returns the data of a pillar file without its `include` key.
fn own_data(document: &Document) -> Result<Value, Error> {
    let own = document.entries()?.into_iter().filter(|(key, _)| key.as_str() != Some("include"));
    Ok(Map::value(own.collect(), true))
}

/// Wraps `data` in nested maps. The keys `a` and `b` give `{a: {b: data}}`.
fn nest(keys: &[String], data: Value) -> Value {
    keys.iter().rfold(data, |inner, key| Map::value([(key.as_str().into(), inner)].into(), true))
}

/// The template variables that the `defaults` of an include must not override.
///
/// Templates rely on these variables to decide which data a minion gets. A template may build an
/// include and its `defaults` from a grain, which would let the minion forge them.
const RESERVED_VARIABLES: [&str; 5] = ["grains", "opts", "pillar", "salt", "saltenv"];

/// A loader that renders pillar files, follows their includes and caches the results.
struct PillarLoader<'a> {
    renderer: &'a Renderer,
    strategy: MergeStrategy,
    /// The files rendered so far, by environment and SLS name. Includes render each file only once,
    /// which also stops include cycles.
    rendered: HashMap<(String, String), MergedPillar>,
}

impl PillarLoader<'_> {
    /// Renders and merges all pillar files that match the SLS name or glob in `selection`.
    /// `defaults` are extra template variables.
    fn load_matching(
        &mut self,
        selection: &SlsSelection,
        defaults: &Value,
    ) -> Result<MergedPillar, Error> {
        let mut data = MergedPillar::empty();
        for sls in
            self.renderer.expand(&selection.environment, &selection.sls, &selection.location)?
        {
            data.add(
                self.load_file(&SlsSelection { sls, ..selection.clone() }, defaults)?,
                self.strategy,
            );
        }
        Ok(data)
    }

    /// Renders the pillar file that `selection` names, and merges it with the files that it
    /// includes. `defaults` are extra template variables.
    fn load_file(
        &mut self,
        selection: &SlsSelection,
        defaults: &Value,
    ) -> Result<MergedPillar, Error> {
        let name = (selection.environment.clone(), selection.sls.clone());
        if let Some(data) = self.rendered.get(&name) {
            return Ok(data.clone());
        }
        let Some(document) =
            self.renderer.render_sls(&selection.environment, &selection.sls, defaults)?
        else {
            let missing = missing_sls(&selection.environment, &selection.sls, &selection.location);
            return if selection.ignore_missing { Ok(MergedPillar::empty()) } else { Err(missing) };
        };

        let document = Rc::new(document);
        let environment = selection.environment.clone();
        let source = PillarSourceFile {
            environment,
            via: Vec::new(),
            document: Rc::clone(&document),
            key_prefix: Vec::new(),
        };

        // Cache the file's own data before following its includes, so that a cycle ends here.
        let own = MergedPillar { data: own_data(&document)?, sources: vec![source] };
        self.rendered.insert(name.clone(), own.clone());
        if get(&document.data, "include").is_none() {
            return Ok(own);
        }

        // Merge the included files. An include is either a name or a map `{name: options}`.
        let mut data = MergedPillar::empty();
        let location = document.locate(&["include"]);
        for include in document.list("include")?.iter().flat_map(items) {
            let (sls, options) =
                pairs(&include).into_iter().next().unwrap_or((include, Value::UNDEFINED));
            let sls = resolve_include(&document.path, &python_str(&sls))
                .unwrap_or_else(|| python_str(&sls));
            let include = SlsSelection {
                sls,
                location: location.clone(),
                ignore_missing: false,
                ..selection.clone()
            };

            // The `defaults` option passes template variables to the included file.
            let include_defaults = get(&options, "defaults").unwrap_or_else(|| defaults.clone());
            if let Some(name) =
                RESERVED_VARIABLES.into_iter().find(|name| get(&include_defaults, *name).is_some())
            {
                return Err(location.error(format!(
                    "the defaults of an include cannot set the reserved variable '{name}'; choose \
                     another name"
                )));
            }

            // Only the author may decide that an include has options.
            for (name, _) in pairs(&options) {
                let checked = self.renderer.guard().forbid(&name, Harm::ReservedKey);
                checked.map_err(|refusal| Error::from(refusal).at(&location))?;
            }

            let mut included = self.load_matching(&include, &include_defaults)?;

            // The `key` option nests the included data under a path such as `a:b`.
            if let Some(key) =
                get(&options, "key").filter(|key| key.is_true() && included.data.is_true())
            {
                let keys: Vec<String> = python_str(&key).split(':').map(str::to_owned).collect();
                included.data = nest(&keys, included.data);
                for source in &mut included.sources {
                    source.key_prefix = [&keys[..], &source.key_prefix].concat();
                }
            }

            data.add(included.reached_from(&location), self.strategy);
        }

        if data.sources.is_empty() {
            return Ok(own);
        }

        // The including file takes precedence over its includes, unless an option reverses that.
        let includes_win = self.renderer.option("pillar_includes_override_sls").is_true();

        // Merge `over` into `under`, which changes in place. The file's own data is cached, so it
        // is copied first.
        let (mut under, over) = if includes_win {
            (MergedPillar { data: deep_copy(&own.data), ..own }, data)
        } else {
            (data, own)
        };
        under.add(over, self.strategy);
        self.rendered.insert(name, under.clone());
        Ok(under)
    }
}
