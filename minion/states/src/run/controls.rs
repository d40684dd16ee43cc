//! Obeys the keys in the pillar and the grains that control the minion itself, above all
//! `minion_blackout` (ADR 63).
//!
//! Apart from its schedules and beacons, the minion holds no pillar between jobs. It stores whether
//! the pillar has put it into blackout, and for which version of the pillar that is known. Each job
//! names the current version.
//!
//! ```text
//!   job ─┬─ only reads ─────────────▶ the stored answer decides
//!        ├─ runs states ────────────▶ the pillar of the run decides, after the run lock
//!        └─ may change the host ─┬──▶ same version: the stored answer decides
//!                                └──▶ other version: a master decides
//! ```
//!
//! **Invariants.** A job that needs a master's answer and gets none does not run, unless the
//! cluster had no pillar when the job was submitted. A stored blackout ends only when a pillar
//! without it has been rendered. Local calls are not jobs, and are never refused.

use super::STACK_BYTES;
use super::engine::{Engine, RunContext, RunLocation, failed};
use crate::policy;
use crate::settings::StateSettings;
use saltern_modules::dir::MinionDataDir;
use saltern_modules::{Context, FunctionError, FunctionOutput, FunctionResult, Invocation};
use saltern_sls::pillar::{self, BLACKOUT_KEY, BLACKOUT_WHITELIST_KEY, blackout_in};
use saltern_system::disk::SystemDisk;
use saltern_wire::Value;
use saltern_wire::catalog::{self, Flag};
use saltern_wire::pillar::{CommandGlobs, PillarControls, PillarVersion};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;

/// The two names of the function that a minion in blackout always runs.
pub(super) const REFRESH_PILLAR: [&str; 2] = ["saltutil.refresh_pillar", "saltutil.pillar_refresh"];

/// The name of the file in the data directory that holds the [`StoredBlackout`].
const FILE: &str = "blackout";

/// The top-level keys of the pillar that decide about blackout and test mode.
const CONTROL_KEYS: [&str; 4] = [BLACKOUT_KEY, BLACKOUT_WHITELIST_KEY, "test", "master"];

/// The minion's latest knowledge of whether its pillar has put it into blackout.
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct StoredBlackout {
    /// The digest of the pillar version and the grains for which `whitelist` is known to be
    /// current.
    valid_for: Option<PillarVersion>,
    /// The functions that the blackout allows, or `None` if there is no blackout.
    whitelist: Option<Vec<String>>,
    /// The restrictions on commands in the same pillar.
    #[serde(default)]
    commands: CommandGlobs,
}

/// The controls that apply to one state run.
pub(super) struct RunControls {
    pub controls: PillarControls,
    /// Whether the minion's current pillar was requested for them, which stores its blackout.
    pub was_current_requested: bool,
}

impl StoredBlackout {
    /// Reads the stored answer. A missing or damaged file gives one that is valid for no version.
    fn load(location: &RunLocation) -> Self {
        let stored = data_dir(location).load_map(FILE).unwrap_or_default();
        serde_json::from_value(stored.into()).unwrap_or_default()
    }

    /// Returns whether `controls` have the same blackout and restrictions on commands.
    fn agrees_with(&self, controls: &PillarControls) -> bool {
        self.whitelist == controls.blackout && self.commands == controls.commands
    }
}

/// Returns the reason why the job `call` must not run, or `None` if no blackout forbids it.
///
/// Asks a master only if the stored answer may be out of date, and if either the call may change
/// the host or the stored answer forbids it.
pub async fn blackout_refusal(
    context: &Context,
    settings: &StateSettings,
    location: &RunLocation,
    call: &Invocation,
) -> Option<String> {
    let function = call.function.as_str();
    if let Some(reason) =
        blackout_message(blackout_in(&context.grains).as_deref(), "grains", function)
    {
        return Some(reason);
    }

    let stored = StoredBlackout::load(location);
    let stored_refusal = blackout_message(stored.whitelist.as_deref(), "pillar", function);
    let has_pillar = location.pillar_version.is_some() || settings.local;
    let needs_current_answer =
        has_pillar && !policy::is_allowed_in_shadow(call) && !is_checked_by_its_run(function);
    if !needs_current_answer && stored_refusal.is_none() {
        return None;
    }
    if stored.valid_for.is_some() && stored.valid_for == validity(context, settings, location) {
        return stored_refusal;
    }

    match current_controls(context, &settings.without_fetching(), location).await {
        Ok(Some(controls)) => blackout_message(controls.blackout.as_deref(), "pillar", function),
        // A mistake in the pillar must neither end a blackout nor lock operators out of the host.
        Ok(None) => stored_refusal,
        Err(error) => stored_refusal.or_else(|| Some(unknown_controls(function, &error))),
    }
}

/// Returns whether `function` needs no current controls before it starts, because its state run
/// fetches the pillar anyway and checks that one.
///
/// `state.single` and `state.low` need the current restrictions on commands, and `state.request`
/// stores its request even if the run is refused.
fn is_checked_by_its_run(function: &str) -> bool {
    catalog::has(function, Flag::ReturnsStates)
        && !matches!(function, "state.single" | "state.low" | "state.request")
}

/// Returns the controls in the minion's current pillar, or `None` if that pillar does not render.
/// Stores what they say about a blackout.
///
/// Fails if no master responds.
pub async fn current_controls(
    context: &Context,
    settings: &StateSettings,
    location: &RunLocation,
) -> Result<Option<PillarControls>, FunctionError> {
    let context = context.clone();
    let settings = settings.clone();
    let location = location.clone();

    // Nothing joins the thread, so a minion that is stopping does not wait for its masters.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let work = move || {
        let engine = Engine::at(context, settings, location);
        drop(sender.send(engine.run_context.current_controls()));
    };
    let thread = std::thread::Builder::new().name("states".into()).stack_size(STACK_BYTES);
    thread.spawn(work).map_err(failed)?;
    receiver.await.map_err(failed)?
}

/// Returns the restrictions on commands in the minion's pillar.
///
/// A pillar from the masters is not fetched. For a job, [`blackout_refusal`] has already brought
/// the stored answer up to date.
pub(super) async fn command_globs(
    context: &Context,
    settings: &StateSettings,
    location: &RunLocation,
) -> CommandGlobs {
    if (location.masters.is_none() || settings.local)
        && let Ok(Some(controls)) =
            current_controls(context, &settings.without_fetching(), location).await
    {
        return controls.commands;
    }
    StoredBlackout::load(location).commands
}

impl RunContext {
    /// Implements `saltutil.refresh_pillar`, which updates the stored blackout and the pillar's
    /// schedules and beacons. If the pillar does not render, or some of those do not run, it
    /// returns the reasons with a return code of 1.
    ///
    /// Fails if no master responds.
    pub(super) fn refresh_pillar(&self) -> FunctionResult {
        let (controls, mut problems) = self.update_controls()?;
        if let Some(controls) = &controls {
            problems.extend(self.validate_python_beacons(&controls.definitions.beacons));
        } else {
            let message = "the pillar was not refreshed, because it does not render; its previous \
                           blackout setting, schedules and beacons stay in effect; call pillar.ls \
                           to see the error";
            tracing::warn!("{message}");
            problems.push(message.to_owned());
        }
        self.refresh_python_beacons()?;
        if !problems.is_empty() {
            return Ok(FunctionOutput { value: problems.into(), retcode: 1 });
        }
        Ok(Value::from(true).into())
    }

    /// Returns the controls that apply to a run of `state.<verb>` that holds the run lock.
    /// `has_queued` is whether the run has waited for that lock or for earlier jobs.
    ///
    /// The inner error is the refusal of a run whose current controls cannot be found out. Fails if
    /// the pillar of the run cannot be rendered or fetched.
    pub(super) fn controls_of_run(
        &self,
        verb: &str,
        has_queued: bool,
    ) -> Result<Result<RunControls, String>, FunctionError> {
        let function = format!("state.{verb}");
        let is_approved_earlier = matches!(verb, "apply_plan" | "deploy");
        let names_pillar = self.location.pillar_version.is_some();
        let is_delayed = is_approved_earlier
            || (has_queued && verb != "plan" && names_pillar)
            || self.location.pillar_version == Some(PillarVersion::UNKNOWN);

        // The pillar of the run does not decide if it may be old, or if the caller has shaped it.
        let has_other_environment = self.option("pillarenv") != self.own_pillar_environment()
            || self.call_saltenv_selects_pillar();
        let overrides = self.template_data.pillar_override.borrow().clone();
        let needs_current = (is_delayed && self.remote.is_some())
            || has_other_environment
            || (names_pillar && self.call_saltenv_may_change_pillar())
            || CONTROL_KEYS.iter().any(|key| overrides.contains_key(*key));

        let current = match needs_current.then(|| self.current_controls()) {
            None => None,
            Some(Ok(Some(controls))) => Some(controls),
            // The cluster had no pillar when the job was submitted, so an outage must not stop it.
            Some(Err(_)) if self.templates.context.job.is_some() && !names_pillar => {
                Some(PillarControls::default())
            }
            Some(Err(error)) => return Ok(Err(unknown_controls(&function, &error))),
            // Some pillars render only with the arguments of a run. Any other failure could hide a
            // freeze that is newer than the plan or the deployment.
            Some(Ok(None))
                if is_approved_earlier && !has_other_environment && overrides.is_empty() =>
            {
                return Ok(Err(unknown_controls(
                    &function,
                    &failed("that pillar does not render"),
                )));
            }
            Some(Ok(None)) => None,
        };
        let controls = match current {
            Some(controls) => controls,
            None => pillar::controls(self.renderer()?.pillar()),
        };

        // The pillar of the run may be pinned to an old revision, so only the current one may
        // replace the agent's schedules and beacons. A failure leaves them to the next run.
        // A scheduled run also updates the stored answer, for functions that ask no master.
        let outdates_stored = self.location.pillar_version == Some(PillarVersion::PINNED)
            && !StoredBlackout::load(&self.location).agrees_with(&controls);
        if !needs_current && (outdates_stored || self.differs_from_agent(&controls.definitions)) {
            drop(self.current_controls());
        }

        Ok(Ok(RunControls { controls, was_current_requested: needs_current }))
    }

    /// Returns the controls in the minion's current pillar, or `None` if that pillar does not
    /// render. The arguments of the call play no part. Stores what the controls say about a
    /// blackout, and passes their schedules and beacons to the agent.
    ///
    /// Fails if no master responds.
    pub(super) fn current_controls(&self) -> Result<Option<PillarControls>, FunctionError> {
        Ok(self.update_controls()?.0)
    }

    /// Does the work of [`Self::current_controls`], and also returns a message for each schedule
    /// and beacon that does not run.
    pub(super) fn update_controls(
        &self,
    ) -> Result<(Option<PillarControls>, Vec<String>), FunctionError> {
        let controls = match &self.remote {
            Some(remote) => self.fetch_controls(&*remote.masters)?,
            None => self.render_local_controls(),
        };

        // A call with `--local` sees another pillar than the minion's jobs do.
        let mut problems = Vec::new();
        if let Some(controls) = &controls
            && self.location.masters.is_some()
        {
            self.store_blackout(controls);
            problems = self.update_agent(controls.definitions.clone());
        }
        Ok((controls, problems))
    }

    /// Returns the minion's configured `pillarenv`, or null.
    pub(super) fn own_pillar_environment(&self) -> Value {
        self.settings.options.get("pillarenv").cloned().unwrap_or_default()
    }

    /// Renders the local pillar without the call's arguments and returns its controls, or `None` if
    /// it does not render.
    fn render_local_controls(&self) -> Option<PillarControls> {
        let render = || self.renderer().ok().map(|renderer| pillar::controls(renderer.pillar()));
        let call_environment = self.option("pillarenv");
        if call_environment == self.own_pillar_environment()
            && self.template_data.pillar_override.borrow().is_empty()
        {
            return render();
        }

        // Set the call's arguments aside meanwhile.
        let overrides = self.template_data.pillar_override.take();
        let run_renderer = self.template_data.renderer.take();
        self.template_data.set_option("pillarenv", self.own_pillar_environment());

        let controls = render();

        self.template_data.set_option("pillarenv", call_environment);
        self.template_data.pillar_override.replace(overrides);
        self.template_data.renderer.replace(run_renderer);
        controls
    }

    /// Writes what `controls` say about a blackout to the data directory, unless it is there
    /// already.
    fn store_blackout(&self, controls: &PillarControls) {
        let stored = StoredBlackout::load(&self.location);
        let still_valid = stored.valid_for.filter(|_| stored.agrees_with(controls));
        let valid_for = validity(&self.templates.context, &self.settings, &self.location);
        let current = StoredBlackout {
            valid_for: valid_for.or(still_valid),
            whitelist: controls.blackout.clone(),
            commands: controls.commands.clone(),
        };
        if current == stored {
            return;
        }

        let map = json!(current).as_object().cloned().unwrap_or_default();
        if let Err(error) = data_dir(&self.location).store_map(FILE, &map) {
            tracing::warn!(
                %error,
                "cannot record whether the minion is in blackout; check that the data directory \
                 is writable"
            );
        }
    }
}

/// Returns a digest of everything that the minion knows its pillar to depend on, or `None` if a
/// change could go unnoticed.
fn validity(
    context: &Context,
    settings: &StateSettings,
    location: &RunLocation,
) -> Option<PillarVersion> {
    let placeholders = [PillarVersion::UNKNOWN, PillarVersion::PINNED];
    let version = location.pillar_version.filter(|version| !placeholders.contains(version))?;
    let grains = saltern_modules::grains::reported(&context.grains);
    let environments = ["pillarenv", "saltenv"].map(|name| settings.options.get(name));
    let inputs = json!([version, grains, environments]);
    (!settings.local).then(|| PillarVersion::of(inputs.to_string().as_bytes()))
}

/// Returns the refusal of `function`, unless there is no blackout or its `whitelist` allows the
/// function. `source` names the place that sets the blackout.
pub(super) fn blackout_message(
    whitelist: Option<&[String]>,
    source: &str,
    function: &str,
) -> Option<String> {
    let is_allowed =
        REFRESH_PILLAR.contains(&function) || whitelist?.iter().any(|name| name == function);

    // Scripts that were written for Salt look for the first sentence.
    (!is_allowed).then(|| {
        format!(
            "Minion in blackout mode. {function} was not run, because {BLACKOUT_KEY} is set in \
             the minion's {source}; remove that key, or list the function in \
             {BLACKOUT_WHITELIST_KEY}"
        )
    })
}

/// Returns the refusal of `function` by a minion that cannot read its current pillar.
fn unknown_controls(function: &str, cause: &FunctionError) -> String {
    format!(
        "{function} was not run, because the minion cannot check whether its current pillar \
         forbids changes: {cause}; run the job again once pillar.ls succeeds on this minion"
    )
}

fn data_dir(location: &RunLocation) -> MinionDataDir {
    MinionDataDir::at(Arc::new(SystemDisk), &location.data_dir)
}
