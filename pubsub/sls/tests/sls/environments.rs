//! Tests of trees with several environments: how their top files are combined, and how errors name
//! them.

use super::*;

/// A file tree in memory. Maps `environment/path` to the file's text.
struct Environments(BTreeMap<String, String>);

impl Tree for Environments {
    fn environments(&self) -> Vec<String> {
        vec![BASE.into(), "dev".into(), "qa".into()]
    }

    fn read(&self, environment: &str, path: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(&format!("{environment}/{path}")).cloned().map(String::into_bytes))
    }

    fn list(&self, environment: &str) -> io::Result<Vec<String>> {
        let prefix = format!("{environment}/");
        Ok(self.0.keys().filter_map(|path| Some(path.strip_prefix(&prefix)?.into())).collect())
    }
}

fn renderer_with(files: &[(&str, &str)], mut options: Value) -> Renderer {
    let files = files.iter().map(|(path, text)| (path.to_string(), text.to_string()));
    options["id"] = "web-1".into();
    let [grains, pillar, options] =
        [json!({}), json!({}), options].map(|map| from_json(&map, true));
    Renderer::new(
        Arc::new(Environments(files.collect())),
        Arc::new(StubTemplateHost::default()),
        &Minion { grains, pillar, options },
    )
}

/// Returns what the top files select, as `environment:sls` words, or else the error.
fn selected(files: &[(&str, &str)], options: Value) -> String {
    let renderer = renderer_with(files, options);
    match top::select(&renderer, &top::path(&renderer), None) {
        Ok(selected) => {
            let words = selected.iter().map(|entry| format!("{}:{}", entry.environment, entry.sls));
            words.collect::<Vec<_>>().join(" ")
        }
        Err(error) => error.to_string(),
    }
}

#[test]
fn the_options_decide_how_top_files_are_combined() {
    let files = [
        ("base/top.sls", "base: {'*': [a]}\ndev: {'*': [b]}\nqa: {'*': [c]}"),
        ("base/other.sls", "base: {'*': [o]}"),
        ("dev/top.sls", "base: {'*': [d, a]}\ndev: {'*': [e]}"),
    ];

    for (options, expected) in [
        (json!({}), "base:a dev:b qa:c"),
        (json!({"state_top": "/other.sls"}), "base:o"),
        (json!({"state_top_saltenv": "dev"}), "dev:e"),
        (json!({"env_order": ["dev", "gone"]}), "dev:e"),
        (json!({"top_file_merging_strategy": "same"}), "base:a dev:e qa:c"),
        (json!({"top_file_merging_strategy": "same", "default_top": "dev"}), "base:a dev:e"),
        (json!({"top_file_merging_strategy": "merge_all"}), "base:a base:d dev:b dev:e qa:c"),
        (
            json!({"top_file_merging_strategy": "merge_all", "env_order": ["dev", "base"]}),
            "base:d base:a dev:e dev:b qa:c",
        ),
        (
            json!({"state_top_saltenv": "gone"}),
            "state_top_saltenv names the environment 'gone', which does not exist; publish its \
             files, or change the setting",
        ),
    ] {
        assert_eq!(selected(&files, options.clone()), expected, "{options}");
    }
}

#[test]
fn includes_and_entries_of_other_environments_count_as_in_salt() {
    let files = [
        ("base/top.sls", "base: {'*': [a, {dev: z}]}"),
        ("dev/top.sls", "include: [more]\ndev: {'*': [b]}"),
        ("dev/more.sls", "dev: {'web*': [c]}"),
    ];
    let same = json!({"top_file_merging_strategy": "same"});

    assert_eq!(selected(&files, json!({})), "base:a dev:z dev:b");
    assert_eq!(selected(&files, same.clone()), "base:a dev:z dev:b dev:c");
    assert_eq!(selected(&files, json!({"env_order": ["base"]})), "base:a");

    let joined = [("dev/top.sls", "qa: {'*': [a]}"), ("qa/top.sls", "qa: {'*': [{base: z}]}")];
    let options = json!({"top_file_merging_strategy": "merge_all", "env_order": ["dev", "qa"]});
    assert_eq!(selected(&joined, options), "qa:a base:z");

    let without_sections = [
        ("base/top.sls", "qa: {'*': [d]}"),
        ("qa/top.sls", "include: [more]"),
        ("qa/more.sls", "{}"),
    ];
    assert_eq!(selected(&without_sections, same), "qa:d");
}

#[test]
fn a_top_file_is_rendered_with_jinja_env() {
    let files = [("base/top.sls", "base: {'*': [a{% if true %}\n{% endif %}b]}")];
    let trim = json!({"trim_blocks": true});

    assert_eq!(selected(&files, json!({"jinja_sls_env": trim})), "base:a b");
    assert_eq!(selected(&files, json!({"jinja_env": trim})), "base:ab");
    assert_eq!(selected(&files, json!({"jinja_trim_blocks": true})), "base:ab");
}

#[test]
fn a_header_with_jinja_options_is_not_part_of_a_managed_file() {
    let renderer = renderer_with(&[], json!({}));
    let variables = from_json(&json!({}), true);

    for (source, expected) in [
        ("#jinja2: {\"trim_blocks\": true}\n{% if 1 %}\na\n{% endif %}\nb\n", "a\nb\n"),
        ("#jinja2: {}\r\n\r\na", "\na"),
        ("#jinja2: {}\n{%- set a = 1 %}\na", "\na"),
        ("#jinja2:trim_blocks: True\n{% if 1 %}\n{% endif %}a", "#jinja2:trim_blocks: True\n\na"),
    ] {
        let text = renderer.render_file(BASE, "motd", source, &variables).expect(source);
        assert_eq!(text, expected, "{source}");
    }
}

#[test]
fn a_broken_top_file_of_a_branch_is_named_with_the_remedy() {
    let files = [("base/top.sls", "base: {'*': [a]}"), ("dev/top.sls", "{% import 'x.j2' as x %}")];

    let error = selected(&files, json!({}));

    assert!(error.starts_with("dev:top.sls:1: ") && !error.contains('#'), "{error}");
    let remedy = "; a highstate reads the top file of every environment, so fix this one, pass \
                  saltenv=base, or set `state_top_saltenv: base`";
    assert!(error.ends_with(remedy), "{error}");
    assert_eq!(selected(&files, json!({"state_top_saltenv": "base"})), "base:a");

    let pillar = saltern_sls::pillar::render(&renderer_with(&files, json!({})), None);
    let remedy = "; the pillar is merged from the top file of every environment, so fix this one, \
                  or set `pillarenv: base`";
    assert!(pillar.is_err_and(|error| error.to_string().ends_with(remedy)));
}

#[test]
fn a_missing_pillar_environment_names_the_setting_that_may_have_chosen_it() {
    let renderer = renderer_with(&[], json!({"pillarenv_from_saltenv": true}));

    let pillar = saltern_sls::pillar::render(&renderer, Some("gone"));

    let expected = "pillar environment 'gone' not found; check pillarenv and pillar_roots, and \
                    note that pillarenv_from_saltenv makes saltenv the default of pillarenv";
    assert!(pillar.is_err_and(|error| error.to_string() == expected));
}

#[test]
fn an_id_in_two_environments_names_both() {
    let top = "{{ saltenv }}: {'*': [a]}";
    let files = [
        ("base/top.sls", top),
        ("base/a.sls", "x: test.nop"),
        ("dev/top.sls", top),
        ("dev/a.sls", "x: test.nop"),
    ];
    let renderer = renderer_with(&files, json!({}));
    let selected = top::select(&renderer, TOP_FILE, None).expect("the top files render");

    let Err(errors) = High::gather(&renderer, &selected) else { panic!("the ID is duplicated") };

    let error = errors[0].to_string();
    assert!(error.starts_with("dev:a.sls:1: the ID 'x' is also declared at base:a.sls:1"));
    assert!(error.ends_with("limit the run to one environment with saltenv or state_top_saltenv"));
}
