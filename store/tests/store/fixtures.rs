//! Tests against frozen encodings. Data that a released version has written must stay readable
//! forever, so these fixtures of 0.1.0 never change.
//!
//! They hold realistic values, and the tests check their meaning. `jepsen/formats` has generated
//! fixtures of every command and row, including those of later versions.

use crate::world::{
    START_MICROS, TestReplica, TestStorage, accept_job, accept_key, affirm, bootstrap_at, ca,
    cluster, current_file_content, delete_key, deliver, digest, fingerprint, job, master_list,
    minion_id, outcome, public_key, record_return, reject_key, report_grains, report_mine,
    return_parts, set_setting, sign, submit_key, test_data_path,
};
use saltern_model::automation::reaction::{ActionSource, SkipReason};
use saltern_model::automation::runner::{RunnerAction, RunnerWork};
use saltern_model::automation::step::{Action, Decision};
use saltern_model::automation::{self, AutomationId, Step};
use saltern_store::command::ProposedEvent;
use saltern_store::command::{
    AutomationCommand, Command, EventCommand, JobCommand, KeyCommand, MasterCommand, MinionCommand,
    MinionEvents, Proposal,
};
use saltern_store::webhook::{DeliveryDigest, WebhookCommand};
use saltern_store::{Snapshots, StoreHealth};
use saltern_wire::event::{Cause, Cursor};
use saltern_wire::job::Job;
use saltern_wire::minion_event::{MinionEvent, NumberedEvent};
use saltern_wire::runner::{KeyChange, RunnerCall};
use saltern_wire::{JobId, LogicalTime, MasterId, Ordinal, RequestId};
use serde_json::json;

/// The feature level at which the fixtures were written.
const LEVEL: u32 = 1;

/// Returns samples of commands, each with the name of its fixture file, which holds the
/// command's stored encoding.
///
/// Minions are given by number. Pairs such as `(7, 3)` are mine stamps: the minion's incarnation
/// and a counter. `master_list` takes a generation, a version and the masters.
pub fn sample_commands() -> Vec<(&'static str, Command)> {
    let opened = LogicalTime::from_unix_micros(START_MICROS);
    let jid = JobId::mint(opened, 1);
    let secret_hash = [5; 32];
    assert_eq!(cluster().to_string(), "07".repeat(16), "the fixtures are made from fixed names");

    let mut commands = vec![
        ("tick", Command::Tick),
        ("key_submit", submit_key("web1")),
        ("key_accept", accept_key("web1")),
        ("key_reject", reject_key("web1")),
        ("key_delete", delete_key("web1")),
        ("minion_facts", report_grains("web1", 7, "debian")),
        (
            "job_open",
            Command::Job(JobCommand::Open { job: sign(&job(opened, 1, &[1, 2, 70_000], 60_000)) }),
        ),
        ("job_accept", accept_job(jid, 2)),
        ("job_record", record_return(2, return_parts(jid, &outcome("true", true)))),
        ("job_deliver", deliver(jid, 1, 2)),
        ("mine_report", report_mine(2, "network.ip_addrs", Some(json!(["10.0.0.2"])), (7, 3))),
        ("mine_affirm", affirm(2, "network.ip_addrs", (7, 3), (7, 4))),
        ("master_bootstrap", bootstrap_at(LEVEL)),
        (
            "master_token",
            Command::Master(MasterCommand::Token { secret_hash, ttl_ms: 3_600_000, uses: 2 }),
        ),
        (
            "master_join",
            Command::Master(MasterCommand::Join {
                secret_hash,
                name: "beta".into(),
                public_key: public_key("beta", 0),
            }),
        ),
        (
            "master_list",
            Command::Master(MasterCommand::MasterList {
                master_list: master_list(1, 2, &[(1, "alpha"), (2, "beta")]),
            }),
        ),
        (
            "master_rejoin",
            Command::Master(MasterCommand::Rejoin {
                former_id: MasterId(2),
                name: "beta".into(),
                public_key: public_key("beta", 1),
            }),
        ),
        (
            "master_force_new_cluster",
            Command::Master(MasterCommand::ForceNewCluster {
                cluster: cluster(),
                ca_certificate_pem: "-----BEGIN CERTIFICATE-----".into(),
                secret_check: vec![4, 5, 6],
                ca: ca().public_key(),
                master_list: master_list(2, 1, &[(1, "alpha")]),
            }),
        ),
        ("settings_set", set_setting("keep_jobs_seconds", json!(3600))),
    ];
    commands.extend(sample_event_commands());
    let (scheduled_run, _) = crate::scheduled_runs::report(opened, Ordinal(2), Ordinal(2), 7);
    commands.push(("minion_scheduled_run", scheduled_run));
    commands.extend(sample_automation_commands(opened));
    commands.extend(sample_schedule_commands());
    commands.extend(crate::rollouts::sample_commands(jid));
    commands.extend(crate::orchestrations::sample_commands(opened));
    commands
}

fn sample_event_commands() -> [(&'static str, Command); 3] {
    let data = json!({ "version": "1.4" });
    let event = MinionEvent::new("deployed", data.clone());
    let events =
        vec![ProposedEvent::new(NumberedEvent { number: 7, age_ms: 5, event }, &minion_id("web2"))];
    let calls = vec![MinionEvents { minion: Ordinal(2), events, throttled: false, copy: None }];
    let delivery = WebhookCommand::Deliver {
        name: "github".into(),
        version: 4,
        delivery: Some(DeliveryDigest::of(b"1")),
        suffix: "push".into(),
        data: data.clone().into(),
    };

    [
        (
            "event_send",
            Command::Event(EventCommand::Send { tag: "deploy".into(), data: data.into() }),
        ),
        ("minion_events", Command::Minion(MinionCommand::Events { calls })),
        ("webhook_deliver", Command::Webhook(delivery)),
    ]
}

/// Returns samples of the commands on schedules.
fn sample_schedule_commands() -> [(&'static str, Command); 3] {
    let config = json!({ "schedule": {
        "nightly": {
            "function": "state.apply", "tgt": "web*", "batch": 2, "cron": "0 2 * * *", "splay": 60,
            "timezone": "UTC", "missed": "all", "catch_up": "2h", "metadata": { "team": "shop" },
        },
        "files": {
            "function": "fileserver.update", "minutes": 5,
            "range": { "start": "8:00", "end": "17:00" },
        },
    }});
    let definitions = automation::parse(&config).unwrap();

    let id = AutomationId("nightly".into());
    let cause = Cause {
        rule: id.clone(),
        event: Cursor::default(),
        tag: String::new(),
        earlier_rules: Vec::new(),
        calls: Vec::new(),
        due_ms: Some(7),
        metadata: None,
        step: None,
        payer: None,
    };
    let run = Decision {
        cause,
        skipped: None,
        actions: vec![(ActionSource::default(), Action::Fail("broken".into()))],
        occurrences: Some(automation::schedule::Occurrences::one(7)),
    };

    [
        ("schedule_push", AutomationCommand::Push { definitions, based_on: None }),
        ("schedule_run", AutomationCommand::RunSchedule(Box::new(run))),
        ("schedule_reset", AutomationCommand::ResetSchedule(id)),
    ]
    .map(|(name, command)| (name, Command::Automation(command)))
}

/// Returns samples that contain every kind of definition, action and runner call.
fn sample_automation_commands(opened: LogicalTime) -> [(&'static str, Command); 7] {
    let config = json!({
        "reactor": [{ "shop": {
            "files": ["a.sls"], "from": "web*", "once_within": "5m", "max_age": "1h",
            "recursive": true, "allow": { "keys": "web*", "urls": "https://example.com/" },
        }}],
        "reactor_phases": { "grow": {
            "values": { "load": { "tag": "load", "key": "1m", "fresh": "1m" } },
            "phases": {
                "calm": [{ "when": "load|sum > 4", "for": "2m", "do": "b.sls", "to": "busy" }],
                "busy": [{ "event": "up", "to": "calm" }, { "after": "1h", "to": "calm" }],
            },
        }},
        "presence_events": true,
    });
    let definitions = automation::parse(&config).unwrap();

    let id = AutomationId("shop".into());
    let event = Cursor { revision: 30, position: 1 };
    let earlier_rules = vec![AutomationId("grow".into())];
    let cause = Cause {
        rule: id.clone(),
        event,
        tag: "shop".into(),
        earlier_rules,
        calls: Vec::new(),
        due_ms: None,
        metadata: None,
        step: None,
        payer: None,
    };
    let call = |slot: u64, function: &str, work: RunnerWork| RunnerAction {
        jid: JobId::mint(opened, slot),
        call: RunnerCall { function: function.into(), ..RunnerCall::default() },
        work,
    };

    let ping = Job { cause: Some(cause.clone()), ..job(opened, 4, &[2], 60_000) };
    let keys = vec![(minion_id("web3"), fingerprint("web3"))];
    let accept = RunnerWork::Keys { change: KeyChange::Accept, keys };
    let send = RunnerWork::SendEvent { tag: "done".into(), data: json!({}).into() };
    let source =
        ActionSource { file: "a.sls".into(), id: Some("a".into()), ..ActionSource::default() };
    let actions = Vec::from(
        [
            Action::OpenJob { job: sign(&ping), batch: None },
            Action::Runner(Box::new(call(5, "key.accept", accept))),
            Action::Runner(Box::new(call(6, "event.send", send))),
            Action::SendEvent { tag: "salt/reactor/grow/phase".into(), data: json!({}).into() },
            Action::FinishRunner(Ok(json!(true).into())),
            Action::Fail("broken".into()),
        ]
        .map(|action| (source.clone(), action)),
    );
    let step = Step {
        id: id.clone(),
        // This is the log index at which `populated` pushes the definitions.
        version: 25,
        cursor: event,
        memory: [("web1".into(), Some(json!(7).into())), ("web2".into(), None)].into(),
        workflow: None,
        decisions: vec![
            Decision {
                cause: cause.clone(),
                skipped: Some(SkipReason::Gap),
                actions: Vec::new(),
                occurrences: None,
            },
            Decision { cause: cause.clone(), skipped: None, actions, occurrences: None },
        ],
    };
    let actions = vec![(source, Action::Fail("still broken".into()))];
    let offline = ("20261123000000000001".parse().unwrap(), Ordinal(1));

    [
        ("automation_push", AutomationCommand::Push { definitions, based_on: Some(0) }),
        ("automation_step", AutomationCommand::Step(step)),
        ("automation_retry", AutomationCommand::Retry { id: id.clone(), cause, actions }),
        ("automation_run", AutomationCommand::Run(call(7, "test.sleep", RunnerWork::Start))),
        ("automation_cursors", AutomationCommand::MoveCursors(vec![(id.clone(), 25, event)])),
        ("automation_offline", AutomationCommand::ExpireOffline(vec![offline])),
        ("automation_pause", AutomationCommand::SetPaused { id, paused: true }),
    ]
    .map(|(name, command)| (name, Command::Automation(command)))
}

/// Writes the fixture `path` if it does not exist and `UPDATE_FIXTURES` is set.
fn record_if_missing(path: &std::path::Path, content: impl FnOnce() -> Vec<u8>) {
    if !path.exists() && std::env::var_os("UPDATE_FIXTURES").is_some() {
        std::fs::write(path, content()).unwrap();
    }
}

#[test]
fn proposals_of_earlier_versions_are_read() {
    // These samples need a cloud minion, a stock minion or a token, which `populated` lacks.
    let start = LogicalTime::from_unix_micros(START_MICROS);
    let mut others = crate::machines::sample_commands(start);
    others.extend(crate::gateway::sample_commands(start));
    others.extend(crate::logins::sample_commands());
    others.push(("minion_template_answers", crate::template_answers::report(Ordinal(2), "4")));
    others.push(("minion_last_good", crate::last_good::report(1, 0)));

    for (name, command) in sample_commands().into_iter().chain(others) {
        let request = Some(RequestId::from_bytes([0xaa; 16]));
        let stamp = LogicalTime::from_unix_micros(START_MICROS);
        let proposal =
            Proposal { request, by: MasterId(3), stamp, command, actor: None, api_response: None };
        let path = test_data_path("fixtures").join(format!("proposal-1-{name}.bin"));
        record_if_missing(&path, || saltern_wire::encode(&proposal));

        let frozen =
            std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        assert_eq!(saltern_wire::decode::<Proposal>(&frozen).unwrap(), proposal, "{name}");
    }
}

/// Creates a replica with a row in nearly every table.
fn populated(storage: &TestStorage) -> TestReplica {
    let mut replica = TestReplica::new(storage);
    replica.run(bootstrap_at(LEVEL)).unwrap();
    replica.enrol(&["web1", "web2"]);
    replica.run(submit_key("web3")).unwrap();

    // A second key for an accepted minion is stored as denied.
    replica
        .run(Command::Key(KeyCommand::Submit {
            minion: minion_id("web1"),
            public_key: public_key("web1", 1),
            source: None,
        }))
        .unwrap();

    // Apply the sample commands, except those that would undo or repeat the others.
    let skipped = [
        "master_bootstrap",
        "master_rejoin",
        "mine_affirm",
        "master_force_new_cluster",
        "job_deliver",
        "automation_cursors",
        "minion_scheduled_run",
        "schedule_push",
        "schedule_run",
        "schedule_reset",
    ];
    for (_, command) in sample_commands().into_iter().filter(|(name, _)| !skipped.contains(name)) {
        let item = replica
            .request_entry(Some(RequestId::from_bytes([replica.next_index as u8; 16])), command);
        replica.tables.apply(&[item]).unwrap();
    }
    let reactions = replica.tables.reactions_of(&AutomationId("shop".into()), None, 1).unwrap();
    assert_eq!(reactions.len(), 1, "the sample step names another version than its rule has");

    // Add an incomplete return, two conflicting returns, and a return for an unknown job.
    replica.enrol(&["web1"]);
    let jid = replica.open_job(9, &[2, 3]);
    replica.run(accept_job(jid, 2)).unwrap();
    let long = return_parts(jid, &outcome(&"x".repeat(300_000), true));
    replica.run(record_return(2, long[..1].to_vec())).unwrap();
    replica.run(record_return(3, return_parts(jid, &outcome("one", true)))).unwrap();
    replica.run(record_return(3, return_parts(jid, &outcome("two", true)))).unwrap();
    replica
        .run(record_return(
            2,
            return_parts(JobId::mint(LogicalTime::ZERO, 3), &outcome("orphan", true)),
        ))
        .unwrap();
    replica
}

/// Checks compatibility with the stored checkpoint `state-1.bin`.
#[test]
fn tables_of_an_earlier_version_are_read_with_the_same_content() {
    let source = TestStorage::memory();
    let storage = TestStorage::memory();
    let replica = populated(&source);
    let path = test_data_path("fixtures").join("state-1.bin");
    let live = storage.dir("state").join("state-1");

    record_if_missing(&path, || {
        let dir = source.dir("snapshots");
        let snapshots = Snapshots::open(source.engine.clone(), &dir, StoreHealth::new()).unwrap();
        let manifest = snapshots.create(&replica.tables).unwrap().manifest.clone();
        snapshots.read_chunk(&manifest.id, &manifest.files[0].name, 0, 1 << 24).unwrap()
    });

    // Open the frozen file as a replica's tables, and compare them with the freshly built ones.
    let frozen = std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    storage.engine.append_file(&live.join("tables"), &frozen).unwrap();
    storage
        .engine
        .replace_file(&storage.dir("state").join("CURRENT"), &current_file_content(1))
        .unwrap();
    let tables = storage.open_tables();
    assert_eq!(tables.position(), replica.tables.position());
    assert_eq!(tables.counts(), replica.tables.counts());
    assert_eq!(tables.master_list(), replica.tables.master_list());
    for jid in replica.tables.jobs(None, 99, false).unwrap().iter().map(|job| job.jid) {
        assert_eq!(tables.job(&jid).unwrap(), replica.tables.job(&jid).unwrap());
        assert_eq!(tables.returns(&jid).unwrap(), replica.tables.returns(&jid).unwrap());
        assert_eq!(tables.progress(&jid).unwrap(), replica.tables.progress(&jid).unwrap());
    }

    // As long as the format has not changed, the same commands produce the same bytes.
    assert_eq!(digest(&tables), digest(&replica.tables));
}
