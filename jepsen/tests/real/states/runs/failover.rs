//! Masters fail during state runs and file transfers. The module `long` runs the same tests at full
//! size.

use super::StateLab;
use anyhow::{Context, ensure};
use saltern_api_types::JobView;
use saltern_jepsen::real::{SETTLE_TIMEOUT, swarm};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::time::Duration;

/// An SLS file of four states. The first and the last leave a mark, and the second waits while the
/// test holds a lock on the file `gate`. The third renders a template.
const GATED_SLS: &str = "\
echo before >>$LAB/marks/VERSION-{{ grains.id }}: cmd.run
flock -s $LAB/gate true: cmd.run
$LAB/out/{{ grains.id }}: {file.managed: [source: 'salt://text.jinja', template: jinja, makedirs: True]}
echo after >>$LAB/marks/VERSION-{{ grains.id }}: cmd.run
";

/// A template that shows which versions of files and pillar a run used. It queries the host first,
/// so its include is fetched only when its state runs, after the fault.
const TEXT: &str =
    "{% do salt['file.file_exists']('/') %}{% include 'late/part' %} {{ pillar.version }}";

/// A fault that the test applies to the master of the first minion.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MasterFault {
    /// The master is killed, and the minion's main process is restarted too.
    Killed,
    /// The master is frozen until the run has finished.
    Frozen,
    /// The master is replaced by a new one with an empty disk.
    Replaced,
    /// All masters restart, one after the other.
    RollingRestart,
}

#[tokio::test(flavor = "multi_thread")]
async fn runs_and_transfers_continue_at_another_master() -> anyhow::Result<()> {
    let mut lab = StateLab::up(3, 2).await?;
    a_transfer_resumes_after_failures(&mut lab, 24_000_000).await?;
    runs_keep_revision_and_pillar(&mut lab, 6, &[MasterFault::Killed]).await?;
    a_minion_fetches_elsewhere_if_its_master_lacks_the_revision(&mut lab).await
}

/// Checks that a minion gets a file from another master if its own master lacks the revision.
/// Without `git` on its path, a master learns of a revision from the log but cannot fetch the
/// files.
async fn a_minion_fetches_elsewhere_if_its_master_lacks_the_revision(
    lab: &mut StateLab,
) -> anyhow::Result<()> {
    lab.test_cluster.kill_master(2)?;
    lab.test_cluster.cluster.fleet.masters[2]
        .environment
        .insert("PATH".into(), "/nonexistent".into());
    start_and_wait(lab, 2).await?;
    lab.write("salt/news", "only two masters have this")?;
    lab.push()?;
    lab.shell.retry("saltern minion move minion-1 --to master-3")?;
    lab.shell
        .run("salt minion-1 cp.get_file salt://news $LAB/news && cmp $LAB/news $LAB/salt/news")
        .map(drop)
}

/// Checks that a state run keeps the files and pillar that it started with when a master fails.
///
/// For each of `faults`, starts a run on all minions, pushes newer files and pillar, and applies
/// the fault. `in_swarm` simulated minions take part in addition to the real ones.
///
/// Fails if a run does not complete or uses the newer data, or if masters disagree on its returns.
pub async fn runs_keep_revision_and_pillar(
    lab: &mut StateLab,
    in_swarm: usize,
    faults: &[MasterFault],
) -> anyhow::Result<()> {
    let swarm = swarm::attach(&lab.test_cluster, in_swarm, "").await?;
    let lock_file = File::create(lab.path("gate"))?;
    let real = lab.test_cluster.cluster.fleet.minions.len();
    lab.shell.run("mkdir $LAB/marks $LAB/out")?;
    push_version(lab, 0)?;

    for (version, fault) in faults.iter().enumerate() {
        // Start a run, and wait until every real minion has run the first state. The lock holds the
        // runs back.
        lock_file.lock()?;
        let jid = lab.shell.run(
            "saltern run -t 120 --queue 10m --async '*' state.apply run | \
             grep -om1 '[0-9]\\{20\\}'",
        )?;

        // The first state creates one file in `marks` for each minion and version.
        lab.shell.retry(&format!("test $(ls $LAB/marks | grep -c ^{version}-minion) = {real}"))?;

        push_version(lab, version + 1)?;
        apply_fault_and_heal(lab, *fault, &lock_file, &jid)
            .await
            .with_context(|| format!("{fault:?}"))?;
        let view = lab.wait_for_job(0, &jid).await?;
        assert_eq!(view.returns.len(), real + in_swarm);
        check_run(lab, &view, version).with_context(|| format!("{fault:?}"))?;

        for master in 1..3 {
            ensure!(
                lab.wait_for_job(master, &jid).await?.returns == view.returns,
                "{fault:?}: masters hold different returns"
            );
        }
    }

    Ok(swarm.quit().await?)
}

/// Pushes a state tree and a pillar tree whose contents carry the number `version`.
fn push_version(lab: &StateLab, version: usize) -> anyhow::Result<()> {
    let top = "base: {'*': [all]}";
    let pillar = "version: pillar-VERSION";
    let files = [
        ("salt/run.sls", GATED_SLS),
        ("salt/text.jinja", TEXT),
        ("salt/late/part", "files-VERSION"),
    ];
    for (path, text) in
        files.into_iter().chain([("pillar/top.sls", top), ("pillar/all.sls", pillar)])
    {
        lab.write(path, &text.replace("VERSION", &version.to_string()))?;
    }

    lab.shell.retry("saltern files push $LAB/pillar --pillar")?;
    lab.push()
}

/// Applies `fault` to the master of minion-1, unlocks `lock_file` so that the state run `jid`
/// continues, and brings the cluster back to three voters.
async fn apply_fault_and_heal(
    lab: &mut StateLab,
    fault: MasterFault,
    lock_file: &File,
    jid: &str,
) -> anyhow::Result<()> {
    let victim = lab.test_cluster.master_of(0, "minion-1").await?;
    let other = (victim + 1) % 3;
    if fault == MasterFault::Frozen {
        let process =
            lab.test_cluster.cluster.fleet.masters[victim].process.as_ref().context("it runs")?;
        ensure!(process.freeze_and_wait(SETTLE_TIMEOUT).await, "it does not freeze");
        lock_file.unlock()?;
        lab.wait_for_job(other, jid).await?;
        process.thaw();
        return Ok(lab.test_cluster.cluster.wait_for_voters(3).await?);
    }

    // All other faults begin by killing the master.
    lab.test_cluster.kill_master(victim)?;
    if fault == MasterFault::Killed {
        lock_file.unlock()?;
        restart_first_agent(lab)?;
        lab.wait_for_job(other, jid).await?;
    }

    if fault == MasterFault::Replaced {
        let fleet = &lab.test_cluster.cluster.fleet;
        lab.shell.remove_master(&fleet.masters[victim].name)?;
        fs::remove_dir_all(fleet.masters[victim].data())?;
        fleet.join(victim, &lab.shell.retry("saltern cluster join-token")?)?;
    }

    start_and_wait(lab, victim).await?;
    if fault == MasterFault::Replaced {
        // The new master has to serve a revision that was no longer current when it joined.
        lab.test_cluster.cluster.wait_for_voters(3).await?;
        lab.shell.retry(&format!(
            "saltern minion move minion-1 --to {}",
            lab.test_cluster.cluster.fleet.masters[victim].name
        ))?;
    }

    for next in (0..3).filter(|next| fault == MasterFault::RollingRestart && *next != victim) {
        lab.test_cluster.kill_master(next)?;
        // Release the run now, so that minions fetch the remaining files from the master that has
        // just restarted and from the one that restarts next.
        lock_file.unlock()?;
        start_and_wait(lab, next).await?;
    }

    lock_file.unlock()?;
    Ok(lab.test_cluster.cluster.wait_for_voters(3).await?)
}

/// Checks that every minion ran each of the four states once, with the files and the pillar of
/// `version`, and that all results name the same revision.
fn check_run(lab: &StateLab, view: &JobView, version: usize) -> anyhow::Result<()> {
    let mut revisions = BTreeSet::new();
    for (minion, returned) in &view.returns {
        let states =
            returned.value.as_object().filter(|states| returned.success && states.len() == 4);
        for state in states.with_context(|| format!("{minion}: {}", returned.value))?.values() {
            revisions
                .insert(state["__revision__"].as_str().context("each result names its revision")?);
        }

        let marks = fs::read_to_string(lab.path(&format!("marks/{version}-{minion}")))?;
        ensure!(marks == "before\nafter\n", "{minion}: not every state ran exactly once: {marks}");

        // A simulated minion (`web-*`) writes below its own root directory.
        let own = lab.path(&format!("out/{minion}"));
        let below_root = lab.path(&format!("swarm/roots/{minion}{}", own.display()));
        let text =
            fs::read_to_string(if minion.as_str().starts_with("web") { below_root } else { own })?;
        ensure!(
            text == format!("files-{version} pillar-{version}"),
            "{minion} wrote {text:?} in run {version}"
        );
    }

    ensure!(revisions.len() == 1, "one run had these revisions: {revisions:?}");
    Ok(())
}

/// Checks that the download of a file of `bytes` bytes resumes instead of starting again.
///
/// The minion's master is killed after a quarter of the file has arrived, and the minion's agent
/// after half. The kernel's count of the bytes that the run wrote shows how much was fetched.
///
/// Fails if the run fails, the copy differs, or an eighth of the file or more was fetched twice.
pub async fn a_transfer_resumes_after_failures(
    lab: &mut StateLab,
    bytes: u64,
) -> anyhow::Result<()> {
    let id = lab.shell.run(&format!(
        "mkdir -p $LAB/salt && head -c {bytes} /dev/urandom | tee $LAB/salt/large | \
         git hash-object --stdin"
    ))?;

    // The command records how many bytes its parent, the state run, has written (`wchar`).
    lab.write(
        "salt/large.sls",
        "grep wchar /proc/$PPID/io >$LAB/written: cmd.run\n\
         $LAB/copy: {file.managed: [source: 'salt://large']}",
    )?;
    lab.push()?;

    // Kill the master during the download. Repeat if the download was too fast for that.
    let (jid, victim) = loop {
        if let Some(interrupted) = interrupt_transfer(lab, &id, bytes).await? {
            break interrupted;
        }
    };

    // Restart the agent once more than half of the file has arrived.
    lab.shell.retry(&format!(
        "test $(cat $LAB/minion-1/data/objects/{id}* | wc -c) -gt {}",
        bytes / 2
    ))?;
    restart_first_agent(lab)?;
    let returns = lab.wait_for_job((victim + 1) % 3, &jid).await?.returns;
    ensure!(returns.values().all(|view| view.success), "{returns:?}");

    let written: u64 = lab
        .shell
        .run("cd $LAB && cmp salt/large copy && rm salt/large && cut -d' ' -f2 written")?
        .parse()?;
    ensure!(
        (bytes..bytes + bytes / 8).contains(&written),
        "{written} bytes were fetched for a file of {bytes}"
    );
    start_and_wait(lab, victim).await
}

/// Starts the run that downloads the git object `id` of `bytes` bytes, and kills the minion's
/// master once a quarter has arrived.
///
/// Returns the job's id and the index of the killed master. Returns `None` if three quarters had
/// arrived by then; the master is then restarted and the cached file removed, ready for another
/// attempt.
async fn interrupt_transfer(
    lab: &mut StateLab,
    id: &str,
    bytes: u64,
) -> anyhow::Result<Option<(String, usize)>> {
    let victim = lab.test_cluster.master_of(0, "minion-1").await?;
    let complete_file = lab.path(&format!("minion-1/data/objects/{id}"));
    let bytes_received = || match complete_file.with_extension("part").metadata() {
        Ok(partial) => partial.len(),
        Err(_) if complete_file.exists() => bytes,
        Err(_) => 0,
    };

    let jid = lab.shell.start_job("minion-1 state.apply large")?;
    let arrival = async {
        while bytes_received() < bytes / 4 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(2 * SETTLE_TIMEOUT, arrival)
        .await
        .context("the transfer does not begin")?;

    // Freeze the master first, so that the count of bytes is accurate.
    lab.test_cluster.cluster.fleet.masters[victim].process.as_ref().context("it runs")?.freeze();
    let arrived = bytes_received();
    lab.test_cluster.kill_master(victim)?;
    println!("the master died after {arrived} of {bytes} bytes");
    if arrived < bytes / 4 * 3 {
        return Ok(Some((jid, victim)));
    }

    start_and_wait(lab, victim).await?;
    lab.wait_for_job(victim, &jid).await?;
    fs::remove_file(complete_file)?;
    Ok(None)
}

/// Starts a stopped master and waits until it serves requests.
async fn start_and_wait(lab: &mut StateLab, master: usize) -> anyhow::Result<()> {
    lab.test_cluster.start_master(master)?;
    Ok(lab.test_cluster.cluster.wait_for_serving(master, SETTLE_TIMEOUT).await.map(drop)?)
}

fn restart_first_agent(lab: &mut StateLab) -> anyhow::Result<()> {
    let fleet = &mut lab.test_cluster.cluster.fleet;
    fleet.minions[0].process.take().context("it runs")?.kill();
    Ok(fleet.start_minion(0)?)
}
