//! Records the data directories and the backup of a small cluster, as a fixture for later versions.
//! `jepsen/formats/freeze` runs this test for a release, and keeps its result.

use crate::consensus::data_compatibility::{ARCHIVE, check_archive};
use crate::support::fixture_keys::{self, FixedEntropy};
use crate::support::old_programs;
use anyhow::ensure;
use saltern_config::{Config, Flags};
use saltern_jepsen::real::describe_output;
use saltern_members::bootstrap;
use saltern_system::clock::SystemClock;
use saltern_system::disk::SystemDisk;
use std::os::unix::fs::DirBuilderExt;
use std::process::Command;

/// The master's configuration. It makes a snapshot early, and keeps a part of the log.
const CONFIG: &str = "id: m1\ninterface: 127.201.7.1\nadvertise: 127.201.7.1\n\
                      snapshot_entries: 40\nlog_keep_entries: 10\n";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_recording_of_a_cluster_is_read() -> anyhow::Result<()> {
    // `fill-cluster` works in an empty root directory.
    saltern_skip::unless_namespaces(
        "--map-root-user --mount --net --uts --pid --fork --mount-proc",
    );

    let dir = tempfile::tempdir()?;
    let home = dir.path();
    std::fs::write(home.join("master.yaml"), CONFIG)?;

    // Do what `saltern-master init` does, but with keys that later tests can derive again.
    let flags = Flags {
        config: Some(home.join("master.yaml")),
        data_dir: Some(home.join("data").display().to_string()),
        ..Flags::default()
    };
    let config = Config::load(&flags, [], "m1")?;
    let entropy = FixedEntropy::of_master();
    bootstrap::init(&config, fixture_keys::root_key(), &SystemDisk, &entropy, &SystemClock::new())?;
    std::fs::DirBuilder::new().mode(0o700).create(home.join("minion"))?;
    fixture_keys::write_missing(home)?;

    let fixtures = saltern_formats::fixtures_dir();
    let programs = old_programs()?.cli.with_file_name("");
    let script = fixtures.with_file_name("fill-cluster");
    let filled = Command::new(script).arg(programs).arg(home).output()?;
    ensure!(filled.status.success(), "{}", describe_output(&filled));

    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        let unreleased = fixtures.join(saltern_formats::UNRELEASED);
        std::fs::create_dir_all(&unreleased)?;
        std::fs::copy(home.join(ARCHIVE), unreleased.join(ARCHIVE))?;
    }
    check_archive(&home.join(ARCHIVE), "127.201.10.1").await
}
