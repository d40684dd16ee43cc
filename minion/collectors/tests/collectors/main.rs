//! Tests of the collectors on this host, with real files and real programs.
//!
//! `ops/setup --tests` installs node_exporter and the plugins of Munin and Nagios.

mod bad_input;
mod node_exporter;
mod plugins;
mod support;
