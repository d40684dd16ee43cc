//! Converts salt-cloud's files for a cloud minion.
//!
//! The format stays the same. The conversion leaves out the providers whose drivers are missing,
//! their profiles, and the keys that would send a new machine to Salt's master.

use super::{CloudConfig, ConfigError, Definition, Definitions, files, first_word};
use crate::convert::{Class, Finding};
use crate::read::{merge, read_text};
use saltern_sls::data::{self, YamlStyle};
use saltern_wire::{Map, Value};
use std::path::{Path, PathBuf};

/// The keys of `minion` that describe Salt's master.
const MASTER_KEYS: [&str; 4] = ["master", "master_port", "master_finger", "master_type"];

/// The keys of the main file that make Salt read further files.
const INCLUDE_KEYS: [&str; 4] =
    ["include", "default_include", "providers_config", "profiles_config"];

/// The keys that must not stay in a map, because they name Salt's master or hold a credential.
const MAP_KEYS_TO_REMOVE: [&str; 6] =
    ["master", "master_finger", "make_master", "password", "ssh_password", "sudo_password"];

/// The result of converting salt-cloud's files.
#[derive(Default)]
pub(crate) struct CloudConversion {
    /// The relative path and the text of each new file.
    pub files: Vec<(PathBuf, String)>,
    /// What became of each provider, profile and map, sorted by class and name.
    pub findings: Vec<Finding>,
}

/// Converts the files in Salt's directory `dir`. Returns `None` if they define no provider.
///
/// A file or a definition with a mistake is left out and reported. Fails if a directory cannot be
/// listed.
pub(crate) fn convert(dir: &Path) -> Result<Option<CloudConversion>, ConfigError> {
    let (config, mut mistakes) = CloudConfig::read_valid_parts(dir, &Value::Null)?;
    if config.providers.by_name.is_empty() && mistakes.is_empty() {
        return Ok(None);
    }

    let mut conversion = CloudConversion::default();
    conversion.add_definitions(&config.providers, |provider| {
        Ok(format!("uses the driver {}", config.driver_of(provider)?))
    })?;
    conversion.add_definitions(&config.profiles, |profile| {
        if config.profiles.inherited(profile, "provider")?.is_none() {
            return Ok("can be extended by other profiles".into());
        }
        let provider = config.provider_of(profile)?;
        if config.driver_of(&config.providers.by_name[provider]).is_err() {
            let problem = format!("its provider {provider} is not supported");
            return Err(ConfigError::new(&profile.place, problem));
        }
        Ok(format!("uses the provider {provider}"))
    })?;
    conversion.add_defaults(&config.defaults)?;
    for path in files(dir, "cloud.map", "cloud.maps.d/*")? {
        mistakes.extend(conversion.add_map(dir, &path).err());
    }
    for ConfigError { place, problem } in mistakes {
        conversion.report(&place, Class::Unsupported, format!("it was left out: {problem}"), None);
    }

    conversion.findings.sort_by(|a, b| (a.class, &a.key).cmp(&(b.class, &b.key)));
    Ok(Some(conversion))
}

impl CloudConversion {
    /// Adds the file of the providers or of the profiles. `describe` fails for one that is lost.
    fn add_definitions(
        &mut self,
        definitions: &Definitions,
        describe: impl Fn(&Definition) -> Result<String, ConfigError>,
    ) -> Result<(), ConfigError> {
        let mut kept = Map::new();
        for (name, definition) in definitions.iter() {
            let subject = format!("{} {name}", definitions.noun);
            let file = definition.file.as_deref();
            match describe(definition) {
                Ok(description) => self.report(&subject, Class::Converted, description, file),
                Err(error) => {
                    self.report(&subject, Class::Unsupported, error.problem, file);
                    continue;
                }
            }

            // A definition cannot extend one that is left out, so it gets the inherited keys.
            let mut keys = definition.keys.clone();
            let lineage = definitions.lineage(definition)?;
            if lineage.iter().any(|ancestor| describe(ancestor).is_err()) {
                for ancestor in lineage {
                    merge(&mut keys, ancestor.keys.clone(), false);
                }
                keys.shift_remove("extends");
            }

            self.remove_master(&subject, &mut keys, file);
            kept.insert(name.clone(), keys.into());
        }
        self.add_yaml(&format!("cloud.{}s", definitions.noun), kept)
    }

    /// Adds the main file, with the keys of all `defaults`.
    fn add_defaults(&mut self, defaults: &[Definition]) -> Result<(), ConfigError> {
        let mut merged = Map::new();
        for definition in defaults {
            let file = definition.file.as_deref();
            let mut keys = definition.keys.clone();
            self.remove_master("cloud", &mut keys, file);
            for key in INCLUDE_KEYS {
                if keys.shift_remove(key).is_some() {
                    let advice = "its files are not read; move them into cloud.conf.d, \
                                  cloud.providers.d or cloud.profiles.d, and import again";
                    self.report(key, Class::Unsupported, advice.into(), file);
                }
            }
            merge(&mut merged, keys, false);
        }
        self.add_yaml("cloud", merged)
    }

    /// Copies a map. It is a template, so its keys are only searched for, and not removed.
    fn add_map(&mut self, dir: &Path, path: &Path) -> Result<(), ConfigError> {
        let text = read_text(path)?;
        let name = path.strip_prefix(dir).unwrap_or(path);

        let sets = |key: &&str| {
            let entries = text.split(['\n', '{', ',']).map(str::trim_start);
            entries.filter(|entry| entry.contains(':')).any(|entry| first_word(entry) == *key)
        };
        let found: Vec<&str> = MAP_KEYS_TO_REMOVE.into_iter().filter(sets).collect();
        let (class, consequence) = if found.is_empty() {
            (Class::Converted, "is copied unchanged".into())
        } else {
            let keys = found.join(", ");
            (Class::Unsupported, format!("remove {keys} from the copy before you use or push it"))
        };

        self.report(&format!("map {}", name.display()), class, consequence, Some(path));
        self.files.push((name.into(), text));
        Ok(())
    }

    /// Removes the address and the fingerprint of Salt's master from the key `minion`.
    fn remove_master(&mut self, subject: &str, keys: &mut Map, file: Option<&Path>) {
        let Some(Value::Object(minion)) = keys.get_mut("minion") else { return };
        for key in MASTER_KEYS {
            if minion.shift_remove(key).is_some() {
                let reason = "new machines are told how to reach Saltern's masters".into();
                self.report(&format!("{subject}: minion:{key}"), Class::NotNeeded, reason, file);
            }
        }
    }

    /// Adds a file in Salt's dialect of YAML, in which the cloud minion reads it.
    fn add_yaml(&mut self, name: &str, keys: Map) -> Result<(), ConfigError> {
        let style = YamlStyle { flow_style: Some(false), ..YamlStyle::default() };
        let yaml = data::dump(&data::from_json(&keys.into(), true), style)
            .map_err(|error| ConfigError::new(name, error))?;
        let text = format!("# Imported from salt-cloud.\n{}\n", yaml.trim_end());
        self.files.push((name.into(), text));
        Ok(())
    }

    fn report(&mut self, key: &str, class: Class, consequence: String, file: Option<&Path>) {
        // The key of a provider or a profile has the form `KIND NAME` or `KIND NAME:PART`.
        let name = key.split(':').next().and_then(|subject| subject.rsplit(' ').next());
        let text = file.and_then(|file| read_text(file).ok()).unwrap_or_default();
        let line = text.lines().position(|line| line.split(':').next() == name);
        let line = line.map(|index| index + 1);

        let file = file.map(Into::into);
        self.findings.push(Finding { key: key.into(), class, consequence, file, line });
    }
}
