//! Runs SQL on a MariaDB or MySQL server through its command-line client.
//!
//! Names and values must enter SQL only through [`identifier`] and [`literal`], which quote them.
//!
//! The client reads its connection settings from an unnamed temporary file. It reads none of the
//! host's option files, unless the state names one.

use saltern_host::host::cannot;
use saltern_host::validate::checked_line;
use saltern_host::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, ProgramOutput, process,
    python,
};
use serde_json::Value;
use std::io::Write;
use std::os::fd::AsRawFd;

/// The connection settings, as pairs of Salt's name and the MySQL client's option. Salt's name
/// takes a prefix: `host` is `connection_host` as a state argument, and `mysql.host` as a minion
/// setting.
const CONNECTION: [(&str, &str); 6] = [
    ("host", "host"),
    ("port", "port"),
    ("user", "user"),
    ("pass", "password"),
    ("unix_socket", "socket"),
    ("db", "database"),
];

/// The client's command-line options. `--binary-mode` disables the client's own commands, such as
/// `\!`, which runs a shell command.
const OPTIONS: &str = "--batch --raw --skip-column-names --binary-mode --skip-force \
                       --default-character-set=utf8mb4 --connect-timeout=30";

/// The settings for connecting to a MySQL server, held as the text of an option file.
pub(super) struct MysqlClient(String);

impl MysqlClient {
    /// Builds the connection settings from the state's `connection_*` arguments. The minion's
    /// `mysql.*` settings fill in the rest, unless `connection_default_file` is given.
    ///
    /// Fails if a setting is malformed or the option file cannot be read.
    pub(super) fn new(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let setting = |name: &str| -> Result<Option<String>, FunctionError> {
            let argument = format!("connection_{name}");
            if args.keywords().contains_key(&argument)
                || args.get("connection_default_file").is_some()
            {
                return Ok(args.non_empty_text(&argument)?);
            }
            Ok(host.tree().option(&format!("mysql.{name}"))?.as_ref().map(python::text))
        };

        // Start with the given option file. The individual settings follow it, and so override it.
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

    /// Returns a copy of these settings with `option` set to `value`.
    ///
    /// Fails if `value` is not a single line.
    pub(super) fn with(&self, option: &str, value: &str) -> Result<Self, ArgumentError> {
        let quoted = checked_line(option, value)?.replace('\\', r"\\").replace('"', "\\\"");
        Ok(Self(format!("{}{option}=\"{quoted}\"\n", self.0)))
    }

    /// Runs `sql` and returns the result as text, with one line for each row and tabs between
    /// columns.
    ///
    /// Fails if the client cannot connect or the server rejects a statement.
    pub(super) fn run_sql(&self, host: &Host, sql: &str) -> Result<String, FunctionError> {
        let mut file = tempfile::tempfile().map_err(cannot("write to", std::env::temp_dir()))?;
        file.write_all(self.0.as_bytes()).map_err(cannot("write to", std::env::temp_dir()))?;

        let program = host
            .tool(if host.has_tool("mariadb") { "mariadb" } else { "mysql" })
            .arg(format!("--defaults-file=/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()))
            .args(OPTIONS.split(' '))
            // Reset `sql_mode`, because some modes change the meaning of quotes and backslashes.
            .stdin(format!("SET sql_mode = '', sql_quote_show_create = 1;\n{sql};\n"));

        // Run as the minion's user, not as the state's `runas`, because only the minion can read
        // the option file.
        let output = host.block_on(process::run(&host.context, &program))?;

        // Keep only the error line, up to its quotation of the SQL. The client repeats a failed
        // statement and the server quotes a part of it, and either may contain a password.
        let error = output
            .stderr
            .lines()
            .rfind(|line| line.starts_with("ERROR "))
            .unwrap_or(&output.stderr);
        let stderr = error.split(" near '").next().unwrap_or_default().to_owned();
        ProgramOutput { stderr, ..output }.checked()
    }

    /// Runs a `SELECT JSON_OBJECT(…)` query and parses its first row. Returns `None` if there are
    /// no rows.
    ///
    /// Fails if the query fails or the row is not JSON.
    pub(super) fn query_row(&self, host: &Host, sql: &str) -> Result<Option<Value>, FunctionError> {
        self.run_sql(host, sql)?
            .lines()
            .next()
            .map(str::parse)
            .transpose()
            .map_err(cannot("parse the output of", "mysql"))
    }

    /// Returns a pending change that runs `sql` when it is applied, and reports `changes`.
    /// `subject` (such as "Database shop") and the past participle `verb` (such as "created") form
    /// the state's comment.
    pub(super) fn plan_change(
        self,
        subject: &str,
        verb: &str,
        changes: Value,
        sql: String,
    ) -> CheckResult {
        CheckOutcome::known_change(subject, verb, changes, move |host| {
            self.run_sql(host, &sql).map(drop)
        })
    }
}

/// Quotes `name` as a MySQL identifier.
pub(super) fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Quotes `text` as a MySQL string literal.
pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}
