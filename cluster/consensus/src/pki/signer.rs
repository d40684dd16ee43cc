//! This master's part in signatures with the CA's key: its shares, what it has committed to, and
//! what it agrees to sign.

use super::Bearer;
use super::ring::Keyring;
use parking_lot::{Mutex, MutexGuard};
use saltern_store::{StoreError, Tables};
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::{Commitment, Nonces, Share, ThresholdError};
use saltern_wire::crypto::{PublicKey, Signed};
use saltern_wire::freshness::Newest;
use saltern_wire::master::{Certificate, MasterList};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The reasons why a master does not sign with the CA's key, or does not share that key out.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The cluster has not been bootstrapped.
    #[error("there is no cluster yet")]
    NoCluster,
    /// A step of the threshold cryptography failed.
    #[error(transparent)]
    Threshold(#[from] ThresholdError),
    /// This master's share of the key is missing or damaged.
    #[error("{0}")]
    Share(String),
    /// The request does not agree with this master's replicated state.
    #[error("{0}")]
    Rejected(String),
    /// The masters that are needed did not answer, or answered wrongly. A later attempt may
    /// succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// Signatures that one master has begun here and not finished. If it begins more, it loses its own
/// oldest.
const BEGUN_MAX: usize = 256;

/// This master's part in signatures.
pub struct Signer {
    shares: Arc<Keyring>,
    begun: Mutex<Begun>,
    /// Masters that have lost their share, this one included, with the number of its sharing.
    lost: Mutex<BTreeMap<MasterId, u64>>,
    /// How many attempts at a sharing each dealer has spoilt since this master last completed one
    /// as the leader.
    dealer_failures: Mutex<BTreeMap<MasterId, u32>>,
}

/// What was committed to, by asking master and number.
#[derive(Default)]
struct Begun {
    next: u64,
    open: BTreeMap<MasterId, BTreeMap<u64, Nonces>>,
}

/// A signer is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Began {
    /// What to name when the signature is finished.
    pub number: u64,
    /// What the signer committed to.
    pub commitment: Commitment,
}

/// Asks a signer for its part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finish {
    /// What the signer called it.
    pub number: u64,
    /// What to sign.
    pub wanted: Signable,
    /// All signers, with what they committed to.
    pub commitments: BTreeMap<MasterId, Commitment>,
}

impl Signer {
    /// With the shares that this master holds.
    pub fn new(shares: Arc<Keyring>) -> Self {
        Self {
            shares,
            begun: Mutex::default(),
            lost: Mutex::default(),
            dealer_failures: Mutex::default(),
        }
    }

    /// Locks the count of failures of each dealer.
    pub(crate) fn dealer_failures(&self) -> MutexGuard<'_, BTreeMap<MasterId, u32>> {
        self.dealer_failures.lock()
    }

    /// The sharing whose share `master` has lost, as it said last.
    pub fn lost_share(&self, master: MasterId) -> Option<u64> {
        self.lost.lock().get(&master).copied()
    }

    /// Takes in what `master` says of its share.
    pub fn handle_lost_share(&self, master: MasterId, sharing: Option<u64>) {
        let mut lost = self.lost.lock();
        match sharing {
            Some(number) => lost.insert(master, number),
            None => lost.remove(&master),
        };
    }

    /// The shares that this master holds.
    pub fn shares(&self) -> &Arc<Keyring> {
        &self.shares
    }

    /// This master's share of the sharing `number`.
    pub fn share(&self, number: u64) -> Result<Share, CaError> {
        let held = self.shares.candidate(number);
        let held = held.ok_or_else(|| {
            CaError::Share(format!("this master holds no share of the sharing {number}"))
        })?;
        Ok(Share::from_bytes(&held)?)
    }

    /// Keeps what this master committed to for `asker`, under the number that is returned.
    pub(crate) fn keep_nonces(&self, asker: MasterId, nonces: Nonces) -> u64 {
        let mut begun = self.begun.lock();
        begun.next += 1;
        let number = begun.next;
        let open = begun.open.entry(asker).or_default();
        open.insert(number, nonces);
        if open.len() > BEGUN_MAX {
            open.pop_first();
        }
        number
    }

    pub(crate) fn take_nonces(&self, asker: MasterId, number: u64) -> Option<Nonces> {
        self.begun.lock().open.get_mut(&asker)?.remove(&number)
    }
}

/// What the masters sign together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Signable {
    /// The certificate that a master shows in sessions. It has an id, and may be on its way into
    /// the master list.
    Certificate(MasterId),
    /// The X.509 certificate of a master of the master list.
    Tls(MasterId),
    /// The master list that was decided on, by its generation and version.
    #[serde(rename = "Directory")]
    MasterList(u64, u64),
    /// That the master list in place is the newest one, for minions that asked.
    Newest(Newest),
}

impl Signable {
    /// The bytes to sign, as `state` has them. An error says why this truth wants no such
    /// signature.
    pub fn message(&self, state: &Tables) -> Result<Vec<u8>, CaError> {
        match self {
            Self::Certificate(master) => Ok(Signed::message(&certificate_of(state, *master)?)),
            Self::Tls(master) => {
                let master_list = in_place(state)?;
                let ca = ca_of(state)?;
                let record = master_list.master(*master).ok_or_else(|| {
                    CaError::Rejected(format!("the master list does not name {master}"))
                })?;
                let cluster = master_list.cluster;
                let public_key = &record.public_key;
                let endpoints = &record.endpoints;
                let bearer = Bearer { cluster, master: *master, public_key, endpoints };
                bearer.tls_message(&ca).map_err(|error| CaError::Rejected(error.to_string()))
            }
            Self::MasterList(generation, version) => {
                let planned = state.planned_master_list()?;
                let wanted = planned
                    .filter(|next| (next.generation, next.version) == (*generation, *version));
                let missing = || {
                    CaError::Rejected(format!(
                        "no master list {generation}.{version} waits to be signed"
                    ))
                };
                wanted.map(|next| Signed::message(&next)).ok_or_else(missing)
            }
            Self::Newest(newest) => {
                let master_list = in_place(state)?;
                let held = (master_list.generation, master_list.version);
                if (newest.cluster, newest.master_list) != (master_list.cluster, held) {
                    return Err(CaError::Rejected(format!(
                        "the newest master list is {}.{}",
                        held.0, held.1
                    )));
                }

                let setting = state.settings().auth_max_stale_seconds;
                if newest.age_seconds_max != setting {
                    return Err(CaError::Rejected(format!(
                        "auth_max_stale_seconds is {setting}, not {}",
                        newest.age_seconds_max
                    )));
                }

                Ok(Signed::message(newest))
            }
        }
    }
}

/// The certificate of a master that was given an id.
pub fn certificate_of(state: &Tables, master: MasterId) -> Result<Certificate, CaError> {
    let master_list = in_place(state)?;
    let joined = state.masters()?.into_iter().find(|row| row.master == master);
    let row = joined.ok_or_else(|| CaError::Rejected(format!("no master has the id {master}")))?;
    let cluster = master_list.cluster;
    let generation = master_list.generation;
    Ok(Certificate { cluster, master, name: row.name, public_key: row.public_key, generation })
}

pub(crate) fn in_place(state: &Tables) -> Result<MasterList, CaError> {
    let signed = state.master_list().ok_or(CaError::NoCluster)?;
    signed.peek().map_err(|error| CaError::Rejected(format!("the master list: {error}")))
}

pub(crate) fn ca_of(state: &Tables) -> Result<PublicKey, CaError> {
    Ok(state.ca().ok_or(CaError::NoCluster)?.public_key)
}
