//! Tests of the collectors on this host, with real files and real programs.

mod bad_input;
mod long;
mod plugins;
mod support;
