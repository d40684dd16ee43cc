//! Reads cluster-wide data: the id and CA, the masters, settings, counts, and the stored replies to
//! requests.

use crate::command::{Applied, Reply};
use crate::error::StoreError;
use crate::machine;
use crate::table::request::StoredResponse;
use crate::table::{job, master, meta, request};
use crate::tables::Tables;
use saltern_model::settings::Settings;
use saltern_wire::cloud::bootstrap::Bootstrap;
use saltern_wire::crypto::threshold::Custody;
use saltern_wire::crypto::{PublicKey, Signed};
use saltern_wire::master::{MasterList, MasterState};
use saltern_wire::opaque::Opaque;
use saltern_wire::target::NodeGroups;
use saltern_wire::{ClusterId, LogIndex, LogicalTime, MasterId, MinionId, Ordinal, RequestId};
use std::sync::Arc;

/// The cluster's certificate authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateAuthority {
    /// The CA's public key.
    pub public_key: PublicKey,
    /// An encrypted value that only the current version of the secret that all masters share can
    /// decrypt. A master uses it to verify its copy of that secret.
    pub secret_check: Vec<u8>,
    /// The CA's X.509 certificate, in PEM format.
    pub certificate_pem: String,
}

/// A master that has been given an id. It is in the master list or is about to be added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedMaster {
    /// The master's id.
    pub master: MasterId,
    /// The master's name.
    pub name: String,
    /// The master's public key.
    pub public_key: PublicKey,
    /// The time at which the master was given its id.
    pub joined: LogicalTime,
    /// The master that this one replaces, because that master lost its data.
    pub replaces: Option<MasterId>,
    /// The BLAKE3 hash of the join token that the master used, if it used one.
    pub token: Option<[u8; 32]>,
    /// The master's state in the master list, or `None` while it is not listed. Until the master
    /// serves, it may repeat its join request to get the same response.
    pub state: Option<MasterState>,
}

impl JoinedMaster {
    /// Returns whether the master is listed and has finished joining, which includes catching up
    /// with the log.
    pub fn is_serving(&self) -> bool {
        self.state.is_some_and(|state| state != MasterState::Joining)
    }
}

/// The current and the desired version number (epoch) of the secret that all masters share. The
/// secret itself is never stored in the replicated state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SecretEpochs {
    /// The epoch of the current secret, which is the number of rotations so far.
    pub epoch: u64,
    /// The desired epoch. It is greater than `epoch` while a rotation is due.
    pub desired_epoch: u64,
}

/// The numbers of accepted minions, pending keys and open jobs in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of accepted minions.
    pub accepted: u64,
    /// The number of pending minion keys.
    pub pending: u64,
    /// The number of jobs that still wait for a return.
    pub open_jobs: u64,
}

impl Tables {
    /// Returns the current cluster settings.
    pub fn settings(&self) -> Arc<Settings> {
        Arc::clone(&self.live().index.settings)
    }

    /// Returns the cluster's node groups.
    pub fn nodegroups(&self) -> NodeGroups {
        self.live().index.settings.nodegroups.clone()
    }

    /// Returns the pillar keys by which every caller may target.
    pub fn pillar_target_keys(&self) -> saltern_wire::target::PillarKeys {
        self.live().index.settings.pillar_target_keys.clone().into()
    }

    /// Returns the minion that runs the ordinary states of orchestrations, if the cluster has one.
    pub fn orchestration_minion(&self) -> Option<MinionId> {
        MinionId::new(self.live().index.settings.orchestration_minion.as_str()).ok()
    }

    /// Returns the id under which new results name the master.
    pub fn salt_master_id(&self) -> String {
        self.live().index.settings.salt_master_id.clone()
    }

    /// Returns the settings for rendering states and pillar that differ from their defaults.
    pub fn master_options(&self) -> saltern_wire::Map {
        self.live().index.settings.master_options()
    }

    /// Returns the cluster's id, or `None` before the cluster is bootstrapped.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.live().index.ca.as_ref().map(|ca| ca.cluster)
    }

    /// Returns the cluster's CA, or `None` before the cluster is bootstrapped.
    pub fn ca(&self) -> Option<CertificateAuthority> {
        let row = self.live().index.ca.clone()?;
        Some(CertificateAuthority {
            public_key: row.public_key,
            secret_check: row.secret_check,
            certificate_pem: row.certificate_pem,
        })
    }

    /// Returns the current and the desired version number (epoch) of the secret that all masters
    /// share.
    ///
    /// Fails if the tables cannot be read.
    pub fn secret_epochs(&self) -> Result<SecretEpochs, StoreError> {
        self.read_checked(|live| {
            let row = meta::secrets(&live.kv)?;
            Ok(SecretEpochs { epoch: row.epoch, desired_epoch: row.wanted })
        })
    }

    /// Returns the cryptographic commitment to the next version of the secret that all masters
    /// share, while that version is being distributed to them. Returns `None` otherwise.
    ///
    /// Fails if the tables cannot be read.
    pub fn drawn_secret(&self) -> Result<Option<crate::secret::DrawnSecret>, StoreError> {
        self.read_checked(|live| Ok(meta::secrets(&live.kv)?.drawn))
    }

    /// Returns the record of who holds the CA's private key, or `None` before the cluster is
    /// bootstrapped.
    ///
    /// Fails if the tables cannot be read.
    pub fn ca_custody(&self) -> Result<Option<Custody>, StoreError> {
        self.read_checked(|live| meta::ca_custody(&live.kv))
    }

    /// Returns the next master list if one has been committed but not yet signed by the CA.
    ///
    /// Fails if the tables cannot be read.
    pub fn planned_master_list(&self) -> Result<Option<MasterList>, StoreError> {
        self.read_checked(|live| meta::plan(&live.kv))
    }

    /// Returns the current master list, signed by the CA, or `None` if there is none yet.
    pub fn master_list(&self) -> Option<Signed<MasterList>> {
        self.live().index.master_list.clone()
    }

    /// Returns the content of the current master list, or `None` if there is none yet.
    pub fn decoded_master_list(&self) -> Option<MasterList> {
        self.live().index.master_list.as_ref().and_then(decode_master_list)
    }

    /// Returns the current master list together with its content, or `None` if there is none yet.
    pub fn signed_and_decoded_master_list(&self) -> Option<(Signed<MasterList>, MasterList)> {
        let signed = self.master_list()?;
        let decoded = decode_master_list(&signed)?;
        Some((signed, decoded))
    }

    /// Returns the information with which new machines find the masters and their minion.
    ///
    /// Fails unless the cluster has a CA and a master list, which its first entry creates.
    pub fn bootstrap(&self) -> Result<Bootstrap, StoreError> {
        let master_list = self.decoded_master_list();
        let (Some(ca), Some(master_list)) = (self.ca(), master_list) else {
            return Err(StoreError::Corrupt {
                what: "the cluster state".into(),
                cause: "it has no CA or no master list".into(),
            });
        };

        let masters = master_list.masters.into_iter();
        let serving = masters.filter(|master| master.state != MasterState::Joining);
        let addresses = serving.map(|master| master.endpoints.session).collect();
        let binaries = self.binaries().into_iter().map(|each| (each.architecture, each.sha256));
        Ok(Bootstrap::new(addresses, ca.public_key.fingerprint(), binaries))
    }

    /// Returns all masters that have been given an id and are still on record, sorted by id.
    ///
    /// Fails if the tables cannot be read.
    pub fn masters(&self) -> Result<Vec<JoinedMaster>, StoreError> {
        self.read_checked(|live| {
            let rows = master::all(&live.kv)?;
            let master_list = live.index.master_list.as_ref().and_then(decode_master_list);
            let joined = |(master, row): (MasterId, master::MasterRow)| JoinedMaster {
                master,
                name: row.name,
                public_key: row.public_key,
                joined: row.joined,
                replaces: row.replaces,
                token: row.token,
                state: master_list.as_ref().and_then(|listed| Some(listed.master(master)?.state)),
            };
            Ok(rows.into_iter().map(joined).collect())
        })
    }

    /// Returns an id that no master has ever had, neither in this cluster nor in a copy of it that
    /// continued separately (as after a restore).
    pub fn fresh_master_id(&self) -> MasterId {
        machine::fresh_id(self.live().index.next_master)
    }

    /// Returns the expiry time of the join token with this hash, or `None` if the token is unknown
    /// or used up.
    ///
    /// Fails if the tables cannot be read.
    pub fn join_token_expiry(
        &self,
        secret_hash: &[u8; 32],
    ) -> Result<Option<LogicalTime>, StoreError> {
        self.read_checked(|live| Ok(master::token(&live.kv, secret_hash)?.map(|row| row.expires)))
    }

    /// Returns the numbers of accepted minions, pending keys and open jobs.
    pub fn counts(&self) -> Counts {
        let live = self.live();
        Counts {
            accepted: live.index.accepted.len(),
            pending: u64::from(live.index.pending.taken()),
            open_jobs: live.index.open.len() as u64,
        }
    }

    /// Returns the log index at which `request` was first applied, and the reply that it got.
    /// Returns `None` if it was never applied, or more than 24 hours ago.
    ///
    /// The reply is [`crate::command::CommandError::RequestIdReused`] if the id was used for a
    /// different request.
    ///
    /// Fails if the tables cannot be read.
    pub fn stored_reply(
        &self,
        request: RequestId,
    ) -> Result<Option<(LogIndex, Applied)>, StoreError> {
        self.read_checked(|live| {
            let Some(row) = request::get(&live.kv, request)? else { return Ok(None) };
            let applied = match row.response {
                StoredResponse::Whole(applied) => applied,
                StoredResponse::Opened(jid) => {
                    let expected =
                        job::get(&live.kv, jid)?.map(|row| row.expected).unwrap_or_default();
                    let names = expected
                        .iter()
                        .filter_map(|number| live.index.names.get(&Ordinal(number)).cloned());
                    let mut minions: Vec<_> = names.collect();
                    minions.sort_unstable();
                    Ok(Reply::Opened { jid, minions })
                }
            };
            Ok(Some((LogIndex(row.revision), applied)))
        })
    }

    /// Returns the [`crate::command::Proposal::api_response`] with which `request` was first
    /// applied. Returns `None` if it had none, or if [`Self::stored_reply`] has no success for it.
    ///
    /// Fails if the tables cannot be read.
    pub fn stored_api_response(&self, request: RequestId) -> Result<Option<Opaque>, StoreError> {
        self.read_checked(|live| {
            Ok(request::get(&live.kv, request)?.and_then(|row| row.api_response))
        })
    }

    /// Returns the next time at which something expires: a job offer, a retained job, a pending or
    /// denied minion key, a token or a request id. Returns `None` if nothing is due to expire.
    ///
    /// An idle leader commits a `Tick` command, which performs the expiry, once this time has
    /// passed.
    ///
    /// Fails if the tables cannot be read.
    pub fn next_due(&self) -> Result<Option<LogicalTime>, StoreError> {
        self.read_checked(|live| machine::next_due(&live.kv, &live.index))
    }
}

/// Decodes the master list of the index. That succeeds, because the list was decoded before it was
/// stored, and again when it was loaded.
fn decode_master_list(signed: &Signed<MasterList>) -> Option<MasterList> {
    signed.decode_unverified().ok()
}
