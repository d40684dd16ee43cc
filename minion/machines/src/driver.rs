//! The interface between the cloud minion and one kind of provider.
//!
//! A driver only translates single requests. It does not decide whether to create an instance, and
//! it does not repeat a request: [`crate::order`] and the masters do that.
//!
//! **Invariants.** A driver stores the tag in the same step that creates an instance. It reports no
//! instance without the cluster's tag. It puts neither credentials nor user data on a command line.

use crate::settings::{ConfigError, Key, Settings};
use saltern_modules::{FunctionError, HostMut};
use saltern_wire::cloud::{Instance, Tag};
use saltern_wire::{ClusterId, MinionId};
use std::path::Path;

/// The operations of one provider. All methods block.
///
/// `H` is the handle through which the driver runs programs. Each thread has its own. A simulated
/// provider needs none, and uses `()`.
pub trait Driver<H = HostMut> {
    /// The driver's keys of a profile, after validation.
    type Profile;

    /// Returns whether repeating [`Driver::create`] for one tag never creates a second instance.
    fn create_is_idempotent(&self) -> bool;

    /// Returns whether an instance can appear in [`Driver::list`] only some time after the request
    /// to create it has ended.
    fn listing_can_lag(&self) -> bool;

    /// Returns all instances that have a tag of `cluster`, except terminated ones.
    ///
    /// Fails unless the list is complete.
    fn list(&self, host: &H, cluster: ClusterId) -> Result<Vec<Instance>, DriverError>;

    /// Creates and starts an instance for `machine`. It need not have booted yet.
    fn create(
        &self,
        host: &H,
        machine: &NewMachine,
        profile: &Self::Profile,
    ) -> Result<Instance, DriverError>;

    /// Performs the steps that an interrupted [`Driver::create`] has left undone, and returns the
    /// instance. A driver that creates with one request has nothing to do.
    fn complete(
        &self,
        _host: &H,
        instance: &Instance,
        _machine: &NewMachine,
        _profile: &Self::Profile,
    ) -> Result<Instance, DriverError> {
        Ok(instance.clone())
    }

    /// Destroys a listed instance, and waits until it no longer runs. Succeeds if it is gone
    /// already.
    fn destroy(&self, host: &H, instance: &Instance) -> Result<(), DriverError>;

    /// Starts a listed instance that is not `running`, and returns its new state.
    fn start(&self, host: &H, instance: &Instance) -> Result<Instance, DriverError>;

    /// Shuts down a listed instance that is not `stopped`, and returns its new state.
    fn stop(&self, host: &H, instance: &Instance) -> Result<Instance, DriverError>;
}

/// A driver that a provider can name in its key `driver`. The threads of one job share one value.
pub trait Configure: Driver + Sync + Sized {
    /// The driver's own keys. Any other key is refused, unless all drivers have it.
    const KEYS: &'static [Key];

    /// Whether the driver passes [`NewMachine::user_data`] to its instances. If not, it gets only
    /// [`NewMachine::script`], and the profile's own user data has to be a script.
    const TAKES_USER_DATA: bool;

    /// The maximum number of machines on which one job works at the same time.
    const PARALLEL_MAX: usize;

    /// Creates the driver from the settings of a provider, without contacting the provider.
    ///
    /// `state_dir` is the real path of a directory in which the driver can keep files about this
    /// provider. The directory may not exist yet.
    fn configure(provider: &Settings, state_dir: &Path) -> Result<Self, ConfigError>;

    /// Validates the settings of one machine, without contacting the provider. They combine the
    /// map, the profile, the provider and the main file.
    fn profile(&self, machine: &Settings) -> Result<Self::Profile, ConfigError>;
}

/// A machine for which a driver creates an instance. It has no `Debug`, because it holds the
/// enrolment token.
#[derive(Clone)]
pub struct NewMachine {
    /// The tag of the instance.
    pub tag: Tag,
    /// The host name, which the driver stores with the tag.
    pub name: MinionId,
    /// The name of the profile, which the driver stores with the tag.
    pub profile: String,
    /// The island, which the driver stores with the tag.
    pub island: Option<String>,
    /// The complete user data for cloud-init, including the profile's own. It is the same in each
    /// attempt. `None` means that there is neither a minion to install nor other user data.
    pub user_data: Option<String>,
    /// The shell script that installs and starts the minion on a machine without cloud-init, or
    /// `None` if the profile has `deploy: false` or user data that needs cloud-init.
    pub script: Option<String>,
}

impl NewMachine {
    /// Returns an instance of this machine that has no image, size or address.
    pub fn instance(&self, id: impl Into<String>, state: &str) -> Instance {
        Instance {
            id: id.into(),
            machine: self.tag.machine,
            name: self.name.clone(),
            profile: self.profile.clone(),
            island: self.island.clone(),
            state: state.into(),
            image: None,
            size: None,
            private_ips: Vec::new(),
            public_ips: Vec::new(),
        }
    }
}

/// The failure of a request to a provider. Each variant holds the message for the operator, which
/// quotes the provider's own.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    /// The request has failed for a reason that stays, such as wrong credentials or a quota.
    #[error("{0}")]
    Refused(String),
    /// The provider has certainly changed nothing, and a later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The provider may or may not have made the change.
    #[error("{0}")]
    Unknown(String),
}

impl From<FunctionError> for DriverError {
    /// Treats the failure of a local program or file as permanent.
    fn from(error: FunctionError) -> Self {
        Self::Refused(error.to_string())
    }
}

impl From<ConfigError> for DriverError {
    fn from(error: ConfigError) -> Self {
        Self::Refused(error.to_string())
    }
}
