//! The `mysql_database`, `mysql_user` and `mysql_grants` states. They manage MariaDB and MySQL
//! through the command-line client.

mod client;
mod database;
mod grants;
mod user;

use crate::server_state;
use saltern_host::{Limit, StateFunction, parameters};

/// The features of Salt's MySQL states that are not built in.
pub(crate) const LIMITS: &[Limit] = &[
    Limit::arguments(&["client_flags", "connection_conv"]).of_states(&["mysql_*"]),
    Limit::options(&["mysql.conv"]).of_states(&["mysql_*"]),
    Limit::check(|query| {
        // Saltern uses the column that every supported server has.
        let column =
            query.text("password_column").filter(|name| name != "authentication_string")?;
        Some(format!("the password column '{column}'"))
    })
    .of_states(&["mysql_user.present"]),
];

/// The MySQL states.
pub const STATES: &[StateFunction] = &[
    server_state!(
        "mysql_database.absent",
        parameters!("name, **connection_args"),
        database::absent,
    ),
    server_state!(
        "mysql_database.present",
        parameters!("name, character_set=None, collate=None, **connection_args"),
        database::present,
    ),
    server_state!(
        "mysql_grants.absent",
        parameters!(
            "name, grant=None, database=None, user=None, host='localhost', grant_option=False, \
             escape=True, **connection_args"
        ),
        grants::absent,
    ),
    server_state!(
        "mysql_grants.present",
        parameters!(
            "name, grant=None, database=None, user=None, host='localhost', grant_option=False, \
             escape=True, revoke_first=False, ssl_option=False, **connection_args"
        ),
        grants::present,
    ),
    server_state!(
        "mysql_user.absent",
        parameters!("name, host='localhost', **connection_args"),
        user::absent,
    ),
    server_state!(
        "mysql_user.present",
        parameters!(
            "name, host='localhost', password=None, password_hash=None, allow_passwordless=False, \
             unix_socket=False, password_column=None, auth_plugin='mysql_native_password', \
             **connection_args"
        ),
        user::present,
    ),
];
