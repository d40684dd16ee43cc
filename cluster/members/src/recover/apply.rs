//! Turns the chosen survivor into the only voter of its cluster, under a new generation.
//!
//! ```text
//!   1. Open the log and the tables, as a normal start would.
//!   2. Apply the whole log to a scratch copy of the tables. Read the CA and the newest generation.
//!   3. Check that the operator's root key belongs to that CA.
//!   4. Issue the certificates and the master list of the next generation.
//!   5. Append two entries to the log, in one write.
//!   6. Store the new credentials. `run` then elects this master, applies everything and serves.
//! ```
//!
//! Until the two entries are durable, only a scratch directory has changed. After that, the data
//! directory can only become the recovered master, and running the same command again finishes an
//! interrupted recovery.
//!
//! All decisions are based on the scratch copy, so that a master list or a generation counts even
//! if it is only in the log and not yet in the tables.

use super::plan::open;
use super::{RecoverError, replay};
use crate::new_cluster::{EndedWork, NewCluster};
use saltern_config::Config;
use saltern_consensus::pki::credentials::CredentialsError;
use saltern_consensus::pki::keyring::RING_FILE;
use saltern_consensus::pki::{Authority, Credentials};
use saltern_consensus::raft::{StoredEntry, force_new_cluster};
use saltern_fileserver::salvage::{ExpectedRevisions, Losses};
use saltern_repository::RepositoryError;
use saltern_store::clock::ClockVerdict;
use saltern_store::kv::Engine;
use saltern_store::view::CertificateAuthority;
use saltern_store::{Stores, Tables};
use saltern_wire::crypto::threshold::{Custody, Share};
use saltern_wire::io::{Clock, Disk, Entropy};
use saltern_wire::master::MasterList;
use saltern_wire::{ClusterId, LogicalTime, MasterId};
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The summary of a completed recovery. Its `Display` output is shown to the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The id of the recovered cluster.
    pub cluster: ClusterId,
    /// The cluster's new generation.
    pub generation: u64,
    /// The id of this master, now the only voter.
    pub master: MasterId,
    /// The name of this master.
    pub name: String,
    /// The index of the last log entry that was kept. It is `None` if this run only finished an
    /// earlier, interrupted recovery.
    pub last_kept_index: Option<u64>,
    /// The revisions of files and pillar that were lost in the recovery.
    pub files: Losses,
    /// The jobs, orchestrations and rollouts that the recovery has ended.
    pub ended: EndedWork,
    /// The data directory.
    pub data_dir: PathBuf,
}

impl fmt::Display for Recovered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster         {} (generation {})", self.cluster, self.generation)?;
        writeln!(f, "master          {} ({}), the only voter", self.name, self.master)?;

        match self.last_kept_index {
            Some(kept) => writeln!(f, "kept            all log entries up to index {kept}")?,
            None => writeln!(
                f,
                "kept            the same entries as an earlier, interrupted run of this command"
            )?,
        }

        write!(f, "{}", self.files)?;
        write!(f, "{}", self.ended)?;
        writeln!(f, "data directory  {}", self.data_dir.display())?;
        writeln!(f)?;
        writeln!(
            f,
            "Minions reconnect automatically. Start this master with the same configuration:"
        )?;
        writeln!(f, "{}", crate::bootstrap::START_COMMANDS)?;
        writeln!(
            f,
            "Then join the other masters, each with an empty data directory, because their old \
             ids are refused:"
        )?;
        writeln!(f, "    saltern cluster join-token      # on this master; prints a token")?;
        write!(f, "    saltern-master join             # on the new master; prompts for the token")
    }
}

/// Recovers the cluster from this master's data directory, making this master the only voter of a
/// new generation. The master must not be running.
///
/// `confirm` is the id of the cluster that the operator intends to recover, and `root_key` is the
/// complete key of its CA. `copies` are copies of other survivors' `repositories` directories, from
/// which missing revisions of files are taken.
///
/// Fails with `OtherCluster` or `OtherKey` if `confirm` or `root_key` does not match, and with
/// `OnlyVoter` if no recovery is needed. Also fails if the master is quarantined or its data cannot
/// be read or written.
pub fn apply(
    config: &Config,
    confirm: ClusterId,
    root_key: Share,
    copies: &[PathBuf],
    engine: &Arc<dyn Engine>,
    io: (&dyn Disk, &dyn Entropy, &dyn Clock),
) -> Result<Recovered, RecoverError> {
    let salvage = |expected: ExpectedRevisions| expected.gather(&config.data_dir, copies);
    apply_with(config, confirm, root_key, salvage, engine, io)
}

/// Does the same as [`apply`], and fails in the same ways, for a master whose repositories need not
/// be on disk. `salvage` finds out which of the expected revisions are lost.
pub fn apply_with(
    config: &Config,
    confirm: ClusterId,
    root_key: Share,
    salvage: impl FnOnce(ExpectedRevisions) -> Result<Losses, RepositoryError>,
    engine: &Arc<dyn Engine>,
    (disk, entropy, clock): (&dyn Disk, &dyn Entropy, &dyn Clock),
) -> Result<Recovered, RecoverError> {
    let (credentials, stores) = open(config, engine, disk)?;
    if credentials.cluster != confirm {
        return Err(RecoverError::OtherCluster { held: credentials.cluster, given: confirm });
    }

    // Check the root key against the CA that the complete log leads to.
    let ReplayedState { ca, master_list, custody, secrets, files, ended } =
        replay_log(config, engine, &stores)?;
    if root_key.public_key() != ca.public_key {
        let cluster_fingerprint = ca.public_key.fingerprint();
        let key_fingerprint = root_key.public_key().fingerprint();
        return Err(RecoverError::OtherKey {
            held: cluster_fingerprint.to_string(),
            given: key_fingerprint.to_string(),
        });
    }

    // An only voter whose certificate is up to date needs no recovery.
    let extent = force_new_cluster::extent(&stores.log, &stores.tables)?;
    let is_only_voter = extent.voters == BTreeSet::from([credentials.master]);
    let certificate_generation =
        credentials.certificate.decode_unverified().map_or(0, |certificate| certificate.generation);
    if is_only_voter && certificate_generation >= master_list.generation {
        return Err(RecoverError::OnlyVoter);
    }

    // If this master is the only voter but its certificate is older, an earlier run wrote the log
    // and was interrupted before it stored the credentials. Reuse that run's generation.
    let generation =
        if is_only_voter { master_list.generation } else { master_list.generation + 1 };
    let state_secret = derive_state_secret(&root_key, credentials.cluster, generation);

    // A clock that has jumped is left to the recovered master, which waits for a confirmation.
    let wall_time = LogicalTime::from_unix_micros(clock.wall_unix_micros());
    let now = match stores.tables.clock().compare(stores.tables.time(), wall_time) {
        ClockVerdict::Plausible => wall_time,
        ClockVerdict::KnownJump | ClockVerdict::NewJump(_) => stores.tables.time(),
    };
    let new_cluster = NewCluster {
        cluster: credentials.cluster,
        succeeds: master_list.succeeds,
        generation,
        master: credentials.master,
        name: credentials.name.clone(),
        identity: Arc::clone(&credentials.identity),
        authority: Authority::new(credentials.cluster, root_key),
        // This number identifies the split of the CA's key into shares. After an interrupted run,
        // the tables already contain the new one.
        sharing: if is_only_voter { custody.holders.number } else { custody.next_number() },
        ca_certificate_pem: ca.certificate_pem,
        state_secret,
        secrets,
        former_check: ca.secret_check,
        now,
    };

    // Prepare the new credentials and collect the files. Then append the recovery's entries, unless
    // an earlier run has done so.
    let (new_credentials, proposal) = new_cluster.prepare(config, entropy)?;
    let files = salvage(files)?;
    if !is_only_voter {
        force_new_cluster::continue_as_sole_voter(
            &stores.log,
            &stores.tables,
            new_credentials.master,
            &new_credentials.endpoints.mesh,
            files.entries(proposal),
        )?;
    }

    drop(stores);

    // Store a key ring without the secrets of interrupted rotations. The lost masters hold those
    // secrets too, and the next rotation would reuse one.
    let ring_stored = new_credentials.ring.store(disk, &config.data_dir);
    ring_stored
        .map_err(|source| CredentialsError::Io { path: config.data_dir.join(RING_FILE), source })?;
    new_credentials.store(disk, &config.data_dir)?;

    let last_kept = (!is_only_voter).then_some(extent.last);
    let Credentials { cluster, master, name, .. } = new_credentials;
    Ok(Recovered {
        cluster,
        generation,
        master,
        name,
        last_kept_index: last_kept,
        files,
        ended,
        data_dir: config.data_dir.clone(),
    })
}

/// Derives the state secret (the key that encrypts secrets in the replicated state) of a recovered
/// cluster from the CA's root key, so that the disks of the lost masters do not hold it.
///
/// The secret is derived instead of random, so that a run which finishes an interrupted recovery
/// gets the secret whose check value is already in the log.
fn derive_state_secret(
    root_key: &Share,
    cluster: ClusterId,
    generation: u64,
) -> Zeroizing<[u8; 32]> {
    let purpose =
        format!("saltern state secret of {cluster} after the recovery to generation {generation}");
    Zeroizing::new(blake3::keyed_hash(&root_key.to_bytes(), purpose.as_bytes()).into())
}

/// The parts of the replicated state that a recovery needs, as they will be once the whole log is
/// applied.
struct ReplayedState {
    ca: CertificateAuthority,
    master_list: MasterList,
    custody: Custody,
    files: ExpectedRevisions,
    ended: EndedWork,
    secrets: Vec<saltern_store::pillar::SealedSecret>,
}

/// Applies the whole log to a scratch copy of the tables, and returns the parts that a recovery
/// needs.
fn replay_log(
    config: &Config,
    engine: &Arc<dyn Engine>,
    stores: &Stores<StoredEntry>,
) -> Result<ReplayedState, RecoverError> {
    replay::with_replayed_tables(&config.data_dir, engine, stores, read_replayed_state)?
}

/// Reads the parts that a recovery needs from the replayed tables. Fails with `Empty` if the tables
/// contain no bootstrapped cluster.
fn read_replayed_state(tables: &Tables) -> Result<ReplayedState, RecoverError> {
    let ca = tables.ca();
    let master_list = tables.master_list();
    let custody = tables.ca_custody()?;
    let secrets = tables.usable_sealed_secrets()?;
    let (Some(ca), Some(master_list), Some(custody)) = (ca, master_list, custody) else {
        return Err(RecoverError::Empty);
    };

    let corrupt =
        |error: saltern_wire::crypto::SignatureError| saltern_store::StoreError::Corrupt {
            what: "the master list".into(),
            cause: error.to_string(),
        };
    let master_list = master_list.verify(&ca.public_key).map_err(corrupt)?.into_inner();
    let files = ExpectedRevisions::of(tables);
    Ok(ReplayedState { ca, master_list, custody, secrets, files, ended: EndedWork::of(tables) })
}
