//! Reads the holds of rollouts, which stop automatic state runs on minions.

use crate::table::hold::HoldRow;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::hold::HoldView;
use saltern_wire::hold::Hold;
use saltern_wire::{JobId, Ordinal, cast};

impl Tables {
    /// Returns the hold that covers the minion `ordinal`, if there is one.
    pub fn hold_of(&self, ordinal: Ordinal) -> Option<Hold> {
        let live = self.live();
        let row = live.index.holds.values().find(|row| row.minions.contains(ordinal.0));
        row.map(|row| row.hold.clone())
    }

    /// Returns the holds that cover any of the minions `among`, oldest first. Each lists only those
    /// minions. `None` stands for all minions.
    pub fn holds(&self, among: Option<&RoaringBitmap>) -> Vec<HoldView> {
        let live = self.live();
        let view = |row: &HoldRow| {
            let ordinals = among.map_or_else(|| row.minions.clone(), |among| &row.minions & among);
            (!ordinals.is_empty()).then(|| HoldView {
                hold: row.hold.clone(),
                age_ms: cast::millis(live.index.time.since(row.hold.since)),
                minions: live.index.sorted_names(&ordinals),
            })
        };
        live.index.holds.values().filter_map(view).collect()
    }

    /// Returns the ordinals of the minions that `rollout` holds. The set is empty if it holds none.
    pub fn held_by(&self, rollout: JobId) -> RoaringBitmap {
        let live = self.live();
        live.index.holds.get(&rollout).map(|row| row.minions.clone()).unwrap_or_default()
    }

    /// Returns the ordinals of all minions that a rollout holds.
    pub fn held(&self) -> RoaringBitmap {
        let live = self.live();
        live.index.holds.values().fold(RoaringBitmap::new(), |all, row| all | &row.minions)
    }
}
