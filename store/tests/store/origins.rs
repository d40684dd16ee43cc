//! Tests every origin of jobs against the authoriser, for both kinds of minion.
//!
//! The state machine decides whether a job opens. The gateway then decides with
//! [`check_for_stock`] whether a stock minion gets it.

use crate::access::create_token;
use crate::orchestrations::{first_change, start_command, step_command};
use crate::recorded_log::{Recorder, access_rules, user};
use crate::rollouts;
use crate::world::{TestStorage, minion_id, sign};
use saltern_store::command::{AccessCommand, AutomationCommand, Command, JobCommand, LoginOwner};
use saltern_wire::access::{Actor, ApiToken, Role};
use saltern_wire::authoriser::check_for_stock;
use saltern_wire::automation::rollout::RolloutAction;
use saltern_wire::automation::step::Action;
use saltern_wire::automation::{self, AutomationId};
use saltern_wire::catalog::{self, Entry, Runner};
use saltern_wire::event::Cause;
use saltern_wire::job::Job;
use saltern_wire::plan::APPLY_PLAN;
use saltern_wire::{Value, parameters};
use serde_json::json;

/// A caller that chooses its calls, and whose permissions can be limited.
#[derive(Debug, Clone, Copy)]
enum Origin {
    Token,
    User,
    Rule,
    Schedule,
    Orchestration,
    Rollout,
    Peer,
}

/// The kinds of minion that get a job.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Reaches {
    Neither,
    OnlyNative,
    Both,
}

const ORIGINS: [Origin; 7] = [
    Origin::Token,
    Origin::User,
    Origin::Rule,
    Origin::Schedule,
    Origin::Orchestration,
    Origin::Rollout,
    Origin::Peer,
];

/// Checks what becomes of the command `line` from each origin that may run the globs `functions`.
/// Also checks that every origin with full control may run it on both kinds of minion.
#[track_caller]
fn check(functions: &str, line: &str, expected: Reaches) {
    let limited: Vec<&str> = functions.split(' ').collect();
    for origin in ORIGINS {
        assert_eq!(submit(origin, &limited, line), expected, "{origin:?}: {line}");
        assert_eq!(submit(origin, &["*"], line), Reaches::Both, "{origin:?} with `*`: {line}");
    }
}

/// Submits `line` to a new cluster, in which `origin` may run the globs `functions`.
fn submit(origin: Origin, functions: &[&str], line: &str) -> Reaches {
    let storage = TestStorage::memory();
    let mut recorder = Recorder::new(&storage);
    let job = Job { may_run_anything: functions == ["*"], ..recorder.job(line) };

    propose(&mut recorder, origin, functions, job.clone());

    if !recorder.is_waiting(job.jid) {
        Reaches::Neither
    } else if job.may_run_anything || check_for_stock(&job.invocation()).is_ok() {
        Reaches::Both
    } else {
        Reaches::OnlyNative
    }
}

/// Gives `origin` the permission for `functions`, and proposes `job` in its name.
fn propose(recorder: &mut Recorder, origin: Origin, functions: &[&str], job: Job) {
    // A rollout starts only if its starter may apply a plan and check the result.
    let mut granted = functions.to_vec();
    if matches!(origin, Origin::Rollout) && functions != ["*"] {
        granted.extend([APPLY_PLAN, "state.check"]);
    }

    let permissions = format!("functions: {granted:?}, targets: ['*'], runners: ['*']");
    let rules = access_rules(&permissions);
    let grant = rules.grant_for(&user()).unwrap();
    recorder.propose(None, create_token(1, "ci", grant, 3_600_000)).unwrap();
    let token = Some(ApiToken::from_random([1; 40]).id);
    let ci = Actor { name: "ci".into(), role: Role::Operator, token };

    let open = |job: &Job| Command::Job(JobCommand::Open { job: sign(job) });
    let allow = json!({ "functions": functions });
    match origin {
        Origin::Token => drop(recorder.propose(Some(&ci), open(&job))),
        Origin::User => {
            let log_in = AccessCommand::LogIn { owner: LoginOwner::User(user()), login: None };
            recorder.propose(None, Command::Access(AccessCommand::SetRules { rules })).unwrap();
            recorder.propose(None, Command::Access(log_in)).unwrap();

            let ann = Actor { name: user().name(), token: Some(user().token_id()), ..ci };
            drop(recorder.propose(Some(&ann), open(&job)));
        }
        Origin::Rule => {
            let rule = json!({ "files": "a.sls", "from": "web1", "allow": allow });
            take_step(recorder, &json!({ "reactor": [{ "shop": rule }] }), job);
        }
        Origin::Schedule => {
            let entry = json!({ "function": "test.ping", "tgt": "*", "hours": 1, "allow": allow });
            take_step(recorder, &json!({ "schedule": { "shop": entry } }), job);
        }
        Origin::Orchestration => {
            let id = recorder.new_jid();
            recorder.propose(Some(&ci), start_command(id)).unwrap();

            let cause = Some(recorder.replica.tables.workflow(id).unwrap().cause("ping"));
            let version = recorder.replica.tables.workflows()[0].version;
            let change = first_change(&Job { cause, ..job });
            recorder.propose(None, step_command(id, version, change)).unwrap();
        }
        Origin::Rollout => {
            let id = recorder.new_jid();
            recorder.propose(Some(&ci), rollouts::start(id, &[1])).unwrap();

            let cause = Some(recorder.replica.tables.workflow(id).unwrap().cause("wave 1"));
            let version = recorder.replica.tables.workflows()[0].version;
            let job = Job { cause, batched: true, targets: [1].into_iter().collect(), ..job };
            let action = RolloutAction::OpenJob(Some(sign(&job)));
            recorder.propose(None, rollouts::step(id, version, action)).unwrap();
        }
        Origin::Peer => {
            let regexes: Vec<_> = functions.iter().map(|glob| glob.replace('*', ".*")).collect();
            push(recorder, &json!({ "peer": { "web1": regexes } }));
            drop(recorder.propose(None, open(&Job { peer: Some(minion_id("web1")), ..job })));
        }
    }
}

fn push(recorder: &mut Recorder, config: &Value) {
    let definitions = automation::parse(config).unwrap();
    recorder.automate(None, AutomationCommand::Push { definitions, based_on: None }).unwrap();
}

/// Defines the automation `shop` with `config`, and lets it open `job`.
fn take_step(recorder: &mut Recorder, config: &Value, job: Job) {
    push(recorder, config);

    let shop = AutomationId("shop".into());
    let cause = Cause::of(shop.clone());
    let job = sign(&Job { cause: Some(cause.clone()), ..job });
    recorder.step(&shop, cause, vec![Action::OpenJob { job, batch: None }]);
}

#[test]
fn every_origin_gets_the_same_decisions_for_both_kinds_of_minion() {
    use Reaches::{Both, Neither, OnlyNative};

    for (functions, line, expected) in [
        // Declared values, and values beyond a declaration.
        ("service.*", "service.restart nginx", Both),
        ("service.*", "service.restart a;id", Neither),
        ("archive.*", "archive.tar xzf /tmp/a.tgz", OnlyNative),
        // Undeclared parameters and functions.
        ("event.*", "event.fire_master {} a/b", Both),
        ("event.*", r#"event.fire_master {} a/b preload={"cmd":"_mine"}"#, Neither),
        ("state.apply", "state.apply localconfig=/tmp/minion", Neither),
        ("test.get_opts", "test.get_opts", Neither),
        // Functions without a row.
        ("custom.deploy", "custom.deploy shop", Both),
        ("custom.*", "custom.deploy shop", Neither),
        ("test.*", "test.opts_pkg", Neither),
        // Nested calls.
        ("mine.* network.*", "mine.send network.ip_addrs cidr=10.0.0.0/8", Both),
        ("mine.* event.*", "mine.send event.send tag=a preload={}", Neither),
        ("mine.* schedule.* test.*", "mine.send schedule.add a function=test.ping", OnlyNative),
        ("mine.* schedule.* test.*", "mine.send schedule.add a function=cmd.run", Neither),
    ] {
        check(functions, line, expected);
    }
}

#[test]
fn an_undeclared_parameter_of_a_new_function_is_refused_to_every_limited_caller() {
    const ROWS: &[Entry] = &[
        Entry {
            name: "later.greet",
            parameters: parameters!("name @word, loudly=False"),
            runner: Runner::Module,
            flags: &[],
        },
        Entry { name: "later.show", parameters: &[], runner: Runner::Module, flags: &[] },
    ];

    catalog::MODULES.with_rows(&[ROWS], || {
        for functions in ["later.*", "later.greet later.show"] {
            check(functions, "later.greet ann", Reaches::Both);
            check(functions, "later.greet ann loudly=True", Reaches::Neither);
            check(functions, "later.greet ann True", Reaches::Neither);
            check(functions, "later.show", Reaches::Neither);
        }
    });
}
