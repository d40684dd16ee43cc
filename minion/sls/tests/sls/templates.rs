//! Checks which values a template gets from its host and from the templates that it includes.

use crate::renderer;
use saltern_sls::BASE;
use saltern_sls::data::Value;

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
