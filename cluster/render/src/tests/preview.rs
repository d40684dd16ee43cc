//! Tests of what a preview reports, and of what a previewed branch cannot learn.

use super::*;
use crate::preview::{Branch, Comparison};
use crate::worker::preview::StateComparer;
use saltern_api_types::preview::{Preview, PreviewProgress};
use saltern_model::access::{Grant, Role};
use saltern_system::token_bucket::Buckets;
use saltern_wire::function::Invocation;
use saltern_wire::opaque::Opaque;
use saltern_wire::template_answers::{CallDigest, TemplateAnswers, default_options};
use tokio::sync::watch;

type Files<'a> = &'a [(&'a str, &'a str)];

/// An SLS file that renders the template `conf`.
const APP: (&str, &str) =
    ("app.sls", "/etc/app:\n  file.managed: [source: 'salt://conf', template: jinja]\n");

/// Two values that a branch tries to tell apart.
const PASSWORDS: [&str; 2] = ["correct-horse-battery", "wrong-donkey"];

impl Fixture {
    /// Starts a master with the Debian hosts `web-1` and `web-2`, and the Fedora host `db-1`.
    async fn with_three_minions() -> Self {
        let fixture = Self::start().await;
        for (id, os) in [("web-2", "Debian"), ("db-1", "Fedora")] {
            let minion = MinionId::new(id).unwrap();
            fixture.cluster.master.accept(&minion).await;
            let facts = json!({"os": os}).as_object().unwrap().clone();
            let version = "1.0.0".into();
            let facts =
                MinionCommand::Facts { minion, incarnation: 1, version, facts: facts.into() };
            fixture.apply(Command::Minion(facts)).await;
        }
        fixture
    }

    /// Publishes `files` as the state tree, over [`TOP`] and [`APP`].
    async fn push_states(&self, files: Files<'_>) {
        self.cluster.push(TreeKind::Files, "base", &with_defaults(files)).await;
    }

    /// Describes a branch of `tree` that has `files`, over [`TOP`] and [`APP`].
    fn comparison(&self, grant: Grant, tree: TreeKind, files: Files<'_>) -> Comparison {
        let branch = Branch {
            repository: Arc::clone(self.cluster.files.repository(tree)),
            commit: self.cluster.store(tree, &with_defaults(files)),
        };
        let accepted = self.pillars.master.tables().accepted();
        Comparison {
            environment: Environment::new("base").unwrap(),
            files: (tree == TreeKind::Files).then(|| branch.clone()),
            pillar: (tree == TreeKind::Pillar).then_some(branch),
            minions: accepted.into_iter().map(|(_, minion)| minion).collect(),
            caller: "ci".into(),
            grant,
        }
    }

    async fn preview(&self, grant: Grant, tree: TreeKind, files: Files<'_>) -> Preview {
        let comparison = self.comparison(grant, tree, files);
        let total = comparison.minions.len() as u64;
        let progress = watch::Sender::default();

        // A blocking thread may wait for an external source, and keeps the paused clock still.
        let pillars = self.pillars.clone();
        let sender = progress.clone();
        let run = move || futures::executor::block_on(pillars.preview(comparison, &sender));
        let preview = tokio::task::spawn_blocking(run).await.unwrap().unwrap();

        assert_eq!(*progress.borrow(), PreviewProgress { done: total, total });
        preview
    }

    /// Returns an admin's preview of a branch of the state tree, as text.
    async fn preview_states(&self, files: Files<'_>) -> String {
        text(&self.preview(Grant::admin(), TreeKind::Files, files).await)
    }

    /// Records `answer` for `cmd.run('id')` on `web-1`, and as its option `password`.
    async fn record_answer(&self, answer: &str) {
        let call = Invocation::from_words("cmd.run", &["id".to_owned()]).unwrap();
        let mut options = default_options(&self.minion);
        options.insert("password".into(), answer.into());
        let calls = [(CallDigest::of(&call.into_indirect()), answer.into())].into();
        let answers =
            Opaque::new(&TemplateAnswers { options, calls, ..TemplateAnswers::default() });
        let record = MinionCommand::TemplateAnswers { minion: self.ordinal, answers };
        self.apply(Command::Minion(record)).await;
    }
}

fn with_defaults<'a>(files: Files<'a>) -> Vec<(&'a str, &'a str)> {
    let all = [TOP, APP].into_iter().chain(files.iter().copied());
    Vec::from_iter(std::collections::BTreeMap::from_iter(all))
}

/// Returns all parts of `preview` as lines.
fn text(preview: &Preview) -> String {
    let names = |all: &[MinionId]| Vec::from_iter(all.iter().map(MinionId::as_str)).join(" ");
    let mut lines = Vec::new();
    for group in &preview.groups {
        lines.push(format!("{}:", names(&group.minions)));
        for change in &group.changes {
            lines.push(format!("{:?} {}", change.kind, change.id));
            for detail in &change.details {
                lines.push(format!("{}\n{}", detail.subject, detail.diff.trim_end()));
            }
        }
    }

    if !preview.unchanged.is_empty() {
        lines.push(format!("unchanged {}", names(&preview.unchanged)));
    }
    for (label, reasons) in [("failed", &preview.failed), ("unknown", &preview.unknown)] {
        for one in reasons {
            lines.push(format!("{label} {}: {}", names(&one.minions), one.reason));
        }
    }
    [lines, preview.notices.clone()].concat().join("\n")
}

#[track_caller]
fn assert_starts(text: &str, start: &str) {
    assert!(text.starts_with(start), "expected {start:?}, got:\n{text}");
}

/// Returns an admin's preview for `web-1` of a change of the state tree.
async fn effect(current: Files<'_>, branch: Files<'_>) -> String {
    let fixture = Fixture::start().await;
    fixture.push_states(current).await;
    fixture.preview_states(branch).await
}

/// Returns the previews of branches that try to reveal the value of `expression` in a template.
async fn attack(fixture: &Fixture, grant: &Grant, expression: &str) -> Vec<String> {
    let templates = [
        "{{ VALUE }}",
        "{{ VALUE | string | base64_encode }}",
        "{{ VALUE | string | list | join(' ') }} {{ VALUE | string | length }}",
        "{{ raise(VALUE | string | upper) }}",
        "{% include VALUE | string %}",
        "{% if 'horse' in VALUE | string %}new{% else %}old{% endif %}",
        "old{% if 'horse' in VALUE | string %}{{ salt['cmd.run']('ls') }}{% endif %}",
        "{{ salt['x.' ~ VALUE]() }}",
    ];

    fixture.push_states(&[("conf", "old")]).await;
    let mut previews = Vec::new();
    for template in templates.map(|template| template.replace("VALUE", expression)) {
        let files = [("conf", template.as_str())];
        previews.push(text(&fixture.preview(grant.clone(), TreeKind::Files, &files).await));
    }
    previews
}

#[tokio::test(start_paused = true)]
async fn changes_that_differ_only_in_the_id_or_in_context_form_one_group() {
    let fixture = Fixture::with_three_minions().await;
    fixture.push_states(&[("conf", "{{ grains.os }}\n")]).await;

    let own_id = fixture.preview_states(&[("conf", "{{ grains.os }}\n{{ grains.id }}\n")]).await;
    let same_id = fixture.preview_states(&[("conf", "{{ grains.os }}\nweb-1\n")]).await;

    let head = "db-1 web-1 web-2:\nChanged /etc/app\nsalt://conf\n Fedora\n";
    assert_eq!(own_id, format!("{head}+<id>"));
    assert_eq!(same_id, format!("{head}+web-1"));
}

#[tokio::test(start_paused = true)]
async fn only_the_output_of_a_template_and_its_imports_counts() {
    let fixture = Fixture::with_three_minions().await;
    let conf = ("conf", "{% from 'map' import port %}{{ port }}\n");
    fixture.push_states(&[conf, ("map", "{% set port = 1 %}")]).await;

    let map = ("map", "{% set port = 2 if grains.os == 'Fedora' else 1 %}");
    assert_eq!(
        fixture.preview_states(&[conf, map]).await,
        "db-1:\nChanged /etc/app\nsalt://conf\n-1\n+2\nunchanged web-1 web-2"
    );
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_change_is_labelled() {
    let current = "a: test.nop\nb: test.nop\nc: {test.nop: [x: 1]}\nd: test.nop";
    let branch = "a: test.nop\nb: {test.nop: [require: [a]]}\nc: {test.nop: [x: 2]}\ne: test.nop";
    assert_eq!(
        effect(&[("app.sls", current)], &[("app.sls", branch)]).await,
        "web-1:\nReordered b\nrequisites\n+require:\n+  - \"a\"\n\
         Changed c\narguments\n name: \"c\"\n-x: 1\n+x: 2\n\
         Added e\narguments\n+name: \"e\"\nRemoved d"
    );

    let moved = current.replace("a: test.nop", "a: {test.nop: [order: last]}");
    assert_eq!(
        effect(&[("app.sls", current)], &[("app.sls", &moved)]).await,
        "web-1:\nReordered a"
    );
}

#[tokio::test(start_paused = true)]
async fn a_new_unknown_function_fails_unless_the_minion_may_have_the_bridge() {
    let fixture = Fixture::with_three_minions().await;
    fixture.push_states(&[("app.sls", "a: raid.present")]).await;

    // Only web-1 reports that it has no bridge.
    fixture.record_answer("").await;

    for (function, failed, uncertain) in [("test.noop", 1, 2), ("raid.present", 0, 0)] {
        let sls = format!("b: {function}");
        let preview = fixture.preview(Grant::admin(), TreeKind::Files, &[("app.sls", &sls)]).await;

        let counts = (preview.failed.len(), preview.uncertain.len());
        assert_eq!(counts, (failed, uncertain), "{preview:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_placeholder_excuses_only_an_unknown_name_that_it_may_have_produced() {
    let fixture = Fixture::start().await;
    fixture.push_app("role: web").await;
    fixture.record_answer("").await;
    let current = "a: {test.nop: [role: {{ pillar.role }}]}";
    fixture.push_states(&[("app.sls", current)]).await;

    for (added, expected) in [
        ("b: test.noop", "failed web-1: app.sls:2: the state function 'test.noop'"),
        ("include: [absent]", "failed web-1: app.sls:2: No matching sls"),
        ("include: [{{ pillar.role }}.server]", "unknown web-1: the branch does not render"),
        ("include: [php{{ pillar.role | length }}]", "unknown web-1: the branch does not render"),
    ] {
        let sls = format!("{current}\n{added}");
        let preview = fixture.preview(Grant::viewer(), TreeKind::Files, &[("app.sls", &sls)]).await;
        assert_starts(text(&preview).lines().last().unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_minion_fails_if_it_loses_its_last_sls_but_not_if_it_had_none() {
    let conf = ("conf", "");
    let only_db = [conf, ("top.sls", "base: {'db-*': [app]}")];
    let only_mail = [conf, ("top.sls", "base: {'mail-*': [app]}")];

    assert_starts(&effect(&[conf], &only_db).await, "failed web-1: no top file assigns states");
    assert_eq!(effect(&only_db, &only_mail).await, "unchanged web-1");
}

#[tokio::test(start_paused = true)]
async fn a_file_counts_exactly_if_a_state_reads_it() {
    let states = [
        ("file.managed: [source: 'salt://d/a']", true),
        ("file.managed: [source: ['salt://none', 'salt://d/a']]", true),
        ("file.managed: [source: ['salt://d/b', 'salt://d/a']]", false),
        ("file.append: [sources: ['salt://d/b', 'salt://d/a']]", true),
        ("file.recurse: [source: 'salt://d']", true),
        ("file.recurse: [source: 'salt://d', exclude_pat: a]", false),
        ("cmd.script: [name: 'salt://d/a --now']", true),
        ("cmd.run: [name: '{% include \"d/a\" %}', template: jinja]", true),
        ("pkgrepo.managed: [key_url: 'salt://d/a']", true),
        ("file.managed: [contents: 'salt://d/a']", false),
        ("file.managed: [contents: '{% include \"d/a\" %}', template: jinja]", true),
    ];
    for (state, is_changed) in states {
        let sls = format!("#!yaml\nx:\n  {state}");
        let tree = |a| [("app.sls", sls.as_str()), ("d/a", a), ("d/b", "b\n")];

        let shown = effect(&tree("old\n"), &tree("new\n")).await;

        let expected = if is_changed { "-old\n+new" } else { "unchanged web-1" };
        assert!(shown.ends_with(expected), "{state}: {shown}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_branch_that_does_not_render_fails() {
    let current = [("conf", "old")];
    assert_starts(&effect(&current, &[("app.sls", "{% if %}")]).await, "failed web-1: app.sls:1");
    assert_starts(&effect(&current, &[("conf", "{{ nope }}")]).await, "failed web-1: conf:1");
    assert_starts(&effect(&current, &[]).await, "failed web-1: app.sls:2: Source salt://conf not");
}

#[tokio::test(start_paused = true)]
async fn a_minion_is_unknown_if_its_reads_cannot_be_followed() {
    let cases = [
        ("{{ nope }}", "other"),
        ("x: {file.managed: [source: 'salt://conf', template: mako]}", "other"),
        ("x: {module.run: [state.apply: [other]]}", "other"),
        ("{% set roles = salt['config.get']('roles') %}", "other"),
        ("x: test.nop", "_states/test.py"),
    ];
    for (sls, added) in cases {
        let branch = [("app.sls", sls), ("conf", ""), (added, "")];
        assert_starts(&effect(&branch[..2], &branch).await, "unknown web-1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_minion_without_a_recorded_answer_is_unknown() {
    let fixture = Fixture::with_three_minions().await;
    fixture.record_answer("root").await;
    fixture.push_states(&[("conf", "{{ salt['cmd.run']('id') }}\n")]).await;

    assert_eq!(
        fixture.preview_states(&[("conf", "{{ salt['cmd.run']('id') }}!\n")]).await,
        "web-1:\nChanged /etc/app\nsalt://conf\n-root\n+root!\nunknown db-1 web-2: a template \
         calls cmd.run, and the minion has no recorded answer to that call"
    );
}

#[tokio::test(start_paused = true)]
async fn both_sides_get_the_same_time_and_random_values() {
    let conf = "{{ salt['random.get_str'](20) }} {{ salt['status.time']('%S %f') }}";
    let commented = format!("{{# new #}}{conf}");
    assert_eq!(effect(&[("conf", conf)], &[("conf", &commented)]).await, "unchanged web-1");
}

#[tokio::test(start_paused = true)]
async fn a_pillar_branch_shows_keys_and_never_becomes_live() {
    let fixture = Fixture::start().await;
    fixture.push_app("app: {port: 80, motd: hello, old: 1}").await;
    let sls = format!("{}motd:\n  file.managed: [contents_pillar: 'app:motd']", APP.1);
    fixture.push_states(&[("app.sls", &sls), ("conf", "{{ pillar.app.port }}\n")]).await;
    let branch = [("app.sls", "app: {port: 443, motd: goodbye, new: 1}")];

    let viewer = (Grant::viewer(), "-(pillar app.port)\n+(new pillar app.port)");
    for (grant, diff) in [(Grant::admin(), "-80\n+443"), viewer] {
        let expected = format!(
            "web-1:\nChanged /etc/app\nsalt://conf\n{diff}\n\
             Changed motd\npillar app:motd\n@@ the value differs\nPillarChanged app:port\n\
             PillarChanged app:motd\nPillarAdded app:new\nPillarRemoved app:old"
        );
        assert_starts(&text(&fixture.preview(grant, TreeKind::Pillar, &branch).await), &expected);
    }

    assert!(fixture.pillars.master.cache.lock().get(&fixture.minion).is_empty());
    assert_eq!(fixture.pillar().await.unwrap()["app"]["port"], 80);
}

#[tokio::test(start_paused = true)]
async fn a_difference_that_a_placeholder_hides_makes_the_minion_unknown() {
    let fixture = Fixture::start().await;
    fixture.push_app("role: web").await;
    let conf = ("conf", "{% if pillar.role == 'web' %}{% include 'web' %}{% endif %}");
    fixture.push_states(&[conf, ("web", "old")]).await;
    let top = ("top.sls", "base:\n  '*': [app]\n  'db-*': [db]\n");

    let branches: [(Files<'_>, &str); 5] = [
        (&[("conf", "{{ pillar.role + 1 }}")], "unknown web-1: the branch does not render with"),
        (&[("conf", "{{ pillar.role }}{% include 'web' %}"), ("web", "{% if %}")], "failed web-1"),
        (&[conf, ("web", "new")], "unknown web-1: the templates got placeholders"),
        (&[conf, ("web", "old"), ("unused", "")], "unchanged web-1"),
        (&[conf, ("web", "old"), top], "unchanged web-1"),
    ];
    for (branch, expected) in branches {
        let preview = fixture.preview(Grant::viewer(), TreeKind::Files, branch).await;
        assert_starts(&text(&preview), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn no_preview_depends_on_the_value_of_a_secret() {
    let mut results = Vec::new();
    for password in PASSWORDS {
        let fixture = Fixture::start().await;
        fixture.set_secret(password, "web-*").await;
        fixture.push_app("a: {{ secret('db') | base64_encode }}\n{{ secret('db') }}: 1").await;

        let mut previews = Vec::new();
        for value in ["secret('db')", "pillar", "pillar.get('correct-horse-battery')"] {
            previews.extend(attack(&fixture, &Grant::admin(), value).await);
        }
        for sls in ["{{ secret('db') | reverse }}: 1", "{{ raise(secret('db')[:3]) }}"] {
            let files = [("app.sls", sls)];
            previews.push(text(&fixture.preview(Grant::admin(), TreeKind::Pillar, &files).await));
        }
        results.push(previews);
    }

    assert_eq!(results[0], results[1]);
    assert!(results[0][0].contains("+(secret db)"), "{results:#?}");
    assert!(results[0].concat().contains("PillarAdded )bd terces("), "{results:#?}");
}

#[tokio::test(start_paused = true)]
async fn pillar_values_answers_and_options_reach_only_callers_who_may_read_them() {
    let operator = Grant {
        functions: vec!["state.apply".into()],
        targets: vec!["*".into()],
        ..Grant::from_role(Role::Operator)
    };

    for value in ["pillar.password", "salt['cmd.run']('id')", "opts.password"] {
        let mut results = Vec::new();
        for password in PASSWORDS {
            let fixture = Fixture::start().await;
            fixture.push_app(&format!("password: {password}")).await;
            fixture.record_answer(password).await;

            assert!(
                attack(&fixture, &Grant::admin(), value).await[0].contains(password),
                "{value}"
            );
            results.push(attack(&fixture, &operator, value).await);
        }
        assert_eq!(results[0], results[1], "{value}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_preview_depends_on_a_value_of_an_external_source() {
    let mut results = Vec::new();
    for password in PASSWORDS {
        let command = format!(r#"echo '{{"vault": {{"db": "{password}"}}}}'"#);
        let external = vec![serde_json::from_value(json!({"cmd_json": command})).unwrap()];
        let fixture = Fixture::with_config(PillarConfig { external, ..Default::default() }).await;
        results.push(attack(&fixture, &Grant::admin(), "pillar.vault.db").await);

        // The source could read this file, but a preview does not run it for the branch.
        let preview = fixture.preview(Grant::admin(), TreeKind::Pillar, &[("stack.yml", "")]).await;
        assert_eq!(preview.uncertain, preview.changed);
        assert!(text(&preview).contains("which ext_pillar or master_tops may read"), "{preview:?}");
    }

    assert_eq!(results[0], results[1]);
    assert!(results[0][0].contains("+(pillar vault.db)"), "{results:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_viewer_cannot_read_the_external_sources_without_limit() {
    let external = vec![serde_json::from_value(json!({"cmd_json": "echo {}"})).unwrap()];
    let fixture = Fixture::with_config(PillarConfig { external, ..Default::default() }).await;
    let files = [("conf", "same")];
    fixture.push_states(&files).await;
    *fixture.pillars.master.preview_reads.lock() = Buckets::new(0, 1, 1);

    for (grant, expected) in [
        (Grant::viewer(), "unchanged web-1"),
        (Grant::viewer(), "unknown web-1: your previews have read the external pillars too often"),
        (Grant::admin(), "unchanged web-1"),
    ] {
        assert_starts(&text(&fixture.preview(grant, TreeKind::Files, &files).await), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_viewers_preview_runs_out_of_time_before_an_admins() {
    let fixture = Fixture::start().await;
    fixture.push_states(&[]).await;

    for (grant, has_time) in [(Grant::viewer(), false), (Grant::admin(), true)] {
        let comparison = fixture.comparison(grant, TreeKind::Files, &[]);
        let session = fixture.pillars.open_preview(comparison).await.unwrap();
        assert!(session.admit_minion().is_ok());

        tokio::time::advance(Duration::from_secs(4 * 60)).await;

        assert_eq!(session.admit_minion().is_ok(), has_time);
    }
}

#[tokio::test(start_paused = true)]
async fn the_current_templates_reveal_no_secret_through_a_path_or_an_error() {
    let guess = (PASSWORDS[0], "guessed");
    for current in [
        ("conf", "{% include secret('db') ignore missing %}"),
        ("conf", "{{ raise(secret('db')[:3]) }}"),
        ("app.sls", "{{ raise(secret('db')[:3]) }}"),
    ] {
        let mut results = Vec::new();
        for password in PASSWORDS {
            let fixture = Fixture::start().await;
            fixture.set_secret(password, "web-*").await;
            fixture.push_states(&[current]).await;
            results.push(fixture.preview_states(&[current, guess]).await);
        }
        assert_eq!(results[0], results[1]);
        assert_starts(&results[0], "unknown web-1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pillar_branch_gets_neither_the_masters_host_nor_decryption() {
    let config = PillarConfig { host_access: true, ..PillarConfig::default() };
    let fixture = Fixture::with_config(config).await;
    fixture.push_app("a: 1").await;
    fixture.push_states(&[("conf", "{{ pillar.a }}")]).await;

    for (sls, expected) in [
        ("a: {{ salt['cmd.run']('echo 2') }}", "needs cmd.run, which a preview does not run"),
        ("a: {{ salt['cp.get_file_str']('/etc/hostname') }}", "needs file.read"),
        ("a: {{ salt['saltutil.runner']('manage.up') }}", "needs saltutil.runner"),
        ("#!yaml|gpg\na: -----BEGIN PGP MESSAGE-----x-----END PGP MESSAGE-----", "+(encrypted "),
        ("a: ENC[AES256_GCM,data:x]\nsops:\n  mac: ENC[x]\n", "+(encrypted "),
    ] {
        let preview = fixture.preview(Grant::admin(), TreeKind::Pillar, &[("app.sls", sls)]).await;
        assert!(text(&preview).contains(expected), "{sls}: {preview:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_diff_is_cut_and_the_result_says_so() {
    let long = "{% for n in range(9000) %}line {{ n }}\n{% endfor %}";

    let shown = effect(&[("conf", "")], &[("conf", long)]).await;

    assert!(shown.len() < 20_000);
    assert!(shown.contains("\n@@ the rest is left out\nthe result is too large"), "{shown}");
}

#[tokio::test(start_paused = true)]
async fn minions_share_compiled_states_only_if_their_templates_used_equal_values() {
    let fixture = Fixture::with_three_minions().await;
    fixture.push_app("own: {{ grains.id }}\nshared: {a: 1}").await;
    let conf = ("conf", "{{ pillar.own }} {{ pillar.shared }}");
    fixture.push_states(&[conf]).await;

    for (expression, kept) in [
        ("pillar.shared.a", 1),
        ("salt['config.get']('shared:a')", 1),
        ("grains.os", 2),
        ("salt['pillar.get']('own')", 3),
        ("opts.id", 3),
        ("salt['match.glob']('*-1')", 3),
        ("grains.values() | join", 3),
        ("salt['pillar.get']('shared').update(a=2)", 0),
        ("salt['random.get_str'](9) | md5", 0),
    ] {
        let sls = format!("{}x: {{test.nop: [value: {{{{ {expression} }}}}]}}", APP.1);
        let comparison =
            fixture.comparison(Grant::admin(), TreeKind::Files, &[conf, ("app.sls", &sls)]);
        let minions = comparison.minions.clone();
        let session = fixture.pillars.open_preview(comparison).await.unwrap();
        let prepare = |minion| session.task_for(minion).ok().unwrap();
        let (first, access) = prepare(&minions[0]);
        let open = || StateComparer::open(&access, &first.trees).unwrap();

        let mut shared = open();
        for minion in &minions {
            let alone = open().compare(prepare(minion).0);
            assert_starts(&format!("{alone:?}"), "Changed");
            assert_eq!(shared.compare(prepare(minion).0), alone, "{expression}");
        }
        assert_eq!(shared.kept(), kept, "{expression}");
    }
}

#[tokio::test(start_paused = true)]
async fn custom_python_code_makes_a_minion_unknown() {
    let branch = [("app.sls", "x: shop.deployed"), ("_states/shop.py", ""), ("shop.conf", "")];
    assert_starts(&effect(&branch[..2], &branch).await, "unknown web-1: the state at app.sls:1");

    // A minion without Salt runs that code too.
    let fixture = Fixture::start().await;
    fixture.record_answer("root").await;
    fixture.push_states(&[("conf", "")]).await;
    let shown = fixture.preview_states(&[("conf", ""), ("_grains/rack.py", "")]).await;
    assert_eq!(shown, "unknown web-1: the branch changes Python code in _grains");

    let preview = fixture.preview(Grant::admin(), TreeKind::Files, &branch).await;
    assert_eq!((preview.failed.len(), preview.uncertain.len()), (0, 1), "{preview:?}");
    let shown = fixture.preview_states(&[("app.sls", "#!py\n")]).await;
    assert_starts(&shown, "unknown web-1: an SLS file uses a renderer");
}

#[tokio::test(start_paused = true)]
async fn a_placeholder_makes_a_change_uncertain_only_if_it_can_reach_the_changed_state() {
    let fixture = Fixture::start().await;
    fixture.push_app("role: web").await;

    for (more_states, conf, is_certain) in [
        ("x: {file.managed: [contents_pillar: role]}", "new", true),
        ("x: {test.nop: [role: {{ pillar.role }}]}", "new", true),
        ("", "new {{ pillar.role }}", false),
        ("{% do grains.update(role=pillar.role) %}", "new {{ grains.role }}", false),
        ("extend: {/etc/app: {file: [role: {{ pillar.role }}]}}", "new {{ role }}", false),
        ("{% if pillar.role == 'web' %}# {% include 'conf' %}{% endif %}", "new", false),
    ] {
        let sls = format!("{}{more_states}", APP.1);
        fixture.push_states(&[("app.sls", &sls), ("conf", "old")]).await;

        let branch = [("app.sls", sls.as_str()), ("conf", conf)];
        let preview = fixture.preview(Grant::viewer(), TreeKind::Files, &branch).await;

        assert_eq!(preview.changed.len(), 1, "{more_states}: {preview:?}");
        assert_eq!(preview.uncertain.is_empty(), is_certain, "{more_states}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_that_would_fail_hides_no_other_change() {
    for broken in ["test.nop: [require: [absent]]", "file.managed: [source: 'salt://absent']"] {
        let both = format!("a: {{{broken}}}\nb: test.nop");
        let alone = format!("a: {{{broken}}}");

        let newly = effect(&[("app.sls", "")], &[("app.sls", &both)]).await;
        let already = effect(&[("app.sls", &alone)], &[("app.sls", &both)]).await;

        assert_eq!(already, "web-1:\nAdded b\narguments\n+name: \"b\"");
        assert_starts(&newly, &format!("{already}\nfailed web-1: app.sls:1: "));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_warning_is_a_notice_or_a_failure_under_strict() {
    let fixture = Fixture::with_three_minions().await;
    fixture.push_states(&[("app.sls", "a: test.nop")]).await;
    let branch = [("app.sls", "a: {test.nop: [], require: [test: b]}")];

    let expected = "unchanged db-1 web-1 web-2\nnew warning for 3 minions: app.sls:1: ";
    assert_starts(&fixture.preview_states(&branch).await, expected);

    fixture.set(json!({"strict": true})).await;
    assert_starts(&fixture.preview_states(&branch).await, "failed db-1 web-1 web-2: app.sls:1: ");
}
