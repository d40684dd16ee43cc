//! Tests that need stock Salt, a throwaway machine, dnf and zypper, or many seconds.

mod faults;
mod files;
mod machine;
mod packages;
mod rpm;
