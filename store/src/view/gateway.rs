//! Reads the gateway's key and the claims of stock minions.

use crate::error::StoreError;
use crate::gateway::{Claim, GatewayKey};
use crate::table::gateway;
use crate::tables::Tables;
use saltern_wire::{JobId, Ordinal};

impl Tables {
    /// Returns the gateway's RSA key, or `None` if none has been generated or imported.
    ///
    /// Fails if the tables cannot be read.
    pub fn gateway_key(&self) -> Result<Option<GatewayKey>, StoreError> {
        self.read_checked(|live| gateway::key(&live.kv))
    }

    /// Returns the claim that has won job `jid` for the stock minion `ordinal`, if it is among that
    /// minion's last [`crate::gateway::RECENT_CLAIMS_MAX`] claims.
    ///
    /// Fails if the tables cannot be read.
    pub fn recent_claim(&self, jid: JobId, ordinal: Ordinal) -> Result<Option<Claim>, StoreError> {
        Ok(self.recent_claims(ordinal)?.into_iter().find(|claim| claim.jid == jid))
    }

    /// Returns the last [`crate::gateway::RECENT_CLAIMS_MAX`] claims that have won for the stock
    /// minion `ordinal`, oldest first.
    ///
    /// Fails if the tables cannot be read.
    pub fn recent_claims(&self, ordinal: Ordinal) -> Result<Vec<Claim>, StoreError> {
        self.read_checked(|live| gateway::claims(&live.kv, ordinal))
    }
}
