//! Reads the grains and mine data that minions have reported.

use crate::error::StoreError;
use crate::grains::decode_opaque_grains;
use crate::machine::scheduled_runs::{has_room, verdict};
use crate::table::overlay::Read;
use crate::table::{facts, mine, minion_events, pillar, scheduled_runs, template_answers};
use crate::tables::Tables;
use roaring::RoaringBitmap;
use saltern_wire::mine::{MineEntry, MineStamp};
use saltern_wire::opaque::{Opaque, UNREADABLE};
use saltern_wire::pillar::set_labels;
use saltern_wire::run_report::RunVerdict;
use saltern_wire::target::{Target, TargetKind};
use saltern_wire::template_answers::TemplateAnswers;
use saltern_wire::{JobId, LogicalTime, Map, MinionId, Ordinal};

/// The time for which a minion is reported after it has exceeded its rate limit for events: ten
/// minutes, in microseconds.
const THROTTLE_REPORTED_US: u64 = 600 * 1_000_000;

/// The grains and version that an accepted minion last reported.
#[derive(Debug, Clone, PartialEq)]
pub struct FactsRecord {
    /// The random number that identifies the minion's data directory. A new value means that the
    /// machine was reinstalled.
    pub incarnation: u64,
    /// The time at which this incarnation (installation) of the minion enrolled. It is only offered
    /// jobs that were opened at or after this time.
    ///
    /// For a minion's first incarnation, this is when its key was accepted.
    pub enrolled: LogicalTime,
    /// The time of the minion's report.
    pub reported: LogicalTime,
    /// The version of the minion's program.
    pub version: String,
    /// The minion's grains, including the labels that operators have set.
    pub facts: Map,
}

/// Reads a minion's last report, and replaces the labels in its grains with those that operators
/// have set.
///
/// Grains are read through this function, so that no reader sees labels that a minion made up.
fn read_with_labels(read: &impl Read, ordinal: Ordinal) -> Result<Option<FactsRecord>, StoreError> {
    let Some(row) = facts::get(read, ordinal)? else { return Ok(None) };
    let facts::FactsRow { incarnation, enrolled, reported, version, facts, history: _ } = row;
    let mut facts = decode_opaque_grains(facts.values);
    set_labels(&mut facts, &pillar::labels(read, ordinal)?);
    Ok(Some(FactsRecord { incarnation, enrolled, reported, version, facts }))
}

impl Tables {
    /// Returns the highest number among the events of the minion `ordinal`, or 0 if it has sent
    /// none.
    ///
    /// Fails if the tables cannot be read.
    pub fn last_event_number(&self, ordinal: Ordinal) -> Result<u64, StoreError> {
        self.read_checked(|live| Ok(minion_events::get(&live.kv, ordinal)?.last_number))
    }

    /// Returns the response to the report `number` of the minion `ordinal` about its scheduled run
    /// `run`, or `None` if that report has not been applied.
    ///
    /// Fails if the tables cannot be read.
    pub fn run_verdict(
        &self,
        ordinal: Ordinal,
        number: u64,
        run: JobId,
    ) -> Result<Option<RunVerdict>, StoreError> {
        let row = self.read_checked(|live| scheduled_runs::get(&live.kv, ordinal))?;
        Ok(row.and_then(|row| verdict(&row, number, run)))
    }

    /// Returns whether a job may be opened for another scheduled run of the minion `ordinal`.
    ///
    /// Fails if the tables cannot be read.
    pub fn has_room_for_run(&self, ordinal: Ordinal) -> Result<bool, StoreError> {
        let now = self.time();
        self.read_checked(|live| {
            Ok(has_room(&live.index, scheduled_runs::get(&live.kv, ordinal)?.as_ref(), now))
        })
    }

    /// Returns the time at which the minion `ordinal` last exceeded its rate limit for events, or
    /// `None` unless that was within the last ten minutes.
    ///
    /// Fails if the tables cannot be read.
    pub fn events_throttled(&self, ordinal: Ordinal) -> Result<Option<LogicalTime>, StoreError> {
        let sender = self.read_checked(|live| minion_events::get(&live.kv, ordinal))?;
        let oldest = self.time().unix_micros().saturating_sub(THROTTLE_REPORTED_US);
        Ok(sender.throttled.filter(|time| time.unix_micros() >= oldest))
    }

    /// Returns the grains and version that `minion` last reported, or `None` if it is not accepted
    /// or has not reported yet.
    ///
    /// Fails if the tables cannot be read.
    pub fn facts(&self, minion: &MinionId) -> Result<Option<FactsRecord>, StoreError> {
        let Some(ordinal) = self.ordinal_of(minion) else { return Ok(None) };
        self.read_checked(|live| read_with_labels(&live.kv, ordinal))
    }

    /// Returns the answers that `minion` gave to the templates of its last highstate, or `None` if
    /// it has reported none that can be decoded. They may be sensitive, so only previews may use
    /// them.
    ///
    /// Fails if the tables cannot be read.
    pub fn template_answers(
        &self,
        minion: &MinionId,
    ) -> Result<Option<TemplateAnswers>, StoreError> {
        let Some(ordinal) = self.ordinal_of(minion) else { return Ok(None) };
        let answers = self.read_checked(|live| template_answers::get(&live.kv, ordinal))?;
        Ok(answers.and_then(|answers| answers.decode_opaque().ok()))
    }

    /// Returns the latest mine values of `function` from the accepted minions among `minions`,
    /// sorted by minion id.
    ///
    /// Fails if the tables cannot be read.
    pub fn mine(
        &self,
        minions: &RoaringBitmap,
        function: &str,
    ) -> Result<Vec<MineEntry>, StoreError> {
        self.read_checked(|live| {
            let mut entries = Vec::new();
            for number in minions & &live.index.accepted {
                let Some(minion) = live.index.names.get(&Ordinal(number)) else { continue };
                let Some(row) = mine::get(&live.kv, Ordinal(number), function)? else { continue };
                if let Some(value) = row.value {
                    entries.push(mine_entry(minion, function.into(), &value, row.stamp));
                }
            }

            entries.sort_unstable_by(|a, b| a.minion.cmp(&b.minion));
            Ok(entries)
        })
    }

    /// Returns all mine values of `minion`, sorted by function. There are none if the minion is not
    /// accepted.
    ///
    /// Each value is decoded when it is taken, because together they can take gigabytes of memory.
    /// Fails if the tables cannot be read.
    pub fn mine_of(
        &self,
        minion: &MinionId,
    ) -> Result<impl Iterator<Item = MineEntry>, StoreError> {
        let to_entry = move |(function, row): (String, mine::MineRow)| {
            Some(mine_entry(minion, function, &row.value?, row.stamp))
        };
        Ok(self.mine_rows(minion)?.into_iter().filter_map(to_entry))
    }

    /// Returns the functions of [`Self::mine_of`], without decoding their values.
    ///
    /// Fails if the tables cannot be read.
    pub fn mine_functions_of(&self, minion: &MinionId) -> Result<Vec<String>, StoreError> {
        let rows = self.mine_rows(minion)?.into_iter();
        Ok(rows.filter(|(_, row)| row.value.is_some()).map(|(function, _)| function).collect())
    }

    fn mine_rows(&self, minion: &MinionId) -> Result<Vec<(String, mine::MineRow)>, StoreError> {
        let Some(ordinal) = self.ordinal_of(minion) else { return Ok(Vec::new()) };
        self.read_checked(|live| mine::all_of_minion(&live.kv, ordinal))
    }
}

/// Builds a mine entry, splitting the `stored` value into the data and its `allow_tgt`.
fn mine_entry(minion: &MinionId, function: String, stored: &Opaque, stamp: MineStamp) -> MineEntry {
    let (value, readers) = match stored.decode_opaque() {
        Ok(stored) => saltern_wire::mine::unwrap_restricted(stored),
        // Operators see the note. No minion may read it, so it never reaches a template.
        Err(_) => (UNREADABLE.into(), Some(Target::new(TargetKind::List, String::new()))),
    };
    MineEntry { minion: minion.clone(), function, value, stamp, readers }
}
