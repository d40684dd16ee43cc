//! Writes events, jobs and returns to systems outside the cluster (ADR 81).
//!
//! ```text
//!   event log ─▶ select ─▶ batch of records ─▶ Destination::write ─▶ step: cursor and totals
//! ```
//!
//! The leader writes first and steps afterwards. A leader that dies in between leaves a batch that
//! the next one writes again, so every [`Destination`] gets each record at least once. A
//! destination that stores the position of its last record in the same transaction as the records
//! gets each exactly once.
//!
//! No job waits for a returner.
//!
//! This module has the destinations. `kinds/returner.rs` has the automation that drives one.

mod file;
mod http;
mod postgres;
mod python;
mod record;
pub(crate) mod select;
mod syslog;
#[cfg(test)]
mod tests;

pub use record::{Batch, Record};

use crate::runners::Runners;
use saltern_consensus::pki::keyring::Keyring;
use saltern_consensus::pki::secrets::DataKeys;
use saltern_model::automation::Automation;
use saltern_model::automation::returner::postgres::Columns;
use saltern_model::automation::returner::{BUILT_IN, Returner, plain};
use saltern_store::Tables;
use saltern_wire::event::Cursor;
use saltern_wire::io::Io;
use saltern_wire::{ClusterId, Map};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// An open connection to the system to which a returner writes.
///
/// The caller gives each call a minute, and may cancel it. After [`WriteError::Unavailable`] or a
/// timeout, the caller drops the value and opens a new one later.
#[async_trait::async_trait]
pub trait Destination: Send + Sync {
    /// Returns the id of the last record that was written, if the destination stores that together
    /// with the records. The returner continues after that record.
    ///
    /// Fails with a message for the operator if the destination cannot be reached.
    async fn position(&mut self) -> Result<Option<Cursor>, PositionError> {
        Ok(None)
    }

    /// Returns the reason if the destination is certain to refuse `record`. This saves the search
    /// for that record in a refused batch.
    fn objection(&self, _record: &Record) -> Option<String> {
        None
    }

    /// Writes `batch`, and returns once it is durable.
    ///
    /// A destination that stores its position must change it from [`Batch::after`] to
    /// [`Batch::last`] in the same transaction. If it finds another position, it must write nothing
    /// and fail with [`WriteError::Unavailable`].
    async fn write(&mut self, batch: &Batch<'_>) -> Result<(), WriteError>;
}

/// The reason why a destination cannot tell its position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PositionError {
    /// The destination cannot be reached or read.
    #[error("{0}")]
    Unavailable(String),
    /// The stored position is not the id of a record.
    #[error("{0}")]
    Malformed(String),
}

/// The reason why a batch was not written. Each message says what happened and what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The problem does not depend on the records. The returner tries again for ever.
    #[error("{0}")]
    Unavailable(String),
    /// The destination refuses the content of some record. The returner halves the batch until it
    /// has found that record, and writes a stub instead of it.
    #[error("{0}")]
    Refused(String),
}

/// The values with which a destination is opened. It has no `Debug`, because it holds passwords.
#[derive(Clone)]
pub struct Setup {
    /// The name of the returner.
    pub name: String,
    /// The name of the returner's module, such as `pgjsonb`.
    pub module: String,
    /// The module's options, in which each secret is replaced by its value.
    pub options: Map,
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The cluster's generation. Event ids of different generations are unrelated.
    pub generation: u64,
    /// The position at which the returner was defined, or at which the cluster was restored.
    pub began: Cursor,
    /// The name of the master that writes.
    pub master: String,
    /// The values of the secrets in `options`, which no error message may show.
    pub(crate) secrets: Vec<String>,
}

/// A replacement for all destinations. It is called whenever a returner opens its destination.
pub type Opener = Arc<dyn Fn(&Setup) -> Box<dyn Destination> + Send + Sync>;

/// The parts of a master that returners need to open their destinations.
#[derive(Default)]
pub struct Returners {
    master: String,
    /// The keys that decrypt secrets. Tests without secrets have none.
    keyring: Option<Arc<Keyring>>,
    replacement: OnceLock<Opener>,
}

impl Returners {
    /// Creates the value for the master with the name `master`.
    pub fn new(master: String, keyring: Arc<Keyring>) -> Self {
        Self { master, keyring: Some(keyring), replacement: OnceLock::new() }
    }

    /// Makes every returner write to the destination that `open` returns, whatever its module is.
    pub(crate) fn replace(&self, open: Opener) {
        self.replacement.get_or_init(|| open);
    }

    /// Collects the values with which the destination of `returner`, whose row is `row`, is opened.
    ///
    /// Fails if a secret does not exist or cannot be decrypted.
    pub(crate) fn setup(
        &self,
        tables: &Tables,
        row: &Automation,
        returner: &Returner,
    ) -> Result<Setup, String> {
        let mut secrets = BTreeMap::new();
        for name in returner.secrets() {
            secrets.insert(name, self.secret(tables, name)?);
        }

        let list = tables.decoded_master_list();
        let (list, cluster) = list.zip(tables.cluster()).ok_or("the cluster is still starting")?;
        Ok(Setup {
            name: row.definition.id.0.clone(),
            module: returner.module.clone(),
            options: returner.options_with(&|name| secrets.get(name).cloned().unwrap_or_default()),
            cluster,
            generation: list.generation,
            began: row.began,
            master: self.master.clone(),
            secrets: secrets.into_values().collect(),
        })
    }

    fn secret(&self, tables: &Tables, name: &str) -> Result<String, String> {
        let sealed = tables.sealed_secret(name).map_err(|error| error.to_string())?;
        let (sealed, keyring) = sealed.zip(self.keyring.as_ref()).ok_or_else(|| {
            format!("the secret {name} does not exist; set it with `saltern secret set {name}`")
        })?;

        let value = DataKeys::load(tables, keyring).and_then(|keys| keys.open(&sealed));
        value.map(|value| value.as_str().to_owned()).map_err(|error| error.to_string())
    }

    /// Checks that this master's configuration allows a returner with `module` and `options`.
    ///
    /// Fails with a message for the operator if the returner needs Python or a path on the master,
    /// and `pillar_host_access` is off.
    pub(crate) fn check_allowed(
        &self,
        runners: &Runners,
        module: &str,
        options: &Map,
    ) -> Result<(), String> {
        if self.replacement.get().is_some() {
            return Ok(());
        }
        if !BUILT_IN.contains(&module) && !runners.has_host_access() {
            return Err(format!(
                "the returner module {module} is not built in; correct its name, or set \
                 `pillar_host_access` on all masters to run Python returners"
            ));
        }
        if runners.has_host_access() {
            Ok(())
        } else {
            plain::check_paths(module, options).map_err(|error| error.to_string())
        }
    }

    /// Opens the destination that `setup` describes.
    ///
    /// Fails with a message for the operator if the options are invalid or the destination is away.
    pub(crate) async fn open(
        &self,
        io: &Io,
        runners: &Runners,
        setup: &Setup,
    ) -> Result<Box<dyn Destination>, String> {
        if let Some(open) = self.replacement.get() {
            return Ok(open(setup));
        }

        // The push was checked by one master, whose configuration may differ from this one's.
        self.check_allowed(runners, &setup.module, &setup.options)?;
        if let Some(columns) = Columns::of_module(&setup.module) {
            return Ok(Box::new(postgres::Postgres::connect(io, setup, columns).await?));
        }

        Ok(match setup.module.as_str() {
            plain::HTTP => Box::new(http::Http::new(setup)?),
            plain::FILE => Box::new(file::JsonFile::new(setup)?),
            plain::SYSLOG => Box::new(syslog::Syslog::connect(setup)?),
            _ => Box::new(python::Python::open(runners, setup).await?),
        })
    }
}
