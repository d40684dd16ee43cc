//! Examines and repairs the agent's service, on a host that runs systemd.
//!
//! **Invariant.** A unit counts as the agent's only if the agent is its main process. A minion that
//! was started from a login or by another service never makes the guard change a unit.

use super::process;
use saltern_states::undo::StepOutcome;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory of the administrator's units.
pub(super) const UNIT_DIR: &str = "/etc/systemd/system";

/// The option of `systemctl show` that selects the [`Properties`].
const PROPERTIES: &str =
    "--property=MainPID,LoadState,NeedDaemonReload,FragmentPath,ExecStart,Job,KillMode";

/// The agent's unit, as it was before the run.
#[derive(Serialize, Deserialize)]
pub(super) struct Service {
    pub(super) name: String,
    /// The output of `systemctl is-enabled`.
    file_state: String,
    /// The path of the unit file.
    file: PathBuf,
    /// A digest of the unit file and its drop-in files.
    definition: String,
}

/// The output of `systemctl show`.
struct Properties(String);

impl Service {
    /// Returns the unit whose main process is `pid`, if any. Fails if systemd does not respond.
    pub(super) async fn of(pid: u32) -> Result<Option<Self>, String> {
        if !process::is_child_of_init(pid) || process::name_of(1) != "systemd" {
            return Ok(None);
        }

        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        let Some(name) = enclosing_service(&groups) else { return Ok(None) };
        let properties = Properties::of(name).await?;
        if properties.get("MainPID").parse::<u32>() != Ok(pid) {
            return Ok(None);
        }

        // A change that was waiting for a reload is not one of this run.
        if properties.get("NeedDaemonReload") == "yes" {
            drop(systemctl(&["daemon-reload"]).await);
        }

        Ok(Some(Self {
            name: name.into(),
            file_state: query("is-enabled", name).await?,
            file: properties.get("FragmentPath").into(),
            definition: definition(name).await?,
        }))
    }

    /// Fails if systemd would no longer start the unit as it did before the run.
    pub(super) async fn check(&self) -> Result<(), String> {
        // This needs root.
        drop(self.reload_if_changed().await);
        let file_state = query("is-enabled", &self.name).await?;
        match self.problem(&file_state, &Properties::of(&self.name).await?) {
            Some(problem) => Err(format!("{} {problem}", self.name)),
            None => Ok(()),
        }
    }

    /// Returns whether the files that systemd knows for the unit differ from those before the run.
    pub(super) async fn is_redefined(&self) -> bool {
        definition(&self.name).await.is_ok_and(|current| current != self.definition)
    }

    /// Returns whether a restart of the unit leaves the supervisors of jobs running.
    pub(super) async fn spares_jobs(&self) -> bool {
        let properties = Properties::of(&self.name).await;
        properties.is_ok_and(|properties| matches!(properties.get("KillMode"), "process" | "none"))
    }

    /// Returns whether systemd has queued a job for the unit, as it does during a boot.
    pub(super) async fn has_job(&self) -> bool {
        let properties = Properties::of(&self.name).await;
        properties.is_ok_and(|properties| !matches!(properties.get("Job"), "" | "0"))
    }

    /// Has systemd read the unit's files if they have changed.
    pub(super) async fn reload_if_changed(&self) -> Result<(), String> {
        if Properties::of(&self.name).await?.get("NeedDaemonReload") == "yes" {
            systemctl(&["daemon-reload"]).await?;
        }
        Ok(())
    }

    /// Returns the unit file, and the paths at which an administrator overrides it.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let dir = Path::new(UNIT_DIR);
        let mut files = vec![dir.join(&self.name), dir.join(format!("{}.d", self.name))];
        if self.file.is_file() && !files.contains(&self.file) {
            files.push(self.file.clone());
        }
        files
    }

    /// Unmasks and enables the unit, as far as the run has changed that.
    pub(super) async fn restore_file_state(&self) -> Vec<StepOutcome> {
        let name = self.name.as_str();
        let mut steps = Vec::new();
        for (state, arguments) in [
            ("masked", &["unmask", name][..]),
            ("masked-runtime", &["unmask", "--runtime", name][..]),
        ] {
            if self.file_state != state && self.has_file_state(state).await {
                steps.push(self.step(arguments, "unmasked").await);
            }
        }

        if self.file_state == "enabled" && !self.has_file_state("enabled").await {
            steps.push(self.step(&["enable", name], "enabled").await);
        }
        steps
    }

    /// Starts or restarts the unit. Does not wait, because the unit waits for the network, which
    /// may be restored only afterwards.
    pub(super) async fn restart(&self) -> Result<(), String> {
        // A unit that has failed too often refuses to start. This command fails if systemd has not
        // loaded the unit, which then has not failed either.
        let _ = systemctl(&["reset-failed", &self.name]).await;
        systemctl(&["restart", "--no-block", &self.name]).await.map(drop)
    }

    async fn has_file_state(&self, state: &str) -> bool {
        query("is-enabled", &self.name).await.is_ok_and(|current| current == state)
    }

    /// Runs `systemctl` as a step of an undo, which the participle `done` describes.
    async fn step(&self, arguments: &[&str], done: &str) -> StepOutcome {
        match systemctl(arguments).await {
            Ok(_) => Ok(format!("{done} {}", self.name)),
            Err(error) => Err(format!("{} could not be {done}: {error}", self.name)),
        }
    }

    /// Returns what keeps the unit from starting as before, as the end of a sentence about it.
    fn problem(&self, file_state: &str, properties: &Properties) -> Option<String> {
        if file_state.starts_with("masked") {
            return Some("is masked".into());
        }
        if properties.get("LoadState") != "loaded" {
            return Some(format!("cannot be loaded ({})", properties.get("LoadState")));
        }
        if self.file_state == "enabled" && file_state != "enabled" {
            return Some("no longer starts at boot".into());
        }

        let (program, _) = properties.get("ExecStart").strip_prefix("{ path=")?.split_once(" ;")?;
        let is_missing = program.starts_with('/') && !Path::new(program).is_file();
        is_missing.then(|| format!("starts {program}, which does not exist"))
    }
}

impl Properties {
    async fn of(unit: &str) -> Result<Self, String> {
        systemctl(&["show", PROPERTIES, unit]).await.map(Self)
    }

    /// Returns the value of the property `name`, which is empty if the unit does not have it.
    fn get(&self, name: &str) -> &str {
        let value = self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_default()
    }
}

/// Runs `systemctl`, and returns its standard output. Fails unless it exits with 0.
pub(super) async fn systemctl(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("systemctl");
    command.arg("--no-ask-password").args(arguments);
    process::stdout(command, b"").await
}

/// Returns what `systemctl VERB UNIT` prints, whatever its exit code.
async fn query(verb: &str, unit: &str) -> Result<String, String> {
    let mut command = Command::new("systemctl");
    command.args([verb, unit]);
    let output = process::output(command, b"").await?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns a digest of the files of `unit`.
async fn definition(unit: &str) -> Result<String, String> {
    Ok(blake3::hash(query("cat", unit).await?.as_bytes()).to_string())
}

/// Returns the innermost service in `groups`, the content of `/proc/PID/cgroup`.
fn enclosing_service(groups: &str) -> Option<&str> {
    groups
        .lines()
        .filter(|line| line.starts_with("0::") || line.contains(":name=systemd:"))
        .find_map(|line| line.rsplit('/').find(|name| name.ends_with(".service")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_is_found_in_both_versions_of_control_groups() {
        assert_eq!(enclosing_service("0::/a.service/system.slice/m.service\n"), Some("m.service"));
        let legacy = "2:cpu:/a.service\n1:name=systemd:/system.slice/m.service\n";
        assert_eq!(enclosing_service(legacy), Some("m.service"));
        assert_eq!(enclosing_service("0::/user.slice/session-1.scope\n"), None);
    }

    #[test]
    fn a_unit_has_to_start_as_it_did_before() {
        let missing = "loaded\nExecStart={ path=/no/such ; argv[]=/no/such run }";
        for (before, now, load_state, expected) in [
            ("enabled", "enabled", "loaded", None),
            ("disabled", "disabled", "loaded", None),
            ("enabled", "enabled-runtime", "loaded", Some("no longer starts at boot")),
            ("disabled", "masked-runtime", "loaded", Some("is masked")),
            ("enabled", "enabled", "bad-setting", Some("cannot be loaded (bad-setting)")),
            ("enabled", "enabled", missing, Some("starts /no/such, which does not exist")),
        ] {
            let service = Service {
                name: "m.service".into(),
                file_state: before.into(),
                file: PathBuf::new(),
                definition: String::new(),
            };
            let properties = Properties(format!("LoadState={load_state}\n"));
            assert_eq!(service.problem(now, &properties).as_deref(), expected);
        }
    }
}
