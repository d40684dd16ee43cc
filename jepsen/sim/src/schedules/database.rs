//! An in-memory database for the simulation's returner. Like PostgreSQL, it stores its position in
//! the same transaction as the rows.

use crate::history::{Op, Stream, simulated_now};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use saltern_automation::returners::{Batch, Destination, PositionError, WriteError};
use saltern_wire::event::Cursor;
use saltern_wire::testing::planted::{self, Planted};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The number of the ChaCha random stream from which delays and broken connections are drawn.
const STREAM: u64 = 500;

/// The time for which a request or a reply travels, in milliseconds. It is long enough for faults
/// to hit a leader during a write.
const DELAY_MS: Range<u64> = 5..60;

/// The probability that a connection breaks during one request or reply.
const BREAK_PROBABILITY: f64 = 0.02;

/// A handle to the database, which survives every crash of a master. Clones share the data.
#[derive(Debug, Clone)]
pub struct Database(Arc<Mutex<Contents>>);

#[derive(Debug)]
struct Contents {
    rng: ChaCha8Rng,
    /// The event id of each row. Nothing prevents a duplicate, as in Salt's table of events.
    rows: Vec<Cursor>,
    /// The event id of the last row, as the returner stored it.
    position: Option<Cursor>,
    /// The simulated time until which the database is unreachable.
    down_until: Duration,
}

impl Database {
    /// Creates an empty database, whose delays depend only on `seed`.
    pub fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(STREAM);
        let down_until = Duration::ZERO;
        Self(Arc::new(Mutex::new(Contents { rng, rows: Vec::new(), position: None, down_until })))
    }

    /// Makes the database unreachable until the simulated time `end`.
    pub fn stop_until(&self, end: Duration) {
        self.0.lock().down_until = end;
    }

    /// Returns one history entry for each row.
    pub fn arrivals(&self) -> Vec<Op> {
        let arrival = |id: &Cursor| Op::Arrive { stream: Stream::Rows, item: id.to_string() };
        self.0.lock().rows.iter().map(arrival).collect()
    }

    /// Waits while one request or reply travels. Fails if the connection breaks meanwhile.
    async fn travel(&self) -> Result<(), String> {
        let delay_ms = self.0.lock().rng.random_range(DELAY_MS);
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;

        let mut contents = self.0.lock();
        if simulated_now() < contents.down_until || contents.rng.random_bool(BREAK_PROBABILITY) {
            return Err("the simulated database is unreachable".into());
        }
        Ok(())
    }

    /// Adds the rows of `batch`, and stores its last id if `moves_position` is true.
    ///
    /// Fails if another writer has moved the position since the batch was read.
    fn commit(&self, batch: &Batch<'_>, moves_position: bool) -> Result<(), String> {
        let mut contents = self.0.lock();
        if contents.position != batch.after {
            return Err("another leader has written to the simulated database".into());
        }

        contents.rows.extend(batch.records.iter().map(|record| record.event.cursor()));
        if moves_position {
            contents.position = Some(batch.last());
        }
        Ok(())
    }
}

#[async_trait::async_trait]
impl Destination for Database {
    async fn position(&mut self) -> Result<Option<Cursor>, PositionError> {
        self.travel().await.map_err(PositionError::Unavailable)?;
        let position = self.0.lock().position;
        self.travel().await.map_err(PositionError::Unavailable)?;
        Ok(position)
    }

    async fn write(&mut self, batch: &Batch<'_>) -> Result<(), WriteError> {
        // Tests can switch on this deliberate bug to prove that they detect it.
        let is_split = planted::is(Planted::PositionOutsideTransaction);

        self.travel().await.map_err(WriteError::Unavailable)?;
        self.commit(batch, !is_split).map_err(WriteError::Unavailable)?;
        self.travel().await.map_err(WriteError::Unavailable)?;
        if is_split {
            self.0.lock().position = Some(batch.last());
        }
        Ok(())
    }
}
