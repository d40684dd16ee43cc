//! Hosts without an agent, which are reached through a real OpenSSH server in a throwaway root.

pub mod caller;
mod login;
mod login_failures;
mod static_minion;
