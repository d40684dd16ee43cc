//! `check-config` of both daemons, and a minion that cloud-init has configured and that is
//! restarted during a job.

use crate::support::shell::Shell;
use saltern_jepsen::real::RealCluster;
use std::process::Stdio;
use tokio::process::{Child, Command};

const START_MINION: &str =
    "exec saltern-minion run --config-dir $LAB/cloud --data-dir $LAB/cloud-data";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configurations_are_checked_beside_the_daemons_and_may_be_salts() -> anyhow::Result<()> {
    let test_cluster = RealCluster::start(1, 1).await?;
    let shell = Shell::of(&test_cluster)?;
    let program = test_cluster.cluster.fleet.binaries().master.display().to_string();

    a_master_lists_all_its_problems(&shell, &program)?;
    a_minion_lists_all_its_problems(&shell)?;
    let minion = a_minion_starts_from_the_files_of_cloud_init(&shell)?;
    a_command_waits_through_a_restart(&shell, minion).await
}

fn a_master_lists_all_its_problems(shell: &Shell, program: &str) -> anyhow::Result<()> {
    let check = format!("{program} check-config -c $LAB/master-1/master.yaml");
    shell.check_output(&check, 0, &["The configuration of master master-1 is valid."])?;

    // Each case gives a drop-in file, and what the command must say about it.
    let cases: [(&str, &[&str]); 4] = [
        (
            "log_levle: info\nret_port: soon\nlog_format: xml\nbackup_keep: 3\nheartbeat_ms: 0",
            &["yaml:1: unknown key", "yaml:2:", "yaml:3:", "`backup_dir`", "inconsistent Raft"],
        ),
        (
            "id: other\nzone: elsewhere\nsocket: /etc/passwd",
            &["belongs to master master-1", "(now elsewhere)", "is not a socket"],
        ),
        (
            "interface: 192.0.2.1",
            &[
                "cannot listen on 192.0.2.1",
                "change `interface`, or stop the process that uses the address",
            ],
        ),
        // With another data directory, the running master is in the way.
        ("data_dir: /nonexistent", &["in use by another process", "change `ret_port`, or stop"]),
    ];

    shell.run("mkdir -p $LAB/edit/master.d && cp $LAB/master-1/master.yaml $LAB/edit")?;
    for (drop_in, messages) in cases {
        shell.run(&format!("echo '{drop_in}' > $LAB/edit/master.d/edit.yaml"))?;
        shell.check_output(&check.replace("$LAB/master-1", "$LAB/edit"), 78, messages)?;
    }
    Ok(())
}

fn a_minion_lists_all_its_problems(shell: &Shell) -> anyhow::Result<()> {
    let check = "saltern-minion check-config -c $LAB/minion-1/minion.yaml";
    shell.check_output(check, 0, &["The configuration of minion minion-1 is valid."])?;
    shell.run(&format!("{check} --data-dir $LAB/new && test ! -e $LAB/new"))?;

    let wrong = "id: localhost\nstandbi: true\nmine_interval: soon\nping_interval_ms: 1\n\
                 ca_fingerprint: abc\nlog_format: xml\ndata_dir: /etc/passwd";
    shell.run(&format!("echo '{wrong}' > $LAB/edit/minion.yaml"))?;
    let messages = [
        "yaml:2: unknown key",
        "yaml:3: the value of `mine_interval` is not a whole number in the allowed range",
        "invalid ping_interval_ms",
        "invalid ca_fingerprint",
        "invalid log_format",
        "no master is configured",
        "cannot use localhost as the minion id",
        "cannot write to /etc/passwd",
    ];
    shell.check_output("saltern-minion check-config --config-dir $LAB/edit", 78, &messages)?;
    Ok(())
}

/// cloud-init writes `minion` and `grains` beside the package's `minion.yaml`.
fn a_minion_starts_from_the_files_of_cloud_init(shell: &Shell) -> anyhow::Result<Child> {
    shell.run(
        "mkdir $LAB/cloud && cd $LAB/cloud && echo '# defaults' > minion.yaml && \
         grep -E '^(master:|  - |ca_fingerprint:|package_)' $LAB/minion-1/minion.yaml > minion && \
         echo 'id: cloud-1' >> minion && printf -- '---\\nrole: web\\n...\\n' > grains",
    )?;

    let minion = spawn(shell, START_MINION)?;
    shell.retry("saltern key accept cloud-1")?;
    shell.retry("salt -G role:web grains.get id | grep cloud-1")?;
    Ok(minion)
}

async fn a_command_waits_through_a_restart(shell: &Shell, mut minion: Child) -> anyhow::Result<()> {
    let job = "touch $LAB/began; until test -e $LAB/gate; do sleep 0.1; done";
    let line = format!("salt cloud-1 cmd.run \"{job}\" timeout=300 2>$LAB/said");
    let mut command = spawn(shell, &line)?;
    shell.retry("test -e $LAB/began")?;

    minion.kill().await?;
    shell.retry("grep 'cloud-1: disconnected while running the job' $LAB/said")?;
    let _minion = spawn(shell, START_MINION)?;
    shell.run("touch $LAB/gate")?;

    anyhow::ensure!(command.wait().await?.success(), "{}", shell.run("cat $LAB/said")?);
    Ok(())
}

/// Starts `line` in the background. It is killed when the result is dropped.
fn spawn(shell: &Shell, line: &str) -> std::io::Result<Child> {
    let mut command = Command::from(shell.command(line));
    command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()
}
