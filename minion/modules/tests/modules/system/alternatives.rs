//! Tests of the `alternatives.*` execution functions. They run the real `update-alternatives` in a
//! temporary root directory.

use super::{assert_calls_return, host};
use serde_json::json;

#[test]
fn functions_add_select_and_remove_alternatives() {
    saltern_skip::unless_probe(
        "an update-alternatives with the option --root",
        "update-alternatives --help | grep -e --root",
    );

    // Wrap the real `update-alternatives` in a script that confines it to the sandbox.
    let host = host(
        "Debian",
        r#"mkdir -p etc/alternatives var/lib/dpkg/alternatives var/log; touch low high
        echo "exec update-alternatives --root $PWD \"\$@\"" > usr/bin/update-alternatives; chmod +x usr/bin/*"#,
    );

    // Each call is paired with the alternative that must be selected afterwards.
    for (line, current) in [
        ("install letter /letter /low 1", "/low"),
        ("install letter /letter /high 2", "/high"),
        ("set letter /low", "/low"),
        ("auto letter", "/high"),
        ("remove letter /high", "/low"),
    ] {
        host.call(&format!("alternatives.{line}"));
        assert_eq!(host.call("alternatives.show_current letter"), current, "{line}");
    }

    assert!(host.call("alternatives.display letter").to_string().contains("/low - priority 1"));
    assert_calls_return(
        &host,
        json!({
            "alternatives.check_exists letter /low": true,
            "alternatives.check_exists letter /lo": false,
            "alternatives.check_installed letter /low": true,
            "alternatives.check_installed letter /high": false,
            "alternatives.show_link letter": "/letter",
            "alternatives.show_link other": false,
            "alternatives.show_current other": false,
            "alternatives.check_exists other /low": false,
        }),
    );

    for (line, expected_error) in [
        ("set letter /high", "not registered"),
        ("display other", "no alternatives for other"),
        ("install letter /letter /low first", "priority must be an integer"),
        ("show_link ../status", "is not valid as name"),
        ("remove letter --all", "is not an absolute path"),
    ] {
        host.assert_call_fails(&format!("alternatives.{line}"), expected_error);
    }
}
