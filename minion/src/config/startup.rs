//! The settings with which a new machine sets itself up without an operator: the credentials that
//! get its key accepted, and the states that it applies at startup.

use super::keys::{MinionKeys, OneOrMany};
use saltern_wire::enrolment::{EnrolmentSecret, PROOFS_MAX};
use saltern_wire::plan::StartupStates;

/// The settings for getting the minion's key accepted automatically and for applying states at
/// startup.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StartupSettings {
    /// A token from `saltern key enrolment token`, which gets the minion's key accepted without an
    /// operator.
    pub enrolment_token: Option<EnrolmentSecret>,
    /// The names of the grains whose values can get the minion's key accepted.
    pub autosign_grains: Vec<String>,
    /// The states that the minion applies at every start, once its key is accepted.
    pub states: Option<StartupStates>,
    /// The names of the grains that the minion's start event carries.
    pub event_grains: Vec<String>,
    /// Whether the agent starts only for the trial of an upgrade, or after a failed one. It then
    /// sends no start event, applies no `states`, and runs no schedule because of `run_on_start`.
    pub is_repeated: bool,
}

impl StartupSettings {
    /// Builds the startup settings from the configuration `keys`: the secrets that get the minion's
    /// key accepted automatically, and the states to run at startup.
    ///
    /// Fails with the name of an invalid configuration key and the reason.
    pub(super) fn from_keys(keys: &MinionKeys) -> Result<Self, (&'static str, String)> {
        let list =
            |list: &Option<OneOrMany>| list.as_ref().map(OneOrMany::texts).unwrap_or_default();
        let autosign_grains = list(&keys.autosign_grains);
        let sls_names = list(&keys.sls_list);
        if autosign_grains.len() >= PROOFS_MAX {
            return Err((
                "autosign_grains",
                format!("too many grains; list fewer than {PROOFS_MAX}"),
            ));
        }

        let malformed_token = || {
            (
                "enrolment_token",
                "expected sle_ followed by 64 hexadecimal digits; copy the complete token that \
                 `saltern key enrolment token` printed"
                    .to_owned(),
            )
        };
        let token = keys
            .enrolment_token
            .as_ref()
            .map(|text| EnrolmentSecret::parse_token(text).ok_or_else(malformed_token));

        let states = match (keys.startup_states.as_deref().unwrap_or_default(), &keys.top_file) {
            ("", _) => None,
            ("highstate", _) => Some(StartupStates::Highstate),
            ("sls", _) if !sls_names.is_empty() => Some(StartupStates::Sls(sls_names.join(","))),
            ("top", Some(file)) => Some(StartupStates::Top(file.clone())),
            (other, _) => {
                return Err((
                    "startup_states",
                    format!(
                        "{other:?} is unknown or incomplete; use highstate, sls together with \
                         sls_list, or top together with top_file"
                    ),
                ));
            }
        };

        let event_grains = list(&keys.start_event_grains);
        let enrolment_token = token.transpose()?;
        Ok(Self { enrolment_token, autosign_grains, states, event_grains, is_repeated: false })
    }
}
