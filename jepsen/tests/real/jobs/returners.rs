//! Returners with a real PostgreSQL: each row is written once through faults, and each mistake in
//! the set-up is reported with its remedy.

use crate::support::backup_steps::{restore_backup, save_backup};
use crate::support::shell::Shell;
use anyhow::{Context, ensure};
use saltern_api_types::reactor::AutomationView;
use saltern_jepsen::disk::move_path;
use saltern_jepsen::real::{RealCluster, RealClusterOptions, SETTLE_TIMEOUT};
use saltern_lab::postgres::Postgres;
use saltern_model::event::Event;
use saltern_wait::Wait;
use serde_json::{Value, json};

/// The statements that make every write of events wait, after its rows are inserted and before it
/// commits, for as long as the table `gate` has a row.
const GATE: &str = "
    CREATE TABLE gate (closed boolean);
    CREATE FUNCTION wait_at_gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        WHILE EXISTS (SELECT 1 FROM gate) LOOP PERFORM pg_sleep(0.05); END LOOP;
        RETURN NULL;
    END $$;
    CREATE TRIGGER gate AFTER INSERT ON salt_events EXECUTE FUNCTION wait_at_gate()";

/// The statements that make the row of the returner `fenced` in `saltern_cursor` refuse changes.
const FENCE: &str = "
    CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
    CREATE TRIGGER fence BEFORE UPDATE ON saltern_cursor FOR EACH ROW
        WHEN (OLD.returner = 'fenced') EXECUTE FUNCTION keep()";

/// The commands that create two authorities, and a certificate for `localhost` from the first.
const CERTIFICATES: &str = "
    new() {
        openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
            -subj /CN=$1 -keyout $1.key -out $1.crt \"${@:2}\"
    }
    new ca -addext basicConstraints=critical,CA:TRUE &&
    new other -addext basicConstraints=critical,CA:TRUE &&
    new localhost -CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:localhost";

/// One line for each row of the tables `salt_events`, `jids` and `salt_returns`.
type Rows = [Vec<String>; 3];

/// A cluster and a database.
struct Scenario {
    test_cluster: RealCluster,
    shell: Shell,
    postgres: Postgres,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_row_is_written_once_through_a_killed_database_and_lost_leaders() -> anyhow::Result<()>
{
    let (written, logged) = write_through_faults(None).await?;

    assert_eq!(written, logged);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_faults_double_rows_if_the_position_is_outside_the_transaction()
-> anyhow::Result<()> {
    let (written, logged) = write_through_faults(Some("position-outside-transaction")).await?;

    assert!(written[0].len() > logged[0].len(), "{written:#?}\nlogged: {logged:#?}");
    Ok(())
}

/// Kills the database, freezes a leader and kills a leader, each within a transaction. Returns the
/// rows that were written, and the rows that the cluster's events call for.
async fn write_through_faults(planted_bug: Option<&str>) -> anyhow::Result<(Rows, Rows)> {
    let mut scenario = Scenario::start(3, 2, planted_bug).await?;
    scenario.postgres.create_tables()?;
    scenario.postgres.sql(GATE)?;
    let options = scenario.options(&json!({}));
    scenario
        .push(&json!({ "event_return": "db", "master_job_cache": "db", "returner.db": options }))?;

    // The database dies within a transaction. Jobs finish without it.
    scenario.hold_a_transaction().await?;
    scenario.postgres.kill();
    scenario.run("salt '*' test.echo while-away")?;
    scenario.expect_error("db", "cannot connect to PostgreSQL at 127.0.0.1").await?;
    scenario.postgres.restart().await?;
    scenario.open_gate()?;

    // The leader freezes within a transaction, which commits after the next leader has begun. It
    // wakes up when that leader has written further rows.
    scenario.hold_a_transaction().await?;
    let leader = scenario.test_cluster.leader(0).await?;
    let masters = &scenario.test_cluster.cluster.fleet.masters;
    let frozen = masters[leader].process.as_ref().context("the leader is running")?;
    frozen.freeze();
    scenario.await_session("wait_event_type = 'Lock'").await?;
    scenario.open_gate()?;
    let has_continued = "SELECT count(*) >= 2 FROM salt_events WHERE tag = 'shop/held'";
    scenario.await_rows(has_continued, "t").await?;
    frozen.thaw();

    // The leader dies within a transaction, so it never learns of the commit.
    scenario.hold_a_transaction().await?;
    let leader = scenario.test_cluster.leader(0).await?;
    scenario.test_cluster.kill_master(leader)?;
    scenario.await_session("wait_event_type = 'Lock'").await?;
    scenario.open_gate()?;

    scenario.wait_for("salt '*' test.echo last")?;
    scenario.written_and_logged_rows().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn options_are_obeyed_and_mistakes_are_reported() -> anyhow::Result<()> {
    let mut scenario = Scenario::start(1, 1, None).await?;

    scenario.missing_tables_and_privileges_are_named().await?;
    scenario.only_a_job_that_names_the_returner_is_written().await?;
    scenario.salt_call_reports_its_result().await?;
    scenario.a_refused_row_becomes_a_stub().await?;
    scenario.a_host_that_hangs_is_skipped().await?;
    scenario.tls_is_as_strict_as_sslmode_says().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returner_writes_a_gap_and_then_everything_since_a_restore() -> anyhow::Result<()> {
    let mut scenario = Scenario::start(1, 1, None).await?;
    scenario.postgres.create_tables()?;
    let db = scenario.options(&json!({}));
    scenario.push(&json!({ "returner.db": db, "event_return": "db", "master_job_cache": "db" }))?;
    let archive = scenario.test_cluster.dir.path().join("backup.archive");
    save_backup(&scenario.test_cluster, &[0], &archive)?;

    let test_cluster = &mut scenario.test_cluster;
    test_cluster.kill_master(0)?;
    let data = test_cluster.cluster.fleet.masters[0].data();
    move_path(&data, data.with_file_name("former"))?;
    restore_backup(test_cluster, 0, &archive)?;
    test_cluster.start_master(0)?;
    test_cluster.cluster.wait_for_serving(0, SETTLE_TIMEOUT).await?;
    test_cluster.cluster.wait_for_connected(0, 1).await?;

    scenario.run("salt '*' test.echo repair && saltern event send shop/repaired")?;
    assert!(scenario.view("db")?.status.is_frozen);
    scenario.run("saltern unfreeze --restore")?;

    let tags = "SELECT tag FROM salt_events WHERE tag IN ('salt/gap', 'shop/repaired') ORDER BY id";
    scenario.await_rows(tags, "salt/gap\nshop/repaired").await?;
    scenario.await_rows("SELECT return FROM salt_returns", "\"repair\"").await
}

impl Scenario {
    async fn start(masters: usize, minions: usize, bug: Option<&str>) -> anyhow::Result<Self> {
        let postgres = Postgres::start(std::path::Path::new("/tmp")).await?;
        let test_cluster = RealCluster::start_with(RealClusterOptions {
            masters,
            minions,
            planted_bug: bug.map(str::to_owned),
            ..RealClusterOptions::default()
        })
        .await?;
        Ok(Self { shell: Shell::of(&test_cluster)?, test_cluster, postgres })
    }

    /// Causes events and returns, and waits until a transaction with some of them is at the gate.
    async fn hold_a_transaction(&self) -> anyhow::Result<()> {
        self.wait_for("salt '*' test.echo before && saltern event send shop/open")?;
        Wait::here().until_ok(async || self.check_caught_up()).await?;

        self.postgres.sql("INSERT INTO gate VALUES (true)")?;
        self.wait_for("salt '*' test.echo held && saltern event send shop/held")?;
        self.await_session("wait_event = 'PgSleep'").await
    }

    fn open_gate(&self) -> anyhow::Result<()> {
        self.postgres.sql("DELETE FROM gate").map(drop)
    }

    fn check_caught_up(&self) -> anyhow::Result<()> {
        let status = self.view("db")?.status;
        ensure!(status.lag_events == 0 && !status.is_lag_partial, "the returner is behind");
        Ok(())
    }

    /// Returns the rows in the database and those that the log calls for, at a moment when the
    /// returner has caught up.
    async fn written_and_logged_rows(&self) -> anyhow::Result<(Rows, Rows)> {
        let began = self.view("db")?.automation.began;
        let list =
            format!("saltern --consistent event list --after {began} --limit 1000 -o ndjson");
        let queries = [
            "SELECT tag, data->>'_stamp' FROM salt_events ORDER BY id",
            "SELECT jid FROM jids ORDER BY jid",
            "SELECT jid, id FROM salt_returns ORDER BY jid, id",
        ];

        let (written, events) = Wait::here()
            .until_ok(async || {
                let events = self.run(&list)?;
                self.check_caught_up()?;
                let mut written = Rows::default();
                for (rows, query) in written.iter_mut().zip(queries) {
                    rows.extend(self.postgres.sql(query)?.lines().map(str::to_owned));
                }
                ensure!(self.run(&list)? == events, "the log is still growing");
                Ok((written, events))
            })
            .await?;

        let mut logged = Rows::default();
        for line in events.lines() {
            let Event { tag, time, .. } = serde_json::from_str(line)?;
            logged[0].push(format!("{tag}|{}", time.salt_stamp()));
            match tag.split('/').collect::<Vec<_>>()[..] {
                ["salt", "job", jid, "new"] => logged[1].push(jid.to_owned()),
                ["salt", "job", jid, "ret", id] => logged[2].push(format!("{jid}|{id}")),
                _ => {}
            }
        }
        logged[1].sort();
        logged[2].sort();
        ensure!(logged[2].len() >= 16, "returns are missing from the log: {logged:#?}");
        Ok((written, logged))
    }

    async fn missing_tables_and_privileges_are_named(&self) -> anyhow::Result<()> {
        self.postgres.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC")?;
        self.postgres.sql_as_admin("CREATE ROLE guest LOGIN PASSWORD 'open sesame'")?;
        self.run("printf 'open sesame' | saltern secret set guest-password")?;
        let guest =
            self.options(&json!({ "user": "guest", "pass": { "secret": "guest-password" } }));
        self.push(&json!({ "returner.guest": guest }))?;
        self.expect_error("guest", "cannot create the table saltern_cursor: permission").await?;

        self.run("umask 077; saltern token create eve --role viewer > token")?;
        let shown = self.run("saltern --token-file token automation show guest -o json")?;
        ensure!(!shown.contains("127.0.0.1"), "a viewer sees the options: {shown}");

        let db = self.options(&json!({}));
        self.push(&json!({ "returner.guest": guest, "returner.db": db }))?;
        self.run("salt '*' test.echo early --return db")?;
        self.expect_error("db", "exist; create the tables of this module as the reference").await?;
        self.expect_error("guest", "grant the privileges that the reference of returners").await?;

        self.postgres.create_tables()?;
        self.await_rows("SELECT return FROM salt_returns", "\"early\"").await?;

        self.postgres.sql(FENCE)?;
        self.push(&json!({ "returner.db": db, "returner.fenced": db }))?;
        self.run("salt '*' test.echo fenced --return fenced")?;
        self.expect_error("fenced", "another writer has changed this returner's row in").await
    }

    async fn only_a_job_that_names_the_returner_is_written(&self) -> anyhow::Result<()> {
        let unknown = self.run("! salt '*' test.ping --return db,mysql 2>&1")?;
        ensure!(unknown.contains("the returner mysql is not defined"), "{unknown}");

        self.run("salt '*' test.echo unnamed")?;
        self.run("saltern run '*' test.echo named --return db")?;
        self.await_rows("SELECT return FROM salt_returns ORDER BY jid", "\"early\"\n\"named\"")
            .await?;
        self.await_rows("SELECT (SELECT count(*) FROM jids), count(*) FROM salt_events", "0|0")
            .await
    }

    async fn salt_call_reports_its_result(&self) -> anyhow::Result<()> {
        let call = "SALTERN_MINION_CONFIG=$LAB/minion-1/minion.yaml salt-call";
        self.postgres.sql("TRUNCATE salt_returns")?;
        self.run(&format!("{call} test.echo local --return db"))?;
        self.run(&format!("{call} state.single test.nop name=a --return db"))?;
        let query = "SELECT fun, id, success FROM salt_returns ORDER BY fun";
        self.await_rows(query, "state.single|minion-1|true\ntest.echo|minion-1|true").await?;

        let large = format!("{call} cmd.run 'seq 100000' --return db > /dev/null");
        let expected = ["has run, but no returner gets it", "run the function as a job with"];
        self.shell.check_output(&large, 1, &expected)?;

        let masterless = "cd $LAB; echo 'data_dir: /nonexistent' > alone.yaml; \
                          ! SALTERN_MINION_CONFIG=alone.yaml salt-call test.ping --return db";
        self.shell.check_output(
            masterless,
            0,
            &["--return needs a master, because the masters"],
        )?;

        self.run(&format!("{call} test.ping --return mysql"))?;
        self.wait_for("grep unknown_returner master-1/log").map(drop)
    }

    async fn a_refused_row_becomes_a_stub(&self) -> anyhow::Result<()> {
        self.postgres.sql("TRUNCATE salt_returns")?;
        self.run(&format!("! salt '*' test.{} --return db", "x".repeat(60)))?;
        self.run("salt '*' cmd.run 'head -c 1 /dev/zero; echo a' --return db > /dev/null")?;
        self.run("salt '*' test.echo after --return db")?;

        let expected = "50|value too long for type character varying(50)\n\
                        7|\n\
                        9|";
        let query = "SELECT length(fun), return->>'_stub' FROM salt_returns ORDER BY jid";
        self.await_rows(query, expected).await?;

        // A NUL character costs only itself.
        let query = "SELECT return FROM salt_returns WHERE fun = 'cmd.run'";
        self.await_rows(query, "\"\u{fffd}a\"").await
    }

    async fn a_host_that_hangs_is_skipped(&self) -> anyhow::Result<()> {
        let _silent = std::net::TcpListener::bind(("127.0.0.2", self.postgres.port))?;
        let options = |host: &str| self.options(&json!({ "host": host, "connect_timeout": 1 }));
        self.push(&json!({ "returner": {
            "pair": options("127.0.0.2, 127.0.0.1"),
            "silent": options("127.0.0.2"),
        }}))?;

        self.run("salt '*' test.echo second --return pair")?;
        self.await_rows("SELECT count(*) FROM salt_returns WHERE return = '\"second\"'", "1")
            .await?;
        self.expect_error("silent", "the login did not finish within 2 s; check the server").await
    }

    async fn tls_is_as_strict_as_sslmode_says(&mut self) -> anyhow::Result<()> {
        self.run(CERTIFICATES)?;
        let lab = self.test_cluster.dir.path().to_owned();
        let files =
            [("server.crt", "localhost.crt"), ("server.key", "localhost.key"), ("ca", "ca.crt")];
        for (name, source) in files {
            self.postgres.put_file(name, &std::fs::read(lab.join(source))?)?;
        }
        let access = "local all all trust\n\
                      hostssl all all 127.0.0.1/32 scram-sha-256 clientcert=verify-ca\n";
        self.postgres.put_file("pg_hba.conf", access.as_bytes())?;
        self.postgres.put_file("postgresql.auto.conf", b"ssl = on\nssl_ca_file = 'ca'\n")?;
        self.postgres.restart().await?;

        let options = |host: &str, mode: &str, authority: &str| {
            self.options(&json!({
                "host": host,
                "sslmode": mode,
                "sslrootcert": lab.join(authority),
                "sslcert": lab.join("localhost.crt"),
                "sslkey": lab.join("localhost.key"),
            }))
        };
        self.push(&json!({ "returner": {
            "by-name": options("localhost", "verify-full", "ca.crt"),
            "by-authority": options("127.0.0.1", "verify-ca", "ca.crt"),
            "wrong-name": options("127.0.0.1", "verify-full", "ca.crt"),
            "wrong-authority": options("localhost", "require", "other.crt"),
            "missing-file": options("localhost", "require", "none.crt"),
            "wrong-file": options("localhost", "require", "ca.key"),
            "plain": self.options(&json!({ "sslmode": "disable" })),
        }}))?;

        self.run("salt '*' test.echo secured --return by-name,by-authority")?;
        self.await_rows("SELECT count(*) FROM salt_returns WHERE return = '\"secured\"'", "2")
            .await?;
        for (returner, expected) in [
            ("wrong-name", "not valid for name"),
            ("wrong-authority", "UnknownIssuer"),
            ("missing-file", "it does not exist; put a valid PEM file there on every master"),
            ("wrong-file", "it has no entry of the expected type"),
            ("plain", "no pg_hba.conf entry"),
        ] {
            self.expect_error(returner, expected).await?;
        }
        Ok(())
    }

    /// Returns the options of a returner for the database, with those in `changes` replaced.
    fn options(&self, changes: &Value) -> Value {
        let port = self.postgres.port;
        let mut options = json!({ "module": "pgjsonb", "host": "127.0.0.1", "port": port });
        for (name, value) in changes.as_object().into_iter().flatten() {
            options[name] = value.clone();
        }
        options
    }

    fn push(&self, definitions: &Value) -> anyhow::Result<()> {
        let file = self.test_cluster.dir.path().join("automation.yaml");
        std::fs::write(file, definitions.to_string())?;
        self.wait_for("saltern automation push automation.yaml --yes").map(drop)
    }

    fn view(&self, returner: &str) -> anyhow::Result<AutomationView> {
        let shown =
            self.wait_for(&format!("saltern --consistent automation show {returner} -o json"))?;
        Ok(serde_json::from_str(&shown)?)
    }

    /// Waits until the last error of `returner` contains `expected`.
    async fn expect_error(&self, returner: &str, expected: &str) -> anyhow::Result<()> {
        Wait::here()
            .until_ok(async || {
                let error =
                    self.view(returner)?.automation.last_error.context("there is no error")?;
                ensure!(
                    error.message.to_string().contains(expected),
                    "{returner}: {}",
                    error.message
                );
                Ok(())
            })
            .await
    }

    /// Waits until a session of the database meets the SQL condition `condition`.
    async fn await_session(&self, condition: &str) -> anyhow::Result<()> {
        let query = format!("SELECT count(*) > 0 FROM pg_stat_activity WHERE {condition}");
        self.await_rows(&query, "t").await
    }

    async fn await_rows(&self, query: &str, expected: &str) -> anyhow::Result<()> {
        Wait::here()
            .until_ok(async || {
                let rows = self.postgres.sql(query)?;
                ensure!(rows == expected, "{query}: {rows}");
                Ok(())
            })
            .await
    }

    fn run(&self, line: &str) -> anyhow::Result<String> {
        self.shell.run(&format!("cd $LAB; {line}"))
    }

    fn wait_for(&self, line: &str) -> anyhow::Result<String> {
        self.shell.retry(&format!("cd $LAB; {line}"))
    }
}
