//! Decides, inside a worker process, what a branch would change on one minion (ADR 101).
//!
//! | rendering    | files   | data                     | use of the result                    |
//! |--------------|---------|--------------------------|--------------------------------------|
//! | confidential | current | real                     | tells whether the branch matters     |
//! | current      | current | what the caller may read | compared and shown                   |
//! | branch       | branch  | what the caller may read | compared and shown                   |
//!
//! If the caller may read everything, the first two are one. If the first has read nothing that
//! differs, the others are skipped. No text of a confidential rendering is shown, and it shares no
//! results with the other two.

mod certainty;
mod changes;
mod files;
mod functions;
mod highstate;
mod host;
mod inputs;
mod task;

pub(crate) use changes::without_id;
pub(crate) use files::encode_index;
pub(crate) use task::{
    ChangeKey, FoundChange, MinionData, PreviewRequest, PreviewTask, Side, Sides, Trees, Verdict,
};

use super::protocol::MasterAccess;
use crate::error::{RenderError, sanitize_message};
use crate::placeholder::{self, key_name};
use changes::Describer;
use files::{Differences, StateFiles};
use highstate::{Highstate, HighstateRenderer};
use host::StateHost;
use inputs::Input;
use saltern_api_types::preview::PreviewChange;
use saltern_sls::data::{from_json, unpack};
use saltern_sls::secrets::Secrets;
use saltern_sls::{Error, ErrorKind, Minion, TemplateCache, Tree, check_syntax};
use saltern_system::lock::Mutex;
use saltern_wire::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The reason why a comparison with placeholders is not certain.
const PLACEHOLDERS: &str =
    "the templates got placeholders for confidential values, which can hide a difference";

/// The reason why a comparison with the recorded answers of Python is not certain.
const OUTDATED_ANSWERS: &str = "the branch may change the inputs of Python's recorded answers";

/// The reason why a minion fails if the branch takes all of its SLS files away.
const NO_STATES: &str = "no top file assigns states to the minion any more, so its highstate would \
                         fail; check top.sls and --states-dir";

/// A comparer of the states of many minions for one preview.
pub(crate) struct StateComparer {
    master: Arc<dyn MasterAccess>,
    files: Sides<Arc<StateFiles>>,
    differences: Arc<Differences>,
    confidential: HighstateRenderer,
    shown: Sides<HighstateRenderer>,
    describer: Describer,
}

/// One of the renderings of a minion's states.
#[derive(Clone, Copy, PartialEq)]
enum View {
    Confidential,
    Shown(Side),
}

/// A task, with its grains and options as templates get them.
struct Subject {
    task: Arc<PreviewTask>,
    /// The minion's data with an empty pillar.
    minion: Minion,
}

impl StateComparer {
    /// Finds the differences between the `trees`. Fails if the master cannot list them.
    pub(crate) fn open(master: &Arc<dyn MasterAccess>, trees: &Trees) -> Result<Self, RenderError> {
        let files = Sides::from_fn(|side| Arc::new(StateFiles::new(master.clone(), side, trees)));
        let differences = Differences::find(&files, trees)
            .map_err(|error| RenderError::Later(error.to_string()))?;
        let renderer =
            |side| HighstateRenderer::new(Arc::new(TemplateCache::new(files.get(side).clone())));

        Ok(Self {
            master: Arc::clone(master),
            differences: Arc::new(differences),
            confidential: renderer(Side::Current),
            shown: Sides::from_fn(renderer),
            describer: Describer::new(Sides::from_fn(|side| Arc::clone(files.get(side)))),
            files,
        })
    }

    /// Returns the effect of the branch on the minion of `task`.
    pub(crate) fn compare(&mut self, mut task: PreviewTask) -> Verdict {
        let minion = Minion {
            grains: from_json(&std::mem::take(&mut task.data.grains).into(), false),
            options: from_json(&task.options.clone().into(), false),
            pillar: Default::default(),
        };

        let subject = Subject { task: Arc::new(task), minion };
        let mut warnings = subject.task.data.warnings.clone();
        let mut verdict = self.decide(&subject, &mut warnings).unwrap_or_else(Verdict::Unknown);
        if let Verdict::Failed(reason)
        | Verdict::Unknown(reason)
        | Verdict::Changed { failure: Some(reason), .. } = &mut verdict
        {
            *reason = sanitize_message(reason, &Secrets::default());
        }
        if warnings.is_empty() { verdict } else { Verdict::Warned(Box::new(verdict), warnings) }
    }

    /// Returns how many compiled highstates of the branch are kept.
    #[cfg(test)]
    pub(crate) fn kept(&self) -> usize {
        self.shown.branch.kept()
    }

    /// Returns the verdict, or the reason why it is unknown. Adds the branch's new `warnings`.
    fn decide(&mut self, subject: &Subject, warnings: &mut Vec<String>) -> Result<Verdict, String> {
        let task = &*subject.task;
        let data = &task.data;
        let has_same_pillar = data.branch_pillar.is_none();
        if has_same_pillar && self.differences.paths.is_empty() {
            return task.doubt.clone().map_or(Ok(Verdict::Unchanged), Err);
        }

        // Find out what the minion's highstate really reads.
        let is_readable = task.is_admin && data.real_pillar.is_none() && data.secrets.is_empty();
        let view = if is_readable { View::Shown(Side::Current) } else { View::Confidential };
        let real = self.render(subject, view)?;
        let code = self.differences.custom_code();
        let code = code.map(|directory| format!("the branch changes Python code in {directory}"));
        let doubt = code.or(task.doubt.clone()).or(real.trace.doubt.clone());

        let reads_the_same = has_same_pillar && !real.trace.reads_difference;
        if reads_the_same && !real.top_reads_difference {
            check_current(&real, view)?;
            return doubt.map_or(Ok(Verdict::Unchanged), Err);
        }

        // Render both sides with the data that the caller may read.
        let restricted = (!is_readable).then(|| self.render(subject, View::Shown(Side::Current)));
        let restricted = restricted.transpose()?;
        let current = restricted.as_ref().unwrap_or(&real);
        let branch = self.render(subject, View::Shown(Side::Branch))?;
        let doubt = doubt.or(self.doubt_about_python(data, current, &branch)?);
        warnings.extend(new_warnings(current, &branch));
        let has_placeholders =
            data.may_hide_change || current.trace.has_placeholders || branch.trace.has_placeholders;
        let has_placeholders = has_placeholders
            && !(has_same_pillar && certainty::placeholders_are_harmless(&real, current, &branch));

        // The same SLS files give the same states, whatever the placeholders stand for.
        let selects_the_same = current.certain_selection.is_some()
            && current.certain_selection == branch.certain_selection;
        if reads_the_same && selects_the_same && current.states.is_ok() == branch.states.is_ok() {
            check_current(&real, view)?;
            return doubt.map_or(Ok(Verdict::Unchanged), Err);
        }

        if let Err(error) = &branch.states
            && !current.states.as_ref().is_err_and(|old| old.message == error.message)
        {
            let is_misspelt = error.kind == ErrorKind::MissingSls && self.is_literal_name(error);
            return self
                .failure(error, branch.compiling.has_placeholders && !is_misspelt)
                .map(Verdict::Failed);
        }
        if branch.selects_nothing && !current.selects_nothing {
            let error = Error::new(ErrorKind::Other, NO_STATES);
            return self.failure(&error, branch.compiling.has_placeholders).map(Verdict::Failed);
        }
        check_current(current, View::Shown(Side::Current))?;
        check_current(&real, view)?;

        let (mut changes, broken) = self.describer.state_changes(current, &branch);
        let may_be_excused = has_placeholders && branch.trace.has_placeholders;
        let mut failure = broken.map(|error| self.failure(&error, may_be_excused)).transpose()?;
        if has_placeholders && !has_same_states(&real, current, &changes) {
            return failure.map(Verdict::Failed).ok_or_else(|| PLACEHOLDERS.into());
        }
        if let (Ok(current), Some(branch)) = (&data.current_pillar, &data.branch_pillar) {
            changes.extend(changes::pillar_changes(current, branch));
        }

        // Without the bridge, a state with an unknown function fails on the minion.
        let unknown_function = functions::first_unknown(current, &branch, &self.files.branch);
        if let Some(error) =
            unknown_function.as_ref().filter(|_| !task.has_bridge && failure.is_none())
        {
            let is_misspelt = self.is_literal_name(error);
            failure = Some(self.failure(error, branch.compiling.has_placeholders && !is_misspelt)?);
        }

        let doubt = doubt.or(has_placeholders.then(|| PLACEHOLDERS.into())).or(branch.trace.doubt);
        let doubt = doubt.or(unknown_function.map(|error| error.to_string()));
        if changes.is_empty() && failure.is_none() {
            return doubt.map_or(Ok(Verdict::Unchanged), Err);
        }
        Ok(changes::verdict_of(changes, &task.minion, doubt, failure))
    }

    /// Returns a doubt if Python might answer the templates of `branch` differently than it has.
    ///
    /// Fails if the branch then also has an error, which an outdated answer may have caused.
    fn doubt_about_python(
        &self,
        data: &MinionData,
        current: &Highstate,
        branch: &Highstate,
    ) -> Result<Option<String>, String> {
        let is_other_pillar = |new: &Value| data.current_pillar.as_ref() != Ok(new);
        let may_differ = self.differences.custom_code().is_some()
            || data.may_hide_change
            || data.branch_pillar.as_ref().is_some_and(is_other_pillar)
            || current.has_modified_data
            || branch.has_modified_data;
        if !branch.trace.uses_python || !may_differ {
            return Ok(None);
        }

        let mut inputs = branch.inputs.iter().flat_map(|inputs| inputs.values());
        let broken = inputs.find_map(|input| match input {
            Input::Broken(error) => Some(error),
            Input::File(_) | Input::Text(_) | Input::Pillar(_) => None,
        });
        match branch.states.as_ref().err().or(broken) {
            Some(error) => Err(format!("{OUTDATED_ANSWERS}, and fails with them: {error}")),
            None => Ok(Some(OUTDATED_ANSWERS.into())),
        }
    }

    /// Returns the message for an `error` in the branch. Fails if a placeholder may
    /// have caused the error, as it does in `pillar.port + 1`.
    fn failure(&self, error: &Error, has_placeholders: bool) -> Result<String, String> {
        let path = &error.location.file;
        let content = self.files.branch.read(&self.differences.environment, path).ok().flatten();
        let has_bad_syntax = content.is_some_and(|content| check_syntax(path, &content).is_err());
        if has_placeholders && !has_bad_syntax {
            return Err(format!("the branch does not render with placeholders: {error}"));
        }
        Ok(error.to_string())
    }

    /// Returns whether the unknown name that `error` quotes is written in the branch's file, so
    /// that no placeholder can have produced it.
    fn is_literal_name(&self, error: &Error) -> bool {
        let Some(name) = error.message.split('\'').nth(1) else { return false };
        let file = self.files.branch.read(&self.differences.environment, &error.location.file);
        let Ok(Some(content)) = file else { return false };

        // The text after an expression, as in `{{ role }}.server`, is not a name of its own.
        let source = String::from_utf8_lossy(&content).replace("}}", "_");
        let is_separator = |other: char| !other.is_alphanumeric() && !"._-/".contains(other);
        let mut words = source.split(is_separator).filter(|word| !word.is_empty());

        // A relative include, such as `.config`, has only the end of the name.
        words.any(|word| word == name || (word.starts_with('.') && name.ends_with(word)))
    }

    /// Renders the highstate of `subject`. This is the only place that chooses the files and the
    /// data of a `view`.
    ///
    /// Fails if a template needs something that is not available.
    fn render(&mut self, subject: &Subject, view: View) -> Result<Highstate, String> {
        let Subject { task, minion } = subject;
        let data = &task.data;
        let secrets = Secrets::default();
        let mut hidden_keys = Some(BTreeSet::new());
        let pillar = match view {
            View::Confidential => {
                secrets.set_named(data.secrets.clone());
                unpack(data.real_pillar.as_ref().map_or(data.current_pillar.as_ref(), Ok)?)
            }
            View::Shown(side) => {
                secrets.set_named(placeholder::for_secrets(&data.secrets));
                let current = data.current_pillar.as_ref()?;
                let of_branch = data.branch_pillar.as_ref().filter(|_| side == Side::Branch);
                let pillar = of_branch.unwrap_or(current);
                hidden_keys = keys_with_placeholders(task, current, pillar);
                if task.is_admin {
                    unpack(pillar)
                } else {
                    unpack(&placeholder::for_pillar(pillar, current))
                }
            }
        };

        let (renderer, files) = match view {
            View::Confidential => (&mut self.confidential, &self.files.current),
            View::Shown(Side::Current) => (&mut self.shown.current, &self.files.current),
            View::Shown(Side::Branch) => (&mut self.shown.branch, &self.files.branch),
        };
        let host = Arc::new(StateHost {
            master: Arc::clone(&self.master),
            task: Arc::clone(task),
            files: Arc::clone(files),
            differences: Arc::clone(&self.differences),
            is_confidential: view == View::Confidential,
            has_python_answers: task
                .python_code
                .as_ref()
                .is_some_and(|code| self.files.current.has_code(code)),
            secrets,
            trace: Mutex::default(),
        });

        let minion = Minion { pillar, ..minion.clone() };
        let mut highstate = renderer.render(&host, &minion, hidden_keys.as_ref());
        highstate.trace.unanswered.take().map_or(Ok(highstate), Err)
    }
}

/// Returns the warnings of `branch` that `current` does not have. Line numbers are not compared, so
/// a warning that has only moved within its file is not new.
fn new_warnings(current: &Highstate, branch: &Highstate) -> Vec<String> {
    let is_new = |new: &&Error| {
        let mut known = current.warnings.iter();
        !known.any(|old| old.message == new.message && old.location.file == new.location.file)
    };
    let warnings = branch.warnings.iter().filter(is_new);
    warnings.map(|warning| sanitize_message(&warning.to_string(), &Secrets::default())).collect()
}

/// Fails if `highstate`, which is the `view` of the current revisions, did not render.
fn check_current(highstate: &Highstate, view: View) -> Result<(), String> {
    let Err(error) = &highstate.states else { return Ok(()) };
    Err(match view {
        View::Confidential => {
            "the current states do not render; run `saltern plan` to see the error".into()
        }
        View::Shown(_) if highstate.trace.has_placeholders => {
            format!("the current states do not render with placeholders: {error}")
        }
        View::Shown(_) => format!("the current states do not render: {error}"),
    })
}

/// Returns the top-level keys of the packed `pillar` whose values templates do not get as they
/// really are. `current` is the current pillar from the sandbox.
///
/// Returns `None` if even the keys are not the real ones. Listing them would let a template test a
/// guess of a confidential key.
fn keys_with_placeholders(
    task: &PreviewTask,
    current: &Value,
    pillar: &Value,
) -> Option<BTreeSet<String>> {
    let real = task.data.real_pillar.as_ref();
    if let Some(real) = real
        && !real.as_object()?.keys().eq(current.as_object()?.keys())
    {
        return None;
    }

    let is_replaced = |key: &str| real.is_some_and(|real| real.get(key) != current.get(key));
    let keys = pillar.as_object()?.keys().filter(|key| !task.is_admin || is_replaced(key));
    Some(keys.map(|key| key_name(key)).collect())
}

/// Returns whether the SLS files with `changes` declare the same states in `real` as in `shown`.
/// If not, a placeholder has decided a condition, and the changes may not be real.
fn has_same_states(real: &Highstate, shown: &Highstate, changes: &[PreviewChange]) -> bool {
    let names = BTreeSet::from_iter(changes.iter().map(|change| &change.sls));
    let [real, shown] = [real, shown].map(|highstate| {
        let states = highstate.iter().map(|(compiled, _)| &compiled.state);
        states.filter(|state| names.contains(&state.sls)).map(|state| &state.location)
    });
    real.eq(shown)
}
