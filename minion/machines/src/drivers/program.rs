//! The driver `program`, which leaves every request to an executable of the operator.
//!
//! The program gets the action as its last argument, and one JSON object on standard input. Its
//! exit code says whether a failure has changed anything. `reference/cloud-providers.md` in the
//! documentation defines the protocol.

use super::remote;
use crate::driver::{Configure, Driver, DriverError, NewMachine};
use crate::settings::{ConfigError, Key, Settings};
use saltern_modules::{Access, HostMut, Program};
use saltern_wire::cloud::{Instance, Tag};
use saltern_wire::{ClusterId, Decoder, Map, Value};
use serde::de::DeserializeOwned;
use serde_json::json;
use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

/// The exit code of a refused request, which is `EX_DATAERR` of `sysexits.h`.
const EXIT_REFUSED: i32 = 65;

/// The exit code of a request that may succeed later, which is `EX_TEMPFAIL` of `sysexits.h`.
const EXIT_UNAVAILABLE: i32 = 75;

/// The default limit on one run of the program, in seconds. A `destroy` waits for a shutdown.
const TIMEOUT_SECONDS_DEFAULT: u32 = 300;

/// A provider that an executable implements.
pub(crate) struct ProgramDriver {
    path: String,
    arguments: Vec<String>,
    options: Map,
    credentials: Map,
    is_idempotent: bool,
    listing_lags: bool,
    timeout: Duration,
}

/// The keys of a profile, which are passed on to the program.
pub(crate) struct ProgramProfile {
    image: Option<String>,
    size: Option<String>,
    parameters: Map,
}

impl Configure for ProgramDriver {
    const KEYS: &'static [Key] = &[
        Key::provider("program"),
        Key::provider("options"),
        Key::provider("credentials").secret(),
        Key::provider("idempotent"),
        Key::provider("listing_lags"),
        Key::provider("timeout"),
        Key::profile("parameters"),
        Key::map("image"),
        Key::map("size"),
    ];
    const TAKES_USER_DATA: bool = true;
    const PARALLEL_MAX: usize = 8;

    fn configure(provider: &Settings, _state_dir: &Path) -> Result<Self, ConfigError> {
        let mut words = provider.strings("program")?.into_iter();
        let Some(path) = words.next().filter(|path| path.starts_with('/')) else {
            return Err(provider.error("program", "set it to the absolute path of an executable"));
        };
        let seconds = provider.get("timeout")?.map_or(TIMEOUT_SECONDS_DEFAULT, NonZeroU32::get);

        // A `create` can outlive a killed job, and with it the lock of the machine.
        let is_idempotent = provider.get("idempotent")?.unwrap_or(false);
        let listing_lags = provider.get("listing_lags")?.unwrap_or(true);
        if !is_idempotent && !listing_lags {
            let problem = "`false` needs `idempotent: true`, because an interrupted `create` may \
                           still be running when it is repeated; remove the key";
            return Err(provider.error("listing_lags", problem));
        }

        Ok(Self {
            path,
            arguments: words.collect(),
            options: provider.get("options")?.unwrap_or_default(),
            credentials: provider.get("credentials")?.unwrap_or_default(),
            is_idempotent,
            listing_lags,
            timeout: Duration::from_secs(seconds.into()),
        })
    }

    fn profile(&self, machine: &Settings) -> Result<ProgramProfile, ConfigError> {
        Ok(ProgramProfile {
            image: machine.get("image")?,
            size: machine.get("size")?,
            parameters: machine.get("parameters")?.unwrap_or_default(),
        })
    }
}

impl Driver for ProgramDriver {
    type Profile = ProgramProfile;

    fn create_is_idempotent(&self) -> bool {
        self.is_idempotent
    }

    fn listing_can_lag(&self) -> bool {
        self.listing_lags
    }

    fn list(&self, host: &HostMut, cluster: ClusterId) -> Result<Vec<Instance>, DriverError> {
        // One throttled listing must not fail a whole map. Any other failure may be a long timeout.
        let request = json!({"cluster": cluster});
        let output = remote::retry(host, || match self.run(host, "list", request.clone()) {
            Err(error @ DriverError::Unavailable(_)) => Err(error),
            result => Ok(result),
        })??;

        // The program may list everything that its account has.
        let mut instances = Vec::new();
        for fields in self.parse::<Vec<Map>>(&output)? {
            if tag_of(&fields).is_some_and(|tag| tag.cluster == cluster) {
                instances.push(self.instance(fields)?);
            }
        }
        Ok(instances)
    }

    fn create(
        &self,
        host: &HostMut,
        machine: &NewMachine,
        profile: &ProgramProfile,
    ) -> Result<Instance, DriverError> {
        let request = json!({
            "tag": machine.tag.to_string(),
            "name": machine.name,
            "profile": machine.profile,
            "island": machine.island,
            "image": profile.image,
            "size": profile.size,
            "parameters": profile.parameters,
            "user_data": machine.user_data,
            "script": machine.script,
        });

        let fields: Map = self.parse(&self.run(host, "create", request)?)?;
        if tag_of(&fields) != Some(machine.tag) {
            return Err(self.invalid_output("the instance lacks the tag of the request"));
        }
        self.instance(fields)
    }

    fn destroy(&self, host: &HostMut, instance: &Instance) -> Result<(), DriverError> {
        self.run_on(host, "destroy", instance).map(drop)
    }

    fn start(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        self.instance(self.parse(&self.run_on(host, "start", instance)?)?)
    }

    fn stop(&self, host: &HostMut, instance: &Instance) -> Result<Instance, DriverError> {
        self.instance(self.parse(&self.run_on(host, "stop", instance)?)?)
    }
}

impl ProgramDriver {
    /// Runs an `action` that concerns an existing instance.
    fn run_on(
        &self,
        host: &HostMut,
        action: &str,
        instance: &Instance,
    ) -> Result<String, DriverError> {
        self.run(host, action, json!({"id": instance.id, "name": instance.name}))
    }

    /// Runs the program, and returns its standard output if it succeeds.
    fn run(&self, host: &HostMut, action: &str, mut request: Value) -> Result<String, DriverError> {
        request["options"] = self.options.clone().into();
        request["credentials"] = self.credentials.clone().into();
        let program = Program::new(&self.path)
            .uses([&self.path], Access::ByName)
            .args(&self.arguments)
            .arg(action)
            .stdin(format!("{request}\n"))
            .timeout(Some(self.timeout));

        let output = host.run(&program)?;
        let has_message = !output.stderr.is_empty();
        let kind = match output.retcode {
            EXIT_REFUSED if has_message => return Err(DriverError::Refused(output.stderr)),
            EXIT_UNAVAILABLE if has_message => return Err(DriverError::Unavailable(output.stderr)),
            EXIT_REFUSED => DriverError::Refused,
            EXIT_UNAVAILABLE => DriverError::Unavailable,
            // The program is missing or not executable. Every job begins with a listing.
            126 | 127 if action == "list" => DriverError::Refused,
            _ => DriverError::Unknown,
        };
        output.checked().map_err(|error| kind(error.to_string()))
    }

    fn parse<T: DeserializeOwned>(&self, output: &str) -> Result<T, DriverError> {
        Decoder::RETURN.json(output).map_err(|error| self.invalid_output(error))
    }

    /// Converts the program's description of an instance.
    fn instance(&self, mut fields: Map) -> Result<Instance, DriverError> {
        let tag = tag_of(&fields).ok_or_else(|| self.invalid_output("the instance has no tag"))?;
        fields.insert("machine".into(), json!(tag.machine));
        serde_json::from_value(fields.into()).map_err(|error| self.invalid_output(error))
    }

    fn invalid_output(&self, problem: impl std::fmt::Display) -> DriverError {
        DriverError::Unknown(format!(
            "the output of {} is invalid: {problem}; see reference/cloud-providers.md in the \
             documentation",
            self.path
        ))
    }
}

/// Returns the tag in the program's description of an instance, if it has a valid one.
fn tag_of(fields: &Map) -> Option<Tag> {
    Tag::parse(fields.get("tag")?.as_str()?)
}
