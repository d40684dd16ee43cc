//! Reads the webhooks, and the encrypted secrets that they and the pillar have.

use crate::bad_row::BadRow;
use crate::error::StoreError;
use crate::pillar::SealedSecret;
use crate::table::usable::UsableRows;
use crate::table::{gateway, pillar, webhook};
use crate::tables::Tables;
use crate::webhook::StoredWebhook;

impl Tables {
    /// Returns the webhook `name`, if it exists.
    ///
    /// Fails if the tables cannot be read.
    pub fn webhook(&self, name: &str) -> Result<Option<StoredWebhook>, StoreError> {
        self.read_checked(|live| webhook::get(&live.kv, name))
    }

    /// Returns all webhooks, sorted by name.
    ///
    /// Fails if the tables cannot be read.
    pub fn webhooks(&self) -> Result<Vec<StoredWebhook>, StoreError> {
        self.read_checked(|live| webhook::all(&live.kv))
    }

    /// Returns the encrypted secrets of the pillar, the webhooks and the gateway. Their keys have
    /// to outlive a rotation of the state secret, and a restore.
    ///
    /// Fails if the tables cannot be read.
    pub fn all_sealed_secrets(&self) -> Result<Vec<SealedSecret>, StoreError> {
        let mut secrets = self.sealed_secrets()?;
        secrets.extend(self.webhooks()?.iter().map(StoredWebhook::sealed_secret));
        secrets.extend(self.gateway_key()?.map(|key| key.private));
        Ok(secrets)
    }

    /// Returns the same as [`Self::all_sealed_secrets`], without the secrets whose rows are bad.
    /// Those rows are logged. This is for a restore or a recovery, which cannot discard a row
    /// first.
    ///
    /// Fails if the tables cannot be read.
    pub fn usable_sealed_secrets(&self) -> Result<Vec<SealedSecret>, StoreError> {
        self.read_checked(|live| {
            let usable = UsableRows::new(&live.kv);
            let mut secrets = pillar::secrets(&usable)?;
            secrets.extend(webhook::all(&usable)?.iter().map(StoredWebhook::sealed_secret));
            let gateway_key = usable.or_leave_out(gateway::key(&usable))?.flatten();
            secrets.extend(gateway_key.map(|key| key.private));

            for (row, cause) in usable.take_left_out() {
                self.health().record_bad_row(&BadRow { row, cause });
            }
            Ok(secrets)
        })
    }
}
