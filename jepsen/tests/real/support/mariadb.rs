//! A throwaway MariaDB server on loopback, for Salt's returner `mysql`.
//!
//! The server has the database `salt`, and accepts any user with any password.

use anyhow::{Context, ensure};
use saltern_jepsen::real::describe_output;
use saltern_wait::Wait;
use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command};

/// The unprivileged user id to which the server changes if root starts it.
const UNPRIVILEGED_ID: u32 = 65_534;

/// A client that runs statements, and prints the rows of the last one as a JSON list of objects.
const CLIENT: &str = r#"
import json, sys, pymysql
connection = pymysql.connect(host="127.0.0.1", port=int(sys.argv[1]), user="salt", autocommit=True)
cursor = connection.cursor(pymysql.cursors.DictCursor)
for statement in sys.argv[2].split(";"):
    cursor.execute(statement)
print(json.dumps(cursor.fetchall(), default=str))
"#;

/// A running server. Dropping the value kills the server and deletes its data.
pub struct MariaDb {
    /// The TCP port on 127.0.0.1.
    pub port: u16,
    server: Child,
    dir: tempfile::TempDir,
}

/// Returns the path of the Python that has stock Salt, its extension for MySQL, and the driver.
///
/// Skips the test if `ops/setup` could not install it.
pub fn salt_python() -> PathBuf {
    let default = || std::env::home_dir().unwrap_or_default().join(".cache");
    let cache = std::env::var_os("XDG_CACHE_HOME").map_or_else(default, PathBuf::from);
    let python = cache.join("saltern/salt-mysql/python");
    if !python.exists() {
        saltern_skip::skip("saltext.mysql is not installed (see `ops/setup`)");
    }
    python
}

impl MariaDb {
    /// Starts a server with an empty database.
    ///
    /// Fails if MariaDB is not installed or does not start.
    pub async fn start() -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("mariadb").tempdir_in("/tmp")?;
        // Only root can give the directory away, and only root needs to.
        let _ = std::os::unix::fs::chown(dir.path(), Some(UNPRIVILEGED_ID), None);
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();

        let server = Command::new("mariadbd")
            .env("PATH", format!("{}:/usr/sbin", std::env::var("PATH")?))
            .args(["--no-defaults", "--skip-grant-tables", "--socket=socket"])
            .args(["--bind-address=127.0.0.1", &format!("--port={port}")])
            .arg(format!("--user={UNPRIVILEGED_ID}"))
            .arg(format!("--datadir={}", dir.path().display()))
            .stderr(File::create(dir.path().join("log"))?)
            .spawn()
            .context("MariaDB is not installed; run `ops/setup --services`")?;
        let mariadb = Self { port, server, dir };

        let created = Wait::here().until_ok(async || mariadb.run("CREATE DATABASE salt")).await;
        let log = std::fs::read_to_string(mariadb.dir.path().join("log"))?;
        created.context(log)?;
        Ok(mariadb)
    }

    /// Runs `statements` in the database `salt`. Returns the rows of the last one as a JSON list of
    /// objects.
    ///
    /// Fails with the server's message if a statement fails.
    pub fn sql(&self, statements: &str) -> anyhow::Result<String> {
        self.run(&format!("USE salt; {statements}"))
    }

    fn run(&self, statements: &str) -> anyhow::Result<String> {
        let mut client = Command::new(salt_python());
        let output = client.args(["-c", CLIENT, &self.port.to_string(), statements]).output()?;
        ensure!(output.status.success(), "{}", describe_output(&output));
        Ok(String::from_utf8(output.stdout)?)
    }
}

impl Drop for MariaDb {
    fn drop(&mut self) {
        // The server may already have exited.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
