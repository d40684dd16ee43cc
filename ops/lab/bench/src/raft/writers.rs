//! The load generator for other products, such as etcd. Each concurrent writer sends its next write
//! when the previous one is acknowledged.

use saltern_wire::io::Clock;
use std::future::Future;
use std::time::Duration;
use tokio::task::JoinSet;

/// A connected client that writes to the product being measured.
pub trait Writer: Send + 'static {
    /// Sends one write and waits until it is acknowledged.
    ///
    /// Fails if the connection breaks or the write is rejected.
    fn write(&mut self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// Runs `writers` concurrent writers for `duration` and returns their total writes per second.
/// `open` connects the writer with the given index, starting at 0.
///
/// Fails if any writer fails.
pub async fn measure_write_rate<W: Writer, O>(
    writers: u32,
    duration: Duration,
    clock: &(impl Clock + Clone + 'static),
    open: impl Fn(u32) -> O,
) -> anyhow::Result<f64>
where
    O: Future<Output = anyhow::Result<W>> + Send + 'static,
{
    let started = clock.monotonic();
    let mut tasks = JoinSet::new();
    for number in 0..writers {
        let opening = open(number);
        let clock = clock.clone();
        tasks.spawn(async move {
            let mut writer = opening.await?;
            let mut count = 0_u64;
            while clock.monotonic().saturating_sub(started) < duration {
                writer.write().await?;
                count += 1;
            }
            anyhow::Ok(count)
        });
    }

    let mut count = 0;
    while let Some(written) = tasks.join_next().await {
        count += written??;
    }

    Ok(count as f64 / clock.monotonic().saturating_sub(started).as_secs_f64())
}
