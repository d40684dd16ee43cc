//! The kinds of requisites, and how one names other states.

use crate::data::{Value, pairs, text};
use crate::error::{Error, Place};

/// Why a state waits for another. The order is Salt's weight, which decides how far a state moves
/// up for its dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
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

/// Each by its name, in the order in which they are resolved.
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

/// Those that the other state may declare, with `_in`.
pub(super) const REVERSIBLE: [&str; 5] = ["require", "watch", "onfail", "onchanges", "prereq"];

/// Whether an argument lists states that its own one depends on.
pub(super) fn is_forward(name: &str) -> bool {
    ["listen", "prerequired", "onfail_stop"].contains(&name)
        || REQUISITES.iter().any(|(own, _)| *own == name)
}

/// Whether an argument names other states, from either side.
pub fn is_requisite(name: &str) -> bool {
    is_forward(name)
        || ["use", "use_in", "listen_in"].contains(&name)
        || name.strip_suffix("_in").is_some_and(|name| REVERSIBLE.contains(&name))
}

/// One item of a requisite.
#[derive(Debug, Clone)]
pub(super) struct Reference {
    /// A state module, `sls`, or `id` for any module.
    pub module: String,
    /// An ID, a name, an SLS, or a pattern of them.
    pub target: String,
}

impl Reference {
    /// `None` for an item without a target, which Salt skips.
    pub(super) fn parse(item: &Value, place: &Place) -> Result<Option<Self>, Error> {
        let (module, target) = match &pairs(item)[..] {
            [] if item.as_str().is_some() => ("id".into(), item.clone()),
            [(module, target)] if target.is_none() || target.as_str().is_some() => {
                (text(module), target.clone())
            }
            _ => {
                return Err(place.refuse(format!(
                    "the requisite {} is neither 'ID' nor 'module: ID'",
                    text(item)
                )));
            }
        };

        if let Some((meant, _)) = module.split_once('.') {
            return Err(place
                .refuse(format!("a requisite names a module, not '{module}': write '{meant}'")));
        }

        Ok(target.as_str().map(|target| Self { module, target: target.into() }))
    }
}
