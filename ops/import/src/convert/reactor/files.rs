//! Examines the files of a rule: the permissions that they need, and their differences from Salt.

use super::samples::{HOOK_PREFIX, Sample};
use super::trial::{Outcome, Trial, function_name};
use super::{MasterConverter, Needs, offline, written_calls};
use crate::template;
use saltern_salt_config::convert::{Class, to_mapping, to_text};
use saltern_salt_config::{has_wildcard, items, read_text};
use saltern_wire::files::SaltUrl;
use saltern_wire::reaction::Request;
use saltern_wire::runner::RunnerCall;
use saltern_wire::runner::catalog::{self, CallError, Callee};
use saltern_wire::target::Glob;
use saltern_wire::{Map, master_options};
use std::path::{Path, PathBuf};

/// The clients of Salt's daemons, which a reaction file in Python cannot use.
const PYTHON_CLIENTS: [&str; 4] =
    ["LocalClient", "RunnerClient", "WheelClient", "get_local_client"];

/// The words which suggest that an orchestration may need a permission: it calls a runner or a
/// wheel function, or it reads other files that might.
const WIDENING_WORDS: [&str; 4] = ["runner", "wheel", "include", "import"];

/// A rule whose files are being examined.
pub(super) struct Rule<'a> {
    pub tag: &'a str,
    pub samples: Vec<Sample>,
    pub needs: Needs,
}

/// A call in a reaction file that was already examined. It is kept to find calls with the same ID.
pub(super) struct KnownCall {
    /// The tag glob of the call's rule. `tags` holds the tags of that rule's sample events.
    pattern: String,
    tags: Vec<String>,
    path: PathBuf,
    line: usize,
    id: String,
    function: String,
}

impl MasterConverter<'_> {
    /// Reports how the events that match the tag of `rule` differ between Saltern and Salt.
    pub(super) fn examine_tag(&mut self, rule: &Rule<'_>) {
        let key = format!("reactor:{}", rule.tag);
        if rule.samples.is_empty() {
            let consequence = "the cluster sends no such event; see reference/events.md";
            return self.converter.report(&key, Class::Unsupported, consequence);
        }

        let mut differences = Vec::new();
        for sample in &rule.samples {
            differences.push(match sample.kind.map(|kind| kind.tag) {
                _ if sample.tag.starts_with(HOOK_PREFIX) => {
                    "each sender needs a token, or a webhook from `saltern event webhook create`"
                }
                None if sample.tag.starts_with("salt/") => {
                    "a minion can send such a tag only once it is in the setting \
                     `minion_event_tags`, and the rule then needs `from`"
                }
                Some("salt/job/<jid>/ret/<id>") => {
                    "`salt-call` sends no such event without --return"
                }
                Some(
                    "salt/run/<jid>/new"
                    | "salt/run/<jid>/ret"
                    | "salt/wheel/<jid>/new"
                    | "salt/wheel/<jid>/ret",
                ) => "runner and wheel functions that only read send no events",
                Some("salt/presence/change") if rule.tag.starts_with("salt/presence/") => {
                    "Salt's master reports each host that moves to the cluster as lost; remove the \
                     rule there before the first host moves"
                }
                Some("salt/cloud/<name>/created") => {
                    "`created` may be sent before the machine's minion has enrolled"
                }
                Some(
                    "salt/state_result/<jid>/<id>/<name>" | "salt/job/<jid>/prog/<id>/<number>",
                ) => "the states of a dry run send no events",
                Some(_) | None => continue,
            });
        }

        differences.dedup();
        if !differences.is_empty() {
            self.converter.report(&key, Class::Differs, differences.join("; "));
        }
    }

    /// Examines the reaction files that `file`, a path or a `salt://` URL with optional wildcards,
    /// refers to. Adds their calls to `known`.
    ///
    /// Returns `false` if `file` must be left out of `rule` because it does not exist or has a
    /// syntax error. `saltern automation push` would otherwise refuse all rules.
    pub(super) fn examine_files(
        &mut self,
        file: &str,
        rule: &mut Rule<'_>,
        known: &mut Vec<KnownCall>,
    ) -> bool {
        let key = format!("reactor:{file}");
        let paths = self.local_paths(file);
        if paths.is_empty() {
            return self.report_missing(&key, file);
        }

        for path in &paths {
            self.reaction_files.push(path.clone());
            let source = match read_text(path) {
                Ok(source) => source.replace("\r\n", "\n"),
                Err(error) => {
                    self.converter.report_at(&key, Class::Unchecked, error.to_string(), path, 1);
                    continue;
                }
            };

            if let Err(error) = saltern_sls::check_syntax(file, source.as_bytes()) {
                let stays = has_wildcard(file);
                let fate = if stays { "a push needs --force" } else { "the file was left out" };
                let text = format!("{fate}: {}", error.message);
                self.converter.report_at(&key, Class::Unsupported, text, path, error.location.line);
                if stays {
                    continue;
                }
                return false;
            }

            let mut outcome = self.try_file(file, path, &source, rule);
            self.examine_calls(file, &source, &mut outcome, &mut rule.needs);
            note_shared_ids(path, rule, &mut outcome, known);
            for (line, class, text) in outcome.notes {
                self.converter.report_at(&key, class, text, path, line);
            }
        }
        true
    }

    /// Reports that this host lacks `file`, and returns whether the file may exist elsewhere.
    fn report_missing(&mut self, key: &str, file: &str) -> bool {
        let url = SaltUrl::parse(file);
        let has_directory = match &url {
            Some(url) => !self.file_roots(url.saltenv).is_empty(),
            None => Path::new(file).parent().is_some_and(|dir| dir.read_dir().is_ok()),
        };

        let (class, consequence) = if url.is_some() && self.converter.has_backend("gitfs") {
            let consequence = "the import does not read files in git; check it with `saltern \
                               automation try`, and add any keys and URLs to the rule's `allow`";
            (Class::Unchecked, consequence)
        } else if has_directory {
            (Class::Ignored, "there is no such file, so it was left out of its rule")
        } else {
            let consequence = "this host has no such file; run the import on the Salt master, or \
                               remove the file from its rule";
            (Class::Unsupported, consequence)
        };
        self.converter.report(key, class, consequence);
        class != Class::Ignored
    }

    /// Renders the reaction file at `path` for the sample events of `rule`. `file` is the name
    /// under which the rule lists it, and `source` is its text.
    fn try_file(&mut self, file: &str, path: &Path, source: &str, rule: &Rule<'_>) -> Outcome {
        if source.lines().next().is_some_and(|line| line.trim_end() == "#!py") {
            let reason = format!("{file} is written in Python");
            self.converter.add("pillar_host_access", true.into(), &reason);
            let note = match PYTHON_CLIENTS.iter().find_map(|name| source.find(name)) {
                Some(offset) => {
                    let text =
                        "a reaction file cannot use Salt's clients; return the calls instead";
                    (template::line_at(source, offset), Class::Unsupported, text.into())
                }
                None => {
                    let text = "the import runs no Python; unlike in Salt, a call is skipped for \
                                an event to which a call with its ID and function has led, unless \
                                its rule is `recursive`";
                    (1, Class::Unchecked, text.into())
                }
            };
            return Outcome { notes: vec![note], calls: Vec::new() };
        }
        if rule.samples.is_empty() {
            return Outcome::default();
        }
        self.allow_functions(path, source);

        let mut roots = self.file_roots(SaltUrl::parse(file).and_then(|url| url.saltenv));
        if !roots.iter().any(|root| path.starts_with(root)) {
            roots.insert(0, super::reactor_root(path).into());
        }
        let name = roots.iter().find_map(|root| path.strip_prefix(root).ok()).unwrap_or(path);

        let mut options: Map = self.salt.options.clone();
        options.retain(|key, value| {
            master_options::names().any(|name| name == key)
                && master_options::check(key, value).is_ok()
        });
        let (renderer, imports) = offline::renderer(roots, options);
        let trial = Trial {
            renderer: &renderer,
            path: &name.to_string_lossy(),
            source,
            pattern: rule.tag,
            samples: &rule.samples,
        };
        let mut outcome = trial.run();

        let mut jinja = ["jinja_env", "jinja_sls_env"]
            .into_iter()
            .flat_map(|key| to_mapping(self.salt.get(key)));
        if jinja.any(|(name, _)| name.ends_with("_string") || name == "line_statement_prefix") {
            let text = "the import finds branches and data only between Jinja's usual delimiters";
            outcome.notes.push((1, Class::Unchecked, text.into()));
        }

        for import in imports.try_iter() {
            let text = read_text(&import).unwrap_or_default();
            self.allow_functions(&import, &text);
            if !template::reads(&text).is_empty() || template::Branches::of(&text).routes.len() > 1
            {
                let text = format!("only a part of {} was tried with it", import.display());
                outcome.notes.push((1, Class::Unchecked, text));
            }
        }
        outcome
    }

    /// Adds the permissions that the calls in `file` need to `needs`. Adds a note to `outcome` for
    /// each call that behaves differently than in Salt.
    fn examine_calls(
        &mut self,
        file: &str,
        source: &str,
        outcome: &mut Outcome,
        needs: &mut Needs,
    ) {
        // If some branches did not render, their calls are known only from the file's text.
        let is_partial = outcome.notes.iter().any(|(_, class, _)| *class == Class::Unchecked);
        for (line, call) in written_calls(source) {
            needs.add_call(&call.function, source);
            let is_tried = outcome.calls.iter().any(|(_, _, request)| {
                matches!(request, Request::Runner(tried) if tried.function == call.function)
            });
            if is_partial
                && !is_tried
                && let Err(error @ (CallError::Refused(..) | CallError::Unknown(_))) =
                    self.allow_runner(file, &call)
            {
                outcome.notes.push((line, Class::Unsupported, error.to_string()));
            }
        }

        for (line, _, request) in &outcome.calls {
            let note = match request {
                Request::Job(job) => {
                    let text = "Salt ignores `timeout`, `batch` and `subset` in a reaction, but \
                                Saltern obeys them; remove them unless you want that";
                    let is_limited =
                        job.ttl_ms.is_some() || job.batch.is_some() || job.subset.is_some();
                    is_limited.then(|| (Class::Differs, text.to_owned()))
                }
                Request::Runner(call) => {
                    needs.add_call(&call.function, source);
                    self.examine_runner(file, call)
                }
            };
            outcome.notes.extend(note.map(|(class, text)| (*line, class, text)));
        }
    }

    /// Returns the class and the text of a finding about the runner `call`, or `None` if it works
    /// as in Salt. `caller` names the reaction file or the schedule that makes the call.
    pub(in crate::convert) fn examine_runner(
        &mut self,
        caller: &str,
        call: &RunnerCall,
    ) -> Option<(Class, String)> {
        if let Err(error) = self.allow_runner(caller, call) {
            return Some((Class::Unsupported, error.to_string()));
        }

        let is_orchestration =
            call.function.starts_with("state.orch") || call.function == "state.sls";
        (is_orchestration && !self.needs_no_permission(call)).then(|| {
            let text = "it starts an orchestration whose calls the import does not know; if that \
                        changes keys or requests URLs, add this to `allow` in automation.yaml";
            (Class::Unchecked, text.into())
        })
    }

    /// Turns Python on in the imported configuration if `call` names a runner that is not built in.
    /// Fails if the masters would refuse `call`.
    fn allow_runner(&mut self, caller: &str, call: &RunnerCall) -> Result<(), CallError> {
        if matches!(catalog::classify(call)?, Callee::Python) {
            let reason = format!("{caller} calls the Python runner {}", call.function);
            self.enable_module("runners", &call.function, &reason);
        }
        Ok(())
    }

    /// Returns whether the files of the orchestration that `call` starts are on this host, and
    /// call nothing on the masters.
    fn needs_no_permission(&self, call: &RunnerCall) -> bool {
        let Some(mods) = call.keywords.get("mods").or(call.arguments.first()) else { return false };
        let roots = self.file_roots(call.keywords.get("saltenv").and_then(|name| name.as_str()));

        items(mods).iter().all(|name| {
            let stem = to_text(name).replace('.', "/");
            let files = [format!("{stem}.sls"), format!("{stem}/init.sls")];
            let mut paths =
                files.iter().flat_map(|file| roots.iter().map(move |root| root.join(file)));
            let text = paths.find(|path| path.is_file()).and_then(|path| read_text(&path).ok());
            text.is_some_and(|text| !WIDENING_WORDS.iter().any(|word| text.contains(word)))
        })
    }
}

/// Adds a note for each call in `outcome` that has the same ID as one of the `known` calls, if Salt
/// would make only one of the two. Then adds the calls in `outcome` to `known`.
fn note_shared_ids(
    path: &Path,
    rule: &Rule<'_>,
    outcome: &mut Outcome,
    known: &mut Vec<KnownCall>,
) {
    for (line, id, request) in &outcome.calls {
        let call = KnownCall {
            pattern: rule.tag.into(),
            tags: rule.samples.iter().map(|sample| sample.tag.clone()).collect(),
            path: path.into(),
            line: *line,
            id: id.clone(),
            function: function_name(request),
        };

        if let Some(other) = known.iter().find(|other| call.collides_with(other)) {
            let text = format!(
                "another call at {}:{} has the ID {id}; if one event leads to both, Salt makes \
                 only one of them, and Saltern makes both",
                other.path.display(),
                other.line
            );
            outcome.notes.push((*line, Class::Differs, text));
        }
        known.push(call);
    }
}

impl KnownCall {
    /// Returns whether Salt would make only one of the two calls for an event that leads to both.
    fn collides_with(&self, other: &Self) -> bool {
        if self.id != other.id {
            return false;
        }
        if self.path == other.path && self.pattern == other.pattern {
            let has_same_type = self.function.split('.').next() == other.function.split('.').next();
            return self.line == other.line && has_same_type && self.function != other.function;
        }

        let hears =
            |a: &Self, b: &Self| b.tags.iter().any(|tag| Glob::new(&a.pattern).matches(tag));
        hears(self, other) || hears(other, self)
    }
}
