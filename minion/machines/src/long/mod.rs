//! Tests of drivers against their real providers, which take many seconds.

mod virt;

use crate::testing;
use saltern_modules::HostMut;
use std::path::Path;
use std::process::Command;

/// Runs `scenario` as root in `jepsen/salt/hypervisor`, which has LXC and libvirt.
///
/// Outside of it, this function reruns the current test there, and asserts that the test passed.
fn on_hypervisor(scenario: impl FnOnce(&HostMut)) {
    const TEST_PATH: &str = "/opt/hypervisor-test";

    let program = std::env::current_exe().unwrap();
    if program == Path::new(TEST_PATH) {
        return scenario(&testing::host(Path::new("/")));
    }

    saltern_skip::unless_hypervisor();
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../jepsen/salt/hypervisor"))
        .arg(format!("-m{}:{TEST_PATH}", program.display()))
        .args([TEST_PATH, "--exact", std::thread::current().name().unwrap()])
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.contains(" 1 passed"), "{output}");
}
