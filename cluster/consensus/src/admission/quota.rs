//! The check of a minion's, token's or webhook's quota of stored bytes, before its write is
//! proposed (ADR 113).
//!
//! The replicated accounts know only the entries that are applied, so this module adds the writes
//! that this master has admitted since. Writes in flight at other masters are not counted.

use saltern_store::Tables;
use saltern_store::quota::{Account, Allowance, OverQuota};
use saltern_system::lock::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The bytes of each account's writes that are in flight. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Quotas(Arc<Mutex<BTreeMap<Account, u64>>>);

/// The bytes of one admitted write. Hold the reservation until the write is applied or has failed.
#[derive(Debug)]
pub struct QuotaReservation {
    quotas: Quotas,
    account: Account,
    bytes: u64,
}

impl Quotas {
    /// Admits a write of `bytes` bytes with this `allowance` for `account`. `spare_disk_bytes`
    /// gives the space that the masters have above their reserves.
    ///
    /// Fails if the account's stored bytes and its earlier writes in flight reach its limit.
    pub fn reserve(
        &self,
        tables: &Tables,
        account: Account,
        allowance: Allowance,
        bytes: usize,
        spare_disk_bytes: impl FnOnce() -> u64,
    ) -> Result<QuotaReservation, OverQuota> {
        // Reserve first, so that concurrent writes see each other without waiting for the tables.
        let bytes = bytes as u64;
        let mut in_flight = self.0.lock();
        let total = in_flight.entry(account.clone()).or_default();
        let earlier_bytes = std::mem::replace(total, *total + bytes);
        drop(in_flight);
        let reservation = QuotaReservation { quotas: self.clone(), account, bytes };

        tables.check_quota(&reservation.account, allowance, earlier_bytes, spare_disk_bytes)?;
        Ok(reservation)
    }
}

impl Drop for QuotaReservation {
    fn drop(&mut self) {
        let mut in_flight = self.quotas.0.lock();
        let Some(total) = in_flight.get_mut(&self.account) else { return };
        *total -= self.bytes;
        if *total == 0 {
            in_flight.remove(&self.account);
        }
    }
}
