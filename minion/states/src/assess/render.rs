//! The assessment pass that renders the pillar of one host, compiles its highstate, and checks
//! every state.
//!
//! An error that stops the whole run is reported as `Refused`. It is `Unknown` instead if its cause
//! may be data that the assessment lacks, such as an external pillar. An error in one state is
//! `Refused` only if the state would work in Salt, and is otherwise a `Warning`.

use super::findings::{Findings, PILLAR_TREE, STATE_TREE};
use super::offline::is_pillar_target_refusal;
use super::python::{Place, PythonPass};
use super::salt_functions::FunctionKind;
use super::subject::Subject;
use super::{FileTemplate, failure_only_in_salt, unused};
use crate::definitions::obstacles;
use saltern_bridge::Request;
use saltern_sls::compile::{High, State};
use saltern_sls::data::{Value, map_of, pairs};
use saltern_sls::top::{self, SlsSelection};
use saltern_sls::{BASE, Document, Error, ErrorKind, Minion, Renderer, SourceLocation};
use saltern_wire::files::SaltUrl;
use saltern_wire::migration::FindingKind::{self, Bridge, Differs, Refused, Unknown, Warning};
use saltern_wire::{catalog, mine};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// The pillar and the states that were rendered for one host.
pub(super) struct Rendered {
    /// The host with its pillar.
    pub minion: Minion,
    /// The environment and the name of each SLS.
    pub sls: BTreeSet<(String, String)>,
    pub states: Vec<State>,
    /// Whether the top file was read, and assigns nothing to the host.
    pub is_unmatched: bool,
}

/// The rendering of one host's states, while it is in progress.
pub(super) struct RenderPass<'a> {
    pub subject: &'a Subject<'a>,
    pub findings: &'a mut Findings,
    pub rendered: Rendered,
    /// Whether the assessment lacks some of the host's files, pillar or grains. Any error may then
    /// be caused by the missing data, and not occur on the real host.
    pub lacks_data: bool,
}

impl<'a> RenderPass<'a> {
    /// Begins to render for `minion`.
    pub(super) fn new(
        subject: &'a Subject<'a>,
        minion: Minion,
        findings: &'a mut Findings,
    ) -> Self {
        let rendered =
            Rendered { minion, sls: BTreeSet::new(), states: Vec::new(), is_unmatched: false };
        Self { subject, findings, rendered, lacks_data: false }
    }

    /// Renders the pillar and the highstate. In a tree without a top file, any SLS may be applied
    /// by its name, so all of them are rendered instead.
    ///
    /// Fails if a tree cannot be listed.
    pub(super) fn render_host(mut self) -> io::Result<Rendered> {
        let subject = self.subject;
        self.lacks_data =
            subject.engine.custom_python().grains().is_some() && !subject.has_given_grains;
        self.lacks_data |= subject.site.served.host_findings.iter().any(|one| one.kind == Unknown);
        if !self.render_pillar() {
            return Ok(self.rendered);
        }

        let renderer = subject.renderer(&self.rendered.minion);
        let selected = self.select_sls(&renderer);
        let has_top =
            !subject.files.files_read().is_empty() || !subject.site.served.master_tops.is_empty();
        if !has_top {
            for (environment, sls) in subject.site.sls_names()? {
                if !unused::is_orchestration(subject, &environment, &sls) {
                    self.render_alone(&environment, &sls);
                }
            }
        } else if let Some(selected) = selected {
            self.rendered.is_unmatched = selected.is_empty() && !self.lacks_data;
            for selection in &selected {
                subject.engine.load_python(&selection.environment)?;
            }
            self.render_highstate(&renderer, &selected);
            self.render_startup_states(&renderer);
        }

        self.report_warnings(&renderer);
        self.check_custom_modules();
        for (environment, path) in subject.files.files_read() {
            self.findings.enter(&environment);
            self.check_is_served(&path, &SourceLocation::new(path.clone(), 0));
        }
        Ok(self.rendered)
    }

    /// Reports an `error` that has ended the rendering of an SLS or of the pillar, and returns the
    /// kind of the most severe finding that it adds. `failure` is passed to [`Subject::report`].
    ///
    /// An error that the bridge would solve also adds an `Unknown` finding, because the rest of the
    /// file was not checked.
    pub(super) fn report_stop(
        &mut self,
        tree: &str,
        error: &Error,
        failure: FindingKind,
    ) -> FindingKind {
        let kind = self.subject.report(self.findings, tree, error, failure, &[]);
        if kind != Bridge {
            return kind;
        }

        let reason = if self.subject.has_bridge {
            "stock Salt cannot load this function on this machine"
        } else {
            "only stock Salt can render the rest of this file"
        };
        let message = format!("{reason}; {}", self.subject.next_step());
        self.findings.add(Unknown, tree, &error.location, message);
        Unknown
    }

    /// Reports the mistakes that `renderer` has tolerated.
    pub(super) fn report_warnings(&mut self, renderer: &Renderer) {
        for warning in renderer.warnings().take() {
            self.findings.add(Warning, STATE_TREE, &warning.location, warning.summary());
        }
    }

    /// Checks one state with the engine's own checks, and renders its templates.
    pub(super) fn check_state(&mut self, renderer: &Renderer, state: &State) {
        let subject = self.subject;
        self.findings.enter(state.environment());
        self.rendered.states.push(state.clone());

        // The state will not run, and the compiler's warning says why.
        if state.defect.is_some() {
            return;
        }

        let checked = subject.engine.check_state(state, renderer.minion());
        subject.used_modules.borrow_mut().extend(checked.modules);
        let mut named = vec![(FunctionKind::State, state.full_function())];
        named.extend(checked.calls.iter().map(|name| (FunctionKind::Execution, name.clone())));
        for (kind, name) in named.iter().filter(|_| checked.obstacles.is_empty()) {
            if subject.is_only_in_salt(*kind, name) {
                let message = format!("'{name}', which the tree's module of that name lacks");
                self.findings.add(Bridge, STATE_TREE, &state.location, message);
            }
        }
        for error in &checked.obstacles {
            let failure = if error.needs_bridge() { Warning } else { Refused };
            subject.report(self.findings, STATE_TREE, error, failure, &named);
        }
        for mistake in &checked.mistakes {
            self.findings.add(Warning, STATE_TREE, &mistake.location, mistake.summary());
        }
        if !self.lacks_data {
            let kind = if subject.site.served.lacks_files { Refused } else { Warning };
            for error in &checked.missing_inputs {
                self.findings.add(kind, STATE_TREE, &error.location, error.summary());
            }
        }

        if let Some(error) = failure_only_in_salt(state, renderer.salt_version()) {
            self.findings.add(FindingKind::Mismatch, STATE_TREE, &error.location, error.summary());
        }
        if state.flag("aggregate") == Some(true) {
            let message = "aggregate combines only consecutive pkg.installed states";
            self.findings.add(Differs, STATE_TREE, &state.location, message);
        }
        for url in ["source", "sources", "name"].map(|name| state.list(name)).concat() {
            if let Some(url) = url.as_str().and_then(SaltUrl::parse) {
                self.check_is_served(url.path, &state.location);
            }
        }

        if checked.obstacles.is_empty() {
            for template in FileTemplate::for_state(&*subject.files, state).unwrap_or_default() {
                self.check_template(renderer, &template, subject.site.salt.is_some());
            }
            if let Some(template) = FileTemplate::inline(state, &renderer.minion().pillar) {
                self.check_template(renderer, &template, /* is_compared */ false);
            }
        }
    }

    /// Renders the pillar. Returns `false` if it is certain to fail on the real host too, so that
    /// no state would run.
    fn render_pillar(&mut self) -> bool {
        let subject = self.subject;
        let served = subject.site.served;
        self.findings.enter(BASE);
        let sources = served.external_pillar.iter().map(|source| ("pillar", source));
        for (kind, source) in sources.chain(served.master_tops.iter().map(|top| ("tops", top))) {
            if let Some(path) = subject.master.extension(kind, &source.name) {
                PythonPass::new(subject, self.findings, Place::Master).check_extension(&path);
            } else if !source.is_built_in {
                let location = SourceLocation::new(source.file.clone(), source.line);
                let message = format!("the module '{}', on masters with salt_bridge", source.name);
                self.findings.add(Bridge, STATE_TREE, &location, message);
            }
        }

        let (pillar, warnings) = match subject.render_pillar(&subject.minion.grains) {
            Ok(rendered) => rendered,
            Err(error) => {
                let failure = self.kind_of_stop(&error, /* has_guessed */ false);
                self.lacks_data = true;
                return self.report_stop(PILLAR_TREE, &error, failure) != Refused;
            }
        };
        for warning in &warnings {
            self.lacks_data |=
                subject.report(self.findings, PILLAR_TREE, warning, Warning, &[]) == Unknown;
        }

        // The merged pillar does not say which file has set a key.
        let controls = saltern_sls::pillar::controls(&pillar);
        let location = SourceLocation::new(subject.site.top_file().into(), 0);
        for (_, function) in mine::entries(&controls.mine_functions) {
            if !mine::is_available(function) {
                let message = format!("{function} cannot be a mine function");
                self.findings.add(Refused, PILLAR_TREE, &location, message);
            } else if catalog::find(function).is_none() && !subject.use_module("_modules", function)
            {
                let message = format!("the mine function '{function}'");
                self.findings.add(Bridge, PILLAR_TREE, &location, message);
            }
        }

        let definitions = controls.definitions;
        for warning in obstacles::warnings_of_pillar(&definitions) {
            self.findings.add(Warning, PILLAR_TREE, &location, warning);
        }
        for error in obstacles::of_pillar(definitions, &location, &mut |dir, name| {
            subject.use_module(dir, name)
        }) {
            let kind = if error.needs_bridge() { Bridge } else { Refused };
            self.findings.add(kind, PILLAR_TREE, &error.location, error.summary());
        }
        self.rendered.minion.pillar = pillar;
        true
    }

    /// Returns the SLS that the top file and `master_tops` assign to the host, or `None` if the top
    /// file does not render.
    fn select_sls(&mut self, renderer: &Renderer) -> Option<Vec<SlsSelection>> {
        let subject = self.subject;
        let site = subject.site;
        let mut selected = match top::select(renderer, &top::path(renderer), site.environment) {
            Ok(selected) => selected,
            Err(error) => {
                self.report_stop(STATE_TREE, &error, self.kind_of_stop(&error, self.guesses() > 0));
                return None;
            }
        };

        for source in &site.served.master_tops {
            let request = Request::Top { name: &source.name, arguments: &source.arguments };
            let top = subject.read_source(source, &self.rendered.minion, &request);
            let top = top.unwrap_or_else(|error| {
                self.lacks_data = true;
                self.report_stop(STATE_TREE, &error, Unknown);
                saltern_wire::Value::Null
            });

            let mut top: BTreeMap<String, Vec<String>> =
                serde_json::from_value(top).unwrap_or_default();
            top.retain(|name, _| site.environment.is_none_or(|only| only == name));
            for (environment, names) in top {
                let entry = SlsSelection { environment, ..SlsSelection::default() };
                selected.extend(names.into_iter().map(|sls| SlsSelection { sls, ..entry.clone() }));
            }
        }

        let is_here = |entry: &SlsSelection| {
            site.is_whole || entry.environment == site.environment.unwrap_or(BASE)
        };
        let (here, elsewhere): (Vec<_>, Vec<_>) = selected.into_iter().partition(is_here);
        for SlsSelection { environment, location, .. } in elsewhere {
            let message = format!(
                "the environment '{environment}' was not checked; pass --salt-config to assess all \
                 environments, or --env with this one's directories"
            );
            self.findings.add(Unknown, STATE_TREE, &location, message);
        }
        Some(here)
    }

    /// Compiles the `selected` SLS, and checks their states.
    fn render_highstate(&mut self, renderer: &Renderer, selected: &[SlsSelection]) {
        let compiled = High::gather(renderer, selected).and_then(|high| {
            self.rendered.sls.clone_from(high.rendered_sls());
            high.compile()
        });
        let errors = match compiled {
            Ok(low) => return low.states().for_each(|state| self.check_state(renderer, state)),
            Err(errors) => errors,
        };

        // The highstate does not compile, so render each SLS separately. This checks the states of
        // the valid ones, and shows which errors follow a call that the real host may answer
        // differently.
        let mut doubtful = Vec::new();
        self.rendered.sls = High::reachable_sls(renderer, selected).0;
        for (environment, sls) in self.rendered.sls.clone() {
            let guesses = self.guesses();
            match own_states(renderer, &environment, &sls) {
                Ok(states) => states.iter().for_each(|state| self.check_state(renderer, state)),
                Err(errors) if self.guesses() > guesses => doubtful.extend(errors),
                Err(_) => {}
            }
        }

        self.findings.enter(BASE);
        for error in &errors {
            let has_guessed = doubtful.iter().any(|other| other.location == error.location);
            self.report_stop(STATE_TREE, error, self.kind_of_stop(error, has_guessed));
        }
    }

    /// Compiles and checks the SLS that the host applies at each start (`startup_states`). Does
    /// nothing if its highstate includes all of them.
    fn render_startup_states(&mut self, renderer: &Renderer) {
        let site = self.subject.site;
        let environment = site.environment.unwrap_or(BASE);
        let names = &site.served.startup_sls;
        if names.iter().all(|sls| self.rendered.sls.contains(&(environment.into(), sls.clone()))) {
            return;
        }

        let select = |sls: &String| SlsSelection {
            environment: environment.into(),
            sls: sls.clone(),
            ..SlsSelection::default()
        };
        let of_highstate = std::mem::take(&mut self.rendered.sls);
        self.render_highstate(renderer, &Vec::from_iter(names.iter().map(select)));
        self.rendered.sls.extend(of_highstate);
    }

    /// Renders the template of a state that is built in. `is_compared` is whether stock Salt will
    /// render it too.
    fn check_template(
        &mut self,
        renderer: &Renderer,
        template: &FileTemplate<'_>,
        is_compared: bool,
    ) {
        let subject = self.subject;
        let guesses = self.guesses();
        let Err(error) = template.render(renderer) else { return };

        // An error of the kind `Other` may mean that Saltern lacks a feature of Jinja, so only
        // stock Salt can tell whether the template is broken. If Salt is used and renders the
        // template, the comparison adds a `Mismatch`, which replaces the warning.
        let is_other = matches!(error.kind, ErrorKind::Other | ErrorKind::FunctionFailed);
        let may_be_limit = !is_compared && is_other && !template.has_syntax_error();

        // The error may not occur on the real host, which has other data. Do not report it. Search
        // the template's text for functions and filters that are not built in instead.
        let is_doubtful =
            self.lacks_data || self.guesses() > guesses || error.kind == ErrorKind::Offline;
        if is_doubtful
            && !may_be_limit
            && !error.needs_bridge()
            && !is_pillar_target_refusal(&error)
        {
            let named = RefCell::new(Vec::new());
            let is_built_in = |name: &str| {
                named
                    .borrow_mut()
                    .extend(name.contains('.').then(|| (FunctionKind::Execution, name.to_owned())));
                subject.engine.is_built_in(name) || subject.use_module("_modules", name)
            };
            let uses =
                template.unsupported_uses(&*subject.files, &is_built_in, &mut BTreeSet::new());
            for error in uses.unwrap_or_default() {
                subject.report(self.findings, STATE_TREE, &error, Warning, &named.borrow());
            }
            return;
        }

        let failure = if may_be_limit { Unknown } else { Warning };
        subject.report(self.findings, STATE_TREE, &error, failure, &[]);
    }

    /// Reports the custom functions that have the name of a built-in one.
    fn check_custom_modules(&mut self) {
        let engine = &self.subject.engine;
        let custom = engine.custom_python();
        self.findings.enter(BASE);
        for (function, location) in
            custom.functions.iter().filter(|(name, _)| engine.is_built_in(name))
        {
            let message = format!(
                "built-in states and functions keep using the built-in {function}, not this custom \
                 version"
            );
            self.findings.add(Differs, STATE_TREE, location, message);
        }
    }

    /// Adds a finding at `location` if Saltern's masters and Salt serve different files at or below
    /// `path`.
    fn check_is_served(&mut self, path: &str, location: &SourceLocation) {
        for (different, reason) in &self.subject.site.layout.served_differently {
            if Path::new(path).starts_with(different) || different.starts_with(path) {
                self.findings.add(Refused, STATE_TREE, location, reason.as_str());
            }
        }
    }

    /// Returns how many calls in state templates have so far got a result that may differ on the
    /// real host, because it came from this machine or was a placeholder.
    fn guesses(&self) -> usize {
        let observed = self.subject.host.observed();
        observed.local_answers + observed.placeholders
    }

    /// Returns the kind of finding for an `error` that stops the run: `Unknown` if missing or
    /// guessed data may have caused it, and otherwise `Refused`. `has_guessed` is whether the
    /// failing file has made a call that [`Self::guesses`] counts.
    fn kind_of_stop(&self, error: &Error, has_guessed: bool) -> FindingKind {
        let misses_value = matches!(error.kind, ErrorKind::Undefined | ErrorKind::MissingPillarKey);
        let has_placeholders = self.subject.pillar_host.observed().placeholders > 0;
        let is_doubtful = self.lacks_data || has_guessed || (misses_value && has_placeholders);
        if is_doubtful && !error.needs_bridge() { Unknown } else { Refused }
    }
}

/// Returns the states that one SLS declares, regardless of the SLS that it includes.
pub(super) fn own_states(
    renderer: &Renderer,
    environment: &str,
    sls: &str,
) -> Result<Vec<State>, Vec<Error>> {
    let document = renderer.render_sls(environment, sls, &Value::UNDEFINED);
    let Some(document) = document.map_err(|error| vec![error])? else { return Ok(Vec::new()) };
    let high = High::from_document(renderer, environment, Some(sls), &without_includes(document))?;
    Ok(high.states().filter(|state| !state.function.is_empty()).collect())
}

/// Returns `document` without its `include` list.
pub(super) fn without_includes(mut document: Document) -> Document {
    document.data =
        map_of(pairs(&document.data).into_iter().filter(|(id, _)| id.as_str() != Some("include")));
    document
}
