//! `postgres_schema.*`, `postgres_extension.*` and `postgres_tablespace.*`.

use super::psql::{Clause, Object, alterations, check_fixed, clauses, identifier, literal, required};
use saltern_host::words::word;
use saltern_host::{Args, FunctionError, Host, Looked};
use serde_json::json;

const SCHEMA: &str = "SELECT nspname FROM pg_namespace WHERE nspname";

const EXTENSION: &str = "SELECT nspname AS schema, extversion AS ext_version FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace WHERE extname";

const TABLESPACE: &str = "SELECT pg_get_userbyid(spcowner) AS owner, pg_tablespace_location(oid) AS directory, spcoptions \
                          FROM pg_tablespace WHERE spcname";

fn schema_of(host: &Host, args: &Args) -> Result<Object, FunctionError> {
    Object::new(host, &args.clone().with("maintenance_db", required(args, "dbname")?), "Schema")
}

/// As in Salt, a schema that exists keeps its owner.
pub(super) fn schema(host: &Host, args: &Args) -> Looked {
    let schema = schema_of(host, args)?;
    let create = schema.statement("CREATE", &clauses(args, &[("owner", "AUTHORIZATION", identifier)])?);
    if schema.find(host, SCHEMA)?.is_some() { schema.alter(json!({}), String::new()) } else { schema.create(create) }
}

pub(super) fn schema_absent(host: &Host, args: &Args) -> Looked {
    let schema = schema_of(host, args)?;
    let sql = schema.statement("DROP", "");
    schema.remove(host, SCHEMA, sql)
}

pub(super) fn extension(host: &Host, args: &Args) -> Looked {
    const CREATION: [Clause; 3] =
        [("schema", "SCHEMA", identifier), ("ext_version", "VERSION", literal), ("from_version", "FROM", literal)];
    const CHANGE: [Clause; 2] = [("schema", "SET SCHEMA", identifier), ("ext_version", "UPDATE TO", literal)];
    let extension = Object::new(host, args, "Extension")?;
    let create = extension.statement("CREATE", &clauses(args, &CREATION)?);
    let Some(row) = extension.find(host, EXTENSION)? else { return extension.create(create) };
    let (changes, sql) = alterations(&extension, args, &row, &CHANGE)?;
    extension.alter(changes, sql)
}

pub(super) fn extension_absent(host: &Host, args: &Args) -> Looked {
    args.at_most_one(&["cascade", "restrict"])?;
    let extension = Object::new(host, args, "Extension")?;
    let sql = extension.statement("DROP", if args.flag("cascade", false)? { "CASCADE" } else { "RESTRICT" });
    extension.remove(host, EXTENSION, sql)
}

pub(super) fn tablespace(host: &Host, args: &Args) -> Looked {
    let space = Object::new(host, args, "Tablespace")?;
    let create = space
        .statement("CREATE", &clauses(args, &[("owner", "OWNER", identifier), ("directory", "LOCATION", literal)])?);
    let row = space.find(host, TABLESPACE)?;
    let stored = row.as_ref().and_then(|row| row["spcoptions"].as_array());
    let mut options = Vec::new();
    for (name, value) in args.texts_by_name("options")? {
        let option = format!("{}={}", word("an option", &name, "_")?, word(&name, &value, ".")?);
        options.extend(stored.is_none_or(|stored| !stored.contains(&json!(option))).then_some(option));
    }
    let set: String = options.iter().map(|option| space.statement("ALTER", &format!("SET ({option})"))).collect();
    let Some(row) = row else { return space.create(create + &set) };
    check_fixed(args, &row, "directory", |path| path.trim_end_matches('/').into())?;
    let (mut changes, sql) = alterations(&space, args, &row, &[("owner", "OWNER TO", identifier)])?;
    if !options.is_empty() {
        changes["options"] = options.into();
    }
    space.alter(changes, sql + &set)
}

pub(super) fn tablespace_absent(host: &Host, args: &Args) -> Looked {
    let space = Object::new(host, args, "Tablespace")?;
    let sql = space.statement("DROP", "");
    space.remove(host, TABLESPACE, sql)
}
