//! Checks that a mark follows its value through a template, and covers nothing of the author's.

use super::{assert_as_in_salt, assert_refused, compile, highstate, renderer};
use crate::encodings::filters;
use saltern_sls::BASE;
use saltern_sls::data::{Value, from_json};
use serde_json::json;

/// Ways to assemble the command `echo …` from the author's text and `x`.
const COMMANDS: [&str; 50] = [
    "echo {{ x }}",
    "{{ 'echo ' ~ x }}",
    "{{ 'echo ' + x + ' -n' }}",
    "{{ 'echo %s' % x }}",
    "{{ 'echo %s %s' % (x, 1) ~ ' b' }}",
    "{{ 'echo {}'.format(x) }}",
    "{{ 'echo {a}'.format(a=x) }}",
    "{{ 'echo %s' | format(x) }}",
    "{{ ['echo', '-n', x] | join(' ') }}",
    "{{ ' '.join(['echo', x]) }}",
    "{{ ('ECHO ' ~ x) | lower | trim }}",
    "{{ 'echo WHAT' | replace('WHAT', x) }}",
    "echo {{ [x] | map('regex_replace', '^', '--host ') | join(' ') }}",
    "echo {{ x * 2 }}",
    "echo {{ x[:4] }}{{ x.split('.')[0] }}",
    "echo {% for c in x %}{{ c }}{% endfor %}",
    "echo {{ x[1] }}",
    "echo {{ x[1].join(['a', 'id']) }}",
    "echo {{ x[1]['join'](['a', 'id']) }}",
    "echo {{ x | list | reverse | join }}",
    "echo {{ x | base64_encode | base64_decode }}",
    "echo {{ (x | json | load_json) }}",
    "echo {{ {x: 1} | first }}",
    "{{ none | default('echo -n', true) }} {{ x | default('a b') }}",
    "{% macro run(a) %}echo {{ a }}{% endmacro %}{{ run(x) | trim }}",
    "{% macro run() %}echo {{ caller() }}{% endmacro %}{% call run() %}{{ x }}{% endcall %}",
    "{% set a %}echo {{ x }}{% endset %}{{ a.strip() }}",
    "{% filter trim %} echo {{ x }} {% endfilter %}",
    "{% set n = namespace(a='echo') %}{% set n.a = n.a ~ ' ' ~ x %}{{ n.a }}",
    "{% for a in [[x]] recursive %}{{ a if a is string else 'echo ' ~ loop(a) | trim }}{% endfor %}",
    "echo {% for c in x if c %}{{ loop.nextitem | default }}{% endfor %}",
    "{% set a, b = x[:2] %}echo {{ b }}",
    "{% set f = x.lower %}echo {{ f() }}",
    "echo {{ (x | attr('strip'))() }}",
    "{{ 'echo {a}'.format_map({'a': x}) }}",
    "echo {{ '{0[1]}'.format(x) }}",
    "echo {{ 'a'.translate({97: x}) }}",
    "echo {{ (x.encode() + 'a'.encode()).decode('ascii') }}",
    "echo {{ [x] | map(attribute='1') | first }}",
    "echo {{ ([{'a': x}] | groupby('a'))[0].grouper }}",
    "echo {{ [[x]] | sum(start=[]) | select | join }}",
    "{% autoescape true %}echo {{ x }}{% endautoescape %}",
    "{{ 'echo ' | safe + x }}",
    "{% set j = joiner(x) %}echo {{ j() }}{{ j() }}",
    "echo {{ cycler(x).current }}",
    "{% set l = [] %}{% do l.extend(x) %}echo {{ l | join }}",
    "echo {{ {}.fromkeys(x) | join }}",
    "echo {{ dict([x[:2]]).values() | first }}",
    "{{ 'echo {}{}{}'.format(*x) }}",
    "{% macro run() %}echo {{ kwargs.a }}{% endmacro %}{% print run(a=x) %}",
];

fn running(command: &str) -> String {
    format!("a:\n  cmd.run:\n    - name: {command}\n")
}

#[test]
fn foreign_text_stays_foreign_however_a_command_is_assembled() {
    for command in COMMANDS {
        assert_refused(&running(command), &json!("a;id"), "adds a command");
    }
}

#[test]
fn what_a_foreign_url_leads_to_is_foreign() {
    for function in ["cp.get_url", "cp.get_file_str", "cp.cache_file"] {
        let call = format!("salt['{function}']('https://example.org/' ~ x)['web-5']");
        let command = running(&format!("echo {{{{ {call} }}}}"));
        assert_refused(&command, &json!("a;id"), "adds a command");
    }
}

#[test]
fn the_authors_text_stays_the_authors_however_a_command_is_assembled() {
    // The second value also occurs in the author's text.
    for x in ["web-5.example", "echo"] {
        for command in COMMANDS {
            assert_as_in_salt(&running(command), &x.into());
        }
    }
}

#[test]
fn foreign_text_cannot_leave_the_guard_as_codes_or_choose_pythons_brackets() {
    let translated =
        compile(&running("{{ 'abcd'.translate(''.maketrans('abcd', x)) }}"), &json!("a;id"));
    assert!(translated.is_err(), "{translated:?}");

    let states = compile(&running("echo {{ x.title }}"), &json!("not a map")).unwrap();
    assert_eq!(states[0]["name"], "echo built-in-method-title");
}

#[test]
fn a_format_field_cannot_take_a_foreign_value_out_of_an_object() {
    for command in [
        "{{ 'echo {0.current}'.format(cycler(x)) }}",
        "echo {% for a in [x, 1] %}{{ '{0.previtem}'.format(loop) if loop.last }}{% endfor %}",
    ] {
        let error = compile(&running(command), &json!("a;id")).unwrap_err();
        assert!(error.contains("pass the value itself"), "{error}");
    }
}

#[test]
fn a_filter_cannot_take_a_foreign_value_out_of_an_object() {
    for command in [
        "echo {{ [cycler(x)] | join(attribute='current') }}",
        "echo {{ [cycler(x)] | map(attribute='current.1') | first }}id",
        "echo {{ ([cycler(x)] | groupby('current.1'))[0].grouper }}id",
        "echo {{ [cycler(x)] | sum('current.1', 'a') }}id",
        "echo {% for a in [1, x] %}{{ [loop] | join('', 'nextitem') if loop.first }}{% endfor %}",
    ] {
        let error = compile(&running(command), &json!("a;id")).unwrap_err();
        assert!(error.contains("pass the value itself"), "{command}: {error}");
    }
}

#[test]
fn the_keys_of_a_foreign_map_stay_foreign_as_keywords_and_attributes() {
    for command in [
        "{% macro run() %}echo {{ kwargs | first }}{% endmacro %}{{ run(**x) }}",
        "{% macro run() %}echo {{ caller(**x) }}{% endmacro %}\
         {% call run() %}{{ kwargs | first }}{% endcall %}",
        "echo {{ namespace(x) | first }}",
        "echo {% for name in namespace(**x) %}{{ name }}{% endfor %}",
        "echo {{ ('%s' | format(**x))[2:6] }}",
    ] {
        assert_refused(&running(command), &json!({"a;id": 1}), "adds a command");
        assert_as_in_salt(&running(command), &json!({"web-5": 1}));
    }
}

#[test]
fn a_format_stays_the_authors_with_foreign_keywords() {
    for command in ["{{ 'echo %(name)s' | format(**x) }}", "{{ 'echo {name}'.format(**x) }}"] {
        assert_refused(&running(command), &json!({"name": "a;id"}), "adds a command");
        assert_as_in_salt(&running(command), &json!({"name": "web-5"}));
    }
}

#[test]
fn a_filter_does_not_pass_foreign_keywords_on_to_a_method() {
    for call in ["e | method_call('update', **x)", "[e] | map('method_call', 'update', **x)"] {
        let command = format!("{{% set e = {{}} %}}{{% do {call} %}}echo {{{{ e | first }}}}");
        let error = compile(&running(&command), &json!({"a;id": 1})).unwrap_err();
        assert!(error.contains("the keys of a foreign map as keywords"), "{call}: {error}");
    }
}

#[test]
fn a_separator_stays_the_authors_beside_a_foreign_sentence() {
    let command = running("{{ ' '.join(['echo', x.name]) }}");

    assert_as_in_salt(&command, &json!({"name": "web-5", "note": "it is up"}));
}

#[test]
fn neither_a_forged_placeholder_nor_bytes_remove_a_mark() {
    let source = format!(
        "{{{{ x | length | string ~ x[-1:] }}}}: test.nop\n{}",
        running("echo {{ x | trim }}")
    );
    assert_refused(&source, &json!("\u{fdd0}0\u{fdd1};id"), "adds a command");

    assert_refused(&running("{{ x }}"), &json!("!!binary YTtpZA=="), "changes the structure");
}

#[test]
fn a_shell_script_is_checked_like_a_command_line() {
    let render = |template: &str| {
        let renderer = renderer("", [json!({}), json!({}), json!({})], &json!("a;id"));
        let source = format!("{}{template}", super::FROM_MINE);
        renderer.render_file(BASE, "a", &source, &Value::UNDEFINED).map_err(|error| error.message)
    };

    assert!(render("#!/bin/sh\nping {{ x }}").unwrap_err().contains("adds a command"));
    assert_eq!(render("#!/bin/sh\nping {{ x | quote }}").unwrap(), "#!/bin/sh\nping 'a;id'");
    assert_eq!(render("ping {{ x }}").unwrap(), "ping a;id");
}

#[test]
fn no_filter_removes_a_mark() {
    let mut leaking = filters();
    leaking.retain(|name| {
        ["x", "[x]", "{x: x}"].iter().any(|subject| {
            let source = format!(
                "{{% set c = 'echo ' ~ ({subject} | {name}) %}}{}",
                running("{{ c | json }}")
            );
            let states = compile(&source, &json!("a;id")).unwrap_or_default();
            let command = states.first().and_then(|state| state["name"].as_str());
            command.is_some_and(|line| line.contains(';') && !line.contains(['\'', '"']))
        })
    });
    assert_eq!(leaking, [""; 0]);
}

#[test]
fn loops_and_conditions_see_the_value_itself() {
    let source = "{% macro same(a) %}{{ a }}{% endmacro %}\
                  {% if x == 'a b' and same(x) == 'a b' and x ~ '!' == 'a b!' and 'a ' in x %}\
                  {% for word in x.split() %}\n{{ word }}{{ {'a b': x | length}[x] }}: test.nop\
                  {% endfor %}{% endif %}";

    assert_as_in_salt(source, &json!("a b"));
    assert_eq!(compile(source, &json!("a b")).unwrap().len(), 2);
}

#[test]
fn the_hooks_change_no_arithmetic() {
    let source = "a: {test.nop: [value: [{{ 1 + x * 2 - -x }}, {{ x * 3 % 4 + x }}, {{ x ** 2 ~ x }}, \
                  {{ [x] + [1] }}, {{ 1 if x + 1 is even or x is divisibleby 3 else 0 }}]]}";

    let value = compile(source, &json!(-3)).unwrap().remove(0)["value"].take();
    assert_eq!(value, json!([-8, 0, "9-3", [-3, 1], 1]));
}

#[test]
fn a_value_is_read_as_salt_reads_it() {
    let state =
        |printed: &str| format!("a:\n  test.nop:\n    - value: {printed}\n    - other: 1\n");
    for (printed, x) in [
        ("{{ x }}", json!("5")),
        ("{{ x }}.{{ x }}", json!("1")),
        ("{{ x }}", json!("[a, {b: c}]")),
        ("{{ x }}", json!("'quoted'")),
        ("\"a {{ x }}\"", json!("b\\tc")),
        ("{{ x }}", json!({"b": [null, true], "a": "c\nd"})),
        ("{{ x | yaml }}", json!({"b": "it's", "a": ["c: d"]})),
        ("{{ x | yaml_encode }}", json!("a\n\"b\": c")),
        ("\n        {{ x | yaml(False) | indent(8) }}", json!({"b": "c\nd", "a": [1]})),
        ("\n{{ x | yaml(False) | indent(8, true) }}", json!(["a", "b"])),
        ("[{{ x | join(', ') }}]", json!(["a", "b"])),
        ("|\n        {{ {'a': x, 'b': 1} | yaml(False) | indent(8) }}", json!(["c", "d"])),
        (">\n        a {{ x | indent(8) }}\n        b", json!("c\nd")),
    ] {
        assert_as_in_salt(&state(printed), &x);
    }
}

#[test]
fn the_authors_map_keeps_its_commands_beside_a_foreign_value() {
    let map = "{% set m = {'name': 'ls -l; id', 'stdin': x, 'env': {'A': x} } %}";
    for state in [
        "a:\n  cmd.run:\n    - cwd: /\n    {{ m | dict_to_sls_yaml_params | indent(4) }}",
        "a:\n  cmd.run: [{{ m | json }}]",
        "a:\n  cmd.run: [{{ m }}]",
        "{{ {'a': {'cmd.run': [m]} } | yaml(False) }}\nb: test.nop",
    ] {
        assert_as_in_salt(&format!("{map}{state}"), &json!("a; b: c"));
    }

    let command = "a: {cmd.run: [{{ {'name': 'echo ' ~ x} | json }}]}";
    assert_refused(command, &json!("a;id"), "adds a command");
}

#[test]
fn text_that_salt_could_not_parse_becomes_one_value() {
    for (printed, x, expected) in [
        ("{{ x }}", "disk: full", "disk: full"),
        ("\"{{ x }}\"", "say \"a\"", "say \"a\""),
        ("|\n        {{ x }}", "a\nb: c", "a\nb: c\n"),
        ("echo {{ x | quote }}", "a #b", "echo 'a #b'"),
    ] {
        let source = format!(
            "a:\n  test.nop:\n    - value: {printed}\n    - count: {{{{ x | length | string }}}}\n"
        );
        let state = compile(&source, &x.into()).unwrap().remove(0);
        assert_eq!([&state["value"], &state["count"]], [&json!(expected), &json!(x.len())]);
    }
}

#[test]
fn text_that_salt_would_read_as_further_values_is_refused() {
    assert_refused("a: {test.nop: [value: [{{ x }}]]}", &json!("a, b"), "changes the structure");
    assert_refused("a: test.nop\n{{ x }}\n", &json!("b: test.nop"), "changes the structure");
}

#[test]
fn the_context_of_a_file_stays_foreign_in_another_renderer() {
    let source = format!(
        "{}a: {{file.managed: [template: jinja, context: {{host: {{{{ x | json }}}} }}]}}",
        super::FROM_MINE
    );
    let renderer = renderer(&source, [json!({}), json!({}), json!({})], &json!("a;id"));
    let context = from_json(&highstate(&renderer).unwrap()[0]["context"], true);

    // A parallel state and a run that continues after a reboot have a copy of the renderer.
    let render = |template| renderer.fork().render_file(BASE, "a", template, &context);
    assert_eq!(render("host {{ host }}"), Ok("host a;id".into()));
    let refusal = render("{{ salt['cmd.run']('dig ' ~ host) }}").unwrap_err();
    assert!(refusal.message.contains("adds a command"), "{refusal}");
}
