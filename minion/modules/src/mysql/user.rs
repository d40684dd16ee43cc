//! The `mysql_user.*` states.

use super::client::{MysqlClient, identifier, literal};
use saltern_host::validate::checked_line;
use saltern_host::{Args, ArgumentError, CheckOutcome, CheckResult, FunctionError, Host};
use serde_json::{Value, json};
use sha1::{Digest, Sha1};

/// The authentication plugin whose password hash is unsalted, so that this module can compute and
/// compare it.
const NATIVE_PLUGIN: &str = "mysql_native_password";

/// A MySQL account: a user name and the host pattern that the user connects from.
pub(super) struct Account {
    user: String,
    host: String,
}

impl Account {
    /// Reads the user name from the argument called `argument`, and the host from `host`, which
    /// defaults to `localhost`.
    ///
    /// Fails if the name is missing, or if either value is not a single line.
    pub(super) fn read(args: &Args, argument: &str) -> Result<Self, ArgumentError> {
        let host = args.line("host")?.unwrap_or("localhost".into()).to_lowercase();
        Ok(Self { user: checked_line(argument, &args.required_text(argument)?)?, host })
    }

    /// Returns the account in SQL syntax, as `'user'@'host'`.
    pub(super) fn sql(&self) -> String {
        format!("{}@{}", literal(&self.user), literal(&self.host))
    }

    /// Queries the account's authentication plugin, password hash and TLS requirements. Returns
    /// `None` if the account does not exist.
    ///
    /// Fails if the query fails.
    pub(super) fn find(
        &self,
        host: &Host,
        client: &MysqlClient,
    ) -> Result<Option<Value>, FunctionError> {
        let sql = format!(
            "SELECT JSON_OBJECT('plugin', CAST(plugin AS CHAR), 'hash', \
             HEX(authentication_string), 'tls', CAST(ssl_type AS CHAR), 'CIPHER', \
             CAST(ssl_cipher AS CHAR), 'ISSUER', CAST(x509_issuer AS CHAR), 'SUBJECT', \
             CAST(x509_subject AS CHAR)) FROM mysql.user WHERE user = {} AND host = {}",
            literal(&self.user),
            literal(&self.host)
        );
        client.query_row(host, &sql)
    }
}

impl std::fmt::Display for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.user, self.host)
    }
}

/// The secret with which a MySQL account should authenticate.
enum Credential {
    /// The hash as the server stores it. Empty for an account without a password.
    Hash(String),
    /// A plain password, which the server hashes with a salt.
    Password(String),
}

/// Checks the `mysql_user.present` state. The change creates the account, or updates its
/// authentication plugin and password.
pub(super) fn present(host: &Host, args: &Args) -> CheckResult {
    let account = Account::read(args, "name")?;
    let client = MysqlClient::new(host, args)?;
    let (plugin, credential) = desired_authentication(host, args, &client)?;

    // In the SQL, `AS` sets a ready-made hash, and `BY` lets the server hash the password. An empty
    // hash means that there is no password.
    let clause = match &credential {
        Credential::Hash(hash) if hash.is_empty() => String::new(),
        Credential::Hash(hash) => format!("AS {}", literal(hash)),
        Credential::Password(password) => format!("BY {}", literal(password)),
    };

    let sql = format!("USER {} IDENTIFIED WITH {} {clause}", account.sql(), identifier(&plugin));
    let subject = format!("User {account}");
    let Some(row) = account.find(host, &client)? else {
        return client.plan_change(
            &subject,
            "added",
            json!({account.user: "Present"}),
            format!("CREATE {sql}"),
        );
    };

    // A salted hash cannot be compared, so test such a password by logging in with it.
    let is_in_sync = match &credential {
        _ if row["plugin"] != plugin => false,
        Credential::Hash(hash) => row["hash"] == hex::encode_upper(hash),
        Credential::Password(password) => {
            let user = client
                .with("user", &account.user)?
                .with("password", password)?
                .with("database", "")?;
            user.run_sql(host, "SELECT CURRENT_USER()") == Ok(account.to_string())
        }
    };

    if is_in_sync {
        return CheckOutcome::in_sync(format!("{subject} is already present"));
    }

    client.plan_change(
        &format!("Password for user {account}"),
        "changed",
        json!({account.user: "Updated"}),
        format!("ALTER {sql}"),
    )
}

/// Returns the authentication plugin and the credential that the state's arguments request. As in
/// Salt, `auth_plugin` is ignored on MariaDB.
///
/// Fails if no way to authenticate is given and `allow_passwordless` is not set.
fn desired_authentication(
    host: &Host,
    args: &Args,
    client: &MysqlClient,
) -> Result<(String, Credential), FunctionError> {
    let is_mariadb =
        || client.run_sql(host, "SELECT VERSION()").map(|version| version.contains("MariaDB"));
    if args.flag("unix_socket", false)? {
        return Ok((
            if is_mariadb()? { "unix_socket" } else { "auth_socket" }.into(),
            Credential::Hash(String::new()),
        ));
    }

    let plugin = match args.non_empty_line("auth_plugin")? {
        Some(plugin) if !is_mariadb()? => plugin,
        _ => NATIVE_PLUGIN.into(),
    };

    // The hash of the native plugin is SHA-1 applied twice.
    let credential = match (args.non_empty_line("password")?, args.non_empty_line("password_hash")?)
    {
        (Some(password), _) if plugin != NATIVE_PLUGIN => Credential::Password(password),
        (Some(password), _) => Credential::Hash(format!(
            "*{}",
            hex::encode_upper(Sha1::digest(Sha1::digest(password)))
        )),
        (None, Some(hash)) => Credential::Hash(hash),
        (None, None) if args.flag("allow_passwordless", false)? => Credential::Hash(String::new()),
        (None, None) => {
            return Err(ArgumentError(
                "no authentication method is specified; set password, password_hash, unix_socket \
                 or allow_passwordless"
                    .into(),
            )
            .into());
        }
    };

    Ok((plugin, credential))
}

/// Checks the `mysql_user.absent` state.
pub(super) fn absent(host: &Host, args: &Args) -> CheckResult {
    let account = Account::read(args, "name")?;
    let client = MysqlClient::new(host, args)?;
    if account.find(host, &client)?.is_none() {
        return CheckOutcome::in_sync(format!(
            "User {account} is not present, so it cannot be removed"
        ));
    }
    let sql = format!("DROP USER {}", account.sql());
    client.plan_change(&format!("User {account}"), "removed", json!({account.user: "Absent"}), sql)
}
