//! Tests of the driver with real tables, a log in memory, a paused clock and a fake renderer.

mod operators;
mod orchestrations;
mod phases;
mod python;
mod returners;
mod rollouts;
mod rules;
mod runners;
mod schedules;
mod senders;
mod stalls;
mod windows;

use crate::context::{Blocked, Renderer};
use crate::{Automations, Context};
use saltern_api_types::automation::AutomationStatus;
use saltern_consensus::replica::Replica;
use saltern_consensus::replica::memory::{CLUSTER, MemoryReplica, master_key};
use saltern_delivery::presence::Presence;
use saltern_delivery::submit::Jobs;
use saltern_model::access::{Actor, Grant, Role};
use saltern_model::automation::reaction::{ActionOutcome, ReactionRecord, SkipReason};
use saltern_model::automation::{self, Automation, AutomationId};
use saltern_model::event::Event;
use saltern_model::settings::Settings;
use saltern_pubsub::memory::MemoryNetwork;
use saltern_store::Tables;
use saltern_store::clock::ClockCommand;
use saltern_store::command::{AutomationCommand, Command, EventCommand};
use saltern_system::clock::SystemEntropy;
use saltern_system::disk::SystemDisk;
use saltern_system::lock::Mutex;
use saltern_wire::crypto::{Identity, PublicKey};
use saltern_wire::event::Cursor;
use saltern_wire::io::{Entropy, Io};
use saltern_wire::job::Job;
use saltern_wire::opaque::Opaque;
use saltern_wire::reaction::{RenderedCall, RenderedFile, Request};
use saltern_wire::{Map, MinionId, Value};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// The size of a jump of the masters' clocks that needs a confirmation.
const JUMP: Duration = Duration::from_secs(24 * 3600);

/// A renderer whose files do what their names say.
///
/// - `job.sls` opens a job for `data.tgt`, or else for web-1. It is empty if `data.ignore` is set.
/// - `broken.sls` fails until it is repaired, and then does the same.
/// - `command.sls` opens a job for web-1 that has side effects, and is therefore ordered.
/// - `echo.sls` sends the event `shop/echo`.
/// - `python.sls` is a file in Python.
///
/// The condition `load` is true if a number in `load` is above 4. Any other condition fails.
#[derive(Default)]
struct FakeRenderer {
    is_repaired: Mutex<bool>,
    is_unavailable: Mutex<bool>,
}

fn job_call(target: &str, argument: &Value) -> RenderedCall {
    let job = json!({
        "target": { "expression": target },
        "function": "test.echo",
        "arguments": [argument],
    });
    let request = Request::Job(serde_json::from_value(job).unwrap());
    RenderedCall { id: "echo".into(), line: 1, request: Ok(request) }
}

fn runner_call(call: Value) -> RenderedCall {
    let request = Request::Runner(serde_json::from_value(call).unwrap());
    RenderedCall { id: "run".into(), line: 1, request: Ok(request) }
}

impl FakeRenderer {
    fn render_file(&self, file: &str, event: &Event, variables: &Map) -> RenderedFile {
        let calls = match file {
            "broken.sls" if !*self.is_repaired.lock() => Err("line 1: syntax error".to_owned()),
            "python.sls" => {
                let keywords = json!({ "file": file, "tag": event.tag, "data": event.data });
                let call = json!({ "function": "reactor.python", "keywords": keywords });
                Ok(vec![runner_call(call)])
            }
            "command.sls" => {
                let job = json!({
                    "target": { "expression": "web-1" }, "function": "cmd.run", "arguments": ["id"],
                });
                let request = Request::Job(serde_json::from_value(job).unwrap());
                Ok(vec![RenderedCall { id: "command".into(), line: 1, request: Ok(request) }])
            }
            "echo.sls" => {
                let call = json!({ "function": "event.send", "arguments": ["shop/echo"] });
                Ok(vec![runner_call(call)])
            }
            // Each branch has a call with the same ID and function.
            "steps.sls" => {
                let (line, next) = match event.tag.as_str() {
                    "shop/order" => (2, "shop/paid"),
                    "shop/paid" => (4, "shop/sent"),
                    _ => (6, "done"),
                };
                let call = json!({ "function": "event.send", "arguments": [next] });
                Ok(vec![RenderedCall { line, ..runner_call(call) }])
            }
            _ if event.data.get("ignore").is_some() => Ok(Vec::new()),
            _ => {
                let target = event.data["tgt"].as_str().unwrap_or("web-1");
                Ok(vec![job_call(target, &Value::Object(variables.clone()))])
            }
        };
        RenderedFile { file: file.into(), calls }
    }
}

#[async_trait::async_trait]
impl Renderer for FakeRenderer {
    async fn render(
        &self,
        files: &[String],
        events: &[Event],
        _: &automation::Definition,
        variables: &Map,
    ) -> Result<Vec<Vec<RenderedFile>>, Blocked> {
        if *self.is_unavailable.lock() {
            return Err(Blocked("the revision has not arrived".into()));
        }
        let render = |event: &Event| -> Vec<RenderedFile> {
            files.iter().map(|file| self.render_file(file, event, variables)).collect()
        };
        Ok(events.iter().map(render).collect())
    }

    async fn evaluate(
        &self,
        expressions: &[String],
        variables: &Map,
    ) -> Result<Vec<Result<bool, String>>, Blocked> {
        let mut load = variables["load"].as_array().into_iter().flatten();
        let is_high = load.any(|number| number.as_f64() > Some(4.0));
        let evaluate = |text: &String| {
            if text == "load" { Ok(is_high) } else { Err("undefined value".to_owned()) }
        };
        Ok(expressions.iter().map(evaluate).collect())
    }

    async fn file_for_other_hosts(&self, _: &automation::Definition) -> Option<String> {
        Some("job.sls".into())
    }
}

/// An encryption that inverts every bit, because the log in memory has no state secret.
struct FakeSealing;

impl crate::Sealing for FakeSealing {
    fn seal(
        &self,
        _: &Tables,
        text: &str,
        _: &dyn Entropy,
    ) -> Result<(PublicKey, Vec<u8>), Blocked> {
        Ok((PublicKey([7; 32]), text.bytes().map(|byte| !byte).collect()))
    }

    fn open(&self, _: &Tables, _: PublicKey, sealed: &[u8]) -> Result<Option<String>, Blocked> {
        Ok(String::from_utf8(sealed.iter().map(|byte| !byte).collect()).ok())
    }
}

/// A leader with the minions web-1 and web-2.
struct World {
    replica: MemoryReplica,
    renderer: Arc<FakeRenderer>,
    jobs: Arc<Jobs>,
}

/// A running driver, which stops when this value is dropped.
struct Driver {
    automations: Automations,
    _stop: DropGuard,
}

fn id(name: &str) -> AutomationId {
    AutomationId(name.into())
}

fn minion(name: &str) -> MinionId {
    MinionId::new(name).unwrap()
}

fn admin(name: &str) -> Actor {
    Actor { name: name.into(), role: Role::Admin, token: None }
}

/// Lets `seconds` of the paused clock pass, during which the driver does all that it can.
async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Returns the definitions with one rule, which is called `shop`.
fn shop(tag: &str, mut rule: Value) -> Value {
    rule["name"] = "shop".into();
    json!({ "reactor": [{ tag: rule }] })
}

#[track_caller]
fn assert_failed(outcome: &ActionOutcome, expected: &str) {
    let is_expected =
        matches!(outcome, ActionOutcome::Failed(text) if text.to_string().contains(expected));
    assert!(is_expected, "{outcome:?}");
}

impl World {
    fn new(config: &Value) -> Self {
        Self::with_settings(config, Settings::default())
    }

    fn with_settings(config: &Value, settings: Settings) -> Self {
        Self::on(MemoryReplica::bootstrap_with(1, settings).remove(0), config)
    }

    fn on(replica: MemoryReplica, config: &Value) -> Self {
        replica.enrol(&minion("web-1"), &Identity::from_seed([11; 32]));
        replica.enrol(&minion("web-2"), &Identity::from_seed([12; 32]));

        let jobs = Jobs::signing_with(replica.replica(), CLUSTER, Arc::new(master_key(1)));
        let world = Self { replica, renderer: Arc::default(), jobs: Arc::new(jobs) };
        world.push(config);
        world
    }

    fn context(&self) -> Context {
        let io = Io {
            transport: Arc::new(MemoryNetwork::new().host("m1")),
            clock: Arc::new(self.replica.clock()),
            entropy: Arc::new(SystemEntropy),
            disk: Arc::new(SystemDisk),
        };
        let presence = Presence::new(self.replica.replica(), io.clone());
        Context {
            replica: self.replica.replica(),
            jobs: Arc::clone(&self.jobs),
            returners: crate::returners::Returners::default(),
            reactions: Arc::clone(&self.renderer) as Arc<dyn Renderer>,
            runners: crate::runners::Runners::new(
                self.replica.replica(),
                presence.clone(),
                io.clone(),
            ),
            sealing: Arc::new(FakeSealing),
            presence,
            io,
        }
    }

    /// Starts a driver. Like a new leader, it knows only what the tables hold.
    fn start(&self) -> Driver {
        Driver::start(self.context())
    }

    fn apply(&self, command: AutomationCommand) {
        self.replica.apply(Command::Automation(command), None).applied.unwrap();
    }

    fn push(&self, config: &Value) {
        let definitions = automation::parse(config).unwrap();
        self.apply(AutomationCommand::Push { definitions, based_on: None });
    }

    /// Records that the masters' clocks are ahead by [`JUMP`], and lets the replica's time pass
    /// that entry. The log's time is a few microseconds ahead of the paused clock.
    async fn record_jump(&self) {
        let clocks = self.replica.now().plus(JUMP);
        self.replica.apply(Command::Clock(ClockCommand::Compare { clocks }), None).applied.unwrap();
        pass(1).await;
    }

    /// Confirms the jump, and lets the replica's time follow it. No driver may be running.
    async fn confirm_jump(&self) {
        let confirm = ClockCommand::Confirm { jump_ms: saltern_wire::cast::millis(JUMP) };
        self.replica.apply(Command::Clock(confirm), None).applied.unwrap();
        pass(JUMP.as_secs()).await;
    }

    /// Sends an event as the operator `sender`, and returns its id.
    fn send_as(&self, sender: &str, tag: &str, data: Value) -> Cursor {
        let command = Command::Event(EventCommand::Send { tag: tag.into(), data: data.into() });
        let committed = self.replica.apply_as(Some(admin(sender)), command, None);
        committed.applied.unwrap();
        Cursor { revision: committed.revision.0, position: 0 }
    }

    /// Sends an event whose data cannot be decoded, and returns its id.
    fn send_undecodable(&self, tag: &str) -> Cursor {
        let send = EventCommand::Send { tag: tag.into(), data: Opaque::from_bytes(vec![0xc1]) };
        let committed = self.replica.apply(Command::Event(send), None);
        committed.applied.unwrap();
        Cursor { revision: committed.revision.0, position: 0 }
    }

    fn send(&self, tag: &str) -> Cursor {
        self.send_as("ann", tag, json!({}))
    }

    fn row(&self, name: &str) -> Automation {
        self.replica.tables().automation(&id(name)).unwrap()
    }

    /// Returns all jobs that were opened, oldest first. No minion ever answers them.
    fn opened(&self) -> Vec<Job> {
        let tables = self.replica.tables();
        let is_new_job = |tag: &str| tag.starts_with("salt/job/") && tag.ends_with("/new");
        let page = tables.events_after(Cursor::default(), 10_000, &is_new_job).unwrap();

        let job_of = |event: &Event| {
            let jid = serde_json::from_value(event.data["jid"].clone()).unwrap();
            tables.signed_job(&jid).unwrap().unwrap().decode_unverified().unwrap()
        };
        page.events.iter().map(job_of).collect()
    }

    /// Returns the event that caused each job.
    fn causes(&self) -> Vec<Cursor> {
        self.opened().into_iter().map(|job| job.cause.unwrap().event).collect()
    }

    fn record(&self, event: Cursor) -> ReactionRecord {
        self.replica.tables().reactions_to(event).unwrap().remove(0)
    }

    fn skipped(&self, reason: SkipReason) -> u64 {
        self.row("shop").counts.skipped.get(&reason).copied().unwrap_or(0)
    }

    fn events(&self, tag: &str) -> Vec<Event> {
        let tables = self.replica.tables();
        tables.events_after(Cursor::default(), 10_000, &|other| other == tag).unwrap().events
    }
}

impl Driver {
    fn start(context: Context) -> Self {
        let stop = CancellationToken::new();
        let automations = Automations::start(context, &TaskTracker::new(), &stop);
        Self { automations, _stop: stop.drop_guard() }
    }

    async fn status(&self, row: &Automation) -> AutomationStatus {
        self.automations.status(row).await
    }
}
