//! `saltern drill plan` and `saltern drill run`.
//!
//! Both plan a scenario against the current state of the cluster. `run` then has the operator
//! confirm the cluster's id, runs the drill, and stores a report on the masters and on this
//! machine.

use super::narrator::Narrator;
use super::{EXIT_GUARDRAIL, load_scenario, pages, reports_dir};
use crate::cli::{CliError, GlobalOptions};
use crate::output::Screen;
use crate::termination::{TerminationSignal, termination_signal};
use saltern_api_types::endpoints::{Endpoint, ListMinions, ShowForecast, StoreDrillReport};
use saltern_api_types::query::ForecastQuery;
use saltern_api_types::{ClusterStatus, Forecast, Presence};
use saltern_drill::clients::{Discovery, MasterClients, REQUEST_TIMEOUT, with_request_timeout};
use saltern_drill::judge::judge;
use saltern_drill::lock_out;
use saltern_drill::note::Note;
use saltern_drill::plan::{ClusterFacts, Plan, VoterFloor, plan};
use saltern_drill::report::{self, Report, SCHEMA};
use saltern_drill::runner::{DrillOutcome, DrillRunner};
use saltern_drill::scenario::{ActionKind, Scenario};
use saltern_system::clock::SystemClock;
use saltern_system::stdio;
use saltern_wire::cast;
use saltern_wire::io::{Clock, Entropy, draw};
use std::collections::BTreeMap;
use std::io::{BufRead, IsTerminal};
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The minimum number of leading digits of the cluster id that the operator must give before faults
/// are injected into that cluster.
const CONFIRM_DIGITS_MIN: usize = 8;

/// The arguments of `saltern drill plan` and `saltern drill run`.
#[derive(Debug, clap::Args)]
pub struct RunArguments {
    /// A built-in scenario's name, or the path of a YAML file
    pub scenario: String,
    /// The id of the cluster, or at least its first 8 digits, to confirm that this is the right
    /// cluster. On a terminal, you are prompted for it
    #[arg(long, value_name = "CLUSTER-ID")]
    pub confirm: Option<String>,
    /// The minions that run test jobs during the drill [default: a random choice of connected
    /// minions]
    #[arg(long, value_name = "MINION,…", value_delimiter = ',')]
    pub canaries: Vec<String>,
    /// The minion to use in a scenario that revokes a key or locks a host out
    #[arg(long, value_name = "MINION")]
    pub sacrifice: Option<String>,
    /// The seed for choosing the minions that run test jobs, to make the choice repeatable
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// The directory in which reports are stored [default: ~/.local/state/saltern/drills]
    #[arg(long, value_name = "DIR", env = "SALTERN_DRILL_REPORTS")]
    pub reports: Option<PathBuf>,
}

/// The plan of a drill (a fault injection test) and the facts about the cluster that were gathered
/// before any fault is injected.
struct PreparedDrill {
    clients: MasterClients,
    status: ClusterStatus,
    scenario: Scenario,
    plan: Plan,
    floor: VoterFloor,
    forecast: Option<Forecast>,
    /// The ids of the minions that run test jobs during the drill.
    canaries: Vec<String>,
    /// The software version of each master by name, and of this program as `saltern`.
    versions: BTreeMap<String, String>,
    digest: String,
    /// The seed for the random choice of the minions that run test jobs.
    seed: u64,
}

/// Plans a drill (a fault injection test) and prints the plan. Unless `plan_only` is set, then
/// asks for confirmation and runs the drill.
///
/// Returns `EXIT_GUARDRAIL` if a safety limit forbids the plan, 0 if only an allowed plan was
/// printed, and otherwise the exit code of the drill's verdict.
pub(super) async fn run(
    arguments: RunArguments,
    plan_only: bool,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let scenario = load_scenario(&arguments.scenario)?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());

    let prepared = prepare(scenario, &arguments, global, Arc::clone(&entropy)).await?;
    let page = pages::Planned {
        scenario: prepared.scenario.clone(),
        plan: prepared.plan.clone(),
        forecast: prepared.forecast.clone(),
        cluster: prepared.status.cluster.to_string(),
        canaries: prepared.canaries.clone(),
    };

    if plan_only {
        let refused = !page.plan.refused.is_empty();
        screen.show(&page)?;
        return Ok(if refused { EXIT_GUARDRAIL } else { 0 });
    }

    screen.note(page.text().trim_end())?;
    if !prepared.plan.refused.is_empty() {
        screen.error(
            "the drill was not started because a safety check failed; see the NOT ALLOWED lines \
             above",
        )?;
        return Ok(EXIT_GUARDRAIL);
    }

    confirm_cluster_id(&prepared.status.cluster.to_string(), arguments.confirm.as_deref(), screen)?;
    let reports = reports_dir(arguments.reports.clone())?;
    run_drill(prepared, arguments.sacrifice, &reports, &clock, entropy, screen).await
}

/// Queries the masters, chooses the minions that run test jobs, and plans the faults of `scenario`
/// for the cluster. Changes nothing.
///
/// Fails if the masters cannot be reached, or if `--sacrifice` or `--canaries` names a minion that
/// is not available.
async fn prepare(
    scenario: Scenario,
    arguments: &RunArguments,
    global: &GlobalOptions,
    entropy: Arc<dyn Entropy>,
) -> Result<PreparedDrill, CliError> {
    // A random seed has 52 bits, so that it is exact as a JSON number.
    let seed = arguments.seed.unwrap_or_else(|| u64::from_be_bytes(draw(&*entropy)) >> 12);
    let servers = global.servers()?;
    let token = servers.iter().find_map(|server| server.token()).cloned();

    // Find out which masters respond, whether drills are allowed, and whether another drill is
    // running.
    let Discovery { clients, status } = MasterClients::discover(servers, token, entropy).await?;
    let mut facts = ClusterFacts::from_status(&status);
    let mut digest = String::new();
    for name in clients.names() {
        if let Ok(view) = clients.view(&name).await {
            facts.drills_allowed |= view.allowed;
            digest = view.digest;
            if let Some(lease) = view.lease {
                facts.running_drill = Some(format!("{} ({}), on {name}", lease.drill, lease.title));
            }
            facts.api_reachable.insert(name);
        }
    }

    // Check the minions that the arguments name.
    let minions = clients.any().send(ListMinions).await?.value;
    let connected: Vec<String> = minions
        .minions
        .iter()
        .filter(|minion| minion.presence == Presence::Connected)
        .map(|minion| minion.id.to_string())
        .collect();

    facts.sacrificed_minion = arguments
        .sacrifice
        .clone()
        .filter(|name| minions.minions.iter().any(|minion| minion.id.as_str() == name));
    if let (Some(name), None) = (&arguments.sacrifice, &facts.sacrificed_minion) {
        return Err(CliError::Usage(format!(
            "invalid --sacrifice: {name} is not an accepted minion; choose one from `saltern \
             minion list`"
        )));
    }

    if let Some(minion) = &facts.sacrificed_minion
        && scenario.actions.iter().any(|action| action.kind == ActionKind::LockOut)
    {
        facts.lock_out_refusal = lock_out::refusal(&clients, minion).await;
    }

    // The canaries run the test jobs. The floor is the minimum of voters that must stay available.
    let canaries = choose_canaries(&scenario, arguments, connected, seed)?;
    facts.canaries = canaries.len();
    let plan = plan(&scenario, &facts);
    let floor = VoterFloor::for_scenario(&scenario, &facts);

    // Get a forecast if the plan takes masters offline. The drill can run without it.
    let forecast = if plan.offline.is_empty() {
        None
    } else {
        let lose = plan.offline.iter().cloned().collect::<Vec<_>>().join(",");
        let query = ForecastQuery { lose };
        clients.any().send(ShowForecast.query(&query)).await.ok().map(|response| response.value)
    };

    let mut versions: BTreeMap<String, String> = status
        .members
        .iter()
        .map(|member| (member.name.clone(), member.version.clone().unwrap_or_else(|| "?".into())))
        .collect();
    versions.insert("saltern".into(), env!("CARGO_PKG_VERSION").into());

    Ok(PreparedDrill {
        clients,
        status,
        scenario,
        plan,
        floor,
        forecast,
        canaries,
        versions,
        digest,
        seed,
    })
}

/// Returns the canaries, which are the minions that run test jobs while faults are injected.
///
/// Uses the minions named by `--canaries` if there are any. Otherwise chooses from `connected`
/// pseudo-randomly by `seed`, but never the `--sacrifice` minion, whose key the scenario may
/// revoke. Fails with `Usage` if a named minion is not connected.
fn choose_canaries(
    scenario: &Scenario,
    arguments: &RunArguments,
    mut connected: Vec<String>,
    seed: u64,
) -> Result<Vec<String>, CliError> {
    if let Some(absent) = arguments.canaries.iter().find(|name| !connected.contains(name)) {
        return Err(CliError::Usage(format!(
            "invalid --canaries: minion {absent} is not connected; choose from `saltern minion \
             list`"
        )));
    }
    if !arguments.canaries.is_empty() {
        let mut named = arguments.canaries.clone();
        named.sort();
        named.dedup();
        return Ok(named);
    }

    connected.retain(|name| Some(name) != arguments.sacrifice.as_ref());
    connected.sort_by_cached_key(|name| seeded_hash(seed, name));
    connected.truncate(scenario.probes.canaries as usize);
    connected.sort();
    Ok(connected)
}

/// Hashes `name` with `seed`, so that sorting names by the hash gives a different order for each
/// seed. The hash is FNV-1a over both, followed by the finalizer of splitmix64.
fn seeded_hash(seed: u64, name: &str) -> u64 {
    let all = seed.to_be_bytes().into_iter().chain(name.bytes());
    let mut hash = all.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    });
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

/// Checks that the operator means the cluster with the id `cluster`. `given` is the value of
/// `--confirm`. Without it, the id is prompted for on the terminal.
///
/// Fails with `Usage` unless the input is a prefix of the id with at least [`CONFIRM_DIGITS_MIN`]
/// digits.
fn confirm_cluster_id(
    cluster: &str,
    given: Option<&str>,
    screen: &mut Screen,
) -> Result<(), CliError> {
    let typed;
    let given = match given {
        Some(given) => given,
        None if std::io::stdin().is_terminal() => {
            screen.prompt(&format!(
                "This injects real faults into cluster {cluster}. To continue, type its id (at \
                 least {CONFIRM_DIGITS_MIN} digits): "
            ))?;
            let mut line = String::new();
            std::io::stdin().lock().read_line(&mut line)?;
            typed = line;
            typed.trim()
        }
        None => {
            let message = format!(
                "cannot ask for confirmation because stdin is not a terminal; to run the drill, \
                 pass --confirm {cluster}"
            );
            return Err(CliError::Usage(message));
        }
    };

    if given.len() >= CONFIRM_DIGITS_MIN && cluster.starts_with(given) {
        return Ok(());
    }

    Err(CliError::Usage(format!(
        "the drill was not started because {given:?} does not match the cluster id {cluster}; \
         check that this is the right cluster, and enter at least {CONFIRM_DIGITS_MIN} digits of \
         its id"
    )))
}

/// Runs a prepared drill (a fault injection test), judges its outcome, and stores and prints the
/// report. Returns the exit code of the verdict.
///
/// `sacrifice` is the minion that the scenario may revoke or lock out, and `reports` is the local
/// directory for reports.
async fn run_drill(
    prepared: PreparedDrill,
    sacrifice: Option<String>,
    reports: &std::path::Path,
    clock: &Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let id: String = draw::<8>(&*entropy).iter().map(|byte| format!("{byte:02x}")).collect();
    let wall_us = clock.wall_unix_micros();
    let runner = DrillRunner {
        clients: prepared.clients.clone(),
        drill: id.clone(),
        scenario: prepared.scenario.clone(),
        plan: prepared.plan.clone(),
        floor: prepared.floor.clone(),
        canaries: prepared.canaries.clone(),
        sacrificed_minion: sacrifice,
        minions: prepared.status.minions_connected,
        first_value: wall_us,
        clock: Arc::clone(clock),
    };

    let began = clock.monotonic();
    let interrupted = CancellationToken::new();

    // From here on, a signal only aborts the drill. The program does not exit before all faults are
    // undone.
    let signal_task = tokio::spawn(cancel_on_signal(termination_signal(), interrupted.clone()));
    runner.begin().await?;
    let mut narrator = Narrator::new();
    let mut outcome = runner.run(interrupted, &mut narrator).await;
    narrator.finish();

    // Collect the results of the test jobs. Stderr may be closed, which must not prevent the
    // report.
    let _ = screen.note("collecting the results of the test jobs …");
    runner.tally(&mut outcome).await;
    signal_task.abort();
    let DrillOutcome { notes, aborted } = outcome;
    let took_ms = cast::millis(clock.monotonic().saturating_sub(began));

    // Judge the observations against the scenario's objectives, and assemble the report.
    let findings = judge(
        &prepared.scenario.objectives,
        &notes,
        &prepared.plan.losing_minions,
        aborted.as_ref(),
    );

    let aborted = aborted.map(|reason| reason.to_string());
    let cluster = prepared.status.cluster.to_string();
    let report = Report {
        schema: SCHEMA.into(),
        drill: id,
        started: format_start_time(wall_us),
        took_ms,
        operator: std::env::var("SUDO_USER")
            .or_else(|_| std::env::var("USER"))
            .unwrap_or_else(|_| "?".into()),
        previous: report::previous(reports, &prepared.scenario.id, &cluster),
        cluster,
        follow_ups: report::follow_ups(&findings, aborted.as_deref()),
        scenario: prepared.scenario,
        plan: prepared.plan,
        findings,
        aborted,
        forecast: prepared.forecast,
        versions: prepared.versions,
        digest: prepared.digest,
        seed: prepared.seed,
        canaries: prepared.canaries,
    };

    // Upload the report first, because the masters can store it even if this machine's disk or
    // terminal has failed.
    upload_report(&prepared.clients, &report, screen).await;
    save_and_show_report(&report, &notes, reports, screen)
}

/// Uploads the report to every master, so that other operators can read it there.
///
/// A failed upload only causes a warning, because the report is also written to the local
/// directory.
async fn upload_report(clients: &MasterClients, report: &Report, screen: &mut Screen) {
    let call = StoreDrillReport { name: report.name() }.body(&report.summary_json());
    for name in clients.names() {
        let mut client = clients.client(&name);
        if let Err(error) = with_request_timeout(REQUEST_TIMEOUT, client.send(call.clone())).await {
            // Stderr may be closed.
            let _ = screen.warn(&format!(
                "cannot store the drill report on {name}: {error}; the local copy is not affected"
            ));
        }
    }
}

/// Writes the report of a drill (a fault injection test) and its raw observations, `notes`, into
/// the directory `reports`, and prints the report. Returns the exit code of the verdict.
fn save_and_show_report(
    report: &Report,
    notes: &[Note],
    reports: &std::path::Path,
    screen: &mut Screen,
) -> Result<u8, CliError> {
    let dir = report::write(reports, report, notes).map_err(|error| {
        CliError::Output(std::io::Error::new(
            error.kind(),
            format!("{}: {error}", reports.display()),
        ))
    })?;

    screen.show(&pages::DrillReportOutput(report.clone()))?;

    // If stderr is closed, the exit code still gives the verdict.
    let _ = screen.note(&format!("HTML report: {}", dir.join("report.html").display()));
    Ok(report.findings.verdict.exit_code())
}

/// Formats a time in Unix microseconds as an RFC 3339 timestamp in whole seconds.
fn format_start_time(wall_us: u64) -> String {
    let seconds = i64::try_from(wall_us / 1_000_000).unwrap_or(0);
    jiff::Timestamp::from_second(seconds).map_or_else(|_| "?".into(), |time| time.to_string())
}

/// Cancels `interrupted` on Ctrl-C, a terminal hang-up or a termination signal, and prints that the
/// injected faults will be undone before the program exits.
///
/// Keeps handling further signals until the task is aborted.
async fn cancel_on_signal(mut signal: TerminationSignal, interrupted: CancellationToken) {
    loop {
        signal.await;
        interrupted.cancel();
        stdio::print_progress(
            "aborting the drill: undoing all faults, then collecting the results",
        );
        signal = termination_signal();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{ColorWhen, Format};

    #[test]
    fn canaries_depend_on_the_seed_and_exclude_the_sacrificed_minion() {
        let scenario = load_scenario("leader-crash").expect("shipped");
        let arguments = |canaries: &[&str]| RunArguments {
            scenario: "leader-crash".into(),
            confirm: None,
            canaries: canaries.iter().map(|name| (*name).to_owned()).collect(),
            sacrifice: Some("m5".into()),
            seed: None,
            reports: None,
        };

        let connected: Vec<String> = (0..20).map(|number| format!("m{number}")).collect();
        let draw = |seed| {
            choose_canaries(&scenario, &arguments(&[]), connected.clone(), seed).expect("drawn")
        };
        assert_eq!((draw(1), draw(1).len()), (draw(1), 3));

        let all: std::collections::BTreeSet<String> = (0..40).flat_map(draw).collect();
        assert!(all.len() > 10 && !all.contains("m5"), "{all:?}");
        let named =
            choose_canaries(&scenario, &arguments(&["m7"]), connected.clone(), 1).expect("named");
        assert_eq!(named, ["m7"]);

        let absent = choose_canaries(&scenario, &arguments(&["x"]), connected, 1)
            .expect_err("absent")
            .to_string();
        assert!(absent.contains("--canaries: minion x is not connected"), "{absent}");
    }

    #[test]
    fn only_this_clusters_id_confirms() {
        let mut screen = Screen::standard(Format::Json, ColorWhen::Never);
        let mut confirms =
            |given| confirm_cluster_id("4f1c2a90b7d3", Some(given), &mut screen).is_ok();
        assert!(confirms("4f1c2a90") && confirms("4f1c2a90b7d3"));
        assert!(
            !confirms("4f1c")
                && !confirms("")
                && !confirms("4f1c2a91")
                && !confirms("4f1c2a90b7d35")
        );

        let wrong = confirm_cluster_id("4f1c2a90b7d3", Some("00000000"), &mut screen)
            .expect_err("another one")
            .to_string();
        assert!(
            wrong.contains("does not match the cluster id 4f1c2a90b7d3")
                && wrong.contains("the drill was not started"),
            "{wrong}"
        );
    }

    #[test]
    fn start_time_is_formatted_in_whole_seconds() {
        assert_eq!(format_start_time(1_795_456_800_123_456), "2026-11-23T18:00:00Z");
    }
}
