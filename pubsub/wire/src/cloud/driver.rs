//! The two jobs with which the masters ask a cloud minion to run its drivers.
//!
//! Each job has one keyword argument, [`REQUEST`]. A problem with one machine or provider is a part
//! of the reply. The masters read a return that has the shape of a reply as such, whatever its exit
//! code is, and take any other return as the error of the whole job.
//!
//! Neither a request nor a reply contains a secret.

use super::bootstrap::Bootstrap;
use super::{Instance, MachineId, MachineSpec};
use crate::crypto::PublicKey;
use crate::{ClusterId, MinionId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The function that answers an [`InspectRequest`] with an [`InspectReply`].
pub const INSPECT: &str = "machine.inspect";

/// The function that answers a [`ChangeRequest`] with a [`ChangeReply`].
pub const CHANGE: &str = "machine.change";

/// The name of the keyword argument that holds the request.
pub const REQUEST: &str = "request";

/// The maximum number of orders in one job. Smaller jobs report their progress sooner, but each
/// job lists its provider once.
pub const ORDERS_MAX: usize = 25;

/// A request to validate machines and to list providers. It changes nothing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct InspectRequest {
    /// The cluster whose instances are listed.
    pub cluster: ClusterId,
    /// The information with which new machines find the masters.
    pub bootstrap: Bootstrap,
    /// The machines to validate. Only their providers are listed. Without any machines, all
    /// providers are listed.
    pub machines: BTreeMap<MachineId, MachineSpec>,
}

/// One cloud minion's answer to an [`InspectRequest`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct InspectReply {
    /// All providers that this minion serves, by name.
    pub providers: BTreeMap<String, ProviderReport>,
    /// The requested machines whose profiles this minion serves. An error says what is wrong with
    /// the machine's configuration, and where.
    pub machines: BTreeMap<MachineId, Result<Validated, String>>,
}

/// A provider in an [`InspectReply`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ProviderReport {
    /// The provider's driver, such as `ec2`.
    pub driver: String,
    /// The names of the profiles that use the provider.
    pub profiles: Vec<String>,
    /// Whether the provider can leave a new instance out of its listings for a while.
    pub listings_lag: bool,
    /// The instances with the cluster's tag, without terminated ones, or the reason why they could
    /// not be listed. `None` means that the request did not ask for this provider.
    pub listing: Option<Result<Vec<Instance>, String>>,
}

/// A machine whose configuration is valid.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Validated {
    /// The name of the machine's provider.
    pub provider: String,
    /// The public key of the machine's enrolment secret, or `None` if its profile installs no
    /// minion.
    pub enrolment: Option<PublicKey>,
    /// Remarks for the operator, such as keys of the profile that have no effect.
    pub notes: Vec<String>,
}

/// A request to change instances at one provider. It is safe to repeat.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangeRequest {
    /// The cluster in the tags of the instances.
    pub cluster: ClusterId,
    /// The information with which new machines find the masters.
    pub bootstrap: Bootstrap,
    /// The name of the provider.
    pub provider: String,
    /// The changes. They may be made in parallel.
    pub orders: Vec<Order>,
}

/// The outcome of each order of a [`ChangeRequest`].
pub type ChangeReply = BTreeMap<MachineId, Outcome>;

/// A change to the instances of one machine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Order {
    /// The machine in the tag of the instances.
    pub id: MachineId,
    /// The name of the machine.
    pub name: MinionId,
    /// The change to make.
    pub change: Change,
    /// Whether a request to create the machine may have been sent within the last
    /// [`super::LISTING_LAG_MAX`], and no listing has shown its instance yet.
    ///
    /// If the provider's listings can lag, an empty listing then proves nothing. The outcome is
    /// [`Outcome::NotListedYet`], except for a creation that the provider makes idempotent.
    pub in_doubt: bool,
}

/// The change that an [`Order`] asks for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Creates an instance unless one with the tag exists, and completes an interrupted creation.
    Create {
        /// The machine's profile and overrides.
        spec: Box<MachineSpec>,
        /// The island to store with the tag.
        island: Option<String>,
        /// The enrolment key that the cluster has registered. The order is refused if the minion
        /// now derives another one, because the machine could not enrol.
        enrolment: Option<PublicKey>,
    },
    /// Destroys all instances with the tag.
    Destroy,
    /// Destroys the instances with the tag that have one of these ids, and no others.
    DestroyDuplicates(BTreeSet<String>),
    /// Starts the instances with the tag.
    Start,
    /// Shuts down the instances with the tag.
    Stop,
}

/// The result of one [`Order`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The change is complete, and these instances have the tag now.
    ///
    /// For [`Change::Destroy`], they are the instances that were destroyed. Those have stopped
    /// running, so their minions cannot present their keys again.
    Done(Vec<Instance>),
    /// Nothing was changed, because an instance may exist that the provider does not list yet.
    NotListedYet,
    /// Nothing was changed, because the provider is throttling or cannot be reached. The masters
    /// repeat the order.
    Unavailable(String),
    /// The provider may or may not have made the change. The masters repeat the order.
    Unknown(String),
    /// The change has failed for a reason that stays, such as a wrong image or a quota.
    Refused(String),
}
