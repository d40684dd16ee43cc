//! How a new machine brings itself up: what gets its key accepted, and which states it asks for
//! when it starts.

use super::keys::{MinionKeys, OneOrMany};
use saltern_wire::enrolment::{PROOFS_MAX, Secret};
use saltern_wire::plan::Startup;

/// Those settings.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StartupSettings {
    /// From `saltern enrolment token`.
    pub enrolment_token: Option<Secret>,
    /// Grains whose values may get its key accepted.
    pub autosign_grains: Vec<String>,
    /// What it applies once its key is accepted, at every start.
    pub states: Option<Startup>,
}

impl StartupSettings {
    /// The error is a key and what is wrong with it.
    pub(super) fn of(keys: &MinionKeys) -> Result<Self, (&'static str, String)> {
        let list =
            |list: &Option<OneOrMany>| list.as_ref().map(OneOrMany::texts).unwrap_or_default();
        let autosign_grains = list(&keys.autosign_grains);
        let names = list(&keys.sls_list);
        if autosign_grains.len() >= PROOFS_MAX {
            return Err(("autosign_grains", format!("name fewer than {PROOFS_MAX} grains")));
        }

        let no_token = || {
            ("enrolment_token", "it is sle_ and 64 hexadecimal digits; copy it whole".to_owned())
        };
        let token =
            keys.enrolment_token.as_ref().map(|text| Secret::of_token(text).ok_or_else(no_token));

        let states = match (keys.startup_states.as_deref().unwrap_or_default(), &keys.top_file) {
            ("", _) => None,
            ("highstate", _) => Some(Startup::Highstate),
            ("sls", _) if !names.is_empty() => Some(Startup::Sls(names.join(","))),
            ("top", Some(file)) => Some(Startup::Top(file.clone())),
            (other, _) => {
                return Err((
                    "startup_states",
                    format!("{other:?}: use highstate, sls with sls_list, or top with top_file"),
                ));
            }
        };

        Ok(Self { enrolment_token: token.transpose()?, autosign_grains, states })
    }
}
