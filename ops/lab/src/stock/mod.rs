//! Runs Salt's own `salt-minion` and `salt-master`, unmodified, each in a directory of its own.
//!
//! ```text
//!   directory/{minion or master, pki/, cache/, run/, log}
//! ```
//!
//! The directory is both the configuration directory and Salt's `root_dir`. Dropping a [`Daemon`]
//! kills all of its processes, including its jobs.

use saltern_fleet::process::{self, DIR_VARIABLE, Process};
use saltern_fleet::{Environment, FleetError, make_dir, write};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The variable that keeps Salt from writing its process title over its environment, by which its
/// processes are found.
const KEEP_ENVIRONMENT: &str = "SPT_NOENV";

/// The maximum number of searches for the processes of a daemon. A process can fork during one.
const KILL_ROUNDS_MAX: usize = 1_000;

/// A major release of Salt whose minion the gateway serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// Salt 3006.
    V3006 = 3006,
    /// Salt 3007.
    V3007 = 3007,
    /// Salt 3008.
    V3008 = 3008,
}

impl Release {
    /// All releases, oldest first.
    pub const ALL: [Self; 3] = [Self::V3006, Self::V3007, Self::V3008];
}

impl std::fmt::Display for Release {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}", *self as u16)
    }
}

/// An installation of stock Salt.
#[derive(Debug, Clone)]
pub struct Salt {
    python: PathBuf,
}

impl Salt {
    /// Returns the installation of `release`. The script `jepsen/salt/setup` in the checkout
    /// `repository` installs it if it is missing.
    ///
    /// Fails if it cannot be installed.
    pub fn install(repository: &Path, release: Release) -> Result<Self, FleetError> {
        let setup = repository.join("jepsen/salt/setup");
        let python = process::run(&setup, &[release.to_string()], "")?;
        Ok(Self { python: python.trim().into() })
    }

    /// Returns the path of one of the installation's programs, such as `salt-call` or `python`.
    pub fn program(&self, name: &str) -> PathBuf {
        self.python.with_file_name(name)
    }
}

/// A `salt-minion` or a `salt-master`, which may be running or stopped.
#[derive(Debug)]
pub struct Daemon {
    /// The minion's id, or the master's name.
    pub id: String,
    /// The directory with the daemon's configuration, keys (`pki`), cache (`cache`) and log.
    pub dir: PathBuf,
    /// The daemon's first process, or `None` if the daemon is stopped.
    pub process: Option<Process>,
    /// The installation that the daemon runs.
    pub salt: Salt,
    /// The level from which the daemon logs after its next start. The default is `info`.
    pub log_level: &'static str,
    /// Either `minion` or `master`.
    role: &'static str,
    settings: Map,
}

impl Daemon {
    /// Prepares a minion in `dir`, without starting it. The caller has to configure its `master`.
    ///
    /// The minion omits the slowest grains, and asks every second whether its key is accepted.
    ///
    /// Fails if the configuration cannot be written.
    pub fn minion(salt: &Salt, id: &str, dir: &Path) -> Result<Self, FleetError> {
        let mut minion = Self::new(salt, "minion", id, dir)?;
        minion.configure(json!({"acceptance_wait_time": 1, "random_reauth_delay": 1}))?;
        Ok(minion)
    }

    /// Prepares a master in `dir`, without starting it. The caller has to configure its `interface`
    /// and its ports.
    ///
    /// Fails if the configuration cannot be written.
    pub fn master(salt: &Salt, name: &str, dir: &Path) -> Result<Self, FleetError> {
        Self::new(salt, "master", name, dir)
    }

    fn new(salt: &Salt, role: &'static str, id: &str, dir: &Path) -> Result<Self, FleetError> {
        make_dir(dir)?;
        let mut daemon = Self {
            id: id.to_owned(),
            dir: dir.to_owned(),
            process: None,
            salt: salt.clone(),
            log_level: "info",
            role,
            settings: Map::new(),
        };

        daemon.configure(json!({
            "id": id,
            "root_dir": dir,
            "pki_dir": dir.join("pki"),
            "cachedir": dir.join("cache"),
            // The path of a Unix socket must be short.
            "sock_dir": dir.join("run"),
            "ipv6": false,
            "enable_fqdns_grains": false,
            "enable_gpu_grains": false,
        }))?;
        Ok(daemon)
    }

    /// Sets the configuration keys in the JSON object `settings`, and keeps all others. The daemon
    /// reads them at its next start.
    ///
    /// Fails if the configuration cannot be written. Panics if `settings` is not an object.
    pub fn configure(&mut self, settings: Value) -> Result<(), FleetError> {
        let Value::Object(settings) = settings else { panic!("{settings} is not an object") };
        self.settings.extend(settings);

        let lines = self.settings.iter().map(|(key, value)| format!("{key}: {value}\n"));
        write(&self.dir.join(self.role), &lines.collect::<String>())
    }

    /// Starts the daemon, without waiting until it is ready. A running daemon is killed first.
    ///
    /// Fails if the process cannot be spawned.
    pub fn start(&mut self) -> Result<(), FleetError> {
        self.kill();

        // Salt refuses to start while the file names a process, even one that is a zombie.
        let pid_file = format!("var/run/process_responsibility_salt-{}.pid", self.role);
        let _ = std::fs::remove_file(self.dir.join(pid_file));

        self.process = Some(self.spawn(self.role)?);
        Ok(())
    }

    /// Starts `salt-api` beside this running master, without waiting until it listens. The master's
    /// configuration must have the key `rest_cherrypy`. Killing the master also kills `salt-api`.
    ///
    /// Fails if the process cannot be spawned.
    pub fn start_api(&self) -> Result<Process, FleetError> {
        self.spawn("api")
    }

    /// Kills the daemon and all of its jobs with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
        for _ in 0..KILL_ROUNDS_MAX {
            if process::kill_all_of(&self.dir) == 0 {
                return;
            }
        }
    }

    /// Returns what the daemon has logged since it was started, or nothing if it is stopped.
    pub fn log(&self) -> String {
        self.process.as_ref().map(Process::read_log).unwrap_or_default()
    }

    /// Builds a command that runs one of Salt's programs with the daemon's configuration, such as
    /// `salt-call` for a minion or `salt-key` for a master.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.salt.program(program));
        command.arg("-c").arg(&self.dir).stdin(Stdio::null());
        command.env(KEEP_ENVIRONMENT, "1").env(DIR_VARIABLE, &self.dir);
        command
    }

    /// Starts the program `salt-ROLE` with the daemon's configuration.
    fn spawn(&self, role: &str) -> Result<Process, FleetError> {
        let program = self.salt.program(&format!("salt-{role}"));
        let log_level = format!("--log-level={}", self.log_level);
        let arguments = ["-c".into(), self.dir.display().to_string(), log_level];
        let environment = Environment::from([(KEEP_ENVIRONMENT.into(), "1".into())]);
        Ok(Process::start(&self.id, &program, &arguments, &self.dir, &environment)?)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.kill();
    }
}
