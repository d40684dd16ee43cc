//! The destination of `pgjsonb` and `postgres`: Salt's three tables in PostgreSQL.
//!
//! A batch is one statement, and so one transaction. It moves the returner's position in the table
//! `saltern_cursor` by compare-and-set, and inserts the rows only if that succeeded. Of two leaders
//! that write the same records, one therefore writes nothing. The server needs nothing more from a
//! master once it has the statement, so a master that freezes leaves no lock behind.

mod statement;
mod tls;

use super::{Batch, Destination, PositionError, Record, Setup, WriteError};
use saltern_model::automation::returner::postgres::{Columns, Options, SslMode};
use saltern_wire::Value;
use saltern_wire::event::Cursor;
use saltern_wire::io::Io;
use saltern_wire::testing::planted::{self, Planted};
use statement::Statement;
use std::error::Error as _;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_postgres::config::{self, TargetSessionAttrs};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error, Row};

/// The statement that creates the table of positions.
const CREATE_CURSOR_TABLE: &str = "CREATE TABLE IF NOT EXISTS saltern_cursor (\
    cluster text NOT NULL, generation text NOT NULL, returner text NOT NULL, began text NOT NULL, \
    last_event text NOT NULL, PRIMARY KEY (cluster, generation, returner, began))";

/// The statement that adds the row of a returner that has written nothing yet.
const ADD_CURSOR: &str = "INSERT INTO saltern_cursor \
    (cluster, generation, returner, began, last_event) VALUES ($1, $2, $3, $4, '') \
    ON CONFLICT DO NOTHING";

/// The condition that selects a returner's row. Its parameters are the first four of a statement.
const OWN_ROW: &str = "cluster = $1 AND generation = $2 AND returner = $3 AND began = $4";

/// The statement that ends the transactions of this returner which their masters have given up.
/// They may hold its row, and each would occupy a connection for as long as it waits for a lock.
const END_ABANDONED: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
    WHERE application_name = current_setting('application_name') AND usename = session_user \
    AND datname = current_database() AND xact_start < now() - interval '55 seconds'";

/// The classes of the SQLSTATE codes that the content of a row can cause: invalid data, a violated
/// constraint, and an exceeded limit such as the size of an index entry.
const REFUSAL_CLASSES: [&str; 3] = ["22", "23", "54"];

/// The maximum number of JSON values in a record for `jsonb`. The server parses a record in memory,
/// so a minion could otherwise send a return that exhausts the server at every attempt.
const JSONB_VALUES_MAX: usize = 2_000_000;

/// The idle time after which TCP probes the server. It keeps firewalls from dropping the connection
/// silently, which would delay the next batch until its timeout.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// A connection to the database of one returner.
pub(super) struct Postgres {
    client: Client,
    columns: Columns,
    /// The values of the primary key of the returner's row in `saltern_cursor`.
    key: [String; 4],
    master: String,
    /// The task that drives the connection. It ends when this value is dropped.
    _connection: JoinSet<Result<(), Error>>,
}

impl Postgres {
    /// Connects to the first host in the options of `setup` that accepts writes.
    ///
    /// Fails if an option or a TLS file is invalid, or if no host accepts the login.
    pub(super) async fn connect(io: &Io, setup: &Setup, columns: Columns) -> Result<Self, String> {
        let options = Options::parse(columns, &setup.options).map_err(|error| error.to_string())?;
        let tls = tls::connector(&*io.disk, &options)?;

        // The library limits only the time to open a socket. A host that hangs after that would
        // keep the further hosts from being tried.
        let limit = options.connect_timeout * 2;
        let mut failures = Vec::new();
        for host in &options.hosts {
            let config = client_config(setup, &options, host);
            let reason = match tokio::time::timeout(limit, config.connect(tls.clone())).await {
                Ok(Ok((client, connection))) => {
                    let mut task = JoinSet::new();
                    task.spawn(connection);
                    let (key, master) = (row_key(setup), setup.master.clone());
                    return Ok(Self { client, columns, key, master, _connection: task });
                }
                Ok(Err(error)) => describe(&error),
                Err(_) => format!("the login did not finish within {} s", limit.as_secs()),
            };
            failures.push(format!("{host}, port {}: {reason}", options.port));
        }

        Err(format!(
            "cannot connect to PostgreSQL at {}; check the server and the returner's options",
            failures.join(", nor at ")
        ))
    }

    /// Runs `sql` in one round trip. Its parameters are the key of the returner's row, then the
    /// texts `texts`, and then the arrays `arrays`.
    async fn query(
        &self,
        sql: &str,
        texts: &[String],
        arrays: &[Vec<String>],
    ) -> Result<Vec<Row>, Error> {
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> = Vec::new();
        for text in self.key.iter().chain(texts) {
            parameters.push((text, Type::TEXT));
        }
        for array in arrays {
            parameters.push((array, Type::TEXT_ARRAY));
        }
        self.client.query_typed(sql, &parameters).await
    }

    /// Adds the returner's row to `saltern_cursor`, and creates that table if it is missing.
    async fn add_cursor(&self) -> Result<(), String> {
        let mut added = self.query(ADD_CURSOR, &[], &[]).await;

        // Creating needs a privilege even if the table exists, so it is not tried first.
        if added.as_ref().is_err_and(|error| error.code() == Some(&SqlState::UNDEFINED_TABLE)) {
            self.client.batch_execute(CREATE_CURSOR_TABLE).await.map_err(|error| {
                format!(
                    "cannot create the table saltern_cursor: {}; create it as the reference of \
                     returners shows",
                    describe(&error)
                )
            })?;
            added = self.query(ADD_CURSOR, &[], &[]).await;
        }
        added.map(drop).map_err(|error| explain(&error))
    }

    /// Runs `statement`, which must move the position from `after` to `last`.
    async fn run(
        &self,
        statement: Statement,
        after: Option<Cursor>,
        last: Option<Cursor>,
    ) -> Result<(), WriteError> {
        let text = |id: Option<Cursor>| id.map(|id| id.to_string()).unwrap_or_default();
        let texts = [text(after), text(last), self.master.clone()];
        match self.query(&statement.sql, &texts, &statement.arrays).await {
            Ok(moved) if moved.is_empty() => Err(WriteError::Unavailable(
                "another writer has changed this returner's row in saltern_cursor; if that \
                 continues, check that nothing but the cluster writes to the table"
                    .into(),
            )),
            Ok(_) => Ok(()),
            Err(error) if is_refusal(&error) => Err(WriteError::Refused(describe(&error))),
            Err(error) => Err(WriteError::Unavailable(explain(&error))),
        }
    }
}

#[async_trait::async_trait]
impl Destination for Postgres {
    async fn position(&mut self) -> Result<Option<Cursor>, PositionError> {
        // The user may lack the privilege for this, and the returner works without it.
        let _ = self.client.batch_execute(END_ABANDONED).await;
        self.add_cursor().await.map_err(PositionError::Unavailable)?;

        let sql = format!("SELECT last_event FROM saltern_cursor WHERE {OWN_ROW}");
        let rows = self
            .query(&sql, &[], &[])
            .await
            .map_err(|error| PositionError::Unavailable(explain(&error)))?;
        let stored = rows.first().map(|row| row.try_get::<_, String>(0)).transpose();
        let stored = stored
            .map_err(|error| PositionError::Malformed(explain(&error)))?
            .filter(|text| !text.is_empty());

        let parsed = stored.map(|text| text.parse::<Cursor>()).transpose();
        parsed.map_err(|error| {
            PositionError::Malformed(format!("in the table saltern_cursor: {error}"))
        })
    }

    fn objection(&self, record: &Record) -> Option<String> {
        match self.columns {
            Columns::Jsonb => jsonb_objection(&record.event.data),
            Columns::Text => None,
        }
    }

    async fn write(&mut self, batch: &Batch<'_>) -> Result<(), WriteError> {
        let statement = Statement::new(batch, self.columns);
        if planted::is(Planted::PositionOutsideTransaction) {
            self.run(statement, batch.after, batch.after).await?;
            let only_position = Statement::new(&Batch { records: &[], ..*batch }, self.columns);
            return self.run(only_position, batch.after, Some(batch.last())).await;
        }
        self.run(statement, batch.after, Some(batch.last())).await
    }
}

/// Returns the values of the primary key of the returner's row in `saltern_cursor`.
fn row_key(setup: &Setup) -> [String; 4] {
    [
        setup.cluster.to_string(),
        setup.generation.to_string(),
        setup.name.clone(),
        setup.began.to_string(),
    ]
}

fn client_config(setup: &Setup, options: &Options, host: &str) -> tokio_postgres::Config {
    let ssl_mode = match options.ssl_mode {
        SslMode::Disable => config::SslMode::Disable,
        SslMode::Prefer => config::SslMode::Prefer,
        SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => config::SslMode::Require,
    };

    let mut config = tokio_postgres::Config::new();
    config
        .host(host)
        .port(options.port)
        .dbname(&options.database)
        .user(&options.user)
        .password(&options.password)
        .connect_timeout(options.connect_timeout)
        .keepalives_idle(KEEPALIVE_IDLE)
        .ssl_mode(ssl_mode)
        .target_session_attrs(TargetSessionAttrs::ReadWrite)
        .application_name(format!("saltern {} {}", setup.cluster, setup.name));
    config
}

/// Returns the reason if `data` must not be sent to a `jsonb` column.
fn jsonb_objection(data: &Value) -> Option<String> {
    let mut unvisited = vec![data];
    let mut count = 1;
    while let Some(value) = unvisited.pop() {
        count += match value {
            Value::Array(items) => items.len(),
            Value::Object(fields) => fields.len(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
        };
        if count > JSONB_VALUES_MAX {
            return Some(format!("the data has more than {JSONB_VALUES_MAX} JSON values"));
        }
        unvisited.extend(value.as_array().into_iter().flatten());
        unvisited.extend(value.as_object().into_iter().flat_map(|fields| fields.values()));
    }
    None
}

fn is_refusal(error: &Error) -> bool {
    let is_in_class =
        |state: &SqlState| REFUSAL_CLASSES.iter().any(|class| state.code().starts_with(class));
    error.code().is_some_and(is_in_class)
}

/// Describes `error` without the server's details, which can quote a whole row.
fn describe(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(refusal), _) => refusal.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// Describes the `error` of a statement, with its remedy.
fn explain(error: &Error) -> String {
    let wrong_tables =
        [SqlState::UNDEFINED_TABLE, SqlState::UNDEFINED_COLUMN, SqlState::DATATYPE_MISMATCH];
    let remedy = match error.code() {
        Some(code) if wrong_tables.contains(code) => {
            "create the tables of this module as the reference of returners shows"
        }
        Some(code) if *code == SqlState::INSUFFICIENT_PRIVILEGE => {
            "grant the privileges that the reference of returners lists"
        }
        Some(_) | None => "check the server and its log",
    };
    format!("cannot write to PostgreSQL: {}; {remedy}", describe(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn jsonb_does_not_get_millions_of_values() {
        assert_eq!(jsonb_objection(&json!({ "a": [1, { "b": "\0" }] })), None);

        let data = Value::from(vec![Value::Null; JSONB_VALUES_MAX]);
        let reason = jsonb_objection(&data).expect("an objection");
        assert!(reason.contains("has more than 2000000 JSON values"), "{reason}");
    }
}
