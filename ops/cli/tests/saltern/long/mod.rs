//! Slow tests that need stock Salt or a throwaway machine. `ops/test --all` runs all of them. Plain
//! `ops/test` runs a selection of those listed in `jepsen/optional-tests.txt`.

mod bridge;
mod installations;
mod machine;
mod salt_keys;
mod targets;

#[test]
fn the_machines_tutorial_works_as_written() -> anyhow::Result<()> {
    crate::operator::tutorials::check_machines_tutorial()
}
