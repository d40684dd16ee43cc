//! The cluster's CA: a key that no master has, and with which a majority of them signs.
//!
//! ```text
//!   something is to be signed ─▶ each signer works out the bytes from its own truth ─▶ one signature        (signing)
//!   the voters change ─▶ each new holder asks each dealer for its part ─▶ its share is on its disk            (sharing)
//!   a new directory   ─▶ decided on: Plan ─▶ signed ─▶ in place: Directory                                    (directory)
//! ```
//!
//! The key is shared out among the voters ([`saltern_wire::crypto::threshold`]). Whole it stands in one file, the root key, which
//! `init` writes for the safe, and with the only master of a cluster of one.
//!
//! **Invariants.** A master signs what the log has decided, never bytes that it is sent: one that was broken into gets a signature
//! for nothing that the others did not take into the truth. Before it signs, it makes sure that it knows everything that was
//! acknowledged anywhere. The disks of fewer masters than a majority sign nothing, whether or not those masters are still ones.

pub(crate) mod directory;
pub mod root_key;
pub(crate) mod sharing;
pub(crate) mod signing;

use crate::pki::Bearer;
use saltern_store::State;
use saltern_wire::MasterId;
use saltern_wire::crypto::{PublicKey, Signed};
use saltern_wire::freshness::Newest;
use saltern_wire::master::{Certificate, Directory};
use serde::{Deserialize, Serialize};

/// What the masters sign together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wanted {
    /// The certificate that a master shows in sessions. It has an id, and may be on its way into the directory.
    Certificate(MasterId),
    /// The X.509 certificate of a master of the directory.
    Tls(MasterId),
    /// The directory that was decided on, by its generation and version.
    Directory(u64, u64),
    /// That the directory in place is the newest one, for minions that asked.
    Newest(Newest),
}

/// No majority of the masters signed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a majority of the masters did not sign with the CA's key: {0}")]
pub struct Unsigned(pub String);

impl Wanted {
    /// The bytes to sign, as `state` has them. An error says why this truth wants no such signature.
    pub fn message(&self, state: &State) -> Result<Vec<u8>, String> {
        match self {
            Self::Certificate(master) => Ok(Signed::message(&certificate_of(state, *master)?)),
            Self::Tls(master) => {
                let (directory, ca) = (in_place(state)?, ca_of(state)?);
                let record =
                    directory.master(*master).ok_or_else(|| format!("the directory does not name {master}"))?;
                let (cluster, public_key, endpoints) = (directory.cluster, &record.public_key, &record.endpoints);
                let bearer = Bearer { cluster, master: *master, public_key, endpoints };
                bearer.tls_message(&ca).map_err(|error| error.to_string())
            }
            Self::Directory(generation, version) => {
                let planned = state.planned_directory().map_err(|error| error.to_string())?;
                let wanted = planned.filter(|next| (next.generation, next.version) == (*generation, *version));
                let missing = || format!("no directory {generation}.{version} waits to be signed");
                wanted.map(|next| Signed::message(&next)).ok_or_else(missing)
            }
            Self::Newest(newest) => {
                let directory = in_place(state)?;
                let held = (directory.generation, directory.version);
                if (newest.cluster, newest.directory) != (directory.cluster, held) {
                    return Err(format!("the newest directory is {}.{}", held.0, held.1));
                }
                let setting = state.settings().auth_max_stale_seconds;
                if newest.age_seconds_max != setting {
                    return Err(format!("auth_max_stale_seconds is {setting}, not {}", newest.age_seconds_max));
                }
                Ok(Signed::message(newest))
            }
        }
    }
}

/// The certificate of a master that was given an id.
pub(crate) fn certificate_of(state: &State, master: MasterId) -> Result<Certificate, String> {
    let directory = in_place(state)?;
    let joined = state.masters().map_err(|error| error.to_string())?.into_iter().find(|row| row.master == master);
    let row = joined.ok_or_else(|| format!("no master has the id {master}"))?;
    let (cluster, generation) = (directory.cluster, directory.generation);
    Ok(Certificate { cluster, master, name: row.name, public_key: row.public_key, generation })
}

fn in_place(state: &State) -> Result<Directory, String> {
    let signed = state.directory().ok_or("there is no cluster yet")?;
    signed.peek().map_err(|error| format!("the directory: {error}"))
}

fn ca_of(state: &State) -> Result<PublicKey, String> {
    Ok(state.ca().ok_or("there is no cluster yet")?.public_key)
}
