//! The log's commitment to the next state secret, the cluster-wide secret that encrypts sensitive
//! replicated data.
//!
//! The master that generates ("draws") a new secret also makes its check, a ciphertext that only
//! this secret decrypts. It signs the check with its identity key. The log stores the check and the
//! signature before the secret is sent to any other master.
//!
//! The signature is needed because the sender of an entry cannot be trusted. A removed master may
//! still be the Raft leader, and can then put any master's id on an entry. It cannot forge the
//! signature of a master in the master list (ADR 53).

use saltern_wire::MasterId;
use saltern_wire::crypto::{Identity, Signature};
use saltern_wire::master::MasterList;
use serde::{Deserialize, Serialize};

/// The context string that separates the signature on a newly generated state secret (the key that
/// encrypts sensitive replicated data) from all other signatures.
const CONTEXT: &str = "saltern drawn state secret";

/// A signed announcement of a new state secret (the key that encrypts sensitive replicated data)
/// that has been generated but is not active yet. It does not contain the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrawnSecret {
    /// The number that the new secret will have.
    pub epoch: u64,
    /// A ciphertext that only the new secret can decrypt.
    #[serde(with = "serde_bytes")]
    pub secret_check: Vec<u8>,
    /// The master that generated the secret.
    pub drawer: MasterId,
    /// The generating master's signature over `epoch`, `secret_check`, and the cluster id,
    /// generation and version of the master list.
    pub signature: Signature,
}

impl DrawnSecret {
    /// Creates the signed announcement of the new state secret numbered `epoch`, which the master
    /// `drawer` generated for the masters in `master_list`.
    ///
    /// `secret_check` is a ciphertext that only the new secret decrypts. `identity` is that
    /// master's signing key.
    pub fn new(
        epoch: u64,
        secret_check: Vec<u8>,
        master_list: &MasterList,
        drawer: MasterId,
        identity: &Identity,
    ) -> Self {
        let signature = identity.sign(CONTEXT, &statement(epoch, &secret_check, master_list));
        Self { epoch, secret_check, drawer, signature }
    }

    /// Returns whether a master in `master_list` signed this commitment for exactly that master
    /// list.
    pub fn is_signed_for(&self, master_list: &MasterList) -> bool {
        let Some(drawer) = master_list.master(self.drawer) else { return false };
        let statement = statement(self.epoch, &self.secret_check, master_list);
        drawer.public_key.verify(CONTEXT, &statement, &self.signature).is_ok()
    }
}

/// Returns the bytes that a master signs to announce a new state secret. They bind the secret's
/// number (`epoch`) and a ciphertext that only it decrypts (`secret_check`) to one version of the
/// master list.
fn statement(epoch: u64, secret_check: &[u8], master_list: &MasterList) -> Vec<u8> {
    let numbers = [master_list.generation, master_list.version, epoch].map(u64::to_be_bytes);
    [master_list.cluster.as_bytes().as_slice(), numbers.as_flattened(), secret_check].concat()
}
