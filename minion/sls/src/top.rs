//! Evaluates top files, which assign the SLS files of each environment to minions.
//!
//! The top files of several environments are merged by Salt's default strategy. The top file of
//! `base` may define targets for any environment. Another top file may define targets only for its
//! own environment, and only if the top file of `base` defined none for it.

use crate::data::{Value, ValueKind, get, items, pairs, python_str};
use crate::error::{Error, ErrorKind, SourceLocation};
use crate::jinja::{Document, Renderer};
use crate::tree::BASE;
use indexmap::IndexMap;

/// The default file name of the top file.
pub const TOP_FILE: &str = "top.sls";

/// The name of the option that lists the pillar environments whose top files are not merged with
/// the top file of `base`.
pub const UNMERGED_PILLAR_TOPS: &str = "__unmerged_pillar_tops";

/// The name of the option that restricts `pillarenv` to selecting from the pillar files that the
/// minion would also get without `pillarenv`.
///
/// If the option is not set, `pillarenv` selects which environment's top file is used, as in Salt.
pub const PILLARENV_NARROWS: &str = "__pillarenv_narrows";

/// An SLS name, or a glob of names, that a top file, an include or a job has selected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlsSelection {
    /// The environment that contains the SLS.
    pub environment: String,
    /// The dotted name of the SLS, such as `nginx.config`, or a glob of such names.
    pub sls: String,
    /// The location of the target or include that selects the SLS.
    pub location: SourceLocation,
    /// Whether a missing pillar file is skipped instead of being an error.
    pub ignore_missing: bool,
    /// The merge order of a pillar file. Files with a higher number are merged later.
    pub order: i64,
}

/// The targets that top files define for one environment. Each target expression maps to its
/// location and its entries (SLS names and options).
type Targets = IndexMap<String, (SourceLocation, Vec<Value>)>;

/// Returns the SLS files that the top files at `path` assign to the renderer's minion, in the
/// environment `only` or else in all environments.
///
/// Fails if a top file cannot be read or rendered, has the wrong structure, or contains an invalid
/// target.
pub fn select(
    renderer: &Renderer,
    path: &str,
    only: Option<&str>,
) -> Result<Vec<SlsSelection>, Error> {
    let environments =
        only.map_or_else(|| renderer.tree().environments(), |only| vec![only.into()]);
    let merged = merge_tops(environments, only.is_none(), |environment| {
        render_top_files(renderer, environment, path)
    })?;
    match_targets(renderer, merged)
}

/// Returns the pillar files that the pillar's top files assign to the renderer's minion, in the
/// environment `only` or else in all environments.
///
/// These top files decide which confidential data a minion gets. Each is therefore checked for
/// targets that the minion could have injected through a grain.
pub(crate) fn select_pillar(
    renderer: &Renderer,
    only: Option<&str>,
) -> Result<Vec<SlsSelection>, Error> {
    let checked_documents = |environment: &str| -> Result<Vec<Document>, Error> {
        let documents = render_top_files(renderer, environment, TOP_FILE)?;
        documents.iter().try_for_each(Document::check_targets)?;
        Ok(documents)
    };

    // As in Salt, `pillarenv` selects the top file of its own environment. With the option
    // `PILLARENV_NARROWS`, it may instead only narrow what the minion would get anyway.
    if let Some(only) = only
        && !renderer.option(PILLARENV_NARROWS).is_true()
    {
        let base_defines_others = false;
        let merged = merge_tops(vec![only.into()], base_defines_others, checked_documents)?;
        return match_targets(renderer, merged);
    }

    // Otherwise merge the top files as if no environment had been requested, and narrow the result
    // afterwards.
    let unmerged = items(&renderer.option(UNMERGED_PILLAR_TOPS));
    let is_merged = |name: &str| !unmerged.contains(&name.into());
    let mut environments = renderer.tree().environments();
    environments
        .retain(|name| is_merged(name) && only.is_none_or(|only| name == only || name == BASE));
    let base_defines_others = true;
    let mut merged = merge_tops(environments, base_defines_others, checked_documents)?;

    if let Some(only) = only {
        merged.retain(|name, _| name == only);
        // Fail instead of returning an empty pillar, which would look as if the environment had no
        // data for this minion.
        if merged.is_empty() && !is_merged(only) {
            return Err(SourceLocation::default().error(format!(
                "only a job of an admin can choose the pillar environment '{only}', because \
                 top.sls in base does not list it; add it to that file, or see the setting \
                 pillar_trust_pillarenv"
            )));
        }
    }

    match_targets(renderer, merged)
}

/// Merges the top files of `environments`, and returns the targets of each environment.
/// `documents_of` renders one environment's top file and its includes.
///
/// If `base_defines_others` is set, the top file of `base` may define targets for other
/// environments, whose own top files are then skipped.
fn merge_tops(
    mut environments: Vec<String>,
    base_defines_others: bool,
    documents_of: impl Fn(&str) -> Result<Vec<Document>, Error>,
) -> Result<IndexMap<String, Targets>, Error> {
    // Read `base` first. Skip the top file of an environment that already has targets.
    environments.sort_by_key(|environment| environment != BASE);
    let mut merged: IndexMap<String, Targets> = IndexMap::new();
    for top_environment in environments {
        if merged.contains_key(&top_environment) {
            continue;
        }

        for document in documents_of(&top_environment)? {
            // Each top-level key except `include` names an environment. A top file may only define
            // its own environment, unless it belongs to `base` and `base_defines_others` is set.
            for (environment, targets) in document.entries()? {
                let environment = python_str(&environment);
                if environment == "include"
                    || (environment != top_environment
                        && (top_environment != BASE || !base_defines_others))
                {
                    continue;
                }
                if targets.kind() != ValueKind::Map {
                    return Err(document.locate(&[&environment]).error(
                        "an environment in a top file must be a mapping from targets to lists of \
                         SLS names",
                    ));
                }

                for (target, entries) in pairs(&targets) {
                    let location = document.locate(&[&environment, &python_str(&target)]);
                    merged
                        .entry(environment.clone())
                        .or_default()
                        .insert(python_str(&target), (location, items(&entries)));
                }
            }
        }
    }

    Ok(merged)
}

/// Returns the SLS files listed under the targets that match the renderer's minion.
fn match_targets(
    renderer: &Renderer,
    merged: IndexMap<String, Targets>,
) -> Result<Vec<SlsSelection>, Error> {
    let mut selected = Vec::new();
    for (environment, targets) in merged {
        for (target, (location, entries)) in targets {
            let order =
                target_option(&entries, "order").and_then(|order| order.as_i64()).unwrap_or(0);
            let defaults = SlsSelection {
                environment: environment.clone(),
                location,
                order,
                ..SlsSelection::default()
            };
            selected.extend(select_for_target(renderer, &target, &entries, &defaults)?);
        }
    }
    Ok(selected)
}

/// Renders the top file at `path` in one environment, followed by the files that it includes.
/// Returns an empty list if the top file does not exist.
pub(crate) fn render_top_files(
    renderer: &Renderer,
    environment: &str,
    path: &str,
) -> Result<Vec<Document>, Error> {
    let source = renderer
        .tree()
        .read_text(environment, path)
        .map_err(|error| SourceLocation::default().error(error.to_string()))?;
    let Some(source) = source else { return Ok(Vec::new()) };
    let top = renderer.render_document(environment, "", path, &source, &Value::UNDEFINED)?;

    let includes = get(&top.data, "include");
    let location = top.locate(&["include"]);
    let mut documents = vec![top];
    for pattern in includes.iter().flat_map(items) {
        for sls in renderer.expand(environment, &python_str(&pattern), &location)? {
            documents.extend(renderer.render_sls(environment, &sls, &Value::UNDEFINED)?);
        }
    }

    Ok(documents)
}

/// Returns the value of the option `name`, such as `match` or `order`, among the entries of a
/// target in a top file. As in Salt, the last of several values wins.
pub(crate) fn target_option(entries: &[Value], name: &str) -> Option<Value> {
    entries.iter().rev().find_map(|entry| get(entry, name))
}

/// Returns the SLS files that `entries` lists if `target` matches the renderer's minion, and
/// nothing otherwise. `entries` is the list under that target in a top file.
///
/// `defaults` supplies the environment, location and order of each result.
fn select_for_target(
    renderer: &Renderer,
    target: &str,
    entries: &[Value],
    defaults: &SlsSelection,
) -> Result<Vec<SlsSelection>, Error> {
    let kind =
        target_option(entries, "match").map_or_else(|| "compound".into(), |kind| python_str(&kind));
    let matches = renderer.matcher().matches(&kind, target, ":").map_err(|reason| {
        let message = format!("invalid target '{target}' in the top file: {reason}");
        Error::new(ErrorKind::InvalidTarget, message).at(&defaults.location)
    })?;
    if !matches {
        return Ok(Vec::new());
    }

    let ignore_missing =
        target_option(entries, "ignore_missing").is_some_and(|ignore| ignore.is_true());
    let mut selected = Vec::new();
    for entry in entries {
        if let Some(sls) = entry.as_str() {
            selected.push(SlsSelection { sls: sls.into(), ignore_missing, ..defaults.clone() });
        }

        // An entry that is a map holds nested targets, or has the form `environment: sls`.
        for (key, value) in pairs(entry) {
            if key.as_str() == Some("subfilter") {
                for (target, entries) in pairs(&value) {
                    selected.extend(select_for_target(
                        renderer,
                        &python_str(&target),
                        &items(&entries),
                        defaults,
                    )?);
                }
            } else if renderer.tree().environments().contains(&python_str(&key)) {
                selected.push(SlsSelection {
                    environment: python_str(&key),
                    sls: python_str(&value),
                    ..defaults.clone()
                });
            }
        }
    }

    Ok(selected)
}
