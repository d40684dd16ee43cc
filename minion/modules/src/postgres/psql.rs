//! Questions and statements for the server.
//!
//! **Invariants.** Names and values enter SQL through [`identifier`] and [`literal`] only. A
//! question runs in a read-only transaction, and sees no function or operator that the owner of a
//! database has defined.

use saltern_host::host::cannot;
use saltern_host::{
    Args, ArgumentError, Found, FunctionError, Host, HostMut, Looked, Program, python,
};
use serde_json::{Value, json};

/// Arguments, the settings that stand in for them, and libpq's variables.
const CONNECTION: [(&str, &str, &str); 5] = [
    ("db_host", "postgres.host", "PGHOST"),
    ("db_port", "postgres.port", "PGPORT"),
    ("db_user", "postgres.user", "PGUSER"),
    ("db_password", "postgres.pass", "PGPASSWORD"),
    ("maintenance_db", "postgres.maintenance_db", "PGDATABASE"),
];

/// A terse error does not quote its statement, which may hold the hash of a password.
const OPTIONS: &str = "--no-psqlrc --no-password --no-align --tuples-only --quiet \
                       --set=ON_ERROR_STOP=1 --set=VERBOSITY=terse";

/// The way to one database.
#[derive(Clone)]
pub(super) struct Psql(Program);

impl Psql {
    pub(super) fn new(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let setting = |name| host.tree().option(name).map(|value| value.as_ref().map(python::text));
        let program = match setting("postgres.bins_dir")?.filter(|_| !host.has_tool("psql")) {
            Some(dir) => Program::new(host.path(format!("{dir}/psql")).to_string_lossy()),
            None => host.tool("psql"),
        };
        let mut program = program.args(OPTIONS.split(' ')).env("PGCLIENTENCODING", "UTF8");
        program = program.env("PGCONNECT_TIMEOUT", "30").env("PGDATABASE", "postgres");
        let mut is_local = true;
        for (argument, name, variable) in CONNECTION {
            let Some(value) = args.filled_line(argument)?.or(setting(name)?) else { continue };
            is_local &= argument != "db_host" || value.starts_with('/');
            program = program.env(variable, value);
        }

        let timeout = Args::default()
            .with("postgres.timeout", setting("postgres.timeout")?)
            .seconds("postgres.timeout")?;
        Ok(Self(
            program
                .timeout(timeout)
                .runas(args.filled_line("user")?.or(is_local.then(|| "postgres".into()))),
        ))
    }

    /// The way to another database of the same server.
    pub(super) fn database(&self, name: &str) -> Self {
        Self(self.0.clone().env("PGDATABASE", name))
    }

    /// The rows of a query, as mappings.
    pub(super) fn rows(&self, host: &Host, query: &str) -> Result<Vec<Value>, FunctionError> {
        let sql = format!(
            "BEGIN READ ONLY; SET LOCAL search_path = pg_catalog; \
             SELECT coalesce(json_agg(q), '[]') FROM ({query}) q; END;"
        );
        serde_json::from_str(&host.output(&self.0.clone().stdin(sql))?)
            .map_err(cannot("understand", "psql"))
    }

    pub(super) fn row(&self, host: &Host, query: &str) -> Result<Option<Value>, FunctionError> {
        Ok(self.rows(host, query)?.pop())
    }

    pub(super) fn execute(&self, host: &HostMut, sql: &str) -> Result<(), FunctionError> {
        host.execute(&self.0.clone().stdin(sql))
    }
}

/// What a state is about.
pub(super) struct Object {
    pub(super) psql: Psql,
    pub(super) name: String,
    /// As it stands in a sentence, and in SQL: `Database`.
    kind: &'static str,
}

impl Object {
    pub(super) fn new(host: &Host, args: &Args, kind: &'static str) -> Result<Self, FunctionError> {
        Ok(Self { name: required(args, "name")?, psql: Psql::new(host, args)?, kind })
    }

    /// Its row. `query` ends with the column of its name.
    pub(super) fn find(&self, host: &Host, query: &str) -> Result<Option<Value>, FunctionError> {
        self.psql.row(host, &format!("{query} = {}", literal(&self.name)))
    }

    /// `VERB KIND "name" REST;`
    pub(super) fn statement(&self, verb: &str, rest: &str) -> String {
        format!("{verb} {} {} {rest};\n", self.kind.to_uppercase(), identifier(&self.name))
    }

    pub(super) fn create(self, sql: String) -> Looked {
        self.change("created", json!("Present"), sql)
    }

    /// Without `sql` it is as wanted.
    pub(super) fn alter(self, changes: Value, sql: String) -> Looked {
        if sql.is_empty() {
            return Found::as_wanted(format!("{} {} is already present", self.kind, self.name));
        }
        self.change("updated", changes, sql)
    }

    /// Runs `sql` if [`Object::find`] finds it.
    pub(super) fn remove(self, host: &Host, query: &str, sql: String) -> Looked {
        if self.find(host, query)?.is_none() {
            return Found::as_wanted(format!(
                "{} {} is not present, so it cannot be removed",
                self.kind, self.name
            ));
        }
        self.change("removed", json!("Absent"), sql)
    }

    fn change(self, verb: &str, changes: Value, sql: String) -> Looked {
        let Self { psql, name, kind } = self;
        Found::to_be(&format!("{kind} {name}"), verb, json!({name: changes}), move |host| {
            psql.execute(host, &sql)
        })
    }
}

/// An argument, the words before it in SQL, and how it is quoted.
pub(super) type Clause = (&'static str, &'static str, fn(&str) -> String);

/// The clauses for the arguments that are given.
pub(super) fn clauses(args: &Args, table: &[Clause]) -> Result<String, ArgumentError> {
    let clause = |(argument, words, quote): &Clause| {
        Ok(args
            .filled_line(argument)?
            .map(|value| format!(" {words} {}", quote(&value)))
            .unwrap_or_default())
    };
    table.iter().map(clause).collect()
}

/// The changes and statements for the arguments that differ from the columns of the same names.
pub(super) fn alterations(
    object: &Object,
    args: &Args,
    row: &Value,
    table: &[Clause],
) -> Result<(Value, String), ArgumentError> {
    let mut changes = json!({});
    let mut sql = String::new();
    for (argument, words, quote) in table {
        if let Some(value) = args.filled_line(argument)?.filter(|value| row[argument] != *value) {
            sql += &object.statement("ALTER", &format!("{words} {}", quote(&value)));
            changes[argument] = json!({"old": row[argument], "new": value});
        }
    }
    Ok((changes, sql))
}

/// Refuses an argument that differs from its column, by what `plain` makes of both.
pub(super) fn check_fixed(
    args: &Args,
    row: &Value,
    argument: &str,
    plain: fn(&str) -> String,
) -> Result<(), ArgumentError> {
    let found = python::text(&row[argument]);
    match args.filled_line(argument)?.filter(|wanted| plain(wanted) != plain(&found)) {
        Some(wanted) => Err(ArgumentError(format!(
            "{argument} is {found}, and becomes {wanted} only by a dump and a restore"
        ))),
        None => Ok(()),
    }
}

/// A required argument of one line.
pub(super) fn required(args: &Args, argument: &str) -> Result<String, ArgumentError> {
    saltern_host::words::line(argument, &args.required_text(argument)?)
}

pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Means the same whatever `standard_conforming_strings` is.
pub(super) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}
