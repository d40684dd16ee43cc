//! Runs the host's administration programs, such as package managers, and reads their configuration
//! files.
//!
//! **Invariant.** If the handle's root directory is not `/`, these programs are taken from
//! `usr/bin` below that root. A test or a simulated minion therefore cannot touch the packages,
//! services and users of the real machine.

use super::{Host, HostMut, cannot};
use crate::FunctionError;
use crate::process::Program;
use std::path::Path;

impl Host {
    /// Prepares a call of an administration program. `command` is the program's name and its first
    /// arguments, separated by spaces.
    pub fn tool(&self, command: &'static str) -> Program {
        let (name, arguments) = command.split_once(' ').unwrap_or((command, ""));
        Program::new(self.tool_path(name)).args(arguments.split_whitespace())
    }

    /// Returns whether the administration program `name` is installed where [`Host::tool`] looks
    /// for it.
    pub fn has_tool(&self, name: &str) -> bool {
        self.which(&self.tool_path(name)).is_some()
    }

    /// Returns whether the host was booted with systemd, using the same test as sd_booted(3).
    pub fn has_systemd(&self) -> bool {
        self.is_dir("/run/systemd/system")
    }

    /// Runs a read-only program and returns its standard output.
    ///
    /// Fails if the program cannot be run or exits with an error.
    pub fn output(&self, program: &Program) -> Result<String, FunctionError> {
        self.query(program)?.checked()
    }

    /// Returns the text of a configuration file, or an empty string if the file does not exist. The
    /// text is exact, so it is safe to edit and write back.
    ///
    /// Fails if the file cannot be read or is not valid UTF-8.
    pub fn read_config(&self, path: impl AsRef<Path>) -> Result<String, FunctionError> {
        String::from_utf8(self.read(&path)?.unwrap_or_default()).map_err(cannot("read", path))
    }

    fn tool_path(&self, name: &str) -> String {
        if self.root == Path::new("/") {
            name.into()
        } else {
            format!("{}/usr/bin/{name}", self.root.display())
        }
    }
}

impl HostMut {
    /// Runs a program that may change the host, and discards its output.
    ///
    /// Fails if the program cannot be run or exits with an error.
    pub fn execute(&self, program: &Program) -> Result<(), FunctionError> {
        self.run(program)?.checked().map(drop)
    }
}
