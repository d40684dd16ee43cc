//! Evaluates top files, which assign the SLS files of each environment to minions.
//!
//! The option `top_file_merging_strategy` decides how the top files of states are combined (see
//! `Strategy`). It has no effect on the top files of pillar.

use crate::data::{Value, ValueKind, get, items, pairs, python_str};
use crate::error::{Error, ErrorKind, SourceLocation};
use crate::jinja::{Document, Renderer};
use crate::tree::BASE;
use indexmap::{IndexMap, IndexSet};
use saltern_wire::master_options::top_file_path;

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

/// The name of the option with which a `pillarenv` that the top file of `base` does not list
/// selects nothing, instead of failing. A master sets it if another source may list it.
pub const UNLISTED_PILLARENV_IS_EMPTY: &str = "__unlisted_pillarenv_is_empty";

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

/// The rule by which the top files of several environments are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Strategy<'a> {
    /// The top file of `base` may define any environment. Another top file may define only its own
    /// environment, and only if the top file of `base` does not. Among that file and its includes,
    /// only the first definition counts.
    Merge,
    /// The same as `Merge`, but the definitions in all included files count.
    Pillar,
    /// Every top file may define any environment. The lists of equal targets are joined.
    MergeAll,
    /// A top file defines only its own environment. The top file of `default_top` also defines the
    /// environments that have none.
    Same { default_top: &'a str },
}

/// Returns the path of the top file in each environment, which the option `state_top` gives.
pub fn path(renderer: &Renderer) -> String {
    top_file_path(renderer.option("state_top").as_str()).into()
}

/// Returns the SLS files that the top files at `path` assign to the renderer's minion, in the
/// environment `only` or else in all environments.
///
/// Fails if a top file cannot be read or rendered, has the wrong structure, or contains an invalid
/// target. Also fails if the option `state_top_saltenv` names an unknown environment.
pub fn select(
    renderer: &Renderer,
    path: &str,
    only: Option<&str>,
) -> Result<Vec<SlsSelection>, Error> {
    select_skipping(renderer, path, only, &|_| false).map(|(selected, _)| selected)
}

/// Does the same as [`select`], but skips the broken top file of an environment other than `base`
/// if `may_skip` allows it for that environment. Also returns the errors of the skipped files.
///
/// Only the strategy `merge` skips files, because it limits each of them to the section of its own
/// environment. Fails with the first error if the remaining top files select nothing.
pub fn select_skipping(
    renderer: &Renderer,
    path: &str,
    only: Option<&str>,
    may_skip: &dyn Fn(&str) -> bool,
) -> Result<(Vec<SlsSelection>, Vec<Error>), Error> {
    let default_top = renderer.option("default_top");
    let strategy = match renderer.option("top_file_merging_strategy").as_str() {
        Some("merge_all") => Strategy::MergeAll,
        Some("same") => Strategy::Same { default_top: default_top.as_str().unwrap_or(BASE) },
        Some(_) | None => Strategy::Merge,
    };

    let mut environments = match only {
        Some(only) => vec![only.into()],
        None => top_environments(renderer)?,
    };
    let reads_several = environments.len() > 1;
    let documents_of = |environment: &str| render_top_files(renderer, environment, path);
    let remedy = "a highstate reads the top file of every environment, so fix this one, pass \
                  saltenv=base, or set `state_top_saltenv: base`";
    let explain = |error| if reads_several { explain_foreign_top(error, remedy) } else { error };

    if strategy != Strategy::Merge || !reads_several {
        let merged = merge_tops(environments, strategy, only, documents_of).map_err(explain)?;
        return Ok((match_targets(renderer, merged).map_err(explain)?, Vec::new()));
    }

    // Evaluate each top file alone. One whose environment `base` has defined cannot contribute.
    environments.sort_by_key(|environment| environment != BASE);
    let mut defined: IndexSet<String> = IndexSet::new();
    let mut selected = Vec::new();
    let mut skipped = Vec::new();
    for environment in environments {
        if defined.contains(&environment) {
            continue;
        }

        let merged = merge_tops(vec![environment.clone()], strategy, only, documents_of);
        let matched = merged.and_then(|merged| {
            defined.extend(merged.keys().cloned());
            match_targets(renderer, merged)
        });
        match matched {
            Ok(matched) => selected.extend(matched),
            Err(error) if environment != BASE && may_skip(&environment) => skipped.push(error),
            Err(error) => return Err(explain(error)),
        }
    }

    if selected.is_empty() && !skipped.is_empty() {
        return Err(explain(skipped.swap_remove(0)));
    }
    Ok((selected, skipped))
}

/// Appends `remedy` to an `error` in the top file of an environment other than `base`. The operator
/// may not know that a branch takes part in every run.
fn explain_foreign_top(mut error: Error, remedy: &str) -> Error {
    let outermost = error.via.last().unwrap_or(&error.location);
    if outermost.environment.as_ref().is_some_and(|name| name.as_str() != BASE) {
        error.message = format!("{}; {remedy}", error.message);
    }
    error
}

/// Returns the environments whose top files a highstate without `saltenv` reads, in order.
///
/// Fails if the option `state_top_saltenv` names an unknown environment.
fn top_environments(renderer: &Renderer) -> Result<Vec<String>, Error> {
    let mut known = renderer.tree().environments();
    let chosen = renderer.option("state_top_saltenv");
    if let Some(chosen) = chosen.as_str().filter(|name| !name.is_empty()) {
        if chosen != BASE && !known.iter().any(|name| name == chosen) {
            return Err(Error::other(format!(
                "state_top_saltenv names the environment '{chosen}', which does not exist; \
                 publish its files, or change the setting"
            )));
        }
        return Ok(vec![chosen.into()]);
    }

    let order = environment_order(renderer);
    if order.is_empty() {
        known.sort_by_key(|name| name != BASE);
        return Ok(known);
    }
    Ok(order.into_iter().filter(|name| known.contains(name)).collect())
}

/// Returns the environments that the option `env_order` lists, without duplicates.
pub(crate) fn environment_order(renderer: &Renderer) -> IndexSet<String> {
    let order = renderer.option("env_order");
    if !order.is_true() {
        return IndexSet::new();
    }
    items(&order).iter().map(python_str).collect()
}

/// Returns whether the environment `name` exists, and the option `env_order` does not exclude it.
/// As in Salt, that option cannot exclude `base` here.
fn is_available(renderer: &Renderer, name: &String) -> bool {
    let order = environment_order(renderer);
    let is_listed = order.is_empty() || order.contains(name) || name.as_str() == BASE;
    is_listed && renderer.tree().environments().contains(name)
}

/// Returns the pillar files that the pillar's top files assign to the renderer's minion, in the
/// environment `only` or else in all environments.
pub(crate) fn select_pillar(
    renderer: &Renderer,
    only: Option<&str>,
) -> Result<Vec<SlsSelection>, Error> {
    match_targets(renderer, merge_pillar_tops(renderer, only)?)
}

/// Returns the merged top files of the pillar as `{environment: {target: entries}}`, whether or not
/// a target matches the renderer's minion. `only` is the `pillarenv`.
///
/// Fails if a top file cannot be read or rendered, or has the wrong structure.
pub fn show_pillar(renderer: &Renderer, only: Option<&str>) -> Result<serde_json::Value, Error> {
    let mut top = serde_json::Map::new();
    for (environment, targets) in merge_pillar_tops(renderer, only)? {
        let mut shown = serde_json::Map::new();
        for (target, (_, entries)) in targets {
            shown.insert(target, entries.iter().map(crate::data::to_json).collect());
        }
        top.insert(environment, shown.into());
    }
    Ok(top.into())
}

/// Returns the targets of the pillar's top files for the environment `only`, or else for each one.
fn merge_pillar_tops(
    renderer: &Renderer,
    only: Option<&str>,
) -> Result<IndexMap<String, Targets>, Error> {
    let documents_of = |environment: &str| render_top_files(renderer, environment, &path(renderer));

    // As in Salt, `pillarenv` selects the top file of its own environment. With the option
    // `PILLARENV_NARROWS`, it may instead only narrow what the minion would get anyway.
    if let Some(only) = only
        && !renderer.option(PILLARENV_NARROWS).is_true()
    {
        return merge_tops(vec![only.into()], Strategy::Pillar, Some(only), documents_of);
    }

    // Otherwise merge the top files as if no environment had been requested, and narrow the result
    // afterwards.
    let unmerged = items(&renderer.option(UNMERGED_PILLAR_TOPS));
    let is_merged = |name: &str| !unmerged.contains(&name.into());
    let mut environments = renderer.tree().environments();
    environments
        .retain(|name| is_merged(name) && only.is_none_or(|only| name == only || name == BASE));

    // The pillar merging strategy `none` reads only the top file of the run's own environment.
    if only.is_none() && renderer.option("pillar_source_merging_strategy").as_str() == Some("none")
    {
        let saltenv = renderer.option("saltenv");
        environments.retain(|name| name == saltenv.as_str().unwrap_or(BASE));
    }
    let remedy = "the pillar is merged from the top file of every environment, so fix this one, \
                  or set `pillarenv: base`";
    let mut merged = merge_tops(environments, Strategy::Pillar, None, documents_of)
        .map_err(|error| if only.is_none() { explain_foreign_top(error, remedy) } else { error })?;

    if let Some(only) = only {
        merged.retain(|name, _| name == only);
        // Fail instead of returning an empty pillar, which would look as if the environment had no
        // data for this minion.
        let may_be_empty = renderer.option(UNLISTED_PILLARENV_IS_EMPTY).is_true();
        if merged.is_empty() && !is_merged(only) && !may_be_empty {
            return Err(SourceLocation::default().error(format!(
                "only a job of an admin can choose the pillar environment '{only}', because \
                 top.sls in base does not list it; add it to that file, or see the setting \
                 pillar_trust_pillarenv"
            )));
        }
    }

    Ok(merged)
}

/// Combines the top files of `environments` by `strategy`, and returns the targets of the
/// environment `only`, or else of each environment. `documents_of` renders one environment's top
/// file and its includes.
fn merge_tops(
    mut environments: Vec<String>,
    strategy: Strategy<'_>,
    only: Option<&str>,
    documents_of: impl Fn(&str) -> Result<Vec<Document>, Error>,
) -> Result<IndexMap<String, Targets>, Error> {
    let base_wins = matches!(strategy, Strategy::Merge | Strategy::Pillar);
    if base_wins {
        environments.sort_by_key(|environment| environment != BASE);
    }

    let mut merged: IndexMap<String, Targets> = IndexMap::new();
    for top_environment in &environments {
        // A top file that cannot contribute is not rendered, so it cannot fail either.
        if base_wins && merged.contains_key(top_environment) {
            continue;
        }

        let mut documents = documents_of(top_environment)?;
        if let Strategy::Same { default_top } = strategy
            && !documents.iter().any(has_sections)
            && environments.iter().any(|name| name == default_top && name != top_environment)
        {
            documents = documents_of(default_top)?;
        }

        let defines_others = match strategy {
            Strategy::Merge | Strategy::Pillar => top_environment == BASE,
            Strategy::MergeAll => true,
            Strategy::Same { .. } => false,
        };

        for document in documents {
            if strategy == Strategy::Merge
                && !defines_others
                && merged.contains_key(top_environment)
            {
                break;
            }

            // Each top-level key except `include` names an environment.
            for (environment, targets) in document.entries()? {
                let environment = python_str(&environment);
                if environment == "include"
                    || (environment != *top_environment && !defines_others)
                    || only.is_some_and(|only| only != environment)
                {
                    continue;
                }
                if targets.kind() != ValueKind::Map && targets.len() != Some(0) {
                    return Err(document.locate(&[&environment]).error(
                        "an environment in a top file must be a mapping from targets to lists of \
                         SLS names",
                    ));
                }

                for (target, entries) in pairs(&targets) {
                    let target = python_str(&target);
                    let location = document.locate(&[&environment, &target]);
                    let defined = merged.entry(environment.clone()).or_default();
                    let entries = match defined.get(&target) {
                        Some((_, earlier)) if strategy == Strategy::MergeAll => {
                            join_entries(earlier, &items(&entries))
                        }
                        Some(_) | None => items(&entries),
                    };
                    defined.insert(target, (location, entries));
                }
            }
        }
    }

    Ok(merged)
}

/// Returns whether a top file has a section for any environment.
fn has_sections(document: &Document) -> bool {
    pairs(&document.data).iter().any(|(key, _)| key.as_str() != Some("include"))
}

/// Joins the entries that two top files list under the same target. As in Salt, the result has the
/// SLS names of both, and only the last of their options.
fn join_entries(earlier: &[Value], later: &[Value]) -> Vec<Value> {
    let all = || earlier.iter().chain(later);
    let option = all().rfind(|entry| entry.kind() == ValueKind::Map);

    let mut joined: Vec<Value> = Vec::new();
    for name in all().filter(|entry| entry.as_str().is_some()) {
        if !joined.contains(name) {
            joined.push(name.clone());
        }
    }

    // An option of the form `environment: sls` must not put its environment before the target's.
    joined.extend(option.cloned());
    joined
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
            match renderer.render_sls(environment, &sls, &Value::UNDEFINED)? {
                Some(included) => documents.push(included),
                None => renderer.warnings().add(location.error(format!(
                    "the include '{sls}' matches no file, and is ignored; correct or remove it"
                ))),
            }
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
            } else if is_available(renderer, &python_str(&key)) {
                selected.push(SlsSelection {
                    environment: python_str(&key),
                    sls: python_str(&value),
                    ..defaults.clone()
                });
            } else if !matches!(key.as_str(), Some("match" | "order" | "ignore_missing")) {
                renderer.warnings().add(defaults.location.error(format!(
                    "'{key}:' under the target '{target}' is ignored, because it is neither an \
                     option nor an environment; write an SLS name without a colon"
                )));
            }
        }
    }

    Ok(selected)
}
