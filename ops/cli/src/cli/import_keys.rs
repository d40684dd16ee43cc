//! `saltern migrate import --role keys`: stores a Salt master's key and the keys of its minions in
//! the cluster, so that those minions take every master for their own.
//!
//! The master's key is checked first, so that a refusal changes nothing. It is stored last, because
//! it opens the gateway's ports, and a minion whose key is still missing would become pending.

use super::CliError;
use crate::output::style::sanitize;
use crate::output::table::Table;
use crate::output::{Printable, Screen, document};
use saltern_api_types::ApiErrorCode;
use saltern_api_types::endpoints::{Endpoint, ImportMasterKey, ImportStockKeys};
use saltern_api_types::gateway::{
    GatewayKeyChange, IMPORT_KEYS_MAX, ImportGatewayKey, ImportMinionKeys, KeyImportOutcome,
};
use saltern_client::{Client, ClientError};
use saltern_import::pki::{KeyFailure, KeysError, SaltKeys};
use saltern_model::key::KeyState;
use saltern_salt_config::ImportOptions;
use saltern_wire::Value;
use saltern_wire::text::plural;
use schemars::JsonSchema;
use serde::Serialize;

/// The result of importing a Salt master's keys.
#[derive(Serialize, JsonSchema)]
pub(super) struct KeyReport {
    /// Whether the keys were stored. False for a dry run.
    written: bool,
    /// The Salt master's own key.
    master_key: GatewayKeyChange,
    /// The keys that the Salt master has accepted.
    accepted: KeyCounts,
    /// The keys that are pending at the Salt master.
    pending: KeyCounts,
    /// The keys that the Salt master has rejected.
    rejected: KeyCounts,
    /// The keys that were left out.
    failures: Vec<KeyFailure>,
}

/// What the import did with the minion keys of one state, such as the accepted ones.
#[derive(Default, Serialize, JsonSchema)]
struct KeyCounts {
    /// The number of keys that were new to the cluster.
    imported: u64,
    /// The number of keys that the cluster already had.
    unchanged: u64,
}

/// Imports the keys, and returns 1 if a minion's key was left out and otherwise 0.
///
/// Fails if the Salt master's own key cannot be read or used, or if a request fails. The keys that
/// were stored until then stay, and another run stores the rest.
pub(super) async fn run(
    options: &ImportOptions,
    client: &mut Client,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let keys = SaltKeys::read(&options.salt_dir)?;
    let only_check = ImportOptions { dry_run: true, ..options.clone() };
    let mut report = KeyReport {
        written: !options.dry_run,
        master_key: send_master_key(&keys, &only_check, client).await?,
        accepted: KeyCounts::default(),
        pending: KeyCounts::default(),
        rejected: KeyCounts::default(),
        failures: keys.failures.clone(),
    };

    for (number, batch) in keys.minions.chunks(IMPORT_KEYS_MAX).enumerate() {
        screen.progress(&format!("{} of {} keys", number * IMPORT_KEYS_MAX, keys.minions.len()))?;
        let request = ImportMinionKeys {
            keys: batch.iter().map(|(_, key)| key.clone()).collect(),
            dry_run: options.dry_run,
        };
        let outcomes: Vec<KeyImportOutcome> =
            client.send(ImportStockKeys.body(&request)).await?.value;

        for ((file, key), outcome) in batch.iter().zip(outcomes) {
            match outcome {
                KeyImportOutcome::Imported => report.counts_of(key.state).imported += 1,
                KeyImportOutcome::Unchanged => report.counts_of(key.state).unchanged += 1,
                KeyImportOutcome::Failed(reason) => {
                    report.failures.push(KeyFailure::new(file, reason));
                }
            }
        }
    }
    screen.progress("")?;

    if !options.dry_run {
        send_master_key(&keys, options, client).await?;
    }
    screen.show(&report)?;
    Ok((!report.failures.is_empty()).into())
}

/// Sends the Salt master's private key to the cluster, which only checks it in a dry run.
async fn send_master_key(
    keys: &SaltKeys,
    options: &ImportOptions,
    client: &mut Client,
) -> Result<GatewayKeyChange, CliError> {
    let request = ImportGatewayKey {
        private_key: keys.private_key.clone(),
        passphrase: keys.passphrase.clone(),
        replace: options.force,
        dry_run: options.dry_run,
    };

    match client.send(ImportMasterKey.body(&request)).await {
        Ok(response) => Ok(response.value),
        Err(ClientError::Refused { failure })
            if matches!(failure.code, ApiErrorCode::Invalid | ApiErrorCode::Conflict) =>
        {
            let path = keys.private_key_file.clone();
            Err(KeysError::MasterKey { path, cause: failure.message }.into())
        }
        Err(error) => Err(error.into()),
    }
}

impl KeyReport {
    fn counts_of(&mut self, state: KeyState) -> &mut KeyCounts {
        match state {
            KeyState::Accepted => &mut self.accepted,
            KeyState::Pending => &mut self.pending,
            KeyState::Rejected | KeyState::Denied => &mut self.rejected,
        }
    }
}

impl Printable for KeyReport {
    fn document(&self) -> Value {
        document(self)
    }

    fn text(&self) -> String {
        self.table().text()
    }

    fn table(&self) -> Table {
        let GatewayKeyChange { master_finger, changed } = &self.master_key;
        let master = KeyCounts { imported: (*changed).into(), unchanged: (!changed).into() };

        let heading = if self.written { "IMPORTED" } else { "TO IMPORT" };
        let mut table = Table::new(&["KEYS", heading, "UNCHANGED"]);
        for (name, counts) in [
            ("accepted", &self.accepted),
            ("pending", &self.pending),
            ("rejected", &self.rejected),
            ("master", &master),
        ] {
            table.row([name.into(), counts.imported.to_string(), counts.unchanged.to_string()]);
        }
        table.note(format!("master_finger: {master_finger}"));

        if !self.failures.is_empty() {
            table.note(format!("\n{} cannot be imported:", plural(self.failures.len(), "key")));
        }
        for KeyFailure { file, reason } in &self.failures {
            table.note(sanitize(&format!("  {file}: {reason}")));
        }
        table
    }
}
