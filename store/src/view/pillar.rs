//! Labels and sealed secrets.

use crate::error::StoreError;
use crate::pillar::SealedSecret;
use crate::table::{facts, pillar};
use crate::tables::Tables;
use saltern_wire::pillar::{Labels, set_labels};
use saltern_wire::{LogicalTime, Map, MinionId, Ordinal};

impl Tables {
    /// The labels of a minion; none if it is not accepted.
    pub fn labels(&self, minion: &MinionId) -> Result<Labels, StoreError> {
        let Some(ordinal) = self.ordinal_of(minion) else { return Ok(Labels::new()) };
        self.reading(|live| pillar::labels(&live.kv, ordinal))
    }

    /// The labels of a minion by its number; `None` if it never had any.
    pub fn labels_if_any(&self, ordinal: Ordinal) -> Result<Option<Labels>, StoreError> {
        self.reading(|live| pillar::labels_if_any(&live.kv, ordinal))
    }

    /// The grains of a minion with its labels, which it may have before it has reported anything.
    pub fn grains(&self, minion: &MinionId) -> Result<Map, StoreError> {
        if let Some(record) = self.facts(minion)? {
            return Ok(record.facts);
        }
        let mut grains = Map::new();
        set_labels(&mut grains, &self.labels(minion)?);
        Ok(grains)
    }

    /// Returns the grains that a minion had reported at `time`, without labels.
    ///
    /// Returns `None` if it had reported none by then, or has changed them so much since that the
    /// former ones are forgotten.
    pub fn grains_at(
        &self,
        minion: &MinionId,
        time: LogicalTime,
    ) -> Result<Option<Map>, StoreError> {
        let Some(ordinal) = self.ordinal_of(minion) else { return Ok(None) };
        let row = self.reading(|live| facts::get(&live.kv, ordinal))?;
        let mut grains = row.and_then(|row| row.history().at(time, row.facts));
        grains.iter_mut().for_each(|grains| set_labels(grains, &Labels::new()));
        Ok(grains.filter(|grains| !grains.is_empty()))
    }

    /// One secret.
    pub fn sealed_secret(&self, name: &str) -> Result<Option<SealedSecret>, StoreError> {
        self.reading(|live| pillar::secret(&live.kv, name))
    }

    /// All secrets, by name.
    pub fn sealed_secrets(&self) -> Result<Vec<SealedSecret>, StoreError> {
        self.reading(|live| pillar::secrets(&live.kv))
    }

    /// When a secret or its readers last changed; `None` if there never was one.
    pub fn secrets_changed(&self) -> Result<Option<LogicalTime>, StoreError> {
        self.reading(|live| pillar::secrets_changed(&live.kv))
    }
}
