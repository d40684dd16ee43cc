//! One master's role in threshold signatures with the CA's key. This covers its key shares, the
//! nonces of signatures in progress, and the statements that it is willing to sign.

use super::CertificateSubject;
use super::keyring::Keyring;
use saltern_store::{StoreError, Tables};
use saltern_system::lock::{Mutex, MutexGuard};
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::{Commitment, Nonces, Share, ThresholdError};
use saltern_wire::crypto::{PublicKey, Signed};
use saltern_wire::freshness::FreshnessStatement;
use saltern_wire::master::{Certificate, MasterList};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The reason why a master could not sign with the CA's key or redistribute its shares.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The cluster has not been bootstrapped.
    #[error(
        "this master has no cluster state yet; wait until it has caught up with the other masters"
    )]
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
    /// The required masters did not respond, or sent wrong data. A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// The maximum number of unfinished signatures that this master tracks for each requesting master.
/// Beyond that, the requester's oldest one is dropped, so other requesters are unaffected.
const PENDING_SIGNATURES_MAX: usize = 256;

/// A master's local state for threshold signatures with the CA's key, including its key shares and
/// the nonces of signatures in progress.
pub struct Signer {
    shares: Arc<Keyring>,
    pending: Mutex<PendingSignatures>,
    /// The masters that have lost their share of the CA's key, possibly including this one, each
    /// with the number of the key distribution that the share belonged to.
    lost: Mutex<BTreeMap<MasterId, u64>>,
    /// The number of times that each master has failed to hand out its parts of new CA key shares,
    /// since this master, as the leader, last redistributed the key successfully.
    dealer_failures: Mutex<BTreeMap<MasterId, u32>>,
}

/// The one-time nonces of signatures that have begun but not finished, by requesting master and
/// signature number.
#[derive(Default)]
struct PendingSignatures {
    /// The most recently assigned signature number.
    last_number: u64,
    nonces: BTreeMap<MasterId, BTreeMap<u64, Nonces>>,
}

/// A signer's response in the first round of a threshold signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginSignatureReply {
    /// The number that identifies this signature in the second round.
    pub number: u64,
    /// The signer's commitment to its one-time nonces.
    pub commitment: Commitment,
}

/// The request for a signer's partial signature, in the second round of a threshold signature.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishSignatureRequest {
    /// The number that the signer assigned to this signature in the first round.
    pub number: u64,
    /// The statement to sign.
    pub wanted: Signable,
    /// The nonce commitments of all participating signers.
    pub commitments: BTreeMap<MasterId, Commitment>,
}

impl Signer {
    /// Creates the signing state for a master that holds the CA key shares in `shares`.
    pub fn new(shares: Arc<Keyring>) -> Self {
        Self {
            shares,
            pending: Mutex::default(),
            lost: Mutex::default(),
            dealer_failures: Mutex::default(),
        }
    }

    /// Locks and returns the failure count of each dealer, a master that hands out parts of new CA
    /// key shares.
    pub(crate) fn dealer_failures(&self) -> MutexGuard<'_, BTreeMap<MasterId, u32>> {
        self.dealer_failures.lock()
    }

    /// Returns the number of the key distribution from which `master` last reported its CA key
    /// share as lost, or `None` if it reported no loss.
    pub fn lost_share(&self, master: MasterId) -> Option<u64> {
        self.lost.lock().get(&master).copied()
    }

    /// Records that `master` has lost its CA key share from the key distribution with the number
    /// `sharing`. `None` clears the record.
    pub fn handle_lost_share(&self, master: MasterId, sharing: Option<u64>) {
        let mut lost = self.lost.lock();
        match sharing {
            Some(number) => lost.insert(master, number),
            None => lost.remove(&master),
        };
    }

    /// Returns the keyring with this master's shares of the CA's key.
    pub fn shares(&self) -> &Arc<Keyring> {
        &self.shares
    }

    /// Returns this master's share of the CA's key from key distribution `number`. The number rises
    /// whenever the key is redistributed.
    ///
    /// Fails if this master has no such share, or if the stored bytes are not a valid share.
    pub fn share(&self, number: u64) -> Result<Share, CaError> {
        let bytes = self.shares.find_by_epoch(number);
        let bytes = bytes.ok_or_else(|| {
            CaError::Share(format!(
                "this master has no share of the CA key (distribution {number}), so it cannot \
                 help to sign; if this persists, run `saltern doctor`"
            ))
        })?;
        Ok(Share::from_bytes(&bytes)?)
    }

    /// Stores the `nonces` for a signature that the master `requester` has begun, and returns the
    /// number that identifies the signature.
    pub(crate) fn store_nonces(&self, requester: MasterId, nonces: Nonces) -> u64 {
        let mut pending = self.pending.lock();
        pending.last_number += 1;
        let number = pending.last_number;
        let by_number = pending.nonces.entry(requester).or_default();
        by_number.insert(number, nonces);
        if by_number.len() > PENDING_SIGNATURES_MAX {
            by_number.pop_first();
        }
        number
    }

    /// Removes and returns the nonces of signature `number` of `requester`, so that they can be
    /// used only once. Returns `None` if there are none.
    pub(crate) fn take_nonces(&self, requester: MasterId, number: u64) -> Option<Nonces> {
        self.pending.lock().nonces.get_mut(&requester)?.remove(&number)
    }
}

/// A statement that a majority of the masters can sign with the CA's key. Each signer checks the
/// statement against its own tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Signable {
    /// The certificate that a master presents in sessions with minions. The master must have been
    /// assigned an id, but need not be in the master list yet.
    Certificate(MasterId),
    /// The X.509 certificate of a master that is in the master list.
    Tls(MasterId),
    /// The planned master list with this generation and version.
    MasterList(u64, u64),
    /// An attestation, for minions that request it, that the current master list is the newest one.
    Newest(FreshnessStatement),
}

impl Signable {
    /// Returns the bytes to sign for this statement, derived from this master's own `tables`.
    ///
    /// Fails with `Rejected` if the tables do not support the statement, for example because the
    /// master is unknown or the master list is not the planned one. Also fails if the cluster is
    /// not bootstrapped or the tables cannot be read.
    pub fn message(&self, tables: &Tables) -> Result<Vec<u8>, CaError> {
        match self {
            // A master's certificate in the cluster's own format.
            Self::Certificate(master) => Ok(Signed::message(&certificate_of(tables, *master)?)),
            // A master's X.509 certificate for TLS.
            Self::Tls(master) => {
                let master_list = current_master_list(tables)?;
                let ca = ca_public_key(tables)?;
                let record = master_list.master(*master).ok_or_else(|| {
                    CaError::Rejected(format!(
                        "refused to sign a certificate for master {master}, which is not in the \
                         master list; if that master should be a member, run `saltern-master \
                         join` on it with a new token"
                    ))
                })?;
                let cluster = master_list.cluster;
                let public_key = &record.public_key;
                let endpoints = &record.endpoints;
                let subject =
                    CertificateSubject { cluster, master: *master, public_key, endpoints };
                subject.tls_message(&ca).map_err(|error| CaError::Rejected(error.to_string()))
            }

            // The next master list, which must already be planned in the log.
            Self::MasterList(generation, version) => {
                let planned = tables.planned_master_list()?;
                let matching = planned
                    .filter(|next| (next.generation, next.version) == (*generation, *version));
                let missing = || {
                    CaError::Rejected(format!(
                        "refused to sign master list {generation}.{version}, because that version \
                         is not waiting for a signature; no action is needed unless this repeats"
                    ))
                };
                matching.map(|next| Signed::message(&next)).ok_or_else(missing)
            }

            // A statement for minions that says which master list is the newest.
            Self::Newest(newest) => {
                // Attest only to the current master list, and only with the configured maximum age.
                let master_list = current_master_list(tables)?;
                let current = (master_list.generation, master_list.version);
                if (newest.cluster, newest.master_list) != (master_list.cluster, current) {
                    return Err(CaError::Rejected(format!(
                        "refused to sign an outdated statement about the master list: the current \
                         version is {}.{}; no action is needed unless this repeats",
                        current.0, current.1
                    )));
                }

                let setting = tables.settings().auth_max_stale_seconds;
                if newest.age_seconds_max != setting {
                    return Err(CaError::Rejected(format!(
                        "refused to sign a statement about the master list: the setting \
                         auth_max_stale_seconds is {setting}, but the request has {}; no action \
                         is needed if the setting has just been changed",
                        newest.age_seconds_max
                    )));
                }

                Ok(Signed::message(newest))
            }
        }
    }
}

/// Builds the unsigned session certificate of `master` from the record of its joining.
///
/// Fails with `Rejected` if no master was assigned this id. Also fails if the cluster is not
/// bootstrapped or the tables cannot be read.
pub fn certificate_of(tables: &Tables, master: MasterId) -> Result<Certificate, CaError> {
    let master_list = current_master_list(tables)?;
    let joined = tables.masters()?.into_iter().find(|row| row.master == master);
    let row = joined.ok_or_else(|| {
        CaError::Rejected(format!(
            "refused to sign a certificate for master {master}: no master has that id; check the \
             masters with `saltern cluster status`"
        ))
    })?;
    let cluster = master_list.cluster;
    let generation = master_list.generation;
    Ok(Certificate { cluster, master, name: row.name, public_key: row.public_key, generation })
}

/// Returns the master list that is currently in effect. Fails if the cluster is not bootstrapped.
pub(crate) fn current_master_list(tables: &Tables) -> Result<MasterList, CaError> {
    tables.decoded_master_list().ok_or(CaError::NoCluster)
}

/// Returns the public key of the cluster's CA. Fails if the cluster is not bootstrapped.
pub(crate) fn ca_public_key(tables: &Tables) -> Result<PublicKey, CaError> {
    Ok(tables.ca().ok_or(CaError::NoCluster)?.public_key)
}
