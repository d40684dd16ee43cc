//! Reads a host's statistics, under the names that node_exporter gives them.
