//! The states `postgres_database.present` and `postgres_database.absent`.

use super::psql::{Clause, PgObject, alterations, clauses, identifier, literal, require_unchanged};
use saltern_host::{Args, CheckOutcome, CheckResult, Host};
use serde_json::json;

/// The query for a database's owner, tablespace, encoding and locale. It ends with the name column,
/// and [`PgObject::find`] appends `= '<name>'`.
const DATABASE_QUERY: &str = "SELECT pg_get_userbyid(datdba) AS owner, spcname AS tablespace, \
                     pg_encoding_to_char(encoding) AS encoding, datcollate AS lc_collate, \
                     datctype AS lc_ctype FROM pg_database JOIN pg_tablespace t ON t.oid = \
                     dattablespace WHERE datname";

/// The state arguments that become clauses of `CREATE DATABASE`.
const CREATE_CLAUSES: [Clause; 6] = [
    ("owner", "OWNER", identifier),
    ("tablespace", "TABLESPACE", identifier),
    ("template", "TEMPLATE", identifier),
    ("encoding", "ENCODING", literal),
    ("lc_collate", "LC_COLLATE", literal),
    ("lc_ctype", "LC_CTYPE", literal),
];

/// The query for the kind and name of every object that users have created in a database. It leaves
/// out objects that belong to an extension, and sequences that are owned by a table.
const USER_OBJECTS_QUERY: &str = "SELECT kind, name FROM ( SELECT 'SCHEMA' AS kind, quote_ident(nspname) AS name, oid, \
     oid AS schema FROM pg_namespace UNION ALL SELECT 'TABLE', oid::regclass::text, oid, \
     relnamespace FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', \
     'f') UNION ALL SELECT 'SEQUENCE', oid::regclass::text, oid, \
     relnamespace FROM pg_class WHERE relkind = 'S' AND oid NOT IN (SELECT objid FROM pg_depend \
     WHERE deptype IN ('a', 'i')) UNION ALL SELECT 'ROUTINE', oid::regprocedure::text, oid, \
     pronamespace FROM pg_proc) o WHERE schema::regnamespace::text !~ '^(pg_|information_schema$)' \
     AND oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')";

/// Checks `postgres_database.present`, and plans to create the database or to change its owner and
/// tablespace.
///
/// Fails if the encoding or locale of an existing database differs, because neither can be altered.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let database = PgObject::new(host, args, "Database")?;
    let create = database.statement("CREATE", &clauses(args, &CREATE_CLAUSES)?);
    let Some(row) = database.find(host, DATABASE_QUERY)? else { return database.create(create) };

    // The encoding and locale are fixed at creation. Ignore spelling, as in `UTF-8` and `utf8`.
    for argument in ["encoding", "lc_collate", "lc_ctype"] {
        require_unchanged(args, &row, argument, |name| {
            name.to_lowercase().replace(['-', '_'], "")
        })?;
    }

    // Each rule has the state argument, its SQL clause and the function that quotes its value.
    let (changes, sql) = alterations(
        &database,
        args,
        &row,
        &[("tablespace", "SET TABLESPACE", identifier), ("owner", "OWNER TO", identifier)],
    )?;

    // The objects inside the database change only with `owner_recurse` and a new owner.
    let owner_recurse = args.flag("owner_recurse", false)?;
    let new_owner = if owner_recurse { changes["owner"]["new"].as_str() } else { None };
    let Some(owner) = new_owner.map(literal) else {
        return database.alter(changes, sql);
    };

    let PgObject { psql, name, .. } = database;
    CheckOutcome::known_change(
        &format!("Database {name}"),
        "updated, including the owner of its objects",
        json!({&name: changes}),
        move |host| {
            // Alter the database itself last. If this run is interrupted, the next run still finds
            // the old owner and repeats the work.
            let alter_each_object = format!(
                "SELECT format('ALTER %s %s OWNER TO %I', kind, name, {owner}) FROM ({USER_OBJECTS_QUERY}) q"
            );

            // The query builds one `ALTER … OWNER TO` statement for each object, and psql's
            // `\gexec` runs them all.
            psql.with_database(&name).execute(
                host,
                &format!(
                    "SET search_path = pg_catalog; BEGIN; {alter_each_object} \\gexec\nCOMMIT;"
                ),
            )?;
            psql.execute(host, &sql)
        },
    )
}

/// Checks `postgres_database.absent`, and plans to terminate the database's sessions and drop it.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let database = PgObject::new(host, args, "Database")?;
    let sql = format!(
        "SET search_path = pg_catalog; SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
         WHERE datname = {} AND pid <> pg_backend_pid(); {}",
        literal(&database.name),
        database.statement("DROP", "")
    );
    database.remove(host, DATABASE_QUERY, sql)
}
