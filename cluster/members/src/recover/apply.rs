//! Makes the chosen survivor carry the truth on alone.
//!
//! ```text
//!   log and tables, opened as a start would ─▶ a scratch copy with every entry applied: CA, newest generation
//!      ─▶ the root key from the safe is that CA's
//!      ─▶ certificates and master list of the next generation ─▶ two entries at the end of the log, in one write
//!      ─▶ credentials ─▶ `run`: elects itself, applies everything, serves
//! ```
//!
//! **Invariants.** Until the two entries are durable nothing has changed but a scratch directory;
//! from then on the directory can only become the recovered master, and the same command finishes
//! what was interrupted. The scratch copy is what decides, so that a master list or a generation
//! that is in the log and not yet in the tables counts.

use super::plan::open;
use super::{RecoverError, trial};
use crate::new_cluster::NewCluster;
use saltern_config::Config;
use saltern_consensus::pki::credentials::CredentialsError;
use saltern_consensus::pki::ring::RING_FILE;
use saltern_consensus::pki::{Authority, Credentials};
use saltern_consensus::raft::{StoredEntry, force_new_cluster};
use saltern_fileserver::salvage::{Losses, Wanted};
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

/// What was recovered. Its `Display` is what the operator reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Its generation from now on.
    pub generation: u64,
    /// This master.
    pub master: MasterId,
    /// Its name.
    pub name: String,
    /// The last entry that was kept; `None` if an earlier run had done it all but for the last
    /// step.
    pub kept: Option<u64>,
    /// What became of files and pillar.
    pub files: Losses,
    /// The data directory.
    pub data_dir: PathBuf,
}

impl fmt::Display for Recovered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "cluster         {} (generation {})", self.cluster, self.generation)?;
        writeln!(f, "master          {} ({}), the only voter", self.name, self.master)?;

        match self.kept {
            Some(kept) => writeln!(f, "kept            every entry up to {kept}")?,
            None => writeln!(
                f,
                "kept            what an earlier run of this command kept; \
                 it was interrupted at its end"
            )?,
        }

        write!(f, "{}", self.files)?;
        writeln!(f, "data directory  {}", self.data_dir.display())?;
        writeln!(f)?;
        writeln!(f, "Minions come back by themselves. Start it with the same configuration:")?;
        writeln!(f, "    saltern-master run")?;
        writeln!(
            f,
            "Then let the others join, with empty data directories; \
             under their old ids they are refused:"
        )?;
        writeln!(f, "    saltern cluster join-token      # here; prints a token")?;
        write!(f, "    saltern-master join             # there; it asks for the token")
    }
}

/// Carries the truth of this directory on alone. `confirm` is the cluster that the operator means,
/// `root_key` all of its CA's key. `copies` are other survivors' directories of repositories.
pub fn apply(
    config: &Config,
    confirm: ClusterId,
    root_key: Share,
    copies: &[PathBuf],
    engine: &Arc<dyn Engine>,
    (disk, entropy, clock): (&dyn Disk, &dyn Entropy, &dyn Clock),
) -> Result<Recovered, RecoverError> {
    let (credentials, stores) = open(config, engine, disk)?;
    if credentials.cluster != confirm {
        return Err(RecoverError::OtherCluster { held: credentials.cluster, given: confirm });
    }

    let Tried { ca, master_list, custody, secrets, files } = try_out(config, engine, &stores)?;
    if root_key.public_key() != ca.public_key {
        let held = ca.public_key.fingerprint();
        let given = root_key.public_key().fingerprint();
        return Err(RecoverError::OtherKey { held: held.to_string(), given: given.to_string() });
    }

    let extent = force_new_cluster::extent(&stores.log, &stores.state)?;
    let alone = extent.voters == BTreeSet::from([credentials.master]);
    let held = credentials.certificate.peek().map_or(0, |certificate| certificate.generation);
    if alone && held >= master_list.generation {
        return Err(RecoverError::Alone);
    }

    // Alone under an older certificate: an earlier run wrote the log and was interrupted before the
    // credentials.
    let generation = if alone { master_list.generation } else { master_list.generation + 1 };
    let state_secret = state_secret_of(&root_key, credentials.cluster, generation);
    let new_cluster = NewCluster {
        cluster: credentials.cluster,
        succeeds: master_list.succeeds,
        generation,
        master: credentials.master,
        name: credentials.name.clone(),
        identity: Arc::clone(&credentials.identity),
        authority: Authority::new(credentials.cluster, root_key),
        // The tables have taken it in already, if only the credentials are missing.
        sharing: if alone { custody.holders.number } else { custody.next_number() },
        ca_certificate_pem: ca.certificate_pem,
        state_secret,
        secrets,
        now: LogicalTime::from_unix_micros(clock.wall_unix_micros()),
    };

    let (next, proposal) = new_cluster.prepare(config, entropy)?;
    let files = files.gather(&config.data_dir, copies)?;
    if !alone {
        force_new_cluster::carry_on(
            &stores.log,
            &stores.state,
            next.master,
            &next.endpoints.mesh,
            files.entries(proposal),
        )?;
    }

    drop(stores);

    // Without the secrets of rotations that were cut short: the lost masters hold them too, and the
    // next rotation would take one.
    let ring = next.ring.store(disk, &config.data_dir);
    ring.map_err(|source| CredentialsError::Io { path: config.data_dir.join(RING_FILE), source })?;
    next.store(disk, &config.data_dir)?;

    let kept = (!alone).then_some(extent.last);
    let Credentials { cluster, master, name, .. } = next;
    Ok(Recovered {
        cluster,
        generation,
        master,
        name,
        kept,
        files,
        data_dir: config.data_dir.clone(),
    })
}

/// A state secret that the disks of the lost masters do not hold. It is derived and not drawn, so
/// that a run which finishes an interrupted one comes to the secret whose check is in the log
/// already.
fn state_secret_of(root_key: &Share, cluster: ClusterId, generation: u64) -> Zeroizing<[u8; 32]> {
    let purpose =
        format!("saltern state secret of {cluster} after the recovery to generation {generation}");
    Zeroizing::new(blake3::keyed_hash(&root_key.to_bytes(), purpose.as_bytes()).into())
}

/// What the truth will be once every entry of the log is applied.
struct Tried {
    ca: CertificateAuthority,
    master_list: MasterList,
    custody: Custody,
    files: Wanted,
    secrets: Vec<saltern_store::pillar::SealedSecret>,
}

fn try_out(
    config: &Config,
    engine: &Arc<dyn Engine>,
    stores: &Stores<StoredEntry>,
) -> Result<Tried, RecoverError> {
    trial::read(&config.data_dir, engine, stores, tried)?
}

fn tried(copy: &Tables) -> Result<Tried, RecoverError> {
    let ca = copy.ca();
    let master_list = copy.master_list();
    let custody = copy.ca_custody()?;
    let secrets = copy.sealed_secrets()?;
    let (Some(ca), Some(master_list), Some(custody)) = (ca, master_list, custody) else {
        return Err(RecoverError::Empty);
    };

    let corrupt =
        |error: saltern_wire::crypto::SignatureError| saltern_store::StoreError::Corrupt {
            what: "the master list".into(),
            cause: error.to_string(),
        };
    let master_list = master_list.verify(&ca.public_key).map_err(corrupt)?.into_inner();
    Ok(Tried { ca, master_list, custody, secrets, files: Wanted::of(copy) })
}
