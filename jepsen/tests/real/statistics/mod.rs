//! Tests of the statistics of hosts.

mod remote_write;
mod scraping;
