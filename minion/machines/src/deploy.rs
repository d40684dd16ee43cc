//! Turns the keys that all drivers share into the user data and the script of a new machine.

use crate::settings::{ConfigError, Settings};
use saltern_modules::Host;
use saltern_salt_config::convert::RefusedConfig;
use saltern_wire::Map;
use saltern_wire::cloud::bootstrap::{BootstrapError, MachineBootstrap, USER_DATA_BYTES_MAX};
use saltern_wire::crypto::PublicKey;
use std::sync::OnceLock;

/// A function that fails with the reason why a new minion would refuse these options and grains.
pub type MinionCheck = fn(&Map, &Map) -> Result<(), RefusedConfig>;

/// The check of the keys `minion` and `grains`. The program sets it at its start, because the
/// minion's configuration is defined in a crate above this one.
pub static MINION_CHECK: OnceLock<MinionCheck> = OnceLock::new();

/// The instructions with which a new machine sets itself up.
#[derive(Default)]
pub(crate) struct Deployment {
    /// The value of [`crate::driver::NewMachine::user_data`].
    pub user_data: Option<String>,
    /// The value of [`crate::driver::NewMachine::script`].
    pub script: Option<String>,
    /// The public key of the enrolment token, or `None` if no minion is installed.
    pub enrolment: Option<PublicKey>,
    /// Remarks for the operator.
    pub notes: Vec<String>,
}

impl Deployment {
    /// Builds the instructions from a machine's `settings`. `bootstrap` has the machine's id and
    /// token, and `takes_user_data` says whether the driver uses cloud-init.
    ///
    /// Fails if a key has a wrong value, or if the user data is too large.
    pub fn new(
        host: &Host,
        settings: &Settings,
        mut bootstrap: MachineBootstrap,
        takes_user_data: bool,
    ) -> Result<Self, ConfigError> {
        let custom = custom_user_data(host, settings)?;
        if settings.get("deploy")? == Some(false) {
            return Self::without_minion(settings, custom, takes_user_data);
        }

        bootstrap.custom_user_data = custom;
        bootstrap.grains = settings.get("grains")?.unwrap_or_default();
        bootstrap.minion = settings.get("minion")?.unwrap_or_default();
        bootstrap.is_preinstalled = settings.get("minion_preinstalled")?.unwrap_or(false);

        let mut notes = Vec::new();
        if let Some(action) = settings.get::<String>("start_action")? {
            let states = bootstrap.minion.entry("startup_states").or_insert("highstate".into());
            if !matches!(action.as_str(), "state.highstate" | "state.apply") {
                let problem = format!(
                    "{action} is not supported; use state.highstate, or a reactor rule for the \
                     minion's start event"
                );
                return Err(settings.error("start_action", problem));
            }
            if *states != "highstate" {
                let problem = "it conflicts with minion:startup_states; remove one of them";
                return Err(settings.error("start_action", problem));
            }
            notes.push("start_action applies the highstate at every start of the minion".into());
        }

        if let Some(check) = MINION_CHECK.get() {
            for (key, options) in [("grains", &Map::new()), ("minion", &bootstrap.minion)] {
                check(options, &bootstrap.grains)
                    .map_err(|refused| settings.error(key, refused.0))?;
            }
        }

        let refused = |error| bootstrap_error(settings, error);
        let (user_data, script) = if takes_user_data {
            (Some(bootstrap.user_data().map_err(refused)?), bootstrap.script().ok())
        } else {
            (None, Some(bootstrap.script().map_err(refused)?))
        };
        Ok(Self { user_data, script, enrolment: Some(bootstrap.token.public_key()), notes })
    }

    /// Builds the instructions for `deploy: false`, which are only the profile's own user data.
    fn without_minion(
        settings: &Settings,
        user_data: Option<String>,
        takes_user_data: bool,
    ) -> Result<Self, ConfigError> {
        if user_data.is_some() && !takes_user_data {
            let problem = "this driver runs user data only while it installs a minion; remove the \
                           user data or `deploy: false`";
            return Err(settings.error("deploy", problem));
        }

        let notes = ["grains", "minion", "minion_preinstalled", "start_action"]
            .into_iter()
            .filter(|key| settings.value(key).is_some())
            .map(|key| format!("{key} is ignored, because `deploy: false` installs no minion"))
            .collect();
        Ok(Self { user_data, notes, ..Self::default() })
    }
}

/// Returns the text of `userdata` or `userdata_file`, or `None` if neither is set.
fn custom_user_data(host: &Host, settings: &Settings) -> Result<Option<String>, ConfigError> {
    let wrong_file = |problem: String| settings.error("userdata_file", problem);

    let text: String = match (settings.get("userdata")?, settings.get::<String>("userdata_file")?) {
        (None, None) => return Ok(None),
        (Some(text), None) => text,
        (Some(_), Some(_)) => return Err(wrong_file("userdata is set too; remove one".into())),
        (None, Some(path)) if !path.starts_with('/') => {
            return Err(wrong_file(format!("{path} is not an absolute path on the cloud minion")));
        }
        (None, Some(path)) => host
            .read_text(&path)
            .map_err(|error| wrong_file(error.to_string()))?
            .ok_or_else(|| wrong_file(format!("{path} does not exist on the cloud minion")))?,
    };

    if text.len() > USER_DATA_BYTES_MAX {
        return Err(bootstrap_error(settings, BootstrapError::TooLarge(text.len())));
    }
    Ok(Some(text))
}

/// Attributes `error` to the key that most likely has caused it.
fn bootstrap_error(settings: &Settings, error: BootstrapError) -> ConfigError {
    let suspects: &[&str] = match error {
        BootstrapError::NoBinary => &[],
        BootstrapError::Master(_) => &["minion"],
        BootstrapError::TooLarge(_)
        | BootstrapError::CustomFormat
        | BootstrapError::NeedsCloudInit => &["userdata", "userdata_file", "grains", "minion"],
    };
    let key = suspects.iter().find(|key| settings.value(key).is_some());
    settings.error(key.unwrap_or(&"deploy"), error)
}
