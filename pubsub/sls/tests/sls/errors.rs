//! Checks that an error in an SLS file is reported with the file and line that its author wrote.

use crate::{compile, renderer};
use proptest::collection::vec;
use proptest::sample::select;
use saltern_sls::data::{Value, load};
use saltern_sls::{BASE, Error, ErrorKind, Feature};

/// Asserts that compiling `files` fails with a message that contains all of `parts` and does not
/// reveal the pillar's password.
fn assert_compile_error(files: &[(&str, &str)], parts: &[&str]) {
    let message = compile(files).expect_err(parts[0]);
    assert!(
        parts.iter().all(|part| message.contains(part)),
        "{files:?}\nexpected {parts:?}\ngot {message}"
    );
    assert!(!message.contains("hunter2"), "a variable is shown: {message}");
}

#[test]
fn a_state_keeps_its_source_line_whatever_is_rendered_above_it() {
    let sls = "{% from 'lib' import state %}\n\
               {%- set names =\n  ['x', 'y'] %}\n\
               {% for name in names %}\n\
               {{ name }}:\n  test.nop: []\n\
               {% endfor %}\n\
               {{ state('by macro') }}\n\
               {% include 'part' %}\n\
               {#\n\
               #}\n\
               last: test.nop\n";
    let lib = "{% macro state(id) %}\n\n{{ id }}:\n  test.nop: []\n{% endmacro %}";
    let low = compile(&[("a.sls", sls), ("lib", lib), ("part", "\nincluded: test.nop")])
        .expect("compiles");
    let locations: Vec<String> = low.states().map(|state| state.location.to_string()).collect();
    assert_eq!(locations, ["a.sls:6", "a.sls:6", "a.sls:8", "part:2", "a.sls:12"]);
}

#[test]
fn a_template_error_is_traced_through_includes_and_macros() {
    let a = ("a.sls", "\ninclude: [b]");
    let lib = ("lib", "{% macro f() %}\n\n{{ pillar.port }}{% endmacro %}");
    assert_compile_error(
        &[a, ("b.sls", "\n\n\n{% import 'map' as m %}"), ("map", "\n{{ nothing }}")],
        &["map:2: ", "nothing", "(from b.sls:4) (from a.sls:2)"],
    );
    assert_compile_error(
        &[a, ("b.sls", "{% from 'lib' import f %}\n{{ f() }}"), lib],
        &["lib:3: ", "port", "b.sls"],
    );
    assert_compile_error(
        &[a, ("b.sls", "{% include 'lib' %}"), ("lib", "\n{{ 'a }}")],
        &["lib:2: unclosed string in a Jinja tag", "(from b.sls:1)"],
    );
    assert_compile_error(
        &[a, ("b.sls", "{% import_yaml 'data' as d %}"), ("data", "a: 1\na: 2")],
        &["b.sls:1: ", "at line 2 of the text"],
    );
    assert_compile_error(
        &[a, ("b.sls", "{% for i in 'xyz' %}\n{{ i }}: test.nop\n{% endfor %}\nb: c: d")],
        &["b.sls:4: YAML: "],
    );
    assert_compile_error(
        &[("a.sls", "include: [b]\nx: test.nop"), ("b.sls", "x: test.nop")],
        &["b.sls:1: the ID 'x' is also declared at a.sls:2"],
    );
}

#[test]
fn an_invalid_sls_is_rejected_with_a_specific_message() {
    for (sls, expected) in [
        (
            "#!py\n",
            "a.sls:1: the renderer 'py' is not built in; \
             set `salt_bridge: true` to run it with stock Salt",
        ),
        ("#!json\n{\n,}", "a.sls:3: JSON: "),
        (r#"#jinja2: {"block_start_string": ""}"#, "the Jinja option `block_start_string: "),
        (
            "\n{{ salt['lvm.version']() }}",
            "a.sls:2: the execution function 'lvm.version' is not built in",
        ),
        ("\n{{ 1|no_such_filter }}", "no_such_filter"),
        ("- a", "the SLS does not render to a dictionary"),
        ("\ninclude: b", "a.sls:2: 'include' must be a list; put a dash before each item"),
        ("include: [b]", "a.sls:1: No matching sls found for 'b'"),
        ("include: [..b]", "goes beyond the top of the tree"),
        ("80: test.nop", "is not a string; put it in quotes"),
        ("extend: []", "'extend' must be a mapping whose keys are state IDs"),
        (
            "extend:\n  x: {test: []}",
            "a.sls:2: Cannot extend ID 'x' in 'base:a': expected exactly one matching state of",
        ),
        ("x: y", "expected module.function, or a mapping"),
        ("x:\n  test.nop:", "a.sls:2: the arguments of test.nop in 'x' must be a list"),
        ("x: {test.a: [], test.b: []}", "has two states of the module test; give each its own ID"),
        ("x: {test: []}", "no function is declared in state 'x'"),
        ("x: {test.nop: [name y]}", "an argument is missing its colon"),
        ("x: {cmd.run: [], unless: [test -d y]}", "function of 'unless' in state 'x' has a space"),
        ("x: {test.nop: [names: y]}", "needs to be formed as a list"),
        ("x: {test.nop: [require: [5]]}", "write 'ID' or 'module: ID'"),
        (
            "x: {test.nop: [require: [pkg.installed: y]]}",
            "; a requisite names only the module, without the function; write 'pkg'",
        ),
        ("{% set n = namespace() %}{% set n.a = [n] %}{{ n }}", "cannot contain itself"),
        ("{% set l = [] %}{% do l.append({'a': l}) %}", "cannot contain itself"),
        ("{{ '[' * 200 }}{{ ']' * 200 }}", "exceed the nesting limit"),
    ] {
        assert_compile_error(&[("a.sls", sls)], &[expected]);
    }
}

#[test]
fn an_invalid_top_file_is_rejected() {
    for (top, expected) in [
        ("base: [a]", "an environment in a top file must be a mapping from targets"),
        (
            "base:\n  'a and': [a]",
            "top.sls:2: invalid target 'a and' in the top file: the target is incomplete",
        ),
        ("base: {'( a': [a]}", "is not closed"),
        ("base: {'N@loop': [a]}", "the node groups loop -> loop refer to each other"),
        ("base: {x: [match: nodegroup]}", "unknown node group \"x\""),
        ("base: {'a, b': [match: list]}", "ids that are separated by commas, without spaces"),
        ("base: {x: [match: range]}", "the target type \"range\" is not supported; use glob, pcre"),
    ] {
        assert_compile_error(&[("top.sls", top)], &[expected]);
    }
}

/// Space-separated tokens from which random Jinja tags are built.
const TAG_TOKENS: &str = "macro endmacro set for in import from as include with without context do raw \
                     endraw load_yaml endload import_yaml kwargs x é 1 1e 'a' ( ) [ ] { } , . \
                     : = % | - %} {% }} {{ {#";

/// The pieces of random YAML texts.
const YAML_PIECES: [&str; 24] = [
    "[", "]", "{", "}", ",", ": ", "? ", "- ", "!", "!!str", "!<", ">", "|", "&a", "*a", "'", "\"",
    "\\", "%", "#", " ", "\t", "\n", "é",
];

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(2000))]

    #[test]
    fn no_yaml_panics(pieces in vec(select(&YAML_PIECES[..]), 0..9)) {
        for start in ["", "[", "{a: ", "a: |\n "] {
            let _ = load(&format!("{start}{}", pieces.concat()), false);
        }
    }

    #[test]
    fn no_tag_panics(words in vec(select(TAG_TOKENS.split(' ').collect::<Vec<_>>()), 0..7)) {
        let _ = compile(&[("a.sls", &format!("{{% {} %}}kwargs", words.join(" ")))]);
    }
}

#[test]
fn text_that_resembles_a_tag_before_a_comma_is_only_text() {
    for text in ["pw!a:,b", "pw!-,b", "pw!?,b"] {
        let data = load(&format!("a: {text}\n"), false).unwrap();
        assert_eq!(data.get_attr("a").unwrap().as_str(), Some(text));
    }

    // The quotes begin no string, so the tag between them is real.
    let data = load("- a!:,\"\n- [!!str,b]\n- a\"\n", false).unwrap();
    assert_eq!(data.len(), Some(3));
}

#[test]
fn aliases_count_towards_the_nesting_limit() {
    let nested = |depth: usize, inner: &str| "[".repeat(depth) + inner + &"]".repeat(depth);
    let text = |depth| format!("a: &a {}\nb: {}\n", nested(50, "1"), nested(depth, "*a"));

    assert_eq!(load(&text(49), false).err(), None);
    assert!(load(&text(50), false).unwrap_err().message.contains("nesting limit"));
}

#[test]
fn long_chains_of_branches_or_operators_do_not_overflow_the_stack() {
    let error = |text: String| {
        let thread = std::thread::Builder::new().stack_size(64 << 20);
        let compiling =
            thread.spawn(move || compile(&[("a.sls", &text)]).err().unwrap_or_default());
        compiling.expect("a thread").join().expect("compiling does not panic")
    };

    let branches = |count| format!("{{% if a %}}{}{{% endif %}}", "{% elif a %}".repeat(count));
    assert!(error(branches(5_000)).contains("a.sls:1"));
    assert!(error(branches(5_001)).contains("elif branches; look the value up in a map"));
    assert!(
        error(format!("{{{{ {}a }}}}", "- ".repeat(50_000)))
            .contains("tokens; load large data with import_yaml")
    );
}

/// Renders `source` as an SLS, and returns its error.
fn error_of(source: &str) -> Error {
    let renderer = renderer(&[("a.sls", source), ("lib", "{{ secret('db') }}")]);
    renderer.render_sls(BASE, "a", &Value::UNDEFINED).err().expect(source)
}

#[test]
fn an_error_keeps_its_kind_through_the_template_engine() {
    for (source, kind) in [
        ("{{ grains.absent }}", ErrorKind::Undefined),
        ("{{ secret('db') }}", ErrorKind::MissingSecret),
        ("{% include 'lib' %}", ErrorKind::MissingSecret),
        ("{{ salt['lvm.version']() }}", ErrorKind::NeedsBridge(Feature::Function)),
        ("#!py\n", ErrorKind::NeedsBridge(Feature::Renderer)),
        ("{{ 'a' | dns_check(80) }}", ErrorKind::NeedsBridge(Feature::Other)),
        ("{{ '/etc' | list_files }}", ErrorKind::NeedsBridge(Feature::Other)),
    ] {
        assert_eq!(error_of(source).kind, kind, "{source}");
    }
}

#[test]
fn a_raised_message_that_imitates_an_engine_error_does_not_get_its_kind() {
    for source in [
        r#"{{ raise("no secret 'db'") }}"#,
        "{{ raise('`' ~ pillar.password ~ '` is undefined') }}",
    ] {
        assert_eq!(error_of(source).kind, ErrorKind::Other, "{source}");
    }
}

#[test]
fn the_error_of_a_nested_rendering_loses_a_kind_that_minions_may_read() {
    let error = error_of("{{ salt['slsutil.renderer']('salt://lib') }}");

    assert!(error.message.contains("secret 'db' does not exist"), "{error}");
    assert_eq!(error.kind, ErrorKind::Other);
}

#[test]
fn an_error_can_begin_with_the_words_of_salt() {
    let location = saltern_sls::SourceLocation::new("web/init.sls".into(), 2);
    for (kind, message, expected) in [
        (
            ErrorKind::Undefined,
            "`abc` is undefined",
            "Rendering SLS 'base:web' failed: Jinja variable 'abc' is undefined; web/init.sls:2: ",
        ),
        (ErrorKind::InvalidReference, "Cannot extend", "Cannot extend (web/init.sls:2)"),
        (ErrorKind::Other, "broken", "web/init.sls:2: broken"),
    ] {
        let mut error = location.error(message);
        error.kind = kind;

        assert!(error.in_salt_words().starts_with(expected), "{}", error.in_salt_words());
    }
}

#[test]
fn the_summary_of_a_missing_feature_leaves_out_the_advice() {
    assert_eq!(
        error_of("{{ salt['lvm.version']() }}").summary(),
        "the execution function 'lvm.version'"
    );
}
