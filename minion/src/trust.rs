//! Decides which masters and jobs a minion trusts.
//!
//! The minion's configuration pins the fingerprint of the cluster's CA. The minion obeys only the
//! masters in the newest master list that this CA has signed.
//!
//! **Invariants.** The pinned fingerprint never changes while the process runs. A master list
//! replaces one of the same cluster only if its (generation, version) is higher. A list of another
//! cluster is accepted only if that cluster was restored from ours and has a higher generation. So
//! a removed master cannot add itself again, and a fenced generation stays fenced. A job runs only
//! if a master in the list has signed exactly the bytes that are run.

use crate::dir::StoredMasterList;
use saltern_wire::crypto::{Fingerprint, PublicKey, SignatureError, Signed, Verified};
use saltern_wire::handshake::MasterRequirements;
use saltern_wire::job::Job;
use saltern_wire::master::{Certificate, MasterList, MasterRecord};
use saltern_wire::{ClusterId, MasterId};

/// The reason why the minion rejects a master list.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MasterListError {
    /// The list comes from a CA other than the one pinned in the minion's configuration.
    #[error(
        "the received master list is signed by CA {found}, but ca_fingerprint is {pinned}; check \
         `master` and `ca_fingerprint` in the minion's configuration"
    )]
    Ca {
        /// The fingerprint of the CA that came with the list.
        found: Fingerprint,
        /// The fingerprint in the minion's configuration.
        pinned: Fingerprint,
    },
    /// The CA's signature on the list is invalid.
    #[error(transparent)]
    Signature(#[from] SignatureError),
    /// The list belongs to another cluster.
    #[error(
        "the received master list is for cluster {found}, but this minion belongs to cluster \
         {expected}; check `master` in the minion's configuration"
    )]
    Cluster {
        /// The cluster that the list belongs to.
        found: ClusterId,
        /// The cluster that this minion belongs to.
        expected: ClusterId,
    },
}

/// The reason why the minion does not trust a signed job.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobRefusal {
    /// The minion has no master list yet, so it trusts no master.
    #[error(
        "the job's signature cannot be verified, because this minion has not received the master \
         list yet; submit the job again if it does not run once the minion has connected"
    )]
    NoMasterList,
    /// The signed bytes cannot be decoded as a job.
    #[error(
        "the job is malformed: {0}; check that the masters and this minion run compatible versions"
    )]
    Malformed(String),
    /// The master named as the job's signer is not in the master list.
    #[error(
        "the job is signed by master {0}, which is not in the master list, so this minion does not \
         run it; check `saltern cluster status`, and submit the job again through a current master"
    )]
    UnknownSigner(MasterId),
    /// The signature does not match the key of the master named as the job's signer.
    #[error(
        "the job's signature does not match the key of master {0}; it is corrupt or forged, so \
         this minion does not run it; if this recurs, check that master and the network for \
         tampering"
    )]
    Forged(MasterId),
    /// The job belongs to another cluster.
    #[error(
        "the job belongs to a different cluster, {0}, so this minion does not run it; check \
         `master` in the minion's configuration"
    )]
    Cluster(ClusterId),
    /// The job was signed before the cluster was restored or recovered, and jobs from that earlier
    /// generation are no longer obeyed.
    #[error(
        "the job was signed before the cluster was restored or recovered (it has generation \
         {found}, the minimum is {lowest}); submit it again"
    )]
    Generation {
        /// The cluster generation in which the job was signed.
        found: u64,
        /// The generation of the minion's master list, which is the lowest that it accepts.
        lowest: u64,
    },
}

/// Whether a master with a valid certificate is in the minion's master list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MasterListing {
    /// The master is in the list, with the same key as in its certificate.
    Listed,
    /// The minion has no master list yet, so it can rely only on the master's certificate.
    FirstContact,
    /// The master is not in the list, or is listed with another key. It may be a new master, in
    /// which case it must present a newer list.
    Absent,
}

/// The minion's basis for trusting masters and jobs: the pinned CA fingerprint, and the newest
/// master list that this CA has signed.
#[derive(Debug, Clone)]
pub struct Trust {
    pinned: Fingerprint,
    ca: Option<PublicKey>,
    master_list: Option<Verified<MasterList>>,
}

impl Trust {
    /// Starts with no master list, and trusts the CA with the fingerprint `pinned`.
    pub fn new(pinned: Fingerprint) -> Self {
        Self { pinned, ca: None, master_list: None }
    }

    /// Returns the CA, cluster and minimum generation that a master must prove in the handshake.
    pub fn expectation(&self) -> MasterRequirements {
        MasterRequirements {
            ca: self.pinned,
            cluster: self.master_list.as_ref().map(|master_list| master_list.cluster),
            generation_min: self.generation(),
        }
    }

    /// Returns the cluster generation of the newest master list, or 0 if there is no list yet.
    pub fn generation(&self) -> u64 {
        self.master_list.as_ref().map_or(0, |master_list| master_list.generation)
    }

    /// Returns the newest verified master list, or `None` if there is none yet.
    pub fn master_list(&self) -> Option<&MasterList> {
        self.master_list.as_deref()
    }

    /// Verifies a master list, and adopts it if it is newer than the current one. Returns the list
    /// for the caller to store on disk, or `None` if it is not newer.
    ///
    /// Fails if `ca` is not the pinned CA, the signature is invalid, or the list belongs to a
    /// cluster that does not succeed ours.
    pub fn handle_master_list(
        &mut self,
        ca: PublicKey,
        signed: &Signed<MasterList>,
    ) -> Result<Option<StoredMasterList>, MasterListError> {
        let found = ca.fingerprint();
        if found != self.pinned {
            return Err(MasterListError::Ca { found, pinned: self.pinned });
        }

        let new = signed.verify(&ca)?;
        if let Some(old) = &self.master_list
            && !new.replaces(old)
        {
            if new.cluster != old.cluster {
                return Err(MasterListError::Cluster { found: new.cluster, expected: old.cluster });
            }
            return Ok(None);
        }

        self.ca = Some(ca);
        self.master_list = Some(new);
        Ok(Some(StoredMasterList { ca, master_list: signed.clone() }))
    }

    /// Looks up a master in the master list. The handshake must already have verified
    /// `certificate`.
    pub fn listing_of(&self, certificate: &Certificate) -> MasterListing {
        let Some(master_list) = &self.master_list else { return MasterListing::FirstContact };
        match master_list.master(certificate.master) {
            Some(record) if record.public_key == certificate.public_key => MasterListing::Listed,
            Some(_) | None => MasterListing::Absent,
        }
    }

    /// Returns all masters in the newest master list, whatever their state.
    pub fn masters(&self) -> impl Iterator<Item = &MasterRecord> {
        self.master_list.iter().flat_map(|master_list| master_list.masters.iter())
    }

    /// Verifies a signed job against the master list. `peeked` is the same job, decoded without
    /// verification, and is used only to find the signer.
    ///
    /// Fails if there is no master list, the signer is unknown, the signature is invalid, or the
    /// job belongs to another cluster or an older generation.
    pub fn check_job(
        &self,
        signed: &Signed<Job>,
        peeked: &Job,
    ) -> Result<Verified<Job>, JobRefusal> {
        let Some(master_list) = &self.master_list else { return Err(JobRefusal::NoMasterList) };

        // A retired master is still a valid signer, for the jobs that it created before it left.
        // Those jobs reach this minion through a current master.
        let Some(signer) = master_list.signer(peeked.master) else {
            return Err(JobRefusal::UnknownSigner(peeked.master));
        };

        let job = signed.verify(signer).map_err(|error| match error {
            SignatureError::InvalidKey | SignatureError::Forged => {
                JobRefusal::Forged(peeked.master)
            }
            SignatureError::Codec(error) => JobRefusal::Malformed(error.to_string()),
        })?;
        if job.cluster != master_list.cluster {
            return Err(JobRefusal::Cluster(job.cluster));
        }

        if job.generation < master_list.generation {
            return Err(JobRefusal::Generation {
                found: job.generation,
                lowest: master_list.generation,
            });
        }

        Ok(job)
    }
}
