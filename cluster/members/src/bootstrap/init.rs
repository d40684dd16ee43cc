//! `saltern-master init`: makes a cluster out of nothing, on this machine's disk only.

use super::BootstrapError;
use saltern_config::Config;
use saltern_consensus::ca::root_key::RootKey;
use saltern_consensus::pki::ring::{Keyring, check_of};
use saltern_consensus::pki::{Authority, Credentials, certificate_from_pem};
use saltern_store::command::{Command, MasterCommand, Proposal};
use saltern_wire::crypto::{Fingerprint, Identity};
use saltern_wire::io::{Clock, Disk, Entropy, draw};
use saltern_wire::master::{MasterList, MasterRecord, MasterState};
use saltern_wire::{ClusterId, LogicalTime, MasterId, RequestId};
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The first master's id. Ids rise from here and are never reused.
pub const FIRST_MASTER: MasterId = MasterId(1);

/// The share of minions of an ordinary master.
pub const WEIGHT_ORDINARY: u32 = 100;

/// The number under which the first master holds all of the CA's key.
const SHARING_FIRST: u64 = 1;

/// The generation of a new cluster. It rises on restore and recovery.
const GENERATION_FIRST: u64 = 1;

/// What was bootstrapped. Its `Display` is what the operator reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootstrapped {
    /// Which cluster.
    pub cluster: ClusterId,
    /// The first master's name.
    pub name: String,
    /// What minions pin.
    pub ca_fingerprint: Fingerprint,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Where the API's bearer token is.
    pub api_token_file: PathBuf,
}

impl fmt::Display for Bootstrapped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster         {}", self.cluster)?;
        writeln!(f, "master          {} ({})", self.name, FIRST_MASTER)?;
        writeln!(f, "CA fingerprint  {}", self.ca_fingerprint)?;
        writeln!(f, "data directory  {}", self.data_dir.display())?;
        writeln!(f, "API token       {}", self.api_token_file.display())?;
        writeln!(f)?;
        writeln!(f, "Start it with the same configuration:")?;
        writeln!(f, "    saltern-master run")?;
        writeln!(f, "Then let other masters join:")?;
        writeln!(f, "    saltern cluster join-token      # here; prints a token")?;
        writeln!(f, "    saltern-master join             # there; it asks for the token")?;
        writeln!(f, "Minions trust it by this line in their configuration:")?;
        write!(f, "    ca_fingerprint: {}", self.ca_fingerprint)
    }
}

/// Makes the cluster's secrets and the first master's data directory, with the proposal that the
/// first `run` carries into the log. The caller has put `root_key` into the safe.
pub fn init(
    config: &Config,
    root_key: RootKey,
    disk: &dyn Disk,
    entropy: &dyn Entropy,
    clock: &dyn Clock,
) -> Result<Bootstrapped, BootstrapError> {
    super::require_vacant(disk, &config.data_dir)?;
    let cluster = root_key.cluster;
    let authority = Authority::new(cluster, root_key.key);
    let state_secret: Zeroizing<[u8; 32]> = Zeroizing::new(draw(entropy));
    let identity = Identity::from_seed(*Zeroizing::new(draw(entropy)));

    let public_key = identity.public_key();
    let endpoints = config.endpoints();
    let certificate = authority.certify(FIRST_MASTER, &config.id, public_key, GENERATION_FIRST);
    let record = MasterRecord {
        id: FIRST_MASTER,
        name: config.id.clone(),
        state: MasterState::Active,
        endpoints: endpoints.clone(),
        region: config.region.clone(),
        zone: config.zone.clone(),
        weight: WEIGHT_ORDINARY,
        certificate: certificate.clone(),
        public_key,
        role: saltern_wire::master::Role::Voter,
    };

    let master_list = authority.sign_master_list(&MasterList {
        cluster,
        generation: GENERATION_FIRST,
        version: 1,
        masters: vec![record],
        succeeds: Vec::new(),
        retired: Vec::new(),
    });

    let ca_certificate_pem = authority.certificate_pem()?;
    let tls_certificate_pem =
        authority.tls_certificate_pem(FIRST_MASTER, &public_key, &endpoints)?;

    let bootstrap = MasterCommand::Bootstrap {
        cluster,
        ca: authority.public_key(),
        secret_check: check_of(&state_secret, entropy),
        ca_certificate_pem: ca_certificate_pem.clone(),
        master_list: master_list.clone(),
        settings: Box::new(config.seeds.clone()),
        level: saltern_wire::level::LEVEL,
    };

    let proposal = Proposal {
        request: Some(RequestId::from_bytes(draw(entropy))),
        by: FIRST_MASTER,
        stamp: LogicalTime::from_unix_micros(clock.wall_unix_micros()),
        command: Command::Master(bootstrap),
        actor: None,
    };

    let credentials = Credentials {
        cluster,
        master: FIRST_MASTER,
        name: config.id.clone(),
        endpoints,
        region: config.region.clone(),
        zone: config.zone.clone(),
        identity: Arc::new(identity),
        certificate,
        ca: authority.public_key(),
        ca_certificate: certificate_from_pem("the new CA certificate", &ca_certificate_pem)?,
        ca_certificate_pem,
        tls_certificate: certificate_from_pem("the new master certificate", &tls_certificate_pem)?,
        tls_certificate_pem,
        ring: Keyring::new(&state_secret),
        shares: Keyring::of_shares(Some((SHARING_FIRST, authority.key()))),
        state_secret,
        master_list,
    };

    super::prepare(disk, entropy, config, &credentials, Some(&proposal))?;
    Ok(Bootstrapped {
        cluster,
        name: config.id.clone(),
        ca_fingerprint: authority.public_key().fingerprint(),
        data_dir: config.data_dir.clone(),
        api_token_file: config.api_token_file.clone(),
    })
}
