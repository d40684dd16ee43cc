//! The states `postgres_privileges.present` and `postgres_privileges.absent`.
//!
//! Only privileges that are granted directly to a role count. Inherited privileges are ignored.
//!
//! After applying a change, the state queries the privileges again. This is necessary because the
//! server only warns when it does not carry out a grant.

use super::psql::{Psql, identifier, literal, required};
use saltern_host::validate::checked_word;
use saltern_host::{Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, python};
use serde_json::json;

/// The valid values of the `object_type` argument.
const OBJECT_TYPES: [&str; 8] =
    ["table", "sequence", "function", "schema", "database", "tablespace", "language", "group"];

pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    Privileges::read(host, args, true)?.check(host)
}

pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    Privileges::read(host, args, false)?.check(host)
}

/// The parsed arguments of a `postgres_privileges` state.
struct Privileges {
    psql: Psql,
    role: String,
    /// The type of the object, one of the valid `object_type` values.
    kind: &'static str,
    object: String,
    schema: String,
    /// The privilege names in upper case, such as `SELECT`. Empty if the object is a group.
    names: Vec<String>,
    grant_option: bool,
    /// Whether the privileges are to be granted (`true`) or revoked (`false`).
    present: bool,
}

impl Privileges {
    /// Parses and validates the state's arguments. `present` is true if the privileges are to be
    /// granted, and false if they are to be revoked.
    fn read(host: &Host, args: &Args, present: bool) -> Result<Self, FunctionError> {
        let kind = args
            .choice("object_type", &OBJECT_TYPES)?
            .ok_or_else(|| ArgumentError("missing required argument object_type".into()))?;

        let names = args.items("privileges")?.into_iter().map(|name| name.to_uppercase());
        let names = names.map(|name| {
            checked_word("a privilege", if name == "TEMP" { "TEMPORARY" } else { &name }, "")
        });
        let names = names.collect::<Result<Vec<_>, _>>()?;
        if names.is_empty() != (kind == "group") {
            return Err(ArgumentError(
                "`privileges` is required for every object_type except group, for which it must \
                 be omitted"
                    .into(),
            )
            .into());
        }

        Ok(Self {
            psql: Psql::new(host, args)?,
            role: required(args, "name")?,
            kind,
            object: required(args, "object_name")?,
            schema: args.non_empty_line("prepend")?.unwrap_or("public".into()),
            names,
            grant_option: args.flag("grant_option", false)?,
            present,
        })
    }

    /// Compares the role's privileges with the desired ones, and plans the grants or revocations
    /// that are needed.
    fn check(self, host: &Host) -> CheckResult {
        let privileges =
            if self.names.is_empty() { "Membership".into() } else { self.names.join(", ") };
        let subject = format!("{privileges} of {} on the {} {}", self.role, self.kind, self.object);
        let (verb, change_label) =
            if self.present { ("granted", "Present") } else { ("revoked", "Absent") };

        let sql = self.pending_statements(host)?;
        if sql.is_empty() {
            return CheckOutcome::in_sync(format!(
                "{subject} is {} granted",
                if self.present { "already" } else { "not" }
            ));
        }

        CheckOutcome::known_change(
            &subject.clone(),
            verb,
            json!({&self.role: change_label}),
            move |host| {
                self.psql.execute(host, &format!("BEGIN; {sql} COMMIT;"))?;

                // The server only warns about a grant that it ignores, so verify the result.
                if self.pending_statements(host)?.is_empty() {
                    return Ok(());
                }
                Err(FunctionError::Failed(format!(
                    "{subject} was not {verb}, because PostgreSQL ignored the statement; set \
                     db_user to the role that grants the privileges"
                )))
            },
        )
    }

    /// Returns the `GRANT` or `REVOKE` statements that are still needed, one per object. The string
    /// is empty if nothing has to change.
    ///
    /// Fails if privileges are to be granted on an object that does not exist.
    fn pending_statements(&self, host: &Host) -> Result<String, FunctionError> {
        // For the type `group`, the state manages membership of a role instead of privileges. Each
        // row has an object's `name`, and says in `has` whether the role has the grant.
        let is_group = self.kind == "group";
        let rows = self
            .psql
            .rows(host, &if is_group { self.membership_query() } else { self.acl_query() })?;
        if rows.is_empty() && self.present && !self.selects_all_objects() {
            return Err(FunctionError::Failed(format!(
                "PostgreSQL {} {} not found; check object_name, and that maintenance_db names its \
                 database",
                self.kind, self.object
            )));
        }

        let privileges_on = if is_group {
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
        let (verb, preposition) = if self.present { ("GRANT", "TO") } else { ("REVOKE", "FROM") };

        let out_of_sync = rows.iter().filter(|row| row["has"] != self.present);
        Ok(out_of_sync
            .map(|row| {
                format!(
                    "{verb} {privileges_on} {} {preposition} {role} {option};\n",
                    python::text(&row["name"])
                )
            })
            .collect())
    }

    /// Builds a query that returns the group's quoted name as `name`, and whether the role is a
    /// member as `has`.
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

    /// Builds a query with one row per object. The column `name` is the object's quoted name, and
    /// `has` is whether the role holds the privileges on it.
    fn acl_query(&self) -> String {
        let (type_code, objects) = self.objects_query();
        let default = format!("acldefault('{type_code}', owner)");
        let held = format!(
            "ARRAY(SELECT privilege_type FROM aclexplode(coalesce(acl, \
             {default})) WHERE grantee = {} AND is_grantable >= {})",
            self.role_oid(),
            self.grant_option
        );

        // `present` tests whether all listed privileges are held (`@>`), and `absent` whether any
        // of them is (`&&`).
        let comparison = if self.names.iter().any(|name| name == "ALL") {
            format!("@> ARRAY(SELECT privilege_type FROM aclexplode({default}))")
        } else {
            format!("{} '{{{}}}'", if self.present { "@>" } else { "&&" }, self.names.join(","))
        };
        format!("SELECT name, {held} {comparison} AS has FROM ({objects}) o (name, acl, owner)")
    }

    /// Returns the one-letter code that PostgreSQL's `acldefault` uses for the object type, and a
    /// query for the name, access control list and owner of each object that the state selects.
    fn objects_query(&self) -> (char, String) {
        let name = literal(&self.object);
        let schema = literal(&identifier(&self.schema));
        let all = self.selects_all_objects();

        // Selects one object by name from a catalog whose columns begin with `prefix`.
        let named_in_catalog = |table, prefix, owner| {
            format!(
                "SELECT quote_ident({prefix}name), {prefix}acl, {owner} FROM {table} WHERE {prefix}name = \
                 {name}"
            )
        };

        // Selects the schema's relations whose `relkind` is one of `kinds`.
        let relations = |kinds| {
            format!(
                "SELECT oid::regclass::text, relacl, relowner FROM pg_class WHERE relnamespace = \
                 {schema}::regnamespace AND relkind IN ({kinds}) AND ({all} OR relname = {name})"
            )
        };

        match self.kind {
            // Ordinary and partitioned tables, views, materialized views and foreign tables.
            "table" => ('r', relations("'r', 'p', 'v', 'm', 'f'")),
            "sequence" => ('s', relations("'S'")),
            "schema" => ('n', named_in_catalog("pg_namespace", "nsp", "nspowner")),
            "database" => ('d', named_in_catalog("pg_database", "dat", "datdba")),
            "tablespace" => ('t', named_in_catalog("pg_tablespace", "spc", "spcowner")),
            "language" => ('l', named_in_catalog("pg_language", "lan", "lanowner")),
            _ => {
                // The remaining type is `function`. A name with parentheses selects one overload.
                // Otherwise, `prokind <> 'p'` leaves out procedures.
                let condition = if self.object.contains('(') {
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
                         {condition}"
                    ),
                )
            }
        }
    }

    /// Returns whether the object name is `ALL`, which selects every table, sequence or function of
    /// the schema.
    fn selects_all_objects(&self) -> bool {
        self.object.eq_ignore_ascii_case("all")
            && matches!(self.kind, "table" | "sequence" | "function")
    }

    fn is_public(&self) -> bool {
        self.role.eq_ignore_ascii_case("public")
    }

    /// Returns an SQL expression for the role's OID. The pseudo-role `PUBLIC` has OID 0.
    fn role_oid(&self) -> String {
        if self.is_public() {
            "0".into()
        } else {
            format!("(SELECT oid FROM pg_roles WHERE rolname = {})", literal(&self.role))
        }
    }
}
