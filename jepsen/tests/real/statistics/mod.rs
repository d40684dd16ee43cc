//! Tests of the statistics of hosts.

mod command;
mod history;
mod remote_write;
mod scraping;
mod storage;
