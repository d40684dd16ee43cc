//! Measures how fast the returner `pgjsonb` writes events into a real PostgreSQL server.

use super::{Arguments, push_config, send_events};
use crate::figure::{Figure, LimitKind};
use crate::fleet::testbed::FLEET_TIMEOUT;
use anyhow::{Context, ensure};
use saltern_api_types::endpoints::{PauseAutomation, ResumeAutomation};
use saltern_api_types::event::SendEventRequest;
use saltern_fleet::bring_up::Cluster;
use saltern_lab::postgres::Postgres;
use saltern_system::clock::SystemClock;
use saltern_wire::io::Clock;
use serde_json::json;
use std::time::Duration;

/// The number of rows in one transaction, as a returner writes them.
const BATCH_ROWS: usize = 500;

/// The pause between two counts of the rows. Each count starts a process, which competes with the
/// returner for the CPU.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Measures the rate at which the returner works off a backlog of events. Then measures the rate at
/// which the server can insert the same rows without a client, for comparison.
pub(super) async fn throughput(
    cluster: &Cluster,
    arguments: &Arguments,
) -> anyhow::Result<[Figure; 2]> {
    let events = if arguments.quick { 10_000 } else { 50_000 };
    let postgres = Postgres::start(&std::env::temp_dir()).await?;
    postgres.create_tables()?;
    let config = json!({
        "event_return": "pgjsonb",
        "event_return_whitelist": ["bench/*"],
        "returner.pgjsonb": {"host": "127.0.0.1", "port": postgres.port},
    });
    push_config(cluster, config).await?;

    // The events collect while the returner is paused, so the senders do not limit the rate.
    let mut client = cluster.client(0);
    client.send(PauseAutomation { id: "pgjsonb".into() }).await?;
    send_events(cluster, events, |number| {
        let data = json!({"number": number, "host": "web-1", "text": "x".repeat(200)});
        let data = data.as_object().cloned().unwrap_or_default();
        SendEventRequest { tag: format!("bench/row{number}"), data }
    })
    .await?;

    let clock = SystemClock::new();
    client.send(ResumeAutomation { id: "pgjsonb".into() }).await?;
    let last_id = "SELECT coalesce(max(id), 0) FROM salt_events";
    while postgres.sql(last_id)?.parse::<usize>()? < events {
        ensure!(
            clock.monotonic() < FLEET_TIMEOUT,
            "the returner has not written all events; see `saltern automation show pgjsonb`"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let rate = events as f64 / clock.monotonic().as_secs_f64();

    let counts = postgres.sql("SELECT count(*), count(DISTINCT tag) FROM salt_events")?;
    ensure!(counts == format!("{events}|{events}"), "{events} events gave the counts {counts}");

    let ours = Figure::new("returner_events_per_s", rate, "events/s");
    let limit = Figure::new("raw_insert_rows_per_s", raw_insert_rate(&postgres, events)?, "rows/s");
    Ok([ours.with_goal(LimitKind::AtLeast, 5_000.0), limit.of_peer("postgresql", rate)])
}

/// Copies the first `rows` events into a second table of the same form, and returns the number of
/// rows per second. Each transaction parses the JSON of one batch and is synced.
fn raw_insert_rate(postgres: &Postgres, rows: usize) -> anyhow::Result<f64> {
    postgres.sql("CREATE TABLE raw_events (LIKE salt_events INCLUDING ALL)")?;
    let mut psql = postgres.psql("salt");
    for before in (0..rows).step_by(BATCH_ROWS) {
        psql.arg("-c").arg(format!(
            "INSERT INTO raw_events (tag, data, master_id) \
             SELECT tag, data::text::jsonb, master_id FROM salt_events \
             WHERE id > {before} AND id <= {before} + {BATCH_ROWS}"
        ));
    }

    let clock = SystemClock::new();
    let output = psql.output().context("running psql")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(rows as f64 / clock.monotonic().as_secs_f64())
}
