//! Tests that need stock Salt, a throwaway machine, or many seconds.

mod faults;
mod files;
mod machine;
