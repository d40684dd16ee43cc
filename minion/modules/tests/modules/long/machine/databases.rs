//! Tests of the database states against Debian's PostgreSQL and MariaDB, on the throwaway machine.

use super::on_machine;
use crate::files::sandbox::{Sandbox, with};
use serde_json::json;

/// A name or password that contains every character that could end a quoted string or start a
/// command of the database client.
const HOSTILE: &str = r#"é'"`;\! id #:a\"#;

#[test]
fn postgres_gets_roles_databases_and_privileges() {
    on_machine("postgresql", "Debian", |machine| {
        postgres_roles(machine);
        postgres_privileges(machine);
        postgres_objects(machine);
    });
}

/// Checks that roles are created and updated, and that a new role can log in with its password.
/// `HOSTILE` is a string full of quotes and escapes, which serves as a name and as a password.
fn postgres_roles(machine: &Sandbox) {
    let ada = json!({
        "name": "ada",
        "password": HOSTILE,
        "groups": [HOSTILE],
        "valid_until": "2099-01-01",
    });

    // Creating `ada` fails as a whole while her group is missing, and succeeds once it exists.
    machine.assert_fails("postgres_user.present", ada.clone(), "does not exist");
    machine.assert_in_sync("postgres_user.absent", json!({"name": "ada"}));
    machine.assert_converges("postgres_user.present", json!({"name": HOSTILE, "login": false}));
    machine.assert_converges("postgres_user.present", ada.clone());
    let changes = machine.assert_converges(
        "postgres_user.present",
        with(&ada, json!({"encrypted": "scram-sha-256", "createdb": true})),
    );
    assert_eq!(changes, json!({"ada": {"createdb": true, "password": true}}));
    machine.assert_in_sync("postgres_user.present", ada);

    // Connect as the new role, which may create databases but not grant privileges on others.
    let as_ada =
        json!({"name": HOSTILE, "db_host": "127.0.0.1", "db_user": "ada", "db_password": HOSTILE});
    machine.assert_fails(
        "postgres_database.absent",
        with(&as_ada, json!({"db_password": "wrong"})),
        "authentication failed",
    );
    machine.assert_converges("postgres_database.present", as_ada.clone());
    machine.assert_fails(
        "postgres_database.present",
        with(&as_ada, json!({"encoding": "LATIN2"})),
        "because PostgreSQL sets it only at creation",
    );
    let foreign_database =
        json!({"object_name": "shop", "object_type": "database", "privileges": ["create"]});
    machine.assert_fails(
        "postgres_privileges.present",
        with(&as_ada, foreign_database),
        "set db_user to the role that grants",
    );
    machine.assert_converges("postgres_database.absent", as_ada);
}

/// Runs `sql` as the superuser in the database `shop`, and returns the output.
fn psql(machine: &Sandbox, sql: &str) -> String {
    machine.sh(&format!("runuser -u postgres -- psql -Atqc \"{sql}\" shop"))
}

/// Checks that privileges can be granted and revoked on several types of object. The role already
/// exists, and has the name `HOSTILE`, a string full of quotes and escapes.
fn postgres_privileges(machine: &Sandbox) {
    psql(machine, "CREATE FUNCTION total(int) RETURNS int RETURN 1");
    let grant_on = |kind, object, privileges: &str| {
        json!({
            "name": HOSTILE,
            "maintenance_db": "shop",
            "object_type": kind,
            "object_name": object,
            "privileges": privileges,
        })
    };
    for grant in [
        grant_on("table", "ALL", "select,insert"),
        grant_on("sequence", "orders_id_seq", "all"),
        grant_on("function", "total(integer)", "execute"),
        grant_on("schema", "public", "create"),
        grant_on("language", "plpgsql", "usage"),
        grant_on("tablespace", "pg_default", "all"),
        grant_on("group", "pg_monitor", ""),
    ] {
        machine.assert_converges(
            "postgres_privileges.present",
            with(&grant, json!({"grant_option": true})),
        );
        machine.assert_converges("postgres_privileges.absent", grant);
    }

    // A privilege that everyone has by default can be revoked from `PUBLIC`.
    machine.assert_converges(
        "postgres_privileges.absent",
        with(&grant_on("database", "shop", "temp"), json!({"name": "public"})),
    );
    assert_eq!(psql(machine, "SELECT has_database_privilege('ada', 'shop', 'temp')"), "f");

    machine.assert_fails(
        "postgres_privileges.present",
        grant_on("table", "nonesuch", "all"),
        "not found; check object_name",
    );
    machine.assert_converges("postgres_user.absent", json!({"name": HOSTILE}));
}

/// Checks the states for schemas, extensions and tablespaces, and a recursive change of a
/// database's owner.
fn postgres_objects(machine: &Sandbox) {
    // Create a schema and an extension, then update and move the extension. A new owner with
    // `owner_recurse` also gets the database's tables.
    let schema = json!({"name": "tools", "dbname": "shop"});
    let hstore = json!({"name": "hstore", "maintenance_db": "shop"});
    machine.assert_converges("postgres_schema.present", schema.clone());
    machine.assert_converges(
        "postgres_extension.present",
        with(&hstore, json!({"ext_version": "1.7"})),
    );
    machine.assert_converges(
        "postgres_extension.present",
        with(&hstore, json!({"ext_version": "1.8", "schema": "tools"})),
    );
    machine.assert_converges(
        "postgres_database.present",
        json!({"name": "shop", "owner": "ada", "owner_recurse": true}),
    );
    assert_eq!(
        psql(
            machine,
            "SELECT DISTINCT relowner::regrole FROM pg_class WHERE relname LIKE 'orders%'"
        ),
        "ada"
    );

    machine.assert_converges("postgres_extension.absent", hstore);
    machine.assert_converges("postgres_schema.absent", schema);

    // The first round creates the tablespace, and the second changes its owner and option.
    for (owner, cost) in [("postgres", 1.5), ("ada", 2.5)] {
        let space = json!({
            "name": "space",
            "directory": "/srv/space",
            "owner": owner,
            "options": {"seq_page_cost": cost},
        });
        machine.assert_converges("postgres_tablespace.present", space);
    }

    machine.assert_converges("postgres_tablespace.absent", json!({"name": "space"}));
}

/// Checks the `mysql_*` states against a real MariaDB on a throwaway machine. `HOSTILE` is a string
/// full of quotes and escapes, which serves as a name and as a password.
#[test]
fn mariadb_gets_users_databases_and_grants() {
    on_machine("mariadb-server", "Debian", |machine| {
        let grant = |grant: &str, database: &str| {
            json!({
                "name": "a",
                "user": HOSTILE,
                "grant": grant,
                "database": database,
            })
        };
        machine.assert_fails("mysql_grants.present", grant("all", "*.*"), "does not exist");

        // Create the user, and switch between the ways to log in.
        for login in [
            json!({"allow_passwordless": true}),
            json!({"unix_socket": true}),
            json!({"password": HOSTILE}),
        ] {
            machine.assert_converges("mysql_user.present", with(&login, json!({"name": HOSTILE})));
        }

        // Each form of grant can be given and revoked.
        for grant in [
            with(&grant("all", "*.*"), json!({"grant_option": true})),
            with(&grant("select", "`shop%`.*"), json!({"escape": false})),
            grant("replication client, process", "*.*"),
            grant("select (id, note),insert", "shop.orders"),
            grant("create temporary tables", &format!("{HOSTILE}.*")),
        ] {
            machine.assert_converges("mysql_grants.present", grant.clone());
            machine.assert_converges("mysql_grants.absent", grant);
        }

        // `revoke_first` takes away `drop`. The `_` in the name must not act as a wildcard.
        machine.assert_converges("mysql_grants.present", grant("create, drop", "my_app.*"));
        machine.assert_converges(
            "mysql_grants.present",
            with(&grant("create, alter", "my_app.*"), json!({"revoke_first": true})),
        );
        let as_user =
            json!({"name": "my_app", "connection_user": HOSTILE, "connection_pass": HOSTILE});
        machine.assert_converges("mysql_database.present", as_user.clone());
        machine.assert_converges(
            "mysql_database.present",
            with(&as_user, json!({"character_set": "utf8"})),
        );
        machine.assert_fails("mysql_database.absent", as_user.clone(), "Access denied");
        machine.assert_fails(
            "mysql_database.present",
            with(&as_user, json!({"name": "myxapp"})),
            "Access denied",
        );

        // Once the user needs a client certificate, the password alone is rejected.
        let tls = |option| with(&grant("usage", "*.*"), json!({"ssl_option": [option]}));
        machine.assert_fails(
            "mysql_grants.present",
            tls(json!({"TLS": true})),
            "invalid ssl_option",
        );
        machine.assert_converges("mysql_grants.present", tls(json!({"SUBJECT": "/CN=a"})));
        machine.assert_fails("mysql_database.present", as_user, "Access denied");
        machine.assert_converges(
            "mysql_database.absent",
            json!({"name": "my_app", "connection_default_file": "/etc/mysql/debian.cnf"}),
        );
        machine.assert_converges("mysql_user.absent", json!({"name": HOSTILE}));

        // A stopped server is an error, and is not taken to mean that the user is absent.
        machine.sh("systemctl stop mariadb");
        machine.assert_fails("mysql_user.absent", json!({"name": HOSTILE}), "Can't connect");
    });
}
