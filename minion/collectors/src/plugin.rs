//! Runs each plugin once for each sample, in a task of its own.
//!
//! A run may outlast the sample that started it. Its result then goes into the next sample, and no
//! second run of that plugin starts in the meantime.

use crate::sample::Reading;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// The maximum number of Munin plugins, and of Nagios checks. The series of more would hardly fit
/// into a sample.
pub const PLUGINS_MAX: usize = 100;

/// The number of plugins that start at the same time. More would show up in the host's load.
const START_SLOTS: usize = 4;

/// The time after which a plugin gives up its slot to the next one. By then it is probably waiting
/// for something, and plugins that hang must not hold up the others.
const SLOT_TIME: Duration = Duration::from_millis(200);

/// A source of statistics that runs a program.
pub(crate) trait Plugin: Send + 'static {
    /// Runs the program, within its time limit, and returns what it has measured.
    fn run(&mut self) -> impl Future<Output = Reading> + Send;
}

/// The limit on the plugins that start at the same time.
pub(crate) struct StartSlots(Arc<Semaphore>);

impl StartSlots {
    pub fn new() -> Self {
        Self(Arc::new(Semaphore::new(START_SLOTS)))
    }
}

/// The owner of one plugin and of its task. Dropping it kills the plugin's processes.
pub(crate) struct Runner<P> {
    /// The plugin, unless it is running.
    idle: Option<P>,
    /// The task that runs the plugin, and gives it back together with its result.
    task: Option<AbortOnDropHandle<(P, Reading)>>,
    /// The result of the last run that has finished.
    newest: Reading,
}

impl<P: Plugin> Runner<P> {
    pub fn new(plugin: P) -> Self {
        Self { idle: Some(plugin), task: None, newest: Reading::default() }
    }

    /// Starts the plugin unless it is still running, and waits for it for at most `wait`. Returns
    /// the result of its last finished run, which is empty if there has been none.
    pub async fn read(&mut self, slots: &StartSlots, wait: Option<Duration>) -> Reading {
        if self.task.as_ref().is_some_and(AbortOnDropHandle::is_finished) {
            self.finish().await;
        }
        if let Some(plugin) = self.idle.take() {
            let task = tokio::spawn(run_in_slot(plugin, Arc::clone(&slots.0)));
            self.task = Some(AbortOnDropHandle::new(task));
        }

        match wait {
            Some(wait) => tokio::time::timeout(wait, self.finish()).await.unwrap_or_default(),
            None => self.finish().await,
        }
        self.newest.clone()
    }

    /// Waits for the running task, and takes its result. If this is cancelled, the task goes on.
    async fn finish(&mut self) {
        let Some(task) = &mut self.task else { return };
        let result = task.await;
        self.task = None;

        // The task only fails when the runtime shuts down.
        if let Ok((plugin, reading)) = result {
            self.idle = Some(plugin);
            self.newest = reading;
        }
    }
}

async fn run_in_slot<P: Plugin>(mut plugin: P, slots: Arc<Semaphore>) -> (P, Reading) {
    let slot = slots.acquire_owned().await;
    let reading = {
        let mut run = std::pin::pin!(plugin.run());
        let early = tokio::time::timeout(SLOT_TIME, &mut run).await;
        drop(slot);

        match early {
            Ok(reading) => reading,
            Err(_) => run.await,
        }
    };
    (plugin, reading)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;

    const WAIT: Option<Duration> = Some(Duration::from_secs(5));

    /// A plugin that takes some seconds, and reports the number of its runs.
    struct Counting {
        seconds: u64,
        runs: u32,
    }

    impl Plugin for Counting {
        async fn run(&mut self) -> Reading {
            tokio::time::sleep(Duration::from_secs(self.seconds)).await;
            self.runs += 1;
            let mut reading = Reading::default();
            reading.gauge("runs", &[], self.runs.into());
            reading
        }
    }

    fn runner(seconds: u64) -> Runner<Counting> {
        Runner::new(Counting { seconds, runs: 0 })
    }

    #[tokio::test(start_paused = true)]
    async fn the_result_of_a_slow_plugin_goes_into_the_next_sample() {
        let slots = StartSlots::new();
        let mut slow = runner(8);

        assert!(slow.read(&slots, WAIT).await.values.is_empty());
        tokio::time::sleep(Duration::from_secs(60)).await;

        assert_eq!(slow.read(&slots, WAIT).await.lines(), ["runs 1"]);
        assert_eq!(slow.read(&slots, None).await.lines(), ["runs 2"]);
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_plugins_do_not_keep_a_quick_one_out_of_the_sample() {
        let slots = StartSlots::new();
        let mut runners: Vec<_> = (0..50).map(|_| runner(10)).chain([runner(0)]).collect();

        let readings = join_all(runners.iter_mut().map(|runner| runner.read(&slots, WAIT))).await;

        assert_eq!(readings[50].lines(), ["runs 1"]);
    }
}
