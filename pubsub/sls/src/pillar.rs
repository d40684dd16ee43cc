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
pub use crate::master_calls::{HOST_FUNCTIONS, MINE_FUNCTIONS, RUNNER_FUNCTIONS};

use crate::data::{
    MARKS_KEY, Map, MergeStrategy, Value, deep_copy, get, is_glob, items, lookup_path, map_of,
    merge_in_place, pairs, python_str,
};
use crate::error::{Error, SourceLocation};
use crate::guard::Harm;
use crate::jinja::{Document, Renderer, missing_sls};
use crate::top::{self, SlsSelection};
use indexmap::IndexMap;
use minijinja::value::ValueKind;
use saltern_wire::id::MASTER_ID;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;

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

    /// Applies the option `key` of an include: `a:b` turns the data into `{a: {b: data}}`. Does
    /// nothing if the key or the data is empty.
    fn under(mut self, key: Option<Value>) -> Self {
        let Some(key) = key.filter(|key| key.is_true() && self.data.is_true()) else { return self };
        let keys: Vec<String> = python_str(&key).split(':').map(str::to_owned).collect();
        for source in &mut self.sources {
            source.key_prefix = [&keys[..], &source.key_prefix].concat();
        }
        Self { data: nest(&keys, self.data), sources: self.sources }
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

    renderer.begin_pillar();
    renderer.mark_grains();
    let strategy = merge_strategy(&renderer.minion().options)?;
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

    let optional = selected.iter().filter(|selection| selection.ignore_missing);
    let optional = optional.map(|one| (one.environment.clone(), one.sls.clone())).collect();
    let mut files = PillarLoader { renderer, strategy, optional, rendered: HashMap::new() };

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

    renderer.decrypt_listed_keys(&pillar.data)?;
    Ok(MergedPillar { data: export(renderer, &pillar.data)?, ..pillar })
}

/// Returns the pillar `data` that `renderer` has produced, with the marks of its foreign values.
///
/// Fails if a foreign value would decide what a schedule or a mine function runs.
pub(crate) fn export(renderer: &Renderer, data: &Value) -> Result<Value, Error> {
    // The minion's own templates will print this data, and it runs the schedules in it.
    // The masters' pillar has the grains of a minion, and serves orchestrations for all others.
    let guard = renderer.guard();
    if renderer.option("id").as_str() == Some(MASTER_ID) {
        Ok(guard.export(data))
    } else {
        Ok(guard.prepare_pillar(data)?)
    }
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
    /// The environments and names of the SLS files that the top file lists with `ignore_missing`.
    optional: HashSet<(String, String)>,
    /// The data of each file rendered so far, without that of its includes, by environment and SLS
    /// name. As in Salt, a file that is included again yields only this, which also stops cycles.
    rendered: HashMap<(String, String), MergedPillar>,
}

impl PillarLoader<'_> {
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
            return self.skip_missing(selection).map(|()| MergedPillar::empty());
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
        self.rendered.insert(name, own.clone());
        if get(&document.data, "include").is_none() {
            return Ok(own);
        }

        // The including file takes precedence over its includes, unless an option reverses that.
        let mut parts = self.load_includes(&selection.environment, &document, defaults)?;
        parts.insert(if self.includes_win() { 0 } else { parts.len() }, own);

        let mut merged = MergedPillar::empty();
        for part in parts {
            merged.add(part, self.strategy);
        }
        Ok(merged)
    }

    /// Fails with the error for the missing SLS of `selection`, unless Salt skips it.
    fn skip_missing(&self, selection: &SlsSelection) -> Result<(), Error> {
        let SlsSelection { environment, sls, location, ignore_missing, .. } = selection;
        if *ignore_missing {
            return Ok(());
        }

        let missing = missing_sls(environment, sls, location);
        if !self.optional.contains(&(environment.clone(), sls.clone())) {
            return Err(missing);
        }
        let message = format!(
            "{}; it is skipped, because the top file also lists it with ignore_missing",
            missing.message
        );
        self.renderer.warnings().add(Error { message, ..missing });
        Ok(())
    }

    /// Returns the data of the files that `document` includes, in the order in which it is merged.
    /// `inherited` are the extra template variables that `document` was rendered with.
    fn load_includes(
        &mut self,
        environment: &str,
        document: &Document,
        inherited: &Value,
    ) -> Result<Vec<MergedPillar>, Error> {
        let location = document.locate(&["include"]);
        let mut defaults = inherited.clone();
        let mut parts = Vec::new();
        for include in document.list("include")?.iter().flat_map(items) {
            // As in Salt, the `defaults` of one include also apply to the following ones, up to the
            // next include that has options of its own.
            let (name, options) = self.parse_include(include, &location)?;
            if !options.is_undefined() {
                defaults = get(&options, "defaults").unwrap_or_default();
            }

            let mut seen = HashSet::new();
            for sls in self.included_names(environment, &document.path, &name, &location)? {
                let is_repeated = !seen.insert(sls.clone());
                let selection = SlsSelection {
                    environment: environment.into(),
                    sls,
                    location: location.clone(),
                    ..SlsSelection::default()
                };
                let mut included = self.load_file(&selection, &defaults)?;
                if is_repeated {
                    included.sources.clear();
                }
                parts.push(included.under(get(&options, "key")).reached_from(&location));
            }
        }
        Ok(parts)
    }

    /// Splits an include, which is a name or a map `{name: options}`, into its name and its
    /// options. A plain name has undefined options. Fails if the options are not allowed.
    fn parse_include(
        &self,
        include: Value,
        location: &SourceLocation,
    ) -> Result<(Value, Value), Error> {
        let mut entries = pairs(&include).into_iter();
        let Some((name, options)) = entries.next() else { return Ok((include, Value::UNDEFINED)) };

        if options.kind() != ValueKind::Map {
            return Err(location.error(format!(
                "the options of the include '{name}' must be a dictionary; indent them further \
                 than its name, or remove the colon"
            )));
        }

        let defaults = get(&options, "defaults").unwrap_or_default();
        if let Some(reserved) =
            RESERVED_VARIABLES.into_iter().find(|name| get(&defaults, *name).is_some())
        {
            return Err(location.error(format!(
                "the defaults of an include cannot set the reserved variable '{reserved}'; choose \
                 another name"
            )));
        }

        // The name of an option must not be foreign, or a minion could add `key` or `defaults`.
        for (option, _) in pairs(&options) {
            let checked = self.renderer.guard().forbid(&option, Harm::ReservedKey);
            checked.map_err(|refusal| Error::from(refusal).at(location))?;
        }

        let mut unknown = pairs(&options);
        unknown.retain(|(option, _)| !matches!(option.as_str(), Some("defaults" | "key")));
        for (ignored, _) in unknown.into_iter().chain(entries) {
            self.renderer.warnings().add(location.error(format!(
                "'{ignored}' in the include '{name}' is ignored; an include has only `defaults` \
                 and `key`, indented below its name"
            )));
        }
        Ok((name, options))
    }

    /// Returns the SLS files that the include `name` in the file `path` stands for, in order.
    ///
    /// Salt searches twice, and merges all that it finds. For `.users` in `web/init.sls`, it first
    /// looks for `users` at the top of the tree, and then for `web.users`. Unlike in state files,
    /// `..` does not lead to the parent directory.
    fn included_names(
        &self,
        environment: &str,
        path: &str,
        name: &Value,
        location: &SourceLocation,
    ) -> Result<Vec<String>, Error> {
        let written = python_str(name);
        let from_top = written.trim_start_matches('.').replace('/', ".");
        let meant = match path.rsplit_once('/') {
            Some((dir, _)) if written.starts_with('.') => dir.replace('/', ".") + &written,
            Some(_) | None => written.strip_prefix('.').unwrap_or(&written).to_owned(),
        };

        // Both searches find the same file. Merging it twice changes nothing, unless
        // `pillar_includes_override_sls` has let its includes override it in between.
        if from_top == meant && !is_glob(&meant) && !self.includes_win() {
            return Ok(vec![meant]);
        }

        // A grain must not reach files outside the directory that the author has chosen.
        let mut names = self.existing(environment, &from_top, location)?;
        if !names.is_empty() && from_top != meant.replace('/', ".") {
            if self.renderer.guard().source_in(name).is_some() {
                return Err(location.error(format!(
                    "the relative include '{written}' comes from a minion, and would also include \
                     '{from_top}' from the top of the tree; write the full name"
                )));
            }

            // In Salt, `.*` gives a minion the files of all other minions.
            if from_top.starts_with(['*', '?', '[']) {
                let inside = self.existing(environment, &meant, location)?;
                if names.iter().any(|name| !inside.contains(name)) {
                    return Err(location.error(format!(
                        "in Salt, the relative include '{written}' matches files in the whole \
                         tree, even those of other minions; write the full name, such as '{meant}'"
                    )));
                }
            }

            self.renderer.warnings().add(location.error(format!(
                "the relative include '{written}' includes '{from_top}' from the top of the tree, \
                 as in Salt; write the full name of each file that you mean"
            )));
        }

        names.extend(self.existing(environment, &meant, location)?);
        Ok(if names.is_empty() { vec![meant] } else { names })
    }

    /// Returns the SLS files whose dotted names match the name or glob `pattern`.
    fn existing(
        &self,
        environment: &str,
        pattern: &str,
        location: &SourceLocation,
    ) -> Result<Vec<String>, Error> {
        if pattern.contains('/') || pattern.split('.').any(str::is_empty) {
            return Ok(Vec::new());
        }

        let mut names = self.renderer.expand(environment, pattern, location)?;
        if names == [pattern] {
            let file = self.renderer.tree().read_sls(environment, pattern);
            if file.map_err(|error| location.error(error.to_string()))?.is_none() {
                names.clear();
            }
        }
        Ok(names)
    }

    fn includes_win(&self) -> bool {
        self.renderer.option("pillar_includes_override_sls").is_true()
    }
}
