//! Records what the templates of a highstate learn from this host, and passes it to the agent for
//! `saltern plan --branch`.
//!
//! An answer is left out if it is sensitive, or if it may be wrong for another revision of the tree
//! or the pillar. That is always safe, because a preview that misses an answer lists the host as
//! unknown. The answers of Python are an exception: they come with digests of the inputs for
//! which they hold.

use super::engine::{Engine, RunContext, minion_options};
use super::options::RunOptions;
use super::rendering::Rendering;
use parking_lot::Mutex;
use saltern_bridge::recorded::{
    PythonInputs, code_digest, existence_question, host_digest, pillar_digest,
};
use saltern_modules::{FunctionOutput, Invocation};
use saltern_sls::BASE;
use saltern_sls::data::{from_json, unpack};
use saltern_sls::secrets::{Secrets, scalar_texts};
use saltern_wire::catalog::{self, Entry, Runner};
use saltern_wire::files::{ObjectId, ObjectKind};
use saltern_wire::limits::{SECRET_CHARS_MIN, TEMPLATE_ANSWERS_BYTES_MAX};
use saltern_wire::pillar::Pillar;
use saltern_wire::plan::{AT_KEYWORD, STAGED_KEYWORD};
use saltern_wire::session::Call;
use saltern_wire::stock::MinionKind;
use saltern_wire::template_answers::{CallDigest, TemplateAnswers, is_public_option};
use saltern_wire::value::check_depth;
use saltern_wire::{Map, Value, encode};
use serde_json::json;
use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The option that turns the recording off if it is `false`.
const OPTION: &str = "record_template_answers";

/// The maximum number of calls that a run remembers. No more fit into a record.
const ENTRIES_MAX: usize = 2048;

/// The maximum size of one option, or of one call with its answer, in bytes of JSON. It keeps one
/// value from taking the room of all others.
const ENTRY_BYTES_MAX: usize = TEMPLATE_ANSWERS_BYTES_MAX / 4;

/// The length in bytes below which a confidential value is not searched for. Most answers would
/// contain one of those by chance.
const SHORT_BYTES_MIN: usize = 4;

/// The parts of the names of Python functions that suggest a secret in the answer. No catalog says
/// which of those functions reveal one.
const SENSITIVE_NAME_PARTS: &str =
    "cred crypt gpg key nacl pass pem private sdb secret shadow tls token vault x509";

/// The part of an engine that records answers.
#[derive(Default)]
pub(super) struct AnswerRecorder {
    /// The recording of the run, which its parallel states share. Only a highstate has one.
    pub recording: OnceCell<Arc<Mutex<Recording>>>,
    /// The number of times that functions have used the tree, the pillar or stock Salt.
    dependencies: Cell<u64>,
    /// Whether a function is running for a template.
    is_in_call: Cell<bool>,
    /// Whether a built-in function is running for Python.
    is_in_python: Cell<bool>,
    /// Whether Python has read something that its recorded inputs do not cover. A module can keep
    /// what it has read, so this holds for all later answers.
    python_has_other_inputs: Cell<bool>,
}

/// Everything that the templates of one run have learned from the host.
#[derive(Default)]
pub(super) struct Recording {
    /// Each call with its answer, or `None` if the call has no answer that can be reused.
    calls: BTreeMap<CallDigest, Option<(Invocation, Value)>>,
    /// Whether a template has asked Python for anything.
    uses_python: bool,
    /// Whether the pillar was fetched again after that, so that no one pillar fits all answers.
    has_other_pillar: bool,
    /// The [`host_digest`] at Python's first answer. States may change the grains afterwards.
    host_digest: Option<String>,
    /// The names of the options that templates have read.
    options: BTreeSet<String>,
    /// The values of a pillar that may hold decrypted ones, which the minion cannot tell apart.
    confidential: Confidential,
}

/// Texts that must stay out of a record.
#[derive(Default)]
struct Confidential {
    long_values: Secrets,
    /// The values that are too short for [`Secrets`], as JSON without the quotes.
    short_values: BTreeSet<String>,
}

impl AnswerRecorder {
    /// Notes that the running function depends on the tree, the pillar or stock Salt.
    pub(super) fn note_dependency(&self) {
        self.dependencies.set(self.dependencies.get() + 1);
    }

    /// Notes that the running function has read `texts` from Vault or `sdb`. Neither they nor the
    /// function's answer are recorded.
    pub(super) fn note_secrets(&self, texts: &[String]) {
        self.note_dependency();
        if self.is_in_python.get() {
            self.note_python_input();
        }
        if let Some(recording) = self.recording.get() {
            recording.lock().confidential.add(texts.to_vec());
        }
    }

    /// Notes that Python has read a file of the tree, or something else that must not be recorded.
    pub(super) fn note_python_input(&self) {
        self.python_has_other_inputs.set(true);
    }

    /// Calls `run`, which runs the built-in `function` for Python, and notes what it has read.
    pub(super) fn call_for_python<T>(&self, function: &str, run: impl FnOnce() -> T) -> T {
        let dependencies = self.dependencies.get();
        let was_in_python = self.is_in_python.replace(true);
        let result = run();
        self.is_in_python.set(was_in_python);

        // Python gets the pillar, the grains and the options anyway.
        let module = function.split('.').next().unwrap_or_default();
        let is_covered = matches!(module, "pillar" | "grains" | "config" | "match" | "log")
            || matches!(function, "slsutil.merge" | "slsutil.serialize" | "slsutil.deserialize")
            || (is_recorded(function) && self.dependencies.get() == dependencies);
        if !is_covered {
            self.note_python_input();
        }
        result
    }

    /// Records whether Python has `function`, and returns `exists`.
    pub(super) fn record_existence(&self, function: &str, exists: bool) -> bool {
        if let Some(recording) = self.recording.get() {
            let answer = (!self.python_has_other_inputs.get()).then_some(Value::Bool(exists));
            let mut recording = recording.lock();
            recording.uses_python = true;
            recording.add_call(&existence_question(function), answer.as_ref());
        }
        exists
    }

    /// Keeps the values of `pillar` out of the record, if it is confidential.
    pub(super) fn note_pillar(&self, pillar: &Pillar) {
        if let Some(recording) = self.recording.get() {
            let mut recording = recording.lock();
            recording.has_other_pillar = recording.uses_python;
        }
        if let Some(recording) = self.recording.get().filter(|_| pillar.is_confidential) {
            recording.lock().confidential.add(scalar_texts(&unpack(&pillar.data)));
        }
    }
}

impl RunContext {
    /// Calls `run`, which performs a template's `call`, and records its result.
    pub(super) fn record_call<E>(
        &self,
        call: &Invocation,
        run: impl FnOnce() -> Result<FunctionOutput, E>,
    ) -> Result<FunctionOutput, E> {
        let recorder = &self.answers;
        let Some(recording) = recorder.recording.get() else { return run() };

        let dependencies = recorder.dependencies.get();
        let was_in_call = recorder.is_in_call.replace(true);
        let result = run();
        recorder.is_in_call.set(was_in_call);

        let function = call.function.as_str();
        let is_reusable = if catalog::find(function).is_some() {
            recorder.dependencies.get() == dependencies && is_recorded(function)
        } else {
            recording.lock().host_digest.get_or_insert_with(|| self.host_digest());
            !recorder.python_has_other_inputs.get()
                && !SENSITIVE_NAME_PARTS.split(' ').any(|part| function.contains(part))
        };
        let answer = result.as_ref().ok().filter(|_| is_reusable);
        recording.lock().add_call(call, answer.map(|returned| &returned.value));
        result
    }

    /// Returns the digest of the current grains and node groups.
    fn host_digest(&self) -> String {
        host_digest(&self.template_data.grains.borrow(), &self.template_data.options())
    }

    /// Returns the inputs of Python's answers in `recording`, or `None` if a module cannot be read.
    fn python_inputs(&self, recording: &Recording) -> Option<PythonInputs> {
        let modules = self.custom_python().ok()?;
        let tree = self.files();
        let mut files = BTreeMap::from([(BASE, Vec::new())]);
        for (environment, path) in &modules.files {
            let id = ObjectId::of(ObjectKind::Blob, &tree.read(environment, path).ok()??).ok()?;
            files.entry(environment.as_str()).or_default().push((path.as_str(), id));
        }
        let code = files.into_iter().map(|(name, files)| (name.to_owned(), code_digest(files)));

        let pillar = match &*self.template_data.master_pillar.borrow() {
            Some(pillar) => {
                pillar_digest(&pillar.data, pillar.secrets.values().chain(&pillar.derived).cloned())
            }
            None => pillar_digest(&json!({}), []),
        };
        let host = recording.host_digest.clone().unwrap_or_else(|| self.host_digest());
        Some(PythonInputs { pillar, host, code: code.collect() })
    }

    /// Records that a template has read the option `name`. An option that an execution function
    /// reads for its own use does not count.
    pub(super) fn record_option(&self, name: &str) {
        if let Some(recording) = self.answers.recording.get()
            && !self.answers.is_in_call.get()
            && self.settings.options.contains_key(name)
        {
            recording.lock().options.insert(name.into());
        }
    }
}

impl Confidential {
    /// Adds `values` to the texts.
    fn add(&mut self, values: Vec<String>) {
        for text in values.iter().map(|value| value.trim()) {
            if (SHORT_BYTES_MIN..SECRET_CHARS_MIN).contains(&text.len()) {
                let quoted = json!(text).to_string();
                self.short_values.insert(quoted[1..quoted.len() - 1].to_owned());
            }
        }
        self.long_values.hide(values);
    }

    /// Returns whether `value` contains one of the texts.
    fn is_in(&self, value: &Value) -> bool {
        let text = value.to_string();
        self.short_values.iter().any(|short| text.contains(short.as_str()))
            || contains(value, &self.long_values)
    }
}

impl Recording {
    /// Adds `call` with its `answer`. A call that gets two different answers keeps neither.
    fn add_call(&mut self, call: &Invocation, answer: Option<&Value>) {
        let digest = CallDigest::of(call);
        if let Some(earlier) = self.calls.get_mut(&digest) {
            earlier.take_if(|(_, value)| Some(&*value) != answer);
        } else if self.calls.len() < ENTRIES_MAX {
            let answer = answer.filter(|value| is_small(&json!([call, value])));
            self.calls.insert(digest, answer.map(|value| (call.clone(), value.clone())));
        }
    }

    /// Builds the record of a minion with `options`. It contains none of the `secrets`, which by
    /// now include all values that the run has derived from them.
    fn into_answers(self, options: Map, secrets: &Secrets) -> TemplateAnswers {
        let has_secret = |value: &Value| contains(value, secrets) || self.confidential.is_in(value);

        // Python can read all options, so its answers must not reveal those that are withheld.
        let mut withheld = Confidential::default();
        let mut answers = TemplateAnswers { options, ..TemplateAnswers::default() };
        answers.withhold_options(|name, value| {
            let is_shared =
                is_public_option(name) || (self.options.contains(name) && !has_secret(value));
            if !is_shared {
                withheld.add(scalar_texts(&from_json(value, false)));
            }
            !is_shared || !is_small(value)
        });

        // Encoding each answer as a record of its own gives an upper bound of its size.
        let empty_bytes = encode(&TemplateAnswers::default()).len();
        let mut candidates = Vec::new();
        for (digest, answer) in self.calls {
            let Some((call, value)) = answer else { continue };
            // A digest or the name of a function may contain a pillar value by chance.
            let is_about_python = matches!(call.function.as_str(), "__has__" | "__inputs__");
            let is_sensitive = has_secret(&json!([call.arguments, call.keywords, value]))
                || (catalog::find(&call.function).is_none() && withheld.is_in(&value));
            if is_about_python || !is_sensitive {
                let calls = [(digest, value)].into();
                let alone = TemplateAnswers { calls, ..TemplateAnswers::default() };
                candidates.push((encode(&alone).len() - empty_bytes + 1, alone.calls));
            }
        }

        // If not all of them fit, the largest are left out.
        candidates.sort_by_key(|(bytes, _)| *bytes);
        let mut total_bytes = encode(&answers).len();
        for (bytes, calls) in candidates {
            total_bytes += bytes;
            if total_bytes <= TEMPLATE_ANSWERS_BYTES_MAX {
                answers.calls.extend(calls);
            }
        }
        answers
    }
}

/// Returns whether the answers of the built-in `function` may be recorded. A function that is
/// closed to limited callers may reveal secrets of the host.
fn is_recorded(function: &str) -> bool {
    let is_open =
        |entry: &Entry| entry.runner == Runner::Module && entry.is_open(MinionKind::Native);
    catalog::find(function).is_some_and(is_open) && !function.starts_with("shadow.")
}

/// Returns whether `value` contains one of `secrets`, in any encoding that masking knows.
fn contains(value: &Value, secrets: &Secrets) -> bool {
    let mut masked = value.clone();
    secrets.mask_json(&mut masked);
    masked != *value
}

/// Returns whether `value` is small and shallow enough to be recorded.
fn is_small(value: &Value) -> bool {
    check_depth([value]).is_ok() && value.to_string().len() <= ENTRY_BYTES_MAX
}

impl Rendering<'_> {
    /// Starts to record if the run is the host's ordinary highstate, or a dry run of it. The record
    /// of any other run would lack answers that a preview needs.
    pub(super) fn start_recording_answers(&self) {
        let RunOptions { verb, args, .. } = *self.options;
        let run_context = &self.engine.run_context;
        let is_modified = ["mods", "pillar", "exclude", "whitelist", AT_KEYWORD, STAGED_KEYWORD]
            .iter()
            .any(|name| args.non_empty(name).is_some());
        let has_own_environments = ["saltenv", "pillarenv"].iter().all(|name| {
            run_context.option(name) == *run_context.settings.options.get(*name).unwrap_or_default()
        });

        if matches!(verb, "apply" | "highstate" | "test" | "plan" | "apply_plan" | "deploy")
            && !is_modified
            && self.options.patch.is_none()
            && has_own_environments
            && !self.mode.mock
        {
            run_context.answers.recording.get_or_init(Arc::default);
            if let Some(pillar) = &*run_context.template_data.master_pillar.borrow() {
                run_context.answers.note_pillar(pillar);
            }
        }
    }
}

impl Engine {
    /// Passes the record of a finished highstate to the agent, which reports it if it has changed.
    /// A failure does not affect the run, and the next highstate tries again.
    pub(super) fn report_answers(&self) {
        let run_context = &self.run_context;
        let Some(recording) = run_context.answers.recording.get() else { return };
        let Some(masters) = &run_context.templates.masters else { return };
        let context = &self.host.context;
        let is_remote = run_context.remote.is_some();
        if self.host.is_stopped() || (!is_remote && context.job.is_none()) {
            return;
        }

        // A record without answers is reported too, so that it replaces the earlier one.
        let is_recorded = is_remote && run_context.option(OPTION) != false;
        let mut recording =
            if is_recorded { std::mem::take(&mut *recording.lock()) } else { Recording::default() };
        if recording.uses_python && !recording.has_other_pillar {
            let inputs = run_context.python_inputs(&recording).map(|inputs| json!(inputs));
            recording.add_call(&PythonInputs::question(), inputs.as_ref());
        }

        // A preview predicts a job, even if this run is a `salt-call`.
        let mut options = minion_options(context, &run_context.settings, &self.data_dir, is_remote);
        options.insert("__cli".into(), "salt-minion".into());

        let mut answers = recording.into_answers(options, &run_context.secrets);
        answers.has_bridge = run_context.settings.salt.bridge;
        if let Err(reason) = masters.send_and_wait(Call::TemplateAnswers(Box::new(answers))) {
            tracing::debug!(
                reason = reason.to_string(),
                "cannot report this host's answers to templates"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &str) -> Invocation {
        Invocation {
            function: "cmd.run".into(),
            arguments: vec![line.into()],
            keywords: Map::new(),
        }
    }

    #[test]
    fn a_call_with_two_different_answers_has_none() {
        let mut recording = Recording::default();
        for (line, answer) in [("same", 1), ("other", 1), ("same", 1), ("other", 2), ("other", 1)] {
            recording.add_call(&command(line), Some(&json!(answer)));
        }

        let answers = recording.into_answers(Map::new(), &Secrets::default());

        assert_eq!(answers.calls, [(CallDigest::of(&command("same")), json!(1))].into());
    }

    #[test]
    fn secrets_are_left_out_of_arguments_answers_and_options() {
        let mut recording = Recording::default();
        recording.add_call(&command("login open-sesame"), Some(&json!("welcome")));
        recording.add_call(&command("plain"), Some(&json!({"stdout": "it is open-sesame"})));
        recording.add_call(&command("base64"), Some(&json!("b3Blbi1zZXNhbWU=")));
        recording.add_call(&command("nproc"), Some(&json!("2")));
        recording.options.insert("password".into());
        let secrets = Secrets::default();
        secrets.hide(["open-sesame".to_owned()]);

        let options = Map::from_iter([("password".into(), json!("open-sesame"))]);
        let answers = recording.into_answers(options, &secrets);

        assert_eq!(answers.values().collect::<Vec<_>>(), [&json!("2")]);
        assert!(answers.withheld_options.contains("password"));
    }

    #[test]
    fn confidential_values_are_left_out_even_if_they_are_too_short_to_be_masked() {
        let mut recording = Recording::default();
        recording.confidential.add(["4711", "pa\"ss\n", "2"].map(String::from).into());
        recording.add_call(&command("login -ppa\"ss"), Some(&json!("welcome")));
        recording.add_call(&command("cat pin"), Some(&json!(4711)));
        recording.add_call(&command("nproc"), Some(&json!("2")));

        let answers = recording.into_answers(Map::new(), &Secrets::default());

        assert_eq!(answers.values().collect::<Vec<_>>(), [&json!("2")]);
    }

    #[test]
    fn an_answer_of_python_does_not_reveal_a_withheld_option() {
        let mut recording = Recording::default();
        for (function, answer) in [("app.dsn", "mysql://app:open-sesame@db"), ("app.port", "80")] {
            let call = Invocation { function: function.into(), ..Invocation::default() };
            recording.add_call(&call, Some(&json!(answer)));
        }

        let options = Map::from_iter([("mysql".into(), json!({"pass": "open-sesame"}))]);
        let answers = recording.into_answers(options, &Secrets::default());

        assert_eq!(answers.values().collect::<Vec<_>>(), [&json!("80")]);
    }

    #[test]
    fn the_largest_answers_are_left_out_until_the_record_fits() {
        let mut recording = Recording::default();
        for number in 0..600 {
            recording.add_call(&command(&number.to_string()), Some(&json!("x".repeat(number))));
        }

        let answers = recording.into_answers(Map::new(), &Secrets::default());

        answers.check().unwrap();
        assert!(answers.answer(&command("300")).is_some());
        assert!(answers.answer(&command("599")).is_none());
    }
}
