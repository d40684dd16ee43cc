//! Tests of how a master finds and renders reaction files, and of runners in templates.

use super::Fixture;
use crate::ReadingRunners;
use crate::reactions::PYTHON_REACTION;
use futures::FutureExt;
use futures::future::BoxFuture;
use saltern_api_types::{ApiError, ApiErrorCode};
use saltern_model::access::Grant;
use saltern_model::event::Event;
use saltern_wire::files::TreeKind;
use saltern_wire::reaction::{RenderedFile, Request};
use saltern_wire::runner::RunnerCall;
use saltern_wire::{Map, Value};
use serde_json::json;
use std::sync::Arc;

/// Runners that return their call and the role of its grant. `test.sleep` never returns.
pub(super) struct EchoRunners;

impl ReadingRunners for EchoRunners {
    fn read_for_pillar(&self, call: RunnerCall) -> BoxFuture<'static, Result<Value, ApiError>> {
        self.read(call, Grant::viewer())
    }

    fn read(&self, call: RunnerCall, grant: Grant) -> BoxFuture<'static, Result<Value, ApiError>> {
        if call.function == "test.busy" {
            return std::future::ready(Err(ApiError::new(ApiErrorCode::Busy, "starting"))).boxed();
        }
        if call.function == "test.sleep" {
            return std::future::pending().boxed();
        }
        let echoed = json!([call.function, call.arguments, call.keywords, grant.role]);
        std::future::ready(Ok(echoed)).boxed()
    }
}

/// Returns a reaction file with one call, whose keyword `value` is the Jinja `expression`.
fn printing(expression: &str) -> String {
    format!("a:\n  runner.test.arg:\n    - value: {{{{ ({expression}) | json }}}}\n")
}

fn event(data: Value) -> Event {
    serde_json::from_value(json!({"tag": "shop/a", "log_index": 1, "time": 0, "data": data}))
        .unwrap()
}

/// Returns the first call of `file`, which is a runner call.
#[track_caller]
fn call_of(file: &RenderedFile) -> &RunnerCall {
    let Ok(Request::Runner(call)) = &file.calls.as_ref().unwrap()[0].request else {
        panic!("{file:?}")
    };
    call
}

impl Fixture {
    /// Renders `files` as an admin, for one event with each of `data`.
    async fn react(&self, files: &[&str], data: &[Value]) -> Vec<Vec<RenderedFile>> {
        let files: Vec<String> = files.iter().map(ToString::to_string).collect();
        let events: Vec<Event> = data.iter().cloned().map(event).collect();
        let reactions = self.pillars.reactions();
        reactions.render(&files, &events, &Grant::admin(), &Map::new(), false).await.unwrap()
    }

    /// Returns the pillar with which a reaction hands the `text` of an event to an orchestration.
    pub(super) async fn pillar_from_event(&self, text: &str) -> Value {
        let source = "a: {runner.state.orchestrate: [pillar: {{ data | json }} ]}";
        self.cluster.push(TreeKind::Reactor, "base", &[("a.sls", source)]).await;
        let files = self.react(&["a.sls"], &[json!({"text": text})]).await;
        call_of(&files[0][0]).keywords["pillar"].clone()
    }

    /// Renders `source` as the only reaction file.
    async fn react_with(&self, source: &str) -> RenderedFile {
        self.cluster.push(TreeKind::Reactor, "base", &[("a.sls", source)]).await;
        self.react(&["a.sls"], &[json!({})]).await.remove(0).remove(0)
    }
}

#[tokio::test(start_paused = true)]
async fn files_come_from_the_tree_that_their_name_selects() {
    let fixture = Fixture::start().await;
    let imports = format!("{{% from 'lib.jinja' import word %}}\n{}", printing("word"));
    let [dev, id] = ["saltenv", "grains.id"].map(printing);
    let library = ("lib.jinja", "{% set word = 'imported' %}");
    fixture.cluster.push(TreeKind::Files, "base", &[library, ("only.sls", "")]).await;
    fixture.cluster.push(TreeKind::Files, "dev", &[("a.sls", dev.as_str())]).await;
    let files = [("a.sls", imports.as_str()), ("b.sls", id.as_str()), ("deep/c.sls", "")];
    fixture.cluster.push(TreeKind::Reactor, "base", &files).await;

    let names = ["/srv/reactor/*.sls", "salt://a.sls?saltenv=dev", "salt://a.sls", "/only.sls"];
    let files = fixture.react(&names, &[json!({})]).await.remove(0);

    assert_eq!(files[1].file, "/srv/reactor/b.sls");
    let values: Vec<_> = files[..3].iter().map(|file| &call_of(file).keywords["value"]).collect();
    assert_eq!(values, ["imported", "saltern_master", "dev"]);
    assert!(files[3].calls.is_err());
    assert_eq!(
        files[4].calls.as_ref().unwrap_err(),
        "the reaction file /only.sls does not exist: reactor/base has no only.sls; publish it, for \
         example with `saltern files push --reactor`"
    );
}

#[tokio::test(start_paused = true)]
async fn a_failure_affects_only_its_own_file_and_event() {
    let fixture = Fixture::start().await;
    let many = "{% for n in range(data.count) %}\nn{{ n }}: runner.test.arg\n{% endfor %}";
    let files = [("a.sls", many), ("b.sls", "b: runner.test.arg")];
    fixture.cluster.push(TreeKind::Reactor, "base", &files).await;

    let data = [json!({}), json!({"count": 64}), json!({"count": 1})];
    let results = fixture.react(&["a.sls", "b.sls"], &data).await;

    let counts = |files: &Vec<RenderedFile>| -> Vec<Option<usize>> {
        files.iter().map(|file| file.calls.as_ref().ok().map(Vec::len)).collect()
    };
    let counts: Vec<_> = results.iter().map(counts).collect();
    assert_eq!(counts, [[None, Some(1)], [Some(64), None], [Some(1), Some(1)]]);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_repository_is_not_blamed_on_the_file() {
    let fixture = Fixture::start().await;
    let source = "a: runner.test.arg";
    fixture.cluster.push(TreeKind::Reactor, "base", &[("a.sls", source)]).await;
    let kind = saltern_wire::files::ObjectKind::Blob;
    let file = saltern_wire::files::ObjectId::of(kind, source.as_bytes()).unwrap();
    fixture.cluster.repository(TreeKind::Reactor).damage(file);

    let reactions = fixture.pillars.reactions();
    let events = [event(json!({}))];
    let result =
        reactions.render(&["a.sls".into()], &events, &Grant::admin(), &Map::new(), false).await;

    assert!(result.unwrap_err().0.contains("cannot read its copy of the reaction files; it will"));
}

#[tokio::test(start_paused = true)]
async fn templates_call_runners_under_their_grant() {
    let fixture = Fixture::start().await;
    fixture.pillars.set_runners(Arc::new(EchoRunners));

    let file = fixture.react_with(&printing("salt.saltutil.runner('a.b', arg=[1], c=2)")).await;
    assert_eq!(call_of(&file).keywords["value"], json!(["a.b", [1], {"c": 2}, "admin"]));

    fixture.push_app("up: {{ salt.saltutil.wheel('key.list_all')['return'] | json }}").await;
    assert_eq!(fixture.pillar().await.unwrap()["up"], json!(["key.list_all", [], {}, "viewer"]));
    fixture.push_app("jobs: {{ salt.saltutil.runner('jobs.list_jobs') | json }}").await;
    assert!(fixture.pillar().await.is_err());

    for (expression, expected) in [
        ("salt.saltutil.runner('test.sleep')", "did not answer the template in time; check"),
        ("salt.saltutil.runner('a.b', arg=1)", "invalid arguments; pass the function's name, and"),
        ("salt.cmd.run('id')", "not allowed to access the master's host"),
        (
            "salt.cp.list_master('dev')",
            "a reaction file can read only its own environment, not dev",
        ),
    ] {
        let message = fixture.react_with(&printing(expression)).await.calls.unwrap_err();
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_busy_runner_is_not_blamed_on_the_file() {
    let fixture = Fixture::start().await;
    fixture.pillars.set_runners(Arc::new(EchoRunners));
    let source = printing("salt.saltutil.runner('test.busy')");
    fixture.cluster.push(TreeKind::Reactor, "base", &[("a.sls", source.as_str())]).await;

    let reactions = fixture.pillars.reactions();
    let events = [event(json!({}))];
    let result =
        reactions.render(&["a.sls".into()], &events, &Grant::admin(), &Map::new(), false).await;

    assert_eq!(result.unwrap_err().0, "starting");
}

#[tokio::test(start_paused = true)]
async fn a_python_file_becomes_a_call_and_is_not_run_while_rendering() {
    let fixture = Fixture::start().await;
    let reactions = fixture.pillars.reactions();

    let file = fixture.react_with("#!py\ndef run():\n    return {}\n").await;
    let call = call_of(&file);
    assert_eq!(call.function, PYTHON_REACTION);
    assert_eq!(json!(call.keywords), json!({"file": "a.sls", "tag": "shop/a", "data": {}}));
    assert!(
        reactions
            .run_python(call, &Grant::viewer())
            .await
            .unwrap_err()
            .to_string()
            .contains("pillar_host_access")
    );

    let refused = fixture.react_with("#!py\nsalt.client.LocalClient()\n").await.calls.unwrap_err();
    assert!(refused.contains("LocalClient, which needs a Salt master; write its calls as local"));

    fixture.react_with("").await;
    let refused = reactions.run_python(call, &Grant::viewer()).await.unwrap_err().to_string();
    assert_eq!(refused, "the argument file must name one file that begins with #!py");
}

#[tokio::test(start_paused = true)]
async fn conditions_are_evaluated_one_by_one() {
    let fixture = Fixture::start().await;
    let expressions = ["load|select('gt', 4)|list|length >= 2", "load|sum > 99", "absent > 1"];
    let variables = Map::from_iter([("load".to_owned(), json!([5, 6, 1]))]);

    let reactions = fixture.pillars.reactions();
    let results = reactions.evaluate(&expressions.map(String::from), &variables).await.unwrap();

    assert_eq!(results[..2], [Ok(true), Ok(false)]);
    assert!(results[2].is_err());
}

#[tokio::test(start_paused = true)]
async fn a_check_names_missing_files_and_syntax_errors() {
    let fixture = Fixture::start().await;
    let files = [("good.sls", "{{ data.a }}"), ("bad.sls", "\n{% if %}"), ("py.sls", "#!py\n")];
    fixture.cluster.push(TreeKind::Files, "base", &files).await;
    let config = json!({
        "reactor": [{"shop/*": ["salt://*.sls", "salt://gone.sls"]}],
        "reactor_phases": {"grow": {
            "values": {"load": {"tag": "a", "key": "b", "fresh": "1m"}},
            "phases": {"a": [{"when": "load >", "to": "b"}], "b": [{"after": "1m", "to": "a"}]},
        }},
    });

    let definitions = saltern_model::automation::parse(&config).unwrap();
    let problems = fixture.pillars.reactions().check(&definitions).await;

    assert_eq!(problems.len(), 4, "{problems:?}");
    for expected in [
        "shop/*: salt://bad.sls:2: ",
        "salt://py.sls is a Python program; to run it, set `pillar_host_access: true`",
        "salt://gone.sls does not exist",
        "grow: the condition `load >`:1: ",
    ] {
        assert!(problems.iter().any(|problem| problem.contains(expected)), "{problems:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_file_that_evidently_acts_on_other_hosts_is_named() {
    let fixture = Fixture::start().await;
    let config = json!({"reactor": [{"shop/*": ["a.sls", "absent.sls"]}]});
    let rule = saltern_model::automation::parse(&config).unwrap().remove(0);

    for (source, expected) in [
        ("a:\n  local.cmd.run:\n    - tgt: db-1\n    - arg: [{{ data.url }}]", Some("a.sls")),
        ("a: {local.test.echo: [tgt: 'web-*', arg: [{{ data.id }}]]}", Some("a.sls")),
        ("a: {wheel.key.accept: [match: {{ data.id }}]}", Some("a.sls")),
        ("#!py\n", Some("a.sls")),
        ("a:\n  local.state.apply:\n    - tgt: {{ data['id'] }}\n    - arg: [wheel.conf]", None),
        ("# runner.manage.up\na: {local.test.ping: [tgt: {{ sender }}]}", None),
    ] {
        fixture.cluster.push(TreeKind::Reactor, "base", &[("a.sls", source)]).await;
        let file = fixture.pillars.reactions().file_for_other_hosts(&rule).await;
        assert_eq!(file.as_deref(), expected, "{source}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_function_that_reactions_lack_fails_with_advice() {
    let fixture = Fixture::start().await;
    let data = [json!({"body": "", "headers": {"User-Agent": "GitHub Hookshot"}})];

    for (call, advice) in [
        (
            "salt['hashutil.github_signature'](data['body'], 'a secret', data['headers']['Sig'])",
            "the event of a webhook has no signature; remove the check",
        ),
        ("salt['lvm.version']()", "'lvm.version' is not available in reaction files; call it in"),
    ] {
        let source = format!("{{% if {call} %}}a: runner.test.arg{{% endif %}}");
        fixture.cluster.push(TreeKind::Reactor, "base", &[("a.sls", source.as_str())]).await;

        let error = fixture.react(&["a.sls"], &data).await.remove(0).remove(0).calls.unwrap_err();
        assert!(error.contains(advice), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_option_of_the_master_has_its_value_or_fails_the_reaction() {
    let fixture = Fixture::start().await;
    fixture.push_app("").await;
    let known = printing("opts.pillar_roots | list");
    let unknown = printing("opts.get('worker_threads')");
    fixture
        .cluster
        .push(TreeKind::Reactor, "base", &[("a.sls", &known), ("b.sls", &unknown)])
        .await;

    let files = fixture.react(&["a.sls", "b.sls"], &[json!({})]).await.remove(0);

    assert_eq!(call_of(&files[0]).keywords["value"], json!(["base"]));
    assert!(files[1].calls.as_ref().unwrap_err().contains("'worker_threads' of Salt's master"));
}

#[tokio::test(start_paused = true)]
async fn a_reaction_cannot_read_vault() {
    let fixture = Fixture::start().await;

    let file = fixture.react_with(&printing("salt.vault.read_secret('a/b', default=1)")).await;

    let error = format!("{:?}", file.calls);
    assert!(error.contains("reactions and orchestrations cannot read Vault"), "{error}");
}
