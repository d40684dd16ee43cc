//! The second phase of a state run. It renders and compiles the states, validates them, and fetches
//! what they need. No state function runs in it.

use super::admission::{AdmittedRun, Mode};
use super::engine::{Engine, failed};
use super::options::RunOptions;
use super::phases::{StateRunError, pillar_error, refuse};
use super::validate::RunProblems;
use saltern_modules::validate::parse_umask;
use saltern_modules::{Args, FunctionError};
use saltern_sls::compile::{High, Low};
use saltern_sls::data::{self, from_json, to_json};
use saltern_sls::top::{self, SlsSelection};
use saltern_sls::{Document, Renderer};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;

/// An admitted run whose states are being rendered.
pub(super) struct Rendering<'a> {
    pub engine: &'a Engine,
    pub options: &'a RunOptions<'a>,
    pub mode: Mode,
    /// The renderer of the SLS files, whose templates may change its pillar and grains.
    pub renderer: Renderer,
}

/// The outcome of rendering.
pub(super) enum Rendered {
    Ready(ReadyStates),
    /// The result of a `show_*` verb.
    Shown(Value),
}

/// Compiled states that have been validated, and whose files have been fetched. Only
/// [`Rendering::render`] creates them.
pub(super) struct ReadyStates(Low, RenderedFiles);

/// What rendering knows about a run's SLS files, and the compiled states no longer show.
#[derive(Default)]
pub(super) struct RenderedFiles {
    /// The environment and name of every SLS, even if it has no states.
    pub sls: BTreeSet<(String, String)>,
    /// Whether `state.disable` has left out some of their states.
    pub has_disabled_states: bool,
}

impl ReadyStates {
    pub(super) fn low(&self) -> &Low {
        &self.0
    }

    pub(super) fn into_parts(self) -> (Low, RenderedFiles) {
        (self.0, self.1)
    }
}

impl<'a> Rendering<'a> {
    /// Prepares to render the states of `run`. Fails if its pillar cannot be rendered or fetched.
    pub(super) fn new(run: &AdmittedRun<'a>) -> Result<Self, StateRunError> {
        let AdmittedRun { engine, options, mode, .. } = *run;
        Ok(Self { engine, options, mode, renderer: engine.renderer().map_err(pillar_error)? })
    }

    /// Renders the states of the run, as far as its verb needs them.
    ///
    /// Fails if they do not render or compile, if the masters fail, or if `strict` is on and they
    /// have a mistake or a fault.
    pub(super) fn render(&self) -> Result<Rendered, StateRunError> {
        let RunOptions { verb, args, .. } = *self.options;
        let engine = self.engine;
        if verb == "show_top" {
            let selection = engine.select_sls(&self.renderer, args, false)?;
            return self.show(by_environment(&selection));
        }

        engine.undoing.take();
        if let Some(runs) = &self.options.undoes {
            let low = engine.states_of_undo(runs).map_err(refuse)?;
            return Ok(Rendered::Ready(ReadyStates(low, RenderedFiles::default())));
        }

        // Render the SLS into high data.
        self.start_recording_answers();
        let mut high = self.render_high_data()?;
        high.exclude_argument(args.get("exclude").unwrap_or_default());

        let disabled_requisites = engine.run_context.option("disabled_requisites");
        let names = disabled_requisites
            .as_array()
            .map_or(std::slice::from_ref(&disabled_requisites), Vec::as_slice);
        high.disable_requisites(names.iter().filter_map(Value::as_str).map(Into::into).collect());
        if verb != "single" {
            high.disable_functions(engine.disabled_runs());
        }

        if matches!(verb, "show_sls" | "show_highstate") {
            return self.show(to_json(&high.show()?));
        }

        // Compile it into ordered low chunks. `state.sls_id` keeps only one ID.
        let files = RenderedFiles {
            sls: high.rendered_sls().clone(),
            has_disabled_states: high.has_disabled_states(),
        };
        let mut low = high.compile()?;
        if let Some(id) = args.text("id_")? {
            low.retain_id(&id);
            if low.states().next().is_none() {
                return Err(refuse(format!("No matches for ID '{id}' found in these SLS")));
            }
        }

        match verb {
            "show_low_sls" | "show_lowstate" => self.show(to_json(&low.show())),
            "show_states" => self.show(distinct(low.states().map(|state| &state.sls))),
            _ => {
                self.prepare(&low)?;
                Ok(Rendered::Ready(ReadyStates(low, files)))
            }
        }
    }

    /// Returns `result` as the outcome of a `show_*` verb, unless `strict` refuses it.
    fn show(&self, result: Value) -> Result<Rendered, StateRunError> {
        let run_context = &self.engine.run_context;
        run_context.collect_mistakes(&self.renderer);
        run_context.refuse_if_strict(Vec::new())?;
        run_context.log_warnings();
        Ok(Rendered::Shown(result))
    }

    /// Finds the faults of the states in `low`, and fetches what the states need.
    ///
    /// Fails if the run must not start.
    fn prepare(&self, low: &Low) -> Result<(), StateRunError> {
        let engine = self.engine;
        engine.run_context.collect_mistakes(&self.renderer);

        // `saltern files test` makes several runs with one engine, so forget the earlier faults.
        engine.faults.take();
        let RunProblems { mut errors, warnings, doubtful } = engine.validate(low)?;
        errors.extend(self.check_reboots(low));
        engine.faults.borrow_mut().add_doubtful(low, &doubtful);
        if !self.mode.mock {
            errors.extend(self.prefetch(low)?);
        }
        Ok(engine.run_context.refuse_if_strict([errors, warnings].concat())?)
    }

    /// Builds the high data for `state.<verb>`. `single`, `high` and `template*` take it from
    /// their arguments, and a patch run has its own. All other verbs render the named SLS or those
    /// of the top file.
    fn render_high_data(&self) -> Result<High, StateRunError> {
        let RunOptions { verb, args, .. } = *self.options;
        let renderer = &self.renderer;
        let mut environment = self.engine.run_context.environment();
        let keep_key_order = true;
        if let Some(patch) = &self.options.patch {
            let document =
                Document::from_data(from_json(&self.declare_patch(patch)?, keep_key_order));
            return Ok(High::from_document(renderer, &environment, None, &document)?);
        }

        let document = match verb {
            "single" => {
                // As in Salt, `__env__` is the environment of the state, and `saltenv` overrides
                // it.
                if args.internal("__env__").is_some() {
                    args.saltenv().clone_into(&mut environment);
                }
                if let Some(umask) = args.text("umask")?
                    && parse_umask(&umask).is_none()
                {
                    return Err(refuse(format!("Invalid umask: {umask}")));
                }

                let is_for_run = |name: &str| matches!(name, "concurrent" | "time_limit");
                let keywords = args.keywords().iter().filter(|(name, _)| !is_for_run(name));
                let arguments: Value =
                    keywords.map(|(name, value)| json!({ name: value })).collect();

                // Salt accepts `name=None` for states that ignore their name, as with `pkgs`.
                let name = args.text("name")?.unwrap_or_else(|| "None".into());
                let declaration = json!({ name: { args.required_text("fun")?: arguments } });
                Document::from_data(from_json(&declaration, keep_key_order))
            }
            "high" => {
                Document::from_data(from_json(args.get("data").unwrap_or_default(), keep_key_order))
            }

            // An inline template has an empty SLS name and an empty path.
            "template_str" => {
                let text = args.required_text("tem")?;
                let document = renderer.render_document(
                    &environment,
                    "",
                    "",
                    &text,
                    &data::Value::UNDEFINED,
                )?;
                reject_references_to_files(&document)?;
                document
            }
            "template" => {
                let mut path = args.required_text("tem")?;
                if Path::new(&path).extension().is_none_or(|extension| extension != "sls") {
                    path += ".sls";
                }

                let text = self.engine.host.read_text(&path).map_err(refuse)?.ok_or_else(|| {
                    refuse(format!("Specified SLS {path} on local filesystem cannot be found."))
                })?;
                let document = renderer.render_document(
                    &environment,
                    &path,
                    &path,
                    &text,
                    &data::Value::UNDEFINED,
                )?;
                return Ok(High::from_document(renderer, &environment, Some(&path), &document)?);
            }
            _ => {
                self.engine.require_environment(args.get("mods").is_some()).map_err(refuse)?;
                let can_warn = !self.options.only_shows();
                let selection = self.engine.select_sls(renderer, args, can_warn)?;
                if selection.is_empty() && !self.options.only_shows() {
                    return Err(refuse(format!(
                        "No top file assigns states to minion {}; add the minion to top.sls, or \
                         specify an SLS name",
                        self.engine.host.context.id
                    )));
                }

                for sls in &selection {
                    self.engine.run_context.load_python(&sls.environment).map_err(refuse)?;
                }
                return Ok(High::gather(renderer, &selection)?);
            }
        };

        Ok(High::from_document(renderer, &environment, None, &document)?)
    }
}

impl Engine {
    /// Returns the environment and name of every SLS that the call renders, including those that
    /// only include others.
    ///
    /// Fails with the first rendering error.
    pub(super) fn reachable_sls(
        &self,
        args: &Args,
    ) -> Result<BTreeSet<(String, String)>, FunctionError> {
        let renderer = self.renderer()?;
        let selection =
            self.select_sls(&renderer, args, false).map_err(|refusal| match refusal {
                StateRunError::Messages(messages, _) => failed(messages.join("\n")),
                StateRunError::Tree(errors) => {
                    failed(errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
                }
                StateRunError::Failure(failure) => failure,
            })?;
        for sls in &selection {
            self.run_context.load_python(&sls.environment)?;
        }

        let (reached, errors) = High::reachable_sls(&renderer, &selection);
        errors.first().map_or(Ok(reached), |error| Err(failed(error)))
    }

    /// Returns the SLS that the call names in `mods`. Without `mods`, returns those that the top
    /// file and `master_tops` assign to this minion.
    ///
    /// If the caller `can_warn`, a broken top file of another environment than `base` is only a
    /// warning, unless this host's last highstate had states from that environment.
    fn select_sls(
        &self,
        renderer: &Renderer,
        args: &Args,
        can_warn: bool,
    ) -> Result<Vec<SlsSelection>, StateRunError> {
        if args.get("mods").is_none() {
            let path = args.text("topfn")?.unwrap_or_else(|| top::path(renderer));
            let saltenv = self.run_context.option("saltenv");
            let path = path.trim_start_matches("salt://");
            let may_skip = |environment: &str| can_warn && !self.highstate_has_used(environment);
            let (mut selection, skipped) =
                top::select_skipping(renderer, path, saltenv.as_str(), &may_skip)?;
            for error in skipped {
                self.run_context.notes.warn(format!(
                    "This run skipped a broken top file, whose environment the host has not used \
                     so far: {error}"
                ));
            }

            // Add the SLS from `master_tops`, limited to `saltenv` if that is set.
            let received = self.run_context.received_pillar().map_err(refuse)?;
            if let Some(reason) = &received.tops_refusal {
                return Err(refuse(reason));
            }
            for (environment, names) in &received.tops {
                if !saltenv.is_null() && saltenv != *environment {
                    continue;
                }
                for sls in names {
                    let is_same = |entry: &SlsSelection| {
                        entry.environment == *environment && entry.sls == *sls
                    };
                    if !selection.iter().any(is_same) {
                        selection.push(SlsSelection {
                            environment: environment.clone(),
                            sls: sls.clone(),
                            ..SlsSelection::default()
                        });
                    }
                }
            }

            let whitelist = args.texts("whitelist")?.join(",");
            if !whitelist.is_empty() {
                selection.retain(|entry| whitelist.split(',').any(|name| name == entry.sls));
            }
            return Ok(selection);
        }

        // `mods` may be a list, a comma-separated string, or a mix of both.
        let selection = |sls: &str| SlsSelection {
            environment: self.run_context.environment(),
            sls: sls.trim().into(),
            ..SlsSelection::default()
        };
        Ok(args.texts("mods")?.join(",").split(',').map(selection).collect())
    }
}

/// Fails if the inline template `document` has a declaration that refers to other files. Salt does
/// not allow those there.
fn reject_references_to_files(document: &Document) -> Result<(), StateRunError> {
    for key in ["include", "exclude", "extends"] {
        if data::pairs(&document.data).iter().any(|(name, _)| name.as_str() == Some(key)) {
            return Err(refuse(format!(
                "The '{key}' declaration found on '<template-str>' is invalid when rendering \
                 single templates"
            )));
        }
    }
    Ok(())
}

/// Groups SLS names by environment, in the format of `state.show_top`. As in Salt, a name appears
/// once for each matching target that lists it.
fn by_environment(selection: &[SlsSelection]) -> Value {
    let names = |environment: &str| -> Value {
        let entries = selection.iter().filter(|entry| entry.environment == environment);
        entries.map(|entry| entry.sls.clone()).collect()
    };
    selection
        .iter()
        .map(|entry| (entry.environment.clone(), names(&entry.environment)))
        .collect::<Map>()
        .into()
}

/// Returns `names` as a JSON array without duplicates, in their original order.
fn distinct<'a>(names: impl Iterator<Item = &'a String>) -> Value {
    let mut seen = BTreeSet::new();
    names.filter(|name| seen.insert(*name)).cloned().collect()
}
