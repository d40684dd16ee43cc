//! A minion's pillar from a pillar tree: top file, includes, merging.
//!
//! **Invariants.** One file that does not render fails the whole pillar: a part of it would look
//! like the whole to a state.

pub use crate::exposure::{EXTERNAL_PATH_KEYS, Exposure, exposed};
pub use crate::jinja::MINE_FUNCTIONS;

use crate::data::{Map, Strategy, Value, deep_copy, find, get, items, pairs, text, update};
use crate::error::{Error, Place};
use crate::jinja::{Document, Renderer, missing_sls};
use crate::top::{self, Wanted};
use crate::tree::resolve_include;
use indexmap::IndexMap;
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

/// Data of a pillar, and the files that it was merged from.
#[derive(Clone)]
pub struct Merged {
    /// A map.
    pub data: Value,
    /// In the order of merging.
    pub sources: Vec<Source>,
}

/// A file that went into a pillar.
#[derive(Clone)]
pub struct Source {
    /// Its environment.
    pub environment: String,
    /// The includes and the target that led to it, the nearest first.
    pub via: Vec<Place>,
    document: Rc<Document>,
    /// The keys under which includes put it.
    below: Vec<String>,
}

impl Source {
    /// What this file says of a key like `a:b`, and where.
    pub fn says(&self, key: &str) -> Option<(Place, Value)> {
        let value = find(&nest(&self.below, own_data(&self.document).ok()?), &key.into(), ":")?;
        let within: Vec<&str> = key.split(':').skip(self.below.len()).collect();
        Some((self.document.deep_place(&within), value))
    }
}

impl Merged {
    fn empty() -> Self {
        Self { data: Map::value(IndexMap::new(), true), sources: Vec::new() }
    }

    fn add(&mut self, over: Self, strategy: Strategy) {
        strategy.apply(&self.data, &over.data);
        self.sources.extend(over.sources);
    }

    fn reached_from(mut self, place: &Place) -> Self {
        self.sources.iter_mut().for_each(|source| source.via.push(place.clone()));
        self
    }
}

/// Renders the pillar tree of `renderer`, in all environments or in `only` one.
///
/// The renderer's own pillar is that of the command line: templates see it, and it is laid over the
/// result.
pub fn render(renderer: &Renderer, only: Option<&str>) -> Result<Value, Error> {
    let lists = renderer.option("pillar_merge_lists").is_true();
    Ok(update(&gather(renderer, only)?.data, renderer.pillar(), lists))
}

/// Lays the map `over` on the map `under`, as the map `options` says that sources of pillar are
/// merged.
pub fn merge(options: &Value, under: &Value, over: &Value) -> Result<(), Error> {
    strategy(options).map(|strategy| strategy.apply(under, over))
}

/// A copy of `pillar` with the pillar of the command line laid over it. With `lists`, lists are
/// joined.
pub fn with_given(pillar: &Value, given: &Value, lists: bool) -> Value {
    update(&deep_copy(pillar), given, lists)
}

/// What the files of the tree give, without the renderer's own pillar.
pub fn gather(renderer: &Renderer, only: Option<&str>) -> Result<Merged, Error> {
    if let Some(unknown) =
        only.filter(|only| !renderer.tree().environments().iter().any(|known| known == only))
    {
        return Err(Place::default()
            .refuse(format!("the pillar has no environment '{unknown}': see pillar_roots")));
    }

    renderer.distrust_minion();
    let strategy = strategy(&renderer.minion().options)?;
    let mut files = Files { renderer, strategy, rendered: HashMap::new() };
    let mut pillar = Merged::empty();
    let mut seen = HashSet::new();
    let mut selected = top::select_pillar(renderer, only)?;
    for environment in selected.chunk_by_mut(|a, b| a.environment == b.environment) {
        environment.sort_by_key(|wanted| wanted.order);
    }

    for wanted in selected {
        if seen.insert((wanted.environment.clone(), wanted.sls.clone())) {
            for sls in renderer.expand(&wanted.environment, &wanted.sls, &wanted.place)? {
                // An include may have rendered it with defaults, which do not count here.
                files.rendered.remove(&(wanted.environment.clone(), sls.clone()));
                let file = files.one(&Wanted { sls, ..wanted.clone() }, &Value::UNDEFINED)?;
                pillar.add(file.reached_from(&wanted.place), strategy);
            }
        }
    }

    Ok(pillar)
}

fn strategy(options: &Value) -> Result<Strategy, Error> {
    let [name, lists] = ["pillar_source_merging_strategy", "pillar_merge_lists"]
        .map(|key| get(options, key).unwrap_or_default());
    let strategy = Strategy::named(name.as_str(), lists.is_true());
    strategy.map_err(|cause| Place::default().refuse(cause))
}

/// The data of a file without its includes.
fn own_data(document: &Document) -> Result<Value, Error> {
    let own = document.entries()?.into_iter().filter(|(key, _)| key.as_str() != Some("include"));
    Ok(Map::value(own.collect(), true))
}

fn nest(keys: &[String], data: Value) -> Value {
    keys.iter().rfold(data, |inner, key| Map::value([(key.as_str().into(), inner)].into(), true))
}

/// The variables by which a template decides what a minion may get. An include can come from a
/// grain, with its `defaults`.
const TRUSTED: [&str; 5] = ["grains", "opts", "pillar", "salt", "saltenv"];

struct Files<'a> {
    renderer: &'a Renderer,
    strategy: Strategy,
    /// By environment and name. Includes render a file once, which also ends includes that go in a
    /// circle.
    rendered: HashMap<(String, String), Merged>,
}

impl Files<'_> {
    /// The merged data of the files that `wanted` means.
    fn all(&mut self, wanted: &Wanted, defaults: &Value) -> Result<Merged, Error> {
        let mut data = Merged::empty();
        for sls in self.renderer.expand(&wanted.environment, &wanted.sls, &wanted.place)? {
            data.add(self.one(&Wanted { sls, ..wanted.clone() }, defaults)?, self.strategy);
        }
        Ok(data)
    }

    fn one(&mut self, wanted: &Wanted, defaults: &Value) -> Result<Merged, Error> {
        let name = (wanted.environment.clone(), wanted.sls.clone());
        if let Some(data) = self.rendered.get(&name) {
            return Ok(data.clone());
        }
        let Some(document) = self.renderer.sls(&wanted.environment, &wanted.sls, defaults)? else {
            let missing = missing_sls(&wanted.environment, &wanted.sls, &wanted.place);
            return if wanted.ignore_missing { Ok(Merged::empty()) } else { Err(missing) };
        };

        let document = Rc::new(document);
        let environment = wanted.environment.clone();
        let source = Source {
            environment,
            via: Vec::new(),
            document: Rc::clone(&document),
            below: Vec::new(),
        };

        let own = Merged { data: own_data(&document)?, sources: vec![source] };
        self.rendered.insert(name.clone(), own.clone());
        if get(&document.data, "include").is_none() {
            return Ok(own);
        }

        document.check_includes()?;
        let mut data = Merged::empty();
        let place = document.place(&["include"]);
        for include in document.list("include")?.iter().flat_map(items) {
            let (sls, options) =
                pairs(&include).into_iter().next().unwrap_or((include, Value::UNDEFINED));
            let sls = resolve_include(&document.path, &text(&sls)).unwrap_or_else(|| text(&sls));
            let include =
                Wanted { sls, place: place.clone(), ignore_missing: false, ..wanted.clone() };
            let given = get(&options, "defaults").unwrap_or_else(|| defaults.clone());
            if let Some(name) = TRUSTED.into_iter().find(|name| get(&given, *name).is_some()) {
                return Err(place.refuse(format!(
                    "the defaults of an include cannot set '{name}': choose another name"
                )));
            }

            let mut included = self.all(&include, &given)?;
            if let Some(key) =
                get(&options, "key").filter(|key| key.is_true() && included.data.is_true())
            {
                let keys: Vec<String> = text(&key).split(':').map(str::to_owned).collect();
                included.data = nest(&keys, included.data);
                included
                    .sources
                    .iter_mut()
                    .for_each(|source| source.below = [&keys[..], &source.below].concat());
            }

            data.add(included.reached_from(&place), self.strategy);
        }

        if data.sources.is_empty() {
            return Ok(own);
        }

        let includes_win = self.renderer.option("pillar_includes_override_sls").is_true();
        let (mut under, over) = if includes_win {
            (Merged { data: deep_copy(&own.data), ..own }, data)
        } else {
            (data, own)
        };
        under.add(over, self.strategy);
        self.rendered.insert(name, under.clone());
        Ok(under)
    }
}
