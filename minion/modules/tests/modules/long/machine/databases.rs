//! Debian's PostgreSQL and MariaDB, on the throwaway machine.

use super::on_machine;
use crate::files::sandbox::{Sandbox, with};
use serde_json::json;

/// A name or password with all that could end a quotation, or begin a command of a client.
const HOSTILE: &str = r#"é'"`;\! id #:a\"#;

#[test]
fn postgres_gets_roles_databases_and_privileges() {
    on_machine("postgresql", "Debian", |machine| {
        postgres_roles(machine);
        postgres_privileges(machine);
        postgres_objects(machine);
    });
}

fn postgres_roles(machine: &Sandbox) {
    let ada = json!({"name": "ada", "password": HOSTILE, "groups": [HOSTILE], "valid_until": "2099-01-01"});
    machine.fails("postgres_user.present", ada.clone(), "does not exist");
    machine.holds("postgres_user.absent", json!({"name": "ada"}));
    machine.converges("postgres_user.present", json!({"name": HOSTILE, "login": false}));
    machine.converges("postgres_user.present", ada.clone());
    let changes = machine.converges(
        "postgres_user.present",
        with(&ada, json!({"encrypted": "scram-sha-256", "createdb": true})),
    );
    assert_eq!(changes, json!({"ada": {"createdb": true, "password": true}}));
    machine.holds("postgres_user.present", ada);

    let as_ada =
        json!({"name": HOSTILE, "db_host": "127.0.0.1", "db_user": "ada", "db_password": HOSTILE});
    machine.fails(
        "postgres_database.absent",
        with(&as_ada, json!({"db_password": "wrong"})),
        "authentication failed",
    );
    machine.converges("postgres_database.present", as_ada.clone());
    machine.fails(
        "postgres_database.present",
        with(&as_ada, json!({"encoding": "LATIN2"})),
        "only by a dump and a restore",
    );
    let foreign =
        json!({"object_name": "shop", "object_type": "database", "privileges": ["create"]});
    machine.fails(
        "postgres_privileges.present",
        with(&as_ada, foreign),
        "connect as the role that grants it",
    );
    machine.converges("postgres_database.absent", as_ada);
}

fn psql(machine: &Sandbox, sql: &str) -> String {
    machine.sh(&format!("runuser -u postgres -- psql -Atqc \"{sql}\" shop"))
}

fn postgres_privileges(machine: &Sandbox) {
    psql(machine, "CREATE FUNCTION total(int) RETURNS int RETURN 1");
    let on = |kind, object, privileges: &str| json!({"name": HOSTILE, "maintenance_db": "shop", "object_type": kind, "object_name": object, "privileges": privileges});
    for grant in [
        on("table", "ALL", "select,insert"),
        on("sequence", "orders_id_seq", "all"),
        on("function", "total(integer)", "execute"),
        on("schema", "public", "create"),
        on("language", "plpgsql", "usage"),
        on("tablespace", "pg_default", "all"),
        on("group", "pg_monitor", ""),
    ] {
        machine
            .converges("postgres_privileges.present", with(&grant, json!({"grant_option": true})));
        machine.converges("postgres_privileges.absent", grant);
    }

    machine.converges(
        "postgres_privileges.absent",
        with(&on("database", "shop", "temp"), json!({"name": "public"})),
    );
    assert_eq!(psql(machine, "SELECT has_database_privilege('ada', 'shop', 'temp')"), "f");

    machine.fails(
        "postgres_privileges.present",
        on("table", "nonesuch", "all"),
        "is in the catalog of maintenance_db",
    );
    machine.converges("postgres_user.absent", json!({"name": HOSTILE}));
}

fn postgres_objects(machine: &Sandbox) {
    let schema = json!({"name": "tools", "dbname": "shop"});
    let hstore = json!({"name": "hstore", "maintenance_db": "shop"});
    machine.converges("postgres_schema.present", schema.clone());
    machine.converges("postgres_extension.present", with(&hstore, json!({"ext_version": "1.7"})));
    machine.converges(
        "postgres_extension.present",
        with(&hstore, json!({"ext_version": "1.8", "schema": "tools"})),
    );
    machine.converges(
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

    machine.converges("postgres_extension.absent", hstore);
    machine.converges("postgres_schema.absent", schema);
    for (owner, cost) in [("postgres", 1.5), ("ada", 2.5)] {
        let space = json!({"name": "space", "directory": "/srv/space", "owner": owner, "options": {"seq_page_cost": cost}});
        machine.converges("postgres_tablespace.present", space);
    }

    machine.converges("postgres_tablespace.absent", json!({"name": "space"}));
}

#[test]
fn mariadb_gets_users_databases_and_grants() {
    on_machine("mariadb-server", "Debian", |machine| {
        let grant = |grant: &str, database: &str| json!({"name": "a", "user": HOSTILE, "grant": grant, "database": database});
        machine.fails("mysql_grants.present", grant("all", "*.*"), "does not exist");

        for login in [
            json!({"allow_passwordless": true}),
            json!({"unix_socket": true}),
            json!({"password": HOSTILE}),
        ] {
            machine.converges("mysql_user.present", with(&login, json!({"name": HOSTILE})));
        }

        for grant in [
            with(&grant("all", "*.*"), json!({"grant_option": true})),
            with(&grant("select", "`shop%`.*"), json!({"escape": false})),
            grant("replication client, process", "*.*"),
            grant("select (id, note),insert", "shop.orders"),
            grant("create temporary tables", &format!("{HOSTILE}.*")),
        ] {
            machine.converges("mysql_grants.present", grant.clone());
            machine.converges("mysql_grants.absent", grant);
        }

        machine.converges("mysql_grants.present", grant("create, drop", "my_app.*"));
        machine.converges(
            "mysql_grants.present",
            with(&grant("create, alter", "my_app.*"), json!({"revoke_first": true})),
        );
        let as_user =
            json!({"name": "my_app", "connection_user": HOSTILE, "connection_pass": HOSTILE});
        machine.converges("mysql_database.present", as_user.clone());
        machine
            .converges("mysql_database.present", with(&as_user, json!({"character_set": "utf8"})));
        machine.fails("mysql_database.absent", as_user.clone(), "Access denied");
        machine.fails(
            "mysql_database.present",
            with(&as_user, json!({"name": "myxapp"})),
            "Access denied",
        );

        let tls = |option| with(&grant("usage", "*.*"), json!({"ssl_option": [option]}));
        machine.fails("mysql_grants.present", tls(json!({"TLS": true})), "ssl_option takes SSL");
        machine.converges("mysql_grants.present", tls(json!({"SUBJECT": "/CN=a"})));
        machine.fails("mysql_database.present", as_user, "Access denied");
        machine.converges(
            "mysql_database.absent",
            json!({"name": "my_app", "connection_default_file": "/etc/mysql/debian.cnf"}),
        );
        machine.converges("mysql_user.absent", json!({"name": HOSTILE}));
        machine.sh("systemctl stop mariadb");
        machine.fails("mysql_user.absent", json!({"name": HOSTILE}), "Can't connect");
    });
}
