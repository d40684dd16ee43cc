//! Resolves a job's target, once, against the replicated facts of the accepted minions.
//!
//! The result is a set of ordinals, whether attached or not: a minion that is away still owes its answer.

use roaring::RoaringBitmap;
use saltern_store::{StoreError, Tables};
use saltern_wire::api::Missing;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::{Target, TargetError};
use saltern_wire::{Map, MinionId};

/// Why a target was not resolved.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    /// It is no target.
    #[error(transparent)]
    Target(#[from] TargetError),
    /// The grains cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// What an entry of mine data weighs beyond its texts, in bytes: field names and stamp.
const MINE_ENTRY_OVERHEAD: usize = 64;

/// Minions whose values are read at one time, of up to 256 KiB each.
const MINE_STEP: usize = 32;

/// A minion that asks for mine values.
#[derive(Debug)]
pub struct Reader<'a> {
    /// Its id.
    pub minion: &'a MinionId,
    /// Its grains.
    pub grains: Map,
}

impl Reader<'_> {
    fn may_read(&self, entry: &MineEntry) -> bool {
        let allows =
            |readers: &Target| readers.matcher().is_ok_and(|allowed| allowed.matches(self.minion, &self.grains));
        entry.readers.as_ref().is_none_or(allows)
    }
}

/// The mine values of these minions, by id, as far as `reader` may read them (an operator may read all); `None` if they are longer
/// than `bytes_max` together. No more than that and a few values is held in memory.
pub fn gather_mine(
    state: &Tables,
    of: &RoaringBitmap,
    function: &str,
    reader: Option<&Reader<'_>>,
    bytes_max: usize,
) -> Result<Option<Vec<MineEntry>>, StoreError> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    let mut left = of.iter().peekable();
    while left.peek().is_some() {
        let some: RoaringBitmap = left.by_ref().take(MINE_STEP).collect();
        for entry in state.mine(&some, function)? {
            if reader.is_some_and(|reader| !reader.may_read(&entry)) {
                continue;
            }
            bytes += entry.value.to_string().len() + entry.minion.as_str().len() + function.len() + MINE_ENTRY_OVERHEAD;
            all.push(entry);
        }
        if bytes > bytes_max {
            return Ok(None);
        }
    }
    all.sort_unstable_by(|one, other| one.minion.cmp(&other.minion));
    Ok(Some(all))
}

/// Why these ids, which a target lists, are not among its minions.
pub fn explain_unmatched(state: &Tables, ids: &[MinionId]) -> Vec<Missing> {
    ids.iter().map(|id| Missing::unmatched(id.clone(), state.key(id).map(|key| key.state))).collect()
}

/// The accepted minions that `target` means, by ordinal. Empty if it means none.
pub fn resolve(state: &Tables, target: &Target) -> Result<RoaringBitmap, ResolveError> {
    let matcher = target.matcher()?;
    let mut found = RoaringBitmap::new();
    let none = Map::new();
    if let Some(listed) = matcher.listed() {
        let ids = listed.filter_map(|name| MinionId::new(name).ok());
        found.extend(ids.filter_map(|id| state.ordinal_of(&id)).map(|ordinal| ordinal.0));
    } else if matcher.needs_grains() {
        state.each_facts(&mut |ordinal, id, facts| {
            let by_labels_alone = || state.grains(id).is_ok_and(|grains| matcher.matches(id, &grains));
            if facts.map_or_else(by_labels_alone, |record| matcher.matches(id, &record.facts)) {
                found.insert(ordinal.0);
            }
        })?;
    } else {
        let accepted = state.accepted();
        let meant = accepted.iter().filter(|(_, id)| matcher.matches(id, &none));
        found.extend(meant.map(|(ordinal, _)| ordinal.0));
    }
    Ok(found)
}
