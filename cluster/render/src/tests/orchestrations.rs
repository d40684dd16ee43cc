//! Tests of how a master renders and compiles orchestrations.

use super::Fixture;
use super::reactions::EchoRunners;
use crate::orchestrations::{Answer, CompileRequest, Compiled, Rendered, Source};
use saltern_config::pillar::PillarConfig;
use saltern_model::access::{Grant, Role};
use saltern_sls::compile::Low;
use saltern_sls::data::to_json;
use saltern_wire::fetch::Revisions;
use saltern_wire::files::TreeKind;
use saltern_wire::id::MASTER_ID;
use saltern_wire::runner::RunnerCall;
use saltern_wire::{MinionId, Value};
use serde_json::json;
use std::sync::Arc;

/// Returns an orchestration with one state, whose argument `value` is printed by `template`.
fn printing(template: &str) -> String {
    format!("a:\n  salt.runner:\n    - name: test.arg\n    - value: {template}\n")
}

/// Returns `request` with `pillar`, a JSON object, as the argument of that name.
fn with_pillar(request: CompileRequest, pillar: &Value) -> CompileRequest {
    CompileRequest { pillar: pillar.as_object().unwrap().clone(), ..request }
}

/// Returns the IDs of the compiled `chunks`, in order.
fn ids(chunks: &Value) -> Vec<&str> {
    chunks.as_array().unwrap().iter().map(|chunk| chunk["__id__"].as_str().unwrap()).collect()
}

impl Fixture {
    /// Publishes `source` as `o.sls`, and returns an admin's request for it.
    async fn orchestration(&self, source: &str) -> CompileRequest {
        self.orchestration_of(&[("o.sls", source)]).await
    }

    /// Publishes `files`, and returns an admin's request for the SLS `o`.
    async fn orchestration_of(&self, files: &[(&str, &str)]) -> CompileRequest {
        self.cluster.push(TreeKind::Files, "base", files).await;
        let revisions = self.cluster.master.consensus.tables().revisions();
        CompileRequest::new(Source::Sls(vec!["o".into()]), revisions, Grant::admin())
    }

    /// Returns the low chunks of `request`.
    async fn compile(&self, request: CompileRequest) -> Rendered<Value> {
        Ok(to_json(&self.states(request).await?.show()))
    }

    /// Returns the states of `request`, which must need no further job.
    async fn states(&self, request: CompileRequest) -> Rendered<Box<Low>> {
        match self.pillars.reactions().compile_orchestration(request).await.unwrap()? {
            Compiled::States(low) => Ok(low),
            Compiled::Question(call) => panic!("a template asks for {call:?}"),
        }
    }

    /// Adds `result` to the answers of `request`, for the call at which its templates stop.
    async fn answer(&self, request: &mut CompileRequest, result: Value) -> RunnerCall {
        let compiled = self.pillars.reactions().compile_orchestration(request.clone()).await;
        let Ok(Ok(Compiled::Question(call))) = compiled else { panic!("{compiled:?}") };
        request.answers.push(Answer { call: call.clone(), result: Ok(result) });
        call
    }

    /// Returns the errors of `request`, one on each line.
    async fn errors_of(&self, request: CompileRequest) -> String {
        self.compile(request).await.unwrap_err().join("\n")
    }
}

#[tokio::test(start_paused = true)]
async fn an_orchestration_is_compiled_at_its_own_revisions() {
    let fixture = Fixture::start().await;
    let main = "include: [first, spare]\nextend: {a: {salt: [tgt: db]}}\n\
                b: {salt.function: [names: [x.y, x.z], require: [a]]}";
    let files =
        [("o.sls", main), ("first.sls", "a: {salt.state: [tgt: web]}"), ("spare.sls", "c: a.b")];
    let request = fixture.orchestration_of(&files).await;
    fixture.orchestration("{{ broken").await;

    let request = CompileRequest { exclude: json!("absent, spare"), ..request };
    let chunks = fixture.compile(request.clone()).await.unwrap();
    let shown = fixture.pillars.reactions().show_orchestration(request).await.unwrap().unwrap();

    assert_eq!(ids(&chunks), ["a", "b", "b"]);
    assert_eq!(chunks[0]["tgt"], "db");
    assert_eq!(shown["a"]["__sls__"], "first");
}

#[tokio::test(start_paused = true)]
async fn high_data_needs_no_files() {
    let data = json!({"b": {"test.nop": [{"require": ["c"]}]}, "c": "test.nop"});
    let request = CompileRequest::new(Source::High(data), Revisions::default(), Grant::admin());

    let chunks = Fixture::start().await.compile(request.clone()).await.unwrap();

    assert_eq!(ids(&chunks), ["c", "b"]);
    assert_eq!(to_json(&request.compile_without_files().unwrap().show()), chunks);
}

#[tokio::test(start_paused = true)]
async fn templates_see_the_masters_pillar_and_what_their_starter_may_read() {
    let fixture = Fixture::start().await;
    fixture.pillars.set_runners(Arc::new(EchoRunners));
    fixture.push_app("site: {id: {{ grains.id }}, size: 1}").await;
    let source = printing(
        "{{ [grains.id, opts.test, pillar.site, salt.saltutil.runner('manage.up')[3]] | json }}",
    );
    let request = fixture.orchestration(&source).await;
    let grant = Grant { targets: vec![MASTER_ID.into()], ..Grant::viewer() };
    let request = CompileRequest { test: true, grant, ..request };

    let chunks = fixture.compile(with_pillar(request, &json!({"site": {"size": 2}}))).await;

    let expected = json!([MASTER_ID, true, {"id": MASTER_ID, "size": 2}, "viewer"]);
    assert_eq!(chunks.unwrap()[0]["value"], expected);
    let view = fixture.pillars.view(&MinionId::new(MASTER_ID).unwrap(), None, None).await;
    assert_eq!(view.unwrap().value["site"]["size"], 1);
}

#[tokio::test(start_paused = true)]
async fn the_masters_pillar_needs_a_permission_of_its_own() {
    let fixture = Fixture::start().await;
    fixture.push_app("password: hunter2").await;
    let source = printing("{{ [pillar.given, salt['pillar.get']('password')] | json }}");
    let files = [("o.sls", source.as_str()), ("a.map", "a: {{ pillar | json }}")];
    let request = with_pillar(fixture.orchestration_of(&files).await, &json!({"given": "own"}));
    let operator = |function: &str, target: &str| Grant {
        functions: vec![function.into()],
        targets: vec![target.into()],
        ..Grant::from_role(Role::Operator)
    };

    for (grant, sees_it) in [
        (Grant::admin(), true),
        (operator("*", "*"), true),
        (operator("test.ping", MASTER_ID), true),
        (operator("test.ping", "*"), false),
        (operator("*", "salt*"), false),
        (Grant::from_role(Role::Operator), false),
    ] {
        let request = CompileRequest { grant, ..request.clone() };
        let map = CompileRequest { source: Source::Map("a.map".into()), ..request.clone() };
        let reactions = fixture.pillars.reactions();
        for result in [
            fixture.compile(request.clone()).await,
            reactions.show_orchestration(request.clone()).await.unwrap(),
            reactions.show_orchestration(map).await.unwrap(),
        ] {
            assert_eq!(result.is_ok(), sees_it, "{:?}: {result:?}", request.grant);
            let text = format!("{result:?}");
            assert_eq!(text.contains("hunter2"), sees_it, "{:?}: {text}", request.grant);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_trusted_starters_and_automations_reach_the_host_of_the_master() {
    let mut config = PillarConfig { host_access: true, ..PillarConfig::default() };
    config.bridge.options.insert("db_password".into(), "hunter2".into());
    let fixture = Fixture::with_config(config).await;
    let limited = Grant { targets: vec!["*".into()], ..Grant::from_role(Role::Operator) };
    let trusted = Grant { targets: vec![MASTER_ID.into()], ..limited.clone() };

    let of_host = "{{ salt['file.directory_exists']('/') }}";
    for template in [of_host, "{{ salt['config.get']('db_password') }}"] {
        let source = printing(template);
        let files = [("o.sls", source.as_str()), ("a.map", source.as_str())];
        let request = fixture.orchestration_of(&files).await;

        for (grant, by_automation, has_access) in
            [(&trusted, false, true), (&limited, true, true), (&limited, false, false)]
        {
            let request = CompileRequest { grant: grant.clone(), by_automation, ..request.clone() };
            let map = CompileRequest { source: Source::Map("a.map".into()), ..request.clone() };
            let reactions = fixture.pillars.reactions();
            for result in [
                fixture.compile(request.clone()).await,
                reactions.show_orchestration(request).await.unwrap(),
                reactions.show_orchestration(map).await.unwrap(),
            ] {
                let text = format!("{template}: {result:?}");
                assert_eq!(result.is_ok(), has_access, "{text}");
                assert_eq!(text.contains("for the target saltern_master"), !has_access, "{text}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_limited_starter_runs_no_python_on_the_master() {
    let config = PillarConfig { host_access: true, ..PillarConfig::default() };
    let fixture = Fixture::with_config(config).await;

    for source in ["#!py\ndef run():\n    return {}\n", "a: {{ salt['shop.total']() }}"] {
        let request = fixture.orchestration(source).await;
        let grant = Grant::from_role(Role::Operator);

        let errors = fixture.errors_of(CompileRequest { grant, ..request }).await;

        assert!(errors.contains("for the target saltern_master"), "{errors}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_template_gets_no_default_for_a_key_that_its_starter_may_not_see() {
    let fixture = Fixture::start().await;
    fixture.push_app("size: 3\nsite: {name: north}\nzone: a").await;
    let given = json!({"given": "own", "zone": "b", "site": {"id": 1}});

    for (expression, expected) in [
        ("pillar.size", None),
        ("pillar.get('size', 1)", None),
        ("salt['pillar.get']('site:name', 'south')", None),
        ("'size' in pillar", None),
        ("pillar.given", Some("own")),
        ("pillar.zone", Some("b")),
        ("pillar.get('absent', 'default')", Some("default")),
        ("salt['pillar.get']('absent', 'default')", Some("default")),
    ] {
        let request = fixture.orchestration(&printing(&format!("{{{{ {expression} }}}}"))).await;
        let request = CompileRequest { grant: Grant::viewer(), ..with_pillar(request, &given) };

        if let Some(value) = expected {
            assert_eq!(fixture.compile(request).await.unwrap()[0]["value"], value, "{expression}");
        } else {
            let errors = fixture.errors_of(request).await;
            assert!(errors.contains("add saltern_master to the targets"), "{expression}: {errors}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_orchestration_minion_lends_its_grains_but_cannot_add_states() {
    let fixture = Fixture::start().await;
    fixture.push_app("os: {{ grains.os | json }}").await;
    let request = fixture.orchestration(&printing("{{ grains.os }}")).await;

    let errors = fixture.errors_of(request.clone()).await;
    assert!(errors.contains("which orchestrations see, does not render: app.sls:1"), "{errors}");

    fixture.set(json!({"orchestration_minion": "web-1"})).await;
    assert_eq!(fixture.compile(request.clone()).await.unwrap()[0]["value"], "Debian");

    fixture.report_grains(json!({"os": "Debian\nb: salt.function"})).await;
    let errors = fixture.errors_of(request).await;
    assert!(errors.contains("changes the structure of the YAML"), "{errors}");
}

#[tokio::test(start_paused = true)]
async fn text_that_a_runner_returns_cannot_add_states() {
    let fixture = Fixture::start().await;
    fixture.pillars.set_runners(Arc::new(EchoRunners));
    let text = "x\nb: salt.function";
    let pillar = json!({"text": text});
    let echoed = "salt.saltutil.runner('mine.get', arg=[pillar.text])[1][0]";

    let bare = fixture.orchestration(&printing(&format!("{{{{ {echoed} }}}}"))).await;
    let errors = fixture.errors_of(with_pillar(bare, &pillar)).await;
    assert!(errors.contains("changes the structure of the YAML"), "{errors}");

    let quoted = fixture.orchestration(&printing(&format!("{{{{ {echoed} | json }}}}"))).await;
    assert_eq!(fixture.compile(with_pillar(quoted, &pillar)).await.unwrap()[0]["value"], text);
}

#[tokio::test(start_paused = true)]
async fn errors_name_their_place_and_are_limited() {
    let fixture = Fixture::start().await;
    let many = "{% for n in range(25) %}\nn{{ n }}: 1\n{% endfor %}";
    let large = printing("{{ 'x' * 4200000 }}");
    let deep = printing(&format!("{}1{}", "{a: ".repeat(40), "}".repeat(40)));
    let encrypted = "#!yaml|gpg\na:\n  test.nop:\n    - name: |\n        \
                     -----BEGIN PGP MESSAGE-----\n        abc\n        -----END PGP MESSAGE-----\n";
    let cases = [
        ("a: test.nop\nb: {{ absent }}", "o.sls:2: "),
        ("include: [absent]", "o.sls:1: No matching sls found for 'absent' in env 'base'"),
        ("a: {{ secret('db') }}", "o.sls:1: an orchestration cannot read secrets"),
        ("a: {{ salt.cmd.run('id') }}", "not allowed to access the master's host"),
        (encrypted, "an orchestration cannot decrypt values, because its jobs are stored"),
        (many, "\n5 further errors are not shown"),
        (large.as_str(), "reach several minions with one state, or split it"),
        (deep.as_str(), "nest the arguments of its states less deeply"),
    ];

    for (source, expected) in cases {
        let errors = fixture.errors_of(fixture.orchestration(source).await).await;
        assert!(errors.contains(expected), "{expected}: {errors}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_secret_in_the_masters_pillar_reaches_no_state() {
    let fixture = Fixture::start().await;
    fixture.set_secret("correct-horse", "*").await;
    fixture.push_app("password: {{ secret('db') }}\nuser: app").await;

    let harmless = fixture.orchestration(&printing("{{ pillar.user }}")).await;
    assert_eq!(fixture.compile(harmless).await.unwrap()[0]["value"], "app");

    let request = fixture.orchestration(&printing("{{ pillar.password | upper }}")).await;
    let errors = fixture.errors_of(request.clone()).await;
    assert!(errors.starts_with("o.sls:2: the state 'a' contains a secret from the pillar"));

    let shown = fixture.pillars.reactions().show_orchestration(request).await.unwrap().unwrap();
    assert!(!shown.to_string().to_lowercase().contains("horse"), "{shown}");
}

#[tokio::test(start_paused = true)]
async fn the_text_of_an_event_stays_foreign_in_the_pillar() {
    let fixture = Fixture::start().await;
    let text = "x\nb: salt.function";
    let source = printing("{{ salt['pillar.get']('text') }}");
    let files = [("o.sls", "include: [inner]"), ("inner.sls", source.as_str())];
    let own = with_pillar(fixture.orchestration_of(&files).await, &json!({"text": text}));
    let foreign = with_pillar(own.clone(), &fixture.pillar_from_event(text).await);

    assert_eq!(ids(&fixture.compile(own).await.unwrap()), ["a", "b"]);
    let errors = fixture.errors_of(foreign.clone()).await;
    assert!(errors.contains("from an event changes the structure of the YAML"), "{errors}");

    let slot = fixture.pillar_from_event("__slot__:salt:cmd.run(id)").await;
    let errors = fixture.errors_of(with_pillar(foreign.clone(), &slot)).await;
    assert!(errors.contains("from an event chooses a function"), "{errors}");

    let revisions = fixture.orchestration("#!mako|yaml\n").await.revisions;
    let errors = fixture.errors_of(CompileRequest { revisions, ..foreign }).await;
    assert!(errors.contains("has characters that could become syntax"), "{errors}");
}

#[tokio::test(start_paused = true)]
async fn a_runner_that_is_busy_does_not_fail_the_orchestration() {
    let fixture = Fixture::start().await;
    fixture.pillars.set_runners(Arc::new(EchoRunners));
    let request = fixture.orchestration(&printing("{{ salt.saltutil.runner('test.busy') }}")).await;

    assert!(fixture.pillars.reactions().compile_orchestration(request).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_map_of_machines_takes_neither_syntax_nor_secrets_from_its_pillar() {
    let fixture = Fixture::start().await;
    fixture.set_secret("correct-horse", "*").await;
    fixture.push_app("password: {{ secret('db') }}").await;
    let files = [("a.map", "small: {{ pillar.text }}"), ("b.map", "small: {{ pillar.password }}")];
    let pillar = fixture.pillar_from_event("web-1\nhuge: miner").await;
    let request = with_pillar(fixture.orchestration_of(&files).await, &pillar);
    let render = async |path: &str| {
        let source = Source::Map(path.into());
        let request = CompileRequest { source, ..request.clone() };
        fixture.pillars.reactions().show_orchestration(request).await.unwrap()
    };

    assert!(render("a.map").await.unwrap_err()[0].contains("changes the structure of the YAML"));
    assert!(render("b.map").await.unwrap_err()[0].contains("b.map contains a secret"));
    assert!(render("c.map").await.unwrap_err()[0].contains("base has no file c.map"));
}

#[tokio::test(start_paused = true)]
async fn a_tolerated_mistake_is_stored_with_the_states_or_refused_under_strict() {
    let fixture = Fixture::start().await;
    let source = "a: {test.nop: [], require: [test: b]}\nb: test.nop";

    let request = fixture.orchestration(source).await;
    let low = fixture.states(request).await.unwrap();
    assert!(low.warnings[0].starts_with("o.sls:1: "), "{:?}", low.warnings);

    fixture.set(json!({"strict": true})).await;
    let request = fixture.orchestration(source).await;
    assert!(fixture.errors_of(request).await.starts_with(&low.warnings[0]));
}

/// Returns a template's expression that runs `test.echo` with the argument `expression`.
fn echoing(expression: &str) -> String {
    format!("salt.saltutil.runner('salt.execute', arg=['*', 'test.echo', [{expression}]])")
}

#[tokio::test(start_paused = true)]
async fn rendering_stops_at_each_job_until_it_has_the_answer() {
    let fixture = Fixture::start().await;
    let nested = echoing(&format!("{}.web", echoing("'one'")));
    let mut request = fixture.orchestration(&printing(&format!("{{{{ {nested} | json }}}}"))).await;

    let first = fixture.answer(&mut request, json!({"web": "two"})).await;
    let second = fixture.answer(&mut request, json!({"web": "three"})).await;

    assert_eq!([&first.arguments[2], &second.arguments[2]], [&json!(["one"]), &json!(["two"])]);
    assert_eq!(fixture.compile(request.clone()).await.unwrap()[0]["value"]["web"], "three");
    let shown = fixture.pillars.reactions().show_orchestration(request).await.unwrap();
    assert!(shown.unwrap_err()[0].contains("salt.execute opens a job"));
}

#[tokio::test(start_paused = true)]
async fn the_arg_of_a_runner_is_read_like_a_command_line() {
    let fixture = Fixture::start().await;
    let call = "salt.saltutil.runner('salt.execute', arg=['web', 'a.b', 'timeout=9'])";
    let mut request = fixture.orchestration(&printing(&format!("{{{{ {call} | json }}}}"))).await;

    let asked = fixture.answer(&mut request, json!({})).await;

    assert_eq!(json!([asked.arguments, asked.keywords]), json!([["web", "a.b"], {"timeout": 9}]));
}

#[tokio::test(start_paused = true)]
async fn a_template_that_asks_differently_each_time_gets_no_second_job() {
    let fixture = Fixture::start().await;
    let source = printing(&format!("{{{{ {} | json }}}}", echoing("pillar.word")));
    let mut request = with_pillar(fixture.orchestration(&source).await, &json!({"word": "a"}));
    fixture.answer(&mut request, json!({})).await;

    let errors = fixture.errors_of(with_pillar(request, &json!({"word": "b"}))).await;

    assert!(errors.contains("call salt.execute differently each time"), "{errors}");
}

#[tokio::test(start_paused = true)]
async fn no_job_gets_a_secret_or_the_default_for_a_withheld_key() {
    let fixture = Fixture::start().await;
    fixture.set_secret("correct-horse", "*").await;
    fixture.push_app("password: {{ secret('db') }}").await;
    let call = echoing("pillar.get('password', 'none') | upper");
    let request = fixture.orchestration(&printing(&format!("{{{{ {call} | json }}}}"))).await;

    let of_admin = fixture.errors_of(request.clone()).await;
    let of_viewer = fixture.errors_of(CompileRequest { grant: Grant::viewer(), ..request }).await;

    assert!(of_admin.contains("salt.execute contains a secret"), "{of_admin}");
    assert!(of_viewer.contains("which its starter may not see"), "{of_viewer}");
}

#[tokio::test(start_paused = true)]
async fn show_pillar_without_a_minion_needs_only_the_permission_for_the_masters_pillar() {
    let fixture = Fixture::start().await;
    fixture.push_app("size: 3").await;
    let source = printing("{{ salt.saltutil.runner('pillar.show_pillar') | json }}");
    let request = fixture.orchestration(&source).await;
    let grant = Grant { targets: vec![MASTER_ID.into()], ..Grant::viewer() };

    let chunks = fixture.compile(CompileRequest { grant, ..request.clone() }).await.unwrap();
    let errors = fixture.errors_of(CompileRequest { grant: Grant::viewer(), ..request }).await;

    assert_eq!(chunks[0]["value"]["size"], 3);
    assert!(errors.contains("which its starter may not see"), "{errors}");
}
