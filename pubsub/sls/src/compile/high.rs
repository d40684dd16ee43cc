//! State declarations in the form in which SLS files contain them. Salt calls this the high data.

use super::low::{Low, State};
use super::requisite::{CHECKED_REQUISITES, is_requisite};
use crate::data::{
    Value, ValueKind, fnmatch, from_json, get, items, list_of, map_of, pairs, python_str,
};
use crate::error::{Error, SourceLocation};
use crate::guard::{Guard, Surroundings};
use crate::warnings::Warnings;
use indexmap::IndexMap;
use saltern_wire::master_options::SaltVersion;
use std::collections::BTreeSet;

/// The high data of one state run: all state declarations, before they are compiled into ordered
/// states.
#[derive(Default)]
pub struct High {
    /// The declarations, by state ID.
    pub(super) declarations: IndexMap<String, Declaration>,
    /// The entries of all `extend` blocks, each with the ID or name that it extends.
    pub(super) extensions: Vec<(String, Declaration)>,
    /// The items of all `exclude` lists.
    pub(super) exclusions: Vec<Value>,
    /// The environment and name of every SLS that was rendered.
    pub(super) rendered_sls: BTreeSet<(String, String)>,
    /// The state modules used in this run that may react to `watch`, as reported by the program
    /// that embeds the state engine.
    pub(super) watch_modules: Vec<String>,
    /// The names of the requisites that the run ignores.
    pub(super) disabled_requisites: Vec<String>,
    /// The globs of the state functions whose states are left out of the run.
    disabled_functions: Vec<String>,
    /// The guard of the renderer from which the declarations come.
    pub(super) guard: Guard,
    /// What the guard needs to know about the run.
    pub(crate) surroundings: Surroundings,
    /// The warnings of the renderer from which the declarations come.
    pub(super) warnings: Warnings,
    /// The release of Salt whose order of states applies.
    pub(super) salt_version: SaltVersion,
}

/// The declaration of one state ID, which holds at most one state for each module.
#[derive(Clone, Default)]
pub(super) struct Declaration {
    /// The ID with its marks, because it is the default of `name`.
    pub id: Value,
    pub sls: String,
    pub environment: String,
    /// The SLS files whose includes led to this declaration, the nearest first.
    pub included_from: Vec<String>,
    pub location: SourceLocation,
    /// The states of this ID, by state module.
    pub bodies: IndexMap<String, StateBody>,
}

/// The function and the arguments that a state ID declares for one state module.
#[derive(Clone, Default)]
pub(super) struct StateBody {
    pub location: SourceLocation,
    /// The items of the state's list: a string for the function, and a map for each argument.
    pub items: Vec<Value>,
}

impl High {
    /// Excludes states from the run, as an `exclude:` block does. `exclusions` is a list of
    /// `{sls: …}` maps, `{id: …}` maps and plain SLS names.
    pub fn exclude(&mut self, exclusions: &Value) {
        self.exclusions.extend(items(exclusions));
    }

    /// Excludes the states that the `exclude` argument of a run names. The argument is null, SLS
    /// names with commas between them, or a list as for [`Self::exclude`].
    pub fn exclude_argument(&mut self, argument: &saltern_wire::Value) {
        if let Some(names) = argument.as_str() {
            self.exclude(&list_of(names.split(',').map(str::trim)));
        } else if !argument.is_null() {
            self.exclude(&from_json(argument, false));
        }
    }

    /// Makes the run ignore the requisites `names`, such as `require` or `watch_in`, as Salt's
    /// option `disabled_requisites` does. That option has no effect on `listen`.
    pub fn disable_requisites(&mut self, names: Vec<String>) {
        self.disabled_requisites = names;
        self.disabled_requisites.retain(|name| is_requisite(name) && !name.starts_with("listen"));
    }

    /// Leaves out the states whose function, such as `pkg.installed`, matches one of `globs`.
    pub fn disable_functions(&mut self, globs: Vec<String>) {
        self.disabled_functions = globs;
    }

    /// Returns the environment and name of every SLS that was rendered, even if it has no states.
    pub fn rendered_sls(&self) -> &BTreeSet<(String, String)> {
        &self.rendered_sls
    }

    /// Returns whether [`Self::disable_functions`] leaves out one of the states.
    pub fn has_disabled_states(&self) -> bool {
        let matches_a_state =
            |glob: &String| self.states().any(|state| fnmatch(glob, &state.full_function()));
        self.disabled_functions.iter().any(matches_a_state)
    }

    /// Compiles the declarations into the ordered states of a run.
    ///
    /// Fails with all errors of the first stage that has any. Examples are a malformed state, an
    /// `extend` that refers to no state, and a foreign value that changes a command line.
    pub fn compile(mut self) -> Result<Low, Vec<Error>> {
        self.resolve()?;

        let is_enabled = |state: &State| {
            let function = state.full_function();
            !self.disabled_functions.iter().any(|glob| fnmatch(glob, &function))
        };
        let without_disabled_requisites = |mut state: State| {
            if !self.disabled_requisites.is_empty() {
                state.downgrade_watch();
                state.chunk.retain(|name, _| !self.disabled_requisites.contains(name));
            }
            state
        };
        let mut states: Vec<State> =
            self.states().filter(is_enabled).map(without_disabled_requisites).collect();

        collect_errors(states.iter_mut().map(|state| {
            let prepared = self.guard.prepare_state(
                &state.full_function(),
                &mut state.chunk,
                &self.surroundings,
            );
            prepared
                .map_err(|refusal| state.location.error(format!("state {:?}: {refusal}", state.id)))
        }))?;
        Low::order(states, &self)
    }

    /// Returns the states in the declarations, without sorting them or checking their requisites.
    pub fn states(&self) -> impl Iterator<Item = State> {
        let states = self.declarations.iter().flat_map(|(id, declaration)| {
            declaration
                .bodies
                .iter()
                .filter(|(_, body)| body.functions().next().is_some())
                .flat_map(move |(module, body)| State::expand(id, declaration, module, body))
        });

        states.map(|state| State {
            reacts_to_watch: state.reacts_to_watch || self.watch_modules.contains(&state.module),
            ..state
        })
    }

    /// Applies extensions, `_in` requisites and exclusions, and returns the declarations in the
    /// format of `state.show_highstate`.
    ///
    /// Fails if a state is malformed, or if an extension or an `_in` requisite does not refer to
    /// exactly one state.
    pub fn show(mut self) -> Result<Value, Vec<Error>> {
        self.resolve()?;
        Ok(map_of(self.declarations.iter().map(|(id, declaration)| {
            let bodies = declaration
                .bodies
                .iter()
                .map(|(module, body)| (module.as_str(), list_of(body.items.clone())));
            (id.as_str(), map_of(bodies.chain(declaration.origin())))
        })))
    }

    /// Applies extensions, `_in` requisites, `use` and exclusions to the declarations, and checks
    /// the structure of each state.
    fn resolve(&mut self) -> Result<(), Vec<Error>> {
        let extensions = std::mem::take(&mut self.extensions);
        let same_module = false;
        collect_errors(
            extensions.iter().map(|(id, extension)| self.extend(id, extension, same_module)),
        )?;

        // Check the structure only now, because an extension may have supplied the function.
        collect_errors(self.declarations.iter().flat_map(|(id, declaration)| {
            declaration.bodies.iter().map(|(module, body)| body.check(id, module, &self.warnings))
        }))?;

        // Apply the `_in` requisites and `use`, which must name a state of the right module.
        let implied = self.implied_extensions()?;
        let same_module = true;
        collect_errors(
            implied.iter().map(|(id, extension)| self.extend(id, extension, same_module)),
        )?;

        // Remove the excluded declarations.
        let mut declarations = std::mem::take(&mut self.declarations);
        let excludes_id =
            |id: &str| self.exclusions.iter().any(|item| get(item, "id") == Some(id.into()));
        declarations
            .retain(|id, declaration| !excludes_id(id) && !self.excludes_sls(&declaration.sls));
        self.declarations = declarations;
        Ok(())
    }

    /// Returns whether an exclusion matches the SLS name `sls`.
    pub(super) fn excludes_sls(&self, sls: &str) -> bool {
        let mut patterns =
            self.exclusions.iter().map(|item| get(item, "sls").unwrap_or_else(|| item.clone()));
        patterns.any(|pattern| pattern.as_str().is_some_and(|pattern| fnmatch(pattern, sls)))
    }
}

impl Declaration {
    /// Returns the SLS name, the environment and the include chain of this declaration, under
    /// Salt's keys (`__sls__`, `__env__`, `__sls_included_from__`).
    pub(super) fn origin(&self) -> Vec<(&str, Value)> {
        let mut origin = vec![
            ("__sls__", self.sls.as_str().into()),
            ("__env__", self.environment.as_str().into()),
        ];
        if !self.included_from.is_empty() {
            origin.push(("__sls_included_from__", list_of(self.included_from.clone())));
        }
        origin
    }
}

impl StateBody {
    /// Returns the names and values of the state's arguments, in the order of declaration.
    pub(super) fn arguments(&self) -> impl Iterator<Item = (String, Value)> {
        self.items.iter().flat_map(pairs).map(|(name, value)| (python_str(&name), value))
    }

    /// Returns the first key and value of each list item. Salt looks only at these when it checks
    /// or extends a state. For the item `- {user: root, mode: 644}`, that is only `user`.
    pub(super) fn leading_arguments(&self) -> impl Iterator<Item = (String, Value)> {
        let first_entries = self.items.iter().filter_map(|item| pairs(item).into_iter().next());
        first_entries.map(|(name, value)| (python_str(&name), value))
    }

    /// Returns the names of the declared functions. A valid state has exactly one.
    pub(super) fn functions(&self) -> impl Iterator<Item = &str> {
        self.items.iter().filter_map(Value::as_str)
    }

    /// Returns the value of the argument `name`. If the argument is repeated, the last value wins.
    pub(super) fn argument(&self, name: &str) -> Option<Value> {
        self.items.iter().rev().find_map(|item| get(item, name))
    }

    /// Checks that the state has exactly one function, and that `names` and its requisites are
    /// lists. `id` and `module` are those under which it is declared.
    fn check(&self, id: &str, module: &str, warnings: &Warnings) -> Result<(), Error> {
        let functions: Vec<&str> = self.functions().collect();
        match functions[..] {
            [] if is_misplaced_requisite(module) => warnings.add(self.location.error(format!(
                "state '{id}': '{module}' is ignored, because it is not an argument; indent it, \
                 and put a dash before it"
            ))),
            [] => {
                return Err(self.location.error(format!(
                    "no function is declared in state '{id}'; write module.function, such as \
                     pkg.installed"
                )));
            }
            // A "function" with a space is usually the command of an `onlyif` or `unless` that is
            // not indented enough, so the state would run without its condition. The error does not
            // quote the text, because a command may contain a password.
            [function] if function.trim().contains(' ') => {
                return Err(self.location.error(format!(
                    "the function of '{module}' in state '{id}' has a space; check whether an \
                     argument is missing its colon, or its dash and its indentation"
                )));
            }
            [_] => {}
            _ => {
                return Err(self.location.error(format!(
                    "state '{id}' declares several functions, {functions:?}; check whether an \
                     argument is missing its colon"
                )));
            }
        }

        let mut lists = self
            .arguments()
            .filter(|(name, _)| name == "names" || CHECKED_REQUISITES.contains(&name.as_str()));
        match lists.find(|(_, value)| value.kind() != ValueKind::Seq) {
            Some((name, _)) => Err(self
                .location
                .error(format!("'{name}' in state '{id}' needs to be formed as a list"))),
            None => Ok(()),
        }
    }
}

/// Returns whether `key` is a requisite that Salt 3006 ignores if it is written directly under a
/// state's ID, where a state module such as `pkg` belongs.
pub(super) fn is_misplaced_requisite(key: &str) -> bool {
    ["require", "watch"].contains(&key)
}

/// Runs all `steps`, even after one has failed, and returns their errors without consecutive
/// duplicates.
pub(super) fn collect_errors(
    steps: impl Iterator<Item = Result<(), Error>>,
) -> Result<(), Vec<Error>> {
    let mut errors: Vec<Error> = steps.filter_map(Result::err).collect();
    errors.dedup();
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}
