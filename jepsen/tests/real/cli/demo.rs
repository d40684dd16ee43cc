//! Tests that `saltern demo` survives the loss of its leader and reports the result as JSON.

use saltern_fleet::binaries::Binaries;
use std::process::{Command, Stdio};

/// Runs `saltern demo`, which starts a local cluster, runs jobs and kills the leader, and checks
/// its JSON report and its text.
#[test]
fn the_demo_loses_no_returns_when_its_leader_dies() {
    let binaries = Binaries::find().expect("the programs are built");
    let mut command = Command::new(binaries.cli);
    command
        .args(["demo", "--masters", "3", "--minions", "8", "--once", "-o", "json"])
        .stdin(Stdio::null());
    let output = command.output().expect("it starts");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{:?}: {stderr}", output.status);

    // Every targeted minion returned exactly once, and the failover gaps were measured.
    let report: serde_json::Value =
        serde_json::from_slice(&output.stdout).expect("one JSON document");
    assert_eq!(
        (report["masters"].as_u64(), report["minions"].as_u64()),
        (Some(3), Some(8)),
        "{report}"
    );
    assert!(report["targeted"].as_u64() >= Some(100), "{report}");
    assert_eq!(report["returned"], report["targeted"], "{report}");
    assert_eq!(
        (report["duplicates"].as_u64(), report["lost"].as_u64()),
        (Some(0), Some(0)),
        "{report}"
    );
    for gap in ["write_gap_ms", "minion_gap_ms_p99"] {
        assert!(report[gap].is_f64(), "{gap} is a number: {report}");
    }

    // Each event that was sent just before the leader died had exactly one reaction.
    let reactions = ["events", "lost", "duplicates"].map(|name| report["reactions"][name].as_u64());
    assert_eq!(reactions, [Some(20), Some(0), Some(0)], "{report}");

    // The rollout lost its leader too. It stopped at its budget, and restored the changed minions.
    let rollout = serde_json::json!({
        "status": "rolled_back", "budget": 2, "broken": 2, "spared": 5, "restored": true
    });
    assert_eq!(report["rollout"], rollout, "{stderr}");

    // The text for the operator shows the demo's state run and the drift that it detects.
    for part in [
        "intended: file.managed /etc/shop.conf",
        "8 with changes",
        "drift: file.managed",
        "-workers = 64",
        "$ saltern event why",
        "$ saltern stats minion-1",
        "Processor",
        "was rolled back, because its failure budget is used up: 3 of 8 minions changed",
    ] {
        assert!(stderr.contains(part), "{part}: {stderr}");
    }

    // The report names the web UI and a token. The demo has already signed in there to verify them.
    let page = report["page"]["address"].as_str().unwrap_or_default();
    assert!(page.starts_with("https://127.") && page.ends_with("/ui/"), "{report}");
    assert!(report["page"]["token"].as_str().is_some_and(|token| token.len() > 20), "{report}");
    assert!(
        report["write_gap_ms"].as_f64() > Some(0.0),
        "the leader's death was noticed: {report}"
    );
}
