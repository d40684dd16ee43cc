//! The table of single named values: the state machine's position, counters that only increase, the
//! settings, and the cluster's identity and membership.

use crate::clock::ClusterClock;
use crate::error::StoreError;
use crate::kv::{Key, Table};
use crate::table::chain;
use crate::table::event::PurgedEvents;
use crate::table::overlay::{Overlay, Read};
use saltern_model::access::AccessRules;
use saltern_model::audit::AuditHead;
use saltern_model::settings::Settings;
use saltern_wire::codec::{Encoded, encode_as};
use saltern_wire::crypto::threshold::Custody;
use saltern_wire::crypto::{PublicKey, Signed};
use saltern_wire::master::MasterList;
use saltern_wire::{ClusterId, JobId};
use serde::{Deserialize, Serialize};

/// The name of the row with the last applied log index, a `u64`.
pub(crate) const APPLIED: &str = "applied";
/// The name of the row with the cluster's feature level (which features all masters must support),
/// a `u64`. The row is absent until the cluster is bootstrapped.
pub(crate) const LEVEL: &str = "level";
/// The name of the row with the 32-byte running hash of all state changes, which replicas compare.
/// See [`crate::table::chain`].
pub(crate) const CHAIN: &str = "chain";
/// The name of the row with the samples of the running state hash at recent log entries.
pub(crate) const CHECKS: &str = "checks";
/// The name of the row that records where the periodic hashing of all rows (the scrub) continues:
/// the index of a table and the next row key to read.
pub(crate) const SCRUB: &str = "scrub";
/// The name of the row with the last applied Raft position, as the consensus layer encoded it.
pub(crate) const POSITION: &str = "position";
/// The name of the row with the last applied Raft membership, as the consensus layer encoded it.
pub(crate) const MEMBERSHIP: &str = "membership";
/// The name of the row with the logical time, a `u64` of microseconds since the Unix epoch.
pub(crate) const TIME: &str = "time";
/// The name of the row with the next unassigned minion ordinal (numeric id), a `u64`.
pub(crate) const NEXT_ORDINAL: &str = "next_ordinal";
/// The name of the row with the next unassigned master id, a `u64`.
pub(crate) const NEXT_MASTER: &str = "next_master";
/// The name of the row with the total size in bytes of the stored returns for unknown jobs, a
/// `u64`.
pub(crate) const ORPHANS_BYTES: &str = "orphans_bytes";
/// The name of the row with the RSA key of the gateway.
pub(crate) const GATEWAY_KEY: &str = "gateway_key";
/// The name of the row with the highest jid so far, which has 16 bytes.
pub(crate) const NEWEST_JOB: &str = "newest_job";
/// The name of the row with the number of jobs that have failed on some minion, a `u64`.
pub(crate) const FAILED_JOBS: &str = "failed_jobs";
/// The name of the row with the number of returns that were failures, a `u64`.
pub(crate) const FAILED_RETURNS: &str = "failed_returns";
/// The name of the row with the number of states that have failed in real runs, a `u64`.
pub(crate) const FAILED_STATES: &str = "failed_states";
const SETTINGS: &str = "settings";
const ACCESS_RULES: &str = "access_rules";
const CA: &str = "ca";
pub(crate) const MASTER_LIST: &str = "master_list";
const SECRETS: &str = "secrets";
const AUDIT: &str = "audit";
const CA_CUSTODY: &str = "ca_custody";
const CLOCK: &str = "clock";
const PLAN: &str = "plan";
const PURGED_EVENTS: &str = "purged_events";

/// The cluster's id and the public data of its certificate authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CaRow {
    pub(crate) cluster: ClusterId,
    pub(crate) public_key: PublicKey,
    /// A value encrypted with the current version of the secret that all masters share. A master
    /// checks its copy of the secret by decrypting this value.
    #[serde(with = "serde_bytes")]
    pub(crate) secret_check: Vec<u8>,
    pub(crate) certificate_pem: String,
}

impl Encoded for CaRow {
    const KIND: u8 = 72;
}

#[derive(Serialize, Deserialize)]
struct SettingsRow(Settings);

impl Encoded for SettingsRow {
    const KIND: u8 = 73;
}

#[derive(Serialize, Deserialize)]
struct MasterListRow(Signed<MasterList>);

impl Encoded for MasterListRow {
    const KIND: u8 = 76;
}

/// The rotation status of the state secret, which all masters share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SecretsRow {
    /// The version number of the current secret.
    pub(crate) epoch: u64,
    /// The version number that rotation should reach. A rotation is due while this exceeds `epoch`.
    pub(crate) wanted: u64,
    /// The commitment to the next secret, while that secret is being distributed to the masters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) drawn: Option<crate::secret::DrawnSecret>,
}

impl Encoded for SecretsRow {
    const KIND: u8 = 79;
}

/// The planned master list that is waiting to be signed by the cluster's CA, if any.
#[derive(Serialize, Deserialize)]
struct PlanRow(Option<MasterList>);

impl Encoded for PlanRow {
    const KIND: u8 = 85;
}

/// Checks that `row` is a valid value for the row `name` of the `Meta` table.
///
/// Fails if the name is unknown or the value cannot be decoded.
pub(crate) fn check(name: &[u8], row: &[u8]) -> Result<(), StoreError> {
    let name = std::str::from_utf8(name).map_err(|_| super::bad_key(Table::Meta))?;
    match name {
        APPLIED | TIME | NEXT_ORDINAL | NEXT_MASTER | ORPHANS_BYTES | LEVEL | FAILED_JOBS
        | FAILED_RETURNS | FAILED_STATES => parse_number(name, row).map(drop),
        // These two are opaque here. The consensus layer encodes and decodes them.
        POSITION | MEMBERSHIP => Ok(()),
        CHAIN if row.len() == 32 => Ok(()),
        CHAIN => Err(bad_row(CHAIN, "it is not 32 bytes long")),
        CHECKS => chain::parse_hash_samples(row).map(drop),
        // The scrub can continue from any position.
        SCRUB => Ok(()),
        NEWEST_JOB => parse_jid(row).map(drop),
        SETTINGS => super::decode_value::<SettingsRow>(Table::Meta, row).map(drop),
        ACCESS_RULES => super::decode_value::<AccessRules>(Table::Meta, row).map(drop),
        CA => super::decode_value::<CaRow>(Table::Meta, row).map(drop),
        MASTER_LIST => readable_master_list(super::decode_value(Table::Meta, row)?).map(drop),
        SECRETS => super::decode_value::<SecretsRow>(Table::Meta, row).map(drop),
        AUDIT => super::decode_value::<AuditHead>(Table::Meta, row).map(drop),
        CA_CUSTODY => super::decode_value::<Custody>(Table::Meta, row).map(drop),
        PURGED_EVENTS => super::decode_value::<PurgedEvents>(Table::Meta, row).map(drop),
        GATEWAY_KEY => {
            super::decode_value::<crate::gateway::GatewayKey>(Table::Meta, row).map(drop)
        }
        PLAN => super::decode_value::<PlanRow>(Table::Meta, row).map(drop),
        CLOCK => super::decode_value::<ClusterClock>(Table::Meta, row).map(drop),
        _ => Err(super::bad_key(Table::Meta)),
    }
}

fn parse_number(name: &str, row: &[u8]) -> Result<u64, StoreError> {
    row.try_into().map(u64::from_be_bytes).map_err(|_| bad_row(name, "it is not 8 bytes long"))
}

fn parse_jid(row: &[u8]) -> Result<JobId, StoreError> {
    let digits = row.try_into().map_err(|_| bad_row(NEWEST_JOB, "it is not 16 bytes long"))?;
    JobId::from_bytes(digits).map_err(|error| bad_row(NEWEST_JOB, error))
}

/// Returns the error for the row `name`, which has the defect `cause`.
pub(crate) fn bad_row(name: &str, cause: impl ToString) -> StoreError {
    super::bad_row(Table::Meta, &key(name), cause)
}

/// Returns whether the cluster can work without the row `name`, so that an admin may discard it.
pub(crate) fn is_optional(name: &[u8]) -> bool {
    let optional = [ACCESS_RULES, GATEWAY_KEY, PLAN, FAILED_JOBS, FAILED_RETURNS, FAILED_STATES];
    optional.iter().any(|optional| optional.as_bytes() == name)
}

fn key(name: &str) -> Key {
    super::key(&[name.as_bytes()])
}

/// Returns the raw value of the row `name`, or `None` if it was never written.
///
/// Fails if the table cannot be read.
pub(crate) fn bytes(read: &impl Read, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
    read.get(Table::Meta, &key(name))
}

pub(crate) fn put_bytes(overlay: &mut Overlay, name: &str, value: &[u8]) {
    overlay.put(Table::Meta, key(name), value);
}

/// Returns the number in the row `name`, or `None` if it was never written.
///
/// Fails if the row cannot be read or is not 8 bytes long.
pub(crate) fn number(read: &impl Read, name: &str) -> Result<Option<u64>, StoreError> {
    bytes(read, name)?.map(|row| parse_number(name, &row)).transpose()
}

pub(crate) fn put_number(overlay: &mut Overlay, name: &str, value: u64) {
    put_bytes(overlay, name, &value.to_be_bytes());
}

/// Adds `amount` to the number in the row `name`. An absent row counts as 0.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn add_to_number(
    overlay: &mut Overlay,
    name: &str,
    amount: u64,
) -> Result<(), StoreError> {
    if amount > 0 {
        let total = number(&*overlay, name)?.unwrap_or(0).saturating_add(amount);
        put_number(overlay, name, total);
    }
    Ok(())
}

/// Returns the highest jid so far, or `None` if no job was ever opened.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn newest_job(read: &impl Read) -> Result<Option<JobId>, StoreError> {
    bytes(read, NEWEST_JOB)?.map(|row| parse_jid(&row)).transpose()
}

/// Returns the cluster's settings, or the defaults if it is not bootstrapped yet.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn settings(read: &impl Read) -> Result<Settings, StoreError> {
    let row: Option<SettingsRow> = super::get(read, Table::Meta, &key(SETTINGS))?;
    Ok(row.map(|row| row.0).unwrap_or_default())
}

pub(crate) fn put_settings(overlay: &mut Overlay, settings: &Settings) {
    overlay.put(Table::Meta, key(SETTINGS), encode_as::<SettingsRow>(settings));
}

/// Returns the access rules, which are empty if none were ever pushed.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn access_rules(read: &impl Read) -> Result<AccessRules, StoreError> {
    Ok(super::get(read, Table::Meta, &key(ACCESS_RULES))?.unwrap_or_default())
}

pub(crate) fn put_access_rules(overlay: &mut Overlay, rules: &AccessRules) {
    overlay.put(Table::Meta, key(ACCESS_RULES), saltern_wire::encode(rules));
}

/// Returns the cluster's id and CA, or `None` before the cluster is bootstrapped.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn ca(read: &impl Read) -> Result<Option<CaRow>, StoreError> {
    super::get(read, Table::Meta, &key(CA))
}

pub(crate) fn put_ca(overlay: &mut Overlay, row: &CaRow) {
    overlay.put(Table::Meta, key(CA), saltern_wire::encode(row));
}

/// Returns the current signed master list, or `None` before the cluster is bootstrapped.
///
/// Fails if the row cannot be read, or if it or the list in it cannot be decoded.
pub(crate) fn master_list(read: &impl Read) -> Result<Option<Signed<MasterList>>, StoreError> {
    let row: Option<MasterListRow> = super::get(read, Table::Meta, &key(MASTER_LIST))?;
    row.map(readable_master_list).transpose()
}

/// Returns the list in `row`. Fails if it does not decode, so that no reader takes it for absent.
fn readable_master_list(row: MasterListRow) -> Result<Signed<MasterList>, StoreError> {
    row.0.decode_unverified().map_err(|error| bad_row(MASTER_LIST, error))?;
    Ok(row.0)
}

pub(crate) fn put_master_list(overlay: &mut Overlay, master_list: &Signed<MasterList>) {
    overlay.put(
        Table::Meta,
        key(MASTER_LIST),
        saltern_wire::encode(&MasterListRow(master_list.clone())),
    );
}

/// Returns the rotation status of the secret that all masters share. In a cluster that has never
/// rotated it, the version number (epoch) is 0 and no rotation is due.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn secrets(read: &impl Read) -> Result<SecretsRow, StoreError> {
    Ok(super::get(read, Table::Meta, &key(SECRETS))?.unwrap_or_default())
}

pub(crate) fn put_secrets(overlay: &mut Overlay, row: SecretsRow) {
    overlay.put(Table::Meta, key(SECRETS), saltern_wire::encode(&row));
}

/// Returns the record of which masters hold the CA's key, or `None` before the cluster is
/// bootstrapped.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn ca_custody(read: &impl Read) -> Result<Option<Custody>, StoreError> {
    super::get(read, Table::Meta, &key(CA_CUSTODY))
}

pub(crate) fn put_ca_custody(overlay: &mut Overlay, row: &Custody) {
    overlay.put(Table::Meta, key(CA_CUSTODY), saltern_wire::encode(row));
}

/// Returns the planned master list that is waiting to be signed, if any.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn plan(read: &impl Read) -> Result<Option<MasterList>, StoreError> {
    let row: Option<PlanRow> = super::get(read, Table::Meta, &key(PLAN))?;
    Ok(row.and_then(|row| row.0))
}

pub(crate) fn put_plan(overlay: &mut Overlay, master_list: Option<&MasterList>) {
    overlay.put(Table::Meta, key(PLAN), saltern_wire::encode(&PlanRow(master_list.cloned())));
}

/// Returns the bounds and the latest hash of the audit log, or `None` before its first entry.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn audit(read: &impl Read) -> Result<Option<AuditHead>, StoreError> {
    super::get(read, Table::Meta, &key(AUDIT))
}

pub(crate) fn put_audit(overlay: &mut Overlay, head: &AuditHead) {
    overlay.put(Table::Meta, key(AUDIT), saltern_wire::encode(head));
}

/// Returns the record of the events that retention has deleted.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn purged_events(read: &impl Read) -> Result<PurgedEvents, StoreError> {
    Ok(super::get(read, Table::Meta, &key(PURGED_EVENTS))?.unwrap_or_default())
}

pub(crate) fn put_purged_events(overlay: &mut Overlay, purged: &PurgedEvents) {
    overlay.put(Table::Meta, key(PURGED_EVENTS), saltern_wire::encode(purged));
}

/// Returns the record of downtime and of jumps of the masters' clocks.
///
/// Fails if the row cannot be read or decoded.
pub(crate) fn clock(read: &impl Read) -> Result<ClusterClock, StoreError> {
    Ok(super::get(read, Table::Meta, &key(CLOCK))?.unwrap_or_default())
}

/// Stores the record of downtime and of jumps of the masters' clocks.
pub(crate) fn put_clock(overlay: &mut Overlay, clock: &ClusterClock) {
    overlay.put(Table::Meta, key(CLOCK), saltern_wire::encode(clock));
}

#[cfg(test)]
saltern_formats::fixtures!(
    saltern_wire::codec,
    "store-ca-row" => CaRow,
    "store-settings-row" => SettingsRow,
    "store-master-list-row" => MasterListRow,
    "store-secrets-row" => SecretsRow,
    "store-plan-row" => PlanRow,
);
