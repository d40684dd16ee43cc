//! Pushes of files at the size limits, and file sources on a master that runs under its systemd
//! unit.

use crate::files::sources::{TRANSCRIPTS_DIR, TranscriptRunner};
use anyhow::ensure;
use saltern_fleet::binaries::Binaries;
use saltern_jepsen::real::describe_output;
use saltern_wait::Wait;
use std::process::Command;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_thousand_files_and_one_of_a_gigabyte_are_pushed() -> anyhow::Result<()> {
    TranscriptRunner::start().await?.run_transcript("large.txt")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_rounds_of_edit_and_apply_never_apply_old_content() -> anyhow::Result<()> {
    TranscriptRunner::with_watched_directories().await?.run("edit_and_apply 1000")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_thousand_unchanged_files_cost_a_job_one_scan() -> anyhow::Result<()> {
    let runner = TranscriptRunner::with_watched_directories().await?;
    runner.run(
        "for a in $(seq 200); do mkdir -p many/$a; for b in $(seq 100); do echo $a-$b > \
         many/$a/$b; done; done; mv many salt",
    )?;
    runner.run_transcript("edits-large.txt")?;
    let scans =
        || runner.test_cluster.metric(0, r#"saltern_files_requested_scans_total{tree="files"}"#);

    // Submit through a master that does not watch. With --async, the run itself is not timed.
    let submit = |function: &str, count: usize| {
        runner.run(&format!(
            "export SALTERN_SERVER=unix://${{SOCKET[2]}}; exec 2>&1; TIMEFORMAT=%R; \
             time {{ for _ in $(seq {count}); do salt --async minion-1 {function} > /dev/null & \
             done; wait; }}"
        ))
    };
    let timed = async |function: &str, count: usize, least: f64| -> anyhow::Result<f64> {
        let before = scans()?;
        let seconds = submit(function, count)?;
        // A job waits only a few seconds for its scan, which takes longer on a busy machine.
        Wait::new("the job's scan").try_until(async || Ok(scans()? - before >= least)).await?;
        let caused = scans()? - before;
        println!("{count} times {function}: {caused} scans, {seconds} s");
        Ok(caused)
    };

    ensure!(timed("test.ping", 1, 0.0).await? < 1.0, "a job that reads no files caused a scan");
    ensure!(timed("state.apply", 1, 1.0).await? < 2.0, "a job caused several scans");
    ensure!(timed("state.apply", 30, 1.0).await? <= 15.0, "simultaneous jobs shared too few scans");
    Ok(())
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
