//! Tests that need stock Salt or a throwaway machine. `ops/test --all` runs all of them, and
//! `ops/test` chooses among those in `jepsen/optional-tests.txt`.

mod bridge;
mod machine;
