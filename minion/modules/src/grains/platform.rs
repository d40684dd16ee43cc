//! Asks systemd's programs for its version and for the kind of virtualization, and caches the
//! answers.
//!
//! The two programs would take about a tenth of a short state run. Their answers can only change
//! with a new boot, in another container or with another version of the programs, so `salt-call`
//! keeps them in the data directory.

use super::probe::{Probe, file_identity, link_target, read, version_of_file, which};
use crate::dir::MinionDataDir;
use saltern_wire::{Map, Value};
use serde_json::json;

/// The name of the cache in the minion's data directory.
const CACHE_FILE: &str = "platform";

const DETECTOR: &str = "systemd-detect-virt";
const SYSTEMCTL: &str = "systemctl";

/// The output of systemd's programs. It is empty for a program that is not installed or has failed.
pub(super) struct Platform {
    /// The output of `systemd-detect-virt`.
    pub virtualization: String,
    /// The output of `systemctl --version`.
    pub systemd: String,
}

impl Platform {
    /// Runs both programs in parallel.
    pub(super) fn detect() -> Self {
        let detector = Probe::start(DETECTOR, &[]);
        let systemctl = Probe::start(SYSTEMCTL, &["--version"]);
        Self { virtualization: detector.output(), systemd: systemctl.output() }
    }

    /// Returns the answers that are cached in `dir` if they are still valid. Otherwise runs the
    /// programs, and caches their answers if `dir` exists and is writable.
    pub(super) fn cached(dir: &MinionDataDir) -> Self {
        let Some(key) = cache_key() else { return Self::detect() };
        let cache = dir.load_map(CACHE_FILE).unwrap_or_default();
        let text = |name: &str| cache.get(name).and_then(Value::as_str).map(str::to_owned);
        if cache.get("key") == Some(&key)
            && let Some((virtualization, systemd)) = text("virtualization").zip(text("systemd"))
        {
            return Self { virtualization, systemd };
        }

        // A failure is not cached, so that the next call tries again.
        let found = Self::detect();
        if !found.virtualization.is_empty() && !found.systemd.is_empty() {
            let mut entry = Map::new();
            entry.insert("key".into(), key);
            entry.insert("virtualization".into(), json!(found.virtualization));
            entry.insert("systemd".into(), json!(found.systemd));
            drop(dir.store_map(CACHE_FILE, &entry));
        }
        found
    }
}

/// Returns everything on which the answers depend, or `None` if the boot is unknown or a program is
/// not installed.
///
/// Containers have the boot id of their host, so the key also has the root directory and the PID
/// namespace.
fn cache_key() -> Option<Value> {
    let boot = read("/proc/sys/kernel/random/boot_id")?;
    let programs = [version_of_file(&which(DETECTOR)?)?, version_of_file(&which(SYSTEMCTL)?)?];
    let user = rustix::process::geteuid().as_raw();
    Some(json!([boot, programs, user, file_identity("/"), link_target("/proc/self/ns/pid")]))
}
