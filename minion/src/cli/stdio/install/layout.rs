//! Decides where the program and the unit of an installation are, and writes them.
//!
//! The program goes into a directory that no package uses. If the host has a program from
//! elsewhere, that file stays and hands over to a copy in the data directory, as after `saltern
//! minion upgrade`. A package that was installed later takes the place of the installation's files.

use super::error::InstallError;
use super::files;
use super::service::Service;
use saltern_states::upgrade::{Programs, sha256_of};
use saltern_tunnel::install::Change;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// The program that the package `saltern-minion` installs. Like all paths here, it is relative to
/// the host's root.
pub(super) const PACKAGE_PROGRAM: &str = "usr/bin/saltern-minion";

/// The program that an installation writes.
pub(super) const PROGRAM: &str = "usr/local/lib/saltern/bin/saltern-minion";

/// The link under Salt's name. As in the package, it is outside of the usual `PATH`.
const SALT_CALL_LINK: &str = "usr/local/lib/saltern/bin/salt-call";

/// The link that puts the program on the `PATH`.
pub(super) const PROGRAM_LINK: &str = "usr/local/bin/saltern-minion";

/// The unit that an installation writes.
pub(super) const UNIT: &str = "etc/systemd/system/saltern-minion.service";

/// The places of a unit from elsewhere, in the order in which systemd looks.
const FOREIGN_UNITS: [&str; 4] = [
    UNIT,
    "usr/local/lib/systemd/system/saltern-minion.service",
    "usr/lib/systemd/system/saltern-minion.service",
    "lib/systemd/system/saltern-minion.service",
];

/// The unit of the package, from which that of an installation differs only in the program's path.
const PACKAGE_UNIT_TEXT: &str =
    include_str!("../../../../../ops/deploy/systemd/saltern-minion.service");

/// The first line of a unit that an installation has written, and that the next one may replace.
const UNIT_HEADER: &str =
    "# Written by `saltern minion install`. To change it, run `systemctl edit saltern-minion`.\n";

/// The places of the program and the unit on one host.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    root: PathBuf,
    /// The program that the service starts.
    pub(super) program: PathBuf,
    /// Whether the installation provides the unit.
    needs_unit: bool,
}

impl Layout {
    /// Looks for a program and a unit from elsewhere on the host whose root directory is `root`.
    ///
    /// Fails if such a unit would not start the program.
    pub(super) fn find(root: &Path, service: Service) -> Result<Self, InstallError> {
        let own = root.join(PROGRAM).canonicalize().ok();
        let is_foreign = |path: &PathBuf| path.is_file() && path.canonicalize().ok() != own;
        let mut candidates =
            [PACKAGE_PROGRAM, PROGRAM_LINK].into_iter().map(|path| root.join(path));
        let program = candidates.find(is_foreign).unwrap_or_else(|| root.join(PROGRAM));

        let mut layout = Self { root: root.into(), program, needs_unit: false };
        if service == Service::Background {
            return Ok(layout);
        }

        let mut units = FOREIGN_UNITS.into_iter().map(|path| root.join(path));
        let Some(unit) = units.find(|unit| unit.symlink_metadata().is_ok() && !is_own_unit(unit))
        else {
            layout.needs_unit = true;
            return Ok(layout);
        };

        // A masked unit is empty.
        let text = fs::read_to_string(&unit).unwrap_or_default();
        let starts = |program: &Path| text.contains(&*program.to_string_lossy());
        if starts(&layout.program) || (layout.owns_program() && starts(&root.join(PROGRAM_LINK))) {
            Ok(layout)
        } else {
            Err(InstallError::ForeignUnit { unit, program: layout.program })
        }
    }

    /// Makes the agent run the file `source` from its next start on. Returns the change, or `None`
    /// if the agent would have run an equal file anyway.
    pub(super) fn write_program(
        &self,
        source: &Path,
        data_dir: &Path,
    ) -> Result<Option<Change>, InstallError> {
        let mut change = None;
        if self.owns_program() {
            let wanted = sha256_of(source).map_err(files::write_error(&self.program))?;
            let present = sha256_of(&self.program).ok();
            if present.as_ref() != Some(&wanted) {
                let content = File::open(source).map_err(files::write_error(&self.program))?;
                files::replace(&self.program, content, 0o755)?;
                change = Some(if present.is_some() { Change::Upgraded } else { Change::Installed });
            }
            for link in [PROGRAM_LINK, SALT_CALL_LINK] {
                files::link_unless_present(&self.root.join(link), &self.program)?;
            }
        } else if self.remove_own_program()? {
            change = Some(Change::Upgraded);
        }

        // This also withdraws a program that the masters have sent.
        let is_selected = Programs::at(data_dir)
            .select(&self.program, source)
            .map_err(files::write_error(data_dir))?;
        Ok(change.or(is_selected.then_some(Change::Upgraded)))
    }

    /// Writes the unit, or deletes it if it would hide one from elsewhere. Returns whether this has
    /// changed anything.
    pub(super) fn write_unit(&self) -> Result<bool, InstallError> {
        let unit = self.root.join(UNIT);
        if !self.needs_unit {
            return if is_own_unit(&unit) { files::remove(&unit) } else { Ok(false) };
        }

        let text = PACKAGE_UNIT_TEXT
            .replace(&format!("=/{PACKAGE_PROGRAM}"), &format!("={}", self.program.display()));
        files::put(&unit, format!("{UNIT_HEADER}{text}").as_bytes(), 0o644)
    }

    /// Deletes the unit and the program that an installation has written under `root`.
    pub(super) fn remove(root: &Path) -> Result<(), InstallError> {
        let layout = Self { root: root.into(), program: root.join(PROGRAM), needs_unit: false };
        layout.write_unit()?;
        layout.remove_own_program().map(drop)
    }

    fn owns_program(&self) -> bool {
        self.program == self.root.join(PROGRAM)
    }

    /// Deletes the program of an earlier installation, and its links. Returns whether it existed.
    fn remove_own_program(&self) -> Result<bool, InstallError> {
        let program = self.root.join(PROGRAM);
        for link in [PROGRAM_LINK, SALT_CALL_LINK].map(|link| self.root.join(link)) {
            if is_link_to(&link, &program) {
                files::remove(&link)?;
            }
        }
        files::remove(&program)
    }
}

fn is_link_to(path: &Path, target: &Path) -> bool {
    fs::read_link(path).is_ok_and(|found| found == target)
}

/// Returns whether an installation has written the unit at `path`.
fn is_own_unit(path: &Path) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.starts_with(UNIT_HEADER))
}
