//! A minion's pillar from a pillar tree: top file, includes, merging.
//!
//! **Invariants.** One file that does not render fails the whole pillar: a part of it would look like the whole to a state.

use crate::data::{Map, Strategy, Value, get, items, pairs, text, update};
use crate::error::{Error, Place};
use crate::render::{Renderer, missing_sls};
use crate::top::{self, TOP, Wanted};
use crate::tree::resolve_include;
use indexmap::IndexMap;
use std::collections::HashMap;

/// Renders the pillar tree of `renderer`, in all environments or in `only` one.
///
/// The renderer's own pillar is that of the command line: templates see it, and it is laid over the result.
pub fn render(renderer: &Renderer, only: Option<&str>) -> Result<Value, Error> {
    if let Some(unknown) = only.filter(|only| !renderer.tree().environments().iter().any(|known| known == only)) {
        return Err(Place::default().refuse(format!("the pillar has no environment '{unknown}': see pillar_roots")));
    }
    let lists = renderer.option("pillar_merge_lists").is_true();
    let strategy = Strategy::named(renderer.option("pillar_source_merging_strategy").as_str(), lists);
    let strategy = strategy.map_err(|cause| Place::default().refuse(cause))?;
    let mut files = Files { renderer, strategy, rendered: HashMap::new() };
    let (pillar, mut seen) = (empty(), Vec::new());
    let mut selected = top::select(renderer, TOP, only)?;
    for environment in selected.chunk_by_mut(|a, b| a.environment == b.environment) {
        environment.sort_by_key(|wanted| wanted.order);
    }
    for wanted in selected {
        let name = (wanted.environment.clone(), wanted.sls.clone());
        if !seen.contains(&name) {
            for sls in renderer.expand(&wanted.environment, &wanted.sls, &wanted.place)? {
                // An include may have rendered it with defaults, which do not count here.
                files.rendered.remove(&(wanted.environment.clone(), sls.clone()));
                strategy.apply(&pillar, &files.one(&Wanted { sls, ..wanted.clone() }, &Value::UNDEFINED)?);
            }
            seen.push(name);
        }
    }
    Ok(update(&pillar, renderer.pillar(), lists))
}

fn empty() -> Value {
    Map::value(IndexMap::new(), true)
}

struct Files<'a> {
    renderer: &'a Renderer,
    strategy: Strategy,
    /// By environment and name. Includes render a file once, which also ends includes that go in a circle.
    rendered: HashMap<(String, String), Value>,
}

impl Files<'_> {
    /// The merged data of the files that `wanted` means.
    fn all(&mut self, wanted: &Wanted, defaults: &Value) -> Result<Value, Error> {
        let data = empty();
        for sls in self.renderer.expand(&wanted.environment, &wanted.sls, &wanted.place)? {
            self.strategy.apply(&data, &self.one(&Wanted { sls, ..wanted.clone() }, defaults)?);
        }
        Ok(data)
    }

    fn one(&mut self, wanted: &Wanted, defaults: &Value) -> Result<Value, Error> {
        let name = (wanted.environment.clone(), wanted.sls.clone());
        if let Some(data) = self.rendered.get(&name) {
            return Ok(data.clone());
        }
        let Some(document) = self.renderer.sls(&wanted.environment, &wanted.sls, defaults)? else {
            let missing = missing_sls(&wanted.environment, &wanted.sls, &wanted.place);
            return if wanted.ignore_missing { Ok(empty()) } else { Err(missing) };
        };
        let own = document.entries()?.into_iter().filter(|(key, _)| key.as_str() != Some("include"));
        let own = Map::value(own.collect(), true);
        self.rendered.insert(name.clone(), own.clone());
        let (data, place) = (empty(), document.place(&["include"]));
        for include in document.list("include")?.iter().flat_map(items) {
            let (sls, options) = pairs(&include).into_iter().next().unwrap_or((include, Value::UNDEFINED));
            let sls = resolve_include(&document.path, &text(&sls)).unwrap_or_else(|| text(&sls));
            let include = Wanted { sls, place: place.clone(), ignore_missing: false, ..wanted.clone() };
            let mut included = self.all(&include, get(&options, "defaults").as_ref().unwrap_or(defaults))?;
            if let Some(key) = get(&options, "key").filter(|key| key.is_true() && included.is_true()) {
                let below = |inner, part: &str| Map::value([(part.into(), inner)].into(), true);
                included = text(&key).rsplit(':').fold(included, below);
            }
            self.strategy.apply(&data, &included);
        }
        let includes_win = self.renderer.option("pillar_includes_override_sls").is_true();
        let (under, over) = if includes_win { (own, data) } else { (data, own) };
        self.strategy.apply(&under, &over);
        self.rendered.insert(name, under.clone());
        Ok(under)
    }
}
