//! Reads a host's statistics, under the names that node_exporter gives them.
//!
//! ```text
//!   /proc and statvfs ───► builtin ───┐
//!   Nagios plugins ──────► nagios ────┤
//!   Munin plugins ───────► munin ─────┼──► Sample
//!   *.prom files ────────► textfile ──┘
//! ```
//!
//! [`Collectors::sample`] reads all four kinds of sources once. This crate has no timer and keeps
//! no history: the minion's agent decides when to sample, and sends the values to its master.
//! `ops/docs/reference/statistics.md` lists the series.
//!
//! **Invariants.** No source can hold up a sample for more than a few seconds, or keep another
//! source out of it by failing. A [`Sample`] is within the protocol's limits. If it had to be cut,
//! the sources keep their series in the order of the diagram.

mod blocking;
mod builtin;
mod config;
mod munin;
mod nagios;
mod plugin;
mod program;
mod sample;
mod textfile;

pub use config::{CollectorConfig, Exclusions, MuninConfig};
pub use nagios::{InvalidCheck, NagiosCheck};
pub use plugin::PLUGINS_MAX;
pub use sample::Sample;

use builtin::Builtin;
use futures::future::join_all;
use munin::MuninPlugins;
use plugin::{Runner, StartSlots};
use saltern_wire::io::Clock;
use std::sync::Arc;
use std::time::Duration;
use textfile::Textfiles;

/// The longest time that a regular sample waits for plugins. It is half of the shortest interval
/// between samples, so that a slow plugin cannot cause a gap in the other series.
const PLUGIN_WAIT: Duration = Duration::from_secs(5);

/// All sources of statistics on this host. Dropping it kills the plugins that are running.
pub struct Collectors {
    builtin: Builtin,
    nagios: Vec<Runner<NagiosCheck>>,
    munin: Option<MuninPlugins>,
    textfiles: Option<Textfiles>,
    slots: StartSlots,
}

impl Collectors {
    /// Creates the collectors that `config` asks for, without reading anything yet.
    pub fn new(config: CollectorConfig, clock: Arc<dyn Clock>) -> Self {
        Self {
            builtin: Builtin::new(config.exclusions),
            nagios: config.nagios_checks.into_iter().map(Runner::new).collect(),
            munin: config.munin.map(|munin| MuninPlugins::new(munin, clock)),
            textfiles: config.textfile_dir.map(Textfiles::new),
            slots: StartSlots::new(),
        }
    }

    /// Reads all sources, and returns within about five seconds.
    ///
    /// The built-in series are read at the start of the call. A plugin that has not finished in
    /// time keeps running, and the sample contains the result of its previous run, if there was
    /// one. A source that fails is listed in [`Sample::problems`].
    pub async fn sample(&mut self) -> Sample {
        self.collect(Some(PLUGIN_WAIT)).await
    }

    /// Reads all sources like [`Collectors::sample`], but waits until each plugin has finished or
    /// has been killed at its time limit.
    pub async fn sample_completely(&mut self) -> Sample {
        self.collect(None).await
    }

    /// Reads all sources concurrently. `wait` limits the time that it waits for plugins.
    async fn collect(&mut self, wait: Option<Duration>) -> Sample {
        let Self { builtin, nagios, munin, textfiles, slots } = self;
        let slots = &*slots;

        let nagios = join_all(nagios.iter_mut().map(|check| check.read(slots, wait)));
        let munin = async {
            match munin {
                Some(plugins) => plugins.read(slots, wait).await,
                None => Vec::new(),
            }
        };
        let textfiles = async {
            match textfiles {
                Some(textfiles) => Some(textfiles.read().await),
                None => None,
            }
        };
        let (builtin, nagios, munin, textfiles) =
            tokio::join!(builtin.read(), nagios, munin, textfiles);

        let readings = builtin.into_iter().chain(nagios).chain(munin);
        Sample::from_readings(readings.chain(textfiles.into_iter().flatten()))
    }
}
