//! `postgres_database.*`.

use super::psql::{Clause, Object, alterations, check_fixed, clauses, identifier, literal};
use saltern_host::{Args, Found, Host, Looked};
use serde_json::json;

const QUERY: &str = "SELECT pg_get_userbyid(datdba) AS owner, spcname AS tablespace, \
                     pg_encoding_to_char(encoding) AS encoding, datcollate AS lc_collate, \
                     datctype AS lc_ctype FROM pg_database JOIN pg_tablespace t ON t.oid = \
                     dattablespace WHERE datname";

const CREATION: [Clause; 6] = [
    ("owner", "OWNER", identifier),
    ("tablespace", "TABLESPACE", identifier),
    ("template", "TEMPLATE", identifier),
    ("encoding", "ENCODING", literal),
    ("lc_collate", "LC_COLLATE", literal),
    ("lc_ctype", "LC_CTYPE", literal),
];

/// Kind and name of what users have made in a database. What belongs to an extension is left out,
/// and sequences that follow a table.
const CONTENT: &str = "SELECT kind, name FROM ( SELECT 'SCHEMA' AS kind, quote_ident(nspname) AS name, oid, \
     oid AS schema FROM pg_namespace UNION ALL SELECT 'TABLE', oid::regclass::text, oid, \
     relnamespace FROM pg_class WHERE relkind IN ('r', 'p', 'v', 'm', \
     'f') UNION ALL SELECT 'SEQUENCE', oid::regclass::text, oid, \
     relnamespace FROM pg_class WHERE relkind = 'S' AND oid NOT IN (SELECT objid FROM pg_depend \
     WHERE deptype IN ('a', 'i')) UNION ALL SELECT 'ROUTINE', oid::regprocedure::text, oid, \
     pronamespace FROM pg_proc) o WHERE schema::regnamespace::text !~ '^(pg_|information_schema$)' \
     AND oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')";

pub(super) fn present(host: &Host, args: &Args) -> Looked {
    let database = Object::new(host, args, "Database")?;
    let create = database.statement("CREATE", &clauses(args, &CREATION)?);
    let Some(row) = database.find(host, QUERY)? else { return database.create(create) };
    for argument in ["encoding", "lc_collate", "lc_ctype"] {
        check_fixed(args, &row, argument, |name| name.to_lowercase().replace(['-', '_'], ""))?;
    }

    let (changes, sql) = alterations(
        &database,
        args,
        &row,
        &[("tablespace", "SET TABLESPACE", identifier), ("owner", "OWNER TO", identifier)],
    )?;

    let recurses = args.flag("owner_recurse", false)?;
    let Some(owner) = changes["owner"]["new"].as_str().filter(|_| recurses).map(literal) else {
        return database.alter(changes, sql);
    };

    let Object { psql, name, .. } = database;
    Found::to_be(
        &format!("Database {name}"),
        "updated with its content",
        json!({&name: changes}),
        move |host| {
            // The database comes last: by its owner the next run knows whether this one got
            // through.
            let each = format!(
                "SELECT format('ALTER %s %s OWNER TO %I', kind, name, {owner}) FROM ({CONTENT}) q"
            );
            psql.database(&name).execute(
                host,
                &format!("SET search_path = pg_catalog; BEGIN; {each} \\gexec\nCOMMIT;"),
            )?;
            psql.execute(host, &sql)
        },
    )
}

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    let database = Object::new(host, args, "Database")?;
    let sql = format!(
        "SET search_path = pg_catalog; SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
         WHERE datname = {} AND pid <> pg_backend_pid(); {}",
        literal(&database.name),
        database.statement("DROP", "")
    );
    database.remove(host, QUERY, sql)
}
