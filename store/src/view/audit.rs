//! Reads the audit log in pages.

use crate::command::{Command, JobCommand, MineCommand, MinionCommand};
use crate::error::StoreError;
use crate::kv::Direction;
use crate::machine::audit::describe;
use crate::table::audit;
use crate::tables::Tables;
use saltern_model::audit::{AuditEntry, AuditHead};
use saltern_wire::{MinionId, Ordinal};
use std::ops::ControlFlow;

/// The maximum number of audit entries that are scanned for one page, so that a filter that matches
/// nothing does not lock the tables for long.
const SCANNED_MAX: usize = 4096;

/// One page of the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditScanPage {
    /// The entries that matched the filter, in the requested order.
    pub entries: Vec<AuditEntry>,
    /// The number of the last scanned entry, to continue from. `None` if no entries remain.
    pub resume_from: Option<u64>,
    /// The first and last entry of the whole audit log.
    pub head: AuditHead,
}

impl Tables {
    /// Returns the sorted ids of the minions whose returns, events, grains or mine values `command`
    /// carries.
    pub fn reporting_minions(&self, command: &Command) -> Vec<MinionId> {
        let mut ordinals: Vec<Ordinal> = Vec::new();
        if let Command::Job(JobCommand::Record { returns } | JobCommand::Deliver { returns, .. }) =
            command
        {
            ordinals.extend(returns.iter().map(|(ordinal, ..)| *ordinal));
        }
        if let Command::Mine(MineCommand::Report { minion, .. }) = command {
            ordinals.push(*minion);
        }
        if let Command::Minion(report) = command {
            match report {
                MinionCommand::Facts { minion, .. } => return vec![minion.clone()],
                MinionCommand::Events { calls } => {
                    ordinals.extend(calls.iter().map(|call| call.minion));
                }
                MinionCommand::ScheduledRun { minion, .. }
                | MinionCommand::LastGood { minion, .. }
                | MinionCommand::Packages { minion, .. }
                | MinionCommand::TemplateAnswers { minion, .. } => ordinals.push(*minion),
            }
        }
        self.sorted_names(&ordinals.iter().map(|ordinal| ordinal.0).collect())
    }

    /// Returns the action (such as `key.accept`) and the target under which `command` appears in
    /// the audit log.
    pub fn describe(&self, command: &Command) -> (String, String) {
        let (action, target) = describe(&self.live().index, command);
        (action, target.to_string())
    }

    /// Returns up to `limit` audit entries that match `filter`, with numbers above `after` and
    /// below `before`.
    ///
    /// The order is oldest first if `after` is given, and newest first otherwise. The scan is
    /// bounded, so a short page is not necessarily the last one.
    ///
    /// Fails if the tables cannot be read.
    pub fn audit(
        &self,
        after: Option<u64>,
        before: Option<u64>,
        limit: usize,
        filter: &dyn Fn(&AuditEntry) -> bool,
    ) -> Result<AuditScanPage, StoreError> {
        self.read_checked(|live| {
            let head = audit::head(&live.kv)?;
            let first = after.map_or(head.first, |after| after.saturating_add(1).max(head.first));
            let last = before.map_or(head.last, |before| before.saturating_sub(1).min(head.last));
            let direction = if after.is_some() { Direction::Forward } else { Direction::Backward };

            let mut entries = Vec::new();
            let mut scanned = 0;
            let mut resume_from = None;
            if first > last || limit == 0 {
                return Ok(AuditScanPage { entries, resume_from, head });
            }

            // Scan until the page is full or the scan limit is reached, and note where the next
            // page continues.
            let end = if after.is_some() { last } else { first };
            audit::visit(&live.kv, (first, last), direction, &mut |record| {
                scanned += 1;
                let entry = AuditEntry::from(record);
                let number = entry.number;
                if filter(&entry) {
                    entries.push(entry);
                }
                if entries.len() < limit && scanned < SCANNED_MAX {
                    return ControlFlow::Continue(());
                }

                resume_from = (number != end).then_some(number);
                ControlFlow::Break(())
            })?;

            Ok(AuditScanPage { entries, resume_from, head })
        })
    }
}
