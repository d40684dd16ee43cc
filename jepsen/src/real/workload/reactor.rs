//! The reactor workload. Operators and minions send events, and the jobs that rules open for them
//! append a line to a marker file. The files show how often each reaction ran, whatever the masters
//! report.
//!
//! ```text
//!   jepsen/sent/EVENT/MINION ─┬─ rule direct ─────────────────────────────────────▶ job on MINION
//!                             └─ rule relay ─▶ jepsen/relayed/… ─ rule chained ───▶ job on MINION
//! ```

use super::{WorkloadContext, jobs, pushes, stream};
use crate::check::ledger_of;
use crate::real::client_context::{ClientContext, OpOutcome, WriteOutcome};
use anyhow::{Context, ensure};
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use saltern_api_types::JobSummary;
use saltern_api_types::endpoints::{Endpoint, PushAutomations, SendEvent, ShowJob, SubmitJob};
use saltern_api_types::event::SendEventRequest;
use saltern_api_types::reactor::PushAutomationsRequest;
use saltern_fleet::process::MEMBER_VARIABLE;
use saltern_history::Op;
use saltern_history::reactions::Reaction;
use saltern_wire::job::Progress;
use saltern_wire::{JobId, Map, Value, cast};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;

/// The rules whose jobs leave a marker.
const MARKING_RULES: [&str; 2] = ["direct", "chained"];

/// The subdirectory of the run's directory that holds the marker files. Each is named
/// `RULE.EVENT.MINION`, and has one line for each start.
const MARKERS: &str = "reactions";

/// The start of every reaction's command line. The reaction's rule, event and minion follow.
const COMMAND_PREFIX: &str = "true reaction ";

/// The first line of every reaction file, which takes the event's name and minion from its tag.
const READ_TAG: &str = "{% set event = tag.split('/')[2] %}{% set minion = tag.split('/')[3] %}";

/// The time for which a client waits to learn whether a minion has stored an event.
const SEND_TIMEOUT: Duration = Duration::from_secs(3);

/// The time that the rules get at the end of the run to catch up with all events.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two polls of a job or of the marker files.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The kind of sender that a client simulates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sender {
    /// An operator, who posts events to the API.
    Operator,
    /// A minion, which runs `event.send`.
    Minion,
}

/// Pushes the reaction files and the rules. Call it before the first event is sent. A push replaces
/// all definitions, so the rules are added to `automation`, which holds the earlier ones.
///
/// Fails if a file cannot be written, or if a push is not acknowledged.
pub async fn set_up(context: &ClientContext, automation: &mut Map) -> anyhow::Result<()> {
    let markers = context.dir.join(MARKERS);
    std::fs::create_dir_all(&markers)?;

    let tree = tempfile::tempdir_in(&context.dir)?;
    for rule in MARKING_RULES {
        std::fs::write(tree.path().join(format!("{rule}.sls")), marking_file(rule, &markers))?;
    }
    let relay = "relay:\n  runner.event.send:\n    - args:\n      \
                 - tag: jepsen/relayed/{{ event }}/{{ minion }}\n";
    std::fs::write(tree.path().join("relay.sls"), format!("{READ_TAG}\n{relay}"))?;
    pushes::push_directory(context, 0, "base", tree.path()).await?;

    let rule = |name: &str, tag: &str| {
        let files = [format!("salt://{name}.sls")];
        json!({tag: {"name": name, "files": files, "from": "*"}})
    };
    let rules = json!([
        rule("direct", "jepsen/sent/*"),
        rule("relay", "jepsen/sent/*"),
        rule("chained", "jepsen/relayed/*"),
    ]);
    automation.insert("reactor".into(), rules);
    let push = PushAutomationsRequest {
        config: automation.clone().into(),
        dry_run: false,
        based_on: None,
        force: false,
    };
    let pushed = context.client_of(0).send(PushAutomations.body(&push)).await;
    pushed.map(drop).context("pushing the reactor's rules")
}

/// Returns the reaction file of `rule`, whose job appends a line to its file in `markers`.
fn marking_file(rule: &str, markers: &Path) -> String {
    let markers = markers.display();
    let command = format!(
        "{COMMAND_PREFIX}{rule}.{{{{ event }}}}.{{{{ minion }}}} ; \
         echo $$ >>'{markers}'/{rule}.{{{{ event }}}}.${MEMBER_VARIABLE}"
    );
    format!(
        "{READ_TAG}\nmark:\n  local.cmd.run:\n    - tgt: {{{{ minion }}}}\n    \
         - arg: [\"{command}\"]\n"
    )
}

/// Parses the name of a marker file, `RULE.EVENT.MINION`.
fn parse_marker(name: &str) -> Option<Reaction> {
    let (rule, rest) = name.split_once('.')?;
    let (event, minion) = rest.split_once('.')?;
    Some(Reaction::new(rule, event, minion))
}

/// Spawns the clients that send events into `clients`.
pub(super) fn start(context: &WorkloadContext, clients: &mut JoinSet<()>) {
    for (number, sender) in (0..).zip([Sender::Operator, Sender::Minion, Sender::Minion]) {
        clients.spawn(run(context.clone(), number, sender));
    }
}

/// Runs one client until the run stops. Each operation sends one event, which asks for reactions on
/// a random minion process.
async fn run(context: WorkloadContext, number: u64, sender: Sender) {
    let client_context = &context.client_context;
    let mut rng = client_context.rng(stream::REACTOR + number);
    let process = format!("reactor-{}", number + 1);
    let mut count = 0;
    while !client_context.stop.is_cancelled() {
        let permit = client_context.operation_permit().await;
        let Some(minion) = context.workers.choose(&mut rng) else { return };
        count += 1;
        let event = format!("{process}-{count}");
        let tag = format!("jepsen/sent/{event}/{minion}");

        let started_at = client_context.now();
        let outcome = match sender {
            Sender::Operator => send_as_operator(client_context, &tag, &mut rng).await,
            Sender::Minion => send_from_minion(client_context, &tag, minion, &mut rng).await,
        };
        let expected = MARKING_RULES.map(|rule| Reaction::new(rule, &event, minion)).into();
        client_context.record(&process, Op::SendEvent { event, expected }, outcome, started_at);

        drop(permit);
        client_context.sleep_random(&mut rng, 100..500).await;
    }
}

/// Posts an event with `tag` to the API, and retries until the outcome is known.
async fn send_as_operator(context: &ClientContext, tag: &str, rng: &mut ChaCha8Rng) -> OpOutcome {
    match context
        .write(rng, SendEvent.body(&SendEventRequest { tag: tag.into(), data: Map::new() }))
        .await
    {
        WriteOutcome::Done(_) => OpOutcome::Done(0),
        WriteOutcome::Refused | WriteOutcome::Denied => OpOutcome::Refused,
        WriteOutcome::Unknown => OpOutcome::Unknown,
    }
}

/// Makes `minion` send an event with `tag`. The event counts as acknowledged once `event.send` has
/// returned `true`.
async fn send_from_minion(
    context: &ClientContext,
    tag: &str,
    minion: &str,
    rng: &mut ChaCha8Rng,
) -> OpOutcome {
    let job = jobs::job_request("event.send", tag.into(), &BTreeSet::from([minion.to_owned()]));
    let jid = match context.write(rng, SubmitJob.body(&job)).await {
        WriteOutcome::Done(response) => response.value.jid,
        WriteOutcome::Refused | WriteOutcome::Denied => return OpOutcome::Refused,
        WriteOutcome::Unknown => return OpOutcome::Unknown,
    };

    let deadline = context.now() + SEND_TIMEOUT;
    while context.now() < deadline {
        let mut client = context.client(rng, None);
        let view = context.read(client.send(ShowJob { jid })).await;
        if let Some(returned) = view.and_then(|view| view.value.returns.into_values().next()) {
            let is_stored = returned.value == Value::Bool(true);
            return if is_stored { OpOutcome::Done(0) } else { OpOutcome::Unknown };
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    OpOutcome::Unknown
}

/// Returns the number of starts of each reaction, according to the marker files.
fn read_markers(context: &ClientContext) -> anyhow::Result<BTreeMap<Reaction, u64>> {
    let mut starts = BTreeMap::new();
    for entry in std::fs::read_dir(context.dir.join(MARKERS))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let reaction = parse_marker(&name)
            .with_context(|| format!("{name} is not named RULE.EVENT.MINION"))?;

        // The shell creates the file before it writes the line, so an empty file is a start too.
        let lines = std::fs::read_to_string(entry.path())?.lines().count().max(1);
        starts.insert(reaction, cast::saturating::<u64>(lines));
    }
    Ok(starts)
}

/// Returns the reaction for which `job` was opened, or `None` if it is another job.
fn reaction_of(job: &JobSummary) -> Option<Reaction> {
    let command = job.arguments.first()?.as_str()?.strip_prefix(COMMAND_PREFIX)?;
    parse_marker(command.split(' ').next()?)
}

/// Returns the state of the job `jid` on its only minion, if it is one in which the job need not
/// have started.
async fn read_cut_short(context: &ClientContext, jid: JobId) -> anyhow::Result<Option<String>> {
    let (_, view) = crate::real::settle::read_job(context, 0, jid).await?;
    let view = view.with_context(|| format!("the job {jid} is listed, but cannot be read"))?;
    ensure!(view.minions.len() == 1, "the reaction {jid} has the minions {:?}", view.minions);

    let returned = view.returns.values().map(|returned| returned.state);
    let mut states = returned.chain(view.missing.iter().map(|missing| missing.state));
    let state = states.find(|state| matches!(state, Progress::Interrupted | Progress::Expired));
    Ok(state.map(jobs::progress_name))
}

/// Waits until every reaction that is due has run, and records in the history how often each one
/// started. A reaction that is still missing after [`CATCH_UP_TIMEOUT`] gets no record, which the
/// checker reports.
///
/// Fails if the marker files or the first master's jobs cannot be read.
pub async fn read_all(context: &ClientContext) -> anyhow::Result<()> {
    for op in wait_for_reactions(context).await? {
        context.history.note("disk", op, 0, context.now());
    }
    Ok(())
}

/// Waits until every reaction that is due has run, for at most [`CATCH_UP_TIMEOUT`]. Returns what
/// became of each reaction so far.
///
/// Fails like [`read_all`].
pub async fn wait_for_reactions(context: &ClientContext) -> anyhow::Result<Vec<Op>> {
    let deadline = context.now() + CATCH_UP_TIMEOUT;
    let mut was_complete = false;
    loop {
        let starts = read_markers(context)?;
        let mut records = Vec::new();
        for job in crate::real::settle::list_jobs(context, 0).await? {
            if let Some(reaction) = reaction_of(&job).filter(|found| !starts.contains_key(found))
                && let Some(state) = read_cut_short(context, job.jid).await?
            {
                records.push(Op::ReactionCutShort { reaction, state });
            }
        }
        records.extend(starts.into_iter().map(|(reaction, times)| Op::Reacted { reaction, times }));

        // Try the records on a copy of the history.
        let trial = saltern_history::History::default();
        context.history.operations().into_iter().for_each(|operation| trial.push(operation));
        records.iter().for_each(|op| trial.note("disk", op.clone(), 0, context.now()));
        let is_complete = ledger_of(&trial.operations()).missing().next().is_none();

        // A second job for the same event may still be open, so read once more after all jobs.
        if (is_complete && was_complete) || context.now() > deadline {
            return Ok(records);
        }
        was_complete = is_complete;
        tokio::time::sleep(POLL_INTERVAL).await;
        crate::real::settle::wait_until_settled(context).await;
    }
}
