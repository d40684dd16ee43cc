//! Tests of the functions and states that set grains on a masterless minion.

use super::command::StateSandbox;
use serde_json::json;

#[test]
fn a_masterless_minion_stores_each_change_of_a_grain() {
    let sandbox = StateSandbox::new(&[]);
    let changed = |changes| json!({"comment": "", "changes": changes, "result": true});

    for (call, expected) in [
        ("grains.setvals '{role: web, n: 1}'", json!({"role": "web", "n": 1})),
        ("grains.append role db", json!("The key role is not a valid list")),
        ("grains.append role db convert=True", json!({"role": ["web", "db"]})),
        ("grains.append role db", json!("The val db was already in the list role")),
        ("grains.remove role web", json!({"role": ["db"]})),
        ("grains.remove role web", json!("The val web was not in the list role")),
        ("grains.set a:b:c 1", changed(json!({"a": {"b": {"c": 1}}}))),
        ("grains.append a:l x", json!({"a": {"b": {"c": 1}, "l": ["x"]}})),
        ("grains.set a:l:x 2", changed(json!({"a": {"b": {"c": 1}, "l": [{"x": 2}]}}))),
        ("grains.delkey a:b force=True", changed(json!({"a": {"l": [{"x": 2}]}}))),
        ("grains.delval n", changed(json!({"n": null}))),
        ("grains.has_value n", json!(true)),
        ("grains.delkey n", changed(json!({"n": null}))),
        ("grains.item n a:l:x default=gone", json!({"n": "gone", "a:l:x": 2})),
        ("grains.item id sanitize=True", json!({"id": "MINION.DOMAINNAME"})),
        ("grains.get server_id", json!(1916746375)),
    ] {
        assert_eq!(sandbox.call(call), expected, "{call}");
    }
}

#[test]
fn a_grain_state_fails_instead_of_replacing_a_value_of_another_kind() {
    let sandbox = StateSandbox::new(&[]);
    sandbox.call("grains.setvals '{word: a, list: [a]}'");

    for (state, message) in [
        (
            "present list value=a",
            "The key 'list' exists but is a dict or a list. Use 'force=True' to overwrite.",
        ),
        ("present word value=[b]", "The key 'word' exists and the given value is a dict or a list"),
        (
            "present word:b value=c",
            "The key 'word' value is 'a', which is different from the provided key 'b'",
        ),
        ("list_present word value=b", "Grain word is not a valid list"),
        ("append other value=b", "Grain other does not exist"),
        ("exists other", "Grain does not exist"),
        ("present id value=b", "the name is reserved or empty; choose another name"),
    ] {
        sandbox.assert_fails(&format!("state.single grains.{state}"), 2, &[message]);
    }
}

#[test]
fn later_states_see_the_grains_that_earlier_ones_have_set() {
    let sls = "
one: {grains.present: [name: 'app:role', value: web]}
two: {grains.list_present: [name: tags, value: [a, b, c]]}
three: {grains.list_absent: [name: tags, value: b]}
four: {grains.append: [name: tags, value: d]}
five: {grains.exists: [name: app|role, delimiter: '|']}
TMP/template: {file.managed: [source: 'salt://tags.jinja', template: jinja]}
TMP/contents: {file.managed: [contents_grains: 'app:role']}
six: {grains.absent: [name: 'app:role', destructive: true]}
";
    let template = "{{ grains.tags|join }} {{ salt['grains.get']('app:role') }}";
    let sandbox = StateSandbox::new(&[("salt/a.sls", sls), ("salt/tags.jinja", template)]);

    sandbox.call("state.apply a");

    assert_eq!(sandbox.read("template").trim(), "acd web");
    assert_eq!(sandbox.read("contents").trim(), "web");
    assert_eq!(sandbox.call("grains.get app"), json!({}));
}

#[test]
fn reload_grains_collects_the_grains_again() {
    let sls = r#"
TMP/data/grains: {file.managed: [contents: '{"rack": "r7"}', makedirs: true, reload_grains: true]}
rack: grains.exists
"#;
    StateSandbox::new(&[("salt/a.sls", sls)]).call("state.apply a");
}

#[test]
fn a_call_uses_the_cached_version_of_systemd_only_while_the_cache_is_valid() {
    let sandbox = StateSandbox::new(&[]);
    sandbox.call("grains.setval role web");
    let version = || sandbox.call("grains.get systemd:version");
    let installed = version();
    assert_ne!(installed, "", "systemd is missing; run `ops/setup --tests`");

    let mut cache: serde_json::Value = sandbox.read("data/platform").parse().expect("JSON");
    cache["systemd"] = json!("systemd 1\n+PAM");
    sandbox.write("data/platform", &cache.to_string());
    assert_eq!(version(), "1");

    cache["key"][0] = json!("another boot");
    sandbox.write("data/platform", &cache.to_string());
    assert_eq!(version(), installed);

    sandbox.write("data/platform", "damaged");
    assert_eq!(version(), installed);
}
