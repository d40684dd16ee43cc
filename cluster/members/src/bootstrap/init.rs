//! `saltern-master init`, which creates a new cluster. It works only on the local disk.

use super::BootstrapError;
use saltern_config::Config;
use saltern_consensus::ca::root_key::RootKey;
use saltern_consensus::pki::keyring::{Keyring, make_secret_check};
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

/// The id of a cluster's first master. Later ids count up from it and are never reused.
pub const FIRST_MASTER: MasterId = MasterId(1);

/// The default weight of a master, which determines its relative share of the minions.
pub const DEFAULT_MASTER_WEIGHT: u32 = 100;

/// The number of the initial sharing of the CA key, in which the first master holds the complete
/// key. Each later split of the key into shares gets a higher number.
const SHARING_FIRST: u64 = 1;

/// The generation of a new cluster. A restore or a recovery raises the generation.
const GENERATION_FIRST: u64 = 1;

/// The result of creating a cluster. Its `Display` output is the report for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootstrapped {
    /// The new cluster's id.
    pub cluster: ClusterId,
    /// The first master's name.
    pub name: String,
    /// The fingerprint of the cluster's CA, which minions pin in their configuration.
    pub ca_fingerprint: Fingerprint,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The path of the file that contains the API's bearer token.
    pub api_token_file: PathBuf,
}

impl fmt::Display for Bootstrapped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster         {}", self.cluster)?;
        writeln!(f, "master          {} ({})", self.name, FIRST_MASTER)?;
        writeln!(f, "CA fingerprint  {}", self.ca_fingerprint)?;
        writeln!(f, "data directory  {}", self.data_dir.display())?;
        writeln!(f, "bootstrap token {}", self.api_token_file.display())?;
        writeln!(f)?;
        writeln!(f, "Start this master with the same configuration:")?;
        writeln!(f, "{}", super::START_COMMANDS)?;
        writeln!(f, "Then join the other masters:")?;
        writeln!(f, "    saltern cluster join-token      # on this master; prints a token")?;
        writeln!(
            f,
            "    saltern-master join             # on the new master; prompts for the token"
        )?;
        writeln!(
            f,
            "Add this line to each minion's configuration, so that it trusts the cluster:"
        )?;
        write!(f, "    ca_fingerprint: {}", self.ca_fingerprint)
    }
}

/// Generates a new cluster's secrets and writes the first master's data directory, including the
/// proposal that the first `run` appends to the log.
///
/// `root_key` is the private key of the cluster's CA, which the caller must already have stored
/// safely. The state secret is the key that encrypts secrets in the replicated state.
///
/// Fails if the data directory is not empty or cannot be written, or if a certificate cannot be
/// created.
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

    // Certify this master, and sign a master list in which it is the only voter.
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
        weight: DEFAULT_MASTER_WEIGHT,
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

    // Build the log's first proposal, which the master submits when it first runs.
    let bootstrap = MasterCommand::Bootstrap {
        cluster,
        ca: authority.public_key(),
        secret_check: make_secret_check(&state_secret, entropy),
        ca_certificate_pem: ca_certificate_pem.clone(),
        master_list: master_list.clone(),
        settings: Box::new(config.seeds.clone()),
        level: saltern_wire::feature_level::supported(),
    };

    let proposal = Proposal {
        request: Some(RequestId::from_bytes(draw(entropy))),
        by: FIRST_MASTER,
        stamp: LogicalTime::from_unix_micros(clock.wall_unix_micros()),
        command: Command::Master(bootstrap),
        actor: None,
        api_response: None,
    };

    // As the only master, this one holds the CA's whole key as its share.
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
