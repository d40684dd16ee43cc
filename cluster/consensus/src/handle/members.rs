//! This master's view of cluster membership, including whether it has been removed or is draining.

use super::Consensus;
use crate::pki::Credentials;
use crate::pki::signer::Signer;
use saltern_wire::MasterId;
use saltern_wire::crypto::Signed;
use saltern_wire::master::{MasterList, MasterState, Role};
use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

/// The master list that showed that this master was removed from the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expelled {
    /// The generation of that master list.
    pub generation: u64,
    /// The version of that master list.
    pub version: u64,
}

/// The state of this master's own membership, beyond what Raft and the probes provide.
#[derive(Debug, Default)]
pub(super) struct Membership {
    expelled: OnceLock<Expelled>,
    /// The number of proposals that callers on this master are waiting for.
    pending_proposals: AtomicUsize,
    /// Whether the newest master list marks this master as draining. Cached because it is read too
    /// often to decode the list each time.
    draining: AtomicBool,
    /// The epoch (sequence number) of the masters' current shared secret plus one, or 0 if this
    /// master does not hold that secret.
    secret: AtomicU64,
}

/// A guard that counts one proposal as pending until it is dropped.
pub(super) struct PendingProposalGuard<'a>(&'a AtomicUsize);

impl Membership {
    /// Counts a proposal as pending until the returned guard is dropped.
    pub(super) fn track_proposal(&self) -> PendingProposalGuard<'_> {
        self.pending_proposals.fetch_add(1, Ordering::Relaxed);
        PendingProposalGuard(&self.pending_proposals)
    }
}

impl Drop for PendingProposalGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Consensus {
    /// Returns the number of proposals that callers on this master are still waiting for.
    pub fn pending_proposals(&self) -> usize {
        self.0.membership.pending_proposals.load(Ordering::Relaxed)
    }

    /// Returns the generation and version of the master list that removed this master, or `None` if
    /// this master has not learned of a removal.
    pub fn expelled(&self) -> Option<Expelled> {
        self.0.membership.expelled.get().copied()
    }

    /// Handles the master list that a peer sent instead of a response, because the peer no longer
    /// regards this master as a member.
    ///
    /// Marks this master as removed if the list is signed by the CA, omits this master, and is at
    /// least as new as the lists that this master has.
    ///
    /// Applying such a list locally is not enough to mark the removal. Until the Raft group has
    /// dropped this master, the membership change may still need its vote.
    pub fn handle_peer_master_list(&self, signed: &Signed<MasterList>, credentials: &Credentials) {
        let (Ok(received), Ok(in_credentials)) =
            (signed.verify(&credentials.ca), credentials.master_list.verify(&credentials.ca))
        else {
            tracing::warn!(
                "ignored a master list from another master because the cluster's CA did not sign \
                 it; if this repeats, run `saltern doctor`"
            );
            return;
        };

        let applied = self.tables().decoded_master_list();

        // Ignore an outdated list. A peer that lags may send one from before this master joined.
        let is_new = !in_credentials.replaces(&received)
            && applied.is_none_or(|applied| !applied.replaces(&received));
        if is_new && received.master(self.id()).is_none() {
            let expelled = Expelled { generation: received.generation, version: received.version };
            // Only the first such list is recorded.
            let _ = self.0.membership.expelled.set(expelled);
        }
    }

    /// Returns the highest log index that any other member is known to have, or `None` if none is
    /// known.
    pub fn highest_peer_index(&self) -> Option<u64> {
        self.status()
            .members
            .iter()
            .filter(|member| member.id != self.id())
            .filter_map(|member| member.last_log)
            .max()
    }

    /// Updates this master's cached draining flag from the newest master list.
    pub fn handle_master_list(&self, newest: &MasterList) {
        let draining =
            newest.master(self.id()).is_some_and(|own| own.state == MasterState::Draining);
        self.0.membership.draining.store(draining, Ordering::Relaxed);
    }

    /// Records the epoch (sequence number) of the current state secret, the encryption key that the
    /// masters share. `held` is `None` if this master does not hold that secret.
    pub fn set_secret_epoch(&self, held: Option<u64>) {
        self.0.membership.secret.store(held.map_or(0, |epoch| epoch + 1), Ordering::Relaxed);
    }

    /// Returns the epoch (sequence number) of the current state secret, the encryption key that the
    /// masters share. Returns `None` if this master does not hold that secret.
    pub fn own_secret_epoch(&self) -> Option<u64> {
        self.0.membership.secret.load(Ordering::Relaxed).checked_sub(1)
    }

    /// Returns the Raft role that the master list assigns to this master, or `None` if there is no
    /// list or it omits this master.
    pub fn desired_role(&self) -> Option<Role> {
        Some(self.tables().decoded_master_list()?.master(self.id())?.role)
    }

    /// Returns whether this master is draining, which means handing its minions over to other
    /// masters.
    pub fn is_draining(&self) -> bool {
        self.0.membership.draining.load(Ordering::Relaxed)
    }

    /// Returns the epoch (sequence number) of the masters' shared state secret that `master` last
    /// reported holding, if any.
    pub fn secret_epoch_of(&self, master: MasterId) -> Option<u64> {
        self.0.probes.lock().get(&master)?.secret
    }

    /// Returns the other masters that responded to their latest probe (a periodic status request).
    pub fn responding_peers(&self) -> BTreeSet<MasterId> {
        let probes = self.0.probes.lock();
        probes.iter().filter(|(_, probed)| probed.reachable).map(|(id, _)| *id).collect()
    }

    /// Returns this master's state for signing with its share of the CA's key.
    pub fn signer(&self) -> &Signer {
        &self.0.signer
    }

    /// Returns this master and the members of the Raft group that responded to their latest probe.
    pub fn reachable(&self) -> BTreeSet<MasterId> {
        let members = self.status().members.into_iter().filter(|member| member.reachable);
        members.map(|member| member.id).chain([self.id()]).collect()
    }
}
