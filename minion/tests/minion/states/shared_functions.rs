//! Tests that jobs and templates have the same execution functions, with the same results.

use super::command::{StateSandbox, column};
use serde_json::json;

fn sandbox() -> StateSandbox {
    StateSandbox::new(&[
        ("salt/web/map.jinja", "x"),
        ("salt/web/config/init.sls", ""),
        ("pillar/top.sls", "base: {'*': [role]}"),
        ("pillar/role.sls", "role: web"),
    ])
}

#[test]
fn the_functions_of_templates_can_be_called_by_hand() {
    let sandbox = sandbox();
    for (call, expected) in [
        ("match.compound 'web-* and I@role:web'", json!(true)),
        ("match.glob 'db-*'", json!(false)),
        ("grains.has_value kernel", json!(true)),
        ("config.option role", json!("web")),
        ("pillar.fetch role", json!("**********")),
        ("pillar.filter_by '{web: 80, db: 5432}' role", json!(80)),
        ("defaults.merge '{a: {b: 1}}' '{a: {c: 2}}'", json!({"a": {"b": 1, "c": 2}})),
        ("slsutil.findup web/config '[x, map.jinja]'", json!("web/map.jinja")),
        ("slsutil.renderer string='a: {{ test }}' test=7", json!({"a": 7})),
        ("random.get_str 3 chars=a", json!("aaa")),
    ] {
        assert_eq!(sandbox.call(call), expected, "{call}");
    }
}

#[test]
fn the_data_of_a_formula_can_be_loaded_by_hand() {
    let sandbox = sandbox();
    sandbox.write("salt/web/ports.yaml", "http: {{ 79 + 1 }}");
    sandbox.write("salt/web/ports.json", "[80, 443]");
    let map = "{% import_yaml tpldir.split('/')[0] ~ '/ports.yaml' as ports %}\
               {% set web = {'port': ports.http, 'role': pillar.role} %}";
    sandbox.write("salt/web/map.jinja", map);

    for (call, expected) in [
        ("jinja.import_yaml web/ports.yaml", json!({"http": 80})),
        ("jinja.import_json web/ports.json", json!([80, 443])),
        ("jinja.load_map web/map.jinja web", json!({"port": 80, "role": "web"})),
    ] {
        assert_eq!(sandbox.call(call), expected, "{call}");
    }
    sandbox.assert_fails("jinja.load_map web/map.jinja web.port", 1, &["not the name of a"]);
}

#[test]
fn the_functions_of_templates_report_invalid_arguments() {
    let sandbox = sandbox();
    sandbox.write("salt/a.sls", "{{ salt['grains.has_value']('os', colour='red') }}");
    sandbox.write("salt/b.sls", "{{ salt['match.ipcidr']('10.0.0.0/8', 'x', 'y', 'z') }}");

    for (call, message) in [
        ("state.apply a", "Passed invalid arguments to grains.has_value: unknown argument"),
        ("state.apply b", "too many positional arguments. Usage: match.ipcidr(tgt"),
        ("slsutil.findup db x", "Starting path not found in the state tree: db"),
        ("slsutil.findup web x", "File pattern(s) not found in path ancestry"),
        ("slsutil.renderer", "slsutil.renderer needs either a path or a string; pass one of them"),
    ] {
        sandbox.assert_fails(call, 1, &[message]);
    }
}

#[test]
fn a_run_warns_if_a_template_tests_for_a_function_that_is_not_built_in() {
    let sandbox = sandbox();
    let sls = "a: test.nop\n{% if 'test.ping' in salt %}b: test.nop{% endif %}\n\
               {% if 'lvm.version' in salt %}c: test.nop{% endif %}";
    sandbox.write("salt/a.sls", sls);

    let warning = "A template of this run looked for the function 'lvm.version', which is not \
                   built in; if Salt has it, set `salt_bridge: true` to get Salt's result";
    assert_eq!(column(&sandbox.call("state.apply a"), "warnings"), json!([[warning], null]));
}

#[test]
fn the_sys_functions_describe_the_built_in_functions() {
    let sandbox = sandbox();
    let signature =
        json!({"args": ["tgt", "delimiter"], "defaults": [":"], "varargs": null, "kwargs": null});
    for (call, expected) in [
        ("sys.argspec match.grain", json!({"match.grain": signature})),
        ("sys.list_functions 'log.e*'", json!(["log.error", "log.exception"])),
        ("sys.list_modules 'slsu*' log", json!(["log", "slsutil"])),
        ("sys.list_state_modules 'kmo*'", json!(["kmod"])),
        ("sys.reload_modules", json!(true)),
    ] {
        assert_eq!(sandbox.call(call), expected, "{call}");
    }

    assert_eq!(sandbox.call("sys.state_argspec test")["test.nop"]["kwargs"], true);
    let advice = "no function matches no.such; check the name, or set `salt_bridge: true` if only \
                  Salt has the function";
    sandbox.assert_fails("sys.doc no.such", 1, &[advice]);
}

#[test]
fn the_program_documents_every_built_in_function() {
    let sandbox = sandbox();
    for (doc, list) in
        [("sys.doc", "sys.list_functions"), ("sys.state_doc", "sys.list_state_functions")]
    {
        let texts = sandbox.call(doc);
        let names: Vec<&String> = texts.as_object().expect("a mapping").keys().collect();
        assert_eq!(json!(names), sandbox.call(list), "{doc}");
    }
}

#[test]
fn a_template_can_read_the_documentation() {
    let sandbox = sandbox();
    sandbox.write("salt/a.sls", "{{ salt['sys.doc']('test.ping') | first }}: test.nop");

    assert_eq!(column(&sandbox.call("state.apply a"), "__id__"), json!(["test.ping"]));
}

/// These functions have a second implementation in the renderer, for pillar templates on masters.
#[test]
fn a_module_and_the_renderer_give_the_same_result() {
    let sandbox = sandbox();
    for (function, argument) in [
        ("cp.hash_file", "salt://web/map.jinja"),
        ("cp.hash_file", "salt://|web/map.jinja"),
        ("grains.get", "kernel"),
        ("grains.get", "no:such"),
        ("grains.item", "kernel"),
        ("status.time", "%Y"),
        ("test.echo", "x"),
    ] {
        let template = format!("value: {{{{ salt['{function}']('{argument}')|tojson }}}}");
        sandbox.write("salt/call.jinja", &template);

        let rendered = sandbox.call("slsutil.renderer salt://call.jinja");
        assert_eq!(
            rendered["value"],
            sandbox.call(&format!("{function} {argument}")),
            "{function}"
        );
    }
}

#[test]
fn filters_read_the_host_through_execution_functions() {
    let sandbox = sandbox();
    let filters = "['root'|get_uid, 'nonesuch'|get_uid, '/bin/sh'|is_bin_file, \
                   '/etc/passwd'|is_text_file, '/etc/passwd'|is_empty, '/nonesuch'|list_files, \
                   '/etc/passwd'|file_hashsum('md5')|length, 'http://a'|http_query(test=true)]";
    sandbox.write("salt/filters.sls", &format!("a: {{{{ {filters}|tojson }}}}"));

    assert_eq!(
        sandbox.call("slsutil.renderer salt://filters.sls"),
        json!({"a": [0, null, true, true, false, ["/nonesuch"], 32, {}]})
    );
}
