//! Tests of signing in and of the compatible salt-api, with real masters, providers and clients.

mod certificate;
mod cli;
mod clients;
mod fixture;
mod ldap;
mod local_users;
mod logins;
mod long;
#[path = "../real/support/namespace.rs"]
mod namespace;
mod oidc;
mod oidc_provider;
mod pepper;
mod python;
mod salt_api_security;
#[path = "../real/support/shell.rs"]
mod shell;
