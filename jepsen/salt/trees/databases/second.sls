# Changes or removes what first.sls has brought.

ada:
  postgres_user.present: [password: another, createdb: false, replication: true]
Guest: postgres_user.absent
my-app:
  postgres_database.present: [owner: staff]
old: postgres_database.absent
hstore:
  postgres_extension.absent: [maintenance_db: shop]
tools:
  postgres_schema.absent: [dbname: shop]
orders:
  postgres_privileges.absent: [name: ada, object_name: orders, object_type: table, privileges: [INSERT], maintenance_db: shop]

{% set socket = 'connection_unix_socket: /run/mysqld/mysqld.sock' %}
my_app:
  mysql_database.present: [character_set: utf8mb4, collate: utf8mb4_bin, {{ socket }}]
stale:
  mysql_database.absent: [{{ socket }}]
bob:
  mysql_user.present: [password: another, {{ socket }}]
  mysql_grants.absent: [user: bob, grant: insert, database: my_app.*, {{ socket }}]
carol:
  mysql_user.absent: [host: '%', {{ socket }}]
