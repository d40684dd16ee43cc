//! Tests of the decisions about a job for a stock minion.

use super::*;
use saltern_wire::LogicalTime;
use saltern_wire::freeze::{Blocks, Freeze, FreezeOwner, MinionFreezes};
use saltern_wire::health_check::HEALTH_KEYWORD;
use saltern_wire::sealed_call::WRAPPING_CALLS_MAX;
use saltern_wire::state_run::was_not_attempted;
use serde_json::json;

/// Parses a function and its arguments, which are separated by spaces.
fn typed(line: &str) -> Invocation {
    let words: Vec<String> = line.split(' ').map(Into::into).collect();
    Invocation::from_words(&words[0], &words[1..]).expect("valid words")
}

fn positional(function: &str, arguments: &Value) -> Invocation {
    let arguments = arguments.as_array().expect("a list").clone();
    Invocation { function: function.into(), arguments, keywords: Map::new() }
}

#[track_caller]
fn published(call: Invocation) -> Value {
    let call = call_for_salt(call, true).expect("a call");
    json!([call.function, call.arguments, call.keywords])
}

#[test]
fn calls_are_rewritten_into_salts_form() {
    let queue = arguments::QUEUE_LENGTH;
    for (line, expected) in [
        ("cmd.run ls /tmp", json!(["cmd.run", ["ls"], {"cwd": "/tmp"}])),
        ("pkg.version a b", json!(["pkg.version", ["a", "b"], {}])),
        ("raid.detail a quiet=True", json!(["raid.detail", ["a"], {"quiet": true}])),
        ("state.show_top False", json!(["state.show_top", [], {"queue": false}])),
        ("state.sls web 0", json!(["state.sls", ["web"], {"test": false}])),
        ("state.sls web Test=True", json!(["state.sls", ["web"], {"test": true}])),
        ("state.sls web queue=True", json!(["state.sls", ["web"], {"queue": queue}])),
        ("state.deploy web", json!(["state.apply", [], {"mods": "web", "queue": queue}])),
        (
            "cp.recv_chunked /a name=a sha256=00",
            json!(["cp.recv_chunked", ["/a"], {"chunk": null, "compressed": false}]),
        ),
    ] {
        assert_eq!(published(typed(line)), expected, "{line}");
    }
}

#[test]
fn a_plan_is_a_dry_run_and_its_application_leaves_the_test_mode_to_the_minion() {
    let queue = arguments::QUEUE_LENGTH;
    let real = json!(["state.apply", [], {"mods": "web", "queue": queue}]);
    let dry = |mods: &str| json!(["state.apply", [], {"mods": mods, "queue": queue, "test": true}]);

    let of_rollout = |line: &str| {
        let mut call = typed(line);
        call.keywords.insert(HEALTH_KEYWORD.into(), json!(0.0));
        call
    };

    for (call, expected) in [
        (typed("state.plan web leftovers=True at=7 staged=files/base"), dry("web")),
        (positional("state.plan", &json!(["test=False", null, null])), dry("test=False")),
        (of_rollout("state.apply_plan 1 web at=7"), real.clone()),
        (of_rollout("state.apply_plan 1 web confirm_within=60 undo_on_failure=True"), real.clone()),
        (of_rollout("state.apply mods=web confirm_within=60"), real.clone()),
        (of_rollout("state.apply mods=web queue=True"), real),
        (of_rollout("state.check mods=web"), json!(["test.ping", [], {}])),
    ] {
        assert_eq!(published(call), expected);
    }
}

#[test]
fn a_positional_argument_never_becomes_a_keyword() {
    for hostile in [json!("runas=root"), json!("é.1=\n"), json!({"__kwarg__": true, "a": 1})] {
        let named = published(positional("cmd.run", &json!([hostile])));
        assert_eq!(named, json!(["cmd.run", [], {"cmd": hostile}]));

        // These arguments have no names.
        for function in ["test.arg", "custom.function"] {
            let refused = call_for_salt(positional(function, &json!([hostile])), true);
            assert!(refused.expect_err(function).contains("as a keyword"));
        }
    }

    let harmless = json!(["a==b", "a b=c", "1=2", "a=b\nc=d", "=", {"a": "b=c"}, ["a=b"]]);
    assert_eq!(published(positional("test.arg", &harmless))[1], harmless);
}

#[test]
fn text_cannot_hide_from_the_checks_as_binary_data() {
    let hidden = json!({"__bytes__": hex::encode("runas=root")});
    for arguments in [json!([hidden]), json!([{"a": [hidden]}])] {
        let refused = call_for_salt(positional("test.arg", &arguments), true);
        assert!(refused.expect_err("a refusal").contains("__bytes__"));
    }
}

#[test]
fn mine_send_does_not_fall_back_to_a_function_that_was_not_authorized() {
    for unset in [json!(null), json!(false), json!("")] {
        let mut call = typed("mine.send cmd.run id");
        call.keywords.insert("mine_function".into(), unset);
        assert!(call_for_salt(call, false).is_err());
    }
}

#[test]
fn what_salt_lacks_or_would_ignore_is_refused_by_name() {
    for (line, part) in [
        ("state.plan web test=False", "no argument test"),
        ("state.plan web Test=False", "no argument Test"),
        ("state.plan web localconfig=/a", "no argument localconfig"),
        ("state.plan web mods=db", "too many positional"),
        ("state.plan web time_limit=5", "time_limit"),
        ("state.apply_plan 1 web mock=True", "no argument mock"),
        ("state.check web", "tests of states"),
        ("state.apply web confirm_within=60", "argument confirm_within"),
        ("state.apply_plan 1 web confirm_within=60", "argument confirm_within"),
        ("state.deploy web undo_on_failure=True", "argument undo_on_failure"),
        ("state.plan undo=1", "does not support undo"),
        ("state.apply_plan 1 undo=1 __healthy_for__=0", "does not support undo"),
        ("state.undo last", "does not support undo"),
        ("state.list_undoable", "the undo journal"),
        ("state.apply web __healthy_for__=5", "--healthy-for"),
        ("schedule.job_status", "schedule.list"),
        ("state.deploy web time_limit=5", "time_limit"),
        ("state.apply failhard=True", "failhard"),
        ("state.template_str a False True", "argument test"),
        ("state.run_request TEST=True", "argument test"),
        (r#"state.low {"test":true}"#, "`test` in the data"),
        ("state.apply test=maybe", "true or false"),
        ("state.sls web True test=False", "twice"),
        ("x509.sign_remote_certificate __pub_id=web", "__pub_id"),
    ] {
        let reason = call_for_salt(typed(line), true).expect_err(line);
        assert!(reason.contains(part), "{line}: {reason}");
    }
}

#[test]
fn only_a_caller_who_may_run_anything_gets_more_than_on_a_native_minion() {
    for line in [
        "mine.send service.start nginx",
        "schedule.add a function=test.ping returner=smtp",
        "archive.tar xIf /tmp/program",
        "git.pull /srv/app opts=--upload-pack=id",
        "config.items",
    ] {
        let reason = call_for_salt(typed(line), false).expect_err(line);
        assert!(reason.contains("without the permission for cmd.run"), "{line}: {reason}");
        call_for_salt(typed(line), true).expect(line);
    }
}

#[test]
fn a_limited_caller_keeps_ordinary_calls() {
    for line in [
        "test.ping",
        "cmd.run uptime|wc",
        "state.deploy web,db saltenv=dev",
        "service.restart getty@tty1.service",
        "pkg.install g++ version=4:12.2.0-3",
        "mine.send network.ip_addrs cidr=10.0.0.0/8",
        "saltutil.kill_job 20270101000000000001",
        "x509.sign_remote_certificate policy {}",
        // The state machine has already demanded the permission for any command.
        "state.apply pillar={} pillar_enc=gpg",
    ] {
        call_for_salt(typed(line), false).expect(line);
    }
}

#[test]
fn only_what_salt_takes_for_a_dry_run_passes_a_freeze() {
    for (line, expected) in [
        ("state.apply", true),
        ("state.deploy web", true),
        ("state.apply_plan 1 web", true),
        ("state.plan web False", false),
        ("state.apply Test=True test=False", true),
        ("state.apply Mock=True", true),
        ("state.single test.nop a mock=True", true),
        ("state.low {} test=True", true),
        ("mine.send state.apply", true),
        ("state.apply web True", false),
        ("state.apply mock=True", false),
        ("state.test", false),
        ("state.show_sls web", false),
        ("cmd.run ls", false),
    ] {
        let call = call_for_salt(typed(line), true).expect(line);
        assert_eq!(applies_states(&call), expected, "{line}");
    }
}

#[test]
fn a_state_run_within_another_call_does_not_pass_a_freeze() {
    let too_deep = format!("{}test.ping", "snapper.run ".repeat(WRAPPING_CALLS_MAX + 2));
    for (line, expected) in [
        (r#"mine.update mine_functions={"state.apply":[]}"#, true),
        (r#"mine.update False {"a":{"mine_function":"state.highstate"}}"#, true),
        (r#"mine.update False {"state.apply":[{"mine_function":""}]}"#, true),
        (r#"state.single test.nop a test=True onlyif=[{"fun":"state.apply"}]"#, true),
        (r#"mine.update mine_functions=["state.apply"]"#, true),
        ("mine.send test.cross_test", true),
        ("mine.send mine.send state.apply", true),
        ("test.cross_test state.apply", true),
        ("snapper.run state.sls web", true),
        ("saltutil.runner state.orch", true),
        (too_deep.as_str(), true),
        (r#"mine.update mine_functions={"test.ping":[]}"#, false),
        ("state.single pkg.installed vim test=True", false),
        ("schedule.add a function=state.apply", false),
        (r#"saltutil.runner salt.execute ["*","state.apply"]"#, false),
        ("publish.publish * state.apply", false),
    ] {
        let call = call_for_salt(typed(line), true).expect(line);
        assert_eq!(applies_states(&call), expected, "{line}");
    }
}

#[test]
fn a_freeze_fails_every_run_or_leaves_out_automatic_ones() {
    let minion = MinionId::new("web").expect("an id");
    let since = LogicalTime::ZERO;
    let answer = |all: &[Blocks]| {
        let freezes = all.iter().map(|blocks| {
            let owner = FreezeOwner::Operator("root".into());
            Freeze { id: 1, owner, reason: "disk".into(), blocks: *blocks, since, until: None }
        });
        CallResponse::Freezes(MinionFreezes { freezes: freezes.collect(), now: since })
    };
    let is_left_out = |source, restrictions| {
        let outcome = stopped_run(&minion, source, restrictions)?;
        assert!(was_not_attempted(&outcome) && !outcome.success, "{outcome:?}");
        Some(outcome.is_left_out("state.apply"))
    };

    assert_eq!(is_left_out(RunSource::Automatic, answer(&[])), None);
    assert_eq!(is_left_out(RunSource::Operator, answer(&[Blocks::AllRuns])), Some(false));
    assert_eq!(is_left_out(RunSource::Operator, answer(&[Blocks::AutomaticRuns])), None);
    assert_eq!(is_left_out(RunSource::Automatic, answer(&[Blocks::AutomaticRuns])), Some(true));
}
