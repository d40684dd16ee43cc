//! Checks that stolen disks do not reveal the CA's private key (promise P10).
//!
//! The key is split into shares, one per master. A simulated thief regularly copies a share from a
//! master's disk, but always takes fewer shares of one sharing than the signing threshold.
//! Meanwhile masters join, leave and rejoin under new ids, and each time the key is shared again.
//! No combination of the stolen shares, from current or former masters, may reconstruct the key.
//!
//! **Invariant.** The thief only reads, so a run is the same with or without it.

use crate::check::Violation;
use crate::machine::Master;
use saltern_consensus::pki::keyring::Keyring;
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::{Custody, Share};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The number of simulation steps between two thefts. It is prime, so that thefts do not coincide
/// with periodic activity.
const STEAL_EVERY: u64 = 97;

/// A simulated attacker who collects shares of the CA's key from masters' disks.
#[derive(Default)]
pub struct Thief {
    /// The stolen shares, by the number of their sharing and then by master.
    stolen: BTreeMap<u64, BTreeMap<MasterId, Share>>,
}

impl Thief {
    /// Steals the key shares of the next master in turn, if a theft is due after `steps` steps.
    /// Returns a violation if the shares stolen so far reconstruct the CA's key.
    pub fn steal_and_check(&mut self, steps: u64, masters: &[Rc<Master>]) -> Option<Violation> {
        if !steps.is_multiple_of(STEAL_EVERY) || masters.is_empty() {
            return None;
        }

        let index = usize::try_from(steps / STEAL_EVERY).unwrap_or(0) % masters.len();
        let master = masters.get(index)?;
        let (key, custody) = {
            let open = master.running.borrow();
            let (_, consensus) = open.as_ref()?;
            (consensus.tables().ca()?.public_key, consensus.tables().ca_custody().ok()??)
        };

        // Steal the master's shares of the current sharing and of one that is in progress.
        let Custody { holders, sharing, .. } = custody;
        let in_progress = sharing.map(|sharing| (sharing.number, sharing.threshold));
        let disk = Keyring::load_shares(&master.disk, &master.config.data_dir).ok()?;
        for (number, threshold) in
            [Some((holders.number, holders.threshold)), in_progress].into_iter().flatten()
        {
            let Some(share) =
                disk.find_by_epoch(number).and_then(|bytes| Share::from_bytes(&bytes).ok())
            else {
                continue;
            };

            // Stay below the threshold within each sharing.
            let id = master.id.get();
            let stolen_shares = self.stolen.entry(number).or_default();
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
            let of_one_sharing: Vec<_> =
                self.stolen[&number].iter().map(|(id, share)| (*id, share.clone())).collect();
            let combinations = pairs.chain([vec![(id, share.clone())], of_one_sharing]);
            for shares in combinations {
                if Share::combine(&shares).public_key() == key {
                    let masters = shares.iter().map(|(id, _)| format!("master {id}")).collect();
                    return Some(Violation::KeyStolen { masters });
                }
            }
        }

        None
    }
}
