//! Forcing a new cluster, in which one master continues the replicated state alone under a higher
//! generation.
//!
//! This happens after a restore from a backup, and after all other masters were permanently lost.
//! This module has the parts that both cases share: the master's credentials, a master list with
//! only that master, and the command that installs the list. All of these are built before anything
//! is written.

use crate::bootstrap::DEFAULT_MASTER_WEIGHT;
use saltern_config::Config;
use saltern_consensus::pki::keyring::Keyring;
use saltern_consensus::pki::secrets::recover;
use saltern_consensus::pki::{Authority, Credentials, PkiError, certificate_from_pem};
use saltern_store::Tables;
use saltern_store::command::{Command, MasterCommand, Proposal};
use saltern_store::pillar::SealedSecret;
use saltern_wire::crypto::Identity;
use saltern_wire::io::{Entropy, draw};
use saltern_wire::master::{MasterList, MasterRecord, MasterState, Role};
use saltern_wire::{ClusterId, LogicalTime, MasterId, RequestId};
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The maximum number of ended jobs that a report lists. A fleet can have thousands of open jobs.
const JOBS_LISTED_MAX: usize = 100;

/// The work that was open in the replicated state, and that forcing a new cluster ends. Its
/// `Display` output is a part of the report for the operator, and also names the cluster's freeze.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedWork {
    /// The kind and the id of each orchestration and rollout, and the id and the function of the
    /// oldest jobs.
    listed: Vec<String>,
    /// The number of jobs that are not listed.
    further_jobs: usize,
}

impl EndedWork {
    /// Returns the work that is open in `tables`.
    pub fn of(tables: &Tables) -> Self {
        let mut listed = Vec::new();
        for row in tables.workflows() {
            let workflow = row.definition.workflow();
            listed.extend(workflow.map(|open| format!("{} {}", open.kind.noun(), open.jid)));
        }

        // A job that cannot be read must not keep the cluster from being restored.
        let jobs = tables.open_jobs();
        for jid in jobs.iter().take(JOBS_LISTED_MAX) {
            listed.push(match tables.decoded_job(jid).ok().flatten() {
                Some(job) => format!("job {jid} ({})", job.function.escape_debug()),
                None => format!("job {jid}"),
            });
        }
        Self { listed, further_jobs: jobs.len().saturating_sub(JOBS_LISTED_MAX) }
    }
}

impl fmt::Display for EndedWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for work in &self.listed {
            writeln!(f, "ended           {work}")?;
        }
        if self.further_jobs > 0 {
            let count = self.further_jobs;
            writeln!(f, "ended           further jobs: {count}; see `saltern job list`")?;
        }
        writeln!(
            f,
            "frozen          rules, schedules, returners, peer calls and automatic state runs, \
             until you run `saltern unfreeze --restore`"
        )
    }
}

/// The inputs for forcing a new single-master cluster that continues existing replicated state.
pub struct NewCluster {
    /// The id that the cluster has from now on.
    pub cluster: ClusterId,
    /// The ids of the earlier clusters whose minions should follow this one, newest first.
    pub succeeds: Vec<ClusterId>,
    /// The new generation, which must be higher than every earlier one.
    pub generation: u64,
    /// The master's id.
    pub master: MasterId,
    /// The master's name.
    pub name: String,
    /// The master's key pair.
    pub identity: Arc<Identity>,
    /// The certificate authority of this cluster and its predecessors, with its complete private
    /// key.
    pub authority: Authority,
    /// The number under which this master stores the CA key. Each split of the CA key into shares
    /// is called a sharing and is numbered. This number must be higher than all earlier ones.
    pub sharing: u64,
    /// The CA's X.509 certificate, in PEM format.
    pub ca_certificate_pem: String,
    /// The key that encrypts secret values in the replicated state.
    pub state_secret: Zeroizing<[u8; 32]>,
    /// The encrypted secrets of the existing replicated state, which the new state secret must be
    /// able to decrypt.
    pub secrets: Vec<SealedSecret>,
    /// The check value of the existing replicated state, which names its data keys.
    pub former_check: Vec<u8>,
    /// The current wall-clock time. The cluster's logical time jumps to it, so that no new job
    /// reuses an earlier jid.
    pub now: LogicalTime,
}

impl NewCluster {
    /// Builds the credentials of the only master of a restored or recovered cluster, and the
    /// `ForceNewCluster` proposal to append to its log. Writes nothing.
    ///
    /// Fails if the master's TLS certificate cannot be issued, or if a certificate cannot be
    /// parsed.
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
            former_check,
            now,
        } = self;

        // Certify the master, and sign a master list in which it is the only voter.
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
            weight: DEFAULT_MASTER_WEIGHT,
            certificate: certificate.clone(),
            public_key,
            role: Role::Voter,
        };

        let masters = vec![record];
        let master_list =
            MasterList { cluster, generation, version: 1, masters, succeeds, retired: Vec::new() };
        let master_list = authority.sign_master_list(&master_list);
        let tls_certificate_pem = authority.tls_certificate_pem(master, &public_key, &endpoints)?;

        // Build the command that switches the replicated state to the new cluster. `recover` uses
        // the CA's key to make the stored secrets readable with the new state secret, the key that
        // encrypts them.
        let force_new_cluster = MasterCommand::ForceNewCluster {
            cluster,
            ca_certificate_pem: ca_certificate_pem.clone(),
            secret_check: recover(authority.key(), &former_check, &secrets, &state_secret, entropy),
            ca: authority.public_key(),
            master_list: master_list.clone(),
        };

        let proposal = Proposal {
            request: Some(RequestId::from_bytes(draw(entropy))),
            by: master,
            stamp: now,
            command: Command::Master(force_new_cluster),
            actor: None,
            api_response: None,
        };

        // As the only master, this one holds the CA's whole key as its share. `sharing` is that
        // share's number.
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

/// Returns whether `master_list` results from forcing a new cluster on `master`, after a restore or
/// the loss of all other masters. Such a list contains only that master, and is the first version
/// of a generation above 1.
pub fn is_forced_master_list(master_list: &MasterList, master: MasterId) -> bool {
    let [only] = master_list.masters.as_slice() else { return false };
    only.id == master && master_list.version == 1 && master_list.generation > 1
}
