//! Tests that need node_exporter or the plugins of Munin and Nagios, which `ops/setup --services`
//! installs.

mod node_exporter;
mod plugins;
