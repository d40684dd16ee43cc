//! Checks which values a template gets from its host and from the templates that it includes, and
//! the errors of filters.

use crate::renderer;
use saltern_sls::BASE;
use saltern_sls::data::Value;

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
