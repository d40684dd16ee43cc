//! Groups the verdicts of all minions into one result of bounded size.

use crate::error::sanitize_message;
use crate::worker::preview::{ChangeKey, FoundChange, Verdict, without_id};
use roaring::RoaringBitmap;
use saltern_api_types::preview::{Preview, PreviewChange, PreviewGroup, PreviewReason};
use saltern_sls::secrets::Secrets;
use saltern_wire::MinionId;
use saltern_wire::text::plural;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum total size of the distinct changes, in bytes.
const CHANGES_BYTES_MAX: usize = 4 << 20;

/// The maximum total length of the groups' lists of minions. A minion can be in every group.
const MEMBERS_MAX: u64 = 500_000;

/// The maximum number of distinct reasons of failed minions, and of unknown minions.
const REASONS_MAX: usize = 200;

/// The reason of the minions whose own reason exceeds [`REASONS_MAX`].
const FURTHER_REASONS: &str = "further reasons are left out; preview fewer minions to see them";

/// An accumulator of verdicts. Minions must be added in the order of their ids.
#[derive(Default)]
pub(super) struct ReportBuilder {
    changed: Vec<MinionId>,
    unchanged: Vec<MinionId>,
    failed: Reasons,
    unknown: Reasons,
    /// The distinct changes by their general key.
    changes: BTreeMap<ChangeKey, SharedChange>,
    bytes: usize,
    /// The minions of which a change is not shown, as indices into `changed`.
    cut: RoaringBitmap,
    /// The changed minions, by the reason why their changes may be inaccurate.
    doubts: Reasons,
    /// The minions for which the branch has new warnings, by warning.
    warnings: Reasons,
    /// Those of `changed` that are reported as failed, because one of their states would fail.
    partly_failed: BTreeSet<MinionId>,
}

/// A change as the first of its minions has it.
struct SharedChange {
    found: FoundChange,
    /// The number of distinct changes that were found earlier.
    position: usize,
    /// The indices of its minions in [`ReportBuilder::changed`].
    minions: RoaringBitmap,
}

/// Minions grouped by their reason without their id.
#[derive(Default)]
struct Reasons(BTreeMap<String, PreviewReason>);

impl ReportBuilder {
    pub(super) fn add(&mut self, minion: MinionId, verdict: Verdict) {
        match verdict {
            Verdict::Unchanged => self.unchanged.push(minion),
            Verdict::Failed(reason) => self.failed.add(minion, &reason),
            Verdict::Unknown(reason) => self.unknown.add(minion, &reason),
            Verdict::Warned(verdict, warnings) => {
                for warning in BTreeSet::from_iter(warnings) {
                    self.warnings.add(minion.clone(), &warning);
                }
                self.add(minion, *verdict);
            }
            Verdict::Changed { changes, is_cut, doubt, failure } => {
                let index = self.changed.len() as u32;
                for found in changes {
                    self.add_change(index, found);
                }
                self.cut.extend(is_cut.then_some(index));
                if let Some(failure) = failure {
                    self.failed.add(minion.clone(), &format!("{failure} (this fails one state)"));
                    self.partly_failed.insert(minion.clone());
                } else if let Some(doubt) = doubt {
                    self.doubts.add(minion.clone(), &doubt);
                }
                self.changed.push(minion);
            }
        }
    }

    pub(super) fn finish(mut self) -> Preview {
        let groups = self.take_groups();

        let mut notices = Vec::new();
        let total = self.changed.len();
        if !self.cut.is_empty() {
            notices.push(format!(
                "the result is too large, so changes are left out for {} of {total} changed \
                 minions; preview fewer minions or a smaller branch",
                self.cut.len()
            ));
        }
        let mut uncertain = Vec::new();
        for PreviewReason { reason, minions } in self.doubts.finish() {
            notices.push(format!(
                "the changes shown may be inaccurate for {} of {total} changed minions: {reason}",
                minions.len()
            ));
            uncertain.extend(minions);
        }
        uncertain.sort();

        for PreviewReason { reason, minions } in self.warnings.finish() {
            let minions = plural(minions.len() as u64, "minion");
            notices.push(format!("new warning for {minions}: {reason}"));
        }
        self.changed.retain(|minion| !self.partly_failed.contains(minion));

        Preview {
            groups,
            changed: self.changed,
            uncertain,
            unchanged: self.unchanged,
            failed: self.failed.finish(),
            unknown: self.unknown.finish(),
            notices,
        }
    }

    fn add_change(&mut self, minion: u32, found: FoundChange) {
        if let Some(shared) = self.changes.get_mut(&found.general_key) {
            shared.minions.insert(minion);
        } else if self.bytes + found.bytes() > CHANGES_BYTES_MAX {
            self.cut.insert(minion);
        } else {
            self.bytes += found.bytes();
            let position = self.changes.len();
            let shared = SharedChange { found, position, minions: [minion].into() };
            self.changes.insert(shared.found.general_key, shared);
        }
    }

    /// Joins the changes that have the same minions, and returns the largest group first.
    fn take_groups(&mut self) -> Vec<PreviewGroup> {
        let mut changes = self.take_changes();
        changes.sort_by_key(|shared| (Reverse(shared.minions.len()), shared.position));

        let mut groups: Vec<PreviewGroup> = Vec::new();
        let mut positions: BTreeMap<Vec<u32>, usize> = BTreeMap::new();
        let mut members = 0;
        for SharedChange { found, minions, .. } in changes {
            let indices = Vec::from_iter(&minions);
            if let Some(position) = positions.get(&indices) {
                groups[*position].changes.push(found.change);
            } else if members + minions.len() > MEMBERS_MAX {
                self.cut |= minions;
            } else {
                members += minions.len();
                positions.insert(indices, groups.len());
                let minions = minions.iter().map(|index| self.changed[index as usize].clone());
                groups
                    .push(PreviewGroup { minions: minions.collect(), changes: vec![found.change] });
            }
        }
        groups
    }

    /// Returns the distinct changes, with `<id>` in those that several minions share.
    fn take_changes(&mut self) -> Vec<SharedChange> {
        for SharedChange { found, minions, .. } in self.changes.values_mut() {
            if let Some(first) = minions.min().filter(|_| minions.len() > 1) {
                remove_id(&mut found.change, &self.changed[first as usize]);
            }
        }

        // A text that all minions get may happen to name one of them, as a list of hosts does.
        let names_itself = |key: &ChangeKey, shared: &mut SharedChange| {
            shared.minions.len() == 1 && shared.found.exact_key != *key
        };
        for (_, single) in Vec::from_iter(self.changes.extract_if(.., names_itself)) {
            match self.changes.get_mut(&single.found.exact_key) {
                Some(shared) => shared.minions |= single.minions,
                None => drop(self.changes.insert(single.found.exact_key, single)),
            }
        }

        std::mem::take(&mut self.changes).into_values().collect()
    }
}

impl Reasons {
    fn add(&mut self, minion: MinionId, reason: &str) {
        let mut reason = sanitize_message(reason, &Secrets::default());
        let mut general = without_id(&reason, &minion);
        if self.0.len() >= REASONS_MAX && !self.0.contains_key(&general) {
            reason = FURTHER_REASONS.into();
            general = FURTHER_REASONS.into();
        }

        self.0
            .entry(general.clone())
            .and_modify(|shared| shared.reason = general)
            .or_insert(PreviewReason { reason, minions: Vec::new() })
            .minions
            .push(minion);
    }

    /// Returns the reasons, with the most frequent first.
    fn finish(self) -> Vec<PreviewReason> {
        let mut reasons = Vec::from_iter(self.0.into_values());
        reasons.sort_by_key(|reason| Reverse(reason.minions.len()));
        reasons
    }
}

/// Replaces the id of `minion` in all texts of `change`.
fn remove_id(change: &mut PreviewChange, minion: &MinionId) {
    let PreviewChange { id, name, sls, details, .. } = change;
    let details = details.iter_mut().flat_map(|detail| [&mut detail.subject, &mut detail.diff]);
    for text in details.chain([id, name, sls]) {
        *text = without_id(text, minion);
    }
}
