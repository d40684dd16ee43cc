//! One run of a mix: everything comes up, clients work, nemeses strike, everything heals, and every
//! node is read.
//!
//! ```text
//!   quiet ─▶ faults: strike after strike, under load ─▶ healed, under load ─▶ clients end ─▶ final reads on every node ─▶ judge
//! ```
//!
//! **It refuses** to call a run good in which a fault that was asked for was not observed or cannot
//! be made here, fewer than 30 % of the operations of a phase or of a kind were carried out,
//! nothing came of a workload, or the outcome of a write stayed unknown. What the seed decides is
//! the plan; processes, disks and networks take their own time, so a second run of one seed is
//! another run of the same plan.

use super::inside::Absent;
use super::mix::Mix;
use super::nemesis::{Made, Nemesis};
use super::report::{Report, Struck};
use super::settle;
use super::testbed::{Down, Layout, Testbed};
use super::workload::{Load, failover, reads, shown};
use crate::check::{self, Verdict, Violation};
use crate::real::disks::PowerError;
use crate::real::site::Outcome;
use rand::RngExt;
use saltern_history::{Op, Operation};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;

/// Minions that are processes of their own and work.
const WORKERS: usize = 3;

/// Minions that are processes of their own, and whose keys come and go.
const GUESTS: usize = 2;

/// Minions of the swarm: enough to be on every master, few enough for two cores.
const SWARM: usize = 20;

/// How much of a run is quiet at its beginning, and under load after everything has healed, in
/// percent.
const QUIET_PERCENT: u32 = 8;

/// A quiet phase is at least this long.
const QUIET_MIN: Duration = Duration::from_secs(2);

/// By how many seconds a phase is prolonged at the most.
const OVERTIME_SECONDS_MAX: u32 = 30;

/// How long what shows a fault is waited for.
const OBSERVE: Duration = Duration::from_secs(30);

/// Pause between two looks at it.
const LOOK: Duration = Duration::from_millis(100);

/// How long clients may take to end: what they are at, with all its attempts.
const CLIENTS_END: Duration = Duration::from_secs(90);

/// How long minions may take to work through a master once everything has healed: three times what
/// one takes to leave a master that stands still.
const ATTACHED_WITHIN: Duration = Duration::from_secs(60);

/// What is asked for.
#[derive(Debug, Clone)]
pub struct Options {
    /// Decides the plan.
    pub seed: u64,
    /// How long clients work, with everything that happens meanwhile.
    pub time: Duration,
    /// Masters.
    pub masters: usize,
    /// Whether disks lose their power as well.
    pub power: bool,
    /// The planted bug, if any.
    pub planted: Option<String>,
    /// Clients that read, where a mix has any.
    pub readers: u64,
}

/// A finished run.
pub struct Done {
    /// What happened.
    pub history: Vec<Operation>,
    /// What it shows.
    pub report: Report,
}

/// What this machine lacks, if that is why a run could not be made.
pub fn absent(error: &anyhow::Error) -> Option<Absent> {
    if let Some(absent) = error.downcast_ref::<Absent>() {
        return Some(absent.clone());
    }
    match error.downcast_ref::<PowerError>() {
        Some(PowerError::Absent(cause)) => Some(Absent(cause.clone())),
        Some(PowerError::Disk { .. }) | None => None,
    }
}

/// Runs a mix in a directory of its own, which stays when something is wrong. This process must be
/// in the namespaces of a run ([`super::inside`]).
pub async fn run(mix: &Mix, options: &Options) -> anyhow::Result<Done> {
    let dir = tempfile::Builder::new().prefix("saltern-real-").tempdir()?;
    match run_in(mix, options, dir.path()).await {
        Ok(mut done) => {
            if done.report.verdict() != Verdict::Pass {
                done.report.kept = Some(keep(dir));
            }
            Ok(done)
        }
        Err(error) if absent(&error).is_some() => Err(error),
        Err(error) => {
            let again = replay(mix, options);
            Err(error.context(format!(
                "logs and data are kept in {}; again: {again}",
                keep(dir).display()
            )))
        }
    }
}

/// Keeps logs, and data that is not on disks of its own: those go with the namespace.
fn keep(dir: tempfile::TempDir) -> std::path::PathBuf {
    dir.keep()
}

/// The command that runs the same plan again.
pub fn replay(mix: &Mix, options: &Options) -> String {
    let Options { seed, time, masters, power, planted, readers } = options;
    let power = if *power { " --power" } else { "" };
    let planted = planted.as_ref().map(|name| format!(" --planted {name}")).unwrap_or_default();
    let readers =
        if *readers == reads::CLIENTS { String::new() } else { format!(" --readers {readers}") };
    let name = mix.name;
    let seconds = time.as_secs();
    format!(
        "saltern-jepsen real --mix {name} --seed {seed} --seconds {seconds} --masters \
         {masters}{power}{planted}{readers}"
    )
}

async fn run_in(mix: &Mix, options: &Options, dir: &Path) -> anyhow::Result<Done> {
    let wanted = Layout {
        masters: options.masters,
        workers: WORKERS,
        guests: GUESTS,
        swarm: SWARM,
        wires: mix.wires,
        disks: mix.disks || options.power,
        clocks: mix.clocks,
        master_extra: mix.master_extra(),
        planted: options.planted.clone(),
        seed: options.seed,
    };

    let mut testbed = Testbed::lay(wanted, dir).await?;
    let load = Load::new(&testbed)?;
    for minion in &load.guests[..] {
        // Bringing everything up has accepted all of them.
        let op = Op::Decide { minion: minion.clone(), decision: "accept".into(), changed: true };
        load.site.history.note("setup", op, 0, load.site.now());
    }

    let came_up = load.site.now();
    tracing::info!(ms = came_up.as_millis(), "everything is up");
    let (struck, skipped) = match under_load(mix, options, &mut testbed, &load).await {
        // What was written down so far is judged: it says who does not come up.
        Err(error) if error.is::<Down>() => return Ok(ended_early(mix, options, &testbed, &load)),
        ended => ended?,
    };
    if let Some(swarm) = &mut testbed.swarm {
        failover::wait_for_all(&load, swarm, ATTACHED_WITHIN).await;
    }

    // Guests enrol anew whenever their keys are gone, which is no decision; they end before the
    // last look.
    for guest in &mut testbed.cluster.fleet.minions[WORKERS..] {
        guest.process = None;
    }

    settle::wait_until_settled(&load.site).await;
    settle::read_all(&load).await?;

    let history = load.site.history.operations();
    let weather = testbed.net.weather();
    let report = Report::new(
        mix,
        options,
        &history,
        struck,
        skipped,
        testbed.power_cycles,
        weather,
        load.site.now(),
    );

    drop(testbed);
    Ok(Done { history, report })
}

/// The report of a run in which a process no longer comes up: there is no settling and there are no
/// final reads.
fn ended_early(mix: &Mix, options: &Options, testbed: &Testbed, load: &Load) -> Done {
    let history = load.site.history.operations();
    let weather = testbed.net.weather();
    let now = load.site.now();
    let struck = BTreeMap::new();
    let report =
        Report::new(mix, options, &history, struck, Vec::new(), testbed.power_cycles, weather, now);
    Done { history, report }
}

/// The three phases. Gives what was struck, by nemesis, and what was left out for lack of means.
async fn under_load(
    mix: &Mix,
    options: &Options,
    testbed: &mut Testbed,
    load: &Load,
) -> anyhow::Result<(BTreeMap<String, Struck>, Vec<String>)> {
    let mut nemeses = Vec::new();
    let mut skipped = Vec::new();
    for nemesis in mix.nemeses(options.power) {
        match nemesis.possible(testbed) {
            Ok(()) => nemeses.push(nemesis),
            Err(absent) => skipped.push(absent.0),
        }
    }

    if nemeses.is_empty() {
        return Err(Absent(skipped.join("; ")).into());
    }

    let quiet = (options.time * QUIET_PERCENT / 100).max(QUIET_MIN);
    let begun = load.site.now();
    let mut clients = JoinSet::new();
    load.start(mix.workloads, options.readers, &mut clients);
    phase(load, "quiet");
    tokio::time::sleep(quiet).await;
    overtime(load).await;
    phase(load, "faults");

    let mut struck: BTreeMap<String, Struck> = BTreeMap::new();
    let mut next = 0;
    while next < nemeses.len() || load.site.now() < begun + options.time.saturating_sub(quiet) {
        // Each in turn, so that each strikes in the shortest of runs.
        let count = nemeses.len();
        let nemesis = &mut nemeses[next % count];
        next += 1;
        let seen = strike(nemesis.as_mut(), testbed, load).await?;
        let row = struck.entry(nemesis.name().to_owned()).or_default();
        row.made += 1;
        row.observed += u32::from(seen);
        if let Some(swarm) = &mut testbed.swarm {
            failover::write_down(load, swarm);
        }
        pause(testbed, &mix.calm_ms).await;
    }

    overtime(load).await;
    phase(load, "healed");
    testbed.make_whole().await?;
    tokio::time::sleep(quiet).await;
    overtime(load).await;
    load.site.stop.cancel();

    let ended = async {
        while let Some(ended) = clients.join_next().await {
            ended?;
        }
        anyhow::Ok(())
    };

    match tokio::time::timeout(CLIENTS_END, ended).await {
        Ok(ended) => ended?,
        Err(_) => anyhow::bail!("clients go on {} s after their end", CLIENTS_END.as_secs()),
    }

    testbed.make_whole().await?;
    Ok((struck, skipped))
}

/// One fault from beginning to end. Gives whether it was observed.
async fn strike(
    nemesis: &mut dyn Nemesis,
    testbed: &mut Testbed,
    load: &Load,
) -> anyhow::Result<bool> {
    let site = &load.site;
    let asked = site.now();
    testbed.harmed = None;
    let made = nemesis.make(testbed).await;
    let Made { words, victims } = match made {
        Ok(made) => made,
        Err(error) => return Err(error.context(format!("making the fault {:?}", nemesis.name()))),
    };

    // Before it may stand a long search for who leads.
    let begun = testbed.harmed.take().unwrap_or(asked);
    tracing::info!(at_ms = begun.as_millis(), "{words}");
    pause(testbed, &nemesis.hold_ms()).await;
    let end = site.now() + OBSERVE;
    let mut seen = nemesis.observed(testbed).await?;
    while seen.is_none() && site.now() < end {
        tokio::time::sleep(LOOK).await;
        seen = nemesis.observed(testbed).await?;
    }

    if let Err(error) = nemesis.heal(testbed).await {
        // A fault that does not heal is a finding of its own, and the run goes on for what else it
        // may show.
        testbed.not_up(nemesis.name(), format!("{words}: {error:#}"));
    }

    tracing::info!(at_ms = site.now().as_millis(), seen, "healed");
    testbed.make_whole().await?;
    let observed = seen.is_some();
    let outcome = if observed { Outcome::Done(0) } else { Outcome::Refused };
    site.record("nemesis", Op::Strike { strike: words, victims }, outcome, begun);
    Ok(observed)
}

/// Prolongs a phase in which clients have carried out too little: on a busy machine faults take
/// longer, and the calm between them does not.
async fn overtime(load: &Load) {
    for _ in 0..OVERTIME_SECONDS_MAX {
        if check::shows_enough(&load.site.history.operations()) {
            return;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn pause(testbed: &mut Testbed, ms: &Range<u64>) {
    let pause = Duration::from_millis(testbed.rng.random_range(ms.clone()));
    tokio::time::sleep(pause).await;
}

fn phase(load: &Load, phase: &str) {
    tracing::info!(at_ms = load.site.now().as_millis(), "phase {phase}");
    load.site.record(
        "nemesis",
        Op::Phase { phase: phase.to_owned() },
        Outcome::Done(0),
        load.site.now(),
    );
}

/// Everything that a history breaks, and everything that a run of a mix left open: faults that were
/// not observed or cannot be made here, and workloads of which nothing came.
pub fn judge(
    mix: &Mix,
    history: &[Operation],
    struck: &BTreeMap<String, Struck>,
    skipped: &[String],
) -> Vec<Violation> {
    let mut violations = check::check(history);
    for cause in skipped {
        violations
            .push(Violation::Empty(format!("a fault of this mix cannot be made here: {cause}")));
    }

    for workload in shown::missing(mix.workloads, history) {
        violations
            .push(Violation::Empty(format!("nothing came of the workload {:?}", workload.name())));
    }

    for (name, row) in struck {
        if row.observed < row.made {
            let cause = format!(
                "{} of {} faults of the kind {name:?} were not observed",
                row.made - row.observed,
                row.made
            );
            violations.push(Violation::Empty(cause));
        }
    }

    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_fault_that_cannot_be_made_here_and_a_workload_of_which_nothing_came_are_no_pass() {
        let mix = super::super::mix::named("failover").expect("it is there");
        let at = |process: &str, op: Op, begun_ns: u64| {
            let ended_ns = begun_ns as i64 + 1;
            Operation {
                process: process.into(),
                op,
                ok: true,
                revision: begun_ns,
                begun_ns,
                ended_ns,
            }
        };

        let victims = BTreeSet::from(["m1".to_owned()]);
        let values = BTreeMap::from([("r".to_owned(), 1)]);
        let mode = saltern_history::ReadMode::Consistent;
        let read = Op::ReadRegisters { mode, at_least: 0, stale: false, values: values.clone() };
        let mut history = vec![
            at("nemesis", Op::Phase { phase: "faults".into() }, 1),
            at("nemesis", Op::Strike { strike: "kill m1".into(), victims }, 2),
            at("register-1", Op::SetRegister { register: "r".into(), value: 1 }, 4),
            at("reads-1", read, 6),
        ];

        for master in ["m1", "m2"] {
            history.push(at(master, Op::FinalKeys { keys: BTreeMap::new() }, 8));
            history.push(at(master, Op::FinalRegisters { values: values.clone() }, 8));
        }

        let struck = |observed| BTreeMap::from([("kill".to_owned(), Struck { made: 1, observed })]);
        assert_eq!(judge(&mix, &history, &struck(1), &[]), []);
        history.remove(3);

        for (found, wanted) in [
            (judge(&mix, &history, &struck(1), &[]), "nothing came of the workload \"reads\""),
            (
                judge(&mix, &history, &struck(1), &["slow disk: no throttle".into()]),
                "slow disk: no throttle",
            ),
            (
                judge(&mix, &history, &struck(0), &[]),
                "1 of 1 faults of the kind \"kill\" were not observed",
            ),
        ] {
            assert!(
                found.iter().any(|violation| violation.to_string().contains(wanted)),
                "{wanted}: {found:?}"
            );
            assert_eq!(Verdict::of(&found), Verdict::Unknown);
        }
    }
}
