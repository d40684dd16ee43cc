//! Renders each SLS with both engines, from the same grains and pillar, and names the first
//! difference.
//!
//! **Invariants.** No value of a pillar file is shown.

use super::findings::{FILES, Findings, PILLAR};
use super::render::{Rendered, sls_names, without_includes};
use super::{Subject, id};
use saltern_bridge::{Bridge, Peer, Request};
use saltern_sls::data::{self, from_json, to_json};
use saltern_sls::{BASE, Document, Minion, Place, Renderer, Tree};
use saltern_wire::function::Invocation;
use saltern_wire::migration::FindingKind::{Mismatch, Unknown};
use saltern_wire::{Map, Value};
use std::io;
use std::sync::Arc;

/// One of the two trees, as stock Salt gets it.
struct Side<'a> {
    subject: &'a Subject<'a>,
    name: &'static str,
    tree: &'a Arc<dyn Tree>,
}

/// Tells how many renderings were the same.
pub(super) fn all(
    subject: &Subject<'_>,
    rendered: &[Rendered],
    bridge: &dyn Fn() -> Bridge,
    findings: &mut Findings,
) -> io::Result<usize> {
    let Some(first) = rendered.first() else { return Ok(0) };
    let files = Side { subject, name: FILES, tree: &subject.files };
    let mut salt = bridge();
    let mut same = 0;

    // A Salt that does not start is no difference of the tree.
    salt.request(&first.minion, &Request::Reload, &files).map_err(io::Error::other)?;
    for Rendered { minion, sls } in rendered {
        for sls in sls.iter().map(String::as_str).chain(["top"]) {
            same += usize::from(files.compare(&mut salt, minion, sls, findings)?);
        }
    }

    findings.unseen.clear();
    for (function, place) in std::mem::take(&mut findings.foreign) {
        let lacks = salt.request(
            &first.minion,
            &Request::Lacks { function: &function, state: true },
            &files,
        );

        if let Ok(Value::String(reason)) | Err(reason) = lacks.map_err(|error| error.to_string()) {
            findings.add(
                Unknown,
                FILES,
                &place,
                format!("the Salt of this machine lacks it too: {reason}"),
            );
        }
    }

    let pillar = Side { subject, name: PILLAR, tree: &subject.pillar };
    let mut salt = bridge();
    for minion in subject.minions {
        for sls in sls_names(&subject.pillar)?.iter().map(String::as_str).chain(["top"]) {
            same += usize::from(pillar.compare(&mut salt, minion, sls, findings)?);
        }
    }

    Ok(same)
}

impl Side<'_> {
    /// Whether both engines give the same data.
    fn compare(
        &self,
        salt: &mut Bridge,
        minion: &Minion,
        sls: &str,
        findings: &mut Findings,
    ) -> io::Result<bool> {
        let Some((path, source)) = self.tree.sls(BASE, sls)? else { return Ok(false) };

        // The keys are on the masters.
        if source.lines().next().is_some_and(|first| first.ends_with("gpg"))
            || source.contains("\nsops:\n")
        {
            return Ok(false);
        }

        let renderer = Renderer::new(self.tree.clone(), self.subject.host.clone(), minion);
        let ours = renderer.document(BASE, sls, &path, &source, &data::Value::UNDEFINED);

        // Templates change the pillar, and both sides are to begin each SLS with the same one.
        salt.forget_minion();

        let request = Request::Render {
            environment: BASE,
            sls,
            path: &path,
            source: &source,
            names: Value::Null,
        };

        let head = Place { file: path.clone(), line: 1 };
        let is_unseen = self.name == FILES && findings.unseen.contains(&path);
        let (kind, place, how) = match (salt.request(minion, &request, self), ours) {
            (Ok(theirs), Ok(ours)) => {
                let theirs = if theirs.is_null() { Map::new().into() } else { theirs };
                let Some((keys, how)) = difference(&theirs, &to_json(&ours.data)) else {
                    return Ok(true);
                };
                let place =
                    ours.place(&keys.iter().take(2).map(String::as_str).collect::<Vec<_>>());
                (Mismatch, place, format!("at {}: {}", keys.join(":"), self.shown(&how)))
            }
            (Ok(theirs), Err(error)) if is_unseen && error.needs_bridge() => {
                let document = Document::of(from_json(&theirs, true));
                return without_includes(self.subject, &renderer, document, Some(&head), findings)
                    .map(|()| false);
            }
            (Ok(_), Err(error)) if !error.needs_bridge() => (
                Mismatch,
                error.place,
                format!("only Salt renders it: {}", self.shown(&error.message)),
            ),
            (Err(cause), Ok(_)) => (
                Unknown,
                head,
                format!("only Saltern renders it: {}", self.shown(&cause.to_string())),
            ),
            (Err(cause), Err(error)) if error.needs_bridge() => (
                Unknown,
                head,
                format!("Salt does not render it either: {}", self.shown(&cause.to_string())),
            ),
            (_, Err(_)) => return Ok(false),
        };

        if !findings.names(self.name, &place, &how) {
            findings.add(kind, self.name, &place, format!("for {} {how}", id(minion)));
        }

        Ok(false)
    }

    fn shown<'a>(&self, text: &'a str) -> &'a str {
        if self.name == PILLAR {
            "(values of the pillar are not shown)"
        } else {
            text.lines().next().unwrap_or_default()
        }
    }
}

impl Peer for Side<'_> {
    fn tree(&self) -> &dyn Tree {
        &**self.tree
    }

    fn log(&self, _: &str, _: &str) {}

    fn own_files(&self) -> &[(String, String)] {
        if self.name == FILES { &self.subject.own.files } else { &[] }
    }

    fn call(&self, call: &Invocation) -> Result<Value, String> {
        self.subject.host.call(call.clone()).map_err(|error| error.to_string())
    }
}

/// The keys that lead to the first difference, and both sides of it. The order of keys counts: it
/// is the order of states.
fn difference(salt: &Value, ours: &Value) -> Option<(Vec<String>, String)> {
    let below = |key: String, (keys, how): (Vec<String>, String)| ([vec![key], keys].concat(), how);
    match (salt, ours) {
        (Value::Object(a), Value::Object(b)) if a.keys().eq(b.keys()) => {
            a.iter().find_map(|(key, value)| Some(below(key.clone(), difference(value, &b[key])?)))
        }
        (Value::Object(a), Value::Object(b)) => {
            let common = a.keys().zip(b.keys()).take_while(|(a, b)| a == b).count();
            let [a, b] = [a, b].map(|map| map.keys().nth(common).map_or("(none)", String::as_str));
            Some((vec![b.into()], format!("Salt has the key {a}, Saltern {b}")))
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            (0..a.len()).find_map(|at| Some(below(at.to_string(), difference(&a[at], &b[at])?)))
        }
        _ if salt == ours => None,
        _ => {
            let [a, b] = [salt, ours].map(Value::to_string);
            let common = a.chars().zip(b.chars()).take_while(|(a, b)| a == b).count();
            let [a, b] = [a, b].map(|text| {
                text.chars().skip(common.saturating_sub(30)).take(90).collect::<String>()
            });
            Some((Vec::new(), format!("Salt has {a}, Saltern {b}")))
        }
    }
}
