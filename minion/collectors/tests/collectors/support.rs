//! A directory of plugins and text files, and lookups in a sample.

use saltern_collectors::{CollectorConfig, Collectors, MuninConfig, Sample};
use saltern_system::clock::SystemClock;
use saltern_wire::statistics::Selector;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempDir;

/// A temporary directory that the user `nobody` can reach.
pub struct Sources(TempDir);

impl Sources {
    pub fn new() -> Self {
        let sources = Self(tempfile::tempdir_in("/tmp").expect("a directory"));
        for (name, mode) in
            [("", 0o755), ("plugins", 0o755), ("settings", 0o755), ("text", 0o755), ("out", 0o777)]
        {
            fs::create_dir_all(sources.path(name)).expect("created");
            fs::set_permissions(sources.path(name), Permissions::from_mode(mode)).expect("set");
        }
        sources
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("written");
    }

    /// Writes a Munin plugin with the field `a`, which runs the shell commands `fetch` for values.
    pub fn add_plugin(&self, name: &str, fetch: &str) {
        let name = format!("plugins/{name}");
        let config = "[ \"$1\" = config ] && { echo a.label a; exit; }";
        self.write(&name, &format!("#!/bin/sh\n{config}\n{fetch}\n"));
        fs::set_permissions(self.path(&name), Permissions::from_mode(0o755)).expect("set");
    }

    /// Returns a configuration that reads the plugins and the text files of this directory.
    pub fn config(&self) -> CollectorConfig {
        CollectorConfig {
            textfile_dir: Some(self.path("text")),
            munin: Some(MuninConfig {
                plugin_dir: self.path("plugins"),
                config_dir: self.path("settings"),
                state_dir: self.path("state"),
            }),
            ..CollectorConfig::default()
        }
    }
}

pub fn collectors(config: CollectorConfig) -> Collectors {
    Collectors::new(config, Arc::new(SystemClock::new()))
}

/// Returns the value of the first series that matches `selector`.
pub fn value(sample: &Sample, selector: &str) -> Option<f64> {
    let selector = Selector::parse(selector).expect("a selector");
    sample.values.iter().find(|(series, _)| selector.matches(series)).map(|(_, value)| *value)
}

/// Returns the message of the source whose name contains `name` in quotation marks, or "".
pub fn problem<'a>(sample: &'a Sample, name: &str) -> &'a str {
    let quoted = format!("{name:?}");
    let found = sample.problems.iter().find(|problem| problem.source.contains(&quoted));
    found.map_or("", |problem| problem.message.as_str())
}
