//! Tests of the work that each state of an orchestration asks for, and of its result.

use super::results::Absence;
use super::*;
use saltern_model::access::Grant;
use saltern_model::event::Event;
use saltern_render::orchestrations::{CompileRequest, Source};
use saltern_sls::run::{Run, StateRunOptions};
use saltern_wire::LogicalTime;
use saltern_wire::fetch::Revisions;
use saltern_wire::job::{Outcome as JobOutcome, OutcomeKind};
use serde_json::json;

fn jid() -> JobId {
    JobId::mint(LogicalTime::ZERO, 0)
}

/// Compiles the declarations `high`, with the pillar `{"port": 80}`.
fn compile(high: Value) -> Low {
    let mut request = CompileRequest::new(Source::High(high), Revisions::default(), Grant::admin());
    request.pillar.insert("port".into(), 80.into());
    request.compile_without_files().expect("it compiles")
}

/// Returns the declaration of the state `a`, which calls `function` with `arguments`.
fn declare(function: &str, arguments: &Value) -> Value {
    let arguments = arguments.as_object().expect("a mapping").iter();
    let items: Vec<Value> = arguments.map(|(name, value)| json!({ name: value })).collect();
    json!({"a": { function: items }})
}

fn surroundings<'a>(minion: Option<&'a str>, pillar: &'a Map) -> Surroundings<'a> {
    Surroundings { minion, pillar, pillarenv: None, random: 0, is_automatic: false }
}

/// Runs `high` with the orchestration minion `helper`, and returns the results of its states.
/// `perform` stands in for the engine.
fn run(high: Value, test: bool, mut perform: impl FnMut(Work) -> Finished) -> Vec<StateResult> {
    let pillar = Map::new();
    let surroundings = surroundings(Some("helper"), &pillar);
    let low = compile(high);
    check(&low, &surroundings).expect("the states are valid");

    let mut run = Run::new(low, StateRunOptions { test, ..StateRunOptions::default() });
    while let Some(call) = run.next(Duration::ZERO) {
        let state = Arc::clone(run.current().expect("a state"));
        let work = prepare(&call, &state, &surroundings);
        let outcome = if let Work::Done(outcome) = work {
            outcome
        } else {
            conclude(&call, &state, &surroundings, perform(work))
        };

        assert!(serde_json::to_string(&outcome).expect("JSON").len() <= RESULT_BYTES_MAX);
        run.handle(outcome);
    }
    run.finished().iter().map(|finished| finished.report.clone()).collect()
}

/// Runs one state whose work ends as `finished`. Returns that work and the state's result.
fn run_one(function: &str, arguments: Value, finished: Finished) -> (Work, StateResult) {
    let mut finished = Some(finished);
    let mut asked = None;
    let mut results = run(declare(function, &arguments), false, |work| {
        asked = Some(work);
        finished.take().expect("the state needs one piece of work")
    });
    (asked.expect("the state needs work"), results.remove(0))
}

/// Runs one state that must need no work, and returns its result.
fn run_in_place(function: &str, arguments: Value, test: bool) -> StateResult {
    run(declare(function, &arguments), test, |work| panic!("unexpected {work:?}")).remove(0)
}

fn request_of(work: Work) -> SubmitJobRequest {
    let Work::Job { request, .. } = work else { panic!("{work:?} is not a job") };
    *request
}

/// Returns the end of a job with these returns, as `(minion, retcode, value)`, and missing minions.
fn ended(returns: &[(&str, i32, Value)], missing: &[(&str, Absence)]) -> Finished {
    let mut results = JobResults::new(jid());
    for (minion, retcode, value) in returns.iter().cloned() {
        let kind = OutcomeKind::Finished;
        let outcome = JobOutcome { kind, success: retcode == 0, retcode, value, duration_ms: 1 };
        results.add_return(minion, outcome);
    }
    for (minion, absence) in missing {
        results.add_missing(minion, *absence);
    }
    Finished::Job(results)
}

/// Returns the return of a state run with the one state `a`.
fn states(result: bool, changes: Value) -> Value {
    json!({"test_|-a_|-a_|-nop": {
        "__id__": "a", "result": result, "changes": changes, "comment": "Done",
    }})
}

#[test]
fn invalid_states_are_named_before_any_state_runs() {
    let job = |name: &str, value: Value| json!({"name": "test.ping", "tgt": "*", name: value});
    let wait = |name: &str, value: Value| json!({"id_list": ["web-1"], name: value});
    let runner = |name: &str| json!({ "name": name });
    let many: Value = (0..65).map(|number| (number.to_string(), Value::Null)).collect();

    for (function, arguments, expected) in [
        ("salt.stat", json!({}), "there is no such function; use salt.state"),
        ("salt.state", json!({"sls": "b"}), "missing required argument tgt"),
        ("salt.state", job("slss", json!("b")), "\"slss\"; the function's arguments are name"),
        ("salt.state", job("allow_fail", json!("few")), "allow_fail must be an integer"),
        ("salt.function", job("ssh", json!(true)), "name the minion that runs `ssh: True`"),
        (
            "salt.state",
            json!({"tgt": "*", "sls": "b", "ssh": true, "batch": 1}),
            "argument batch is not supported with `ssh: True`",
        ),
        (
            "salt.state",
            json!({"tgt": "a:b", "sls": "b", "ssh": true, "tgt_type": "grain"}),
            "a roster cannot be matched by the tgt_type",
        ),
        ("salt.function", job("ret_config", json!("b")), "define a second returner"),
        ("salt.function", job("fail_function", json!("a.b")), "make the function itself fail"),
        ("salt.function", job("name", json!("ping")), "invalid function name"),
        ("salt.function", job("tgt", json!(["b"])), "tgt is a list; add `tgt_type: list`"),
        ("salt.function", job("tgt_type", json!("range")), "range"),
        ("salt.function", job("batch", json!("some")), "invalid batch size"),
        ("salt.function", job("deadline", json!(0)), "a deadline of 0 would fail the state"),
        ("salt.function", job("deadline", json!("soon")), "argument deadline: invalid duration"),
        ("salt.function", job("runas", json!("www")), "would not reach the function that this"),
        ("salt.function", job("onlyif", json!("true")), "config set orchestration_minion ID"),
        ("salt.function", job("listen", json!([{"salt": "b"}])), "it cannot react to listen"),
        (
            "salt.function",
            json!({"name": "test.arg", "tgt": "*", "arg": ["k=1"], "kwarg": {"k": 2}}),
            "is in both `arg` and `kwarg`; remove one of them",
        ),
        ("salt.runner", runner("queue.insert"), "the runner queue.insert is not supported"),
        ("salt.runner", runner("state.event"), "only prints events on a terminal"),
        ("salt.wheel", runner("key.delete"), "is missing the argument match"),
        (
            "salt.runner",
            json!({"name": "test.arg", "k": 1, "kwarg": {"k": 2}}),
            "is also under `kwarg`; remove one of the two",
        ),
        ("salt.parallel_runners", json!({ "runners": many }), "must be the name of a runner, or"),
        (
            "salt.parallel_runners",
            json!({"runners": {"test.arg": [{"k": 1}]}}),
            "runner test.arg: unknown argument \"k\"; put the runner's own arguments under `kwarg`",
        ),
        ("salt.wait_for_event", wait("node", json!("minion")), "only the cluster has an event bus"),
        ("salt.wait_for_event", wait("name", json!("a".repeat(300))), "bytes; use a shorter glob"),
        (
            "salt.wait_for_event",
            wait("name", json!("salt/presence/present")),
            "are not in the Raft log, so this state would never see them",
        ),
        (
            "salt.wait_for_event",
            wait("id_list", json!(vec!["a".repeat(200); 1000])),
            "divide it among several states that require the same state",
        ),
        ("test.nothing", json!({}), "there is no such test state; use one of"),
        ("cmd.run", json!({}), "masters run only salt.* and test.* states"),
    ] {
        let mut high = declare(function, &arguments);
        high["b"] = json!({"salt.runner": [{"name": "test.arg"}]});

        let problems = check(&compile(high), &surroundings(None, &Map::new())).expect_err(expected);
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].contains(&format!("state 'a' ({function}): ")), "{problems:?}");
        assert!(problems[0].contains(expected), "{problems:?}");
    }

    let high: Value = (0..23).map(|id| (format!("s{id}"), json!({"cmd.run": []}))).collect();
    let problems = check(&compile(high), &surroundings(None, &Map::new())).expect_err("no minion");
    assert_eq!(problems[PROBLEMS_MAX..], ["The orchestration has 3 more invalid states"]);
}

#[test]
fn only_an_automatic_state_run_waits_for_a_busy_host_by_default() {
    let pillar = Map::new();
    for (is_automatic, arguments, expected) in [
        (true, json!({"tgt": "*", "sls": "a"}), true),
        (true, json!({"tgt": "*", "sls": "a", "queue": false}), false),
        (true, json!({"tgt": "*", "sls": "a", "concurrent": true}), false),
        (false, json!({"tgt": "*", "sls": "a"}), false),
    ] {
        let low = compile(declare("salt.state", &arguments));
        let mut run = Run::new(low, StateRunOptions::default());
        let call = run.next(Duration::ZERO).expect("a call");
        let facts = Surroundings { is_automatic, ..surroundings(None, &pillar) };

        let request = request_of(prepare(&call, run.current().expect("a state"), &facts));
        assert_eq!(request.keywords["queue"], expected, "{arguments}");
    }
}

#[test]
fn the_arguments_of_a_state_run_reach_its_job() {
    let arguments = json!({
        "tgt": ["web-1", 2], "tgt_type": "list", "sls": ["a", "b"], "saltenv": "prod",
        "pillar": {"k": 1}, "pillarenv": "dev", "exclude": "c", "queue": true, "batch": "50%",
        "failhard": true, "subset": 4, "timeout": 90, "deadline": "1m", "ret": "db", "ssh": false,
        "confirm_within": 30, "undo_on_failure": true,
    });
    let (work, _) = run_one("salt.state", arguments, Finished::NoMinions);

    assert!(matches!(work, Work::Job { deadline: Some(limit), .. } if limit.as_secs() == 60));
    let request = request_of(work);
    assert_eq!(request.target.expression, "web-1,2");
    assert_eq!((request.function.as_str(), &request.arguments[0]), ("state.sls", &json!("a,b")));
    assert_eq!(
        Value::from(request.keywords),
        json!({
            "pillar": {"k": 1}, "pillarenv": "dev", "saltenv": "prod", "exclude": "c",
            "queue": true, "concurrent": false, "confirm_within": 30, "undo_on_failure": true,
        })
    );
    assert!(request.batch.is_some_and(|batch| batch.failhard));
    assert_eq!((request.subset, request.ttl_ms), (Some(4), Some(60_000)));
    assert_eq!(request.returners, ["db"]);

    for (arguments, function) in [
        (json!({"tgt": "*", "highstate": true, "sls": "a"}), "state.highstate"),
        (json!({"tgt": "*", "top": "other.sls"}), "state.top"),
    ] {
        let (work, _) = run_one("salt.state", arguments, Finished::NoMinions);
        assert_eq!(request_of(work).function, function);
    }

    let result = run_in_place("salt.state", json!({"tgt": "*"}), false);
    assert_eq!(result, StateResult::failure("No highstate or sls specified, no execution made"));
}

#[test]
fn only_a_parallel_state_runs_beside_other_runs_on_the_orchestration_minion() {
    for (parallel, present, absent) in
        [(true, "concurrent", "queue"), (false, "queue", "concurrent")]
    {
        let (work, _) = run_one("cmd.run", json!({ "parallel": parallel }), Finished::NoMinions);
        let keywords = request_of(work).keywords;
        assert_eq!((keywords.get(present), keywords.get(absent)), (Some(&json!(true)), None));
    }
}

#[test]
fn words_in_arg_become_keywords() {
    let arguments = json!({"name": "test.arg", "tgt": "*", "arg": "one k=2", "kwarg": {"j": 1}});
    let (work, result) = run_one("salt.function", arguments, Finished::NoMinions);

    let request = request_of(work);
    assert_eq!(request.arguments, [json!("one")]);
    assert_eq!(Value::from(request.keywords), json!({"j": 1, "k": 2}));
    assert_eq!(result.comment, "No minions responded");
    assert_eq!(result.warnings[0], "Please specify 'arg' as a list of arguments.");
    assert!(result.warnings[1].contains("no accepted minion matches the target \"*\""));
}

#[test]
fn a_dry_run_changes_nothing() {
    let high = declare("salt.state", &json!({"tgt": "*", "sls": "a", "test": false}));
    let results = run(high, true, |work| {
        assert_eq!(request_of(work).keywords["test"], true);
        ended(&[("web-1", 0, states(true, json!({"a": 1})))], &[])
    });
    assert_eq!(results[0].result, None);
    assert!(results[0].warnings[0].starts_with("`test: False` has no effect in a dry run"));

    for (function, arguments, comment) in [
        ("salt.runner", json!({"name": "test.arg"}), "Runner function 'test.arg' would be"),
        ("salt.wheel", json!({"name": "key.list_all"}), "Wheel function 'key.list_all' would be"),
        ("salt.parallel_runners", json!({"runners": "test.arg"}), "Runners test.arg would be"),
        ("salt.wait_for_event", json!({"id_list": ["b"]}), "Orchestration would wait for event"),
    ] {
        let result = run_in_place(function, arguments, true);
        assert!(result.result.is_none() && result.comment.starts_with(comment), "{result:?}");
    }
}

#[test]
fn only_offline_and_frozen_minions_are_tolerated_and_every_absence_is_explained() {
    for (absence, succeeds, reason) in [
        (Absence::Offline, true, "web-2 did not accept the job"),
        (Absence::Frozen, true, "automatic runs are frozen on web-2, so the job"),
        (Absence::Unknown, false, "but no accepted minion has such an id"),
        (Absence::KeyRemoved, false, "was deleted or rejected during the job"),
        (Absence::Running, false, "was still running on web-2 at the deadline"),
        (Absence::Queued, false, "had not reached web-2 at the deadline"),
        (Absence::Skipped, false, "because another minion failed"),
        (Absence::Stopped, false, "was stopped before it ran on web-2"),
        (Absence::GivenUp, false, "an operator gave up on web-2"),
    ] {
        let finished = ended(&[("web-1", 0, json!(true))], &[("web-2", absence)]);
        let arguments = json!({"name": "test.ping", "tgt": "*"});
        let (_, result) = run_one("salt.function", arguments, finished);

        assert_eq!(result.result, Some(succeeds), "{absence:?}");
        assert!(result.warnings[0].contains(reason), "{result:?}");
    }
}

#[test]
fn failures_are_forgiven_unless_they_have_stopped_the_batch() {
    let failed = [("web-1", 2, states(false, json!({})))];
    let arguments = json!({"tgt": "*", "sls": "a", "fail_minions": "web-1, web-3"});

    let (_, result) = run_one("salt.state", arguments.clone(), ended(&failed, &[]));
    assert_eq!(result.comment, "States ran successfully. Updating web-1.");

    let skipped = [("web-2", Absence::Skipped)];
    let (_, result) = run_one("salt.state", arguments, ended(&failed, &skipped));
    assert!(result.is_failure());
    assert_eq!(result.comment, "Run failed on minions: web-1");
}

#[test]
fn a_held_minion_fails_the_state_without_counting_as_failed() {
    let finished = ended(&[("web-1", 0, states(true, json!({})))], &[("web-2", Absence::Frozen)]);
    let (_, result) = run_one("salt.state", json!({"tgt": "*", "sls": "a"}), finished);

    assert!(result.is_failure() && !result.has_changes());
    assert_eq!(result.comment, "Left out, because of a freeze: web-2");
}

#[test]
fn a_mapping_without_states_fails_the_state_whatever_its_return_code() {
    let disabled = json!({"name": saltern_wire::state_run::HIGHSTATE_DISABLED, "result": "False"});
    for (value, expected) in [
        (disabled, "Minion web-1 applied no state, because its highstate is disabled"),
        (json!({"result": "False", "comment": "no"}), "Run failed on minions: web-1"),
    ] {
        let finished = ended(&[("web-1", 0, value)], &[]);
        let (_, result) = run_one("salt.state", json!({"tgt": "*", "highstate": true}), finished);

        assert!(result.is_failure() && result.comment.contains(expected), "{result:?}");
    }
}

#[test]
fn a_return_that_is_no_state_run_is_quoted() {
    let finished = ended(&[("web-1", 1, json!(["a", "b"])), ("web-2", 0, json!("busy"))], &[]);
    let (_, result) = run_one("salt.state", json!({"tgt": "*", "sls": "a"}), finished);
    assert_eq!(
        result.comment,
        "Run failed on minions: web-1, web-2\nMinion web-1 returned errors: a; b\n\
         Minion web-2 returned 'busy' instead of a state result."
    );

    let (_, result) = run_one("salt.state", json!({"tgt": "*", "sls": "a"}), ended(&[], &[]));
    assert!(result.is_failure() && result.comment.contains("is no longer stored"), "{result:?}");
}

#[test]
fn the_result_of_ten_thousand_minions_is_bounded_and_keeps_the_failures() {
    let ids: Vec<String> = (0..10_000).map(|number| format!("web-{number:05}")).collect();
    let changed = states(true, json!({"diff": "\u{1}".repeat(100)}));
    let mut returns: Vec<_> = ids.iter().map(|id| (id.as_str(), 0, changed.clone())).collect();
    returns.push(("z", 2, states(false, json!({}))));

    let arguments = json!({"tgt": "*", "sls": "a", "allow_fail": 1});
    let (_, result) = run_one("salt.state", arguments, ended(&returns, &[]));

    let shown = result.changes["ret"].as_object().expect("some returns");
    assert!(shown.contains_key("z") && shown.contains_key("web-00000"));
    assert_eq!(result.changes["omitted"]["returns"], 10_001 - shown.len());
    assert!(result.comment.ends_with(" more."), "{}", result.comment);
}

#[test]
fn an_inline_map_does_not_get_the_environment_of_its_state() {
    let arguments = json!({"name": "cloud.map_run", "map_data": {"small": ["a"]}});
    let finished = Finished::Runners(vec![(jid(), Ok(json!({})))]);
    let (work, _) = run_one("salt.runner", arguments, finished);
    assert!(matches!(work, Work::Runners(calls) if !calls[0].keywords.contains_key("saltenv")));
}

#[test]
fn a_runner_gets_its_arguments_and_a_failed_child_fails_its_state() {
    let arguments = json!({"name": "fileserver.file_list", "saltenv": "prod"});
    let refused = Finished::Runners(vec![(jid(), Err("no such environment".into()))]);
    let (work, result) = run_one("salt.runner", arguments, refused);
    assert!(matches!(work, Work::Runners(calls) if calls[0].keywords["saltenv"] == "prod"));
    assert_eq!(
        result,
        StateResult::failure("Runner function 'fileserver.file_list' failed.\nno such environment")
    );

    let child = json!({"data": {"m": {}}, "outputter": "highstate", "retcode": 1});
    for (value, succeeds) in [(child, false), (json!({"Error": 1}), false), (json!(false), true)] {
        let finished = Finished::Runners(vec![(jid(), Ok(value.clone()))]);
        let (_, result) = run_one("salt.runner", json!({"name": "test.arg"}), finished);
        assert_eq!((result.result, &result.changes["return"]), (Some(succeeds), &value));
    }

    let large = Finished::Runners(vec![(jid(), Ok("a".repeat(RESULT_BYTES_MAX).into()))]);
    let (_, result) = run_one("salt.runner", json!({"name": "test.arg"}), large);
    assert_eq!(result.changes["omitted"]["jid"], json!(jid()));
}

#[test]
fn parallel_orchestrations_report_their_changes_and_their_failures() {
    let child = |retcode: i32, changes: Value| {
        let data = json!({"m": states(retcode == 0, changes)});
        (
            jid(),
            Ok::<_, String>(json!({"data": data, "outputter": "highstate", "retcode": retcode})),
        )
    };
    let runners = json!({"one": [{"name": "test.arg"}], "two": [{"name": "test.arg"}]});
    let finished = Finished::Runners(vec![child(0, json!({"k": 1})), child(1, json!({}))]);

    let (_, result) = run_one("salt.parallel_runners", json!({ "runners": runners }), finished);
    let changes = json!({"one": {"m": {"test_|-a_|-a_|-nop": {"k": 1}}}});
    assert_eq!(result, StateResult::new("Runner two failed.", changes).failed());
}

#[test]
fn an_event_counts_once_for_each_id_that_it_names() {
    let ids = vec![json!("web-1"), json!("42"), json!("web-1")];
    let wait = EventWait { tag: "a/*".into(), ids, event_id: "id".into(), timeout: Duration::ZERO };
    let mut seen = Vec::new();
    let mut observe = |tag: &str, data: Value| {
        wait.observe(&Event::unlogged(tag, data, LogicalTime::ZERO), &mut seen)
    };

    assert!(!observe("b/1", json!({"id": "web-1"})));
    assert!(!observe("a/1", json!({"id": "web-9", "data": {"id": "web-1"}})), "a forged id");
    assert!(observe("a/1", json!({"data": {"id": [42, "web-1", "web-1"]}})));
    assert!(!observe("a/1", json!({"id": 42})));
    assert_eq!(wait.missing(&seen), ["web-1"]);

    let result = wait.conclude(seen, Duration::ZERO);
    assert_eq!((result.result, result.comment.as_str()), (Some(false), "Timeout value reached."));
    assert_eq!(result.changes, json!({"minions_seen": ["web-1", "42"]}));
    assert!(result.warnings[0].starts_with("no event a/* has come with the id web-1"));
}

#[test]
fn test_states_run_in_place_with_the_pillar_of_the_rendering() {
    assert!(!run_in_place("test.check_pillar", json!({"integer": "port"}), false).is_failure());
    let result =
        run_in_place("test.check_pillar", json!({"present": "host", "string": "port"}), false);
    assert_eq!(
        result.comment,
        "Pillar key \"host\" is missing.\nPillar key \"port\" is not <class 'str'>.\n"
    );

    let mut high = declare("test.nop", &json!({"watch": [{"test": "b"}]}));
    high["b"] = json!({"test.succeed_with_changes": []});
    let results = run(high, false, |work| panic!("unexpected {work:?}"));
    assert_eq!(results[1].changes, json!({"Requisites with changes": ["test: b"]}));
}

#[test]
fn a_state_over_ssh_is_one_job_whose_return_is_judged_by_host() {
    let arguments = json!({
        "tgt": ["a", "b", "c"], "tgt_type": "list", "sls": "web", "pillar": {"port": 80},
        "ssh": true, "roster": "flat", "fail_minions": "c",
    });
    let hosts = json!({
        "a": {"return": states(true, json!({"pid": 1})), "retcode": 0},
        "b": {"return": "cannot log in", "retcode": 255},
        "c": {"return": states(false, json!({})), "retcode": 2},
    });

    let (work, result) = run_one("salt.state", arguments, ended(&[("helper", 1, hosts)], &[]));

    let request = request_of(work);
    assert_eq!(request.target.expression, "helper");
    assert_eq!(request.function, "saltutil.ssh");
    assert_eq!(request.arguments, [json!("a,b,c"), json!("state.sls")]);
    assert_eq!(request.keywords["arg"], json!(["web"]));
    assert_eq!(request.keywords["pillar"], json!({"port": 80}));
    assert_eq!(request.keywords["kwarg"].get("pillar"), None);

    assert!(result.is_failure(), "{result:?}");
    assert!(result.comment.starts_with("Run failed on minions: b\nMinion b returned 'cannot log"));
    assert_eq!(result.changes["ret"]["a"], states(true, json!({"pid": 1})));
}

#[test]
fn a_state_over_ssh_fails_without_results_of_hosts() {
    for (value, comment) in [
        (json!({}), "it has named no host"),
        (json!("the roster is invalid"), "minion has failed: the roster is invalid"),
    ] {
        let arguments = json!({"name": "test.ping", "tgt": "*", "ssh": true});

        let (_, result) = run_one("salt.function", arguments, ended(&[("helper", 1, value)], &[]));

        assert!(result.is_failure() && result.comment.contains(comment), "{result:?}");
    }
}

#[test]
fn other_states_and_conditions_are_jobs_for_the_orchestration_minion() {
    let arguments = json!({"name": "ls", "unless": "false", "creates": "/a*", "cwd": "/"});
    let mut calls = Vec::new();
    let results = run(declare("cmd.run", &arguments), false, |work| {
        let request = request_of(work);
        assert_eq!(request.target.expression, "helper");
        let value = match request.function.as_str() {
            "cmd.retcode" => json!(1),
            "file.path_exists_glob" => json!(false),
            _ => states(true, json!({"pid": 1})),
        };
        calls.extend(request.arguments);
        ended(&[("helper", 0, value)], &[])
    });

    let high = json!({"a": {"cmd": ["run", {"name": "ls"}, {"cwd": "/"}]}});
    assert_eq!(calls, [json!("false"), json!("/a[*]"), high]);
    assert_eq!(results, [StateResult::new("Done", json!({"pid": 1}))]);
}

#[test]
fn a_condition_that_cannot_be_evaluated_fails_its_state() {
    let large = json!("a".repeat(RESULT_BYTES_MAX));
    for (finished, reason) in [
        (Finished::NoMinions, "the orchestration minion helper has no accepted key"),
        (Finished::Refused("not allowed".into()), "state 'a' (test.nop): not allowed"),
        (Finished::Slept, "another version of Saltern has started this state differently"),
        (ended(&[], &[("helper", Absence::Offline)]), "helper has not returned for the job"),
        (ended(&[("helper", 1, json!("no user"))], &[]), "minion has failed: no user"),
        (ended(&[("helper", 0, large)], &[]), "bytes; make the function return less"),
    ] {
        let (_, result) = run_one("test.nop", json!({"unless": "true"}), finished);
        assert!(result.is_failure() && result.comment.contains(reason), "{result:?}");
    }
}

#[test]
fn an_error_of_a_condition_fails_its_state_but_an_exit_code_is_an_answer() {
    for (function, value, is_error) in [
        ("file.read", json!("cannot read /missing"), true),
        ("cmd.retcode", json!("the user app does not exist"), true),
        ("cmd.run", json!("cmd is missing. Usage: cmd.run(cmd)"), true),
        ("cmd.run", json!("Specified cwd '/missing' either not absolute or does not exist"), true),
        ("cmd.run", json!({"retcode": 1, "stdout": "no match"}), false),
        ("cmd.run", json!(""), false),
        ("cmd.run_all", json!({"retcode": 1, "stdout": ""}), false),
    ] {
        let arguments = json!({"unless": [{"fun": function, "args": ["/missing"]}]});
        let finished = ended(&[("helper", 1, value)], &[]);

        let (_, result) = run_one("test.succeed_with_changes", arguments, finished);

        assert_eq!(result.is_failure(), is_error, "{function}: {result:?}");
        assert_eq!(result.changes == json!({}), is_error, "{function}: {result:?}");
    }
}

#[test]
fn a_condition_asks_for_the_full_result_of_its_command_if_that_is_allowed() {
    let minion = saltern_wire::MinionId::new("helper").expect("an id");
    let replace = |function: &str, grant: &Grant| {
        let call = saltern_wire::function::Invocation {
            function: function.into(),
            arguments: vec!["true".into()],
            keywords: Map::new(),
        };
        with_full_result(&Call::Condition(call), grant, Some(&minion))
    };

    for (function, has_shell) in [("cmd.run", false), ("cmd.shell", true)] {
        let Some(Call::Condition(full)) = replace(function, &Grant::admin()) else {
            panic!("{function} is not replaced");
        };
        assert_eq!(full.function, "cmd.run_all");
        assert_eq!(full.keywords["python_shell"], has_shell);
        assert_eq!(full.keywords["redirect_stderr"], true);
    }
    assert!(replace("file.read", &Grant::admin()).is_none());

    let limited = Grant {
        functions: vec!["cmd.run".into()],
        targets: vec!["helper".into()],
        ..Grant::from_role(saltern_model::access::Role::Operator)
    };
    assert!(replace("cmd.run", &limited).is_none());
}

#[test]
fn a_condition_on_a_command_is_judged_by_its_output_and_exit_code() {
    for (retcode, value, runs) in [
        (0, json!({"retcode": 0, "stdout": "active"}), false),
        (0, json!({"retcode": 0, "stdout": ""}), true),
        (0, json!("active"), false),
        (3, json!("inactive"), true),
    ] {
        let arguments = json!({"unless": [{"fun": "cmd.run", "cmd": "check"}]});
        let finished = ended(&[("helper", retcode, value)], &[]);

        let (_, result) = run_one("test.succeed_with_changes", arguments, finished);

        assert!(!result.is_failure(), "{result:?}");
        assert_eq!(result.changes != json!({}), runs, "{result:?}");
    }
}

#[test]
fn a_successful_return_without_its_output_fails_the_state() {
    let dropped = || {
        let kind = OutcomeKind::Finished;
        let value = states(true, json!({}));
        let outcome = JobOutcome { kind, success: true, retcode: 0, value, duration_ms: 1 };
        let mut results = JobResults::new(jid());
        results.add_return("helper", outcome.without_output("the output was dropped"));
        Finished::Job(results)
    };

    for (function, arguments) in [
        ("salt.state", json!({"tgt": "*", "sls": "app"})),
        ("salt.function", json!({"tgt": "*", "name": "cmd.run"})),
        ("cmd.run", json!({"name": "true"})),
    ] {
        let (_, result) = run_one(function, arguments, dropped());
        assert!(result.is_failure(), "{function}: {result:?}");
    }
}
