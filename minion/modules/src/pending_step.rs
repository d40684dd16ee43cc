//! Remembers across runs that a change still needs its last step, such as a reload.
//!
//! A state records the step before it changes anything, and clears it once the step has succeeded.
//! If the run fails or is killed in between, the next run finds the record and does the step.

use crate::host::cache_dir;
use crate::{FunctionError, Host, HostMut};

/// The record of one step, which is an empty file in the cache directory.
pub(crate) struct PendingStep {
    path: String,
}

impl PendingStep {
    /// Identifies a step by `name`, which must be valid as the name of a file.
    pub(crate) fn new(name: &str) -> Self {
        Self { path: format!("{}/{name}", cache_dir()) }
    }

    /// Identifies a step by `subject`, which may be any text.
    pub(crate) fn about(subject: &str) -> Self {
        Self::new(&format!("pending-{}", blake3::hash(subject.as_bytes())))
    }

    /// Records the step, runs `change`, and clears the step if `change` succeeds.
    ///
    /// The change runs even if the record cannot be written, because it may be the one that makes
    /// room on a full disk.
    pub(crate) fn during<T>(
        &self,
        host: &HostMut,
        change: impl FnOnce() -> Result<T, FunctionError>,
    ) -> Result<T, FunctionError> {
        Self::all_during(std::slice::from_ref(self), host, change)
    }

    /// Does the same as [`Self::during`] for several `steps` that one `change` completes.
    pub(crate) fn all_during<T>(
        steps: &[Self],
        host: &HostMut,
        change: impl FnOnce() -> Result<T, FunctionError>,
    ) -> Result<T, FunctionError> {
        if let Err(error) = steps.iter().try_for_each(|step| step.record(host)) {
            tracing::warn!(%error, "the next run will not notice if this change is interrupted");
        }

        let result = change()?;
        for step in steps.iter().filter(|step| step.is_recorded(host)) {
            step.clear(host)?;
        }
        Ok(result)
    }

    /// Returns whether the step has been recorded and not cleared.
    pub(crate) fn is_recorded(&self, host: &Host) -> bool {
        host.is_file(&self.path)
    }

    /// Records that the step is needed. Fails if the file cannot be written.
    pub(crate) fn record(&self, host: &HostMut) -> Result<(), FunctionError> {
        host.create_dirs(cache_dir())?;
        host.write(&self.path, "", 0o600)
    }

    /// Records that the step is done. Fails if the file cannot be removed.
    pub(crate) fn clear(&self, host: &HostMut) -> Result<(), FunctionError> {
        host.remove(&self.path)
    }
}
