//! The log's commitment to the next state secret.
//!
//! A master that draws a state secret signs the secret's check with its identity key, and the log
//! holds both before the secret goes to any other master. The signature matters because the sender
//! of an entry cannot be trusted: a removed master may still be the Raft leader, and can then write
//! any master's id on an entry. It cannot sign for a master that the master list lists (ADR 53).

use saltern_wire::MasterId;
use saltern_wire::crypto::{Identity, Signature};
use saltern_wire::master::MasterList;
use serde::{Deserialize, Serialize};

/// The kind of statement that the drawing master signs.
const CONTEXT: &str = "saltern drawn state secret";

/// A state secret that was drawn and is not in force yet. It does not contain the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrawnSecret {
    /// The number that the secret is to have.
    pub epoch: u64,
    /// A ciphertext that this secret opens, and no other one.
    #[serde(with = "serde_bytes")]
    pub secret_check: Vec<u8>,
    /// The master that drew the secret.
    pub drawer: MasterId,
    /// The drawer's signature over the number, the check and the version of the master list.
    pub signature: Signature,
}

impl DrawnSecret {
    /// Signs the check of a secret that `drawer` drew for the masters of `master_list`.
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

    /// Checks that a master of `master_list` drew the secret for exactly that master list.
    pub fn is_signed_for(&self, master_list: &MasterList) -> bool {
        let Some(drawer) = master_list.master(self.drawer) else { return false };
        let statement = statement(self.epoch, &self.secret_check, master_list);
        drawer.public_key.verify(CONTEXT, &statement, &self.signature).is_ok()
    }
}

fn statement(epoch: u64, secret_check: &[u8], master_list: &MasterList) -> Vec<u8> {
    let numbers = [master_list.generation, master_list.version, epoch].map(u64::to_be_bytes);
    [master_list.cluster.as_bytes().as_slice(), numbers.as_flattened(), secret_check].concat()
}
