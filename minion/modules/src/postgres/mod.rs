//! The `postgres_*` states, which manage PostgreSQL roles, databases and the objects in them by
//! running `psql`. Whole servers are the subject of [`cluster`].

mod cluster;
mod database;
mod extension;
mod password;
mod privileges;
mod psql;
mod schema;
mod tablespace;
mod user;

pub(crate) use cluster::FUNCTIONS;

use crate::server_state;
use saltern_host::{StateFunction, parameters};

/// The table of all `postgres_*` states.
pub const STATES: &[StateFunction] = &[
    server_state!("postgres_cluster.absent", parameters!("version, name"), cluster::absent),
    server_state!(
        "postgres_cluster.present",
        parameters!(
            "version, name, port=None, encoding=None, locale=None, datadir=None, \
             allow_group_access=None, data_checksums=None, wal_segsize=None"
        ),
        cluster::present,
    ),
    server_state!(
        "postgres_database.absent",
        parameters!(
            "name, user=None, maintenance_db=None, db_password=None, db_host=None, db_port=None, \
             db_user=None"
        ),
        database::absent,
    ),
    server_state!(
        "postgres_database.present",
        parameters!(
            "name, tablespace=None, encoding=None, lc_collate=None, lc_ctype=None, owner=None, \
             owner_recurse=False, template=None, user=None, maintenance_db=None, db_password=None, \
             db_host=None, db_port=None, db_user=None"
        ),
        database::present,
    ),
    server_state!(
        "postgres_extension.absent",
        parameters!(
            "name, if_exists=None, restrict=None, cascade=None, user=None, maintenance_db=None, \
             db_user=None, db_password=None, db_host=None, db_port=None"
        ),
        extension::absent,
    ),
    server_state!(
        "postgres_extension.present",
        parameters!(
            "name, if_not_exists=None, schema=None, ext_version=None, from_version=None, \
             user=None, maintenance_db=None, db_user=None, db_password=None, db_host=None, \
             db_port=None"
        ),
        extension::present,
    ),
    server_state!(
        "postgres_privileges.absent",
        parameters!(
            "name, object_name, object_type, privileges=None, prepend='public', \
             maintenance_db=None, user=None, db_password=None, db_host=None, db_port=None, \
             db_user=None"
        ),
        privileges::absent,
    ),
    server_state!(
        "postgres_privileges.present",
        parameters!(
            "name, object_name, object_type, privileges=None, grant_option=None, prepend='public', \
             maintenance_db=None, user=None, db_password=None, db_host=None, db_port=None, \
             db_user=None"
        ),
        privileges::present,
    ),
    server_state!(
        "postgres_schema.absent",
        parameters!(
            "dbname, name, user=None, db_user=None, db_password=None, db_host=None, db_port=None"
        ),
        schema::absent,
    ),
    server_state!(
        "postgres_schema.present",
        parameters!(
            "dbname, name, owner=None, user=None, db_user=None, db_password=None, db_host=None, \
             db_port=None"
        ),
        schema::present,
    ),
    server_state!(
        "postgres_tablespace.absent",
        parameters!(
            "name, user=None, maintenance_db=None, db_user=None, db_password=None, db_host=None, \
             db_port=None"
        ),
        tablespace::absent,
    ),
    server_state!(
        "postgres_tablespace.present",
        parameters!(
            "name, directory, options=None, owner=None, user=None, maintenance_db=None, \
             db_password=None, db_host=None, db_port=None, db_user=None"
        ),
        tablespace::present,
    ),
    server_state!(
        "postgres_user.absent",
        parameters!(
            "name, user=None, maintenance_db=None, db_password=None, db_host=None, db_port=None, \
             db_user=None"
        ),
        user::absent,
    ),
    server_state!(
        "postgres_user.present",
        parameters!(
            "name, createdb=None, createroles=None, encrypted=None, superuser=None, \
             replication=None, inherit=None, login=None, password=None, default_password=None, \
             refresh_password=None, valid_until=None, groups=None, user=None, maintenance_db=None, \
             db_password=None, db_host=None, db_port=None, db_user=None"
        ),
        user::present,
    ),
];
