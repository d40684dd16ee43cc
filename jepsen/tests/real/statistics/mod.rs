//! Tests of the statistics of hosts.

mod command;
mod remote_write;
mod scraping;
