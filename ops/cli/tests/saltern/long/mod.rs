//! Slow tests that need stock Salt or a throwaway machine. `ops/test --all` runs all of them. Plain
//! `ops/test` runs a selection of those listed in `jepsen/optional-tests.txt`.

mod bridge;
mod installations;
mod machine;
mod salt_keys;
mod targets;
