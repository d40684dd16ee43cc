//! Renders each SLS with both Saltern and stock Salt, and reports the first difference in each.
//! Each engine uses its own grains. The state tree is rendered with Saltern's pillar on both sides,
//! and the pillar files are compared separately.
//!
//! Findings never show a value from a pillar file.

use super::findings::{Findings, PILLAR_TREE, STATE_TREE};
use super::render::{RenderedMinion, Usage, sls_names, validate_document};
use super::{AssessmentInput, id_of_minion};
use saltern_bridge::{Bridge, Peer, PeerCallError, Request};
use saltern_sls::data::{self, from_json, to_json};
use saltern_sls::{Document, Host, Minion, Renderer, SourceLocation, Tree};
use saltern_wire::function::Invocation;
use saltern_wire::migration::FindingKind::{Mismatch, Unknown};
use saltern_wire::{Map, Value};
use std::io;
use std::sync::Arc;

/// The state tree or the pillar tree, served to stock Salt for a comparison.
struct ComparedTree<'a> {
    input: &'a AssessmentInput<'a>,
    /// The prefix that identifies this tree's paths in findings: empty for the state tree, and
    /// `pillar:` for the pillar tree.
    prefix: &'static str,
    tree: &'a Arc<dyn Tree>,
}

/// Completes the `salt_grains` of each minion with those that stock Salt collects on this machine.
///
/// `new_bridge` starts a Salt process. Fails if Salt does not start.
pub(super) fn add_salt_grains(
    input: &AssessmentInput<'_>,
    minions: &mut [RenderedMinion],
    new_bridge: &dyn Fn() -> Bridge,
) -> io::Result<()> {
    let files = ComparedTree { input, prefix: STATE_TREE, tree: &input.files };
    let mut salt = new_bridge();
    for rendered in minions {
        let collected = salt
            .request(&rendered.minion, &Request::CoreGrains, &files)
            .map_err(io::Error::other)?;
        for (name, value) in collected.as_object().into_iter().flatten() {
            rendered.salt_grains.entry(name.as_str()).or_insert_with(|| value.clone());
        }
    }
    Ok(())
}

/// Compares Saltern's rendering with stock Salt's for each SLS in `rendered`, each pillar SLS and
/// both top files. Adds differences to `findings`, and returns the number of identical renderings.
///
/// `new_bridge` starts a Salt process. Fails if Salt does not start or a tree cannot be read.
pub(super) fn compare_with_salt(
    input: &AssessmentInput<'_>,
    rendered: &[RenderedMinion],
    new_bridge: &dyn Fn() -> Bridge,
    findings: &mut Findings,
) -> io::Result<usize> {
    let Some(first) = rendered.first() else { return Ok(0) };
    let files = ComparedTree { input, prefix: STATE_TREE, tree: &input.files };
    let mut salt = new_bridge();
    let mut identical = 0;

    // Start Salt first, so that a failure to start is an error and not a finding about the tree.
    salt.request(&first.minion, &Request::Reload, &files).map_err(io::Error::other)?;
    for RenderedMinion { minion, sls, salt_grains, .. } in rendered {
        for sls in sls.iter().chain(&files.top_files()) {
            identical +=
                usize::from(files.compare(&mut salt, minion, salt_grains, sls, findings)?);
        }
    }

    // The comparison has covered the files that only Salt can render. Now check that Salt has each
    // state function that is not built in.
    findings.unvalidated_files.clear();
    for (function, location) in std::mem::take(&mut findings.bridged_states) {
        let response = salt.request(
            &first.minion,
            &Request::Lacks { function: &function, state: true },
            &files,
        );

        // Salt responds with a reason if it lacks the function. A failed request counts the same.
        if let Ok(Value::String(reason)) | Err(reason) = response.map_err(|error| error.to_string())
        {
            findings.add(
                Unknown,
                STATE_TREE,
                &location,
                format!("stock Salt on this machine does not provide it either: {reason}"),
            );
        }
    }

    // Compare the pillar tree in a new Salt process.
    let pillar = ComparedTree { input, prefix: PILLAR_TREE, tree: &input.pillar };
    let mut salt = new_bridge();
    for (minion, RenderedMinion { salt_grains, .. }) in input.minions.iter().zip(rendered) {
        for sls in sls_names(input, &input.pillar)?.iter().chain(&pillar.top_files()) {
            identical +=
                usize::from(pillar.compare(&mut salt, minion, salt_grains, sls, findings)?);
        }
    }

    Ok(identical)
}

impl ComparedTree<'_> {
    /// Returns the environment and the SLS name of each top file that the tree may have.
    fn top_files(&self) -> Vec<(String, String)> {
        let environments = self.input.environments(self.tree);
        environments.into_iter().map(|environment| (environment, "top".into())).collect()
    }

    /// Renders an SLS for `minion` with both Saltern and stock Salt, and returns whether the data
    /// is identical. Salt uses `salt_grains` instead of the minion's grains.
    ///
    /// A difference is added to `findings`. A missing or encrypted file is skipped and returns
    /// `false`.
    fn compare(
        &self,
        salt: &mut Bridge,
        minion: &Minion,
        salt_grains: &Map,
        (environment, sls): &(String, String),
        findings: &mut Findings,
    ) -> io::Result<bool> {
        findings.enter(environment);
        let Some((path, source)) = self.tree.read_sls(environment, sls)? else { return Ok(false) };

        // Skip files encrypted with GPG or SOPS, because only the masters have the keys.
        if source.lines().next().is_some_and(|first| first.ends_with("gpg"))
            || source.contains("\nsops:\n")
        {
            return Ok(false);
        }

        let renderer = Renderer::new(self.tree.clone(), self.input.host.clone(), minion);
        let ours =
            renderer.render_document(environment, sls, &path, &source, &data::Value::UNDEFINED);

        // Templates can modify the pillar. Reset Salt's copy, so that both engines start with the
        // same one.
        salt.reset_minion_data();
        let grains = from_json(&salt_grains.clone().into(), /* ordered */ false);
        let in_salt = Minion { grains, ..minion.clone() };

        let request =
            Request::Render { environment, sls, path: &path, source: &source, names: Value::Null };

        // Turn the two results into a finding, unless they agree or there is nothing to report.
        let file_start = SourceLocation::new(path.clone(), 1);
        let is_unvalidated = self.prefix == STATE_TREE
            && findings.unvalidated_files.contains(&(environment.clone(), path.clone()));
        let (kind, location, description) = match (salt.request(&in_salt, &request, self), ours) {
            (Ok(salt_data), Ok(ours)) => {
                let salt_data = if salt_data.is_null() { Map::new().into() } else { salt_data };
                let Some((keys, description)) = first_difference(&salt_data, &to_json(&ours.data))
                else {
                    return Ok(true);
                };

                // The first two keys are the state ID and the function, which identify the line.
                let location =
                    ours.locate(&keys.iter().take(2).map(String::as_str).collect::<Vec<_>>());
                (
                    Mismatch,
                    location,
                    format!(
                        "the output differs at {}: {}",
                        keys.join(":"),
                        self.redact(&description)
                    ),
                )
            }
            // Only Salt can render this file, so validate the states in Salt's output.
            (Ok(salt_data), Err(error)) if is_unvalidated && error.needs_bridge() => {
                let keep_key_order = true;
                let document = Document::from_data(from_json(&salt_data, keep_key_order));
                return validate_document(
                    self.input,
                    &renderer,
                    environment,
                    document,
                    Some(&file_start),
                    Usage::Unassigned,
                    findings,
                )
                .map(|()| false);
            }
            (Ok(_), Err(error)) if !error.needs_bridge() => (
                Mismatch,
                error.location,
                format!(
                    "Salt renders this file, but Saltern fails: {}",
                    self.redact(&error.message)
                ),
            ),
            (Err(salt_error), Ok(_)) => (
                Unknown,
                file_start,
                format!(
                    "Saltern renders this file, but Salt fails: {}",
                    self.redact(&salt_error.to_string())
                ),
            ),
            (Err(salt_error), Err(error)) if error.needs_bridge() => (
                Unknown,
                file_start,
                format!(
                    "Salt cannot render this file either: {}",
                    self.redact(&salt_error.to_string())
                ),
            ),
            (_, Err(_)) => return Ok(false),
        };

        // Report each difference once, even if several minions have it.
        if !findings.mentions(self.prefix, &location, &description) {
            findings.add(
                kind,
                self.prefix,
                &location,
                format!("for minion {}, {description}", id_of_minion(minion)),
            );
        }

        Ok(false)
    }

    /// Returns the part of `text` that may appear in a finding. This is its first line for the
    /// state tree, and a placeholder for the pillar tree, which may contain secrets.
    fn redact<'a>(&self, text: &'a str) -> &'a str {
        if self.prefix == PILLAR_TREE {
            "(details are hidden because they may contain pillar values)"
        } else {
            text.lines().next().unwrap_or_default()
        }
    }
}

impl Peer for ComparedTree<'_> {
    fn tree(&self) -> &dyn Tree {
        &**self.tree
    }

    fn log(&self, _: &str, _: &str) {}

    fn custom_module_files(&self) -> &[(String, String)] {
        if self.prefix == STATE_TREE { &self.input.custom_python.files } else { &[] }
    }

    fn call(&self, call: &Invocation) -> Result<Value, PeerCallError> {
        self.input.host.call(call.clone()).map_err(|error| PeerCallError::Failed(error.to_string()))
    }
}

/// Finds the first difference between stock Salt's data and Saltern's. Returns the path of keys
/// that leads to it and a description of both sides, or `None` if the data is equal.
///
/// The order of keys is significant, because it determines the order of states.
fn first_difference(salt: &Value, ours: &Value) -> Option<(Vec<String>, String)> {
    let prepend_key = |key: String, (keys, description): (Vec<String>, String)| {
        ([vec![key], keys].concat(), description)
    };
    match (salt, ours) {
        // With the same keys, look for the first value that differs.
        (Value::Object(a), Value::Object(b)) if a.keys().eq(b.keys()) => {
            a.iter().find_map(|(key, value)| {
                Some(prepend_key(key.clone(), first_difference(value, &b[key])?))
            })
        }

        // Otherwise, report the first position at which the keys differ.
        (Value::Object(a), Value::Object(b)) => {
            let common = a.keys().zip(b.keys()).take_while(|(a, b)| a == b).count();
            let [a, b] = [a, b].map(|map| map.keys().nth(common).map_or("(none)", String::as_str));
            Some((vec![b.into()], format!("Salt has the key {a} where Saltern has {b}")))
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            (0..a.len()).find_map(|index| {
                Some(prepend_key(index.to_string(), first_difference(&a[index], &b[index])?))
            })
        }
        _ if salt == ours => None,
        _ => {
            // Show up to 90 characters of each value, starting 30 before the first that differs.
            let [a, b] = [salt, ours].map(Value::to_string);
            let common = a.chars().zip(b.chars()).take_while(|(a, b)| a == b).count();
            let [a, b] = [a, b].map(|text| {
                text.chars().skip(common.saturating_sub(30)).take(90).collect::<String>()
            });
            Some((Vec::new(), format!("Salt has {a} where Saltern has {b}")))
        }
    }
}
