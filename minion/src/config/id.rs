//! Chooses the minion's id by Salt's rules.
//!
//! A configured id has priority, then the id that is saved in the data directory, then the host's
//! fully qualified name. A minion therefore keeps its id, and its accepted key, when the host is
//! renamed or DNS fails.

use super::Config;
use super::keys::MinionKeys;
use crate::dir::MinionDataDir;
use crate::grains;
use saltern_system::disk::SystemDisk;
use saltern_wire::{Map, MinionId, Value};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The keys that change how the minion's id is derived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdRules {
    append_domain: Option<String>,
    is_lowercase: bool,
    remove_domain: RemoveDomain,
    ignores_saved_id: bool,
}

/// The value of the key `minion_id_remove_domain`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum RemoveDomain {
    #[default]
    Never,
    Any,
    Only(String),
}

impl IdRules {
    /// Reads the rules from `keys`. Fails with the name of an invalid key and the reason.
    pub(super) fn from_keys(keys: &MinionKeys) -> Result<Self, (&'static str, String)> {
        let remove_domain = match keys.minion_id_remove_domain.as_ref().unwrap_or(&Value::Null) {
            Value::Null | Value::Bool(false) => RemoveDomain::Never,
            Value::Bool(true) => RemoveDomain::Any,
            // Salt's YAML reads these words as booleans.
            Value::String(text) => match text.to_ascii_lowercase().as_str() {
                "" | "false" | "no" | "off" => RemoveDomain::Never,
                "true" | "yes" | "on" => RemoveDomain::Any,
                domain => RemoveDomain::Only(domain.into()),
            },
            other @ (Value::Number(_) | Value::Array(_) | Value::Object(_)) => {
                let reason = format!("expected true, false or a domain, not {other}");
                return Err(("minion_id_remove_domain", reason));
            }
        };

        let append_domain = keys.append_domain.clone().filter(|domain| !domain.is_empty());
        if let Some(domain) = &append_domain {
            MinionId::new(domain.clone()).map_err(|error| ("append_domain", error.to_string()))?;
        }

        Ok(Self {
            append_domain,
            is_lowercase: keys.minion_id_lowercase.unwrap_or(false),
            remove_domain,
            ignores_saved_id: keys.minion_id_caching == Some(false),
        })
    }

    /// Returns `id` with the domain of `append_domain`, unless it has that domain already or ends
    /// in a dot.
    pub(super) fn with_domain(&self, id: &str) -> String {
        match &self.append_domain {
            Some(domain) if !id.ends_with(domain.as_str()) && !id.ends_with('.') => {
                format!("{id}.{domain}")
            }
            Some(_) | None => id.into(),
        }
    }

    /// Derives an id from the host's `name`, replacing each character that ids do not allow with
    /// `-`. Returns `None` if the result is not a valid id.
    pub(super) fn derive(&self, name: &str) -> Option<MinionId> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        let mut name = name.trim().replace(|c| !is_allowed(c), "-");
        if self.is_lowercase {
            name.make_ascii_lowercase();
        }

        let length = match &self.remove_domain {
            RemoveDomain::Never => None,
            RemoveDomain::Any => name.find('.'),
            RemoveDomain::Only(domain) => {
                name.to_ascii_lowercase().strip_suffix(&format!(".{domain}")).map(str::len)
            }
        };
        name.truncate(length.unwrap_or(name.len()));

        if name.parse::<Ipv4Addr>().is_err() {
            name = self.with_domain(&name);
        }
        name.truncate(253);
        MinionId::new(name).ok()
    }
}

impl Config {
    /// Returns the minion's id, given the id that is `saved` in the data directory.
    ///
    /// Only if no id is configured or saved, this gets the host's `facts` and may wait for the
    /// system's resolver.
    pub fn effective_id(&self, saved: Option<MinionId>, facts: impl FnOnce() -> Map) -> MinionId {
        if !self.id_is_hostname {
            return self.id.clone();
        }

        let rules = &self.id_rules;
        match saved.filter(|_| !rules.ignores_saved_id) {
            Some(saved) => MinionId::new(rules.with_domain(saved.as_str())).unwrap_or(saved),
            None => {
                let id = grains::qualified_hostname(&facts()).and_then(|name| rules.derive(&name));
                id.unwrap_or_else(|| self.id.clone())
            }
        }
    }

    /// Returns the id under which the minion would run now, without saving it. A saved id that
    /// cannot be read is ignored.
    pub fn current_id(&self, facts: impl FnOnce() -> Map) -> MinionId {
        let dir = MinionDataDir::at(Arc::new(SystemDisk), &self.data_dir);
        self.effective_id(dir.id().unwrap_or_default(), facts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_config_loader::Schema;

    fn rules(yaml: &str) -> Result<IdRules, (&'static str, String)> {
        IdRules::from_keys(&MinionKeys::parse_yaml(yaml).expect(yaml))
    }

    #[test]
    fn the_keys_change_the_derived_id_as_in_salt() {
        for (yaml, expected) in [
            ("{}", "Web1.EU.Example.org"),
            ("minion_id_lowercase: true", "web1.eu.example.org"),
            ("minion_id_remove_domain: true", "Web1"),
            ("minion_id_remove_domain: example.org", "Web1.EU"),
            ("minion_id_remove_domain: ample.org", "Web1.EU.Example.org"),
            ("{minion_id_remove_domain: true, append_domain: lan}", "Web1.lan"),
            ("append_domain: Example.org", "Web1.EU.Example.org"),
        ] {
            let id = rules(yaml).expect(yaml).derive("Web1.EU.Example.org").expect(yaml);
            assert_eq!(id.as_str(), expected, "{yaml}");
        }

        let (_, reason) = rules("minion_id_remove_domain: [a]").expect_err("a list");
        assert!(reason.starts_with("expected true, false or a domain, not "), "{reason}");
    }

    #[test]
    fn a_minion_keeps_the_short_name_that_it_has_saved() {
        let id = |text: &str| MinionId::new(text).expect(text);
        let config = Config { id_is_hostname: true, ..Config::new(id("web1.example.org")) };
        assert_eq!(config.effective_id(Some(id("web1")), Map::new), id("web1"));

        let config = Config { id_rules: rules("minion_id_caching: false").unwrap(), ..config };
        assert_eq!(config.effective_id(Some(id("an-old-name")), Map::new), config.id);
    }
}
