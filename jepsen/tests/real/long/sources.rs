//! Pushes of files at the size limits, and file sources on a master that runs under its systemd
//! unit.

use crate::files::sources::{TRANSCRIPTS_DIR, TranscriptRunner};
use anyhow::ensure;
use saltern_fleet::binaries::Binaries;
use saltern_jepsen::real::describe_output;
use std::process::Command;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_thousand_files_and_one_of_a_gigabyte_are_pushed() -> anyhow::Result<()> {
    TranscriptRunner::start().await?.run_transcript("large.txt")
}

mod machine {
    use super::*;

    #[test]
    fn file_sources_work_under_the_shipped_unit_or_report_the_fix() -> anyhow::Result<()> {
        saltern_skip::unless_containers();
        let Binaries { master, minion, cli, .. } = Binaries::find()?;

        // Prepare a throwaway machine: `-p` installs a package, and `-m` mounts a path.
        let mut machine = Command::new(format!("{REPOSITORY}/jepsen/salt/machine"));
        machine.args(["-pgit", "-pacl", "-popenssh-server", "-x."]);
        machine.args([
            format!("-m{}:/opt/saltern-master", master.display()),
            format!("-m{}:/opt/saltern", cli.display()),
        ]);
        machine.args([
            format!("-m{REPOSITORY}/ops/deploy/systemd:/opt/units"),
            format!("-m{TRANSCRIPTS_DIR}:/opt/test"),
        ]);
        machine.args([
            "-pgpg",
            "-pgpg-agent",
            &format!("-m{}:/opt/saltern-minion", minion.display()),
        ]);

        // A dynamically linked RocksDB is in a home directory, which the unit hides, so mount it
        // elsewhere.
        let linked = String::from_utf8(Command::new("ldd").arg(&master).output()?.stdout)?;
        let rocksdb = linked.split_whitespace().find_map(|word| word.split_once("/librocksdb"));
        machine.args(rocksdb.map(|(dir, _)| format!("-m{dir}:/opt/libraries")));
        let output = machine.arg("/opt/test/unit.sh").output()?;
        ensure!(output.status.success(), "{}", describe_output(&output));
        Ok(())
    }
}
