//! Slow tests that need stock Salt or a throwaway machine. Plain `ops/test` leaves them out.

mod assess;
mod bridge;
mod installations;
mod machine;
mod salt_keys;
mod targets;

#[test]
fn the_machines_tutorial_works_as_written() -> anyhow::Result<()> {
    crate::operator::tutorials::check_machines_tutorial()
}
