//! A throwaway PostgreSQL server on loopback, for the tests and the benchmark of returners.
//!
//! The server has the database `salt`, whose owner `salt` has the password `salt`. These are the
//! defaults of Salt's returners.

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The directory in which Debian's packages install each version of the server.
const VERSIONS_DIR: &str = "/usr/lib/postgresql";

/// The unprivileged user and group id under which root runs the server, which refuses root.
const UNPRIVILEGED_ID: u32 = 65_534;

/// The pause between two checks of whether the server accepts connections.
const POLL: Duration = Duration::from_millis(50);

/// The number of those checks after which the start has failed. They take at least two minutes.
const POLLS_MAX: u32 = 2400;

/// The statements that create the tables of the returner `pgjsonb`, without indexes.
const TABLES: &str = "
    CREATE TABLE jids (jid varchar(255) PRIMARY KEY, load jsonb NOT NULL);
    CREATE TABLE salt_returns (
        fun varchar(50) NOT NULL, jid varchar(255) NOT NULL, return jsonb NOT NULL,
        id varchar(255) NOT NULL, success varchar(10) NOT NULL, full_ret jsonb NOT NULL,
        alter_time timestamptz DEFAULT now());
    CREATE TABLE salt_events (
        id bigserial UNIQUE, tag varchar(255) NOT NULL, data jsonb NOT NULL,
        alter_time timestamptz DEFAULT now(), master_id varchar(255) NOT NULL)";

/// A running server. Dropping the value stops the server and deletes its data.
#[derive(Debug)]
pub struct Postgres {
    /// The TCP port on 127.0.0.1.
    pub port: u16,
    programs: PathBuf,
    server: Option<Child>,
    dir: tempfile::TempDir,
}

impl Postgres {
    /// Creates a database in a new directory below `parent`, and starts its server. For root, every
    /// user must be able to enter `parent`, as is true of `/tmp`.
    ///
    /// Fails if PostgreSQL is not installed or does not start.
    pub async fn start(parent: &Path) -> anyhow::Result<Self> {
        let versions = std::fs::read_dir(VERSIONS_DIR).into_iter().flatten().flatten();
        let programs = versions.map(|version| version.path().join("bin"));
        let programs = programs.filter(|programs| programs.join("initdb").exists()).max();
        let programs = programs.context("PostgreSQL is not installed; run `ops/setup --lab`")?;

        let dir = tempfile::Builder::new().prefix("postgres").tempdir_in(parent)?;
        hand_over(dir.path())?;
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        let mut postgres = Self { port, programs, server: None, dir };

        let mut initdb = postgres.as_owner("initdb");
        initdb.args(["-D", "data", "-U", "postgres", "-E", "UTF8", "--no-locale", "--no-sync"]);
        output_of(initdb.args(["--auth-local=trust", "--auth-host=scram-sha-256"]))?;

        postgres.restart().await?;
        postgres.sql_as_admin("CREATE ROLE salt LOGIN PASSWORD 'salt'")?;
        postgres.sql_as_admin("CREATE DATABASE salt OWNER salt")?;
        Ok(postgres)
    }

    /// Kills the server if it runs, starts it, and waits until it accepts connections.
    ///
    /// Fails with the server's log if it does not start.
    pub async fn restart(&mut self) -> anyhow::Result<()> {
        self.kill();
        let log = self.log_path();
        for _ in 0..POLLS_MAX {
            // The server exits for as long as a killed process still holds its shared memory.
            let is_running = |server: &mut Child| matches!(server.try_wait(), Ok(None));
            if !self.server.as_mut().is_some_and(is_running) {
                let mut command = self.as_owner("postgres");
                command.args(["-D", "data", "-h", "127.0.0.1", "-p", &self.port.to_string()]);
                command.arg("-k").arg(self.dir.path());
                let file = File::options().create(true).append(true).open(&log)?;
                command.stdout(Stdio::null()).stderr(file);
                self.server = Some(command.spawn()?);
            }

            tokio::time::sleep(POLL).await;
            if self.sql_as_admin("SELECT 1").is_ok() {
                return Ok(());
            }
        }
        bail!("PostgreSQL is not ready: {}", std::fs::read_to_string(log)?)
    }

    /// Returns the path of the server's log, which covers all its starts.
    pub fn log_path(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    /// Kills the server and all its processes with SIGKILL. Does nothing if it is not running.
    pub fn kill(&mut self) {
        let Some(mut server) = self.server.take() else { return };
        let id = server.id().cast_signed();

        // A stopped server starts no further processes while its children are listed.
        signal(id, Signal::STOP);
        let processes = procfs::process::all_processes().into_iter().flatten().flatten();
        for stat in processes.filter_map(|process| process.stat().ok()) {
            if stat.ppid == id {
                signal(stat.pid, Signal::KILL);
            }
        }

        signal(id, Signal::KILL);
        let _ = server.wait();
    }

    /// Creates Salt's three tables for the returner `pgjsonb`.
    ///
    /// Fails if they exist already.
    pub fn create_tables(&self) -> anyhow::Result<()> {
        self.sql(TABLES).map(drop)
    }

    /// Runs `statements` in the database `salt`, as its owner. Returns one line for each row, with
    /// `|` between the columns.
    ///
    /// Fails with the server's message if a statement fails.
    pub fn sql(&self, statements: &str) -> anyhow::Result<String> {
        output_of(self.psql("salt").args(["-c", statements]))
    }

    /// Does the same as [`Self::sql`] as the superuser, in the database `postgres`.
    pub fn sql_as_admin(&self, statements: &str) -> anyhow::Result<String> {
        output_of(self.psql("postgres").args(["-c", statements]))
    }

    /// Returns the command that opens a session of `user` in the database with the same name.
    pub fn psql(&self, user: &str) -> Command {
        let mut command = Command::new(self.programs.join("psql"));
        command.args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-U", user, "-d", user]);
        command.args(["-p", &self.port.to_string(), "-h"]).arg(self.dir.path());
        command
    }

    /// Writes the file `name` into the server's data directory, for the server alone to read. The
    /// server reads files such as `server.key` and `pg_hba.conf` at its next start.
    ///
    /// Fails if the file cannot be written.
    pub fn put_file(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        let path = self.dir.path().join("data").join(name);
        std::fs::write(&path, content)?;
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        Ok(hand_over(&path)?)
    }

    /// Returns the command that runs the server's `program` as the owner of the data.
    fn as_owner(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(self.dir.path()).stdin(Stdio::null());
        if geteuid().is_root() {
            command.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // SIGQUIT stops the server at once, but lets it release its shared memory.
        if let Some(mut server) = self.server.take() {
            signal(server.id().cast_signed(), Signal::QUIT);
            let _ = server.wait();
        }
    }
}

/// Gives `path` to the user that runs the server.
fn hand_over(path: &Path) -> std::io::Result<()> {
    let owner = geteuid().is_root().then_some(UNPRIVILEGED_ID);
    std::os::unix::fs::chown(path, owner, owner)
}

fn signal(id: i32, signal: Signal) {
    if let Some(pid) = Pid::from_raw(id) {
        // The process may already have exited.
        let _ = kill_process(pid, signal);
    }
}

/// Runs `command` and returns its trimmed output. Fails with its error output.
fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
