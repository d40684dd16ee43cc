//! The kinds of requisites, and the references by which a requisite names other states.

use crate::data::{Value, pairs, python_str};
use crate::error::{Error, SourceLocation};
use crate::warnings::Warnings;
use serde::{Deserialize, Serialize};

/// The kind of requisite by which one state depends on another.
///
/// The variants are in ascending order of the priority (weight) that Salt gives them. The priority
/// decides which dependents can move a state earlier in the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Requisite {
    Onfail,
    OnfailAny,
    OnfailAll,
    Require,
    RequireAny,
    Onchanges,
    OnchangesAny,
    Watch,
    WatchAny,
    Prereq,
}

impl Requisite {
    /// Turns `watch` into `require`, and `watch_any` into `require_any`. They act like that for a
    /// state whose module has no `mod_watch`. Other requisites are returned unchanged.
    pub(super) fn without_watch(self) -> Self {
        if self == Self::Watch {
            Self::Require
        } else if self == Self::WatchAny {
            Self::RequireAny
        } else {
            self
        }
    }
}

/// The argument name of each requisite, in the order in which requisites are resolved.
pub(super) const REQUISITES: [(&str, Requisite); 10] = [
    ("require", Requisite::Require),
    ("require_any", Requisite::RequireAny),
    ("watch", Requisite::Watch),
    ("watch_any", Requisite::WatchAny),
    ("prereq", Requisite::Prereq),
    ("onfail", Requisite::Onfail),
    ("onfail_any", Requisite::OnfailAny),
    ("onfail_all", Requisite::OnfailAll),
    ("onchanges", Requisite::Onchanges),
    ("onchanges_any", Requisite::OnchangesAny),
];

/// The requisites that have an `_in` form, such as `require_in`, by which the other state declares
/// the dependency.
pub(super) const REVERSIBLE_REQUISITES: [&str; 5] =
    ["require", "watch", "onfail", "onchanges", "prereq"];

/// The requisites whose form every release of Salt checks before a run. Salt 3006 reads the others
/// only when their state is due.
pub(super) const CHECKED_REQUISITES: [&str; 4] = ["require", "watch", "prereq", "onchanges"];

/// Returns whether the compiler implements the argument `name` as an implicit `extend`. For
/// example, `a: require_in: [b]` extends `b` with `require: [a]`.
pub(super) fn implies_extension(name: &str) -> bool {
    ["use", "use_in"].contains(&name)
        || name.strip_suffix("_in").is_some_and(|name| REVERSIBLE_REQUISITES.contains(&name))
}

/// Returns whether the argument `name` is a requisite that lists the dependencies of its own state,
/// such as `require` but not `require_in`.
pub(super) fn is_forward_requisite(name: &str) -> bool {
    ["listen", "prerequired", "onfail_stop"].contains(&name)
        || REQUISITES.iter().any(|(requisite, _)| *requisite == name)
}

/// Returns whether the argument `name` is a requisite of any kind, including `use` and the `_in`
/// forms.
pub fn is_requisite(name: &str) -> bool {
    is_forward_requisite(name) || implies_extension(name) || name == "listen_in"
}

/// Returns the warning for a `requisite` that has no effect, because its value is not a list.
pub(super) fn not_a_list(requisite: &str, location: &SourceLocation) -> Error {
    location.error(format!(
        "'{requisite}' is ignored, because it is not a list; put a dash before each item"
    ))
}

/// One item in a requisite's list, such as `pkg: nginx`, which refers to other states.
#[derive(Debug, Clone)]
pub(super) struct StateReference {
    /// The name of a state module, `sls` for a whole SLS, or `id` for a state of any module.
    pub module: String,
    /// The ID, state name or SLS name to look for, or a glob of these.
    pub target: String,
}

impl StateReference {
    /// Parses an item of the form `ID` or `module: ID` in the list of `requisite`. Returns `None`
    /// for an item with a null target, which Salt skips.
    ///
    /// Fails if the item has a form that no release of Salt accepts.
    pub(super) fn parse(
        requisite: &str,
        item: &Value,
        location: &SourceLocation,
        warnings: &Warnings,
    ) -> Result<Option<Self>, Error> {
        let entries = pairs(item);
        let (mut module, target) = match entries.first() {
            None if item.as_str().is_some() => ("id".into(), item.clone()),
            Some((module, target)) if target.is_none() || target.as_str().is_some() => {
                (python_str(module), target.clone())
            }
            Some(_) | None => {
                return Err(location.error(format!(
                    "invalid requisite {}; write 'ID' or 'module: ID'",
                    python_str(item)
                )));
            }
        };

        for (module, target) in entries.iter().skip(1) {
            warnings.add(location.error(format!(
                "'{module}: {target}' under {requisite} is ignored; put a dash before it"
            )));
        }

        if let Some((module_only, _)) = module.split_once('.') {
            let mistake = location.invalid_reference(format!(
                "Invalid requisite in {}: {module} for {}; a requisite names only the module, \
                 without the function; write '{module_only}'",
                requisite.trim_end_matches("_in"),
                python_str(&target)
            ));
            if CHECKED_REQUISITES.contains(&requisite) || implies_extension(requisite) {
                return Err(mistake);
            }
            warnings.add(mistake);

            // For `listen`, Salt looks for a module of the whole name, and finds none.
            if !requisite.starts_with("listen") {
                module = module_only.into();
            }
        }

        if target.is_none() {
            warnings.add(location.error(format!(
                "'{module}:' under {requisite} names no state, and is ignored; add an ID"
            )));
        }
        Ok(target.as_str().map(|target| Self { module, target: target.into() }))
    }

    /// Returns the warning for an item of `requisite` that matches no state and has no effect.
    pub(super) fn ignored(&self, requisite: &str, location: &SourceLocation) -> Error {
        let advice = if self.module == "sls" {
            "name an included SLS that has states of its own"
        } else {
            "check the ID, and that its SLS is included"
        };
        location
            .error(format!("'{self}' under {requisite} matches no state, and is ignored; {advice}"))
    }
}

impl std::fmt::Display for StateReference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.module, self.target)
    }
}
