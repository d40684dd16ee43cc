//! A minion obeys only the masters in the newest master list that it verified under the pinned CA.
//!
//! **Invariants.** The pin never changes while the process lives. A master list replaces another of
//! the same cluster only if (generation, version) is higher, and that of another cluster only if it
//! names ours as the one that it was restored from and its generation is higher: so a removed
//! master cannot bring itself back and a fenced generation stays fenced. A job is obeyed only with
//! the signature of a master in the master list over the very bytes that are run.

use crate::dir::KeptMasterList;
use saltern_wire::crypto::{Fingerprint, PublicKey, SignatureError, Signed, Verified};
use saltern_wire::handshake::Expectation;
use saltern_wire::job::Job;
use saltern_wire::master::{Certificate, MasterList, MasterRecord};
use saltern_wire::{ClusterId, MasterId};

/// Why a master list is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MasterListError {
    /// The CA is not the pinned one.
    #[error("it is signed by CA {found}, pinned is {pinned}")]
    Ca {
        /// The fingerprint shown.
        found: Fingerprint,
        /// The fingerprint demanded.
        pinned: Fingerprint,
    },
    /// The CA did not sign it.
    #[error(transparent)]
    Signature(#[from] SignatureError),
    /// It is of another cluster.
    #[error("it is of cluster {found}, this minion belongs to {expected}")]
    Cluster {
        /// Its cluster.
        found: ClusterId,
        /// Ours.
        expected: ClusterId,
    },
}

/// Why a job is not obeyed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobRefusal {
    /// No master list yet: no master is obeyed.
    #[error("the master list is not known yet")]
    NoMasterList,
    /// The job's bytes are no job.
    #[error("it does not parse: {0}")]
    Malformed(String),
    /// The signer is not in the master list.
    #[error("it names master {0} as its signer, which is not in the master list")]
    Signer(MasterId),
    /// The signer did not sign it.
    #[error("its signature is not that of master {0}")]
    Forged(MasterId),
    /// It is of another cluster.
    #[error("it is of cluster {0}")]
    Cluster(ClusterId),
    /// It was signed before a restore or recovery that fenced it.
    #[error("it is of generation {found}, the lowest obeyed is {lowest}")]
    Generation {
        /// Its generation.
        found: u64,
        /// Ours.
        lowest: u64,
    },
}

/// How a proven master stands in the master list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// It is in it, with this very key.
    Listed,
    /// There is no master list yet; its certificate is all that is known.
    FirstContact,
    /// It is not in it, or with another key: it may be new, and has to bring a newer master list.
    Absent,
}

/// The trust of one minion.
#[derive(Debug, Clone)]
pub struct Trust {
    pinned: Fingerprint,
    ca: Option<PublicKey>,
    master_list: Option<Verified<MasterList>>,
}

impl Trust {
    /// Trusts the CA with this fingerprint.
    pub fn new(pinned: Fingerprint) -> Self {
        Self { pinned, ca: None, master_list: None }
    }

    /// What a master has to prove in the handshake.
    pub fn expectation(&self) -> Expectation {
        Expectation {
            ca: self.pinned,
            cluster: self.master_list.as_ref().map(|master_list| master_list.cluster),
            generation_min: self.generation(),
        }
    }

    /// The newest master list's generation.
    pub fn generation(&self) -> u64 {
        self.master_list.as_ref().map_or(0, |master_list| master_list.generation)
    }

    /// The newest master list.
    pub fn master_list(&self) -> Option<&MasterList> {
        self.master_list.as_deref()
    }

    /// Takes in a master list and gives it back to be kept if it is newer than what there was.
    pub fn handle_master_list(
        &mut self,
        ca: PublicKey,
        signed: &Signed<MasterList>,
    ) -> Result<Option<KeptMasterList>, MasterListError> {
        let found = ca.fingerprint();
        if found != self.pinned {
            return Err(MasterListError::Ca { found, pinned: self.pinned });
        }

        let new = signed.verify(&ca)?;
        if let Some(old) = &self.master_list {
            if !new.replaces(old) {
                if new.cluster != old.cluster {
                    return Err(MasterListError::Cluster {
                        found: new.cluster,
                        expected: old.cluster,
                    });
                }
                return Ok(None);
            }
        }

        self.ca = Some(ca);
        self.master_list = Some(new);
        Ok(Some(KeptMasterList { ca, master_list: signed.clone() }))
    }

    /// Where a master stands whose certificate the handshake checked.
    pub fn place(&self, certificate: &Certificate) -> Place {
        let Some(master_list) = &self.master_list else { return Place::FirstContact };
        match master_list.master(certificate.master) {
            Some(record) if record.public_key == certificate.public_key => Place::Listed,
            Some(_) | None => Place::Absent,
        }
    }

    /// All masters of the newest master list, in any state.
    pub fn masters(&self) -> impl Iterator<Item = &MasterRecord> {
        self.master_list.iter().flat_map(|master_list| master_list.masters.iter())
    }

    /// Checks a job against the master list.
    pub fn check_job(
        &self,
        signed: &Signed<Job>,
        peeked: &Job,
    ) -> Result<Verified<Job>, JobRefusal> {
        let Some(master_list) = &self.master_list else { return Err(JobRefusal::NoMasterList) };

        // One that left is believed for what it took before: it reaches this minion through a
        // master that is still one.
        let Some(signer) = master_list.signer(peeked.master) else {
            return Err(JobRefusal::Signer(peeked.master));
        };

        let job = signed.verify(signer).map_err(|error| match error {
            SignatureError::Key | SignatureError::Forged => JobRefusal::Forged(peeked.master),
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
