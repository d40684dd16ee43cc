//! Resolves requisites and sorts states into the order in which they run.
//!
//! A state runs after the states that it depends on. Otherwise `order` decides. With Salt 3008, a
//! state moves up to the `order` of its earliest dependent. With Salt 3006, a state runs its
//! requisites just before itself (see [`depth_first`]).
//!
//! As in Salt 3006, a requisite that matches no state, or that closes a cycle, fails only the state
//! that has it.
//!
//! `a: prereq: [b]` produces three steps: a dry run of `b`, which changes nothing, then `a`, then
//! the real run of `b`.

use super::high::{High, collect_errors};
use super::low::{Low, State};
use super::requisite::{REQUISITES, Requisite, StateReference, not_a_list};
use super::{depth_first, misplaced, reaction};
use crate::data::{Value, ValueKind, fnmatch, is_glob, python_str};
use crate::error::Error;
use indexmap::{IndexMap, IndexSet};
use saltern_wire::master_options::SaltVersion;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The offset that `order: last` and negative orders add to the default order, to put a state after
/// all numbered states.
const LAST_ORDER_OFFSET: f64 = 1_000_000.0;

/// The identity of a step: the index of its state, and whether the step is that state's dry run.
pub(super) type StepKey = (usize, bool);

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
    /// Whether this is a dry run for `prereq` that runs even if its requisites would skip it, for
    /// example because one has failed. It also predicts a change if a watched state has changed.
    /// Salt 3006 behaves like this if some of the state's requisites have not run yet when the dry
    /// run is due.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unconditional: bool,
}

/// An item of `listen` or `listen_in` that matches no state. As in Salt, it fails only at the end
/// of the run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MissingListenTarget {
    /// The index of the state that has the item.
    pub state: usize,
    pub module: String,
    pub target: String,
    /// Whether the run reports the failure only if `state` has made changes. This is true for
    /// `listen_in`, and false for `listen`.
    pub needs_changes: bool,
}

impl Step {
    /// Creates a step that waits for nothing.
    pub(crate) fn new(state: usize, is_dry_run: bool) -> Self {
        Self { state, is_dry_run, dependencies: BTreeSet::new(), is_unconditional: false }
    }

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
    /// Fails if a requisite is malformed.
    pub(super) fn order(states: Vec<State>, high: &High) -> Result<Self, Vec<Error>> {
        let distinct: IndexMap<String, State> =
            states.into_iter().map(|state| (state.tag(), state)).collect();
        let mut states: Vec<State> = distinct.into_values().collect();
        let unguarded = misplaced::fail_unguarded_states(&mut states, high);

        let mut graph = RequisiteGraph::new(states, high);
        collect_errors((0..graph.states.len()).map(|state| graph.add_requisites(state)))?;

        // Collect the reactions first, because `break_cycles` removes the dependencies of each
        // state with a defect. A change in a state that it watches must still be noted.
        let mut reactions = reaction::of_steps(graph.steps.values());
        let traversal = graph.break_cycles();
        let steps = match high.salt_version {
            SaltVersion::V3006 => graph.sort_depth_first(&traversal),
            SaltVersion::V3008 => graph.sort_by_rank(),
        };
        let listing = match high.salt_version {
            SaltVersion::V3006 => graph.by_order.clone(),
            SaltVersion::V3008 => steps.iter().map(|step| step.state).collect(),
        };

        let each_once: IndexSet<&usize> = listing.iter().collect();
        collect_errors(each_once.into_iter().map(|state| graph.add_listeners(*state)))?;
        reactions.extend(reaction::of_listeners(&graph.listeners));

        // The `mod_watch` for `listen` runs even if its state has a defect, so it would run without
        // the misplaced safeguard. Leave it out of this run. It is still in `reactions`, so it
        // remains due for a later run.
        graph.listeners.retain(|(listener, _)| !unguarded.contains(listener));

        let RequisiteGraph { states, listeners, missing_listen_targets, .. } = graph;
        let states = states.into_iter().map(Arc::new).collect();
        let salt_version = high.salt_version;
        Ok(Self {
            warnings: Vec::new(),
            states,
            steps,
            listing,
            listeners,
            missing_listen_targets,
            reactions,
            salt_version,
        })
    }
}

/// The dependency graph of the steps of one state run.
struct RequisiteGraph<'a> {
    high: &'a High,
    states: Vec<State>,
    /// The indices of the states that a requisite can refer to, by its module (or `id` or `sls`)
    /// and its target.
    index: BTreeMap<(String, String), Vec<usize>>,
    /// The steps that have not been sorted yet.
    steps: BTreeMap<StepKey, Step>,
    /// For each step, the steps that wait for it, in the order of their declarations.
    dependents: BTreeMap<StepKey, Vec<(Requisite, StepKey)>>,
    /// For each state, the indices of the states that its requisites refer to, in the order of
    /// their items.
    requisites: Vec<Vec<(Requisite, usize)>>,
    /// The indices of the states, sorted by `order` alone.
    by_order: Vec<usize>,
    /// The position of each state in `by_order`.
    positions: Vec<usize>,
    /// The pairs of a listening state and a state that it listens to.
    listeners: Vec<(usize, usize)>,
    missing_listen_targets: Vec<MissingListenTarget>,
    /// The `order` of states that set none. It is higher than every declared number.
    default_order: f64,
}

impl<'a> RequisiteGraph<'a> {
    /// Creates a graph with one step for each state and no dependencies yet.
    fn new(states: Vec<State>, high: &'a High) -> Self {
        let mut graph = Self {
            high,
            states: Vec::new(),
            index: BTreeMap::new(),
            steps: BTreeMap::new(),
            dependents: BTreeMap::new(),
            requisites: vec![Vec::new(); states.len()],
            by_order: Vec::new(),
            positions: vec![0; states.len()],
            listeners: Vec::new(),
            missing_listen_targets: Vec::new(),
            default_order: 1.0,
        };
        for (position, state) in states.iter().enumerate() {
            // A requisite can refer to a state by its ID or name, or by its SLS. Since Salt 3008,
            // it can also name an SLS that includes that one.
            let files = state
                .list("__sls_included_from__")
                .into_iter()
                .filter(|_| high.salt_version == SaltVersion::V3008)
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
            graph.steps.insert((position, false), Step::new(position, false));

            // Keep the default order above every declared order.
            let order = state.chunk.get("order").and_then(Value::as_i64).unwrap_or(0) as f64;
            if order >= graph.default_order {
                graph.default_order = order + 100.0;
            }
        }

        graph.states = states;
        let mut by_order: Vec<usize> = (0..graph.states.len()).collect();
        by_order
            .sort_by_cached_key(|state| (sortable(graph.final_order(*state)), graph.label(*state)));
        for (position, state) in by_order.iter().enumerate() {
            graph.positions[*state] = position;
        }
        Self { by_order, ..graph }
    }

    /// Returns the items that the state at index `state` lists under the requisite `name`. Fails if
    /// one is malformed.
    fn references(&self, state: usize, name: &str) -> Result<Vec<StateReference>, Error> {
        let state = &self.states[state];
        let parse = |item| StateReference::parse(name, &item, &state.location, &self.high.warnings);
        state.list(name).into_iter().filter_map(|item| parse(item).transpose()).collect()
    }

    /// Returns the indices of the states that `reference` matches.
    fn matches(&self, reference: &StateReference) -> Vec<usize> {
        let StateReference { module, target } = reference;
        if !is_glob(target) {
            return self.in_order(self.named_by(reference));
        }

        let entries = self.index.iter();
        let entries = entries.filter(|(key, _)| key.0 == *module && fnmatch(target, &key.1));
        self.in_order(entries.flat_map(|(_, matching)| matching).copied().collect())
    }

    /// Returns the indices of the states that `reference` matches if its target is not a glob.
    fn named_by(&self, StateReference { module, target }: &StateReference) -> Vec<usize> {
        self.index.get(&(module.clone(), target.clone())).cloned().unwrap_or_default()
    }

    /// Puts the indices of the `states` that one requisite matches into Salt's order. Salt 3006
    /// sorts them by `order`, and Salt 3008 leaves them as they are.
    fn in_order(&self, mut states: Vec<usize>) -> Vec<usize> {
        if self.high.salt_version == SaltVersion::V3006 {
            states.sort_by_key(|state| self.positions[*state]);
        }
        states
    }

    /// Returns whether it is harmless that a requisite matches no state. That is so for `sls: NAME`
    /// if the SLS was rendered but has no states, and since Salt 3008 for `sls:` with any glob.
    fn may_match_nothing(&self, StateReference { module, target }: &StateReference) -> bool {
        module == "sls"
            && (self.high.rendered_sls.iter().any(|(_, sls)| fnmatch(target, sls))
                || (is_glob(target) && self.high.salt_version == SaltVersion::V3008))
    }

    /// Adds a warning that the state at index `state` will fail because of `mistake`.
    fn warn_of_failure(&self, state: usize, mistake: &str) {
        let State { id, location, .. } = &self.states[state];
        self.high.warnings.add(location.error(format!("state '{id}' fails, because {mistake}")));
    }

    /// Adds the dependencies for all requisites of the state at index `state`, and gives it a
    /// defect if one of them matches no state. Fails if an item is malformed.
    fn add_requisites(&mut self, state: usize) -> Result<(), Error> {
        // Salt 3006 shows `watch` in the low state even if it acts as `require`.
        if self.high.salt_version == SaltVersion::V3008 {
            self.states[state].downgrade_watch();
        }

        let warnings = &self.high.warnings;
        let mut not_found = String::new();
        for (name, requisite) in REQUISITES {
            let Some(list) = self.states[state].chunk.get(name) else { continue };
            let is_list = list.kind() == ValueKind::Seq;
            if !is_list && !list.is_true() {
                warnings.add(not_a_list(name, &self.states[state].location));
                continue;
            }

            let mut missing = String::new();
            for reference in self.references(state, name)? {
                let targets = self.matches(&reference);
                let mistake = if !is_list {
                    "is not in a list; put a dash before it"
                } else if !targets.is_empty() {
                    self.add_requisite(state, requisite, targets);
                    continue;
                } else if self.may_match_nothing(&reference) {
                    warnings.add(reference.ignored(name, &self.states[state].location));
                    continue;
                } else {
                    "matches no state; check the ID, and that its SLS is included"
                };
                self.warn_of_failure(state, &format!("'{reference}' under {name} {mistake}"));
                missing += &format!("{:23}{reference}\n", "");
            }
            if !missing.is_empty() {
                not_found += &format!("{:19}{name}:\n{missing}", "");
            }
        }

        // The comment has the words and the indentation of Salt 3006.
        if !not_found.is_empty() {
            let comment = format!("The following requisites were not found:\n{not_found}");
            self.states[state].defect = Some(comment);
        }
        Ok(())
    }

    /// Makes the state at index `state` depend on the states `targets` through `requisite`.
    fn add_requisite(&mut self, state: usize, requisite: Requisite, targets: Vec<usize>) {
        let reacts = self.states[state].reacts_to_watch;
        let requisite = if reacts { requisite } else { requisite.without_watch() };
        for target in targets {
            // With `prereq`, this state waits for the target's dry run, and the target's real run
            // waits for this state.
            if requisite == Requisite::Prereq {
                self.states[state].chunk.insert("__prerequiring__".into(), true.into());
                self.add_dry_run(target);
                self.add_dependency((target, false), Requisite::Require, state);
            }
            self.add_dependency((state, true), requisite, target);
            self.add_dependency((state, false), requisite, target);
            self.requisites[state].push((requisite, target));
        }
    }

    /// Records the `listen` and `listen_in` of the state at index `state`. Fails if an item is
    /// malformed.
    fn add_listeners(&mut self, state: usize) -> Result<(), Error> {
        let warnings = &self.high.warnings;
        for (name, is_source) in [("listen", false), ("listen_in", true)] {
            let State { chunk, location, .. } = &self.states[state];
            if chunk.get(name).is_some_and(|list| list.kind() != ValueKind::Seq) {
                warnings.add(not_a_list(name, location));
                continue;
            }

            for item in self.states[state].list(name) {
                let Some(reference) = StateReference::parse(name, &item, location, warnings)?
                else {
                    continue;
                };

                // Unlike other requisites, `listen` matches no glob, `sls:` or `id:` in Salt.
                let is_bare_id = item.as_str().is_some();
                let is_valid = is_bare_id || !matches!(reference.module.as_str(), "sls" | "id");
                let others =
                    if is_valid { self.in_order(self.named_by(&reference)) } else { Vec::new() };
                if !others.is_empty() {
                    let pair = |other| if is_source { (other, state) } else { (state, other) };
                    self.listeners.extend(others.into_iter().map(pair));
                } else if is_bare_id {
                    warnings.add(reference.ignored(name, location));
                } else {
                    warnings.add(location.error(format!(
                        "'{reference}' under {name} matches no state, which can fail the run at \
                         its end; write 'module: ID' without a glob, and include the state's SLS"
                    )));
                    let StateReference { module, target } = reference;
                    let missing =
                        MissingListenTarget { state, module, target, needs_changes: is_source };
                    self.missing_listen_targets.push(missing);
                }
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
        self.steps.insert((state, true), Step::new(state, true));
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

    /// Returns the steps that `step` waits for, in the order in which Salt 3006 runs them: by the
    /// kind of requisite, then as they are listed, and last the states that name it in `prereq`.
    fn awaited_in_order(&self, step: &Step) -> Vec<StepKey> {
        let mut own = self.requisites[step.state].clone();
        own.sort_by_key(|(kind, _)| REQUISITES.iter().position(|(_, other)| other == kind));
        let own = own.into_iter().map(|(kind, state)| (state, kind == Requisite::Prereq));
        own.chain(step.awaited_steps()).collect()
    }

    /// Sets [`State::defect`] on the last state of each cycle, and then removes the dependencies of
    /// all states with a defect. Returns the result of the depth-first search for the cycles, which
    /// includes the order of the steps in Salt 3006.
    fn break_cycles(&mut self) -> depth_first::Traversal {
        let intact = self.steps.values().filter(|step| self.states[step.state].defect.is_none());
        let awaited = intact.map(|step| (step.key(), self.awaited_in_order(step))).collect();
        let roots = self.by_order.iter().map(|state| (*state, false));
        let traversal = depth_first::traverse(roots, &awaited);

        for cycle in &traversal.cycles {
            let Some(&(last, _)) = cycle.last() else { continue };
            let describe = |(state, _): &StepKey| {
                let State { id, location, .. } = &self.states[*state];
                format!("'{id}' ({})", location.qualified())
            };
            let names = Vec::from_iter(cycle.iter().map(describe)).join(", which waits for ");
            self.warn_of_failure(last, &format!("it waits for {names}; remove one requisite"));
            self.states[last].defect = Some("Recursive requisite found".into());
        }

        let has_defect = |state: usize| self.states[state].defect.is_some();
        for step in self.steps.values_mut().filter(|step| has_defect(step.state)) {
            step.dependencies.clear();
        }
        for dependents in self.dependents.values_mut() {
            dependents.retain(|(_, (state, _))| !has_defect(*state));
        }
        traversal
    }

    /// Returns the steps in the order of Salt 3006, which `traversal` has found.
    fn sort_depth_first(&mut self, traversal: &depth_first::Traversal) -> Vec<Step> {
        for state in 0..self.states.len() {
            self.store_final_order(state);
        }

        let steps = traversal.order.iter().filter_map(|key| self.steps.remove(key));
        let had_to_wait = |step: &Step| traversal.had_to_wait.contains(&step.key());
        steps
            .map(|step| Step { is_unconditional: step.is_dry_run && had_to_wait(&step), ..step })
            .collect()
    }

    /// Returns the steps in the order of Salt 3008. This is Kahn's algorithm, which always takes
    /// the ready step with the lowest rank.
    fn sort_by_rank(&mut self) -> Vec<Step> {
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

        sorted
    }

    /// Computes the final `order` of a step's state, stores it in the low chunk, and returns the
    /// step's sort key.
    ///
    /// Steps are sorted by the earliest order among the state and its dependents, then by the
    /// state's own order, then by its module, name and function, and last by its tag
    /// (`module_|-id_|-name_|-function`).
    fn rank(&mut self, key: StepKey) -> ([i64; 2], String, String) {
        let (state, _) = key;
        let order = self.store_final_order(state);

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

        ([earliest, order].map(sortable), self.label(state), self.states[state].tag())
    }

    /// Returns the text by which Salt sorts states of the same `order`.
    fn label(&self, state: usize) -> String {
        let State { module, name, function, .. } = &self.states[state];
        format!("{module}{name}{function}")
    }

    /// Stores the final `order` of the state at index `state` in its low chunk, and returns it.
    fn store_final_order(&mut self, state: usize) -> f64 {
        let order = self.final_order(state);
        let value = if order.fract() == 0.0 { (order as i64).into() } else { order.into() };
        self.states[state].chunk.insert("order".into(), value);

        // The position in `names` must not be added again for another step of the state.
        self.states[state].name_order = 0;
        order
    }

    /// Returns the declared `order` of the state at index `state`, with its position in `names` as
    /// a fraction. A negative order counts from the end of the run.
    fn final_order(&self, state: usize) -> f64 {
        let order =
            self.declared_order(state) + f64::from(self.states[state].name_order) / 10_000.0;
        if order < 0.0 { order + (self.default_order + LAST_ORDER_OFFSET) } else { order }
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
}

/// Converts an `order` to millionths, because floats are not `Ord`.
fn sortable(order: f64) -> i64 {
    (order * 1e6).round() as i64
}
