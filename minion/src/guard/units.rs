//! The two units of systemd that start `saltern-minion guard` even if the agent's service is
//! stopped or disabled. One is transient, and the other starts at the next boot.
//!
//! Neither is ever stopped, because the process that removes them may run in one. A guard exits by
//! itself after the verdict. The names contain the jid, so the next run need not wait for that.

use super::process;
use super::program::{add_spare, spare_path};
use super::systemd::{UNIT_DIR, systemctl};
use saltern_system::atomic_file::{AtomicFile, ReplaceError};
use saltern_system::disk::SystemDisk;
use saltern_wire::JobId;
use saltern_wire::io::Disk;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The directory, beside the units, whose links name the units that start at boot.
const WANTS_DIR: &str = "multi-user.target.wants";

/// The settings of both units in the section `[Unit]`.
const UNIT_SETTINGS: [&str; 2] =
    ["Description=Saltern guard of an unconfirmed state run", "IgnoreOnIsolate=yes"];

/// The settings of both units in the section `[Service]`. The pause keeps restarts below systemd's
/// start limit. Daemons that an undo has started outlive the guard, as they would outlive a job.
const SERVICE_SETTINGS: [&str; 6] = [
    "Restart=on-failure",
    "RestartForceExitStatus=SIGTERM",
    "RestartSec=3",
    // The program cannot be executed, because the verdict has removed its second name.
    "RestartPreventExitStatus=203",
    "KillMode=process",
    "UMask=0077",
];

/// The units that guard one run.
#[derive(Serialize, Deserialize)]
pub(super) struct GuardUnits {
    jid: JobId,
    /// The directory of the unit file.
    dir: PathBuf,
    /// Whether [`WANTS_DIR`] existed before the run.
    had_wants_dir: bool,
    /// The second name of the installed program, from which the units start.
    spare_program: PathBuf,
}

impl GuardUnits {
    /// Describes the units for the run `jid` of the installed `program`. Creates nothing.
    pub(super) fn for_run(jid: JobId, program: &Path) -> Self {
        let dir = PathBuf::from(UNIT_DIR);
        Self {
            jid,
            had_wants_dir: dir.join(WANTS_DIR).is_dir(),
            dir,
            spare_program: spare_path(program, jid),
        }
    }

    /// Returns a path of `program` that still works if the run removes or replaces that file.
    pub(super) fn keep_program(&self, program: &Path) -> PathBuf {
        add_spare(program, &self.spare_program)
    }

    /// Starts `program` as the guard of `data_dir` in the transient unit.
    pub(super) async fn start(&self, program: &Path, data_dir: &Path) -> Result<(), String> {
        let mut command = Command::new("systemd-run");
        command.args(["--quiet", "--collect", "--no-block"]);
        command.arg(format!("--unit=saltern-guard-{}.service", self.jid));
        for setting in UNIT_SETTINGS.into_iter().chain(SERVICE_SETTINGS) {
            command.arg("--property").arg(setting);
        }

        command.arg(program).args(["guard", "--data-dir"]).arg(data_dir);
        process::stdout(command, b"").await.map(drop)
    }

    /// Writes and enables the unit for the next boot, and returns when it is on disk.
    pub(super) fn install(&self, program: &Path, data_dir: &Path) -> io::Result<()> {
        let program = quote(program)?;
        let data_dir = quote(data_dir)?;
        let text = format!(
            "[Unit]\n{}\nRequiresMountsFor={program} {data_dir}\n\n\
             [Service]\nExecStart={program} guard --data-dir {data_dir}\n{}\n",
            UNIT_SETTINGS.join("\n"),
            SERVICE_SETTINGS.join("\n")
        );

        let wants_dir = self.dir.join(WANTS_DIR);
        if !wants_dir.is_dir() {
            fs::create_dir(&wants_dir)?;
            fs::set_permissions(&wants_dir, Permissions::from_mode(0o755))?;
        }

        let [link, path, temporary] = self.paths();
        let mut file = AtomicFile::named(&temporary, 0o600).map_err(ReplaceError::with_path)?;
        file.file().set_permissions(Permissions::from_mode(0o644))?;
        file.write_all(text.as_bytes()).map_err(ReplaceError::with_path)?;
        file.commit(&path).map_err(ReplaceError::with_path)?;

        symlink(path, link)?;
        File::open(wants_dir)?.sync_all()
    }

    /// Removes whatever [`Self::keep_program`] and [`Self::install`] have written.
    pub(super) fn uninstall(&self) -> io::Result<()> {
        let paths = self.paths();
        for path in
            paths.iter().chain([&self.spare_program]).filter(|path| path.symlink_metadata().is_ok())
        {
            SystemDisk.remove(path)?;
        }
        if !self.had_wants_dir {
            // This fails if the run has enabled a service, which then needs the directory.
            let _ = fs::remove_dir(self.dir.join(WANTS_DIR));
        }
        Ok(())
    }

    /// Makes systemd forget the uninstalled unit, if a boot or a reload has made it read the file.
    pub(super) async fn unload(&self) -> Result<(), String> {
        let name = self.boot_unit();
        if systemctl(&["list-units", "--all", "--full", &name]).await?.contains(&name) {
            systemctl(&["daemon-reload"]).await?;
        }
        Ok(())
    }

    fn boot_unit(&self) -> String {
        format!("saltern-guard-boot-{}.service", self.jid)
    }

    /// Returns the paths of the link, of the unit file, and of that file while it is written.
    fn paths(&self) -> [PathBuf; 3] {
        let name = self.boot_unit();
        [format!("{WANTS_DIR}/{name}"), name.clone(), format!(".{name}.new")]
            .map(|path| self.dir.join(path))
    }
}

/// Formats `path` as one word of a unit file. Fails if systemd would interpret a part of it.
fn quote(path: &Path) -> io::Result<String> {
    match path.to_str() {
        Some(text) if !text.contains(['"', '\\', '%', '$', '\n', '\r']) => {
            Ok(format!("\"{text}\""))
        }
        Some(_) | None => Err(io::Error::other(format!("a unit cannot name the path {path:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_wire::LogicalTime;

    #[test]
    fn the_unit_for_the_next_boot_is_enabled_and_leaves_no_trace() {
        let dir = tempfile::tempdir().unwrap();
        let jid = JobId::mint(LogicalTime::from_unix_micros(1_795_392_390_000_000), 1);
        let units = GuardUnits {
            jid,
            dir: dir.path().into(),
            had_wants_dir: false,
            spare_program: dir.path().join("spare"),
        };
        assert!(units.install(Path::new("/bin/m"), Path::new("/a\nUser=b")).is_err());

        units.install(Path::new("/bin/m"), Path::new("/my data")).unwrap();
        let text = fs::read_to_string(dir.path().join(WANTS_DIR).join(units.boot_unit())).unwrap();
        assert!(text.contains("\nExecStart=\"/bin/m\" guard --data-dir \"/my data\"\n"), "{text}");

        units.uninstall().unwrap();
        units.uninstall().unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
