//! State declarations as SLS files have them, which Salt calls the high data.

use super::low::{Low, State};
use super::requisite::is_forward;
use crate::data::{Value, ValueKind, fits, get, items, list_of, map_of, pairs, text};
use crate::error::{Error, Place};
use indexmap::IndexMap;

/// The declarations of one run.
#[derive(Default)]
pub struct High {
    pub(super) declarations: IndexMap<String, Declaration>,
    pub(super) extensions: Vec<(String, Declaration)>,
    pub(super) exclusions: Vec<Value>,
    /// The modules of which the host says that they may react to `watch`.
    pub(super) reacting: Vec<String>,
}

/// What stands under one ID.
#[derive(Clone, Default)]
pub(super) struct Declaration {
    pub sls: String,
    pub environment: String,
    /// The SLS whose includes led here, the nearest first.
    pub included_from: Vec<String>,
    pub place: Place,
    /// By state module.
    pub bodies: IndexMap<String, Body>,
}

/// What stands under one module of an ID.
#[derive(Clone, Default)]
pub(super) struct Body {
    pub place: Place,
    /// The function as text, and a map for each argument.
    pub items: Vec<Value>,
}

impl High {
    /// Leaves out what `exclude:` would: a list of `{sls: …}`, `{id: …}` and names of SLS.
    pub fn exclude(&mut self, exclusions: &Value) {
        self.exclusions.extend(items(exclusions));
    }

    /// The ordered states.
    pub fn compile(mut self) -> Result<Low, Vec<Error>> {
        self.resolve()?;
        Low::order(self.states())
    }

    /// The states as they are declared, in no order and with no requisite checked.
    pub fn states(&self) -> impl Iterator<Item = State> {
        let states = self.declarations.iter().flat_map(|(id, declaration)| {
            declaration
                .bodies
                .iter()
                .flat_map(move |(module, body)| State::expand(id, declaration, module, body))
        });

        states.map(|state| State {
            reacts: state.reacts || self.reacting.contains(&state.module),
            ..state
        })
    }

    /// Works extensions, requisites from the other side and exclusions into the declarations, and
    /// gives those as `state.show_highstate` does.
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

    fn resolve(&mut self) -> Result<(), Vec<Error>> {
        let extensions = std::mem::take(&mut self.extensions);
        all(extensions.iter().map(|(id, extension)| self.extend(id, extension, false)))?;
        all(self
            .declarations
            .iter()
            .flat_map(|(id, declaration)| declaration.bodies.values().map(|body| body.check(id))))?;
        let implied = self.implied_extensions()?;
        all(implied.iter().map(|(id, extension)| self.extend(id, extension, true)))?;
        let mut declarations = std::mem::take(&mut self.declarations);
        let excludes_id =
            |id: &str| self.exclusions.iter().any(|item| get(item, "id") == Some(id.into()));
        declarations
            .retain(|id, declaration| !excludes_id(id) && !self.excludes_sls(&declaration.sls));
        self.declarations = declarations;
        Ok(())
    }

    pub(super) fn excludes_sls(&self, sls: &str) -> bool {
        let mut patterns =
            self.exclusions.iter().map(|item| get(item, "sls").unwrap_or_else(|| item.clone()));
        patterns.any(|pattern| pattern.as_str().is_some_and(|pattern| fits(pattern, sls)))
    }
}

impl Declaration {
    /// Where it comes from, under Salt's keys.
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

impl Body {
    pub(super) fn arguments(&self) -> impl Iterator<Item = (String, Value)> {
        self.items.iter().flat_map(pairs).map(|(name, value)| (text(&name), value))
    }

    pub(super) fn argument(&self, name: &str) -> Option<Value> {
        self.items.iter().rev().find_map(|item| get(item, name))
    }

    fn check(&self, id: &str) -> Result<(), Error> {
        let functions: Vec<&str> = self.items.iter().filter_map(Value::as_str).collect();
        match functions[..] {
            [] => {
                return Err(self.place.refuse(format!("no function is declared in state '{id}'")));
            }
            [_] => {}
            _ => {
                return Err(self.place.refuse(format!(
                    "state '{id}' declares the functions {functions:?}; \
                     does an argument lack its colon?"
                )));
            }
        }

        let mut lists = self.arguments().filter(|(name, _)| name == "names" || is_forward(name));
        match lists.find(|(_, value)| value.kind() != ValueKind::Seq) {
            Some((name, _)) => Err(self
                .place
                .refuse(format!("'{name}' in state '{id}' needs to be formed as a list"))),
            None => Ok(()),
        }
    }
}

/// Does all steps, and gives the errors of all.
pub(super) fn all(steps: impl Iterator<Item = Result<(), Error>>) -> Result<(), Vec<Error>> {
    let mut errors: Vec<Error> = steps.filter_map(Result::err).collect();
    errors.dedup();
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}
