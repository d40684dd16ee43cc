//! Plans on this host: making one, applying one, and remembering what was applied.
//!
//! ```text
//!   state.plan        look at all ─▶ each state with its hash, and with its cause by the record of what was applied
//!   state.apply_plan  the plan's hashes, from a master ─▶ look at all ─▶ guard ─▶ each state: look, then act or refuse
//!   any real run      ─▶ the record of what was applied
//! ```
//!
//! **Invariants.** Making a plan writes nothing. Under a plan, a state acts only if the plan showed
//! it, and if it asks for and finds what it did then. A plan is applied to a host once.

mod applied;
mod digest;
mod guard;
mod inputs;

pub(super) use inputs::RecordingTree;

use super::engine::Engine;
use super::lock::RunLock;
use applied::Applied;
use digest::{Digest, Key};
use guard::{Guard, Hash};
use inputs::Inputs;
use saltern_modules::{Args, FunctionError, Invocation, Returned};
use saltern_sls::compile::{Low, State};
use saltern_sls::run::{Finished, StateCall};
use saltern_wire::plan::{
    CAUSE_KEY, DEPLOY, DEPLOYMENT_PARAMETERS, HASH_KEY, PlanId, REFUSED, deployment_scope,
};
use saltern_wire::session::{Answer, Call};
use saltern_wire::{JobId, StateResult};
use serde_json::json;
use std::collections::BTreeMap;

/// Calls the state functions of one run, and notes what they asked for and found.
pub(super) struct Observer<'a> {
    engine: &'a Engine,
    /// By tag.
    states: BTreeMap<String, Observed>,
    guard: Option<Guard>,
}

/// The last call of one state's function.
#[derive(Clone, Default)]
struct Observed {
    inputs: Inputs,
    /// Whether it was a reaction to `watch` or `listen`.
    reacted: bool,
    /// The content of the files that a look would overwrite or remove: a diff may be hidden. `None`
    /// if it found none to look at.
    overwritten: Option<Digest>,
}

impl Engine {
    /// Runs states as `state.VERB` does. The error says why none ran.
    pub(super) fn run_as(
        &self,
        verb: &str,
        args: &Args,
        low: Low,
        lock: Option<&RunLock>,
    ) -> Result<Returned, String> {
        match verb {
            "plan" => Ok(self.plan(low, lock)),
            "apply_plan" => self.apply_plan(args, low, lock),
            "deploy" => self.deploy(args, low, lock),
            _ => Ok(self.apply_and_remember(low, lock, None)),
        }
    }

    fn plan(&self, low: Low, lock: Option<&RunLock>) -> Returned {
        let states = self.digest_of(&low);
        let mut observer = Observer::new(self, None);
        let (mut returned, run) = self.apply(low, lock, true, &mut observer);
        let applied = Applied::load(&self.data_dir);
        for finished in run.finished() {
            let entry = &mut returned.value[finished.state.tag()];
            entry[HASH_KEY] = observer.hash(states, finished).to_string().into();
            if let Some(cause) =
                applied.cause(self.key(), &self.host, finished, &observer.of(&finished.state))
            {
                entry[CAUSE_KEY] = json!(cause);
            }
        }

        returned
    }

    fn apply_plan(
        &self,
        args: &Args,
        low: Low,
        lock: Option<&RunLock>,
    ) -> Result<Returned, String> {
        let id = args.get("plan").and_then(|id| id.as_str()?.parse::<PlanId>().ok());
        let (Some(id), Some(jid), Some(masters)) =
            (id, self.host.context.job, &self.sources.templates.masters)
        else {
            return Err("A plan is applied through the masters: use `saltern apply`".into());
        };

        let [begun, done] =
            ["begun", "done"].map(|step| self.key().bytes(format!("{step} {}", id.jid)));
        let applied = Applied::load(&self.data_dir);
        if let Some(earlier) = applied.job(done) {
            return Ok(applied_before(id, earlier));
        }
        if let Some(earlier) = applied.job(begun) {
            return Err(format!(
                "{REFUSED}the job {earlier} has applied a part of this plan here; make a new plan"
            ));
        }
        let Answer::Plan(planned) =
            masters.ask(Call::Plan(id)).map_err(|cause| format!("{REFUSED}{cause}"))?
        else {
            return Err("the master gave an answer to another question".into());
        };

        let planned: Vec<Hash> = planned.iter().filter_map(|text| Hash::parse(text)).collect();
        let states = self.digest_of(&low);
        let mut observer = Observer::new(self, None);

        if planned.iter().any(|hash| hash.run != states) {
            return Err(format!(
                "{REFUSED}the tree now gives this minion other states than in the plan; \
                 make a new plan"
            ));
        }

        let (_, looked) = self.apply(low.clone(), lock, true, &mut observer);
        let guard = Guard::new(&planned, states, &observer, looked.finished());
        Applied::note_job_durably(&self.data_dir, begun, jid)
            .map_err(|error| format!("{REFUSED}this minion cannot record the plan: {error}"))?;
        let returned = self.apply_and_remember(low, lock, Some(guard));
        if returned.retcode == 0 && !self.host.is_stopped() {
            Applied::update(&self.data_dir, |applied| applied.note_job(done, jid));
        }

        Ok(returned)
    }

    /// Masters offer deployments in order, but one that is cut off may still offer a superseded
    /// one.
    fn deploy(&self, args: &Args, low: Low, lock: Option<&RunLock>) -> Result<Returned, String> {
        let arguments =
            DEPLOYMENT_PARAMETERS.map(|name| args.get(name).cloned().unwrap_or_default()).into();
        let scope = deployment_scope(&Invocation {
            function: DEPLOY.into(),
            arguments,
            ..Invocation::default()
        });

        let subject = self.key().value(&scope.into());
        if let Some(jid) = self.host.context.job {
            if let Some(newer) =
                Applied::load(&self.data_dir).job(subject).filter(|last| *last > jid)
            {
                return Err(format!("{REFUSED}the newer deployment {newer} has run here"));
            }
            Applied::update(&self.data_dir, |applied| applied.note_job(subject, jid));
        }

        Ok(self.apply_and_remember(low, lock, None))
    }

    fn apply_and_remember(
        &self,
        low: Low,
        lock: Option<&RunLock>,
        guard: Option<Guard>,
    ) -> Returned {
        let test = self.sources.option("test") == true;
        let mut observer = Observer::new(self, guard);
        let (returned, run) = self.apply(low, lock, test, &mut observer);
        if !test {
            let states =
                run.finished().iter().map(|finished| (finished, observer.of(&finished.state)));
            Applied::update(&self.data_dir, |applied| {
                applied.note_run(self.key(), &self.host, states)
            });
        }
        returned
    }

    fn digest_of(&self, low: &Low) -> Digest {
        self.key().value(&low.states().map(|state| state.tag()).collect())
    }

    fn key(&self) -> &Key {
        &self.tree.key
    }
}

impl<'a> Observer<'a> {
    fn new(engine: &'a Engine, guard: Option<Guard>) -> Self {
        Self { engine, states: BTreeMap::new(), guard }
    }

    /// Whether the run is held to a plan.
    pub(super) fn is_guarded(&self) -> bool {
        self.guard.is_some()
    }

    /// Calls a state function, unless the plan forbids it.
    pub(super) fn call(&mut self, call: StateCall) -> Result<StateResult, FunctionError> {
        if self.is_guarded() {
            let look = self.observe(StateCall { test: true, ..call.clone() })?;
            let now = self.of(&call.state);
            if let Some(report) =
                self.guard.as_mut().and_then(|guard| guard.intercept(&call, look, &now))
            {
                return Ok(report);
            }
        }
        self.observe(call)
    }

    fn observe(&mut self, call: StateCall) -> Result<StateResult, FunctionError> {
        let engine = self.engine;
        let state = call.state.clone();
        let test = call.test;
        let reacted = call.changed.is_some();
        let mut inputs = Inputs::of_arguments(engine.key(), &call.arguments);
        let report = engine.tree.record(&mut inputs, || engine.call_state(call))?;
        let overwritten = if test { self.overwritten(&state, &report) } else { None };
        self.states.insert(state.tag(), Observed { inputs, reacted, overwritten });
        Ok(report)
    }

    fn overwritten(&self, state: &State, look: &StateResult) -> Option<Digest> {
        let key = self.engine.key();
        let changes = look.changes.as_object()?;
        let has_any = |names: &[&str]| names.iter().any(|name| changes.contains_key(*name));
        if state.module != "file" || has_any(&["newfile", "pending"]) {
            return None;
        }

        let own = has_any(&["diff", "removed"]).then_some(&state.name);
        let below =
            changes.iter().filter(|(_, change)| change.get("diff").is_some()).map(|(path, _)| path);
        Some(
            key.value(
                &own.into_iter()
                    .chain(below)
                    .filter_map(|path| key.file(&self.engine.host, path))
                    .collect(),
            ),
        )
    }

    fn of(&self, state: &State) -> Observed {
        let uncalled = || Observed {
            inputs: Inputs::declared(self.engine.key(), state),
            ..Observed::default()
        };
        self.states.get(&state.tag()).cloned().unwrap_or_else(uncalled)
    }

    fn hash(&self, run: Digest, Finished { state, report, .. }: &Finished) -> Hash {
        let key = self.engine.key();
        let observed = self.of(state);
        let found = json!([report.result, report.changes, report.comment, observed.overwritten]);
        Hash {
            run,
            state: key.bytes(state.tag()),
            wanted: key.value(&json!(observed.inputs)),
            found: key.value(&found),
        }
    }
}

/// A success, so that a plan can go to a few hosts first and then to all.
fn applied_before(plan: PlanId, by: JobId) -> Returned {
    let comment = format!("The job {by} has applied this plan here already");
    let entry = json!({"name": plan, "changes": {}, "result": true, "comment": comment, "__id__": "plan", "__run_num__": 0});
    json!({ format!("state_|-plan_|-{plan}_|-apply_plan"): entry }).into()
}

/// Whether a look has found something to do.
fn would_change(look: &StateResult) -> bool {
    look.result.is_none_or(|succeeded| succeeded && look.has_changes())
}
