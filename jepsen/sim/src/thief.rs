//! Checks that stolen disks do not reveal the CA's private key (promise P10).
//!
//! The key is split into shares, one per master. Each such split is a numbered *sharing*. A
//! simulated thief regularly copies a share from a master's disk, but always takes fewer shares of
//! one sharing than the signing threshold. Meanwhile masters join, leave and rejoin under new ids,
//! and each time the key is split again. No combination of the stolen shares, from current or
//! former masters, may reconstruct the key.
//!
//! **Invariant.** The thief only reads, so a run is the same with or without it.

use crate::check::Violation;
use crate::machine::Master;
use saltern_consensus::pki::keyring::Keyring;
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::{Custody, Share};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The number of simulation steps between two simulated thefts of a master's share of the CA key.
/// It is prime, so that thefts do not coincide with periodic activity.
const STEAL_EVERY: u64 = 97;

/// A simulated attacker who collects shares of the CA's key from masters' disks.
#[derive(Default)]
pub struct Thief {
    /// The stolen shares of the CA key, by the number of the split (sharing) that produced them,
    /// and then by master.
    stolen: BTreeMap<u64, BTreeMap<MasterId, Share>>,
}

impl Thief {
    /// Plays a thief who attacks the CA's private key, which is split into secret shares among the
    /// masters. The key is split again from time to time, and each split is called a sharing. The
    /// thief takes fewer shares of each sharing than its threshold, so it must never get the key.
    ///
    /// Copies the next master's shares from its disk, if a theft is due after `steps` simulation
    /// steps. Returns a violation if the shares stolen so far reconstruct the key.
    pub fn steal_and_check(&mut self, steps: u64, masters: &[Rc<Master>]) -> Option<Violation> {
        if !steps.is_multiple_of(STEAL_EVERY) || masters.is_empty() {
            return None;
        }

        let index = usize::try_from(steps / STEAL_EVERY).unwrap_or(0) % masters.len();
        let master = masters.get(index)?;
        let (ca_public_key, custody) = {
            let running = master.running.borrow();
            let (_, consensus) = running.as_ref()?;
            (consensus.tables().ca()?.public_key, consensus.tables().ca_custody().ok()??)
        };

        // Steal the master's shares from the current split of the key (a sharing), and from a new
        // split that is in progress.
        let Custody { holders, sharing, .. } = custody;
        let in_progress = sharing.map(|sharing| (sharing.number, sharing.threshold));
        let keyring = Keyring::load_shares(&master.disk, &master.config.data_dir).ok()?;
        for (sharing_number, threshold) in
            [Some((holders.number, holders.threshold)), in_progress].into_iter().flatten()
        {
            let Some(share) = keyring
                .find_by_epoch(sharing_number)
                .and_then(|bytes| Share::from_bytes(&bytes).ok())
            else {
                continue;
            };

            // Stay below the threshold within each sharing.
            let id = master.id.get();
            let stolen_shares = self.stolen.entry(sharing_number).or_default();
            if stolen_shares.contains_key(&id) || stolen_shares.len() + 1 >= usize::from(threshold)
            {
                continue;
            }

            stolen_shares.insert(id, share.clone());

            // Try the new share with each share of another master, alone, and with all stolen
            // shares of its own sharing.
            let others: Vec<(MasterId, Share)> =
                self.stolen.values().flatten().map(|(id, share)| (*id, share.clone())).collect();
            let pairs = others.iter().filter(|(other, _)| *other != id);
            let pairs = pairs.map(|other| vec![(id, share.clone()), other.clone()]);
            let of_one_sharing: Vec<_> = self.stolen[&sharing_number]
                .iter()
                .map(|(id, share)| (*id, share.clone()))
                .collect();
            let combinations = pairs.chain([vec![(id, share.clone())], of_one_sharing]);
            for shares in combinations {
                if Share::combine(&shares).public_key() == ca_public_key {
                    let masters = shares.iter().map(|(id, _)| format!("master {id}")).collect();
                    return Some(Violation::KeyStolen { masters });
                }
            }
        }

        None
    }
}
