//! Tests of the replicated log and its storage: quorum, snapshots, damaged and full disks, and
//! regions.

mod bad_records;
mod clock_jumps;
mod consistent_lists;
mod corruption;
mod current_data;
pub mod data_compatibility;
pub mod full_disk;
mod leader_restart;
mod mix;
mod quorum;
mod regions;
mod request_ids;
mod rollback;
mod snapshot;
