# Users, databases and rights in PostgreSQL and MariaDB.

staff:
  postgres_user.present: [login: false]
ada:
  postgres_user.present: [password: example, createdb: true, groups: staff, valid_until: '2099-01-01']
Guest: postgres_user.present
space:
  postgres_tablespace.present: [directory: /srv/space, owner: ada]
my-app:
  postgres_database.present: [owner: ada, template: template0, encoding: UTF8, lc_collate: C, lc_ctype: C, tablespace: space]
old: postgres_database.present
tools:
  postgres_schema.present: [dbname: shop, owner: ada]
hstore:
  postgres_extension.present: [maintenance_db: shop, schema: tools]
orders:
  postgres_privileges.present: [name: ada, object_name: orders, object_type: table, privileges: [SELECT, INSERT], maintenance_db: shop]
shop:
  postgres_privileges.present: [name: staff, object_name: shop, object_type: database, privileges: [ALL], grant_option: true]
member:
  postgres_privileges.present: [name: Guest, object_name: staff, object_type: group]

{% set socket = 'connection_unix_socket: /run/mysqld/mysqld.sock' %}
my_app:
  mysql_database.present: [character_set: latin1, {{ socket }}]
stale:
  mysql_database.present: [{{ socket }}]
bob:
  mysql_user.present: [password: example, {{ socket }}]
  mysql_grants.present: [user: bob, grant: 'select,insert', database: my_app.*, {{ socket }}]
carol:
  mysql_user.present: [host: '%', password_hash: '*0000000000000000000000000000000000000001', {{ socket }}]
  mysql_grants.present: [user: carol, host: '%', grant: all privileges, database: shop.orders, grant_option: true, {{ socket }}]
games:
  mysql_user.present: [unix_socket: true, {{ socket }}]
  mysql_grants.present: [user: games, grant: process, database: '*.*', {{ socket }}]
