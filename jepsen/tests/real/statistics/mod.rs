//! Tests of the statistics of hosts, and of what a real Prometheus makes of the cluster.

mod command;
mod history;
mod incidents;
mod remote_write;
mod scraping;
mod storage;
