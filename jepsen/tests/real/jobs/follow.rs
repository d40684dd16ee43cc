//! Live output: `saltern run --follow` shows masked output while a job runs, through any master and
//! with bounded memory.

use crate::states::pillar::PillarLab;
use anyhow::{Context, Result, ensure};
use saltern_api_types::endpoints::ListMinions;
use saltern_jepsen::real::RealClusterOptions;
use saltern_wait::Wait;
use saltern_wire::pillar::MASK;
use std::fs;
use std::process::{Child, Stdio};

/// The start of every script. `gate NAME` waits until the test creates the file `NAME`, or has
/// removed its directory.
const PRELUDE: &str =
    "gate() { until test -e $LAB/$1 || ! test -d $LAB; do sleep 0.1; done; }\ncd $LAB\n";

/// An SLS file with a state that is shown, and with every way to keep output out of a return.
const STATES: &str = "\
{% do salt['cmd.run']('echo $((6 * 7))-template') %}
shown: {cmd.run: [name: 'echo out; echo err >&2', onlyif: 'echo $((6 * 7))-condition']}
quiet: {cmd.run: [name: 'echo $((6 * 7))-quiet', output_loglevel: quiet]}
hidden: {cmd.run: [name: 'echo $((6 * 7))-hidden', hide_output: True]}
unlogged: {cmd.run: [name: 'echo $((6 * 7))-unlogged', no_log: True]}
broken: test.fail_without_changes
";

/// The most by which the peak memory of a process may grow while a command prints 1 GB, in KiB.
const GROWTH_KIB_MAX: u64 = 100 << 10;

/// A `saltern` command that runs in the background. Dropping it kills the process.
struct Background(Child);

impl Background {
    /// Starts `saltern <arguments>` for the masters with the indexes `masters`. Its stdout goes to
    /// `$LAB/<name>.out`. Its stderr goes to `$LAB/<name>.err`. Either may be a named pipe.
    fn start(lab: &PillarLab, name: &str, masters: &[usize], arguments: &str) -> Result<Self> {
        let fleet = &lab.test_cluster.cluster.fleet;
        let address =
            |index: &usize| format!("unix://{}", fleet.masters[*index].socket().display());
        let servers: Vec<String> = masters.iter().map(address).collect();

        let line = format!("exec saltern {arguments} 1<>$LAB/{name}.out 2<>$LAB/{name}.err");
        let mut command = lab.command(&line);
        command.env("SALTERN_SERVER", servers.join(",")).stdin(Stdio::null());
        Ok(Self(command.spawn()?))
    }

    /// Waits until the command has exited with 0.
    async fn succeeds(&mut self) -> Result<()> {
        let status = Wait::here()
            .until_ok(async || self.0.try_wait()?.context("it is still running"))
            .await?;
        ensure!(status.success(), "the command ended with {status}");
        Ok(())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

async fn start_cluster(masters: usize, minions: usize) -> Result<PillarLab> {
    PillarLab::up(RealClusterOptions { masters, minions, ..RealClusterOptions::default() }).await
}

/// Writes the script `name`, and returns the arguments that run it on minion-1 and follow it.
fn followed_script(lab: &PillarLab, name: &str, script: &str) -> Result<String> {
    lab.write(&format!("{name}.sh"), &format!("{PRELUDE}{script}\n"))?;
    Ok(format!("run --follow -t 300 minion-1 cmd.run \"sh $LAB/{name}.sh\""))
}

/// Waits until `$LAB/<name>.err` contains `text`, and returns its content.
async fn wait_for_output(lab: &PillarLab, name: &str, text: &str) -> Result<String> {
    let path = lab.test_cluster.dir.path().join(format!("{name}.err"));
    Wait::here()
        .until_ok(async || {
            let shown = fs::read_to_string(&path)?;
            ensure!(shown.contains(text), "{text:?} is not in {shown:.2000}");
            Ok(shown)
        })
        .await
}

/// Returns the lines that minion-1's command printed, from the live output `shown`.
fn printed_lines(shown: &str) -> Vec<&str> {
    shown.lines().filter_map(|line| line.strip_prefix("minion-1 | ")).collect()
}

async fn log_index(lab: &PillarLab, master: usize) -> Result<u64> {
    let mut client = lab.test_cluster.cluster.client(master);
    Ok(client.send(ListMinions).await?.log_index.0)
}

/// Gives minion-1 the secret `Walrus3Nickel8Garnet`, which it masks from then on.
fn give_secret(lab: &PillarLab) -> Result<()> {
    lab.run("printf Walrus3Nickel8Garnet | saltern secret set word --minion minion-1")?;
    lab.push(
        "salt",
        &[("word.sls", "$LAB/word: {file.managed: [contents: {{ secret('word') }}]}")],
    )?;
    lab.retry("saltern run minion-1 state.apply word").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_is_shown_while_a_job_runs() -> Result<()> {
    let mut lab = start_cluster(3, 2).await?;
    a_job_that_nobody_follows_records_nothing(&lab)?;

    let minions_master = lab.test_cluster.master_of(0, "minion-1").await?;
    let clients_master = (minions_master + 1) % 3;
    lines_cross_masters_without_the_log(&lab, clients_master).await?;
    a_split_secret_is_masked(&lab, clients_master).await?;
    a_killed_command_shows_no_half_of_a_secret(&lab, clients_master).await?;
    a_state_run_shows_only_what_its_return_has(&lab)?;
    only_readers_of_the_minion_may_follow(&lab)?;
    no_line_is_lost_or_repeated_in_a_failover(&mut lab, clients_master).await
}

fn a_job_that_nobody_follows_records_nothing(lab: &PillarLab) -> Result<()> {
    lab.run("saltern run minion-1 cmd.run 'echo a'")?;
    ensure!(!lab.test_cluster.cluster.fleet.minions[0].data().join("output").exists());

    let jid = lab.start_job("minion-1 cmd.run true")?;
    let follow = format!("saltern job follow {jid}");
    lab.check_output(&follow, 64, &["has no live output, because it was started without"])?;
    lab.check_output(&format!("{follow} -o table"), 64, &["live output is printed line by line"])?;
    lab.check_output("saltern run --follow '*' test.ping", 64, &["test.ping has no live output"])?;
    Ok(())
}

async fn lines_cross_masters_without_the_log(lab: &PillarLab, via: usize) -> Result<()> {
    let script = "echo first; gate many; seq -f 'counted-%g' 3000; gate counted";
    let mut client = Background::start(lab, "log", &[via], &followed_script(lab, "log", script)?)?;
    wait_for_output(lab, "log", "minion-1 | first\n").await?;

    // Only the leader's clock ticks enter the log meanwhile.
    let before = log_index(lab, via).await?;
    lab.write("many", "")?;
    let shown = wait_for_output(lab, "log", "minion-1 | counted-3000\n").await?;
    ensure!(printed_lines(&shown).len() == 3001);
    ensure!(log_index(lab, via).await? - before < 1000);
    for master in &lab.test_cluster.cluster.fleet.masters {
        lab.run(&format!("! grep -rqs counted-1500 {}", master.data().display()))?;
    }

    // The return is that of a job that no client follows.
    lab.write("counted", "")?;
    client.succeeds().await?;
    lab.run("saltern run minion-1 cmd.run \"sh $LAB/log.sh\" | cmp - $LAB/log.out").map(drop)
}

async fn a_split_secret_is_masked(lab: &PillarLab, via: usize) -> Result<()> {
    give_secret(lab)?;

    // Each first part arrives together with a line, so it has been read once that line is shown.
    let script = "printf 'ready\\nword: Walrus3Nic'; gate half; echo kel8Garnet
                  printf 'again\\nfolded: W\\n'; gate letter; echo alrus3Nickel8Garnet
                  base64 -w 12 word; echo .; echo end";
    let arguments = followed_script(lab, "secret", script)?;
    let mut client = Background::start(lab, "secret", &[via], &arguments)?;
    wait_for_output(lab, "secret", "minion-1 | ready\n").await?;
    lab.write("half", "")?;
    wait_for_output(lab, "secret", "minion-1 | again\n").await?;
    lab.write("letter", "")?;
    client.succeeds().await?;

    let shown = wait_for_output(lab, "secret", &format!("minion-1 | word: {MASK}\n")).await?;
    ensure!(shown.contains(&format!("minion-1 | folded: {MASK}\n")), "{shown}");
    ensure!(!shown.contains("Walrus") && !shown.contains("V2FscnVz"), "{shown}");
    let recorded = lab.test_cluster.cluster.fleet.minions[0].data().join("output");
    lab.run(&format!("! grep -rq Walrus {}", recorded.display())).map(drop)
}

async fn a_killed_command_shows_no_half_of_a_secret(lab: &PillarLab, via: usize) -> Result<()> {
    let arguments = followed_script(lab, "killed", "printf 'ready\\nWalrus3Nic'; gate never")?;
    let _client = Background::start(lab, "killed", &[via], &arguments)?;
    wait_for_output(lab, "killed", "minion-1 | ready\n").await?;

    let jid =
        lab.run("saltern job list --active -o json | grep -o '[0-9]\\{20\\}' | sort | tail -1")?;
    lab.run(&format!("saltern job kill {jid}"))?;
    let shown = wait_for_output(lab, "killed", "minion-1 ~ 10 bytes of output dropped\n").await?;
    ensure!(!shown.contains("Walrus"), "{shown}");
    Ok(())
}

fn a_state_run_shows_only_what_its_return_has(lab: &PillarLab) -> Result<()> {
    lab.push("salt", &[("live.sls", STATES)])?;
    let shown = lab.check_output(
        "saltern run --follow minion-1 state.apply live 2>&1 >/dev/null",
        1,
        &[
            "minion-1 * Running state 1 of 5: cmd.run 'shown'\n",
            "minion-1 | out\n",
            "minion-1 ! err\n",
            "minion-1 * Finished cmd.run 'shown': changed\n",
            "minion-1 * Finished test.fail_without_changes 'broken': failed\n",
        ],
    )?;
    ensure!(!shown.contains("42-") && !shown.contains(" ~ "), "{shown}");

    let stdout_only = "saltern run --follow minion-1 cmd.run_stdout 'echo a; echo b >&2'";
    let shown = lab.run(&format!("{stdout_only} 2>&1 >/dev/null"))?;
    ensure!(shown.contains("minion-1 | a") && !shown.contains("minion-1 ! b"), "{shown}");
    Ok(())
}

fn only_readers_of_the_minion_may_follow(lab: &PillarLab) -> Result<()> {
    let start = |target: &str| {
        let run = format!("saltern run --async --follow '{target}' cmd.run 'echo hello'");
        lab.run(&format!("{run} | grep -o '[0-9]\\{{20\\}}'"))
    };
    let follow_as = |name: &str, jid: &str| {
        let permissions = "--function test.ping --target minion-2";
        lab.run(&lab.as_operator(name, permissions, &format!("job follow {jid}")))
    };

    let on_both = start("*")?;
    let parts = ["minion-1 | hello", "minion-2 | hello"];
    lab.check_output(&format!("saltern job follow {on_both}"), 0, &parts)?;
    let shown = follow_as("partial", &on_both)?;
    ensure!(shown == "minion-2 | hello", "{shown}");
    ensure!(follow_as("outsider", &start("minion-1")?)?.is_empty());
    Ok(())
}

async fn no_line_is_lost_or_repeated_in_a_failover(lab: &mut PillarLab, via: usize) -> Result<()> {
    let script = "for n in 1 2 3; do echo step-$n; gate step-$n; done; echo step-4";
    let masters = [via, (via + 1) % 3, (via + 2) % 3];
    let arguments = followed_script(lab, "steps", script)?;
    let mut client = Background::start(lab, "steps", &masters, &arguments)?;
    wait_for_output(lab, "steps", "| step-1\n").await?;

    // The command prints while there is no agent.
    let fleet = &mut lab.test_cluster.cluster.fleet;
    fleet.minions[0].process.take().context("the minion is running")?.kill();
    lab.write("step-1", "")?;
    lab.test_cluster.cluster.fleet.start_minion(0)?;
    wait_for_output(lab, "steps", "| step-2\n").await?;

    // The client and the minion lose their master at once.
    let name = lab.test_cluster.cluster.fleet.masters[via].name.clone();
    lab.retry(&format!("saltern minion move minion-1 --to {name}"))?;
    lab.write("step-2", "")?;
    wait_for_output(lab, "steps", "| step-3\n").await?;
    lab.test_cluster.kill_master(via)?;
    lab.write("step-3", "")?;

    client.succeeds().await?;
    let shown = wait_for_output(lab, "steps", "| step-4\n").await?;
    ensure!(printed_lines(&shown) == ["step-1", "step-2", "step-3", "step-4"], "{shown}");
    ensure!(!shown.contains(" ~ "), "{shown}");
    Ok(())
}

/// Returns the peak resident memory of the process `pid`, in KiB.
fn peak_kib(pid: u32) -> Result<u64> {
    procfs::process::Process::new(pid.cast_signed())?.status()?.vmhwm.context("it has no memory")
}

/// Returns the sum of the bytes that the live output `shown` reports as dropped.
fn dropped_bytes(shown: &str) -> u64 {
    let notices = shown.lines().filter_map(|line| line.strip_prefix("minion-1 ~ "));
    notices.filter_map(|notice| notice.split(' ').next()?.parse::<u64>().ok()).sum()
}

/// One client reads and one does not, while a command prints 1 GB, half of it in a single line.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gigabyte_of_output_takes_bounded_memory() -> Result<()> {
    let lab = start_cluster(3, 1).await?;
    let via = (lab.test_cluster.master_of(0, "minion-1").await? + 1) % 3;
    give_secret(&lab)?;

    let script = "grep -lsa '[s]upervise.--data-dir.$LAB' /proc/*/cmdline | cut -d/ -f3 >supervisor
                  echo first; gate flood
                  yes 'a line of 20 bytes.' | head -c 500000000
                  head -c 500000000 /dev/zero | tr '\\0' .
                  echo; echo last; gate measured";
    let arguments = followed_script(&lab, "flood", script)?;
    let mut reader = Background::start(&lab, "flood", &[via], &arguments)?;
    wait_for_output(&lab, "flood", "minion-1 | first\n").await?;

    // The second client writes to a pipe, of which only the first line is read.
    let jid = lab.run("saltern job list --active -o json | grep -o '[0-9]\\{20\\}' | head -1")?;
    lab.run("mkfifo $LAB/stuck.out")?;
    let stuck = Background::start(&lab, "stuck", &[via], &format!("job follow {jid}"))?;
    lab.check_output("timeout 60 head -n 1 $LAB/stuck.out", 0, &["minion-1 | first"])?;

    let fleet = &lab.test_cluster.cluster.fleet;
    let mut processes = vec![
        ("supervisor", lab.run("head -1 $LAB/supervisor")?.parse::<u32>()?),
        ("agent", fleet.minions[0].process.as_ref().context("it is running")?.id()),
        ("reading client", reader.0.id()),
        ("stuck client", stuck.0.id()),
    ];
    for master in &fleet.masters {
        processes.push((master.name.as_str(), master.process.as_ref().context("it runs")?.id()));
    }
    let before: Vec<u64> =
        processes.iter().map(|(_, pid)| peak_kib(*pid)).collect::<Result<_>>()?;

    lab.write("flood", "")?;
    lab.retry("grep -qx 'minion-1 | last' $LAB/flood.err")?;
    for ((name, pid), before) in processes.iter().zip(before) {
        let after = peak_kib(*pid)?;
        println!("peak memory of the {name}: {before} KiB before, {after} KiB after");
        ensure!(after < before + GROWTH_KIB_MAX, "the {name} grew from {before} to {after} KiB");
    }

    // Every byte is either shown or counted. The client ends each piece of a long line itself.
    lab.write("measured", "")?;
    reader.succeeds().await?;
    let shown = wait_for_output(&lab, "flood", "minion-1 | last\n").await?;
    let lines = printed_lines(&shown);
    let accounted = dropped_bytes(&shown) + lines.iter().map(|line| line.len() as u64).sum::<u64>();
    let total = 1_000_000_012;
    ensure!((accounted..=accounted + lines.len() as u64).contains(&total), "{accounted}");

    lab.run("saltern run minion-1 cmd.run \"sh $LAB/flood.sh\" | cmp - $LAB/flood.out").map(drop)
}
