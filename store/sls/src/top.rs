//! Top files: which SLS of which environment a minion gets.
//!
//! Top files of several environments are merged as by Salt's default strategy: that of `base` may speak for all environments,
//! another one only for its own, and only if `base` did not.

use crate::data::{Value, ValueKind, get, items, pairs, text};
use crate::error::{Error, Place};
use crate::render::{Document, Renderer};
use crate::tree::BASE;
use indexmap::IndexMap;

/// The usual name of the top file.
pub const TOP: &str = "top.sls";

/// The option that lists the environments whose top file of the pillar counts only under `pillarenv`.
pub const UNMERGED_PILLAR_TOPS: &str = "__unmerged_pillar_tops";

/// An SLS, or a pattern of them, that is asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Its environment.
    pub environment: String,
    /// Its name, with dots.
    pub sls: String,
    /// Where it is asked for.
    pub place: Place,
    /// Whether a pillar may lack it.
    pub ignore_missing: bool,
    /// A pillar merges those with a higher number later.
    pub order: i64,
}

/// The targets of one environment, each with its entries.
type Targets = IndexMap<String, (Place, Vec<Value>)>;

/// What the top files at `path` give to the renderer's minion, in all environments or in `only` one.
pub fn select(renderer: &Renderer, path: &str, only: Option<&str>) -> Result<Vec<Wanted>, Error> {
    let environments = only.map_or_else(|| renderer.tree().environments(), |only| vec![only.into()]);
    select_among(renderer, environments, only, |home| documents(renderer, home, path))
}

/// The same for a pillar, whose top files decide what a minion may know.
pub(crate) fn select_pillar(renderer: &Renderer, only: Option<&str>) -> Result<Vec<Wanted>, Error> {
    let mut environments = renderer.tree().environments();
    let unmerged = items(&renderer.option(UNMERGED_PILLAR_TOPS));
    environments.retain(|name| only.map_or_else(|| !unmerged.contains(&name.as_str().into()), |only| name == only));
    select_among(renderer, environments, only, |home| {
        let documents = documents(renderer, home, TOP)?;
        documents.iter().try_for_each(Document::check_targets)?;
        Ok(documents)
    })
}

fn select_among(
    renderer: &Renderer,
    mut environments: Vec<String>,
    only: Option<&str>,
    documents_of: impl Fn(&str) -> Result<Vec<Document>, Error>,
) -> Result<Vec<Wanted>, Error> {
    environments.sort_by_key(|environment| environment != BASE);
    let mut merged: IndexMap<String, Targets> = IndexMap::new();
    for home in environments {
        if merged.contains_key(&home) {
            continue;
        }
        for document in documents_of(&home)? {
            for (environment, targets) in document.entries()? {
                let environment = text(&environment);
                if environment == "include" || (environment != home && (home != BASE || only.is_some())) {
                    continue;
                }
                if targets.kind() != ValueKind::Map {
                    return Err(document.place(&[&environment]).refuse("an environment has to be a map of targets"));
                }
                for (target, entries) in pairs(&targets) {
                    let place = document.place(&[&environment, &text(&target)]);
                    merged.entry(environment.clone()).or_default().insert(text(&target), (place, items(&entries)));
                }
            }
        }
    }
    let mut wanted = Vec::new();
    for (environment, targets) in merged {
        for (target, (place, entries)) in targets {
            let order = option(&entries, "order").and_then(|order| order.as_i64()).unwrap_or(0);
            let model = Wanted { environment: environment.clone(), place, order, ..Wanted::default() };
            wanted.extend(matching(renderer, &target, &entries, &model)?);
        }
    }
    Ok(wanted)
}

/// The top file of one environment, and what it includes.
pub(crate) fn documents(renderer: &Renderer, environment: &str, path: &str) -> Result<Vec<Document>, Error> {
    let source = renderer.tree().text(environment, path).map_err(|error| Place::default().refuse(error.to_string()))?;
    let Some(source) = source else { return Ok(Vec::new()) };
    let top = renderer.document(environment, "", path, &source, &Value::UNDEFINED)?;
    let (includes, place) = (get(&top.data, "include"), top.place(&["include"]));
    let mut documents = vec![top];
    for pattern in includes.iter().flat_map(items) {
        for sls in renderer.expand(environment, &text(&pattern), &place)? {
            documents.extend(renderer.sls(environment, &sls, &Value::UNDEFINED)?);
        }
    }
    Ok(documents)
}

pub(crate) fn option(entries: &[Value], name: &str) -> Option<Value> {
    entries.iter().find_map(|entry| get(entry, name))
}

fn matching(renderer: &Renderer, target: &str, entries: &[Value], model: &Wanted) -> Result<Vec<Wanted>, Error> {
    let kind = option(entries, "match").map_or_else(|| "compound".into(), |kind| text(&kind));
    let matches = renderer.matcher().matches(&kind, target, ":");
    if !matches.map_err(|cause| model.place.refuse(format!("the target '{target}' is wrong: {cause}")))? {
        return Ok(Vec::new());
    }
    let ignore_missing = option(entries, "ignore_missing").is_some_and(|ignore| ignore.is_true());
    let mut wanted = Vec::new();
    for entry in entries {
        wanted.extend(entry.as_str().map(|sls| Wanted { sls: sls.into(), ignore_missing, ..model.clone() }));
        for (key, value) in pairs(entry) {
            if key.as_str() == Some("subfilter") {
                for (target, entries) in pairs(&value) {
                    wanted.extend(matching(renderer, &text(&target), &items(&entries), model)?);
                }
            } else if renderer.tree().environments().contains(&text(&key)) {
                wanted.push(Wanted { environment: text(&key), sls: text(&value), ..model.clone() });
            }
        }
    }
    Ok(wanted)
}
