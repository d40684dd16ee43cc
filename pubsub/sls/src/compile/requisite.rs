//! The kinds of requisites, and the references by which a requisite names other states.

use crate::data::{Value, pairs, python_str};
use crate::error::{Error, SourceLocation};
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

/// Returns whether the argument `name` is a requisite that lists the dependencies of its own state,
/// such as `require` but not `require_in`.
pub(super) fn is_forward_requisite(name: &str) -> bool {
    ["listen", "prerequired", "onfail_stop"].contains(&name)
        || REQUISITES.iter().any(|(requisite, _)| *requisite == name)
}

/// Returns whether the argument `name` is a requisite of any kind, including `use` and the `_in`
/// forms.
pub fn is_requisite(name: &str) -> bool {
    is_forward_requisite(name)
        || ["use", "use_in", "listen_in"].contains(&name)
        || name.strip_suffix("_in").is_some_and(|name| REVERSIBLE_REQUISITES.contains(&name))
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
    /// Parses a requisite item of the form `ID` or `module: ID`. Returns `None` for an item with a
    /// null target, which Salt skips.
    ///
    /// Fails if the item has another form, or names `module.function` instead of a module.
    pub(super) fn parse(item: &Value, location: &SourceLocation) -> Result<Option<Self>, Error> {
        let (module, target) = match &pairs(item)[..] {
            [] if item.as_str().is_some() => ("id".into(), item.clone()),
            [(module, target)] if target.is_none() || target.as_str().is_some() => {
                (python_str(module), target.clone())
            }
            _ => {
                return Err(location.error(format!(
                    "invalid requisite {}; write 'ID' or 'module: ID'",
                    python_str(item)
                )));
            }
        };

        if let Some((module_only, _)) = module.split_once('.') {
            return Err(location.error(format!(
                "invalid requisite '{module}': a requisite names only the module, without the \
                 function; write '{module_only}'"
            )));
        }

        Ok(target.as_str().map(|target| Self { module, target: target.into() }))
    }
}
