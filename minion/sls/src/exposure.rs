//! What a minion could obtain of a pillar by inventing a grain. Its id and its labels it cannot
//! invent.
//!
//! **Caveats.** Targets are parsed; templates are only searched for the word, in top files,
//! includes, files with encrypted values, and the lines that set a key on which an external source
//! depends.

use crate::data::{Value, get, items, pairs, text};
use crate::error::{Error, Place};
use crate::jinja::{PGP_BEGIN, Renderer, include_lines};
use crate::top::{self, TOP};
use saltern_wire::pillar::LABELS_GRAIN;
use std::fmt;

/// How deep node groups are followed: one may name itself.
const GROUPS_MAX: usize = 8;

/// The option that lists the keys of the pillar from which external sources make their paths.
pub const EXTERNAL_PATH_KEYS: &str = "__external_path_keys";

/// A place at which a grain decides who gets pillar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exposure {
    /// Where.
    pub place: Place,
    /// The target; for a template, `grains.NAME` or `opts.pillarenv`.
    pub target: String,
    /// What depends on it.
    pub sls: String,
}

impl fmt::Display for Exposure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: '{}' decides who gets {}", self.place, self.target, self.sls)
    }
}

/// The places of the renderer's pillar tree at which a grain decides.
pub fn exposed(renderer: &Renderer) -> Result<Vec<Exposure>, Error> {
    let mut found = Vec::new();
    for environment in renderer.tree().environments() {
        // One environment that is broken must not hide what the others expose.
        for document in top::documents(renderer, &environment, TOP).unwrap_or_default() {
            for (name, targets) in pairs(&document.data) {
                in_targets(
                    renderer,
                    &targets,
                    &|target| document.place(&[&text(&name), target]),
                    &mut found,
                );
            }
        }

        for sls in renderer.expand(&environment, "*", &Place::default())? {
            let file = renderer.tree().sls(&environment, &sls);
            if let Ok(Some((path, source))) = &file {
                found.extend(in_path_keys(renderer, path, source));
            }

            match file {
                Ok(Some((path, source))) if path == TOP => {
                    found.extend(in_template(&path, &source, "which SLS"))
                }
                Ok(Some((path, source))) if source.contains(PGP_BEGIN) => {
                    found.extend(in_template(&path, &source, &sls))
                }
                Ok(Some((path, source))) => {
                    let all = in_template(&path, &source, "which include");
                    let lines = include_lines(&source);
                    found.extend(
                        all.into_iter()
                            .filter(|exposure| lines.contains(&(exposure.place.line - 1))),
                    );
                }
                Ok(None) | Err(_) => {}
            }
        }
    }

    Ok(found)
}

/// Finds the lines at which a grain sets a key from which an external source makes its path.
fn in_path_keys(renderer: &Renderer, path: &str, source: &str) -> Vec<Exposure> {
    let keys = items(&renderer.option(EXTERNAL_PATH_KEYS));
    let sets_key = |line: &str| {
        let key = line.split_once(':').and_then(|(before, _)| words(before).last());
        key.is_some_and(|key| keys.contains(&key.into()))
    };
    let lines: Vec<&str> = source.lines().collect();
    let mut found = in_template(path, source, "which path of ext_pillar");
    found.retain(|exposure| sets_key(lines[exposure.place.line - 1]));
    found
}

fn in_targets(
    renderer: &Renderer,
    targets: &Value,
    place: &dyn Fn(&str) -> Place,
    found: &mut Vec<Exposure>,
) {
    for (target, entries) in pairs(targets) {
        let target = text(&target);
        let entries = items(&entries);
        let kind =
            top::option(&entries, "match").map_or_else(|| "compound".into(), |kind| text(&kind));
        if trusts_grains(renderer, &kind, &target, 0) {
            let sls = entries.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ");
            found.push(Exposure { place: place(&target), target, sls });
        } else if let Some(inner) = top::option(&entries, "subfilter") {
            in_targets(renderer, &inner, &|_| place(&target), found);
        }
    }
}

fn trusts_grains(renderer: &Renderer, kind: &str, target: &str, depth: usize) -> bool {
    match kind {
        "grain" | "grain_pcre" => !is_proven(words(target).next().unwrap_or_default()),
        // The addresses are grains.
        "ipcidr" => true,
        "nodegroup" if depth < GROUPS_MAX => {
            let group = get(&renderer.option("nodegroups"), target).unwrap_or_default();
            items(&group)
                .iter()
                .any(|part| trusts_grains(renderer, "compound", &text(part), depth + 1))
        }
        "compound" => target.split_whitespace().filter_map(|word| word.split_once('@')).any(
            |(prefix, target)| {
                let kinds = [('G', "grain"), ('P', "grain"), ('S', "ipcidr"), ('N', "nodegroup")];
                kinds.iter().any(|(letter, kind)| {
                    prefix.starts_with(*letter) && trusts_grains(renderer, kind, target, depth)
                })
            },
        ),
        _ => false,
    }
}

fn in_template(path: &str, source: &str, sls: &str) -> Vec<Exposure> {
    let tags =
        (1..).zip(source.lines()).filter(|(_, text)| text.contains("{%") || text.contains("{{"));

    let exposure = |(line, text): (usize, &str)| {
        let mut read =
            text.split("grains").skip(1).filter_map(|rest| words(rest).find(|word| *word != "get"));
        let grain = read.find(|grain| !is_proven(grain)).map(|grain| format!("grains.{grain}"));
        let target =
            grain.or_else(|| text.contains("pillarenv").then(|| "opts.pillarenv".into()))?;
        Some(Exposure { place: Place { file: path.into(), line }, target, sls: sls.into() })
    };
    tags.filter_map(exposure).collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !"_-*".contains(c)).filter(|word| !word.is_empty())
}

fn is_proven(grain: &str) -> bool {
    ["id", LABELS_GRAIN].contains(&grain)
}
