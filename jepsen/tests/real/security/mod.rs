//! Keys and permissions, and attacks by strangers, minions, local users and stolen masters.

pub mod attack;
pub mod ca_key_shares;
mod compromised_master;
mod join_port;
mod keys;
mod local_users;
pub mod misbehaving_minions;
mod panics;
pub mod permissions;
mod quotas;
mod stolen_disk;
