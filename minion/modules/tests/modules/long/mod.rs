//! Tests that need stock Salt or a throwaway machine.

mod files;
mod machine;
