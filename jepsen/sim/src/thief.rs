//! A thief who copies masters' disks now and then, always fewer than the signing threshold of the
//! CA's key.
//!
//! Meanwhile masters join, leave and rejoin under other ids, and each time the key is shared out
//! anew. No combination of the copied disks, of current or former masters, may reconstruct the key.
//!
//! **Invariant.** It only reads: with or without it, a run is the same.

use crate::check::Violation;
use crate::machine::Master;
use saltern_consensus::pki::ring::Keyring;
use saltern_wire::MasterId;
use saltern_wire::crypto::threshold::{Custody, Share};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Steps of the simulation between two thefts. A prime, so that it gets the disks at ever other
/// moments.
const STEAL_EVERY: u64 = 97;

/// Shares that it has, by the sharing that they come from.
#[derive(Default)]
pub struct Thief {
    stolen: BTreeMap<u64, BTreeMap<MasterId, Share>>,
}

impl Thief {
    /// After so many steps. What it can do with what it has, if that is too much.
    pub fn look(&mut self, steps: u64, masters: &[Rc<Master>]) -> Option<Violation> {
        if !steps.is_multiple_of(STEAL_EVERY) || masters.is_empty() {
            return None;
        }

        let place = usize::try_from(steps / STEAL_EVERY).unwrap_or(0) % masters.len();
        let master = masters.get(place)?;
        let (key, custody) = {
            let open = master.open.borrow();
            let (_, consensus) = open.as_ref()?;
            (consensus.tables().ca()?.public_key, consensus.tables().ca_custody().ok()??)
        };

        let Custody { holders, sharing, .. } = custody;
        let under_way = sharing.map(|sharing| (sharing.number, sharing.threshold));
        let disk = Keyring::load_shares(&master.disk, &master.config.data_dir).ok()?;
        for (number, threshold) in
            [Some((holders.number, holders.threshold)), under_way].into_iter().flatten()
        {
            let Some(share) =
                disk.candidate(number).and_then(|bytes| Share::from_bytes(&bytes).ok())
            else {
                continue;
            };

            let id = master.id.get();
            let held = self.stolen.entry(number).or_default();
            if held.contains_key(&id) || held.len() + 1 >= usize::from(threshold) {
                continue;
            }

            held.insert(id, share.clone());
            let others: Vec<(MasterId, Share)> =
                self.stolen.values().flatten().map(|(id, share)| (*id, share.clone())).collect();
            let pairs = others.iter().filter(|(other, _)| *other != id);

            let pairs = pairs.map(|other| vec![(id, share.clone()), other.clone()]);
            let of_one_sharing: Vec<_> =
                self.stolen[&number].iter().map(|(id, share)| (*id, share.clone())).collect();
            let tries = pairs.chain([vec![(id, share.clone())], of_one_sharing]);
            for shares in tries {
                if Share::combine(&shares).public_key() == key {
                    let masters = shares.iter().map(|(id, _)| format!("master {id}")).collect();
                    return Some(Violation::KeyStolen { masters });
                }
            }
        }

        None
    }
}
