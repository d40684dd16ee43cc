//! The grains that describe the Python on which Salt runs.
//!
//! Trees put them into scripts and package names, so they need values although the minion has no
//! Python of its own. They describe the Python of Salt's packages while that is installed, and
//! otherwise the system's. They are derived from paths, because starting Python is slow.

use super::facts::insert;
use super::probe::read_or_empty;
use saltern_wire::Map;
use serde_json::json;
use std::path::Path;

/// The minor version to report on a host without Python. It is that of Salt 3006's packages.
const MINOR_DEFAULT: u64 = 10;

/// Adds the grains about Python.
pub(super) fn add(facts: &mut Map) {
    describe(facts, Path::new("/opt/saltstack/salt"), Path::new("/usr"));
}

/// Adds the grains about the Python with the prefix `bundled`, or else with the prefix `system`.
fn describe(facts: &mut Map, bundled: &Path, system: &Path) {
    // Salt starts its own Python by its full name. The system's short name survives an upgrade.
    let (prefix, executable) = match bundled.join("bin/python3").canonicalize() {
        Ok(executable) => (bundled, executable),
        Err(_) => (system, system.join("bin/python3")),
    };

    // The program has a name such as `python3.11`, and only its headers have the micro version.
    let program = executable.canonicalize().unwrap_or_default();
    let minor = program.extension().and_then(|minor| minor.to_str()?.parse().ok());
    let minor = minor.unwrap_or(MINOR_DEFAULT);
    let header = read_or_empty(prefix.join(format!("include/python3.{minor}/patchlevel.h")));
    let micro: Option<u64> = header
        .lines()
        .find_map(|line| line.strip_prefix("#define PY_MICRO_VERSION")?.trim().parse().ok());

    let library = prefix.join(format!("lib/python3.{minor}"));
    let of_debian = prefix.join("lib/python3/dist-packages");
    let packages = if of_debian.is_dir() { of_debian } else { library.join("site-packages") };

    insert(facts, "pythonexecutable", executable.to_string_lossy());
    insert(facts, "pythonversion", json!([3, minor, micro.unwrap_or(0), "final", 0]));
    insert(facts, "pythonpath", json!([library, library.join("lib-dynload"), packages]));
    insert(facts, "saltpath", packages.join("salt").to_string_lossy());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn salts_own_python_is_described_while_it_is_installed() -> std::io::Result<()> {
        let dir = tempfile::tempdir()?;
        let bundled = dir.path().canonicalize()?;
        let mut facts = Map::new();

        describe(&mut facts, &bundled, Path::new("/missing"));
        assert_eq!(facts["pythonexecutable"], "/missing/bin/python3");

        std::fs::create_dir(bundled.join("bin"))?;
        std::fs::write(bundled.join("bin/python3.12"), "")?;
        std::os::unix::fs::symlink("python3.12", bundled.join("bin/python3"))?;
        describe(&mut facts, &bundled, Path::new("/missing"));
        assert_eq!(facts["pythonexecutable"], json!(bundled.join("bin/python3.12")));
        assert_eq!(facts["pythonversion"], json!([3, 12, 0, "final", 0]));
        assert_eq!(facts["saltpath"], json!(bundled.join("lib/python3.12/site-packages/salt")));
        Ok(())
    }
}
