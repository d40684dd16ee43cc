//! Reads the configuration of a Salt minion as the keys of this minion.

use super::keys::MinionKeys;
use super::load::build_config;
use saltern_config_loader::parse_file;
use saltern_salt_config::{Conversion, ReadError, Role};
use std::path::Path;

/// The configuration of a Salt minion, converted.
#[derive(Debug, Clone)]
pub struct Imported {
    /// The keys that give this minion the same id, grains, pillar and states.
    pub keys: MinionKeys,
    /// What became of each of Salt's keys.
    pub conversion: Conversion,
    /// Salt's keys, before the conversion.
    pub options: saltern_wire::Map,
}

/// Reads and converts the minion's files in Salt's configuration directory `dir`.
///
/// Fails if a file cannot be read or parsed. An unsupported key is only reported.
pub fn read(dir: &Path) -> Result<Imported, ReadError> {
    let salt = saltern_salt_config::read(dir, Role::Minion)?;
    let conversion = saltern_salt_config::convert(&salt, &check);
    let keys = parse(&conversion.to_yaml())
        .map_err(|cause| ReadError::Invalid { path: dir.join("minion"), cause })?;
    Ok(Imported { keys, conversion, options: salt.options })
}

/// Returns the reason why the minion would refuse a configuration file with the content `text`.
pub(crate) fn check(text: &str) -> Result<(), String> {
    build_config(parse(text)?, "host").map(drop).map_err(|error| error.to_string())
}

fn parse(text: &str) -> Result<MinionKeys, String> {
    parse_file(Path::new("minion.yaml"), text).map_err(|error| error.reason())
}
