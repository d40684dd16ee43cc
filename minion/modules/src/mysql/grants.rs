//! The `mysql_grants.*` states. Each manages the privileges of one user at exactly one level:
//! `*.*`, `database.*` or `database.table`.
//!
//! Granting never creates a missing user, because that user would have no password.

use super::client::{MysqlClient, identifier, literal};
use super::user::Account;
use saltern_host::validate::{checked_line, checked_word};
use saltern_host::{Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host, python};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ALL: &str = "ALL PRIVILEGES";
const GRANT_OPTION: &str = "GRANT OPTION";

/// Alternative names of privileges, each with the name that every server accepts.
const SYNONYMS: [(&str, &str); 4] = [
    ("ALL", ALL),
    ("BINLOG MONITOR", "REPLICATION CLIENT"),
    ("REPLICATION REPLICA", "REPLICATION SLAVE"),
    ("REPLICA MONITOR", "SLAVE MONITOR"),
];

/// A set of privileges in SQL syntax. A column privilege has one element for each column, such as
/// ``SELECT (`id`)``.
type Privileges = BTreeSet<String>;

/// The privileges that a `mysql_grants` state names, with the account and the object that they
/// apply to.
struct Grant {
    client: MysqlClient,
    account: Account,
    /// The database and table, quoted as `SHOW GRANTS` prints them.
    object: String,
    /// The privileges that the state lists.
    privileges: Privileges,
    /// A description of the grant for the state's comment.
    subject: String,
}

/// Checks the `mysql_grants.present` state. The change grants the missing privileges and sets the
/// account's TLS requirements.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let grant = Grant::read(host, args)?;
    let Some(user) = grant.account.find(host, &grant.client)? else {
        return CheckOutcome::missing_prerequisite(format!(
            "User {} does not exist",
            grant.account
        ));
    };

    let current = grant.current_privileges(host)?;
    let tls = required_tls(args, &user)?;
    let mut statements =
        Vec::from_iter(tls.map(|tls| format!("ALTER USER {} REQUIRE {tls}", grant.account.sql())));

    // With `revoke_first`, also revoke the privileges that the state does not list.
    if !grant.privileges.iter().all(|privilege| covers(&current, privilege)) {
        if args.flag("revoke_first", false)? {
            statements.extend(grant.statements(
                "REVOKE",
                "FROM",
                current.difference(&grant.privileges),
            ));
        }
        statements.extend(grant.statements("GRANT", "TO", grant.privileges.iter()));
    }

    if statements.is_empty() {
        return CheckOutcome::in_sync(format!("{} is already present", grant.subject));
    }

    grant.client.plan_change(
        &grant.subject,
        "added",
        json!({args.required_text("name")?: "Present"}),
        statements.join(";\n"),
    )
}

/// Checks the `mysql_grants.absent` state. The change revokes the listed privileges that the
/// account has.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let grant = Grant::read(host, args)?;
    let current = match grant.account.find(host, &grant.client)? {
        Some(_) => grant.current_privileges(host)?,
        None => Privileges::new(),
    };
    let statements = grant.statements(
        "REVOKE",
        "FROM",
        grant.privileges.iter().filter(|privilege| covers(&current, privilege)),
    );

    if statements.is_empty() {
        return CheckOutcome::in_sync(format!(
            "{} is not present, so it cannot be revoked",
            grant.subject
        ));
    }

    grant.client.plan_change(
        &grant.subject,
        "revoked",
        json!({args.required_text("name")?: "Absent"}),
        statements.join(";\n"),
    )
}

impl Grant {
    /// Reads the grant from the state's arguments.
    fn read(host: &Host, args: &Args) -> Result<Self, FunctionError> {
        let grant = args.required_text("grant")?;
        let database = checked_line("database", &args.required_text("database")?)?;
        let account = Account::read(args, "user")?;
        let mut privileges = parse_privileges(&grant)?;
        if args.flag("grant_option", false)? {
            privileges.insert(GRANT_OPTION.into());
        }
        let subject = format!("Grant {grant} on {database} to {account}");
        let object = quote_object(&database, args.flag("escape", true)?)?;
        Ok(Self { client: MysqlClient::new(host, args)?, account, object, privileges, subject })
    }

    /// Queries the privileges that the account currently has on this object. Privileges that are
    /// granted to `PUBLIC` do not count.
    fn current_privileges(&self, host: &Host) -> Result<Privileges, FunctionError> {
        let separator = format!(" ON {} TO ", self.object);
        let mut current = Privileges::new();
        let output =
            self.client.run_sql(host, &format!("SHOW GRANTS FOR {}", self.account.sql()))?;

        // A line of the output reads `GRANT <list> ON <object> TO <rest>`, where `rest` is the
        // grantee and the options.
        for (list, rest) in
            output.lines().filter_map(|line| line.strip_prefix("GRANT ")?.split_once(&separator))
        {
            if !rest.starts_with("PUBLIC") {
                current.extend(parse_privileges(list)?);
                if rest.contains(" WITH GRANT OPTION") {
                    current.insert(GRANT_OPTION.into());
                }
            }
        }

        // On `*.*`, MySQL 8 lists every privilege instead of `ALL PRIVILEGES`. Add `ALL PRIVILEGES`
        // if the account has every privilege that the server supports.
        if self.privileges.contains(ALL) && current.contains("SUPER") {
            let known = self.client.run_sql(host, "SHOW PRIVILEGES")?.to_uppercase();
            let mut known = known.lines().filter_map(|row| row.split('\t').next());
            if known.all(|name| {
                current.contains(name) || ["USAGE", "PROXY", GRANT_OPTION].contains(&name)
            }) {
                current.insert(ALL.into());
            }
        }

        Ok(current)
    }

    /// Builds the statements that grant or revoke `privileges`. `verb` and `preposition` are either
    /// `GRANT` and `TO`, or `REVOKE` and `FROM`.
    ///
    /// `ALL PRIVILEGES` gets its own statement, because SQL does not allow it in a list.
    fn statements<'a>(
        &self,
        verb: &str,
        preposition: &str,
        privileges: impl Iterator<Item = &'a String>,
    ) -> Vec<String> {
        let (all, others): (Vec<&str>, Vec<&str>) =
            privileges.map(String::as_str).partition(|name| *name == ALL);
        let lists = [all, others].into_iter().filter(|list| !list.is_empty());
        lists
            .map(|list| {
                format!(
                    "{verb} {} ON {} {preposition} {}",
                    list.join(", "),
                    self.object,
                    self.account.sql()
                )
            })
            .collect()
    }
}

/// Returns whether the privileges in `held` include `privilege`. `ALL PRIVILEGES` includes
/// everything except `GRANT OPTION`.
fn covers(held: &Privileges, privilege: &str) -> bool {
    held.contains(privilege) || privilege != GRANT_OPTION && held.contains(ALL)
}

/// Parses a list of privileges such as `select (id, name), insert` into canonical names. `USAGE` is
/// dropped, because it means no privilege.
///
/// Fails if a name has unexpected characters or contains the keyword `ON`.
fn parse_privileges(list: &str) -> Result<Privileges, ArgumentError> {
    let mut privileges = Privileges::new();

    // Split at commas, except inside a parenthesized list of columns.
    let mut in_columns = false;
    let is_separator = |character| {
        in_columns = character == '(' || in_columns && character != ')';
        character == ',' && !in_columns
    };

    for item in list.split(is_separator) {
        let (name, columns) = item.split_once('(').unwrap_or((item, ""));
        let name = checked_word(
            "a privilege",
            &name.split_whitespace().collect::<Vec<_>>().join(" ").to_uppercase(),
            " _",
        )?;
        if name.split(' ').any(|part| part == "ON") {
            return Err(ArgumentError(format!(
                "invalid privilege {name} in grant; list only privileges there, \
                 and put the object into `database`"
            )));
        }

        // Replace a synonym with the privilege's canonical name.
        let name = SYNONYMS
            .iter()
            .find(|(synonym, _)| *synonym == name)
            .map_or(name.as_str(), |(_, name)| name);

        // Add one element for each column, or a single one if there is no list of columns.
        for column in columns
            .split(',')
            .map(|column| column.trim().trim_matches([' ', '`', ')']).to_lowercase())
        {
            privileges.insert(if column.is_empty() {
                name.into()
            } else {
                format!("{name} ({})", identifier(&column))
            });
        }
    }

    privileges.remove("USAGE");
    Ok(privileges)
}

/// Quotes `given`, an object of the form `database.table`, as `SHOW GRANTS` prints it. Fails if it
/// has no dot.
///
/// `escapes` is the state's `escape` argument. If it is true, the names are unquoted, and for
/// `database.*` the underscores in the database's name are escaped, because they would match any
/// character. If it is false, the names may already be quoted, and may follow a routine type such
/// as `PROCEDURE`.
fn quote_object(given: &str, escapes: bool) -> Result<String, ArgumentError> {
    let (database, table) = given.rsplit_once('.').ok_or_else(|| {
        ArgumentError(format!(
            "invalid database {given}: it must include a table or `*`, as in \
             {given}.*"
        ))
    })?;
    let quoted = |name: &str| match name {
        "*" => name.into(),
        _ if escapes => identifier(name),
        _ => identifier(&name.trim_matches('`').replace("``", "`").replace("%%", "%")),
    };

    let (kind, database) =
        match database.split_once(' ').filter(|_| !escapes && !database.starts_with('`')) {
            Some((kind, database)) => {
                (checked_word("a routine type", kind, "")?.to_uppercase() + " ", database)
            }
            None => (String::new(), database),
        };

    let database =
        if escapes && table == "*" { database.replace('_', r"\_") } else { database.into() };
    Ok(format!("{kind}{}.{}", quoted(&database), quoted(table)))
}

/// Returns the body of the `REQUIRE` clause for the `ssl_option` argument, or `None` if the account
/// already has those requirements. `user` is the account's row from the server.
fn required_tls(args: &Args, user: &Value) -> Result<Option<String>, ArgumentError> {
    let mut clauses = Vec::new();
    let mut is_satisfied = true;
    for (name, value) in
        args.mapping("ssl_option")?.iter().filter(|(_, value)| python::is_true(value))
    {
        let name = name.to_uppercase();
        let (clause, is_met) = match name.as_str() {
            "SSL" => (name, user["tls"] != ""),
            "X509" => (name, user["tls"] == "X509"),
            "CIPHER" | "ISSUER" | "SUBJECT" => {
                (format!("{name} {}", literal(&python::text(value))), user[&name] == *value)
            }
            _ => {
                return Err(ArgumentError(format!(
                    "invalid ssl_option {name}; use SSL, X509, CIPHER, ISSUER or SUBJECT"
                )));
            }
        };

        clauses.push(clause);
        is_satisfied &= is_met;
    }

    Ok((!is_satisfied).then(|| clauses.join(" AND ")))
}
