//! The host's administration programs, and the configuration files that are edited beside them.
//!
//! **Invariant.** Below a root directory these programs are taken from that directory's `usr/bin`:
//! a test or a swarm cannot reach the packages, services and users of the machine that it runs on.

use super::{Host, HostMut, cannot};
use crate::FunctionError;
use crate::process::Program;
use std::path::Path;

impl Host {
    /// An administration program with its first arguments, separated by spaces.
    pub fn tool(&self, command: &'static str) -> Program {
        let (name, arguments) = command.split_once(' ').unwrap_or((command, ""));
        Program::new(self.tool_path(name)).args(arguments.split_whitespace())
    }

    /// Whether [`Host::tool`] would find this program.
    pub fn has_tool(&self, name: &str) -> bool {
        self.which(&self.tool_path(name)).is_some()
    }

    /// Whether systemd runs the host, as sd_booted(3) decides it.
    pub fn has_systemd(&self) -> bool {
        self.is_dir("/run/systemd/system")
    }

    /// What a program prints that changes nothing and has to succeed.
    pub fn output(&self, program: &Program) -> Result<String, FunctionError> {
        self.query(program)?.checked()
    }

    /// The text of a configuration file, empty if it is not there. It may be written back: what is
    /// no UTF-8 is refused.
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
    /// Runs a program that has to succeed.
    pub fn execute(&self, program: &Program) -> Result<(), FunctionError> {
        self.run(program)?.checked().map(drop)
    }
}
