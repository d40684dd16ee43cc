//! The few words that the state machine stores: the names of actors that are not operators, and
//! fixed values in the data of events.
//!
//! These are identifiers, like the tag of an event. Rows are compared with them, and rules and
//! filters match them. Changing one needs a new feature level. Anything that explains belongs into
//! a refusal, a reason or an audit target instead.

use saltern_model::automation::AutomationId;
use saltern_wire::id::TokenId;
use saltern_wire::{MasterId, MinionId, Value};

/// The user under whose name the cluster itself ends jobs.
pub(crate) const CLUSTER_USER: &str = "the cluster";

/// The name of an operator whose own name is not known.
pub(super) const UNKNOWN_OPERATOR: &str = "an operator";

/// The creator of a token that stands for a user.
pub(super) const SIGN_IN: &str = "sign-in";

/// The name of the secret that holds the gateway's private key.
pub(super) const GATEWAY_KEY: &str = "gateway key";

/// Returns the name of a master that acts on its own.
pub(super) fn master(id: MasterId) -> String {
    format!("master {id}")
}

/// Returns the name of a minion that starts a job on its peers.
pub(super) fn minion(id: &MinionId) -> String {
    format!("minion {id}")
}

/// Returns the name of an automation of the kind `noun`, such as `rule restart`.
pub(super) fn automation(noun: &str, id: &AutomationId) -> String {
    format!("{noun} {id}")
}

/// Returns the name of a token whose row is gone.
pub(super) fn token(id: TokenId) -> String {
    format!("token {id}")
}

/// Returns the name under which an enrolment token accepts a key.
pub(super) fn enrolment_token(id: TokenId) -> String {
    format!("enrolment token {id}")
}

/// Returns the name under which the value of `grain` accepts a key.
pub(super) fn autosign_grain(grain: &str) -> String {
    format!("autosign_grains {grain}")
}

/// Returns the marker that replaces a value of `bytes` bytes, which is too large to store.
pub(super) fn omitted(bytes: u64) -> Value {
    format!("<{bytes} bytes omitted>").into()
}

/// Returns the field `event` of Salt's event `salt/cloud/<name>/<stage>`.
pub(super) fn cloud_event(stage: &str) -> String {
    if stage == "creating" { "starting create".into() } else { format!("{stage} instance") }
}
