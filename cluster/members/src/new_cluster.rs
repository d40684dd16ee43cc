//! One master carries a truth on alone, under a higher generation: after a restore, and after the
//! others were lost for good.
//!
//! What both have in common stands here: the credentials of that master, the master list that names
//! it alone, and the command that puts it in place. Everything is made before anything is written.

use crate::bootstrap::WEIGHT_ORDINARY;
use saltern_config::Config;
use saltern_consensus::pki::ring::Keyring;
use saltern_consensus::pki::secrets::recover;
use saltern_consensus::pki::{Authority, Credentials, PkiError, certificate_from_pem};
use saltern_store::command::{Command, MasterCommand, Proposal};
use saltern_store::pillar::SealedSecret;
use saltern_wire::crypto::Identity;
use saltern_wire::io::{Entropy, draw};
use saltern_wire::level::LEVEL;
use saltern_wire::master::{MasterList, MasterRecord, MasterState, Role};
use saltern_wire::{ClusterId, LogicalTime, MasterId, RequestId};
use std::sync::Arc;
use zeroize::Zeroizing;

/// What is to be carried on, and by whom.
pub struct NewCluster {
    /// Which cluster it is from now on.
    pub cluster: ClusterId,
    /// Clusters whose minions follow, the latest one first.
    pub succeeds: Vec<ClusterId>,
    /// Above every earlier one.
    pub generation: u64,
    /// The master's id.
    pub master: MasterId,
    /// Its name.
    pub name: String,
    /// Its key.
    pub identity: Arc<Identity>,
    /// The CA of all these clusters, with all of its key.
    pub authority: Authority,
    /// The number under which this master holds that key, above that of every sharing before.
    pub sharing: u64,
    /// Its X.509 certificate, PEM.
    pub ca_certificate_pem: String,
    /// Seals secret values of the truth.
    pub state_secret: Zeroizing<[u8; 32]>,
    /// The secrets of the truth, which the new state secret has to open.
    pub secrets: Vec<SealedSecret>,
    /// The wall clock: the truth's time jumps there, so that no job gets a name that an earlier one
    /// had.
    pub now: LogicalTime,
}

impl NewCluster {
    /// The credentials of the master, and the proposal that its log gets.
    pub fn prepare(
        self,
        config: &Config,
        entropy: &dyn Entropy,
    ) -> Result<(Credentials, Proposal), PkiError> {
        let Self {
            cluster,
            succeeds,
            generation,
            master,
            name,
            identity,
            authority,
            sharing,
            ca_certificate_pem,
            state_secret,
            secrets,
            now,
        } = self;

        let public_key = identity.public_key();
        let endpoints = config.endpoints();
        let certificate = authority.certify(master, &name, public_key, generation);
        let record = MasterRecord {
            id: master,
            name: name.clone(),
            state: MasterState::Active,
            endpoints: endpoints.clone(),
            region: config.region.clone(),
            zone: config.zone.clone(),
            weight: WEIGHT_ORDINARY,
            certificate: certificate.clone(),
            public_key,
            role: Role::Voter,
        };

        let masters = vec![record];
        let master_list =
            MasterList { cluster, generation, version: 1, masters, succeeds, retired: Vec::new() };
        let master_list = authority.sign_master_list(&master_list);
        let tls_certificate_pem = authority.tls_certificate_pem(master, &public_key, &endpoints)?;

        let force_new_cluster = MasterCommand::ForceNewCluster {
            cluster,
            ca_certificate_pem: ca_certificate_pem.clone(),
            secret_check: recover(authority.key(), &secrets, &state_secret, entropy),
            ca: Some(authority.public_key()),
            level: LEVEL,
            master_list: master_list.clone(),
        };

        let proposal = Proposal {
            request: Some(RequestId::from_bytes(draw(entropy))),
            by: master,
            stamp: now,
            command: Command::Master(force_new_cluster),
            actor: None,
        };

        let credentials = Credentials {
            cluster,
            master,
            name,
            endpoints,
            region: config.region.clone(),
            zone: config.zone.clone(),
            identity,
            certificate,
            ca: authority.public_key(),
            ca_certificate: certificate_from_pem("the CA certificate", &ca_certificate_pem)?,
            ca_certificate_pem,
            tls_certificate: certificate_from_pem("the master certificate", &tls_certificate_pem)?,
            tls_certificate_pem,
            ring: Keyring::new(&state_secret),
            shares: Keyring::of_shares(Some((sharing, authority.key()))),
            state_secret,
            master_list,
        };

        Ok((credentials, proposal))
    }
}

/// Whether `master_list` is one that a [`NewCluster`] made for `master`: it names that one alone,
/// and is not a first one.
pub fn is_alone(master_list: &MasterList, master: MasterId) -> bool {
    let [only] = master_list.masters.as_slice() else { return false };
    only.id == master && master_list.version == 1 && master_list.generation > 1
}
