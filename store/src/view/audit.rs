//! Who did what, in pages.

use crate::command::Command;
use crate::error::StoreError;
use crate::kv::Direction;
use crate::machine::audit::describe;
use crate::table::audit;
use crate::tables::Tables;
use saltern_wire::audit::{AuditEntry, AuditHead};
use std::ops::ControlFlow;

/// Entries that are looked at for one page at most: a filter that fits nothing must not hold the
/// tables.
const LOOKED_MAX: usize = 4096;

/// A piece of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditPiece {
    /// The entries that were wanted, in the order that was.
    pub entries: Vec<AuditEntry>,
    /// The last entry that was looked at, if there are further ones behind it.
    pub upto: Option<u64>,
    /// Where the whole log begins and ends.
    pub head: AuditHead,
}

impl Tables {
    /// What `command` is called in the audit log, and what it is about.
    pub fn describe(&self, command: &Command) -> (String, String) {
        describe(&self.live().index, command)
    }

    /// Up to `limit` entries that are `wanted`: above `after`, oldest first, or below `before`,
    /// newest first.
    pub fn audit(
        &self,
        after: Option<u64>,
        before: Option<u64>,
        limit: usize,
        wanted: &dyn Fn(&AuditEntry) -> bool,
    ) -> Result<AuditPiece, StoreError> {
        self.reading(|live| {
            let head = audit::head(&live.kv)?;
            let first = after.map_or(head.first, |after| after.saturating_add(1).max(head.first));
            let last = before.map_or(head.last, |before| before.saturating_sub(1).min(head.last));
            let direction = if after.is_some() { Direction::Forward } else { Direction::Backward };
            let mut entries = Vec::new();
            let mut looked = 0;
            let mut upto = None;
            if first > last || limit == 0 {
                return Ok(AuditPiece { entries, upto, head });
            }

            let end = if after.is_some() { last } else { first };
            audit::visit(&live.kv, (first, last), direction, &mut |entry| {
                looked += 1;
                let number = entry.number;
                if wanted(&entry) {
                    entries.push(entry);
                }
                if entries.len() < limit && looked < LOOKED_MAX {
                    return ControlFlow::Continue(());
                }

                upto = (number != end).then_some(number);
                ControlFlow::Break(())
            })?;

            Ok(AuditPiece { entries, upto, head })
        })
    }
}
