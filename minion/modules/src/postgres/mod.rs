//! The `postgres_*` states, which manage PostgreSQL roles, databases and the objects in them by
//! running `psql`.

mod database;
mod extension;
mod password;
mod privileges;
mod psql;
mod schema;
mod tablespace;
mod user;

use crate::server_state;
use saltern_host::{StateFunction, parameters};

/// Builds a state's parameter list from its own parameters and the connection parameters that all
/// `postgres_*` states share.
macro_rules! connected {
    ($own:literal) => {
        parameters!(concat!(
            $own,
            ", user=None, db_user=None, db_password=None, db_host=None, db_port=None"
        ))
    };
}

/// The table of all `postgres_*` states.
pub const STATES: &[StateFunction] = &[
    server_state!(
        "postgres_database.absent",
        connected!("name, maintenance_db=None"),
        database::absent,
    ),
    server_state!(
        "postgres_database.present",
        connected!(
            "name, tablespace=None, encoding=None, lc_collate=None, lc_ctype=None, owner=None, \
             owner_recurse=False, template=None, maintenance_db=None"
        ),
        database::present,
    ),
    server_state!(
        "postgres_extension.absent",
        connected!("name, if_exists=None, restrict=None, cascade=None, maintenance_db=None"),
        extension::absent,
    ),
    server_state!(
        "postgres_extension.present",
        connected!(
            "name, if_not_exists=None, schema=None, ext_version=None, from_version=None, \
             maintenance_db=None"
        ),
        extension::present,
    ),
    server_state!(
        "postgres_privileges.absent",
        connected!(
            "name, object_name, object_type, privileges=None, prepend='public', \
             maintenance_db=None"
        ),
        privileges::absent,
    ),
    server_state!(
        "postgres_privileges.present",
        connected!(
            "name, object_name, object_type, privileges=None, grant_option=None, prepend='public', \
             maintenance_db=None"
        ),
        privileges::present,
    ),
    server_state!("postgres_schema.absent", connected!("dbname, name"), schema::absent,),
    server_state!(
        "postgres_schema.present",
        connected!("dbname, name, owner=None"),
        schema::present,
    ),
    server_state!(
        "postgres_tablespace.absent",
        connected!("name, maintenance_db=None"),
        tablespace::absent,
    ),
    server_state!(
        "postgres_tablespace.present",
        connected!("name, directory, options=None, owner=None, maintenance_db=None"),
        tablespace::present,
    ),
    server_state!("postgres_user.absent", connected!("name, maintenance_db=None"), user::absent,),
    server_state!(
        "postgres_user.present",
        connected!(
            "name, createdb=None, createroles=None, encrypted=None, superuser=None, \
             replication=None, inherit=None, login=None, password=None, default_password=None, \
             refresh_password=None, valid_until=None, groups=None, maintenance_db=None"
        ),
        user::present,
    ),
];
