//! Renders one reaction file for sample events, to find where it behaves differently than in Salt.
//! It uses the masters' renderer, including the guard that stops event data from adding YAML or
//! shell syntax.
//!
//! A sample event rarely satisfies a file's `if` conditions, so each branch is rendered with its
//! conditions replaced by `true` or `false`. Each branch is rendered twice: with [`WORD`] in the
//! event's fields, and with [`FREE_TEXT`]. A failure with the first affects every event. A failure
//! only with the second affects the events whose data has special characters.

use super::samples::{FREE_TEXT, HOOK_PREFIX, Sample, WORD};
use crate::template::{self, ANY_ITEM, ANY_KEY, Branches, Read};
use saltern_api_types::web_request::is_credential;
use saltern_salt_config::convert::Class;
use saltern_sls::reactor::{Trigger, render_source};
use saltern_sls::{BASE, Error, ErrorKind, Renderer, SourceLocation, unguarded_call};
use saltern_wire::function::Invocation;
use saltern_wire::reaction::{REMOVE_SIGNATURE_CHECK, RenderedCall, Request, SIGNATURE_FUNCTION};
use saltern_wire::runner::{Client, RunnerCall};
use saltern_wire::target::Glob;
use saltern_wire::{Map, Value, master_options};
use serde_json::json;
use std::collections::BTreeMap;

/// The advice that ends each message about a refusal by the guard.
const TRUST_DATA: &str = "Or set `trust_data: true` on the rule, which is a security risk: as in \
                          Salt, every sender can then add commands and calls";

/// The calls of one rendering, with their locations.
type Calls = Vec<(SourceLocation, RenderedCall)>;

/// One reaction file of a rule.
pub(super) struct Trial<'a> {
    pub renderer: &'a Renderer,
    /// The file's path in its tree.
    pub path: &'a str,
    pub source: &'a str,
    /// The rule's glob for tags.
    pub pattern: &'a str,
    /// The events that the rule gets.
    pub samples: &'a [Sample],
}

/// The result of a [`Trial`].
#[derive(Default)]
pub(super) struct Outcome {
    /// The line, the class and the description of each difference from Salt.
    pub notes: Vec<(usize, Class, String)>,
    /// The line, the ID and the request of each valid call in any branch.
    pub calls: Vec<(usize, String, Request)>,
}

impl Outcome {
    fn note(&mut self, line: usize, class: Class, text: impl Into<String>) {
        self.notes.push((line, class, text.into()));
    }
}

impl Trial<'_> {
    /// Tries every branch of the file on every sample.
    pub(super) fn run(&self) -> Outcome {
        let mut outcome = Outcome::default();
        let reads = template::reads(self.source);
        self.check_reads(&reads, &mut outcome);

        let branches = Branches::of(self.source);
        for sample in self.samples.iter().filter(|sample| sample.is_in_salt()) {
            let plain = sample.data(&reads, WORD);
            let free = sample.with_free_tag();
            let free_data = free.data(&reads, FREE_TEXT);
            for route in &branches.routes {
                // This branch may need a variable that another branch sets, or may conflict with
                // another branch. Use the first variant that renders: the other conditions
                // unchanged, all false, or all true.
                let sources =
                    [None, Some(false), Some(true)].map(|rest| branches.force(route, rest));
                let renders = |source: &&String| self.render(source, &sample.tag, &plain).is_ok();
                let source = sources.iter().find(renders).unwrap_or(&sources[0]);

                let calls = self.try_plain(source, &sample.tag, &plain, &mut outcome);
                self.try_free_text(source, &free.tag, &free_data, &calls, &mut outcome);
            }
        }

        self.check_events(&reads, &mut outcome);
        self.check_coverage(&mut outcome);
        for (line, id, request) in outcome.calls.clone() {
            if self.repeats(line, &id, &request, &reads) {
                let text = "the call causes an event for which the file asks for it again; that \
                            repetition is skipped, unless its ID has changed; to allow a chain of \
                            up to 8 reactions, set `recursive: true` on the rule";
                outcome.note(line, Class::Differs, text);
            }
        }
        self.note_warnings(&mut outcome);
        outcome
    }

    /// Notes the renderer's warnings about the lines that have no other note.
    fn note_warnings(&self, outcome: &mut Outcome) {
        for warning in self.renderer.warnings().take() {
            let line = self.line_of(&warning);
            if warning.location.file != self.path {
                outcome.note(line, Class::Ignored, warning.to_string());
            } else if outcome.notes.iter().all(|(noted, ..)| *noted != line) {
                outcome.note(line, Class::Ignored, warning.message);
            }
        }
    }

    /// Records the calls that `source` makes for an event with plain words, and returns them.
    fn try_plain(&self, source: &str, tag: &str, data: &Value, outcome: &mut Outcome) -> Calls {
        let calls = self.render(source, tag, data).unwrap_or_else(|error| {
            let (class, text) = if self.render_trusted(source, tag, data).is_ok() {
                (Class::Unsupported, format!("{}. {TRUST_DATA}", error.message))
            } else if error.needs_bridge() || error.kind == ErrorKind::MissingSecret {
                (Class::Unsupported, error.message.clone())
            } else {
                (Class::Unchecked, not_tried(&error))
            };
            outcome.note(self.line_of(&error), class, text);
            Vec::new()
        });

        for (location, RenderedCall { id, request, .. }) in &calls {
            match request {
                Ok(request) => {
                    let call = (location.line, id.clone(), request.clone());
                    if !outcome.calls.contains(&call) {
                        outcome.calls.push(call);
                    }
                }
                Err(message) => {
                    let message = without_location(message, location);
                    let trusted = self.render_trusted(source, tag, data).unwrap_or_default();
                    let (class, text) = if is_valid_at(&trusted, location) {
                        (Class::Unsupported, format!("{message}. {TRUST_DATA}"))
                    } else if message.contains(WORD) {
                        (Class::Unchecked, format!("the sample event does not fit: {message}"))
                    } else {
                        (Class::Unsupported, message.to_owned())
                    };
                    outcome.note(location.line, class, text);
                }
            }
        }
        calls
    }

    /// Renders `source` for an event with [`FREE_TEXT`], and adds a note for each call that is now
    /// refused or passes that text on. `plain` holds the calls that the same source made with
    /// [`WORD`].
    fn try_free_text(
        &self,
        source: &str,
        tag: &str,
        data: &Value,
        plain: &Calls,
        outcome: &mut Outcome,
    ) {
        let refusal = |message: &str| {
            format!("some events are refused, as a sample event shows: {message}. {TRUST_DATA}")
        };
        let calls = match self.render(source, tag, data) {
            _ if plain.is_empty() => return,
            Ok(calls) => calls,
            Err(error) => {
                return outcome.note(self.line_of(&error), Class::Differs, refusal(&error.message));
            }
        };

        for (location, call) in calls.iter().filter(|(location, _)| is_valid_at(plain, location)) {
            let (class, text) = match &call.request {
                Err(message) => (Class::Differs, refusal(without_location(message, location))),
                Ok(Request::Job(job)) if passes_free_text(&job.arguments, &job.keywords) => {
                    let message = "the job passes text of the event to templates, which must print \
                                   it with `| json` or `| quote`; a stock minion gets no text with \
                                   punctuation, so pass that with `| base64_encode`";
                    (Class::Differs, refusal(message))
                }
                Ok(Request::Runner(call)) if passes_free_text(&call.arguments, &call.keywords) => {
                    let text = "the call passes text of the event to templates that were not \
                                tried; they must print it with `| json`, and in a command with \
                                `| quote`";
                    (Class::Unchecked, text.into())
                }
                Ok(_) => continue,
            };
            outcome.note(location.line, class, text);
        }
    }

    /// Adds a note for each value that the file reads and that is missing or different in Saltern,
    /// such as the master's pillar or a credential in a webhook's headers.
    fn check_reads(&self, reads: &[Read], outcome: &mut Outcome) {
        const MASTERS_OWN: &str = "a reaction file has no pillar, and neither the grains, the id \
                                   nor the options of Salt's master; write the value into the file";
        let is_kept = |option: &str| master_options::names().any(|name| name == option);

        let mut signature_lines = Vec::new();
        for call in template::calls(self.source) {
            let module = call.function.split('.').next().unwrap_or_default();
            if call.function == SIGNATURE_FUNCTION {
                outcome.note(call.line, Class::Unsupported, REMOVE_SIGNATURE_CHECK);
                signature_lines.push(call.line);
            } else if matches!(module, "config" | "grains" | "pillar")
                && !call.key.is_some_and(is_kept)
            {
                outcome.note(call.line, Class::Differs, MASTERS_OWN);
            } else if module == "saltutil" {
                let text = "a template can call only runners that read; make any other call a \
                            reaction of its own";
                outcome.note(call.line, Class::Unchecked, text);
            }
        }

        let is_hook = self.samples.iter().any(|sample| sample.tag.starts_with(HOOK_PREFIX));
        for Read { path, line } in reads.iter().filter(|read| !signature_lines.contains(&read.line))
        {
            let path: Vec<&str> = path.iter().map(String::as_str).collect();
            let text = match path[..] {
                ["data", "body", ..] if is_hook => {
                    "`body` is empty if the request has JSON or a form; read `post` instead".into()
                }
                ["data", "headers" | "get", name, ..]
                    if is_hook && name != ANY_KEY && is_credential(name) =>
                {
                    format!(
                        "the event lacks `{name}`, which may be a credential; remove the check, \
                         because the master checks the secret of a webhook itself"
                    )
                }
                ["data", ANY_ITEM | ANY_KEY, ..] => continue,
                ["data", name, ..] if !self.samples.iter().any(|sample| sample.can_have(name)) => {
                    format!("the rule's events have no field `{name}`; see reference/events.md")
                }
                ["data", ..] => continue,
                ["opts", name, ..] if is_kept(name) => continue,
                _ => MASTERS_OWN.into(),
            };
            outcome.note(*line, Class::Differs, text);
        }
    }

    /// Renders the file with its real conditions. Adds a note if it reacts to an event that Salt
    /// does not send, or sends differently, such as `salt/auth`.
    fn check_events(&self, reads: &[Read], outcome: &mut Outcome) {
        let mut further = Vec::new();
        for sample in self.samples {
            let data = sample.data(if sample.is_in_salt() { reads } else { &[] }, WORD);
            let line = match self.render(self.source, &sample.tag, &data) {
                Ok(calls) => calls.first().map(|(location, _)| location.line),
                Err(error) if !sample.is_in_salt() => Some(self.line_of(&error)),
                // The earlier renderings replaced the conditions, so an error in a condition shows
                // only now.
                Err(error) => {
                    let line = self.line_of(&error);
                    if outcome.notes.iter().all(|(noted, ..)| *noted != line) {
                        outcome.note(line, Class::Unchecked, not_tried(&error));
                    }
                    None
                }
            };

            if !sample.is_in_salt() {
                further.extend(line.zip(sample.kind.map(|kind| kind.tag)));
            } else if let Some(line) = line.filter(|_| sample.is("salt/auth")) {
                let text = "salt/auth is sent when a key changes, and not whenever a minion \
                            connects; use salt/minion/*/start for that";
                outcome.note(line, Class::Differs, text);
            }

            let spelling =
                ["'accepted'", "\"accepted\""].iter().find_map(|word| self.source.find(word));
            if let Some(offset) = spelling.filter(|_| sample.is("salt/key")) {
                let text = "the `act` of an accepted key is `accept`, as in Salt 3006";
                outcome.note(template::line_at(self.source, offset), Class::Differs, text);
            }
        }

        if let Some((line, _)) = further.first() {
            let tags: Vec<&str> = further.iter().map(|(_, tag)| *tag).collect();
            let text = format!(
                "the file also acts on or fails for events that Salt does not send ({}); narrow \
                 the rule's tag",
                tags.join(", ")
            );
            outcome.note(*line, Class::Differs, text);
        }
    }

    /// Adds a note for each call in the file's text that no rendering has produced. Does nothing if
    /// a note already reports a failure, which is then the likely cause.
    fn check_coverage(&self, outcome: &mut Outcome) {
        if outcome.notes.iter().any(|(_, class, _)| *class != Class::Differs) {
            return;
        }

        // A rendered call has the line of its ID, so look between the previous mention of the
        // function and this one. A call from a macro has the line that uses the macro, which can be
        // anywhere.
        let has_macros = self.source.contains("endmacro");
        let mut previous_lines = BTreeMap::new();
        for (line, name) in super::written_functions(self.source) {
            let previous = previous_lines.insert(name, line).filter(|previous| *previous < line);
            let lines = previous.unwrap_or(0) + 1..=line;
            let is_reached = outcome.calls.iter().any(|(at, _, request)| {
                function_name(request) == name && (has_macros || lines.contains(at))
            });
            if !is_reached {
                let text =
                    "no sample event leads to this call; check it with `saltern automation try`";
                outcome.note(line, Class::Unchecked, text);
            }
        }
    }

    /// Returns whether the call `id` at `line` triggers itself: its `request` causes an event, such
    /// as a job's return, for which this file makes the same call again.
    fn repeats(&self, line: usize, id: &str, request: &Request, reads: &[Read]) -> bool {
        let name = function_name(request);
        let (prefix, function, arguments) = match request {
            Request::Job(job) => ("salt/job/", &job.function, &job.arguments),
            Request::Runner(call) if name.starts_with("wheel.") => {
                ("salt/wheel/", &name, &call.arguments)
            }
            Request::Runner(call) => ("salt/run/", &name, &call.arguments),
        };

        let mut events = Vec::new();
        for sample in self.samples.iter().filter(|sample| sample.tag.starts_with(prefix)) {
            for retcode in [0, 1] {
                let mut data = sample.data(reads, WORD);
                data["fun"] = json!(function);
                data["arg"] = json!(arguments);
                data["fun_args"] = json!(arguments);
                data["user"] = saltern_model::automation::REACTOR_USER.into();
                data["retcode"] = retcode.into();
                data["success"] = (retcode == 0).into();
                events.push((sample.tag.clone(), data));
            }
        }
        if let Some(tag) = sent_tag(request).filter(|tag| Glob::new(self.pattern).matches(tag)) {
            events.push((tag.into(), Sample { tag: tag.into(), kind: None }.data(reads, WORD)));
        }

        let rendered =
            events.iter().filter_map(|(tag, data)| self.render(self.source, tag, data).ok());
        rendered.flatten().any(|(_, call)| {
            call.line == line
                && call.id == id
                && call.request.is_ok_and(|again| function_name(&again) == name)
        })
    }

    fn render(&self, source: &str, tag: &str, data: &Value) -> Result<Calls, Error> {
        let trigger = Trigger { tag, data, variables: &Map::new(), is_trusted: false };
        render_source(self.renderer, BASE, self.path, source, trigger)
    }

    fn render_trusted(&self, source: &str, tag: &str, data: &Value) -> Result<Calls, Error> {
        let trigger = Trigger { tag, data, variables: &Map::new(), is_trusted: true };
        render_source(self.renderer, BASE, self.path, source, trigger)
    }

    /// Returns the line of `error` in this file. For an error in an imported file, returns the line
    /// of the import.
    fn line_of(&self, error: &Error) -> usize {
        let mut locations = [&error.location].into_iter().chain(&error.via);
        locations.find(|location| location.file == self.path).map_or(1, |location| location.line)
    }
}

/// Returns the function of `request` as a reaction file names it, such as `local.state.apply`.
pub(super) fn function_name(request: &Request) -> String {
    match request {
        Request::Job(job) => format!("local.{}", job.function),
        Request::Runner(call) => match call.client {
            Client::Runner => format!("runner.{}", call.function),
            Client::Wheel => format!("wheel.{}", call.function),
        },
    }
}

/// Returns the tag of the event that `request` sends, if it is a call of `event.send`.
fn sent_tag(request: &Request) -> Option<&str> {
    let (function, arguments, keywords) = match request {
        Request::Job(job) => (&job.function, &job.arguments, &job.keywords),
        Request::Runner(RunnerCall { function, arguments, keywords, .. }) => {
            (function, arguments, keywords)
        }
    };
    keywords.get("tag").or(arguments.first()).filter(|_| function == "event.send")?.as_str()
}

/// Returns whether these arguments pass event data with special characters in a pillar, where the
/// templates of a later state run could print it as YAML or shell syntax.
fn passes_free_text(arguments: &[Value], keywords: &Map) -> bool {
    let call = Invocation {
        arguments: arguments.into(),
        keywords: keywords.clone(),
        ..Invocation::default()
    };
    unguarded_call(call).is_err()
}

/// Returns whether `calls` has a call at `location`, and all calls there are valid.
fn is_valid_at(calls: &Calls, location: &SourceLocation) -> bool {
    let mut there = calls.iter().filter(|(place, _)| place == location).peekable();
    there.peek().is_some() && there.all(|(_, call)| call.request.is_ok())
}

fn without_location<'a>(message: &'a str, location: &SourceLocation) -> &'a str {
    message.strip_prefix(&format!("{}: ", location.qualified())).unwrap_or(message)
}

fn not_tried(error: &Error) -> String {
    format!(
        "this does not render for a sample event ({}); check it with `saltern automation try`",
        error.summary()
    )
}
