//! Reads the labels that operators set on minions, and the sealed (encrypted) pillar secrets.

use crate::error::StoreError;
use crate::grains::decode_opaque_grains;
use crate::pillar::SealedSecret;
use crate::table::{facts, pillar};
use crate::tables::Tables;
use saltern_wire::pillar::{Labels, set_labels};
use saltern_wire::{LogicalTime, Map, MinionId, Ordinal};

impl Tables {
    /// Returns the labels of `minion`. They are empty if the minion is not accepted.
    ///
    /// Fails if the tables cannot be read.
    pub fn labels(&self, minion: &MinionId) -> Result<Labels, StoreError> {
        let Some(ordinal) = self.ordinal_of(minion) else { return Ok(Labels::new()) };
        self.read_checked(|live| pillar::labels(&live.kv, ordinal))
    }

    /// Returns the labels of the minion `ordinal`, or `None` if it never had any.
    ///
    /// Fails if the tables cannot be read.
    pub fn labels_if_any(&self, ordinal: Ordinal) -> Result<Option<Labels>, StoreError> {
        self.read_checked(|live| pillar::labels_if_any(&live.kv, ordinal))
    }

    /// Returns the grains of `minion`, including its labels. A minion that has not reported any
    /// grains yet may still have labels.
    ///
    /// Fails if the tables cannot be read.
    pub fn grains(&self, minion: &MinionId) -> Result<Map, StoreError> {
        if let Some(record) = self.facts(minion)? {
            return Ok(record.facts);
        }
        let mut grains = Map::new();
        set_labels(&mut grains, &self.labels(minion)?);
        Ok(grains)
    }

    /// Returns a value that changes whenever [`Self::grains`] does, without decoding the grains.
    ///
    /// Fails if the tables cannot be read.
    pub fn grains_stamp(&self, minion: &MinionId) -> Result<(blake3::Hash, Labels), StoreError> {
        let row = match self.ordinal_of(minion) {
            Some(ordinal) => self.read_checked(|live| facts::get_encoded(&live.kv, ordinal))?,
            None => None,
        };
        Ok((blake3::hash(&row.unwrap_or_default()), self.labels(minion)?))
    }

    /// Returns the grains that `minion` had reported at `time`, without labels.
    ///
    /// Returns `None` if it had reported none by then, or if they have changed so much since that
    /// the old values are no longer stored.
    ///
    /// Fails if the tables cannot be read.
    pub fn grains_at(
        &self,
        minion: &MinionId,
        time: LogicalTime,
    ) -> Result<Option<Map>, StoreError> {
        let Some(ordinal) = self.ordinal_of(minion) else { return Ok(None) };
        let row = self.read_checked(|live| facts::get(&live.kv, ordinal))?;
        let values = row.and_then(|row| row.history().at(time, row.facts));
        let mut grains = values.map(decode_opaque_grains);
        if let Some(grains) = &mut grains {
            set_labels(grains, &Labels::new());
        }
        Ok(grains.filter(|grains| !grains.is_empty()))
    }

    /// Returns the encrypted pillar secret `name`, if it exists.
    ///
    /// Fails if the tables cannot be read.
    pub fn sealed_secret(&self, name: &str) -> Result<Option<SealedSecret>, StoreError> {
        self.read_checked(|live| pillar::secret(&live.kv, name))
    }

    /// Returns all encrypted pillar secrets, sorted by name.
    ///
    /// Fails if the tables cannot be read.
    pub fn sealed_secrets(&self) -> Result<Vec<SealedSecret>, StoreError> {
        self.read_checked(|live| pillar::secrets(&live.kv))
    }

    /// Returns the time at which a pillar secret or its set of readers last changed, or `None` if
    /// no secret was ever stored.
    ///
    /// Fails if the tables cannot be read.
    pub fn secrets_changed(&self) -> Result<Option<LogicalTime>, StoreError> {
        self.read_checked(|live| pillar::secrets_changed(&live.kv))
    }
}
