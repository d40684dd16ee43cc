//! Resolves requisites and sorts states into the order in which they run.
//!
//! A state runs after the states that it depends on. Otherwise `order` decides, and a state moves
//! up to the `order` of its earliest dependent.
//!
//! `a: prereq: [b]` produces three steps: a dry run of `b`, which changes nothing, then `a`, then
//! the real run of `b`.

use super::high::collect_errors;
use super::low::{Low, State};
use super::reaction;
use super::requisite::{REQUISITES, Requisite, StateReference};
use crate::data::{Value, fnmatch, is_glob, python_str};
use crate::error::Error;
use indexmap::IndexMap;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The offset that `order: last` and negative orders add to the default order, to put a state after
/// all numbered states.
const LAST_ORDER_OFFSET: f64 = 1_000_000.0;

/// The identity of a step: the index of its state, and whether the step is that state's dry run.
type StepKey = (usize, bool);

/// One step of a state run: either the real run of a state, or its dry run for a `prereq`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Step {
    /// The index of the state in the run's list of states.
    pub state: usize,
    /// Whether this step only checks if the state would make changes. States that name this state
    /// in `prereq` need that result.
    pub is_dry_run: bool,
    /// The indices of the states that this step waits for, each with the kind of requisite.
    pub dependencies: BTreeSet<(Requisite, usize)>,
}

impl Step {
    pub(super) fn key(&self) -> StepKey {
        (self.state, self.is_dry_run)
    }

    /// Returns the steps that this step waits for. A `prereq` waits for its target's dry run, and
    /// every other requisite for the real run.
    pub(super) fn awaited_steps(&self) -> impl Iterator<Item = StepKey> {
        self.dependencies.iter().map(|(requisite, state)| (*state, *requisite == Requisite::Prereq))
    }
}

impl Low {
    /// Resolves the requisites of `states` and sorts them into execution order. Of several states
    /// with the same module, ID, name and function, only the last is kept.
    ///
    /// Fails if a requisite is malformed or refers to no state, or if the requisites form a cycle.
    pub(super) fn order(states: impl Iterator<Item = State>) -> Result<Self, Vec<Error>> {
        let distinct: IndexMap<String, State> = states.map(|state| (state.tag(), state)).collect();
        let mut graph = RequisiteGraph::new(distinct.into_values().collect());
        collect_errors((0..graph.states.len()).map(|state| graph.add_requisites(state)))?;

        let steps = graph.sort().map_err(|error| vec![error])?;

        // Collect (listener, source) pairs. `listen_in` is `listen` declared by the source.
        let mut listeners = Vec::new();
        collect_errors(steps.iter().map(|step| {
            for source in graph.targets(step.state, "listen")? {
                listeners.push((step.state, source));
            }
            for listener in graph.targets(step.state, "listen_in")? {
                listeners.push((listener, step.state));
            }
            Ok(())
        }))?;

        let missing_listen_targets = graph.missing_listen_targets();
        let states = graph.states.into_iter().map(Arc::new).collect();
        let reactions = reaction::collect(&steps, &listeners);
        Ok(Self { states, steps, listeners, missing_listen_targets, reactions })
    }
}

/// Returns whether a `listen` for `target` of `module` that matches no state fails at the end of
/// the run, as in Salt. Any other such item refuses the run, because Salt would skip it without a
/// word.
fn fails_after_run(module: &str, target: &str) -> bool {
    !matches!(module, "id" | "sls") && !is_glob(target)
}

/// The dependency graph of the steps of one state run.
#[derive(Default)]
struct RequisiteGraph {
    states: Vec<State>,
    /// The indices of the states that a requisite can refer to, by its module (or `id` or `sls`)
    /// and its target.
    index: BTreeMap<(String, String), Vec<usize>>,
    /// The steps that have not been sorted yet.
    steps: BTreeMap<StepKey, Step>,
    /// For each step, the steps that wait for it, in the order of their declarations.
    dependents: BTreeMap<StepKey, Vec<(Requisite, StepKey)>>,
    /// The `order` of states that set none. It is higher than every declared number.
    default_order: f64,
}

impl RequisiteGraph {
    /// Creates a graph with one step for each state and no dependencies yet.
    fn new(states: Vec<State>) -> Self {
        let mut graph = Self { default_order: 1.0, ..Self::default() };
        for (position, state) in states.iter().enumerate() {
            // A requisite can refer to a state by its ID or name, by its SLS, or by an SLS that
            // includes that one.
            let files = state
                .list("__sls_included_from__")
                .into_iter()
                .map(|sls| python_str(&sls))
                .chain([state.sls.clone()]);
            let names = ["id", &state.module]
                .into_iter()
                .flat_map(|module| [(module, state.id.clone()), (module, state.name.clone())]);
            for (module, target) in names.chain(files.map(|sls| ("sls", sls))) {
                graph.index.entry((module.into(), target)).or_default().push(position);
            }

            // Add the step for the state's real run. A step's key is the state's index and whether
            // the step is a dry run. Dry-run steps are added later, for `prereq`.
            graph.steps.insert(
                (position, false),
                Step { state: position, is_dry_run: false, dependencies: BTreeSet::new() },
            );

            // Keep the default order above every declared order.
            let order = state.chunk.get("order").and_then(Value::as_i64).unwrap_or(0) as f64;
            if order >= graph.default_order {
                graph.default_order = order + 100.0;
            }
        }

        Self { states, ..graph }
    }

    /// Returns the indices of the states that the state at index `state` lists under the requisite
    /// `name`.
    ///
    /// Fails if an item is malformed or matches no state. Only a glob of SLS names, and
    /// some items of `listen`, may match nothing.
    fn targets(&self, state: usize, name: &str) -> Result<Vec<usize>, Error> {
        let state = &self.states[state];
        let mut targets = Vec::new();
        for item in state.list(name) {
            let Some(StateReference { module, target }) =
                StateReference::parse(&item, &state.location)?
            else {
                continue;
            };

            // The index maps a module and a target, such as an ID or a name, to the states that
            // match them.
            let matching: Vec<&usize> = if is_glob(&target) {
                self.index
                    .iter()
                    .filter(|(key, _)| key.0 == module && fnmatch(&target, &key.1))
                    .flat_map(|(_, matching)| matching)
                    .collect()
            } else {
                self.index.get(&(module.clone(), target.clone())).into_iter().flatten().collect()
            };

            let may_be_missing = (module == "sls" && is_glob(&target))
                || (name == "listen" && fails_after_run(&module, &target));
            if matching.is_empty() && !may_be_missing {
                let id = &state.id;
                return Err(state.location.error(format!(
                    "Referenced state does not exist for requisite [{name}: ({module}: \
                     {target})] in state [{id}]"
                )));
            }

            targets.extend(matching);
        }

        Ok(targets)
    }

    /// Returns the `listen` items that match no state and are reported at the end of the run, each
    /// with the index of its state.
    fn missing_listen_targets(&self) -> Vec<(usize, String, String)> {
        let mut missing = Vec::new();
        for (index, state) in self.states.iter().enumerate() {
            for item in state.list("listen") {
                if let Ok(Some(StateReference { module, target })) =
                    StateReference::parse(&item, &state.location)
                    && fails_after_run(&module, &target)
                    && !self.index.contains_key(&(module.clone(), target.clone()))
                {
                    missing.push((index, module, target));
                }
            }
        }
        missing
    }

    /// Adds the dependencies for all requisites of the state at index `state`.
    fn add_requisites(&mut self, state: usize) -> Result<(), Error> {
        self.states[state].downgrade_watch();
        for (name, requisite) in REQUISITES {
            for target in self.targets(state, name)? {
                // With `prereq`, this state waits for the target's dry run, and the target's real
                // run waits for this state.
                if requisite == Requisite::Prereq {
                    self.states[state].chunk.insert("__prerequiring__".into(), true.into());
                    self.add_dry_run(target);
                    self.add_dependency((target, false), Requisite::Require, state);
                }
                self.add_dependency((state, true), requisite, target);
                self.add_dependency((state, false), requisite, target);
            }
        }
        Ok(())
    }

    /// Adds a dry-run step for the state at index `state`, unless it has one. The dry run gets the
    /// same dependencies as the real run.
    fn add_dry_run(&mut self, state: usize) {
        if self.steps.contains_key(&(state, true)) {
            return;
        }

        self.states[state].chunk.insert("__prereq__".into(), true.into());
        self.steps
            .insert((state, true), Step { state, is_dry_run: true, dependencies: BTreeSet::new() });
        for (requisite, target) in self.steps[&(state, false)].dependencies.clone() {
            self.add_dependency((state, true), requisite, target);
        }
    }

    /// Makes `step` wait for the state at index `target`. Does nothing if the step does not exist
    /// or already has this dependency.
    fn add_dependency(&mut self, step: StepKey, requisite: Requisite, target: usize) {
        if self
            .steps
            .get_mut(&step)
            .is_some_and(|step| step.dependencies.insert((requisite, target)))
        {
            self.dependents
                .entry((target, requisite == Requisite::Prereq))
                .or_default()
                .push((requisite, step));
        }
    }

    /// Sorts the steps topologically with Kahn's algorithm, always taking the ready step with the
    /// lowest rank. Fails if the requisites form a cycle.
    fn sort(&mut self) -> Result<Vec<Step>, Error> {
        let mut pending_counts: BTreeMap<StepKey, usize> =
            self.steps.iter().map(|(key, step)| (*key, step.dependencies.len())).collect();

        let unblocked = pending_counts.iter().filter(|(_, count)| **count == 0);
        let mut ready: BTreeSet<_> = unblocked.map(|(key, _)| (self.rank(*key), *key)).collect();
        let mut sorted = Vec::new();
        while let Some((_, key)) = ready.pop_first() {
            sorted.extend(self.steps.remove(&key));
            for (_, dependent) in self.dependents.remove(&key).unwrap_or_default() {
                let remaining =
                    pending_counts.entry(dependent).and_modify(|count| *count -= 1).or_default();
                if *remaining == 0 {
                    ready.insert((self.rank(dependent), dependent));
                }
            }
        }

        self.cycle_error().map_or(Ok(sorted), Err)
    }

    /// Computes the final `order` of a step's state, stores it in the low chunk, and returns the
    /// step's sort key.
    ///
    /// Steps are sorted by the earliest order among the state and its dependents, then by the
    /// state's own order, then by its module, name and function, and last by its tag
    /// (`module_|-id_|-name_|-function`).
    fn rank(&mut self, key: StepKey) -> ([i64; 2], String, String) {
        // `key.0` is the index of the step's state. The state's position in `names` is added as a
        // fraction, and is reset so that it counts once. A negative order counts from the end of
        // the run.
        let declared = self.declared_order(key.0);
        let name_order = std::mem::take(&mut self.states[key.0].name_order);
        let mut order = declared + f64::from(name_order) / 10_000.0;
        if order < 0.0 {
            order += self.default_order + LAST_ORDER_OFFSET;
        }

        // Move up to the earliest dependent. As in Salt, a dependent is ignored if its kind of
        // requisite has a lower priority than that of a dependent before it. `Onfail` has the
        // lowest.
        let mut earliest = order;
        let mut highest_priority = Requisite::Onfail;
        for (requisite, (dependent, _)) in self.dependents.get(&key).into_iter().flatten() {
            if *requisite >= highest_priority {
                earliest = earliest.min(self.declared_order(*dependent));
                highest_priority = *requisite;
            }
        }

        let state = &mut self.states[key.0];
        state.chunk.insert(
            "order".into(),
            if order.fract() == 0.0 { (order as i64).into() } else { order.into() },
        );

        // Floats are not `Ord`, so the orders are compared in millionths.
        let label = format!("{}{}{}", state.module, state.name, state.function);
        ([earliest, order].map(|order| (order * 1e6).round() as i64), label, state.tag())
    }

    /// Returns the `order` of the state at index `state` as a number, resolving `first`, `last` and
    /// a missing order.
    fn declared_order(&self, state: usize) -> f64 {
        let order = self.states[state].chunk.get("order").cloned().unwrap_or_default();
        match order.as_str() {
            Some("first") => 0.0,
            Some("last") => self.default_order + LAST_ORDER_OFFSET,
            Some(_) | None => f64::try_from(order).unwrap_or(self.default_order),
        }
    }

    /// Returns an error that describes a cycle among the steps left after sorting, or `None` if no
    /// step is left.
    ///
    /// Each remaining step waits for another remaining step, so following the dependencies must
    /// reach a cycle.
    fn cycle_error(&self) -> Option<Error> {
        let mut path = Vec::new();
        let mut key = *self.steps.keys().next()?;
        while !path.contains(&key) {
            path.push(key);
            key = self.steps[&key]
                .awaited_steps()
                .find(|awaited| self.steps.contains_key(awaited))?;
        }

        let cycle = path
            .iter()
            .skip_while(|step| **step != key)
            .chain([&key])
            .map(|(state, _)| &self.states[*state]);
        let names: Vec<String> =
            cycle.map(|state| format!("'{}' ({})", state.id, state.location.qualified())).collect();
        Some(
            self.states[key.0]
                .location
                .error(format!("Recursive requisites were found: {}", names.join(" waits for "))),
        )
    }
}
