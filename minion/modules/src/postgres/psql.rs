//! Runs queries and statements on a PostgreSQL server through `psql`.
//!
//! Names and values must enter SQL only through [`identifier`] and [`literal`], which quote them.
//! Queries run in a read-only transaction with `search_path` set to `pg_catalog`, so they never
//! call a function or operator that the owner of a database has defined.

use saltern_host::host::cannot;
use saltern_host::{
    Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, HostMut, Program, python,
};
use saltern_wire::Decoder;
use serde_json::{Value, json};

/// The connection parameters. Each row has the state argument, the configuration option that is
/// used if the argument is missing, and the libpq environment variable that receives the value.
const CONNECTION: [(&str, &str, &str); 5] = [
    ("db_host", "postgres.host", "PGHOST"),
    ("db_port", "postgres.port", "PGPORT"),
    ("db_user", "postgres.user", "PGUSER"),
    ("db_password", "postgres.pass", "PGPASSWORD"),
    ("maintenance_db", "postgres.maintenance_db", "PGDATABASE"),
];

/// The command-line options of every `psql` call. Errors are terse because a verbose error quotes
/// its statement, which may contain a password hash.
const OPTIONS: &str = "--no-psqlrc --no-password --no-align --tuples-only --quiet \
                       --set=ON_ERROR_STOP=1 --set=VERBOSITY=terse";

/// A `psql` command that is configured to connect to one database.
#[derive(Clone)]
pub(super) struct Psql(Program);

impl Psql {
    /// Builds the command from the state's connection arguments and the `postgres.*` configuration
    /// options.
    ///
    /// Fails if an argument or option is invalid or cannot be read.
    pub(super) fn new(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let setting = |name| host.tree().option(name).map(|value| value.as_ref().map(python::text));
        let program = match setting("postgres.bins_dir")?.filter(|_| !host.has_tool("psql")) {
            Some(dir) => Program::new(host.path(format!("{dir}/psql")).to_string_lossy()),
            None => host.tool("psql"),
        };

        let mut program = program.args(OPTIONS.split(' ')).env("PGCLIENTENCODING", "UTF8");
        program = program.env("PGCONNECT_TIMEOUT", "30").env("PGDATABASE", "postgres");

        // State arguments override configuration options. A host that is a path is a local socket.
        let mut is_local = true;
        for (argument, name, variable) in CONNECTION {
            let Some(value) = args.non_empty_line(argument)?.or(setting(name)?) else { continue };
            is_local &= argument != "db_host" || value.starts_with('/');
            program = program.env(variable, value);
        }

        let timeout = Args::default()
            .with("postgres.timeout", setting("postgres.timeout")?)
            .seconds("postgres.timeout")?;

        // A local connection runs as the `postgres` account unless the state names a user.
        let default_user = is_local.then(|| "postgres".into());
        Ok(Self(program.timeout(timeout).runas(args.non_empty_line("user")?.or(default_user))))
    }

    /// Returns a copy of this command that connects to the database `name` on the same server.
    pub(super) fn with_database(&self, name: &str) -> Self {
        Self(self.0.clone().env("PGDATABASE", name))
    }

    /// Runs `query` in a read-only transaction and returns each row as a JSON object keyed by
    /// column name.
    ///
    /// Fails if `psql` fails or does not print JSON.
    pub(super) fn rows(&self, host: &Host, query: &str) -> Result<Vec<Value>, FunctionError> {
        let sql = format!(
            "BEGIN READ ONLY; SET LOCAL search_path = pg_catalog; \
             SELECT coalesce(json_agg(q), '[]') FROM ({query}) q; END;"
        );
        Decoder::RETURN
            .json(&host.output(&self.0.clone().stdin(sql))?)
            .map_err(cannot("parse the output of", "psql"))
    }

    /// Runs `query` in a read-only transaction and returns its last row as a JSON object, or `None`
    /// if there are no rows. Fails if `psql` fails.
    pub(super) fn row(&self, host: &Host, query: &str) -> Result<Option<Value>, FunctionError> {
        Ok(self.rows(host, query)?.pop())
    }

    /// Runs `sql`, which may change the database. Stops and fails at the first error.
    pub(super) fn execute(&self, host: &HostMut, sql: &str) -> Result<(), FunctionError> {
        host.execute(&self.0.clone().stdin(sql))
    }
}

/// The named PostgreSQL object that a state manages, such as a database, role or schema.
pub(super) struct PgObject {
    pub(super) psql: Psql,
    pub(super) name: String,
    /// The object's kind as it is written in messages, such as "Database". Its upper-case form is
    /// the SQL keyword.
    kind: &'static str,
}

impl PgObject {
    /// Reads the object's name and the connection parameters from the state's arguments. `kind` is
    /// the object's kind as it is written in messages, such as "Database".
    ///
    /// Fails if the name is missing or a connection parameter is invalid.
    pub(super) fn new(host: &Host, args: &Args, kind: &'static str) -> Result<Self, FunctionError> {
        Ok(Self { name: required(args, "name")?, psql: Psql::new(host, args)?, kind })
    }

    /// Returns the object's catalog row, or `None` if the object does not exist.
    ///
    /// `query` must end with the name column, as in `… WHERE datname`. This function appends
    /// `= 'name'`.
    pub(super) fn find(&self, host: &Host, query: &str) -> Result<Option<Value>, FunctionError> {
        self.psql.row(host, &format!("{query} = {}", literal(&self.name)))
    }

    /// Builds an SQL statement about this object, of the form `<verb> <KIND> "<name>" <rest>;`.
    pub(super) fn statement(&self, verb: &str, rest: &str) -> String {
        format!("{verb} {} {} {rest};\n", self.kind.to_uppercase(), identifier(&self.name))
    }

    /// Returns a check result that plans to create the object by running `sql`.
    pub(super) fn create(self, sql: String) -> CheckResult {
        self.change("created", json!("Present"), sql)
    }

    /// Returns a check result that plans to update the object by running `sql`. If `sql` is empty,
    /// the result reports that the object is already in sync.
    pub(super) fn alter(self, changes: Value, sql: String) -> CheckResult {
        if sql.is_empty() {
            return CheckOutcome::in_sync(format!(
                "{} {} is already present",
                self.kind, self.name
            ));
        }
        self.change("updated", changes, sql)
    }

    /// Returns a check result that plans to remove the object by running `sql`. If the lookup
    /// `query` finds no such object, the result reports that nothing has to change.
    pub(super) fn remove(self, host: &Host, query: &str, sql: String) -> CheckResult {
        if self.find(host, query)?.is_none() {
            return CheckOutcome::in_sync(format!(
                "{} {} is not present, so it cannot be removed",
                self.kind, self.name
            ));
        }
        self.change("removed", json!("Absent"), sql)
    }

    /// Returns a check result that plans to run `sql`. `verb` is the past participle for the
    /// state's comment, such as "created".
    fn change(self, verb: &str, changes: Value, sql: String) -> CheckResult {
        let Self { psql, name, kind } = self;
        CheckOutcome::known_change(
            &format!("{kind} {name}"),
            verb,
            json!({name: changes}),
            move |host| psql.execute(host, &sql),
        )
    }
}

/// A rule that turns a state argument into an SQL clause. It consists of the argument's name, the
/// SQL keywords that precede the value, and the function that quotes the value.
pub(super) type Clause = (&'static str, &'static str, fn(&str) -> String);

/// Builds SQL clauses such as ` OWNER "alice"` from the state's arguments. Each item of `rules`
/// names an argument, its SQL keywords and the function that quotes its value. Arguments that are
/// not given are skipped.
///
/// Fails if a value is not a single line.
pub(super) fn clauses(args: &Args, rules: &[Clause]) -> Result<String, ArgumentError> {
    let clause = |(argument, keywords, quote): &Clause| {
        Ok(args
            .non_empty_line(argument)?
            .map(|value| format!(" {keywords} {}", quote(&value)))
            .unwrap_or_default())
    };
    rules.iter().map(clause).collect()
}

/// Compares each state argument that `rules` names with the column of the same name in `row`, the
/// object's row in the system catalog.
///
/// Returns the state's `changes` mapping and the `ALTER` statements for the arguments that differ.
/// Fails if a value is not a single line.
pub(super) fn alterations(
    object: &PgObject,
    args: &Args,
    row: &Value,
    rules: &[Clause],
) -> Result<(Value, String), ArgumentError> {
    let mut changes = json!({});
    let mut sql = String::new();
    for (argument, keywords, quote) in rules {
        if let Some(value) = args.non_empty_line(argument)?.filter(|value| row[argument] != *value)
        {
            sql += &object.statement("ALTER", &format!("{keywords} {}", quote(&value)));
            changes[argument] = json!({"old": row[argument], "new": value});
        }
    }
    Ok((changes, sql))
}

/// Checks a property that PostgreSQL cannot alter after creation.
///
/// Fails if the state gives `argument` and its value differs from the column of the same name in
/// `row`. Both values are passed through `normalize` before they are compared.
pub(super) fn require_unchanged(
    args: &Args,
    row: &Value,
    argument: &str,
    normalize: fn(&str) -> String,
) -> Result<(), ArgumentError> {
    let current = python::text(&row[argument]);
    match args.non_empty_line(argument)?.filter(|desired| normalize(desired) != normalize(&current))
    {
        Some(desired) => Err(ArgumentError(format!(
            "cannot change {argument} from {current} to {desired}, because PostgreSQL sets it \
             only at creation; specify the current value, or dump the data and restore it"
        ))),
        None => Ok(()),
    }
}

/// Returns the value of a required state argument. Fails if it is missing or is not a single line.
pub(super) fn required(args: &Args, argument: &str) -> Result<String, ArgumentError> {
    saltern_host::validate::checked_line(argument, &args.required_text(argument)?)
}

/// Quotes `name` as an SQL identifier.
pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes `text` as an SQL string literal. The `E'…'` form is used because its meaning does not
/// depend on the server's `standard_conforming_strings` setting.
pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}
