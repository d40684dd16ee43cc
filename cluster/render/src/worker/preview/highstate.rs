//! Renders the highstate of one minion on one side of a preview.
//!
//! Rendering and compiling SLS files costs the most, and most minions share the result with others.
//! It is therefore kept with the grains, pillar values and options that its templates have used,
//! and serves every minion that has the same SLS files and the same values.

use super::host::{StateHost, Trace};
use super::inputs::{self, Inputs};
use crate::error::take_warnings;
use saltern_sls::compile::{High, State, affects_result, is_requisite};
use saltern_sls::data::pack;
use saltern_sls::top::{self, SlsSelection};
use saltern_sls::{DataReads, Error, Minion, Renderer, TemplateCache};
use saltern_wire::Value;
use serde_json::json;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;

/// The maximum number of compiled highstates that one [`HighstateRenderer`] keeps.
const KEPT_MAX: usize = 256;

/// The maximum total number of their states, each of which takes a few KiB.
const KEPT_STATES_MAX: usize = 5000;

/// A renderer for the highstates of many minions from one tree.
pub(super) struct HighstateRenderer {
    templates: Arc<TemplateCache>,
    /// The compiled highstates, the newest first.
    kept: VecDeque<Kept>,
}

/// The result of rendering one minion's highstate.
pub(super) struct Highstate {
    /// The states in the order in which they run, or the first error.
    pub states: Result<Arc<[CompiledState]>, Error>,
    /// The files, rendered templates and pillar values that each state would read when it runs, in
    /// the order of `states`.
    pub inputs: Vec<Inputs>,
    /// The step that has rendered the top and SLS files.
    pub compiling: Step,
    /// The step that has collected each of the `inputs`.
    pub steps: Vec<Step>,
    /// Whether a template has modified the grains, the pillar or the options.
    pub has_modified_data: bool,
    /// The trace of the rendering. Its `reads_difference` does not cover the top files.
    pub trace: Trace,
    /// Whether the top files have read something that differs between the two trees.
    pub top_reads_difference: bool,
    /// A description of the selected SLS files, if the top files have used no placeholder and have
    /// had no other effect.
    pub certain_selection: Option<String>,
    /// Whether the top files select no SLS file. A minion refuses to run such a highstate.
    pub selects_nothing: bool,
    /// The mistakes that were tolerated.
    pub warnings: Vec<Error>,
}

/// The properties of a [`Trace`] for one part of a rendering.
#[derive(Clone, Copy, Default)]
pub(super) struct Step {
    pub reads_difference: bool,
    pub has_placeholders: bool,
}

/// A state, with the texts by which it is compared.
pub(super) struct CompiledState {
    pub state: State,
    pub tag: String,
    /// The arguments that affect the result, as JSON.
    pub arguments: String,
    /// The requisites, as JSON.
    pub requisites: String,
    may_have_inputs: bool,
}

/// A compiled highstate, with everything that it depends on apart from the tree.
struct Kept {
    /// The result of [`describe`].
    selection: String,
    reads: DataReads,
    /// The digest of the values that the minion had for `reads`.
    values: blake3::Hash,
    reads_difference: bool,
    doubt: Option<String>,
    warnings: Vec<Error>,
    states: Arc<[CompiledState]>,
}

impl HighstateRenderer {
    pub(super) fn new(templates: Arc<TemplateCache>) -> Self {
        Self { templates, kept: VecDeque::new() }
    }

    /// Renders the highstate of `minion`. `hidden_keys` are the top-level keys of its pillar that
    /// contain placeholders, or `None` if any key may be wrong.
    pub(super) fn render(
        &mut self,
        host: &Arc<StateHost>,
        minion: &Minion,
        hidden_keys: Option<&BTreeSet<String>>,
    ) -> Highstate {
        let templates = Arc::clone(&self.templates);
        let renderer = Renderer::with_cache(templates, host.clone(), host.clone(), minion);
        let uses_placeholder = |reads: &DataReads| match hidden_keys {
            Some(keys) => !keys.is_empty() && reads.has_pillar_key(|key| keys.contains(key)),
            None => reads.has_pillar_key(|_| true),
        };

        let has_modified_data = Cell::new(false);
        let end_step = |reads: &DataReads| {
            has_modified_data.set(has_modified_data.get() || renderer.has_modified(reads, minion));
            let mut trace = host.trace.lock();
            Step {
                reads_difference: take(&mut trace.reads_difference),
                has_placeholders: take(&mut trace.has_placeholders) || uses_placeholder(reads),
            }
        };

        // Select the SLS files. A top file could also modify the data that they see.
        let (selected, reads) = renderer.watch_reads(|| select(&renderer, host));
        let top = end_step(&reads);
        let selects_nothing = selected.as_ref().is_ok_and(Vec::is_empty);
        let selection = selected.as_ref().ok().map(|selected| describe(selected, host));
        let selection = selection.filter(|_| !has_modified_data.get());
        let is_certain = !top.has_placeholders
            && matches!(*host.trace.lock(), Trace { requests: 0, doubt: None, .. });

        let mut sls = Step::default();
        let states = selected.and_then(|selected| {
            let (states, reads) =
                self.compile(&renderer, host, minion, &selected, selection.as_deref());
            sls = end_step(&reads);
            states
        });
        sls.reads_difference |= host.differences.adds_environment;

        let inputs_of = |compiled: &CompiledState| {
            if !compiled.may_have_inputs {
                return (Inputs::new(), Step::default());
            }
            let (inputs, reads) =
                renderer.watch_reads(|| inputs::collect(&renderer, host, &compiled.state));
            (inputs, end_step(&reads))
        };
        let (inputs, steps): (Vec<Inputs>, Vec<Step>) =
            states.as_deref().unwrap_or_default().iter().map(inputs_of).unzip();

        let (states, warnings) = match take_warnings(&renderer) {
            Ok(warnings) => (states, warnings),
            Err(error) => (states.and(Err(error)), Vec::new()),
        };

        let after_top = steps.iter().copied().fold(sls, Step::join);
        let mut trace = take(&mut *host.trace.lock());
        trace.reads_difference = after_top.reads_difference;
        trace.has_placeholders = top.join(after_top).has_placeholders;
        Highstate {
            states,
            inputs,
            compiling: top.join(sls),
            steps,
            has_modified_data: has_modified_data.get(),
            trace,
            top_reads_difference: top.reads_difference,
            certain_selection: selection.filter(|_| is_certain),
            selects_nothing,
            warnings,
        }
    }

    /// Returns the states of the `selected` SLS files, and the data that they depend on.
    /// `selection` describes those files, or is `None` if the result must not be shared.
    fn compile(
        &mut self,
        renderer: &Renderer,
        host: &StateHost,
        minion: &Minion,
        selected: &[SlsSelection],
        selection: Option<&str>,
    ) -> (Result<Arc<[CompiledState]>, Error>, DataReads) {
        if let Some(kept) = selection.and_then(|selection| self.find(selection, minion)) {
            let mut trace = host.trace.lock();
            trace.reads_difference |= kept.reads_difference;
            trace.doubt = trace.doubt.take().or_else(|| kept.doubt.clone());
            for warning in &kept.warnings {
                renderer.warnings().add(warning.clone());
            }
            return (Ok(Arc::clone(&kept.states)), kept.reads.clone());
        }

        let earlier_requests = host.trace.lock().requests;
        let of_top_files = renderer.warnings().take();
        let (states, reads) = renderer.watch_reads(|| compile(renderer, host, selected));

        // Only the warnings of the SLS files are shared with other minions.
        let warnings = renderer.warnings().take();
        for warning in of_top_files.into_iter().chain(warnings.clone()) {
            renderer.warnings().add(warning);
        }

        // The templates of files must see what an SLS file has modified, so such a file is rendered
        // for each minion.
        let trace = host.trace.lock();
        if let (Ok(states), Some(selection)) = (&states, selection)
            && trace.requests == earlier_requests
            && trace.unanswered.is_none()
            && !renderer.has_modified(&reads, minion)
        {
            self.keep(Kept {
                selection: selection.into(),
                values: digest(&reads, minion),
                reads: reads.clone(),
                reads_difference: trace.reads_difference,
                doubt: trace.doubt.clone(),
                warnings,
                states: Arc::clone(states),
            });
        }
        (states, reads)
    }

    /// Returns the compiled highstate of `selection` that is valid for `minion`, if one is kept.
    fn find(&self, selection: &str, minion: &Minion) -> Option<&Kept> {
        // Most candidates have used the same keys, and so need the same digest.
        let mut last: Option<(&DataReads, blake3::Hash)> = None;
        for kept in self.kept.iter().filter(|kept| kept.selection == selection) {
            let values = match last {
                Some((reads, values)) if *reads == kept.reads => values,
                Some(_) | None => digest(&kept.reads, minion),
            };
            if values == kept.values {
                return Some(kept);
            }
            last = Some((&kept.reads, values));
        }
        None
    }

    fn keep(&mut self, kept: Kept) {
        self.kept.push_front(kept);
        self.kept.truncate(KEPT_MAX);
        while self.kept.iter().map(|kept| kept.states.len()).sum::<usize>() > KEPT_STATES_MAX {
            self.kept.pop_back();
        }
    }

    #[cfg(test)]
    pub(super) fn kept(&self) -> usize {
        self.kept.len()
    }
}

impl Highstate {
    /// Returns each state with the data that it reads. There are none after an error.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&CompiledState, &Inputs)> {
        self.states.as_deref().unwrap_or_default().iter().zip(&self.inputs)
    }
}

impl Step {
    fn join(self, other: Self) -> Self {
        Self {
            reads_difference: self.reads_difference || other.reads_difference,
            has_placeholders: self.has_placeholders || other.has_placeholders,
        }
    }
}

impl CompiledState {
    fn new(state: &State, host: &StateHost) -> Self {
        let text_of = |is_wanted: fn(&str) -> bool| {
            let wanted = state.chunk.iter().filter(|(name, _)| is_wanted(name));
            let sorted: BTreeMap<_, _> = wanted.map(|(name, value)| (name, pack(value))).collect();
            serde_json::to_string(&sorted).unwrap_or_default()
        };

        let arguments = text_of(affects_result);
        Self {
            state: state.clone(),
            tag: state.tag(),
            may_have_inputs: inputs::are_possible(host, state, &arguments),
            requisites: text_of(is_requisite),
            arguments,
        }
    }
}

/// Returns the SLS files that the top files and `master_tops` assign to the minion.
fn select(renderer: &Renderer, host: &StateHost) -> Result<Vec<SlsSelection>, Error> {
    let saltenv = host.task.options.get("saltenv").and_then(Value::as_str);
    let may_skip = |environment: &str| environment != host.differences.environment;
    let (mut selected, _) =
        top::select_skipping(renderer, &top::path(renderer), saltenv, &may_skip)?;

    for (environment, names) in &host.task.data.tops {
        if saltenv.is_none_or(|saltenv| saltenv == environment) {
            selected.extend(names.iter().map(|sls| SlsSelection {
                environment: environment.clone(),
                sls: sls.clone(),
                ..SlsSelection::default()
            }));
        }
    }
    Ok(selected)
}

/// Describes the `selected` SLS files, and the properties of the minion that affect their states
/// without being read by a template.
fn describe(selected: &[SlsSelection], host: &StateHost) -> String {
    let task = &host.task;
    let names = Vec::from_iter(selected.iter().map(|one| [&one.environment, &one.sls]));
    json!([names, task.has_bridge, task.has_record, task.withheld_options]).to_string()
}

/// Renders and compiles the `selected` SLS files. Fails with the first error.
fn compile(
    renderer: &Renderer,
    host: &StateHost,
    selected: &[SlsSelection],
) -> Result<Arc<[CompiledState]>, Error> {
    let low = High::gather(renderer, selected).and_then(High::compile);
    let low = low.map_err(|mut errors| errors.swap_remove(0))?;
    Ok(low.states().map(|state| CompiledState::new(state, host)).collect())
}

fn digest(reads: &DataReads, minion: &Minion) -> blake3::Hash {
    blake3::hash(reads.values_in(minion).as_bytes())
}
