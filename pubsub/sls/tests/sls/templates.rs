//! Checks which values a template gets from its host and from the templates that it includes, and
//! the errors of filters.

use crate::renderer;
use saltern_sls::BASE;
use saltern_sls::data::{Value, load};

/// Checks that each Jinja expression fails with an error that contains the text next to it.
fn check_errors(cases: &[(&str, &str)]) {
    let renderer = renderer(&[]);
    for (expression, expected) in cases {
        let source = format!("{{{{ {expression} }}}}");
        let result = renderer.render_text(BASE, &source, &Value::UNDEFINED);
        assert!(
            result.as_ref().is_err_and(|error| error.to_string().contains(expected)),
            "{expression}: {result:?}"
        );
    }
}

/// Checks that each template renders to the text next to it, in a tree of `files`.
fn check_texts(files: &[(&str, &str)], cases: &[(&str, &str)]) {
    let renderer = renderer(files);
    for (source, expected) in cases {
        let text = renderer.render_text(BASE, source, &Value::UNDEFINED);
        assert_eq!(text.as_deref(), Ok(*expected), "{source}");
    }
}

#[test]
fn time_and_randomness_come_from_the_host_and_an_include_leaks_no_variables() {
    let renderer = renderer(&[("sets", "{% set x = 2 %}")]);
    for (source, expected) in [
        ("{{ none|strftime('%Y %f') }}", "1970 000000"),
        ("{{ salt['random.get_str'](3, 'xy') }}", "xxx"),
        ("{% set x = 1 %}{% include 'sets' %}{{ x }}", "1"),
    ] {
        assert_eq!(renderer.render_text(BASE, source, &Value::UNDEFINED).as_deref(), Ok(expected));
    }
}

#[test]
fn an_imported_macro_passes_on_the_directory_of_its_own_file() {
    let renderer = renderer(&[
        ("app/init.sls", "{% from 'db/macros' import root %}a: {{ root() }}"),
        ("db/macros", "{% macro root() %}{% include 'db/part' %}{% endmacro %}"),
        ("db/part", "{{ tpldir }}"),
    ]);

    let document = renderer.render_sls(BASE, "app", &Value::UNDEFINED).unwrap().unwrap();

    assert_eq!(document.data.get_attr("a").unwrap().as_str(), Some("db"));
}

#[test]
fn the_context_reaches_an_include_through_a_macro_and_ends_at_without_context() {
    let files = [
        ("show", "{{ w | default('u') }}"),
        ("outer", "{% include 'show' %}"),
        ("k", "{% macro k() %}{% include 'outer' %}{% endmacro %}"),
        ("j", "{% macro j() %}{% from 'k' import k with context %}{{ k() }}{% endmacro %}"),
        ("own", "{% macro k(w) %}{% include 'show' %}{% endmacro %}"),
    ];
    check_texts(
        &files,
        &[
            ("{% set w = 3 %}{% from 'k' import k with context %}{{ k() }}", "3"),
            ("{% set w = 3 %}{% from 'j' import j with context %}{{ j() }}", "3"),
            ("{% set w = 3 %}{% from 'own' import k with context %}{{ k(4) }}", "4"),
            ("{% set w = 3 %}{% from 'k' import k %}{{ k() }}", "u"),
            ("{% set w = 3 %}{% include 'outer' without context %}", "u"),
        ],
    );
}

#[test]
fn the_release_of_the_operating_system_is_a_tuple_on_a_minion() {
    let renderer = renderer(&[]);
    renderer.set_grain("osrelease_info", Some(vec![22, 4].into()));

    let source = "{{ grains.osrelease_info == (22, 4) }} {{ grains.osrelease_info >= (9,) }}";
    let text = renderer.fork().render_text(BASE, source, &Value::UNDEFINED);

    assert_eq!(text.as_deref(), Ok("True True"));
}

#[test]
fn address_filters_reject_what_they_cannot_convert() {
    check_errors(&[
        ("'::1/64'|ipwrap", "ipwrap cannot put the network ::1/64 in brackets"),
        ("'::1'|ipv6(['lo'])", "the options of an address filter must be a string"),
        ("'::/0'|network_hosts", "network_hosts cannot list more than 1048576 addresses"),
        ("['10.0.0.0/12', '::/127']|network_hosts", "cannot list more than 1048576 addresses"),
    ]);
}

#[test]
fn the_zone_of_an_address_cannot_contain_yaml() {
    let text = renderer(&[]).render_text(BASE, "{{ 'fe80::1%a, b: c'|ipv6 }}", &Value::UNDEFINED);
    assert_eq!(text.as_deref(), Ok("None"));
}

#[test]
fn to_bytes_accepts_utf8_as_its_encoding() {
    let text = renderer(&[]).render_text(BASE, "{{ 'a'|to_bytes('UTF-8') }}", &Value::UNDEFINED);
    assert_eq!(text.as_deref(), Ok("b'a'"));
}

#[test]
fn filters_reject_arguments_and_values_that_they_do_not_support() {
    check_errors(&[
        ("'a'|to_bytes('latin-1')", "unsupported encoding 'latin-1'; use utf-8"),
        ("'a'|indent(2, true, true, true)", "argument 4 is not supported by this filter"),
        ("[1]|tojson('ab')", "'indent' of json and tojson must be a number of spaces"),
        ("'a'|sha256|int(base=16)", "integers of more than 128 bits are not supported"),
        ("none|to_num", "the filter to_num needs a string or a number, not none"),
        ("[]|avg", "the filter avg needs one or more numbers"),
        ("[1]|difference('a')", "cannot search a string for a value of type number"),
        ("'a'|to_entries", "the filter to_entries needs a dictionary or a list"),
        ("'a'|path_join(1)", "the filter path_join needs strings, not number"),
        ("'a'|wordwrap(0)", "the width of wordwrap must be a positive integer"),
        ("['abc']|urlencode", "urlencode needs a string, a dictionary or a list of pairs"),
    ]);
}

#[test]
fn pprint_xmlattr_and_profile_reject_invalid_input() {
    check_errors(&[
        ("('a' * 90)|to_bytes|pprint", "pprint cannot wrap long bytes"),
        ("{'a' * 500: [1, 2]}|pprint", "pprint cannot indent by more than 500 columns"),
        ("{'a b': 1}|xmlattr", "invalid attribute name 'a b' for xmlattr"),
        ("1|xmlattr", "xmlattr needs a dictionary, not number"),
        ("1 }}{% profile 'a' %}{% endprofile %}{{ 1", "invalid Jinja `profile` tag"),
    ]);
}

#[test]
fn filters_for_lists_and_tables_reject_invalid_input() {
    check_errors(&[
        ("[1]|combinations(-1)", "the argument 'r' must be an integer of 0 or more"),
        ("['a', 1]|sorted_ignorecase", "the filter sorted_ignorecase needs a list of strings"),
        ("['|a|', '|1|']|mysql_to_dict('b')", "a table that has the column 'b'"),
        ("['|' ~ 'a' * 257]|mysql_to_dict('b')", "column names of at most 256 characters"),
        ("[1]|json_encode_dict", "json_encode_dict or json_decode_dict needs a dictionary"),
        ("1|method_call('conjugate')", "no method named conjugate"),
        ("{}.update(['abc'])", "a dictionary can be built or updated only from pairs"),
        ("[1]|load_json", "the filter load_json parses a string, but got a value of type"),
    ]);
}

#[test]
fn the_size_of_combinations_is_limited() {
    let too_large = "the combinations exceed the limit of 1000000 values";
    check_errors(&[
        ("range(100)|permutations", too_large),
        ("range(100)|combinations(50)", too_large),
        ("[1]|combinations_with_replacement(10 ** 15)", too_large),
        ("[1]|product(repeat=10 ** 15)", too_large),
    ]);
}

#[test]
fn combinations_count_towards_the_limit_on_steps() {
    let source = "{% for _ in range(8) %}{% do [1]|product(repeat=900000) %}{% endfor %}";
    let result = renderer(&[]).render_text(BASE, source, &Value::UNDEFINED);
    assert!(
        result.as_ref().is_err_and(|error| error.to_string().contains("200000000 steps")),
        "{result:?}"
    );
}

#[test]
fn search_by_returns_the_keys_of_the_matching_targets() {
    let source = "{{ salt['match.search_by']({'a': ['db*', 'web*'], 'b': ['db*']}) }} \
                  {{ salt['match.search_by']({'b': ['db*']}) }}";
    let rendered = renderer(&[]).render_text(BASE, source, &Value::UNDEFINED);
    assert_eq!(rendered.as_deref(), Ok("['a'] None"));
}

#[test]
fn a_default_key_and_an_empty_list_of_ids_are_not_invalid_targets() {
    let source = "{{ salt['match.filter_by']({'default': 1, 'os:Debian': 2}, 'grain') }} \
                  {{ salt['match.list']([]) }}";
    let rendered = renderer(&[]).render_text(BASE, source, &Value::UNDEFINED);
    assert_eq!(rendered.as_deref(), Ok("1 False"));

    check_errors(&[
        ("salt['match.filter_by']({'os': 1}, 'grain')", "invalid grain target"),
        ("salt['match.filter_by']({'*': 1}, merge={'a': 1})", "only dictionaries can be merged"),
        (
            "salt['match.filter_by']({'os:Debian': 1}, 'grain', 'db-1')",
            "minion_id does not apply to the tgt_type 'grain'; remove minion_id",
        ),
    ]);
}

#[test]
fn ifelse_returns_the_value_of_the_first_matching_target() {
    let source = "{{ ifelse('db*', 1, 'web*', 2, 3) }} {{ ifelse('db*', 1, 2, minion_id='db-1') }}";
    assert_eq!(renderer(&[]).render_text(BASE, source, &Value::UNDEFINED).as_deref(), Ok("2 1"));
    check_errors(&[
        ("ifelse('*', 1)", "ifelse needs an odd number of arguments"),
        ("ifelse(1, 2, 3)", "a condition of ifelse must be a target or a boolean"),
    ]);
}

#[test]
fn the_filters_for_xml_networks_files_and_random_values_reject_invalid_input() {
    check_errors(&[
        ("'a'|xml", "the filter xml needs a dictionary whose key names the root element"),
        ("{'a': none}|xml", "of the filter xml needs a string, a number or a dictionary"),
        ("{'1': 1}|xml", "is not a valid name for the filter xml"),
        (r"{'a': '\u0001'}|xml", "the filter xml cannot write a control character"),
        ("[]|filter_by_networks(['10.0.0.1/8'])", "has host bits set; write it as 10.0.0.0/8"),
        ("['a']|filter_by_networks([])", "filter_by_networks needs IP addresses"),
        ("'a'|mac_str_to_bytes", "mac_str_to_bytes needs a MAC address"),
        ("[1]|is_empty", "the filter is_empty needs a string"),
        ("[1]|random_shuffle(1)", "the seed of random_sample and random_shuffle must be a string"),
        ("{}|random_shuffle", "random_sample and random_shuffle need a list"),
        ("[1]|random_sample(2)", "the size of random_sample must be from 0 to the number of items"),
        ("'a'|random_hash", "the filter random_hash needs a non-negative integer"),
    ]);
}

#[test]
fn an_option_with_its_default_is_found_by_traverse_and_in_a_copy() {
    check_texts(
        &[],
        &[
            ("{{ opts | traverse('hash_type', 'missing') }}", "sha256"),
            ("{{ opts | traverse(['hash_type'], 'missing') }}", "sha256"),
            ("{{ opts.copy().hash_type }} {{ dict(opts, a=1).get('hash_type') }}", "sha256 sha256"),
        ],
    );
}

#[test]
fn a_view_follows_its_map_and_cannot_make_it_cyclic() {
    check_texts(
        &[],
        &[
            (
                "{% set d = {'a': 1, 'b': 2} %}\
             {% for k, v in d.items() %}{% do d.update(b=5) %}{{ v }}{% endfor %}",
                "15",
            ),
            ("{% set d = {} %}{% do d.update(a=d.keys()) %}{{ d.a | list }}", "['a']"),
        ],
    );

    check_errors(&[
        ("pillar.update(a=[pillar.values()])", "cannot contain itself"),
        ("pillar.update({pillar.keys(): 1})", "cannot be the key"),
        ("pillar.setdefault((pillar.items(), 1))", "cannot be the key"),
    ]);
}

#[test]
fn an_indirect_attribute_of_a_loop_is_right_or_an_error() {
    let body = "{{ loop | attr('revindex') }}{{ '{0.length}'.format(loop) }}";
    for head in ["{% for a in 'ab' %}", "{% for a in 'acb' if a != 'c' %}"] {
        let source = format!("{head}{body} {{% endfor %}}");
        check_texts(&[], &[(&source, "22 12 ")]);
    }
    check_texts(&[], &[("{% for a in 'ab' %}{{ loop['la' ~ 'st'] }}{% endfor %}", "FalseTrue")]);

    for lookup in ["loop['la' ~ 'st']", "[loop] | join(attribute='last')"] {
        let source = format!("{{% for a in 'ab' if a %}}{{{{ {lookup} }}}}{{% endfor %}}");
        let result = renderer(&[]).render_text(BASE, &source, &Value::UNDEFINED);
        assert!(result.is_err(), "{lookup}: {result:?}");
    }
}

#[test]
fn a_macro_in_a_map_gets_an_unread_generator() {
    let source = "{% macro f(items) %}{{ items | list }}{% endmacro %}\
                  {{ {'f': f}.f([0, 1] | select) }}{{ namespace(f=f).f([2] | select) }}";
    check_texts(&[], &[(source, "[1][2]")]);
}

#[test]
fn the_authors_variables_may_begin_with_two_underscores() {
    let source = "{% set __key, __name, __test, __template = 'abcd' %}{% import 'lib' as lib %}\
                  {% for a in [1] %}{{ loop.index ~ __key ~ __name ~ __test }}{% endfor %}";
    check_texts(&[("lib", "")], &[(source, "1abc")]);
}

#[test]
fn a_block_scalar_keeps_a_final_line_separator() {
    for (text, expected) in [
        ("|\n x", "x"),
        ("|\n x\u{2028}", "x\u{2028}"),
        ("|+\n x\u{2028}", "x\u{2028}"),
        ("|\n x\u{2029}", "x\u{2029}"),
    ] {
        let value = load(text, /* ordered */ false).unwrap();
        assert_eq!(value.as_str(), Some(expected), "{text:?}");
    }
}

#[test]
fn xml_rejects_data_that_is_nested_too_deeply() {
    let source = "{% set n = namespace(data=1) %}\
                  {% for _ in range(110) %}{% set n.data = {'a': n.data} %}{% endfor %}\
                  {{ n.data|xml }}";
    let error = renderer(&[]).render_text(BASE, source, &Value::UNDEFINED).expect_err("too deep");
    assert!(error.to_string().contains("cannot write data that is nested more than"), "{error}");
}

/// This would take hours if each line read the rest of the word.
#[test]
fn wordwrap_takes_linear_time_for_a_long_run_of_non_breaking_spaces() {
    let source = "{{ ('a' ~ '\u{a0}' * 500000 ~ 'b')|wordwrap(1) }}";
    let text = renderer(&[]).render_text(BASE, source, &Value::UNDEFINED);
    assert_eq!(text.as_deref(), Ok("a\nb"));
}
