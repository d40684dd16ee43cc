//! The states `postgres_tablespace.present` and `postgres_tablespace.absent`.

use super::psql::{Object, alterations, check_fixed, clauses, identifier, literal};
use saltern_host::words::word;
use saltern_host::{Args, Host, Looked};
use serde_json::json;

const TABLESPACE: &str = "SELECT pg_get_userbyid(spcowner) AS owner, \
                          pg_tablespace_location(oid) AS directory, \
                          spcoptions FROM pg_tablespace WHERE spcname";

pub(super) fn present(host: &Host, args: &Args) -> Looked {
    let space = Object::new(host, args, "Tablespace")?;
    let create = space.statement(
        "CREATE",
        &clauses(args, &[("owner", "OWNER", identifier), ("directory", "LOCATION", literal)])?,
    );
    let row = space.find(host, TABLESPACE)?;
    let stored = row.as_ref().and_then(|row| row["spcoptions"].as_array());
    let mut options = Vec::new();
    for (name, value) in args.texts_by_name("options")? {
        let option = format!("{}={}", word("an option", &name, "_")?, word(&name, &value, ".")?);
        options
            .extend(stored.is_none_or(|stored| !stored.contains(&json!(option))).then_some(option));
    }

    let set: String =
        options.iter().map(|option| space.statement("ALTER", &format!("SET ({option})"))).collect();
    let Some(row) = row else { return space.create(create + &set) };
    check_fixed(args, &row, "directory", |path| path.trim_end_matches('/').into())?;
    let (mut changes, sql) = alterations(&space, args, &row, &[("owner", "OWNER TO", identifier)])?;
    if !options.is_empty() {
        changes["options"] = options.into();
    }

    space.alter(changes, sql + &set)
}

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    let space = Object::new(host, args, "Tablespace")?;
    let sql = space.statement("DROP", "");
    space.remove(host, TABLESPACE, sql)
}
