//! Runs a case against a master, and shrinks a case that has a finding.
//!
//! The cluster is prepared once in each process, and every case starts on a copy of its disk. One
//! case runs at a time, because a panic in any thread counts against it.

use crate::case::{Action, Answer, Case, Step};
use crate::encode::{self, Names};
use crate::http::Client;
use crate::master::{Disk, Master, StoppedMaster};
use crate::native::Minions;
use crate::reads::{self, Touched};
use crate::seeds;
use crate::stock::{self, StockMinion};
use anyhow::{Context, anyhow, bail};
use parking_lot::Mutex;
use saltern_api_types::endpoints::{Endpoint, SendEvent};
use saltern_wire::testing::planted::{self, Planted};
use serde_json::json;
use std::sync::Once;
use std::time::Duration;
use tokio::runtime::{Builder, RngSeed};

/// The stack size of the thread that runs a case. It is that of a real master's threads.
const STACK_BYTES: usize = 2 * 1024 * 1024;

/// The time that a master gets to react to the last step, before it is stopped.
const SETTLING_TIME: Duration = Duration::from_millis(100);

/// The disk and the names of the prepared cluster. A running case holds the lock.
static PREPARED: Mutex<Option<(Disk, Names)>> = Mutex::new(None);

/// The messages of the panics since the start of the running case.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// The state of a case that outlasts a restart.
#[derive(Default)]
struct Progress {
    names: Names,
    touched: Touched,
    answers: Vec<Answer>,
}

/// The clients of a running master. Each is set up when a step needs it.
struct Clients<'a> {
    master: &'a Master,
    minions: Minions,
    stock: Option<StockMinion>,
    http: Option<Client>,
}

/// Runs `case`, and returns the master's answer to each step.
///
/// Fails with a description of the finding, if there is one. It also fails if the cluster cannot be
/// prepared.
pub fn run(case: &Case) -> anyhow::Result<Vec<Answer>> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.lock().push(panic.to_string());
            previous(panic);
        }));
    });

    let mut guard = PREPARED.lock();
    let prepared = &mut *guard;
    PANICS.lock().clear();

    let bug = chosen_bug();
    let work = move || -> anyhow::Result<Vec<Answer>> {
        let _chosen = planted::choose(bug);
        if prepared.is_none() {
            *prepared = Some(prepare().context("cannot prepare the cluster")?);
        }
        let (disk, names) = prepared.as_ref().context("the cluster is not prepared")?;

        let mut progress = Progress { names: names.clone(), ..Progress::default() };
        run_steps(disk, &case.steps, &mut progress)?;
        Ok(progress.answers)
    };
    let result = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("master".into()).stack_size(STACK_BYTES);
        thread.spawn_scoped(scope, work)?.join().map_err(|_| anyhow!("the case has panicked"))?
    });

    match PANICS.lock().first() {
        Some(panic) => Err(anyhow!("{panic}")),
        None => result,
    }
}

/// Returns the planted bug that is enabled for the calling thread, if any.
fn chosen_bug() -> Option<Planted> {
    planted::ALL.into_iter().map(|(bug, _)| bug).find(|bug| planted::is(*bug))
}

/// Returns `case` without the steps that are not needed for a finding.
pub fn shrink(mut case: Case) -> Case {
    // Try long runs of steps first, because most steps are not needed.
    for len in [16, 4, 1] {
        let mut start = 0;
        while start < case.steps.len() {
            let mut shorter = case.clone();
            shorter.steps.drain(start..case.steps.len().min(start + len));
            if run(&shorter).is_err() {
                case = shorter;
            } else {
                start += len;
            }
        }
    }
    case
}

/// Creates a cluster, and runs the steps that fill it. Fails if the master refuses one of them.
fn prepare() -> anyhow::Result<(Disk, Names)> {
    let attach = json!({"Attach": {
        "version": "1.0",
        "incarnation": 1,
        "master_list": null,
        "facts_digest": encode::bytes(&[0; 32]),
        "level": saltern_wire::feature_level::LEVEL,
    }});
    let mut progress = Progress::default();
    progress.names.insert("attach".into(), attach);
    progress.names.insert("stock_key".into(), stock::public_key()?.into());

    let steps = seeds::preparation()?.steps;
    let disk = run_steps(&Disk::init()?, &steps, &mut progress)?;
    for (step, answer) in steps.iter().zip(&progress.answers) {
        if let Answer::Refused(reason) = answer {
            bail!("the master refuses a step of seeds/cluster.txt: {step}: {reason}");
        }
    }
    Ok((disk, progress.names))
}

/// Runs `steps` on a copy of `disk`, and returns the disk that the last master leaves.
fn run_steps(disk: &Disk, steps: &[Step], progress: &mut Progress) -> anyhow::Result<Disk> {
    let is_restart = |step: &Step| matches!(step.action, Action::Restart { .. });
    let end = steps.iter().position(is_restart).unwrap_or(steps.len());

    // Dropping the runtime ends all tasks, as the end of a process does.
    let bug = chosen_bug();
    let runtime = Builder::new_current_thread()
        .on_thread_start(move || std::mem::forget(planted::choose(bug)))
        .enable_all()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(b"saltern"))
        .build()?;
    let stopped = runtime.block_on(Box::pin(run_master(disk, &steps[..end], progress)))?;
    drop(runtime);
    let mut next = stopped.check(disk)?;

    let Some(Step { action: Action::Restart { seconds }, .. }) = steps.get(end) else {
        return Ok(next);
    };
    next.now += Duration::from_secs(*seconds);
    progress.answers.push(Answer::DONE);
    run_steps(&next, &steps[end + 1..], progress)
}

/// Starts a master, runs `steps` without a restart, and stops the master.
async fn run_master(
    disk: &Disk,
    steps: &[Step],
    progress: &mut Progress,
) -> anyhow::Result<StoppedMaster> {
    let is_stock =
        |step: &Step| matches!(step.action, Action::Envelope | Action::Stock | Action::Subscribe);
    let needs_gateway = steps.iter().any(is_stock);
    let (stock, gateway) = needs_gateway.then(StockMinion::with_gateway).transpose()?.unzip();
    let master = Box::pin(disk.start(gateway)).await.context("the master does not start")?;

    let mut clients = Clients { master: &master, minions: Minions::default(), stock, http: None };
    let mut result = Ok(());
    for step in steps {
        match Box::pin(clients.perform(step, progress)).await {
            Ok(answer) => progress.answers.push(answer),
            Err(finding) => {
                result = Err(finding.context(format!("in the step `{}`", step.action)));
                break;
            }
        }
    }
    tokio::time::sleep(SETTLING_TIME).await;
    drop(clients);

    let stopped = Box::pin(master.stop()).await;
    result.and(stopped)
}

impl Clients<'_> {
    async fn perform(&mut self, step: &Step, progress: &mut Progress) -> anyhow::Result<Answer> {
        let master = self.master;
        if let Some(minion) = sender(&step.action) {
            progress.note_sender(master, minion);
        }
        let message = encode::resolve(&step.message, &progress.names);
        for jid in reads::fields(&message, "jid") {
            progress.note_job(encode::text(jid));
        }

        if let Action::Session { minion }
        | Action::Call { minion }
        | Action::Return { minion, .. } = &step.action
        {
            self.minions.ensure_session(master, minion, &progress.names["attach"]).await?;
        }

        match &step.action {
            Action::Connect { minion } => {
                let first = if message.is_null() { &progress.names["attach"] } else { &message };
                self.minions.connect(master, minion, first).await
            }
            Action::Session { minion } => self.minions.send(minion, &message).await,
            Action::Call { minion } => self.minions.call(minion, &message).await,
            Action::Return { minion, jid } => {
                let jid = encode::text(&encode::resolve(&jid.as_str().into(), &progress.names));
                progress.note_job(jid.clone());
                self.minions.send_return(minion, &jid, &message).await
            }
            Action::Envelope => self.stock()?.send(master, &message).await,
            Action::Stock => self.stock()?.request(master, &message).await,
            Action::Subscribe => self.stock()?.subscribe(master).await,
            Action::Api { method, route } => {
                let client = self.http()?;
                let answer = client.call(method, route, &message).await?;
                if let ("POST", SendEvent::PATH, Answer::Accepted(receipt)) =
                    (method.as_str(), route.as_str(), &answer)
                {
                    reads::verify_event(client, &message["body"], receipt).await?;
                }
                Ok(answer)
            }
            Action::SaltApi { method, route } => {
                self.http()?.call_salt_api(method, route, &message).await
            }
            Action::Push { tree } => {
                let entries = message.as_object().into_iter().flatten();
                let files: Vec<(&str, &[u8])> = entries
                    .filter_map(|(path, text)| Some((path.as_str(), text.as_str()?.as_bytes())))
                    .collect();
                let pushed = master.push(serde_json::from_value(json!(tree))?, &files).await;
                Ok(pushed.map_or_else(Answer::refused, |()| Answer::DONE))
            }
            Action::Name { name, text } => {
                let value = encode::resolve(&text.as_str().into(), &progress.names);
                progress.names.insert(name.clone(), value);
                Ok(Answer::DONE)
            }
            Action::Keep { name, field } => Ok(progress.keep(name, field)),
            Action::Wait { ms } => {
                tokio::time::sleep(Duration::from_millis(*ms)).await;
                Ok(Answer::DONE)
            }
            Action::Restart { .. } => bail!("a running master cannot restart itself"),
            Action::Read => {
                reads::verify_backup(master).await?;
                reads::read_routes(self.http()?, &progress.names, &progress.touched).await
            }
            Action::Browse => reads::browse(self.http()?, &progress.touched).await,
        }
    }

    fn stock(&mut self) -> anyhow::Result<&mut StockMinion> {
        self.stock.as_mut().context("the master has no gateway")
    }

    fn http(&mut self) -> anyhow::Result<&mut Client> {
        match &mut self.http {
            Some(client) => Ok(client),
            empty => Ok(empty.insert(Client::new(self.master)?)),
        }
    }
}

impl Progress {
    /// Notes that `minion` sends a message, and defines `$newest` as its newest open job.
    fn note_sender(&mut self, master: &Master, minion: &str) {
        let tables = master.node.consensus.tables();
        let Some(ordinal) = minion.parse().ok().and_then(|id| tables.ordinal_of(&id)) else {
            return;
        };

        self.touched.minions.insert(minion.into());
        if let Some(jid) = tables.open_jobs_for(ordinal).iter().map(|job| job.jid).max() {
            self.names.insert("newest".into(), jid.to_string().into());
        }
    }

    fn note_job(&mut self, jid: String) {
        if jid.parse::<saltern_wire::JobId>().is_ok() {
            self.touched.jobs.insert(jid);
        }
    }

    /// Defines `name` as the first `field` in the last answer that has a value.
    fn keep(&mut self, name: &str, field: &str) -> Answer {
        let last = self.answers.iter().rfind(|answer| **answer != Answer::DONE);
        let Some(Answer::Accepted(last)) = last else {
            return Answer::refused("the last step was refused");
        };

        let Some(value) = reads::fields(last, field).into_iter().find(|value| !value.is_null())
        else {
            return Answer::refused(format!("the field is not in {last}"));
        };
        let first_key = value.as_object().and_then(|map| map.keys().next());
        self.names.insert(name.into(), first_key.map_or_else(|| value.clone(), |key| json!(key)));
        Answer::DONE
    }
}

/// Returns the minion that sends the message of `action`, if one does.
fn sender(action: &Action) -> Option<&str> {
    match action {
        Action::Connect { minion }
        | Action::Session { minion }
        | Action::Call { minion }
        | Action::Return { minion, .. } => Some(minion),
        Action::Stock => Some(stock::MINION),
        Action::Envelope
        | Action::Subscribe
        | Action::Api { .. }
        | Action::SaltApi { .. }
        | Action::Push { .. }
        | Action::Name { .. }
        | Action::Keep { .. }
        | Action::Wait { .. }
        | Action::Restart { .. }
        | Action::Read
        | Action::Browse => None,
    }
}
