//! Tests that need node_exporter or the plugins of Munin and Nagios, which `ops/setup --all`
//! installs.

mod node_exporter;
mod plugins;
