//! Carries streams between `saltern` and a minion that it has started through `ssh`.
