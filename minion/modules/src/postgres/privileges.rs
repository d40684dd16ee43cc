//! `postgres_privileges.*`: what is granted to a role itself. What it inherits does not count.
//!
//! **Invariant.** The act looks again: the server answers a grant that it does not carry out with a
//! mere warning.

use super::psql::{Psql, identifier, literal, required};
use saltern_host::words::word;
use saltern_host::{Args, ArgumentError, Found, FunctionError, Host, Looked, python};
use serde_json::json;

const TYPES: [&str; 8] =
    ["table", "sequence", "function", "schema", "database", "tablespace", "language", "group"];

pub(super) fn present(host: &Host, args: &Args) -> Looked {
    Privileges::read(host, args, true)?.look(host)
}

pub(super) fn absent(host: &Host, args: &Args) -> Looked {
    Privileges::read(host, args, false)?.look(host)
}

struct Privileges {
    psql: Psql,
    role: String,
    kind: &'static str,
    object: String,
    schema: String,
    /// In upper case; none for a group.
    names: Vec<String>,
    grant_option: bool,
    present: bool,
}

impl Privileges {
    fn read(host: &Host, args: &Args, present: bool) -> Result<Self, FunctionError> {
        let kind = args
            .choice("object_type", &TYPES)?
            .ok_or_else(|| ArgumentError("object_type is missing".into()))?;

        let names = args.items("privileges")?.into_iter().map(|name| name.to_uppercase());
        let names = names
            .map(|name| word("a privilege", if name == "TEMP" { "TEMPORARY" } else { &name }, ""));
        let names = names.collect::<Result<Vec<_>, _>>()?;
        if names.is_empty() != (kind == "group") {
            return Err(ArgumentError(
                "a group takes no privileges, and every other object_type needs some".into(),
            )
            .into());
        }

        Ok(Self {
            psql: Psql::new(host, args)?,
            role: required(args, "name")?,
            kind,
            object: required(args, "object_name")?,
            schema: args.filled_line("prepend")?.unwrap_or("public".into()),
            names,
            grant_option: args.flag("grant_option", false)?,
            present,
        })
    }

    fn look(self, host: &Host) -> Looked {
        let what = if self.names.is_empty() { "Membership".into() } else { self.names.join(", ") };
        let subject = format!("{what} of {} on the {} {}", self.role, self.kind, self.object);
        let (verb, state) =
            if self.present { ("granted", "Present") } else { ("revoked", "Absent") };

        let sql = self.statements(host)?;
        if sql.is_empty() {
            return Found::as_wanted(format!(
                "{subject} is {} granted",
                if self.present { "already" } else { "not" }
            ));
        }

        Found::to_be(&subject.clone(), verb, json!({&self.role: state}), move |host| {
            self.psql.execute(host, &format!("BEGIN; {sql} COMMIT;"))?;
            if self.statements(host)?.is_empty() {
                return Ok(());
            }
            Err(FunctionError::Failed(format!(
                "{subject} was not {verb}: connect as the role that grants it, with db_user"
            )))
        })
    }

    fn statements(&self, host: &Host) -> Result<String, FunctionError> {
        let is_group = self.kind == "group";
        let rows = self
            .psql
            .rows(host, &if is_group { self.membership_query() } else { self.acl_query() })?;
        if rows.is_empty() && self.present && !self.means_all() {
            return Err(FunctionError::Failed(format!(
                "No {} {} is in the catalog of maintenance_db",
                self.kind, self.object
            )));
        }

        let on = if is_group {
            String::new()
        } else {
            format!("{} ON {}", self.names.join(", "), self.kind)
        };
        let role = if self.is_public() { "PUBLIC".into() } else { identifier(&self.role) };
        let option = match (self.grant_option, is_group) {
            (false, _) => "",
            (true, false) => "WITH GRANT OPTION",
            (true, true) => "WITH ADMIN OPTION",
        };
        let (verb, to) = if self.present { ("GRANT", "TO") } else { ("REVOKE", "FROM") };
        let wrong = rows.iter().filter(|row| row["has"] != self.present);
        Ok(wrong
            .map(|row| {
                format!("{verb} {on} {} {to} {role} {option};\n", python::text(&row["name"]))
            })
            .collect())
    }

    /// The quoted `name` of the group, and whether it `has` the role.
    fn membership_query(&self) -> String {
        format!(
            "SELECT quote_ident(rolname) AS name, EXISTS (SELECT FROM pg_auth_members WHERE roleid \
             = g.oid AND member = {} AND admin_option >= {}) AS has FROM pg_roles g WHERE rolname \
             = {}",
            self.role_oid(),
            self.grant_option,
            literal(&self.object)
        )
    }

    /// The quoted `name` of each object, and whether the role `has` the privileges on it.
    fn acl_query(&self) -> String {
        let (letter, objects) = self.objects();
        let default = format!("acldefault('{letter}', owner)");
        let held = format!(
            "ARRAY(SELECT privilege_type FROM aclexplode(coalesce(acl, \
             {default})) WHERE grantee = {} AND is_grantable >= {})",
            self.role_oid(),
            self.grant_option
        );

        let wanted = if self.names.iter().any(|name| name == "ALL") {
            format!("@> ARRAY(SELECT privilege_type FROM aclexplode({default}))")
        } else {
            format!("{} '{{{}}}'", if self.present { "@>" } else { "&&" }, self.names.join(","))
        };
        format!("SELECT name, {held} {wanted} AS has FROM ({objects}) o (name, acl, owner)")
    }

    /// The kind's letter for `acldefault`, and a query for the name, access list and owner of each
    /// object that is meant.
    fn objects(&self) -> (char, String) {
        let name = literal(&self.object);
        let schema = literal(&identifier(&self.schema));
        let all = self.means_all();

        let global = |table, it, owner| {
            format!(
                "SELECT quote_ident({it}name), {it}acl, {owner} FROM {table} WHERE {it}name = \
                 {name}"
            )
        };

        let relations = |kinds| {
            format!(
                "SELECT oid::regclass::text, relacl, relowner FROM pg_class WHERE relnamespace = \
                 {schema}::regnamespace AND relkind IN ({kinds}) AND ({all} OR relname = {name})"
            )
        };

        match self.kind {
            "table" => ('r', relations("'r', 'p', 'v', 'm', 'f'")),
            "sequence" => ('s', relations("'S'")),
            "schema" => ('n', global("pg_namespace", "nsp", "nspowner")),
            "database" => ('d', global("pg_database", "dat", "datdba")),
            "tablespace" => ('t', global("pg_tablespace", "spc", "spcowner")),
            "language" => ('l', global("pg_language", "lan", "lanowner")),
            _ => {
                let meant = if self.object.contains('(') {
                    format!("oid = to_regprocedure({schema} || '.' || {name})")
                } else {
                    format!(
                        "pronamespace = {schema}::regnamespace AND prokind <> 'p' AND ({all} OR \
                         proname = {name})"
                    )
                };

                (
                    'f',
                    format!(
                        "SELECT oid::regprocedure::text, proacl, proowner FROM pg_proc WHERE \
                         {meant}"
                    ),
                )
            }
        }
    }

    fn means_all(&self) -> bool {
        self.object.eq_ignore_ascii_case("all")
            && matches!(self.kind, "table" | "sequence" | "function")
    }

    fn is_public(&self) -> bool {
        self.role.eq_ignore_ascii_case("public")
    }

    fn role_oid(&self) -> String {
        if self.is_public() {
            "0".into()
        } else {
            format!("(SELECT oid FROM pg_roles WHERE rolname = {})", literal(&self.role))
        }
    }
}
