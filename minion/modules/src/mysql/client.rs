//! Questions and statements for the server.
//!
//! **Invariants.** Names and values enter SQL through [`identifier`] and [`literal`] only. The
//! client reads how to connect from a file without a name, and no option file of the host unless
//! the state names one.

use saltern_host::host::cannot;
use saltern_host::words::line;
use saltern_host::{Args, ArgumentError, Found, FunctionError, Host, Looked, Ran, process, python};
use serde_json::Value;
use std::io::Write;
use std::os::fd::AsRawFd;

/// Salt's names behind `connection_` and `mysql.`, and the client's.
const CONNECTION: [(&str, &str); 6] = [
    ("host", "host"),
    ("port", "port"),
    ("user", "user"),
    ("pass", "password"),
    ("unix_socket", "socket"),
    ("db", "database"),
];

/// In binary mode the client has no commands of its own, such as `\!`.
const OPTIONS: &str = "--batch --raw --skip-column-names --binary-mode --skip-force \
                       --default-character-set=utf8mb4 --connect-timeout=30";

/// The text of an option file.
pub(super) struct Client(String);

impl Client {
    pub(super) fn new(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let setting = |name: &str| -> Result<Option<String>, FunctionError> {
            let argument = format!("connection_{name}");
            if args.keywords().contains_key(&argument)
                || args.get("connection_default_file").is_some()
            {
                return Ok(args.filled_text(&argument)?);
            }
            Ok(host.tree().option(&format!("mysql.{name}"))?.as_ref().map(python::text))
        };

        let mut options = setting("default_file")?
            .map(|file| host.read_config(file))
            .transpose()?
            .unwrap_or_default();
        if let Some(group) = setting("default_group")? {
            options = options.replace(&format!("[{group}]"), "[client]");
        }

        let mut client = Self(options + "\n[client]\n");
        for (name, option) in CONNECTION {
            if let Some(value) = setting(name)? {
                client = client.with(option, &value)?;
            }
        }

        Ok(client)
    }

    /// The same with another value for an option.
    pub(super) fn with(&self, option: &str, value: &str) -> Result<Self, ArgumentError> {
        let quoted = line(option, value)?.replace('\\', r"\\").replace('"', "\\\"");
        Ok(Self(format!("{}{option}=\"{quoted}\"\n", self.0)))
    }

    /// What the server answers: a line for each row, with tabs between its columns.
    pub(super) fn ask(&self, host: &Host, sql: &str) -> Result<String, FunctionError> {
        let mut file = tempfile::tempfile().map_err(cannot("write to", std::env::temp_dir()))?;
        file.write_all(self.0.as_bytes()).map_err(cannot("write to", std::env::temp_dir()))?;

        let program = host
            .tool(if host.has_tool("mariadb") { "mariadb" } else { "mysql" })
            .arg(format!("--defaults-file=/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()))
            .args(OPTIONS.split(' '))
            // Some modes give quotes and backslashes another meaning.
            .stdin(format!("SET sql_mode = '', sql_quote_show_create = 1;\n{sql};\n"));

        // Not as the state's `runas`: the file is the minion's.
        let ran = host.wait(process::run(&host.context, &program))?;

        // The client repeats a statement that fails, and the server the place of a mistake: either
        // may hold a password.
        let error =
            ran.stderr.lines().rfind(|line| line.starts_with("ERROR ")).unwrap_or(&ran.stderr);
        let stderr = error.split(" near '").next().unwrap_or_default().to_owned();
        Ran { stderr, ..ran }.checked()
    }

    /// The one row of `SELECT JSON_OBJECT(…)`, if there is one.
    pub(super) fn row(&self, host: &Host, sql: &str) -> Result<Option<Value>, FunctionError> {
        self.ask(host, sql)?
            .lines()
            .next()
            .map(str::parse)
            .transpose()
            .map_err(cannot("understand", "mysql"))
    }

    /// [`Found::to_be`], with `sql` as the act.
    pub(super) fn change(self, subject: &str, verb: &str, changes: Value, sql: String) -> Looked {
        Found::to_be(subject, verb, changes, move |host| self.ask(host, &sql).map(drop))
    }
}

pub(super) fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}
