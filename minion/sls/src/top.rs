//! Top files: which SLS of which environment a minion gets.
//!
//! Top files of several environments are merged as by Salt's default strategy: that of `base` may
//! speak for all environments, another one only for its own, and only if `base` did not.

use crate::data::{Value, ValueKind, get, items, pairs, text};
use crate::error::{Error, ErrorKind, Place};
use crate::jinja::{Document, Renderer};
use crate::tree::BASE;
use indexmap::IndexMap;

/// The usual name of the top file.
pub const TOP: &str = "top.sls";

/// The option that lists the environments whose top file of the pillar is not merged with that of
/// `base`.
pub const UNMERGED_PILLAR_TOPS: &str = "__unmerged_pillar_tops";

/// The option by which `pillarenv` only picks among what the minion gets without it. Unset, it
/// picks the top file, as in Salt.
pub const PILLARENV_NARROWS: &str = "__pillarenv_narrows";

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

/// What the top files at `path` give to the renderer's minion, in all environments or in `only`
/// one.
pub fn select(renderer: &Renderer, path: &str, only: Option<&str>) -> Result<Vec<Wanted>, Error> {
    let environments =
        only.map_or_else(|| renderer.tree().environments(), |only| vec![only.into()]);
    let merged = merge_tops(environments, only.is_none(), |home| documents(renderer, home, path))?;
    match_targets(renderer, merged)
}

/// The same for a pillar, whose top files decide what a minion may know.
pub(crate) fn select_pillar(renderer: &Renderer, only: Option<&str>) -> Result<Vec<Wanted>, Error> {
    let checked_documents = |home: &str| -> Result<Vec<Document>, Error> {
        let documents = documents(renderer, home, TOP)?;
        documents.iter().try_for_each(Document::check_targets)?;
        Ok(documents)
    };
    if let Some(only) = only.filter(|_| !renderer.option(PILLARENV_NARROWS).is_true()) {
        return match_targets(renderer, merge_tops(vec![only.into()], false, checked_documents)?);
    }

    let unmerged = items(&renderer.option(UNMERGED_PILLAR_TOPS));
    let is_merged = |name: &str| !unmerged.contains(&name.into());
    let mut environments = renderer.tree().environments();
    environments
        .retain(|name| is_merged(name) && only.is_none_or(|only| name == only || name == BASE));
    let mut merged = merge_tops(environments, true, checked_documents)?;

    if let Some(only) = only {
        merged.retain(|name, _| name == only);
        // An empty pillar would pass for all that the environment has for this minion.
        if merged.is_empty() && !is_merged(only) {
            return Err(Place::default().refuse(format!(
                "the top.sls of base does not name the environment '{only}', \
                 so only a job of an admin can choose it: name it there, \
                 or see pillar_trust_pillarenv"
            )));
        }
    }

    match_targets(renderer, merged)
}

/// Merges the top files of `environments` into the targets of each environment. That of `base`
/// speaks for others if `base_rules`.
fn merge_tops(
    mut environments: Vec<String>,
    base_rules: bool,
    documents_of: impl Fn(&str) -> Result<Vec<Document>, Error>,
) -> Result<IndexMap<String, Targets>, Error> {
    environments.sort_by_key(|environment| environment != BASE);
    let mut merged: IndexMap<String, Targets> = IndexMap::new();
    for home in environments {
        if merged.contains_key(&home) {
            continue;
        }

        for document in documents_of(&home)? {
            for (environment, targets) in document.entries()? {
                let environment = text(&environment);
                if environment == "include"
                    || (environment != home && (home != BASE || !base_rules))
                {
                    continue;
                }
                if targets.kind() != ValueKind::Map {
                    return Err(document
                        .place(&[&environment])
                        .refuse("an environment has to be a map of targets"));
                }

                for (target, entries) in pairs(&targets) {
                    let place = document.place(&[&environment, &text(&target)]);
                    merged
                        .entry(environment.clone())
                        .or_default()
                        .insert(text(&target), (place, items(&entries)));
                }
            }
        }
    }

    Ok(merged)
}

/// Returns the entries of the targets that mean the renderer's minion.
fn match_targets(
    renderer: &Renderer,
    merged: IndexMap<String, Targets>,
) -> Result<Vec<Wanted>, Error> {
    let mut wanted = Vec::new();
    for (environment, targets) in merged {
        for (target, (place, entries)) in targets {
            let order = option(&entries, "order").and_then(|order| order.as_i64()).unwrap_or(0);
            let model =
                Wanted { environment: environment.clone(), place, order, ..Wanted::default() };
            wanted.extend(matching(renderer, &target, &entries, &model)?);
        }
    }
    Ok(wanted)
}

/// The top file of one environment, and what it includes.
pub(crate) fn documents(
    renderer: &Renderer,
    environment: &str,
    path: &str,
) -> Result<Vec<Document>, Error> {
    let source = renderer
        .tree()
        .text(environment, path)
        .map_err(|error| Place::default().refuse(error.to_string()))?;
    let Some(source) = source else { return Ok(Vec::new()) };
    let top = renderer.document(environment, "", path, &source, &Value::UNDEFINED)?;
    let includes = get(&top.data, "include");
    let place = top.place(&["include"]);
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

fn matching(
    renderer: &Renderer,
    target: &str,
    entries: &[Value],
    model: &Wanted,
) -> Result<Vec<Wanted>, Error> {
    let kind = option(entries, "match").map_or_else(|| "compound".into(), |kind| text(&kind));
    let matches = renderer.matcher().matches(&kind, target, ":").map_err(|cause| {
        let message = format!("the target '{target}' is wrong: {cause}");
        Error::new(ErrorKind::InvalidTarget, message).at(&model.place)
    })?;
    if !matches {
        return Ok(Vec::new());
    }

    let ignore_missing = option(entries, "ignore_missing").is_some_and(|ignore| ignore.is_true());
    let mut wanted = Vec::new();
    for entry in entries {
        wanted.extend(entry.as_str().map(|sls| Wanted {
            sls: sls.into(),
            ignore_missing,
            ..model.clone()
        }));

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
