//! Checks the warnings about what Salt tolerates in a template, and the limits of that tolerance.
//! The recorded cases check the results.

use crate::{compile, renderer};
use saltern_sls::data::Value;
use saltern_sls::{BASE, pillar};

/// Renders `source` as an SLS, and returns its warnings.
fn warnings_of(source: &str) -> Vec<String> {
    let renderer = renderer(&[
        ("a.sls", source),
        ("lib", "\n\n{% set directory = opts.sock_dir %}"),
        ("part", ""),
        ("other/part", ""),
    ]);
    renderer.render_sls(BASE, "a", &Value::UNDEFINED).expect(source);
    renderer.warnings().take().iter().map(ToString::to_string).collect()
}

#[test]
fn a_tolerated_mistake_has_one_warning_with_its_file_and_line() {
    for (source, expected) in [
        ("\n{% if []|select %}{% endif %}", "a.sls:2: the result of the filter select is empty"),
        (
            "{% set g = [pillar.password]|map('upper') %}\n{% do g|list, g|list %}",
            "a.sls:1: the result of the filter map is read twice",
        ),
        (
            "{% set done = [] %}\n{% for i in [1, 1, 2]|reject('in', done)|map('int') %}\
             {% do done.append(i) %}{% endfor %}",
            "a.sls:2: the result of the filter map ignores a later change",
        ),
        ("\na: {{ [1]|reverse }}", "a.sls:2: the result of the filter reverse is printed"),
        (
            "{% if 0 %}\n{% elif {'update': 0}.update %}{% endif %}",
            "a.sls:2: as in Salt, `.update`",
        ),
        ("\na: {{ {'b': pillar.keys()}|yaml }}", "a.sls:2: the filter yaml writes the result of"),
        ("\na: {{ pillar.password.lower }}", "a.sls:2: the method lower is printed"),
        ("\na: {{ salt['config.get']('pki_dir') }}", "a.sls:2: Salt's option 'pki_dir'"),
        ("\n{% for name in opts %}{% endfor %}", "a.sls:2: opts is used as a whole"),
        ("\n{% do salt['slsutil.merge']({}, {'a': opts}) %}", "a.sls:2: opts is used as a whole"),
        ("{% import 'lib' as lib %}", "lib:3: Salt's option 'sock_dir'"),
        ("\na: {{ tplpath }}", "a.sls:2: tplpath is a path in Salt's cache"),
        (
            "{% include 'other/part' %}\n{% include './part' %}",
            "a.sls:2: as in Salt, this relative",
        ),
        (r#"#jinja2: {"autoescape": true}"#, "a.sls:1: the Jinja option 'autoescape' is ignored"),
        ("#jinja2: trim_blocks: True", "a.sls:1: the line `#jinja2:` is ignored"),
        ("#!jinja|yaml -o", "a.sls:1: the renderer yaml ignores its arguments"),
        ("#!jinja|yml\na: 1", "a.sls:1: the renderer 'jinja|yml' is unknown"),
    ] {
        let warnings = warnings_of(source);
        assert!(
            matches!(&warnings[..], [one] if one.starts_with(expected)),
            "{source}: {warnings:?}"
        );
        assert!(!warnings[0].to_lowercase().contains("hunter2"), "{warnings:?}");
    }
}

#[test]
fn a_correct_template_has_no_warning() {
    let source = "{% include './part' %}{% if []|select|map('int')|list %}{% endif %}\
                  a: {{ [{'update': 0}['update'], {}.items is defined, opts.hash_type] }}";
    assert_eq!(warnings_of(source), [""; 0]);
}

#[test]
fn a_use_of_all_options_has_the_known_defaults_and_one_warning() {
    for expression in [
        "opts|json",
        "{'nested': opts}|yaml",
        "opts ~ ''",
        "opts|list",
        "opts.items()|list",
        "opts.copy().keys()|list",
        "[opts]|map('list')|list",
        "' '.join(opts)",
        "dict(**opts)",
        "merged.update(opts) or merged",
        "salt['config.items']()|list",
    ] {
        let source = format!("{{% set merged = {{}} %}}\n{{{{ {expression} }}}}");
        let renderer = renderer(&[]);
        let text = renderer.render_text(BASE, &source, &Value::UNDEFINED).expect(expression);

        assert!(text.contains("hash_type") && text.contains("sock_dir"), "{expression}: {text}");
        assert_eq!(renderer.warnings().take().len(), 1, "{expression}");
    }
}

#[test]
fn pop_and_setdefault_find_the_default_of_an_option() {
    let source = "{{ opts.copy().pop('hash_type') }} {{ opts.setdefault('hash_type', 'md5') }}";
    let text = renderer(&[]).render_text(BASE, source, &Value::UNDEFINED);
    assert_eq!(text.unwrap(), "sha256 sha256");
}

#[test]
fn options_that_are_only_looked_up_or_handed_on_cause_no_warning() {
    let source = "{% import 'part' as part with context %}{% include 'part' %}\
        {% set held = namespace(all=[opts]) %}{% do opts.update(own=1) %}\
        {% if opts and opts is mapping and opts is iterable and 'id' in opts %}{% endif %}\
        {% do opts.get('__cli'), opts|traverse('__master_opts__:__cli', ''), opts|default({}) %}\
        {% do dict(opts).hash_type, opts.copy().id, ['id']|select('in', opts)|list %}\
        {% do salt['config.get']('hash_type'), salt['config.option']('id'), '%(id)s' % opts %}";
    assert_eq!(warnings_of(source), [""; 0]);
}

/// Returns the warnings of `source`, which can use the maps `a` and `b`, and their list `all`.
fn warnings_with_items(source: &str) -> Vec<String> {
    let items = "{% set a = {'on': 1, 'tags': [1]} %}{% set b = {'on': 1, 'tags': [2]} %}\
                 {% set all = [a, b] %}";
    warnings_of(&format!("{items}{source}"))
}

/// In Jinja2, each of these generators yields other items than it does with `| list`.
#[test]
fn a_change_within_an_item_that_a_generator_has_yet_to_read_causes_a_warning() {
    for (generator, change) in [
        ("all|map(attribute='on')", "do b.update(on=0)"),
        ("all|selectattr('on')", "do b.update(on=0)"),
        ("all|rejectattr('tags')", "do b.tags.clear()"),
        ("all|selectattr('on')|map(attribute='tags')|map('length')", "do b.update(on=0)"),
        ("all|selectattr('on')|batch(1)", "do b.update(on=0)"),
        ("all|map('string')", "do b.tags.append(3)"),
        ("[[2]]|select('in', [b.tags])", "do b.tags.clear()"),
        ("[n]|map(attribute='on')", "set n.on = 0"),
        ("[c]|map(attribute='current')", "do c.next()"),
    ] {
        let warnings = warnings_with_items(&format!(
            "{{% set n = namespace(on=1) %}}{{% set c = cycler(1, 2) %}}\n\
             {{% set g = {generator} %}}\n{{% {change} %}}{{% do g|list %}}"
        ));
        let is_expected = |one: &str| one.starts_with("a.sls:2:") && one.contains("a later change");
        assert!(matches!(&warnings[..], [one] if is_expected(one)), "{generator}: {warnings:?}");
    }
}

/// In Jinja2, the generator yields the index of the iteration in which it is read.
#[test]
fn a_generator_over_the_loop_variable_warns_only_if_the_loop_has_advanced() {
    let warnings = |iteration_of_read| {
        warnings_of(&format!(
            "{{% set n = namespace() %}}{{% for item in 'ab' %}}\
             {{% if loop.first %}}{{% set n.g = [loop]|map(attribute='index') %}}{{% endif %}}\
             {{% if loop.index == {iteration_of_read} %}}{{% do n.g|list %}}{{% endif %}}\
             {{% endfor %}}"
        ))
    };

    assert_eq!(warnings(1), [""; 0]);
    assert!(matches!(&warnings(2)[..], [one] if one.contains("a later change")));
}

/// In Jinja2, each of these loops gets the same items as it does with `| list`.
#[test]
fn a_change_that_does_not_affect_a_generator_causes_no_warning() {
    for (generator, change) in [
        ("all|selectattr('on')", "item.update(on=0)"),
        ("all|selectattr('on')|map(attribute='tags')", "item.append(3), b.tags.append(4)"),
        ("all|batch(1)", "b.update(on=0)"),
        ("['a', 'b']|select('in', named)", "named[item].clear()"),
    ] {
        let warnings = warnings_with_items(&format!(
            "{{% set named = {{'a': a, 'b': b}} %}}\
             {{% for item in {generator} %}}{{% do {change} %}}{{% endfor %}}"
        ));
        assert_eq!(warnings, [""; 0], "{generator}");
    }
}

#[test]
fn an_unknown_renderer_is_an_error_where_it_may_exist_or_would_hide_data() {
    let sls = ("a.sls", "#!vault\na: test.nop");
    let errors = [
        compile(&[sls, ("_renderers/custom.py", "")]).err(),
        compile(&[("top.sls", "#!vault\n")]).err(),
        pillar::render(&renderer(&[sls]), None).err().map(|error| error.to_string()),
    ];
    for error in errors {
        assert!(error.expect("an error").contains("the renderer 'vault' is not built in"));
    }
}

#[test]
fn an_option_of_a_connected_minion_has_a_value_or_is_reported_by_name() {
    let outcome = |master: &str, name: &str| {
        let source = format!(
            "{{% do opts.update(file_client='remote', master={master}) %}}\
             {{{{ raise('value ' ~ opts.get('{name}')) }}}}"
        );
        let renderer = renderer(&[("a.sls", source.as_str())]);
        let error = renderer.render_sls(BASE, "a", &Value::UNDEFINED).err();
        let messages = error.into_iter().chain(renderer.warnings().take());
        messages.map(|message| message.to_string()).collect::<String>()
    };
    for (master, name, expected) in [
        ("'192.0.2.1:7'", "master_ip", "value 192.0.2.1"),
        ("['192.0.2.1']", "master_uri", "value tcp://192.0.2.1:4506"),
        ("['a', 'b']", "master_list", "value ['a', 'b']"),
        ("'salt'", "master_ip", "'master_ip' is known only if"),
        ("'salt'", "publish_port", "value 4505"),
        ("'salt'", "publish_port", "'publish_port' has no meaning"),
        ("'salt'", "multimaster", "'multimaster' is undefined"),
    ] {
        let text = outcome(master, name);
        assert!(text.contains(expected), "{name}: {text}");
    }
}
