//! Tests of services on hosts where neither systemd nor OpenRC runs.

use super::{assert_calls_return, host};
use serde_json::json;

#[test]
fn a_service_is_available_without_an_init_system_if_it_has_a_script() {
    for os_family in ["Debian", "RedHat"] {
        assert_calls_return(
            &host(os_family, "mkdir etc/init.d; touch etc/init.d/a"),
            json!({"service.available a": true, "service.available b": false, "service.missing b": true}),
        );
    }
}
