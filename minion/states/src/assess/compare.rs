//! Renders each file that a host uses with both Saltern and stock Salt, and reports the first
//! difference in each. Both render the state tree with the pillar that Saltern has computed. The
//! pillar files are compared separately.
//!
//! Findings never show a value from a pillar file, nor the content of a managed file.

use super::findings::{Findings, PILLAR_TREE, STATE_TREE};
use super::render::Rendered;
use super::subject::{Subject, with_entries};
use super::{FileTemplate, grains};
use saltern_bridge::{
    Bridge, BridgeError, CustomModules, Peer, PeerCallError, Request, to_lossless_json,
};
use saltern_sls::data::{self, from_json, to_json};
use saltern_sls::{Document, Error, Host, Minion, Renderer, SourceLocation, Tree};
use saltern_wire::function::Invocation;
use saltern_wire::migration::FindingKind::{Differs, Mismatch, Unknown};
use saltern_wire::{Map, Value};
use std::io;
use std::sync::Arc;

/// The `opts` whose values the stock Salt process chooses itself. Saltern copies these values, so
/// that a template which prints one does not count as a difference.
const OPTIONS_OF_PROCESS: [&str; 4] = ["cachedir", "config_dir", "file_client", "local"];

/// The files that stock Salt can read during a comparison: the state tree, or the files of one
/// pillar pass.
struct ServedTree<'a> {
    subject: &'a Subject<'a>,
    tree: Arc<dyn Tree>,
    custom_python: CustomModules,
}

/// The comparison of one tree for one host.
struct Comparison<'a> {
    served: ServedTree<'a>,
    /// The prefix that identifies this tree's paths in findings.
    prefix: &'static str,
    salt: &'a mut Bridge,
    in_saltern: Minion,
    in_salt: Minion,
}

/// Sends `request` about the state tree of `subject` to stock Salt. Returns `None` if the
/// assessment does not use Salt.
pub(super) fn ask_salt(
    subject: &Subject<'_>,
    request: &Request<'_>,
) -> Option<Result<Value, BridgeError>> {
    let mut salt = subject.site.salt.as_ref()?.for_states.borrow_mut();
    Some(salt.request(&subject.minion, request, &ServedTree::of_states(subject)))
}

/// Compares the SLS files, top files, templates and pillar files of a host with stock Salt. Adds
/// differences to `findings`, and returns the number of identical renderings.
///
/// Fails if Salt does not start.
pub(super) fn compare_with_salt(
    subject: &Subject<'_>,
    rendered: &Rendered,
    findings: &mut Findings,
) -> io::Result<usize> {
    let Some(processes) = &subject.site.salt else { return Ok(0) };
    let mut identical = 0;

    let mut salt = processes.for_states.borrow_mut();
    let served = ServedTree::of_states(subject);
    let mut states = Comparison::new(served, STATE_TREE, &mut salt, &rendered.minion)?;
    for (environment, sls) in rendered.sls.iter().chain(&states.top_files()) {
        identical += usize::from(states.compare_sls(environment, sls, findings));
    }
    for state in &rendered.states {
        for template in FileTemplate::for_state(&*subject.files, state).unwrap_or_default() {
            identical += usize::from(states.compare_template(&template, findings));
        }
    }

    // Salt caches the files that it imports, so each pass has a process of its own.
    let passes = subject.site.pillar_passes.iter().zip(&processes.for_pillar);
    for ((pass, salt), read) in passes.zip(&subject.pillar_trees) {
        let files = read.files_read();
        if files.is_empty() {
            continue;
        }

        let mut salt = salt.borrow_mut();
        let custom_python = CustomModules::default();
        let served = ServedTree { subject, tree: pass.tree.clone(), custom_python };
        let options = with_entries(&subject.pillar_options(), [("__role", "minion".into())]);
        let minion = Minion { options, ..subject.minion.clone() };
        let mut pillar = Comparison::new(served, PILLAR_TREE, &mut salt, &minion)?;
        for (environment, path) in files {
            if let Some(sls) = super::sls_name(&path) {
                identical += usize::from(pillar.compare_sls(&environment, &sls, findings));
            }
        }
    }
    Ok(identical)
}

impl<'a> Comparison<'a> {
    /// Prepares to render for `minion`. Fails if Salt does not start.
    fn new(
        served: ServedTree<'a>,
        prefix: &'static str,
        salt: &'a mut Bridge,
        minion: &Minion,
    ) -> io::Result<Self> {
        let grains = grains::for_comparison(served.subject);
        let in_salt = Minion {
            grains: from_json(&grains.into(), /* ordered */ false),
            pillar: data::without_marks(&minion.pillar),
            options: minion.options.clone(),
        };

        let mut options = Vec::new();
        for name in OPTIONS_OF_PROCESS {
            let arguments = vec![name.into()];
            let call =
                Invocation { function: "config.get".into(), arguments, keywords: Map::new() };
            let response = salt.request(&in_salt, &Request::Call(&call), &served);
            options.push((name, response.map_err(io::Error::other)?["value"].clone()));
        }

        let in_saltern =
            Minion { options: with_entries(&minion.options, options), ..minion.clone() };
        Ok(Self { served, prefix, salt, in_saltern, in_salt })
    }

    /// Returns the environment and the SLS name of each top file that was read.
    fn top_files(&self) -> Vec<(String, String)> {
        let subject = self.served.subject;
        let top_file = subject.site.top_file();
        let files = subject.files.files_read().into_iter().filter(|(_, path)| *path == top_file);
        files
            .filter_map(|(environment, path)| Some((environment, super::sls_name(&path)?)))
            .collect()
    }

    /// Compares one SLS, and returns whether its data is identical. Skips an encrypted file,
    /// because only the masters have the keys.
    fn compare_sls(&mut self, environment: &str, sls: &str, findings: &mut Findings) -> bool {
        let Ok(Some((path, source))) = self.served.tree.read_sls(environment, sls) else {
            return false;
        };
        if source.contains("-----BEGIN PGP MESSAGE-----") || source.contains("\nsops:\n") {
            return false;
        }

        findings.enter(environment);
        let request =
            Request::Render { environment, sls, path: &path, source: &source, names: Value::Null };
        let render = |renderer: &Renderer| {
            renderer.render_document(environment, sls, &path, &source, &data::Value::UNDEFINED)
        };
        self.compare(&path, &request, &render, findings)
    }

    /// Compares the template of one file, and returns whether its text is identical.
    fn compare_template(&mut self, template: &FileTemplate<'_>, findings: &mut Findings) -> bool {
        let FileTemplate { environment, path, .. } = template;
        findings.enter(environment);
        let names = to_lossless_json(&template.variables());
        let render = |renderer: &Renderer| {
            template.render(renderer).map(|text| Document::from_data(text.into()))
        };
        self.compare(path, &Request::Template { environment, path, names }, &render, findings)
    }

    /// Renders the file at `path` with Salt's `request` and with Saltern's `render`, and returns
    /// whether the results are identical.
    fn compare(
        &mut self,
        path: &str,
        request: &Request<'_>,
        render: &dyn Fn(&Renderer) -> Result<Document, Error>,
        findings: &mut Findings,
    ) -> bool {
        let Self { served, salt, in_saltern, in_salt, prefix } = self;
        let subject = served.subject;
        let render_ours = || {
            let renderer = Renderer::new(served.tree.clone(), subject.host.clone(), in_saltern);
            subject.engine.use_renderer(&renderer);
            render(&renderer)
        };
        let data_of = |document: &Document| without_null(to_json(&document.data));

        let draws = subject.host.observed().draws;
        let ours = render_ours();
        let our_data = ours.as_ref().ok().map(data_of);
        let is_identical = |theirs: &Result<Value, BridgeError>| match (theirs, &our_data) {
            (Ok(theirs), Some(ours)) => first_difference(theirs, ours).is_none(),
            (Err(_), _) | (_, None) => false,
        };

        // An earlier template may have changed Salt's pillar. Resetting it is slow, so that is done
        // only to confirm a difference.
        let mut theirs = salt.request(in_salt, request, &*served).map(without_null);
        if !is_identical(&theirs) {
            salt.reset_minion_data();
            theirs = salt.request(in_salt, request, &*served).map(without_null);
        }
        if is_identical(&theirs) {
            return true;
        }

        let is_template = matches!(request, Request::Template { .. });
        let file_start = SourceLocation::new(path.into(), 1);
        match (theirs, ours) {
            // Random values and the time differ between any two renderings.
            (Ok(_), Ok(_))
                if subject.host.observed().draws > draws
                    || render_ours().as_ref().ok().map(data_of) != our_data => {}
            (Ok(theirs), Ok(ours)) if is_template => {
                let [theirs, ours] = [theirs.as_str(), ours.data.as_str()]
                    .map(|text| text.unwrap_or_default().split_inclusive('\n'));
                let line = theirs.zip(ours).take_while(|(a, b)| a == b).count() + 1;
                let message = format!("line {line} of the rendered file differs from Salt's");
                findings.add(Mismatch, prefix, &file_start, message);
            }
            (Ok(theirs), Ok(ours)) => {
                // The first two keys are the state ID and the function, which identify the line.
                let (keys, text) = first_difference(&theirs, &data_of(&ours)).unwrap_or_default();
                let location =
                    ours.locate(&Vec::from_iter(keys.iter().take(2).map(String::as_str)));
                let message =
                    format!("the output differs at {}: {}", keys.join(":"), redact(prefix, &text));
                findings.add(Mismatch, prefix, &location, message);
            }

            // Ignore errors in pillar files. Here such a file is rendered without the `defaults` of
            // its `include`, and it may be only a library of macros. Rendering the whole pillar has
            // already reported the real errors.
            (Err(_), _) | (_, Err(_)) if *prefix == PILLAR_TREE => {}
            (Ok(_), Err(error)) => {
                let message =
                    format!("Salt renders this file, but Saltern fails: {}", error.message);
                findings.add(Mismatch, prefix, &error.location, message);
            }
            (Err(error), Ok(_)) => {
                let message = format!(
                    "Saltern renders this file, but Salt fails on this machine: {}; {}",
                    redact(prefix, &error.to_string()),
                    subject.next_step()
                );
                let kind = if is_template { Differs } else { Unknown };
                findings.add(kind, prefix, &file_start, message);
            }
            (Err(_), Err(_)) => {}
        }
        false
    }
}

impl<'a> ServedTree<'a> {
    fn of_states(subject: &'a Subject<'a>) -> Self {
        let custom_python = subject.engine.custom_python();
        Self { subject, tree: subject.site.files.clone(), custom_python }
    }
}

impl Peer for ServedTree<'_> {
    fn tree(&self) -> &dyn Tree {
        &*self.tree
    }

    fn log(&self, _: &str, _: &str) {}

    fn custom_module_files(&self) -> &[(String, String)] {
        &self.custom_python.files
    }

    fn call(&self, call: &Invocation) -> Result<Value, PeerCallError> {
        let result = self.subject.host.call(call.clone());
        result.map_err(|error| PeerCallError::Failed(error.to_string()))
    }
}

/// Returns the data of an SLS, with an empty map for an empty file.
fn without_null(data: Value) -> Value {
    if data.is_null() { Map::new().into() } else { data }
}

/// Returns the part of `text` that may appear in a finding about `tree`. This is its first line for
/// the state tree, and a placeholder for the pillar tree, which may contain secrets.
fn redact<'a>(tree: &str, text: &'a str) -> &'a str {
    if tree == PILLAR_TREE {
        "(details are hidden because they may contain pillar values)"
    } else {
        text.lines().next().unwrap_or_default()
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
