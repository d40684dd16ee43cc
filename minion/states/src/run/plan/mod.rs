//! Makes and applies plans on this host, and records what was applied.
//!
//! A plan is a dry run that an operator reviews and applies later.
//!
//! - `state.plan` checks all states. It returns each result with a hash, and with the cause of the
//!   change (such as drift), which it derives from the record of earlier runs.
//! - `state.apply_plan` fetches the plan's hashes from a master and repeats the dry run to build a
//!   [`PlanGuard`]. It then checks each state once more, and either applies or refuses it.
//! - Every real run updates the record of what was applied, and is refused if it would take the
//!   host back to an older revision.
//!
//! **Invariants.** Making a plan writes nothing. Under a plan, a state makes changes only if the
//! plan showed them, and only if its inputs and its check result are the same as in the plan. A
//! plan is applied to a host at most once.

mod applied;
mod backwards;
mod digest;
mod guard;
mod inputs;
mod leftovers;
mod removals;

pub(super) use applied::{resource_of, restore_applied};
pub(super) use backwards::SlsUseChanges;
pub(super) use digest::Digest;
pub(super) use inputs::RecordingTree;

use super::apply::Applying;
use super::engine::Engine;
use super::reboot::{LoadedRun, Reboots};
use super::rendering::ReadyStates;
use crate::masters::Masters;
use applied::{AppliedRecord, OrderedJob};
use digest::DigestKey;
use guard::{PlanGuard, PlanStateHash};
use inputs::Inputs;
use removals::Removals;
use saltern_modules::{FunctionError, FunctionOutput, Invocation};
use saltern_sls::compile::{Low, State};
use saltern_sls::run::{FinishedState, StateCall};
use saltern_wire::plan::{
    CAUSE_KEY, DEPLOY, DEPLOYMENT_PARAMETERS, DRY_RUN_ONLY_KEY, FAULTY_KEY, HASH_KEY,
    LEFTOVERS_KEY, PlanId, already_applied, deployment_scope,
};
use saltern_wire::session::{Call, CallResponse};
use saltern_wire::undo::IRREVERSIBLE_KEY;
use saltern_wire::{JobId, StateResult};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The start of every message that tells the operator why a state or a run was refused.
const REFUSED: &str = saltern_wire::state_run::REFUSED_PREFIX;

/// The tag of the result that carries the leftovers and warnings of a plan without states.
const EMPTY_PLAN_TAG: &str = "state_|-plan_|-No states_|-plan";

/// A wrapper around the state function calls of one run. It records the inputs of each state and
/// the files that the state would overwrite. If the run applies a plan (a reviewed dry run), it
/// refuses changes that the plan did not show.
pub(super) struct Observer<'a> {
    engine: &'a Engine,
    /// The observations of each state's latest call, by state tag.
    states: BTreeMap<String, StateObservation>,
    /// The plan to enforce, if the run applies one.
    guard: Option<PlanGuard>,
    /// The paths that earlier states would remove, if the run makes a plan.
    removals: Option<Removals>,
}

/// The observations of an [`Observer`] that has finished, by state tag.
pub(super) struct Observations(BTreeMap<String, StateObservation>);

/// The data of an [`Observer`] that a run needs in order to continue after a reboot.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedObserver {
    states: BTreeMap<String, StateObservation>,
    guard: Option<PlanGuard>,
}

/// The observations from the latest call of one state's function.
#[derive(Clone, Default, Serialize, Deserialize)]
struct StateObservation {
    inputs: Inputs,
    /// Whether the call was a reaction to `watch` or `listen`.
    reacted: bool,
    /// A digest of the current content of the files that the state would overwrite or remove. The
    /// reported changes are not enough for this, because diffs may be hidden.
    ///
    /// `None` if the call was not a dry run of a `file` state, or if the file does not exist yet.
    overwritten: Option<Digest>,
}

impl Applying<'_> {
    /// Runs `states` as the run's verb does.
    ///
    /// Fails with a message for the user if the run is refused. No state has run in that case.
    pub(super) fn run(&mut self, states: ReadyStates) -> Result<FunctionOutput, String> {
        let (low, rendered) = states.into_parts();
        self.rendered = rendered;
        if self.mode.is_real() {
            self.begin_recording(&low)?;
        }
        match self.options.verb {
            "plan" => self.plan(low),
            "dismiss_leftovers" => {
                let dismissed = self.engine.dismiss_leftovers(self.options.args, &low)?;
                Ok(json!({"dismissed": dismissed}).into())
            }
            "apply_plan" => self.apply_plan(low),
            "deploy" => self.deploy(low),
            _ => {
                self.refuse_if_backwards(&low)?;
                Ok(self.apply_and_record(low, None, None))
            }
        }
    }

    /// Runs the rest of the run that was `loaded` after a reboot. `low` holds all of its states.
    pub(super) fn finish_saved_run(&mut self, low: Low, loaded: LoadedRun) -> FunctionOutput {
        // The saved run brings its own guard.
        let returned = self.apply_and_record(low, Some(loaded), None);
        if let Some(id) = self.options.plan {
            self.record_plan_if_done(id, &returned);
        }
        returned
    }

    /// Implements `state.plan`: does a dry run, and adds two fields to each state's result. One is
    /// a hash with which `state.apply_plan` detects later differences, and the other is the cause
    /// of the change, such as drift. It also marks the faulty states that are not skipped.
    ///
    /// With the argument `leftovers`, the first result also lists those. Fails if they cannot be
    /// found.
    fn plan(&mut self, low: Low) -> Result<FunctionOutput, String> {
        let args = self.options.args;
        let wants_leftovers = args.flag("leftovers", false).map_err(|error| error.0)?;
        let leftovers =
            if wants_leftovers { self.engine.find_leftovers(args, &low)? } else { Vec::new() };

        self.refuse_if_backwards(&low)?;
        let run_digest = self.engine.digest_of(&low);
        let mut observer = Observer::for_planning(self.engine);
        let (mut returned, run) = self.apply(low, None, true, &mut observer);

        let applied = AppliedRecord::load(&self.engine.data_dir);
        let mut follows_change = false;
        for finished in run.finished() {
            let entry = &mut returned.value[finished.state.tag()];
            entry[HASH_KEY] = observer.hash(run_digest, finished).to_string().into();
            if self.engine.cannot_succeed(finished, follows_change) {
                entry[FAULTY_KEY] = true.into();
            }
            if (would_change(&finished.report) || finished.report.may_run)
                && let Some(reason) = self.engine.irreversible_reason(finished)
            {
                entry[IRREVERSIBLE_KEY] = reason.into();
            }
            follows_change |= finished.report.result.is_none();

            if let Some(cause) = applied.cause(
                self.engine.digest_key(),
                &self.engine.host,
                finished,
                &observer.observation_of(&finished.state),
            ) {
                entry[CAUSE_KEY] = json!(cause);
            }
        }

        self.complete_patch_plan(&mut returned.value)?;

        // The first result carries the leftovers and the warnings.
        let remote = self.engine.run_context.remote.as_ref();
        let may_be_stale = remote.is_some_and(|remote| remote.has_stale_environments());
        let has_warnings = !self.engine.run_context.notes.warnings().is_empty();
        let is_dry_run_only = self.engine.run_context.notes.is_dry_run_only.get();
        let has_notes = may_be_stale || has_warnings || is_dry_run_only || !leftovers.is_empty();
        if let Some(results) = returned.value.as_object_mut() {
            if results.is_empty() && has_notes {
                results.insert(EMPTY_PLAN_TAG.into(), empty_plan_entry(run_digest));
            }
            if let Some(first) = results.values_mut().next().filter(|_| !leftovers.is_empty()) {
                first[LEFTOVERS_KEY] = json!(leftovers);
            }
            if let Some(first) = results.values_mut().next().filter(|_| is_dry_run_only) {
                first[DRY_RUN_ONLY_KEY] = true.into();
            }
        }

        Ok(returned)
    }

    /// Implements `state.apply_plan`: applies the states in `low`, but allows only the changes that
    /// the plan showed. A plan is an earlier dry run whose results the masters have stored.
    ///
    /// Succeeds without running anything if the plan was already applied here, and fails if the
    /// host has got other revisions since. Also fails if the call is not a job from the masters, an
    /// earlier job applied a part of the plan, the plan cannot be fetched or recorded, the host has
    /// a newer revision, or the set of states has changed.
    fn apply_plan(&mut self, low: Low) -> Result<FunctionOutput, String> {
        let (Some(id), Some(jid), Some(masters)) = (
            self.options.plan,
            self.engine.host.context.job,
            &self.engine.run_context.templates.masters,
        ) else {
            return Err(
                "A plan can be applied only through the masters; use `saltern apply`".into()
            );
        };

        // A plan is applied at most once. Look for an earlier job that finished or began it.
        let begun_key = self.engine.digest_key().digest_bytes(format!("begun {}", id.jid));
        let done_key = self.engine.done_key(id);
        let applied = AppliedRecord::load(&self.engine.data_dir);
        if let Some(OrderedJob { jid: earlier, .. }) = applied.job(done_key) {
            if self.has_other_revisions(&applied, &low) {
                return Err(format!(
                    "{REFUSED}job {earlier} has applied this plan on this minion, but other \
                     revisions have been applied since; make a new plan"
                ));
            }
            return Ok(already_applied(id, earlier).into());
        }
        if let Some(OrderedJob { jid: earlier, .. }) = applied.job(begun_key) {
            return Err(format!(
                "{REFUSED}job {earlier} has already applied part of this plan on this minion; \
                 make a new plan"
            ));
        }

        self.refuse_if_backwards(&low)?;

        // The states of a patch run have their planned changes as arguments.
        let guard = match self.options.patch {
            Some(_) => None,
            None => Some(self.build_guard(id, &**masters, &low)?),
        };

        // Record the start before the first change, so that a crash cannot lead to a second
        // attempt.
        AppliedRecord::record_job_durably(
            &self.engine.data_dir,
            begun_key,
            self.engine.ordered(jid),
        )
        .map_err(|error| {
            format!("{REFUSED}cannot record the plan in the minion's data directory: {error}")
        })?;
        let returned = self.apply_and_record(low, None, guard);
        self.record_plan_if_done(id, &returned);
        Ok(returned)
    }

    /// Returns the guard that restricts the states in `low` to the plan `id`.
    ///
    /// Fails if the plan cannot be fetched, the set of states has changed, or the run has to end.
    fn build_guard(
        &mut self,
        id: PlanId,
        masters: &dyn Masters,
        low: &Low,
    ) -> Result<PlanGuard, String> {
        // Fetch the plan's hashes, and check that the plan covers the same set of states.
        let CallResponse::Plan(planned) =
            masters.send_and_wait(Call::Plan(id)).map_err(|reason| format!("{REFUSED}{reason}"))?
        else {
            return Err(
                "the master sent an unexpected response to a request for the plan; this is a bug, \
                 please report it"
                    .into(),
            );
        };

        let planned: Vec<PlanStateHash> =
            planned.iter().filter_map(|text| PlanStateHash::parse(text)).collect();
        let run_digest = self.engine.digest_of(low);
        let mut observer = Observer::for_planning(self.engine);

        if planned.iter().any(|hash| hash.run != run_digest) {
            return Err(format!(
                "{REFUSED}this minion's list of states has changed since the plan was made; make \
                 a new plan"
            ));
        }

        // Repeat the dry run and compare it with the plan, to decide which states may make changes.
        let is_dry_run = true;
        let (_, dry_run) = self.apply(low.clone(), None, is_dry_run, &mut observer);
        if let Some(reason) = self.ending.reason_to_end() {
            // The plan stays usable, because nothing of it has been applied.
            return Err(reason);
        }
        Ok(PlanGuard::new(&planned, run_digest, &observer, dry_run.finished()))
    }

    /// Records that this job has applied all of the plan `id`, unless `returned` is a failure.
    fn record_plan_if_done(&self, id: PlanId, returned: &FunctionOutput) {
        if let Some(jid) = self.engine.host.context.job
            && returned.retcode == 0
            && !self.engine.host.is_stopped()
        {
            let done_key = self.engine.done_key(id);
            AppliedRecord::update(&self.engine.data_dir, |applied| {
                applied.record_job(done_key, self.engine.ordered(jid))
            });
        }
    }

    /// Implements `state.deploy`: applies the states, unless a newer deployment with the same scope
    /// (the arguments that select its states) has already run on this host.
    ///
    /// Masters send deployments in order, but a master that is cut off from the cluster may still
    /// send a superseded one.
    fn deploy(&mut self, low: Low) -> Result<FunctionOutput, String> {
        let args = self.options.args;
        let arguments =
            DEPLOYMENT_PARAMETERS.map(|name| args.get(name).cloned().unwrap_or_default()).into();
        let scope = deployment_scope(&Invocation {
            function: DEPLOY.into(),
            arguments,
            ..Invocation::default()
        });

        let scope_key = self.engine.digest_key().digest_value(&scope.into());
        let own = self.engine.host.context.job.map(|jid| self.engine.ordered(jid));
        if let Some(own) = own
            && let Some(OrderedJob { jid: newer, .. }) = AppliedRecord::load(&self.engine.data_dir)
                .job(scope_key)
                .filter(|last| last.is_newer_than(own))
        {
            return Err(format!(
                "{REFUSED}the newer queued job {newer} has already run on this minion; no action \
                 is needed"
            ));
        }
        self.refuse_if_backwards(&low)?;

        if let Some(own) = own {
            AppliedRecord::update(&self.engine.data_dir, |applied| {
                applied.record_job(scope_key, own)
            });
        }

        Ok(self.apply_and_record(low, None, None))
    }

    /// Runs the states in `low`. A `guard` restricts them to the changes that a plan showed. Unless
    /// this is a dry run or a mock run, adds it to the host's record of applied states.
    fn apply_and_record(
        &mut self,
        low: Low,
        loaded: Option<LoadedRun>,
        guard: Option<PlanGuard>,
    ) -> FunctionOutput {
        // A run that continues after a reboot was recorded before its first state.
        let sls_uses =
            if loaded.is_none() { self.record_sls_uses(&low) } else { SlsUseChanges::default() };
        self.begin_cluster_run(&low, sls_uses);

        let test = self.mode.test;
        let mut observer = Observer::new(self.engine, guard);
        let (returned, run) = self.apply(low, loaded, test, &mut observer);
        self.finish_cluster_run(&run);
        if self.options.undoes.is_some() {
            self.finish_undo(&run);
        } else if self.mode.is_real() && self.options.patch.is_none() {
            let states = run
                .finished()
                .iter()
                .map(|finished| (finished, observer.observation_of(&finished.state)));
            let journaled = self.engine.recording().and_then(|run| run.journaled_resources());
            AppliedRecord::update(&self.engine.data_dir, |applied| {
                if let Some((journal_dir, resources)) = &journaled {
                    applied.save_for_undo(journal_dir, resources);
                }
                applied.record_run(self.engine.digest_key(), &self.engine.host, states);
                let was_called = |state: &State| observer.states.contains_key(&state.tag());
                self.record_managed(&mut applied.managed, &run, was_called);
            });
        }
        returned
    }
}

impl Engine {
    /// Returns a digest of the tags of all states in `low`, in order.
    fn digest_of(&self, low: &Low) -> Digest {
        self.digest_key().digest_value(&low.states().map(|state| state.tag()).collect())
    }

    /// Returns the key under which the record of applied states notes that the plan `id` is done.
    pub(super) fn done_key(&self, id: PlanId) -> Digest {
        self.digest_key().digest_bytes(format!("done {}", id.jid))
    }

    /// Returns the place of `jid`, the id of the job that this engine runs, in the order of jobs.
    fn ordered(&self, jid: JobId) -> OrderedJob {
        OrderedJob { generation: self.run_context.location.generation, jid }
    }

    /// Returns this minion's key for computing digests.
    pub(super) fn digest_key(&self) -> &DigestKey {
        &self.tree.key
    }
}

impl<'a> Observer<'a> {
    fn new(engine: &'a Engine, guard: Option<PlanGuard>) -> Self {
        Self { engine, states: BTreeMap::new(), guard, removals: None }
    }

    /// Creates an observer for the dry run that makes a plan, or that repeats it for comparison.
    fn for_planning(engine: &'a Engine) -> Self {
        Self { removals: Some(Removals::default()), ..Self::new(engine, None) }
    }

    /// Creates an observer for states that no plan restricts.
    pub(super) fn without_plan(engine: &'a Engine) -> Self {
        Self::new(engine, None)
    }

    pub(super) fn into_observations(self) -> Observations {
        Observations(self.states)
    }

    /// Returns a copy of the observations and the guard, to be saved across a reboot.
    pub(super) fn save(&self) -> SavedObserver {
        SavedObserver { states: self.states.clone(), guard: self.guard.clone() }
    }

    /// Continues with the observations and the guard from before a reboot.
    pub(super) fn restore(&mut self, saved: SavedObserver) {
        self.states = saved.states;
        self.guard = saved.guard;
    }

    /// Adds the observations of states that ran on another thread.
    pub(super) fn add(&mut self, observations: Observations) {
        self.states.extend(observations.0);
    }

    /// Returns whether the run is restricted to the changes of a plan.
    pub(super) fn enforces_plan(&self) -> bool {
        self.guard.is_some()
    }

    /// Calls a state function. If the run applies a plan (a reviewed dry run), checks the state
    /// first. It is then not applied if it has nothing to change, and fails if the plan does not
    /// allow its change.
    pub(super) fn call(
        &mut self,
        call: StateCall,
        reboots: &Reboots,
    ) -> Result<StateResult, FunctionError> {
        if self.enforces_plan() {
            let check_result = self.observe(StateCall { test: true, ..call.clone() }, reboots)?;
            let observation = self.observation_of(&call.state);
            if let Some(report) = self
                .guard
                .as_mut()
                .and_then(|guard| guard.intercept(&call, check_result, &observation))
            {
                return Ok(report);
            }
        }
        self.observe(call, reboots)
    }

    /// Calls a state function, and records its inputs and the files that it would overwrite.
    fn observe(
        &mut self,
        call: StateCall,
        reboots: &Reboots,
    ) -> Result<StateResult, FunctionError> {
        let engine = self.engine;
        let state = call.state.clone();
        let test = call.test;
        let reacted = call.changed.is_some();
        let mut inputs = Inputs::of_arguments(engine.digest_key(), &call.arguments);
        let mut report = engine.tree.record(&mut inputs, || engine.call_state(call, reboots))?;
        if let Some(removals) = &mut self.removals {
            report = removals.predict(&state, report);
        }
        let overwritten = if test { self.overwritten_digest(&state, &report) } else { None };
        self.states.insert(state.tag(), StateObservation { inputs, reacted, overwritten });
        Ok(report)
    }

    /// Returns a digest of the current content of the files that `state` would overwrite or remove,
    /// according to its dry run `check_result`.
    ///
    /// Returns `None` if `state` is not a `file` state, or if the dry run reports `newfile` or
    /// `pending`.
    fn overwritten_digest(&self, state: &State, check_result: &StateResult) -> Option<Digest> {
        let key = self.engine.digest_key();
        let changes = check_result.changes.as_object()?;
        let has_any = |names: &[&str]| names.iter().any(|name| changes.contains_key(*name));
        if state.module != "file" || has_any(&["newfile", "pending"]) {
            return None;
        }

        // Cover the state's own path and, for a directory, each file in it that has a diff.
        let own_path = has_any(&["diff", "removed"]).then_some(&state.name);
        let nested_paths =
            changes.iter().filter(|(_, change)| change.get("diff").is_some()).map(|(path, _)| path);
        Some(
            key.digest_value(
                &own_path
                    .into_iter()
                    .chain(nested_paths)
                    .filter_map(|path| key.digest_file(&self.engine.host, path))
                    .collect(),
            ),
        )
    }

    /// Returns the inputs and other facts recorded during the latest call of the function of
    /// `state`. If it was never called, the inputs are just its declared arguments.
    fn observation_of(&self, state: &State) -> StateObservation {
        let uncalled = || StateObservation {
            inputs: Inputs::declared(self.engine.digest_key(), state),
            ..StateObservation::default()
        };
        self.states.get(&state.tag()).cloned().unwrap_or_else(uncalled)
    }

    /// Returns the hash that represents a finished state in a plan. `run` is the digest of the tags
    /// of all states in the run.
    fn hash(
        &self,
        run: Digest,
        FinishedState { state, report, .. }: &FinishedState,
    ) -> PlanStateHash {
        let key = self.engine.digest_key();
        let observed = self.observation_of(state);
        let outcome = json!([report.result, report.changes, report.comment, observed.overwritten]);
        PlanStateHash {
            run,
            state: key.digest_bytes(state.tag()),
            inputs: key.digest_value(&json!(observed.inputs)),
            check_result: key.digest_value(&outcome),
        }
    }
}

/// Returns the result that stands in for the states of a plan that has none. `run` is the digest of
/// that plan.
fn empty_plan_entry(run: Digest) -> serde_json::Value {
    let hash = PlanStateHash { run, state: 0, inputs: 0, check_result: 0 };
    json!({
        "name": "No states",
        "changes": {},
        "result": true,
        "comment": "The plan has no states for this minion",
        "__id__": "plan",
        "__run_num__": 0,
        HASH_KEY: hash.to_string(),
    })
}

/// Returns whether the result of a dry run shows that the state would change something.
fn would_change(check_result: &StateResult) -> bool {
    check_result.result.is_none_or(|succeeded| succeeded && check_result.has_changes())
}
