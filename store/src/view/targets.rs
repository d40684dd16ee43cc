//! Matches targets against the accepted minions, and reads the mine values that a minion is allowed
//! to read.
//!
//! Both can take long, so they hold the tables for only a few rows at a time and match outside the
//! lock. Call them neither within [`Tables::at_one_revision`] nor, with a full budget, on the
//! threads of an async runtime.

use crate::error::StoreError;
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_model::access::ReadScope;
use saltern_wire::decoder::counted_bytes;
use saltern_wire::mine::MineEntry;
use saltern_wire::target::{Budget, Matcher, NodeGroups, OverBudget, Target, TargetError};
use saltern_wire::{Map, MinionId};
use std::collections::BTreeMap;

/// The approximate size of a mine entry's field names and version stamp in a response, in bytes.
const MINE_ENTRY_OVERHEAD: usize = 64;

/// The number of minions whose mine values are read at once. It is small because a value of 256 KiB
/// can take 10 MiB once it is decoded.
const MINE_STEP: usize = 2;

/// An error from matching a target against the minions, or from reading their mine values.
#[derive(Debug, thiserror::Error)]
pub enum SelectError {
    /// The target is invalid or too expensive.
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(
        "the target is too expensive to match: it needs {over}, mostly for the grains of minion \
         {minion}; use simpler patterns, or exclude that minion with -C 'not {minion} and ( … )'"
    )]
    /// The matching budget ran out, and most of it was spent on the grains of one minion.
    Grains {
        /// The limit that was reached.
        over: OverBudget,
        /// The minion that took more than half of the matching steps.
        minion: MinionId,
    },
    #[error(
        "checking who is allowed to read these mine values is too expensive: it needs {over}; \
         simplify the allow_tgt of minion {minion}, which is the most expensive, or narrow the \
         target"
    )]
    /// The matching budget ran out while the `allow_tgt` targets of mine values were checked.
    Readers {
        /// The limit that was reached.
        over: OverBudget,
        /// The minion whose `allow_tgt` took the most matching steps.
        minion: MinionId,
    },
    #[error(
        "the mine values of {function:.128} for this target exceed the limit of {bytes_max} \
         bytes; narrow the target"
    )]
    /// The mine values exceed the size limit of the response.
    Large {
        /// The mine function.
        function: String,
        /// The size limit of the response, in bytes.
        bytes_max: usize,
    },
    /// The tables cannot be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<OverBudget> for SelectError {
    fn from(over: OverBudget) -> Self {
        Self::Target(over.into())
    }
}

/// A minion that requests the mine values of other minions.
#[derive(Debug)]
pub struct MineReader<'a> {
    /// The requesting minion's id.
    pub minion: &'a MinionId,
    /// The requesting minion's grains.
    pub grains: &'a Map,
    /// The limit on the request's target-matching work. Every `allow_tgt` that is checked is
    /// charged to it.
    pub budget: &'a mut Budget,
}

impl Tables {
    /// Returns the ordinals (numeric ids) of the accepted minions that match `matcher`, whether
    /// they are connected or not. `budget` limits the matching work.
    ///
    /// `scope` is the set of minions that the caller may read. Others are not matched at all, so
    /// even an exhausted budget reveals nothing about their grains.
    ///
    /// Fails if `budget` runs out or if the tables cannot be read.
    pub fn select(
        &self,
        matcher: &Matcher,
        scope: &ReadScope,
        budget: &mut Budget,
    ) -> Result<RoaringBitmap, SelectError> {
        // A plain list of ids is looked up directly.
        if let Some(listed) = matcher.literal_ids() {
            let ids =
                listed.filter_map(|name| MinionId::new(name).ok()).filter(|id| scope.contains(id));
            return Ok(ids
                .filter_map(|id| self.ordinal_of(&id))
                .map(|ordinal| ordinal.0)
                .collect());
        }

        // Track the minion that took the most steps, so that an error can name it.
        let accepted = self.accepted();
        let mut matching = RoaringBitmap::new();
        let mut costliest = (0, None);
        for (ordinal, id) in accepted.iter().filter(|(_, id)| scope.contains(id)) {
            let grains = if matcher.needs_grains() { self.grains(id)? } else { Map::new() };
            let steps_before = budget.steps();
            let is_match = matcher.matches(id, &grains, budget);
            costliest = costliest.max((budget.steps() - steps_before, Some(id)));

            // If the budget runs out and one minion's grains took over half of the steps, name that
            // minion in the error.
            match (is_match, costliest) {
                (Ok(is_match), _) => matching.extend(is_match.then_some(ordinal.0)),
                (Err(over), (steps, Some(minion)))
                    if matcher.needs_grains() && steps > budget.steps() / 2 =>
                {
                    return Err(SelectError::Grains { over, minion: minion.clone() });
                }
                (Err(over), _) => return Err(over.into()),
            }
        }

        Ok(matching)
    }

    /// Returns the mine values of `function` from `minions`, sorted by minion id.
    ///
    /// A `reader` gets only the values that it may read, without their `allow_tgt`. Operators pass
    /// `None` and get all values.
    ///
    /// Fails if the values are longer than `bytes_max` as JSON, if the reader's budget runs out, or
    /// if the tables cannot be read.
    pub fn gather_mine(
        &self,
        minions: &RoaringBitmap,
        function: &str,
        reader: Option<MineReader<'_>>,
        bytes_max: usize,
    ) -> Result<Vec<MineEntry>, SelectError> {
        let mut check = reader.map(|reader| ReadCheck {
            reader,
            groups: self.nodegroups(),
            verdicts: BTreeMap::new(),
            costliest: None,
        });
        let mut gathered = Vec::new();
        let mut bytes = 0;

        // Read a few minions at a time, to bound memory and to release the lock in between.
        let mut remaining = minions.iter().peekable();
        while remaining.peek().is_some() {
            let chunk: RoaringBitmap = remaining.by_ref().take(MINE_STEP).collect();
            for mut entry in self.mine(&chunk, function)? {
                if let Some(check) = &mut check
                    && let Some(readers) = entry.readers.take()
                    && !check.allows(&entry.minion, &readers)?
                {
                    continue;
                }

                bytes += response_bytes(&entry);
                if bytes > bytes_max {
                    return Err(SelectError::Large { function: function.into(), bytes_max });
                }
                gathered.push(entry);
            }
        }

        gathered.sort_unstable_by(|one, other| one.minion.cmp(&other.minion));
        Ok(gathered)
    }
}

/// Returns the approximate size of `entry` in a response, in bytes.
fn response_bytes(entry: &MineEntry) -> usize {
    let readers = entry.readers.as_ref().map_or(0, |readers| readers.expression.len());
    counted_bytes(&entry.value)
        + entry.minion.as_str().len()
        + entry.function.len()
        + readers
        + MINE_ENTRY_OVERHEAD
}

/// A check of whether one requesting minion matches the `allow_tgt` of many other minions' mine
/// values.
struct ReadCheck<'a> {
    reader: MineReader<'a>,
    groups: NodeGroups,
    /// The verdicts so far, by digest of the target. A fleet usually shares one `allow_tgt`, which
    /// is then compiled once.
    verdicts: BTreeMap<[u8; 32], bool>,
    /// The most matching steps that one `allow_tgt` took, and the minion that set it.
    costliest: Option<(u64, MinionId)>,
}

impl ReadCheck<'_> {
    /// Returns whether the requesting minion matches `readers`, which is the `allow_tgt` of
    /// `owner`. A target that has become invalid, for example because its node group was deleted,
    /// allows no minion to read. An error would let one owner block the values of all others.
    fn allows(&mut self, owner: &MinionId, readers: &Target) -> Result<bool, SelectError> {
        let mut hasher = blake3::Hasher::new();
        hasher
            .update(readers.kind.as_str().as_bytes())
            .update(b"@")
            .update(readers.expression.as_bytes());
        let digest = *hasher.finalize().as_bytes();
        if let Some(verdict) = self.verdicts.get(&digest) {
            return Ok(*verdict);
        }

        let MineReader { minion, grains, budget } = &mut self.reader;
        let steps_before = budget.steps();
        let verdict = match readers.stored_matcher(&self.groups, budget) {
            Ok(matcher) => matcher.matches(minion, grains, budget),
            Err(TargetError::TooExpensive(over)) => Err(over),
            Err(_) => Ok(false),
        };

        // Track the most expensive `allow_tgt`, so that an error can name its minion.
        let this_cost = (budget.steps() - steps_before, owner.clone());
        let costliest = self.costliest.take().into_iter().fold(this_cost, Ord::max);
        let verdict =
            verdict.map_err(|over| SelectError::Readers { over, minion: costliest.1.clone() })?;
        self.costliest = Some(costliest);
        self.verdicts.insert(digest, verdict);
        Ok(verdict)
    }
}
