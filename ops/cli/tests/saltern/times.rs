//! Tests that times are printed as dates for people, and as numbers for programs.

use crate::fake_master::{FakeMaster, ok_reply};
use crate::shell::saltern;
use serde_json::json;

const MICROS: u64 = 1_795_392_398_296_430;
const DATE: &str = "2026-11-23T00:06:38";

#[tokio::test]
async fn times_are_dates_except_in_json() {
    let token = json!({
        "id": "bd3fa183b81f3506", "name": "ci", "role": "viewer",
        "created": MICROS, "created_by": "root", "expires": MICROS,
    });
    let minion = json!({
        "id": "web-a", "ordinal": 1, "presence": "disconnected", "since": MICROS, "cloned": MICROS,
    });

    // Each case gives a command and the master's response to it.
    for (command, response) in [
        (&["token", "whoami"][..], json!({"name": "ci", "role": "viewer", "expires": MICROS})),
        (&["token", "list"], json!([token])),
        (&["token", "revoke", "ci"], token.clone()),
        (&["minion", "show", "web-a"], minion),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let master = FakeMaster::start(dir.path(), "m1", move |_| ok_reply(response.clone()));
        let server = master.server_option();

        for format in ["text", "table", "json"] {
            let output = saltern(&[&[server.as_str(), "-o", format], command].concat()).await;
            assert_eq!(
                (output.out.contains(&MICROS.to_string()), output.out.contains(DATE)),
                (format == "json", format != "json"),
                "{command:?} as {format}: {}{}",
                output.out,
                output.err
            );
        }
    }
}
