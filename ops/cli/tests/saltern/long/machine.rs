//! Tests that need root privileges and their own mount namespace.

use crate::migration::sandbox::{MinionSandbox, PYTHON_TREE};

#[test]
fn state_test_in_a_throwaway_root_leaves_the_host_unchanged() {
    saltern_skip::unless_containers();

    let files = "
-- salt/a.sls
TMP/kept: file.absent
echo once >> TMP/made: {cmd.run: [creates: TMP/made]}
-- salt/a.test.yaml
apply: {twice: clean}
check: [file.file_exists: TMP/made, cmd.run: test ! -e TMP/kept -a ! -w /proc/sys/kernel/panic]
-- salt/b.sls
-- salt/b.test.yaml
check: [cmd.run: test -e TMP/kept -a ! -e TMP/made]
-- kept";
    MinionSandbox::new("shadow: true", files).assert_shell(
        "saltern files test --file-root salt; test -e kept -a ! -e made; rmdir tmp",
        0,
        &["7 passed"],
    );
}

#[test]
fn the_bridge_works_under_the_shipped_units() {
    saltern_skip::unless_containers();

    let sandbox = MinionSandbox::new("", PYTHON_TREE);
    sandbox.write(include_str!("../../trees/masters.txt"));

    // Run `unit.sh` in a throwaway machine into which the units, the programs, Salt and Python are
    // mounted.
    let line = r#"python=$($root/jepsen/salt/setup)
        rocksdb=$(ldd $(which saltern-master) | grep -oP '\S+(?=/librocksdb)' || true)
        TMPDIR=/tmp $root/jepsen/salt/machine -p git -x . -m $PWD:/opt/site -m $root/ops/deploy/systemd:/opt/units -m $root/ops/cli/tests/trees:/opt/test \
            -m $(dirname $(which saltern)):/opt/programs ${rocksdb:+-m $rocksdb:/opt/libraries} -m ${python%/bin/*}:/opt/salt \
            -m $($python -c 'import sys; print(sys.base_prefix)'):/opt/python bash /opt/test/unit.sh $PWD"#;
    sandbox.assert_shell(
        &format!("root=$(realpath {}/../..); {line}", env!("CARGO_MANIFEST_DIR")),
        0,
        &[],
    );
}
