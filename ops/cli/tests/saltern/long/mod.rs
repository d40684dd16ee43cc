//! Stories that need stock Salt or a throwaway machine, which only `ops/test --all` runs.

mod bridge;
mod machine;
