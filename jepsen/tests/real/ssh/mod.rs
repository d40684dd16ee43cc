//! Hosts without an agent, which are reached through a real OpenSSH server in a throwaway root.

mod attach;
mod bootstrap;
mod call;
pub mod caller;
mod commands;
mod hardened;
mod hostile;
mod install;
mod login;
mod login_failures;
mod neighbours;
mod orchestration;
mod saltify;
mod sources;
mod static_minion;
