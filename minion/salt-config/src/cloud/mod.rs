//! Reads salt-cloud's providers and profiles, for a cloud minion and for `saltern migrate import`.
//!
//! This module knows the files and `extends`, but not the keys of any driver. The files hold
//! credentials, so no error quotes their text, and no type has `Debug`.

pub(crate) mod convert;

use crate::glob;
use crate::read::{ReadError, io_error, read_text};
use saltern_sls::data;
use saltern_wire::{Map, Value};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// The names of the drivers that Saltern has.
pub const DRIVERS: [&str; 6] = ["ec2", "libvirt", "lxc", "openstack", "program", "saltify"];

/// The content of salt-cloud's configuration.
pub struct CloudConfig {
    /// The keys of `cloud` and of each file in `cloud.conf.d`. Later ones take precedence.
    pub defaults: Vec<Definition>,
    /// The providers.
    pub providers: Definitions,
    /// The profiles.
    pub profiles: Definitions,
}

/// All providers, or all profiles.
pub struct Definitions {
    /// `provider` or `profile`.
    noun: &'static str,
    by_name: BTreeMap<String, Definition>,
}

/// The keys of one provider, profile or main file, as they were written.
pub struct Definition {
    /// The location, such as `profile web in /etc/salt/cloud.profiles`.
    pub place: String,
    /// The file, or `None` for the pillar.
    pub file: Option<PathBuf>,
    /// The keys, without inherited ones.
    pub keys: Map,
}

/// A mistake in a provider, a profile or a map.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct ConfigError {
    /// The location of the mistake, such as `profile web in /etc/salt/cloud.profiles`.
    pub place: String,
    /// The mistake and its remedy.
    pub problem: String,
}

impl ConfigError {
    /// Creates the error `PLACE: PROBLEM`.
    pub fn new(place: impl Display, problem: impl Display) -> Self {
        Self { place: place.to_string(), problem: problem.to_string() }
    }
}

impl From<ReadError> for ConfigError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Io { path, cause } => {
                Self::new(path.display(), format!("it cannot be read: {cause}"))
            }
            ReadError::Invalid { path, cause } => Self::new(path.display(), cause),
        }
    }
}

impl CloudConfig {
    /// Reads the files in `dir`, any of which may be missing, and adds the `providers` and
    /// `profiles` of `pillar`, which is the value of the pillar key `cloud`.
    ///
    /// Fails if a file cannot be read or parsed, or if a name is defined twice.
    pub fn read(dir: &Path, pillar: &Value) -> Result<Self, ConfigError> {
        let (config, mistakes) = Self::read_valid_parts(dir, pillar)?;
        mistakes.into_iter().next().map_or(Ok(config), Err)
    }

    /// Does the same as [`Self::read`], but leaves out each file or definition with a mistake, and
    /// returns the mistakes too. Fails if a directory cannot be listed.
    fn read_valid_parts(
        dir: &Path,
        pillar: &Value,
    ) -> Result<(Self, Vec<ConfigError>), ConfigError> {
        let mut mistakes = Vec::new();
        let mut read_files = |main: &str, pattern: &str| {
            let mut documents = Vec::new();
            for path in files(dir, main, pattern)? {
                match parse(&path).and_then(|document| mapping(&document, path.display())) {
                    Ok(keys) => documents.push((path, keys)),
                    Err(mistake) => mistakes.push(mistake),
                }
            }
            Ok::<_, ConfigError>(documents)
        };

        let mut defaults = Vec::new();
        let mut providers = Vec::new();
        let mut profiles = Vec::new();
        for (path, mut keys) in read_files("cloud", "cloud.conf.d/*.conf")? {
            providers
                .push((keys.shift_remove("providers").unwrap_or_default(), Some(path.clone())));
            profiles.push((keys.shift_remove("profiles").unwrap_or_default(), Some(path.clone())));
            defaults.push(Definition { place: path.display().to_string(), file: Some(path), keys });
        }
        for (path, keys) in read_files("cloud.providers", "cloud.providers.d/*.conf")? {
            providers.push((Value::Object(keys), Some(path)));
        }
        for (path, keys) in read_files("cloud.profiles", "cloud.profiles.d/*.conf")? {
            profiles.push((Value::Object(keys), Some(path)));
        }
        providers.push((pillar["providers"].clone(), None));
        profiles.push((pillar["profiles"].clone(), None));

        let providers = Definitions::gather("provider", providers, &mut mistakes);
        let profiles = Definitions::gather("profile", profiles, &mut mistakes);
        Ok((Self { defaults, providers, profiles }, mistakes))
    }

    /// Returns the name of the provider of `profile`.
    ///
    /// Fails if the profile's `extends` is wrong, or if it names no provider that is defined.
    pub fn provider_of<'a>(&'a self, profile: &'a Definition) -> Result<&'a str, ConfigError> {
        let name = self.profiles.inherited(profile, "provider")?.and_then(Value::as_str);
        let problem = match name.map(|name| (name, self.providers.find(name))) {
            Some((_, Some((name, _)))) => return Ok(name),
            Some((name, None)) => format!("provider {name} is not defined; check its name"),
            None => "it has no provider; add the key `provider`".into(),
        };
        Err(ConfigError::new(&profile.place, problem))
    }

    /// Returns the name of the provider of a machine that has `profile`, and `overrides` in the map
    /// at `place`. A map may choose another provider than the profile's, but not another driver,
    /// for which the profile's keys would have other meanings.
    ///
    /// Fails if the provider is not defined or has another driver, and as [`Self::provider_of`].
    pub fn provider_of_machine<'a>(
        &'a self,
        profile: &'a Definition,
        overrides: &Map,
        place: &str,
    ) -> Result<&'a str, ConfigError> {
        let usual = self.provider_of(profile)?;
        let Some(wanted) = overrides.get("provider") else { return Ok(usual) };

        let driver = |name: &str| self.providers.get(name).map(|found| self.driver_of(found).ok());
        let problem = match wanted.as_str().and_then(|name| self.providers.find(name)) {
            Some((name, _)) if driver(name) == driver(usual) => return Ok(name),
            Some((name, _)) => format!(
                "provider {name} has another driver than {usual}; give the machine another profile"
            ),
            None => "its `provider` is not defined; check the name".into(),
        };
        Err(ConfigError::new(place, problem))
    }

    /// Returns the name of the driver of `provider`, which is one of [`DRIVERS`].
    ///
    /// Fails if the provider's `extends` is wrong, or if it names no such driver.
    pub fn driver_of<'a>(&'a self, provider: &'a Definition) -> Result<&'a str, ConfigError> {
        let problem = match self.providers.inherited(provider, "driver")?.and_then(Value::as_str) {
            Some(name) if DRIVERS.contains(&name) => return Ok(name),
            Some(name) => format!("the driver {} is not supported", first_word(name)),
            None => "the key `driver` is missing".into(),
        };
        let problem = format!("{problem}; use one of {}", DRIVERS.join(", "));
        Err(ConfigError::new(&provider.place, problem))
    }
}

impl Definitions {
    /// Returns the definitions, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &Definition)> {
        self.by_name.iter()
    }

    /// Returns the definition of `name`, if there is one.
    pub fn get(&self, name: &str) -> Option<&Definition> {
        self.by_name.get(name)
    }

    /// Returns the definitions that `definition` extends, the most distant first, and then itself.
    ///
    /// Fails if one of them is not defined, or if they form a cycle.
    pub fn lineage<'a>(
        &'a self,
        definition: &'a Definition,
    ) -> Result<Vec<&'a Definition>, ConfigError> {
        let mut lineage = vec![definition];
        let mut names = Vec::new();

        while let Some(reference) = lineage[0].keys.get("extends") {
            let Some((name, parent)) = reference.as_str().and_then(|name| self.find(name)) else {
                let name = reference.as_str().map_or("with this name", first_word);
                let problem = format!("extends: there is no {} {name}", self.noun);
                return Err(ConfigError::new(&lineage[0].place, problem));
            };

            if let Some(start) = names.iter().position(|earlier| *earlier == name) {
                let cycle = names[start..].join(" -> ");
                let problem = format!("extends: {cycle} -> {name} is a cycle; remove one link");
                return Err(ConfigError::new(&definition.place, problem));
            }
            names.push(name);
            lineage.insert(0, parent);
        }
        Ok(lineage)
    }

    /// Returns the value that `definition` has or inherits for `key`, if any.
    ///
    /// Fails as [`Self::lineage`] does.
    pub fn inherited<'a>(
        &'a self,
        definition: &'a Definition,
        key: &str,
    ) -> Result<Option<&'a Value>, ConfigError> {
        Ok(self.lineage(definition)?.into_iter().rev().find_map(|layer| layer.keys.get(key)))
    }

    /// Looks up a name. Salt also writes a reference to a provider as `NAME:DRIVER`.
    fn find(&self, reference: &str) -> Option<(&str, &Definition)> {
        let with_driver = || {
            let (name, driver) = reference.split_once(':')?;
            let found = self.by_name.get_key_value(name)?;
            found.1.keys.get("driver").is_none_or(|own| own == driver).then_some(found)
        };
        let (name, definition) = self.by_name.get_key_value(reference).or_else(with_driver)?;
        Some((name, definition))
    }

    /// Gathers the valid definitions in `documents`, each of which comes from a file or else from
    /// the pillar. Adds the others to `mistakes`.
    fn gather(
        noun: &'static str,
        documents: Vec<(Value, Option<PathBuf>)>,
        mistakes: &mut Vec<ConfigError>,
    ) -> Self {
        let mut definitions = Self { noun, by_name: BTreeMap::new() };
        let mut invalid = Vec::new();
        for (document, file) in documents {
            let file = file.as_deref();
            let source = file
                .map_or(format!("the pillar key cloud:{noun}s"), |path| path.display().to_string());
            let entries = mapping(&document, &source).map_err(|mistake| mistakes.push(mistake));

            for (name, value) in entries.unwrap_or_default() {
                let place = format!("{noun} {name} in {source}");
                if let Err(mistake) = definitions.add(&name, &value, place, file) {
                    mistakes.push(mistake);
                    invalid.push(name);
                }
            }
        }

        // If a name is defined twice, drop its first definition too. On its own, it may differ from
        // what Salt uses.
        definitions.by_name.retain(|name, _| !invalid.contains(name));
        definitions
    }

    /// Adds `value` as the definition of `name`. Fails if it is malformed or the name is taken.
    fn add(
        &mut self,
        name: &str,
        value: &Value,
        place: String,
        file: Option<&Path>,
    ) -> Result<(), ConfigError> {
        if let Some(earlier) = self.by_name.get(name) {
            let problem = format!("it is defined twice, also as {}; rename one", earlier.place);
            return Err(ConfigError::new(place, problem));
        }

        // In Salt, a provider may be a list with one entry for each driver.
        let keys = match value.as_array().map(Vec::as_slice) {
            None => mapping(value, &place)?,
            Some([only]) => mapping(only, &place)?,
            Some(_) => {
                let problem = "it is a list; give each entry a name of its own";
                return Err(ConfigError::new(place, problem));
            }
        };
        self.by_name.insert(name.into(), Definition { place, file: file.map(Into::into), keys });
        Ok(())
    }
}

/// Returns the name with which `text` begins. Only that part is safe to quote, because a missing
/// space, as in `key:VALUE`, makes a credential a part of a key or of the value before it.
pub fn first_word(text: &str) -> &str {
    let is_separator = |c: char| !c.is_alphanumeric() && !"_-.".contains(c);
    text.split(is_separator).next().unwrap_or_default()
}

/// Returns the existing files among `main` and `pattern`, in the order in which Salt reads them.
fn files(dir: &Path, main: &str, pattern: &str) -> Result<Vec<PathBuf>, ConfigError> {
    let mut paths = Vec::new();
    for pattern in [main, pattern] {
        let mut found =
            glob::expand(dir, pattern).map_err(|cause| io_error(&dir.join(pattern), cause))?;
        found.sort();
        paths.extend(found.into_iter().filter(|path| !path.is_dir()));
    }
    Ok(paths)
}

/// Parses a YAML file. The parser's message is withheld, because it may quote a value.
fn parse(path: &Path) -> Result<Value, ConfigError> {
    let text = read_text(path)?;
    let document = data::load(&text, true).map_err(|error| {
        let line = text.lines().nth(error.line.saturating_sub(1)).unwrap_or_default().trim_start();
        let word = first_word(line);
        let key = if line[word.len()..].starts_with(':') { word } else { "a key" };
        ConfigError::new(
            format!("{}, line {}", path.display(), error.line),
            format!(
                "the YAML is invalid, or {key} is defined twice; check this line, which is not \
                 shown because it may contain a credential"
            ),
        )
    })?;
    Ok(data::to_json(&document))
}

/// Returns the entries of `value`, which is a mapping or null.
fn mapping(value: &Value, place: impl Display) -> Result<Map, ConfigError> {
    if !value.is_null() && !value.is_object() {
        let problem = "it is not a mapping; write one `KEY: VALUE` on each line";
        return Err(ConfigError::new(place, problem));
    }
    Ok(value.as_object().cloned().unwrap_or_default())
}
