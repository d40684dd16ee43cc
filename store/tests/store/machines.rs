//! Tests operations on machines. The test plays the leader, the cloud minion and its provider.

use crate::clock::{YEAR, compare, confirm};
use crate::world::{
    TestReplica, TestStorage, accept_job, bootstrap, ca, cluster, job, master_list, minion_id,
    outcome, public_key, return_parts, set_setting, sign, submit_key,
};
use saltern_model::access::{Actor, ApiToken, Grant, Role};
use saltern_model::automation::reaction::ActionSource;
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::workflow::WorkflowChange;
use saltern_model::automation::{AutomationId, Step};
use saltern_model::cloud::operation::TaskStatus::{self, Changed, Failed, Skipped, Unchanged};
use saltern_model::cloud::{MachinePhase, Operation, OrphanKind};
use saltern_model::enrolment::EnrolmentCommand;
use saltern_store::archive::{Export, Import};
use saltern_store::command::{
    AccessCommand, Applied, AutomationCommand, Command, KeyCommand, MasterCommand, MinionCommand,
};
use saltern_store::view::MachineStep;
use saltern_wire::cloud::driver::{
    CHANGE, Change, ChangeReply, ChangeRequest, INSPECT, InspectReply, Order, Outcome,
    ProviderReport, REQUEST, Validated,
};
use saltern_wire::cloud::{Instance, MachineId};
use saltern_wire::enrolment::EnrolmentSecret;
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::limits::DENIED_KEYS_PER_ID_MAX;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{JobId, LogicalTime, Value, job as wire_job};
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

/// A cluster whose cloud minion `hv` has the ordinal 1. Its provider `lab` has the profile `web`.
struct World {
    replica: TestReplica,
    storage: TestStorage,
    /// The ordinals to which jobs are sent. Only `hv` answers by itself.
    cloud_minions: Vec<u32>,
    instances: Vec<Instance>,
    listing_error: Option<String>,
    /// The outcome that orders for a machine get, instead of being carried out.
    forced: BTreeMap<&'static str, Outcome>,
    /// All orders that the cloud minion has received.
    orders: Vec<Order>,
}

fn apply(names: &[&str]) -> Value {
    let specs: Vec<Value> =
        names.iter().map(|name| json!({"name": name, "profile": "web"})).collect();
    json!({"apply": {"machines": specs}})
}

fn secret(id: MachineId) -> EnrolmentSecret {
    EnrolmentSecret::from_grain("machine", &id.to_string())
}

fn instance(number: usize, machine: MachineId, name: &str) -> Instance {
    let fields = json!({
        "id": format!("i-{number}"), "machine": machine, "name": name, "profile": "web",
        "state": "running", "private_ips": [format!("192.0.2.{number}")],
    });
    serde_json::from_value(fields).unwrap()
}

fn statuses(operation: &Operation) -> Vec<TaskStatus> {
    operation.tasks.iter().map(|task| task.status).collect()
}

#[track_caller]
fn assert_task_failed(operation: &Operation, position: usize, expected: &str) {
    let task = &operation.tasks[position];
    let has_comment =
        task.comment.as_ref().is_some_and(|comment| comment.to_string().contains(expected));
    assert!(task.status == Failed && has_comment, "{task:?}");
}

fn start_command(jid: JobId, request: Value) -> Command {
    let work = RunnerWork::Machines(serde_json::from_value(request).unwrap());
    Command::Automation(AutomationCommand::Run(RunnerAction {
        jid,
        call: RunnerCall::default(),
        work,
    }))
}

fn empty_step(jid: JobId) -> Step {
    Step {
        id: AutomationId::of_runner(jid),
        version: 1,
        cursor: Cursor::default(),
        memory: BTreeMap::new(),
        decisions: Vec::new(),
        workflow: None,
    }
}

/// Returns a sample of each command on machines, with the name of its fixture file.
pub fn sample_commands(opened: LogicalTime) -> Vec<(&'static str, Command)> {
    let jid = JobId::mint(opened, 1);
    let id = MachineId::from_bytes([9; 16]);
    let map = json!({
        "machines": [
            {"name": "a", "profile": "web", "overrides": {"size": "xl"}, "requires": ["b"]},
            {"name": "b", "profile": "web"},
        ],
        "island": "shop", "test": true, "serial": true, "wait_ms": 5, "new_machines_max": 2,
    });
    let requests = [
        ("machine_apply", json!({"apply": map})),
        ("machine_destroy", json!({"destroy": ["a"]})),
        ("machine_start", json!({"start": ["a"]})),
        ("machine_stop", json!({"stop": ["a"]})),
        ("machine_query", json!("query")),
        ("machine_prune", json!({"prune": [id]})),
        ("machine_record", json!({"record": [id]})),
        ("machine_forget", json!({"forget": ["a"]})),
        ("machine_cancel", json!({"cancel": jid})),
    ];
    let mut commands =
        Vec::from(requests.map(|(name, request)| (name, start_command(jid, request))));

    let change = WorkflowChange::MachineJob(sign(&job(opened, 2, &[1], 60_000)));
    let step = Step { workflow: Some(Box::new(change)), ..empty_step(jid) };
    commands.push(("machine_job", Command::Automation(AutomationCommand::Step(step))));
    commands
}

impl World {
    fn new() -> Self {
        let storage = TestStorage::memory();
        let mut replica = TestReplica::new(&storage);
        replica.run(bootstrap()).unwrap();
        replica.enrol(&["hv"]);
        replica.run(set_setting("cloud_minions", json!(["hv"]))).unwrap();
        Self {
            replica,
            storage,
            cloud_minions: vec![1],
            instances: Vec::new(),
            listing_error: None,
            forced: BTreeMap::new(),
            orders: Vec::new(),
        }
    }

    fn new_jid(&mut self) -> JobId {
        self.replica.now = self.replica.now.plus(Duration::from_millis(1));
        JobId::mint(self.replica.now, 1)
    }

    fn start(&mut self, request: Value) -> JobId {
        let jid = self.new_jid();
        self.replica.run(start_command(jid, request)).unwrap();
        jid
    }

    /// Starts an operation, and returns it as it is when it can take no further step.
    fn run(&mut self, request: Value) -> Operation {
        let jid = self.start(request);
        self.drive(jid)
    }

    /// Takes the steps of the operation `jid` and answers its jobs, until it has to wait.
    fn drive(&mut self, jid: JobId) -> Operation {
        while let Some((job, reply)) = self.open_next_job(jid) {
            self.answer(job, reply);
        }
        self.replica.tables.machine_operation(jid).unwrap().unwrap()
    }

    /// Takes steps up to the next job of the operation `jid`, and runs that job. Returns its id
    /// and its reply, which the masters have not received yet.
    fn open_next_job(&mut self, jid: JobId) -> Option<(JobId, Value)> {
        for _ in 0..10 {
            self.new_jid();
            let mut job = job(self.replica.now, 2, &self.cloud_minions, 60_000);
            job.cause = Some(Cause::of(AutomationId::of_runner(jid)));

            let reply = match self.replica.tables.next_machine_step(jid, self.replica.now)? {
                MachineStep::Advance => {
                    self.step(jid, None);
                    continue;
                }
                MachineStep::Inspect { machines, .. } => {
                    job.function = INSPECT.into();
                    let served = machines.iter().filter(|(_, spec)| spec.profile == "web");
                    json!(self.inspect(served.map(|(id, _)| *id)))
                }
                MachineStep::Change { provider, orders, .. } => {
                    let reply: ChangeReply =
                        orders.iter().map(|order| (order.id, self.carry_out(order))).collect();
                    let bootstrap = self.replica.tables.bootstrap().unwrap();
                    let request =
                        ChangeRequest { cluster: job.cluster, bootstrap, provider, orders };
                    job.function = CHANGE.into();
                    job.keywords.insert(REQUEST.into(), json!(request));
                    json!(reply)
                }
            };
            self.step(jid, Some(WorkflowChange::MachineJob(sign(&job))));
            self.replica.run(accept_job(job.jid, 1)).unwrap();
            return Some((job.jid, reply));
        }
        panic!("operation {jid} takes steps without making progress");
    }

    /// Starts to create the machines `names`, and stops before the reply to that job arrives.
    fn start_creating(&mut self, names: &[&str]) -> (JobId, (JobId, Value)) {
        let jid = self.start(apply(names));
        let (inspection, reply) = self.open_next_job(jid).unwrap();
        self.answer(inspection, reply);
        (jid, self.open_next_job(jid).unwrap())
    }

    fn step(&mut self, jid: JobId, change: Option<WorkflowChange>) {
        self.propose(Step { workflow: change.map(Box::new), ..empty_step(jid) });
    }

    /// Applies `step` at the current version of its operation.
    fn propose(&mut self, step: Step) {
        let row = self.replica.tables.automation(&step.id).unwrap();
        let step = Step { version: row.version, cursor: row.cursor, ..step };
        self.replica.run(Command::Automation(AutomationCommand::Step(step))).unwrap();
    }

    fn answer(&mut self, job: JobId, value: Value) {
        let outcome = wire_job::Outcome { value, ..outcome("", true) };
        self.replica.record(1, return_parts(job, &outcome));
    }

    fn inspect(&self, served: impl Iterator<Item = MachineId>) -> InspectReply {
        let report = ProviderReport {
            driver: "program".into(),
            profiles: vec!["web".into()],
            listings_lag: true,
            listing: Some(self.listing_error.clone().map_or(Ok(self.instances.clone()), Err)),
        };
        let validate = |id| {
            let enrolment = Some(secret(id).public_key());
            (id, Ok(Validated { provider: "lab".into(), enrolment, notes: Vec::new() }))
        };
        InspectReply {
            providers: [("lab".to_owned(), report)].into(),
            machines: served.map(validate).collect(),
        }
    }

    fn carry_out(&mut self, order: &Order) -> Outcome {
        self.orders.push(order.clone());
        if let Some(forced) = self.forced.get(order.name.as_str()) {
            return forced.clone();
        }

        let has_tag = |instance: &Instance| instance.machine == order.id;
        match &order.change {
            Change::Create { .. } if !self.instances.iter().any(has_tag) => {
                self.instances.push(instance(self.orders.len(), order.id, order.name.as_str()));
            }
            Change::Destroy => {
                return Outcome::Done(
                    self.instances.extract_if(.., |each| has_tag(each)).collect(),
                );
            }
            Change::DestroyDuplicates(ids) => self.instances.retain(|each| !ids.contains(&each.id)),
            Change::Create { .. } | Change::Start | Change::Stop => {}
        }
        Outcome::Done(self.instances.iter().filter(|each| has_tag(each)).cloned().collect())
    }

    /// Presents a key as the minion `name`, with the enrolment secret of the machine `id`.
    fn enrol(&mut self, name: &str, id: MachineId) -> Applied {
        self.replica.run(submit_key(name)).unwrap();
        let proof = secret(id).prove(&minion_id(name), &public_key(name, 0));
        let redeem = EnrolmentCommand::Redeem(minion_id(name), public_key(name, 0), proof);
        self.replica.run(Command::Key(KeyCommand::Enrolment(redeem)))
    }

    /// Enrols the minion of `instance`, and reports its address in the grains.
    fn enrol_instance(&mut self, instance: &Instance) {
        self.enrol(instance.name.as_str(), instance.machine).unwrap();
        let facts = json!({"ipv4": ["127.0.0.1", instance.private_ips[0]]});
        let report = MinionCommand::Facts {
            minion: instance.name.clone(),
            incarnation: 1,
            version: "1".into(),
            facts: facts.as_object().cloned().unwrap().into(),
        };
        self.replica.run(Command::Minion(report)).unwrap();
    }

    fn phase(&self, name: &str) -> Option<MachinePhase> {
        self.replica.tables.machine(&minion_id(name)).map(|machine| machine.phase)
    }

    /// Returns the kinds of the stored orphans, in the order of their names.
    fn orphans(&self) -> Vec<OrphanKind> {
        self.replica
            .tables
            .machines(self.replica.now)
            .orphans
            .iter()
            .map(|each| each.kind)
            .collect()
    }

    fn query(&mut self) -> Operation {
        self.run(json!("query"))
    }
}

#[test]
fn a_machine_is_created_enrols_and_is_destroyed_with_its_key() {
    let mut world = World::new();
    let mut request = apply(&["a"]);
    request["apply"]["wait_ms"] = 60_000.into();
    let creation = world.run(request);
    assert_eq!(statuses(&creation), [TaskStatus::Enrolling]);

    let id = creation.tasks[0].id;
    assert!(world.enrol("other", id).is_err(), "the secret is valid for one name only");
    world.enrol("a", id).unwrap();
    assert_eq!(statuses(&world.drive(creation.jid)), [Changed]);
    assert_eq!(statuses(&world.run(apply(&["a"]))), [Unchanged]);

    assert_eq!(statuses(&world.run(json!({"destroy": ["a"]}))), [Changed]);
    assert_eq!(world.phase("a"), None);
    assert_eq!(world.replica.tables.key(&minion_id("a")), None);

    let is_cloud = |tag: &str| tag.starts_with("salt/cloud/a/");
    let events =
        world.replica.tables.events_after(Cursor::default(), 1000, &is_cloud).unwrap().events;
    let stages: Vec<_> = events.iter().filter_map(|event| event.tag.rsplit('/').next()).collect();
    assert_eq!(stages, ["creating", "requesting", "created", "destroying", "destroyed"]);
}

#[test]
fn the_keys_of_a_stranger_do_not_block_a_new_machine() {
    let mut world = World::new();
    let minion = minion_id("a");
    for number in 0..=DENIED_KEYS_PER_ID_MAX {
        let public_key = public_key(&format!("stranger-{number}"), 0);
        let submit = KeyCommand::Submit { minion: minion.clone(), public_key, source: None };
        world.replica.run(Command::Key(submit)).unwrap();
    }

    let id = world.run(apply(&["a"])).tasks[0].id;
    let own_key = public_key("a", 0);
    let proof = secret(id).prove(&minion, &own_key);
    let redeem = |key| {
        Command::Key(KeyCommand::Enrolment(EnrolmentCommand::Redeem(minion.clone(), key, proof)))
    };
    assert!(world.replica.run(redeem(public_key("a", 1))).is_err(), "the proof is for one key");
    world.replica.run(redeem(own_key)).unwrap();

    assert_eq!(world.replica.tables.key(&minion).unwrap().public_key, own_key);
    assert_eq!(world.phase("a"), Some(MachinePhase::Created));
}

#[test]
fn the_secret_of_a_destroyed_machine_admits_nobody() {
    let mut world = World::new();
    let id = world.run(apply(&["a"])).tasks[0].id;
    world.run(json!({"destroy": ["a"]}));
    world.replica.advance_seconds(15);
    assert!(world.enrol("a", id).is_err());
}

#[test]
fn one_invalid_machine_keeps_all_others_from_being_created() {
    let mut world = World::new();
    world.replica.enrol(&["taken"]);
    let mut request = apply(&["a", "taken", "b"]);
    request["apply"]["machines"][2]["profile"] = "wbe".into();

    let operation = world.run(request);
    assert_eq!(operation.tasks[0].status, Skipped);
    assert_task_failed(&operation, 1, "has a minion key");
    assert_task_failed(&operation, 2, "no cloud minion serves a profile called \"wbe\"");
    assert_eq!(world.orders, []);
}

#[test]
fn a_refused_machine_fails_alone_with_its_dependents_and_keeps_its_tag() {
    let mut world = World::new();
    world.forced.insert("a", Outcome::Refused("quota exceeded".into()));
    let mut request = apply(&["a", "b", "c"]);
    request["apply"]["machines"][2]["requires"] = json!(["a"]);

    let first = world.run(request.clone());
    assert_eq!(statuses(&first), [Failed, Changed, Failed]);
    assert_task_failed(&first, 2, "requires a");

    world.forced.clear();
    let second = world.run(request);
    assert_eq!(statuses(&second), [Changed, Unchanged, Changed]);
    assert_eq!(second.tasks[0].id, first.tasks[0].id);
}

#[test]
fn an_unknown_result_is_in_doubt_for_five_minutes() {
    let mut world = World::new();
    world.forced.insert("a", Outcome::Unknown("no answer".into()));
    let jid = world.run(apply(&["a"])).jid;

    world.forced.insert("a", Outcome::NotListedYet);
    for seconds in [290, 20] {
        world.replica.advance_seconds(seconds);
        world.drive(jid);
    }
    let doubts: Vec<bool> = world.orders.iter().map(|order| order.in_doubt).collect();
    assert_eq!(doubts, [false, true, false]);
}

#[test]
fn an_unavailable_provider_is_given_up_after_ten_attempts() {
    let mut world = World::new();
    world.forced.insert("a", Outcome::Unavailable("HTTP 503".into()));
    let jid = world.start(apply(&["a"]));
    for _ in 0..12 {
        world.drive(jid);
        world.replica.advance_seconds(30);
    }

    assert_task_failed(&world.drive(jid), 0, "gave up after 10 attempts: HTTP 503");
    assert_eq!(world.phase("a"), Some(MachinePhase::CreateFailed));
}

#[test]
fn operations_on_one_machine_run_in_the_order_of_their_start() {
    let mut world = World::new();
    let (creation, (job, reply)) = world.start_creating(&["a"]);
    let again = world.run(apply(&["a"]));
    let destruction = world.run(json!({"destroy": ["a"]}));
    assert_eq!(world.orders.len(), 1);

    world.answer(job, reply);
    world.drive(creation);
    assert!(!world.drive(destruction.jid).is_finished());
    assert_eq!(statuses(&world.drive(again.jid)), [Unchanged]);
    assert_eq!(statuses(&world.drive(destruction.jid)), [Changed]);
    assert_eq!(world.instances, []);
}

#[test]
fn a_name_that_differs_only_in_case_fails_and_the_others_are_not_attempted() {
    let mut world = World::new();
    world.run(apply(&["a"]));

    let operation = world.run(apply(&["A", "b"]));

    assert_task_failed(&operation, 0, "the name differs from machine a only in case");
    let error = &operation.salt_value()["b"]["Error"];
    assert_eq!(error, "not attempted, because another part of the request failed");
}

#[test]
fn an_unusable_inspection_is_explained_in_the_task_and_in_the_event() {
    let mut world = World::new();
    let jid = world.start(apply(&["a"]));
    let (job, _) = world.open_next_job(jid).unwrap();

    world.answer(job, json!(7));

    let expected = format!(
        "cannot look up profile \"web\": job {job} failed on cloud minion hv: the return has an \
         unknown format"
    );
    assert_task_failed(&world.drive(jid), 0, &expected);
    let is_return = |tag: &str| tag == format!("salt/run/{jid}/ret");
    let page = world.replica.tables.events_after(Cursor::default(), 1000, &is_return).unwrap();
    assert_eq!(page.events[0].data["return"], format!("a: {expected}"));
}

#[test]
fn a_machine_whose_destruction_has_failed_is_not_created_again() {
    let mut world = World::new();
    world.run(apply(&["a"]));
    world.forced.insert("a", Outcome::Refused("protected".into()));
    world.run(json!({"destroy": ["a"]}));

    assert_task_failed(&world.run(apply(&["a"])), 0, "the destruction of this machine has failed");
}

#[test]
fn an_unrecorded_instance_blocks_its_name_while_it_exists() {
    let mut world = World::new();
    let id = MachineId::from_bytes([9; 16]);
    let prune = json!({"prune": [id]});
    let jid = world.new_jid();
    let refused = world.replica.run(start_command(jid, prune.clone())).unwrap_err();
    assert!(refused.to_string().contains("no orphan has the id"), "{refused}");

    world.instances.push(instance(9, id, "a"));
    assert_task_failed(&world.run(apply(&["a"])), 0, "run `saltern machine prune` first");

    world.instances.clear();
    assert_eq!(json!(world.run(prune).tasks[0].comment), "the machine is no longer an orphan");
}

#[test]
fn a_failed_listing_is_not_an_empty_one() {
    let mut world = World::new();
    world.run(apply(&["a"]));
    world.replica.advance_seconds(600);
    world.listing_error = Some("wrong key".into());

    assert_eq!(json!(world.query().errors), json!(["cannot list provider lab on hv: wrong key"]));
    assert_eq!(world.orphans(), []);
}

#[test]
fn a_slow_listing_makes_no_orphan_of_what_has_changed_meanwhile() {
    let mut world = World::new();
    world.run(apply(&["old"]));
    let query = world.start(json!("query"));
    let (job, reply) = world.open_next_job(query).unwrap();

    world.run(json!({"destroy": ["old"]}));
    world.answer(job, reply);
    world.drive(query);
    assert_eq!(world.orphans(), []);
}

#[test]
fn each_kind_of_orphan_is_named_and_pruned() {
    let mut world = World::new();
    let mut ids: Vec<_> =
        world.run(apply(&["a", "b", "c"])).tasks.iter().map(|task| task.id).collect();
    ids.push(MachineId::from_bytes([9; 16]));
    world.instances.remove(0);
    world.instances.extend([instance(8, ids[2], "c"), instance(9, ids[3], "d")]);

    // The later instance of c is the one that enrols.
    world.enrol_instance(&instance(8, ids[2], "c"));

    world.replica.advance_seconds(15 * 60);
    world.query();
    use OrphanKind::{Duplicate, Missing, NotEnrolled, Unrecorded};
    assert_eq!(world.orphans(), [Missing, NotEnrolled, Duplicate, Unrecorded]);

    assert_eq!(statuses(&world.run(json!({"prune": ids}))), [Changed; 4]);
    assert_eq!(world.instances, [instance(8, ids[2], "c")]);
    assert_eq!(world.orphans(), []);
}

#[test]
fn a_missing_machine_that_is_listed_again_is_not_pruned() {
    let mut world = World::new();
    let id = world.run(apply(&["a"])).tasks[0].id;
    let hidden = std::mem::take(&mut world.instances);
    world.query();
    assert_eq!(world.orphans(), [], "the listing may still lag");

    world.replica.advance_seconds(301);
    world.query();
    world.instances = hidden;
    assert_eq!(statuses(&world.run(json!({"prune": [id]}))), [Unchanged]);
    assert_eq!(world.instances.len(), 1);
}

#[test]
fn an_unrecorded_instance_is_adopted_instead_of_created_again() {
    let mut world = World::new();
    let id = MachineId::from_bytes([9; 16]);
    world.instances.push(instance(9, id, "a"));

    assert_task_failed(&world.run(apply(&["a"])), 0, "no record of it");
    assert_eq!(statuses(&world.run(json!({"record": [id]}))), [Changed]);
    assert_eq!(statuses(&world.run(apply(&["a"]))), [Unchanged]);
    assert_eq!(world.orders, []);
}

#[test]
fn only_a_second_cancellation_stops_waiting_for_a_running_job() {
    let mut world = World::new();
    let (jid, _) = world.start_creating(&["a"]);

    world.run(json!({"cancel": jid}));
    assert!(!world.drive(jid).is_finished());
    world.run(json!({"cancel": jid}));
    assert_task_failed(&world.drive(jid), 0, "cancelled the operation");
    assert_eq!(world.phase("a"), Some(MachinePhase::CreateFailed));
}

#[test]
fn a_token_needs_its_own_permission_for_each_step() {
    let mut world = World::new();
    let token = ApiToken::from_random([1; 40]);
    let grant = Grant { create_machines: vec!["a".into()], ..Grant::from_role(Role::Operator) };
    let id = token.id;
    let public_key = token.public_key();
    let create = AccessCommand::Create { id, public_key, name: "ci".into(), grant, ttl_ms: 60_000 };
    world.replica.run(Command::Access(create)).unwrap();
    let ci = Actor { name: "ci".into(), role: Role::Operator, token: Some(id) };

    let orphan = MachineId::from_bytes([9; 16]);
    world.instances.push(instance(9, orphan, "b"));
    world.query();
    let query = world.start(json!("query"));
    let others = world.start(apply(&["c"]));
    let jid = world.new_jid();
    for request in [
        apply(&["a", "b"]),
        json!({"destroy": ["a"]}),
        json!({"prune": [orphan]}),
        json!({"record": [orphan]}),
        json!({"cancel": query}),
        json!({"cancel": others}),
    ] {
        let error = world.replica.run_as(ci.clone(), start_command(jid, request)).unwrap_err();
        assert!(error.to_string().contains("not allowed"), "{error}");
    }

    let own_query = world.new_jid();
    world.replica.run_as(ci.clone(), start_command(own_query, json!("query"))).unwrap();
    assert!(world.drive(own_query).is_finished(), "the query of another user does not delay it");

    world.replica.run_as(ci, start_command(jid, apply(&["a"]))).unwrap();
    let (job, reply) = world.open_next_job(jid).unwrap();
    world.replica.run(Command::Access(AccessCommand::Revoke { id })).unwrap();
    world.answer(job, reply);
    assert!(world.drive(jid).has_failed());
    assert_eq!(world.phase("a"), None);
}

#[test]
fn a_recovery_ends_operations_and_keeps_the_rows_of_their_machines() {
    let mut world = World::new();
    let (jid, _) = world.start_creating(&["a"]);
    let recovery = MasterCommand::ForceNewCluster {
        cluster: cluster(),
        ca_certificate_pem: "fresh".into(),
        secret_check: vec![9],
        ca: ca().public_key(),
        master_list: master_list(2, 1, &[(1, "alpha")]),
    };
    world.replica.run(Command::Master(recovery)).unwrap();

    assert_task_failed(&world.drive(jid), 0, "restored or recovered");
    assert_eq!(world.phase("a"), Some(MachinePhase::CreateFailed));
}

#[test]
fn machines_and_operations_survive_a_restart_and_an_archive() {
    let mut world = World::new();
    let finished = world.run(apply(&["a"]));
    world.start_creating(&["b"]);
    let now = world.replica.now;
    let machines = world.replica.tables.machines(now);
    let operations = world.replica.tables.open_machine_operations();

    let storage = &world.storage;
    let mut import = Import::begin(storage.engine.clone(), &storage.dir("imported")).unwrap();
    let export = Export::begin(storage.engine.clone(), &world.replica.tables, &storage.dir("out"));
    let visited = export.unwrap().visit_rows(&mut |table, key, value| {
        import.add_row(table, key, value).unwrap();
        ControlFlow::Continue(())
    });
    visited.unwrap();

    world.replica.tables.flush().unwrap();
    drop(world.replica);
    for tables in [world.storage.open_tables(), import.finish().unwrap()] {
        assert_eq!(tables.machines(now), machines);
        assert_eq!(tables.open_machine_operations(), operations);
        assert_eq!(tables.machine_operation(finished.jid).unwrap(), Some(finished.clone()));
    }
}

#[test]
fn a_cloud_minion_that_has_a_profile_without_its_provider_does_not_serve_it() {
    let mut world = World::new();
    world.replica.enrol(&["aa"]);
    world.replica.run(set_setting("cloud_minions", json!(["aa", "hv"]))).unwrap();
    world.cloud_minions.push(2);
    let mut request = apply(&["a"]);
    request["apply"]["test"] = true.into();
    let jid = world.start(request);
    let (job, reply) = world.open_next_job(jid).unwrap();
    world.answer(job, reply);

    let machines = [(world.drive(jid).tasks[0].id, Err("no such provider".into()))].into();
    let value = json!(InspectReply { machines, providers: BTreeMap::new() });
    let outcome = wire_job::Outcome { value, ..outcome("", true) };
    world.replica.record(2, return_parts(job, &outcome));
    assert_eq!(statuses(&world.drive(jid)), [Changed]);
}

#[test]
fn a_failed_machine_owns_only_the_key_that_its_secret_has_admitted() {
    let mut world = World::new();
    world.forced.extend(["a", "b"].map(|name| (name, Outcome::Refused("quota exceeded".into()))));
    let creation = world.run(apply(&["a", "b"]));
    world.forced.clear();
    world.replica.enrol(&["a"]);
    world.enrol("b", creation.tasks[1].id).unwrap();

    assert_task_failed(&world.run(apply(&["a"])), 0, "has a minion key");
    assert_eq!(statuses(&world.run(json!({"destroy": ["a", "b"]}))), [Changed; 2]);
    let has_key = ["a", "b"].map(|name| world.replica.tables.key(&minion_id(name)).is_some());
    assert_eq!(has_key, [true, false]);
}

#[test]
fn a_destruction_that_finds_no_instance_has_to_be_repeated() {
    let mut world = World::new();
    world.run(apply(&["a"]));
    world.replica.enrol(&["a"]);
    world.instances.clear();

    assert_task_failed(&world.run(json!({"destroy": ["a"]})), 0, "nothing was destroyed");
    assert!(world.replica.tables.key(&minion_id("a")).is_some());
    assert_eq!(statuses(&world.run(json!({"destroy": ["a"]}))), [Changed]);
    assert_eq!(world.replica.tables.key(&minion_id("a")), None);
}

#[test]
fn a_destruction_whose_answer_was_lost_succeeds() {
    let mut world = World::new();
    world.run(apply(&["a"]));
    let jid = world.start(json!({"destroy": ["a"]}));
    let (job, _) = world.open_next_job(jid).unwrap();
    world.answer(job, "interrupted".into());
    world.drive(jid);

    world.replica.advance_seconds(1);
    assert_eq!(statuses(&world.drive(jid)), [Changed]);
}

#[test]
fn a_machine_that_is_never_listed_delays_no_other_and_is_given_up() {
    let mut world = World::new();
    world.forced.insert("a", Outcome::NotListedYet);
    let jid = world.run(apply(&["a", "b"])).jid;
    assert_eq!(statuses(&world.run(json!({"destroy": ["b"]}))), [Changed]);

    for _ in 0..12 {
        world.replica.advance_seconds(30);
        world.drive(jid);
    }
    assert_task_failed(&world.drive(jid), 0, "gave up");
}

#[test]
fn an_oversized_reply_is_not_stored() {
    for pointer in ["/providers/lab/driver", "/providers/lab/listing/Ok/0/id"] {
        let mut world = World::new();
        world.instances.push(instance(9, MachineId::from_bytes([9; 16]), "b"));
        let jid = world.start(apply(&["a"]));
        let (job, mut reply) = world.open_next_job(jid).unwrap();
        *reply.pointer_mut(pointer).unwrap() = "x".repeat(40_000).into();
        world.answer(job, reply);

        assert_task_failed(&world.drive(jid), 0, "more than");
        assert_eq!(world.orphans(), []);
    }
}

#[test]
fn an_operation_ends_if_the_leader_cannot_build_its_job() {
    let mut world = World::new();
    let jid = world.start(apply(&["a"]));
    world.step(jid, None);

    let cause = Cause::of(AutomationId::of_runner(jid));
    let actions = vec![(ActionSource::default(), Action::Fail("too large".into()))];
    let decision = Decision { cause, skipped: None, actions, occurrences: None };
    world.propose(Step { decisions: vec![decision], ..empty_step(jid) });
    assert_eq!(world.drive(jid).errors, ["too large".into()]);
}

#[test]
fn a_malformed_island_or_machine_id_is_refused() {
    let mut world = World::new();
    let mut request = apply(&["a"]);
    request["apply"]["island"] = "my shop".into();
    let jid = world.new_jid();
    let error = world.replica.run(start_command(jid, request)).unwrap_err();
    assert!(error.to_string().contains("invalid island"), "{error}");

    let error = "i-0abc".parse::<MachineId>().unwrap_err();
    assert!(error.to_string().contains("invalid machine id"), "{error}");
}

#[test]
fn a_destruction_waits_for_a_confirmed_instance_that_is_not_listed_yet() {
    let mut world = World::new();
    let id = world.run(apply(&["a"])).tasks[0].id;
    let hidden = std::mem::replace(&mut world.instances, vec![instance(7, id, "a")]);
    world.query();

    let destruction = world.run(json!({"destroy": ["a"]}));
    assert_eq!(statuses(&destruction), [TaskStatus::Waiting]);
    assert_eq!(world.instances, []);

    world.instances = hidden;
    world.replica.now = world.replica.now.plus(Duration::from_secs(10));
    assert_eq!(statuses(&world.drive(destruction.jid)), [Changed]);
    assert_eq!(world.instances, []);
}

#[test]
fn pruning_waits_for_a_duplicate_that_is_not_listed_yet() {
    let mut world = World::new();
    let id = world.run(apply(&["a"])).tasks[0].id;
    let enrolled = instance(7, id, "a");
    let hidden = std::mem::replace(&mut world.instances, vec![enrolled.clone()]);
    world.enrol_instance(&enrolled);
    world.query();

    let pruning = world.start(json!({"prune": [id]}));
    let (inspection, listed) = world.open_next_job(pruning).unwrap();
    world.answer(inspection, listed);
    let (change, remaining) = world.open_next_job(pruning).unwrap();

    // A listing ends the doubt before the reply of the job that has missed the duplicate arrives.
    world.instances.extend(hidden);
    world.query();
    world.answer(change, remaining);
    assert_eq!(statuses(&world.drive(pruning)), [TaskStatus::Waiting]);
    assert_eq!(world.orphans(), [OrphanKind::Duplicate]);

    world.replica.now = world.replica.now.plus(Duration::from_secs(10));
    assert_eq!(statuses(&world.drive(pruning)), [Changed]);
    assert_eq!(world.instances, [enrolled]);
    assert_eq!(world.orphans(), []);
}

#[test]
fn stopping_waits_for_an_instance_that_is_not_listed_until_the_doubt_ends() {
    let mut world = World::new();
    let id = world.run(apply(&["a"])).tasks[0].id;
    world.instances = vec![instance(7, id, "a")];

    let stopping = world.run(json!({"stop": ["a"]}));
    assert_eq!(statuses(&stopping), [TaskStatus::Waiting]);

    world.replica.advance_seconds(5 * 60);
    assert_eq!(statuses(&world.drive(stopping.jid)), [Changed]);
}

#[test]
fn a_duplicate_that_is_listed_during_a_creation_or_a_stop_stays_reported() {
    for is_stop in [false, true] {
        let mut world = World::new();
        let (mut jid, (mut change, mut reply)) = world.start_creating(&["a"]);
        if is_stop {
            world.answer(change, reply);
            world.drive(jid);
            world.query();
            jid = world.start(json!({"stop": ["a"]}));
            (change, reply) = world.open_next_job(jid).unwrap();
        }

        world.instances.push(instance(7, world.instances[0].machine, "a"));
        world.query();
        world.answer(change, reply);

        let operation = world.drive(jid);
        assert!(operation.tasks[0].comment.is_some(), "{operation:?}");
        assert_eq!(world.orphans(), [OrphanKind::Duplicate]);
    }
}

#[test]
fn a_listing_during_a_destruction_reports_the_duplicate_that_survives_it() {
    let mut world = World::new();
    let id = world.run(apply(&["a"])).tasks[0].id;
    let destruction = world.start(json!({"destroy": ["a"]}));
    let (change, destroyed) = world.open_next_job(destruction).unwrap();

    world.instances.push(instance(7, id, "a"));
    let query = world.start(json!("query"));
    let (inspection, listed) = world.open_next_job(query).unwrap();
    world.answer(change, destroyed);
    assert_eq!(statuses(&world.drive(destruction)), [Changed]);
    world.answer(inspection, listed);
    world.drive(query);

    assert_eq!(world.orphans(), [OrphanKind::Unrecorded]);
}

#[test]
fn a_duplicate_that_is_listed_only_after_the_destruction_is_an_orphan() {
    let mut world = World::new();
    let id = world.run(apply(&["a"])).tasks[0].id;
    assert_eq!(statuses(&world.run(json!({"destroy": ["a"]}))), [Changed]);

    world.replica.advance_seconds(600);
    world.instances.push(instance(7, id, "a"));
    world.query();

    assert_eq!(world.orphans(), [OrphanKind::Unrecorded]);
}

#[test]
fn a_key_that_arrives_just_after_its_machine_was_destroyed_is_refused() {
    let mut world = World::new();
    world.run(apply(&["a"]));
    world.run(json!({"destroy": ["a"]}));
    assert!(world.replica.run(submit_key("a")).is_err());

    world.replica.advance_seconds(15);
    world.replica.run(submit_key("a")).expect("another host may take the name");
}

#[test]
fn a_confirmed_jump_of_the_clocks_gives_up_on_no_job_and_no_enrolment() {
    let mut world = World::new();
    compare(&mut world.replica, YEAR);
    let enrolling = world.run(apply(&["a"])).jid;
    let (creating, _) = world.start_creating(&["b"]);

    confirm(&mut world.replica, YEAR).unwrap();

    for jid in [enrolling, creating] {
        assert!(world.replica.tables.next_machine_step(jid, world.replica.now).is_none());
    }
    assert_eq!(world.orphans(), []);
}

#[test]
fn a_confirmed_jump_of_the_clocks_ends_no_doubt() {
    let mut world = World::new();
    compare(&mut world.replica, YEAR);
    world.forced.insert("a", Outcome::Unknown("no answer".into()));
    let jid = world.run(apply(&["a"])).jid;

    confirm(&mut world.replica, YEAR).unwrap();
    world.drive(jid);

    let doubts: Vec<bool> = world.orders.iter().map(|order| order.in_doubt).collect();
    assert_eq!(doubts, [false, true]);
}
