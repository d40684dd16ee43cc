//! The work of `saltern migrate import` for one program: writes the converted configuration, and
//! reports what became of each key and what the operator does next.

use crate::cloud::{self, ConfigError};
use crate::convert::{Check, Class, Conversion, Finding, convert_minion};
use crate::read::{ReadError, SaltConfig, read};
use saltern_config_loader::salt::Role;
use saltern_system::atomic_file::AtomicFile;
use saltern_wire::text::plural;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The directory in which Saltern's programs look for their configuration.
pub const OUTPUT_DIR_DEFAULT: &str = "/etc/saltern";

/// The choices of the operator.
#[derive(Debug, Clone)]
pub struct ImportOptions {
    /// Salt's configuration directory.
    pub salt_dir: PathBuf,
    /// The directory for the new files, which is created if necessary.
    pub output_dir: PathBuf,
    /// Whether files with other content are replaced.
    pub force: bool,
    /// Whether nothing is written.
    pub dry_run: bool,
    /// The major release of Salt, or `None` to look for the installed one.
    pub salt_version: Option<u64>,
}

/// An import that is ready to be written.
#[derive(Debug)]
pub struct Import {
    files: Vec<OutputFile>,
    report: ImportReport,
}

/// The result of importing the configuration of a master or a minion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImportReport {
    /// The program that was configured: `master`, `minion` or `cloud`.
    pub role: String,
    /// Salt's configuration directory.
    pub source: PathBuf,
    /// The new files. The first is the configuration, and the others hold automations, access
    /// rules or secrets.
    pub files: Vec<PathBuf>,
    /// Whether the files were written. False for a dry run.
    pub written: bool,
    /// What became of each key.
    pub keys: Vec<Finding>,
    /// The ways in which the new configuration is less safe than Salt's or than Saltern's defaults.
    pub security_warnings: Vec<String>,
    /// What the operator still has to do, in order.
    pub next_steps: Vec<String>,
}

/// The reason why an import failed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// Salt's configuration cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),

    /// The configuration of salt-cloud cannot be read.
    #[error("{0}; to import the rest without salt-cloud, pass --role")]
    Cloud(#[from] ConfigError),

    /// Salt's directory defines no provider of salt-cloud.
    #[error("{0} defines no cloud provider; name the directory that contains `cloud.providers.d`")]
    NoCloudProvider(PathBuf),

    /// Salt's directory has no files for the program.
    #[error(
        "{dir} has no configuration of a Salt {role}; name the directory that contains the file \
         `{role}`"
    )]
    NotConfigured {
        /// Salt's directory.
        dir: PathBuf,
        /// The program.
        role: Role,
    },

    /// The output directory is inside Salt's.
    #[error("the output directory {0} is inside Salt's configuration; choose another one")]
    InsideSource(PathBuf),

    /// A file with other content is in the way.
    #[error(
        "{0} exists and has other content; pass --force to replace it, or --output-dir to write \
         elsewhere"
    )]
    Exists(PathBuf),

    /// A new file cannot be written.
    #[error("cannot write the imported configuration to {path}: {cause}")]
    Write {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        cause: io::Error,
    },
}

/// A file that an import writes. Only its owner may read it, because almost any value of Salt's
/// configuration can hold a password.
#[derive(Debug)]
pub struct OutputFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The content of the file.
    pub text: String,
}

impl ImportOptions {
    /// Reads Salt's configuration of `role`. Fails if it is missing or cannot be read.
    pub fn read(&self, role: Role) -> Result<SaltConfig, ImportError> {
        let mut salt = read(&self.salt_dir, role)?;
        if !role.is_configured_in(&salt.dir) {
            return Err(ImportError::NotConfigured { dir: salt.dir, role });
        }
        salt.set_version(self.salt_version);
        Ok(salt)
    }
}

impl Import {
    /// Returns the import that writes `files`, and reports the `conversion` of `salt`. The first
    /// file is the configuration.
    ///
    /// Unless this is a dry run, fails if writing would change Salt's directory, or replace a file
    /// without permission.
    pub fn new(
        salt: SaltConfig,
        conversion: Conversion,
        files: Vec<OutputFile>,
        next_steps: Vec<String>,
        options: &ImportOptions,
    ) -> Result<Self, ImportError> {
        check_writable(&files, options)?;

        let report = ImportReport {
            role: salt.role.name().into(),
            source: salt.dir,
            files: files.iter().map(|file| file.path.clone()).collect(),
            written: !options.dry_run,
            keys: conversion.findings,
            security_warnings: conversion.security_warnings,
            next_steps,
        };
        Ok(Self { files, report })
    }

    /// Reads and converts the configuration of a minion, without writing anything.
    ///
    /// Fails for the same reasons as [`ImportOptions::read`] and [`Self::new`].
    pub fn prepare_minion(options: &ImportOptions, check: Check<'_>) -> Result<Self, ImportError> {
        let salt = options.read(Role::Minion)?;
        let conversion = convert_minion(&salt, check);

        let file = OutputFile::configuration(Role::Minion, &conversion, &options.output_dir);
        let next_steps = minion_steps(&conversion, &options.output_dir);
        Self::new(salt, conversion, vec![file], next_steps, options)
    }

    /// Reads and converts the files of salt-cloud, without writing anything. Returns `None` if they
    /// define no provider.
    ///
    /// Fails if a file cannot be read, and for the same reasons as [`Self::new`].
    pub fn prepare_cloud(options: &ImportOptions) -> Result<Option<Self>, ImportError> {
        let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.into());
        let source = absolute(&options.salt_dir);
        let Some(conversion) = cloud::convert::convert(&source)? else { return Ok(None) };

        let dir = options.output_dir.join("cloud");
        let private = |(name, text)| OutputFile { path: dir.join(name), text };
        let files: Vec<OutputFile> = conversion.files.into_iter().map(private).collect();
        check_writable(&files, options)?;

        let report = ImportReport {
            role: "cloud".into(),
            source,
            files: files.iter().map(|file| file.path.clone()).collect(),
            written: !options.dry_run,
            keys: conversion.findings,
            security_warnings: Vec::new(),
            next_steps: cloud_steps(&absolute(&dir)),
        };
        Ok(Some(Self { files, report }))
    }

    /// Writes the files, unless this is a dry run. Each file is replaced atomically.
    ///
    /// Fails if a file cannot be written. The configuration is written last, so it never refers to
    /// a secret whose file is missing.
    pub fn write(self) -> Result<ImportReport, ImportError> {
        for file in self.files.iter().rev().filter(|_| self.report.written) {
            file.write().map_err(|cause| ImportError::Write { path: file.path.clone(), cause })?;
        }
        Ok(self.report)
    }
}

impl ImportReport {
    /// Returns the number of keys whose effect is lost.
    pub fn unsupported_count(&self) -> usize {
        self.keys.iter().filter(|key| key.class == Class::Unsupported).count()
    }

    /// Formats the report for a terminal. The unsupported keys and the warnings come last.
    pub fn to_text(&self) -> String {
        let mut text = format!("Salt's {} in {}\n", self.role, self.source.display());

        let width = self.keys.iter().map(|key| key.key.len()).max().unwrap_or(0).min(30);
        for group in self.keys.chunk_by(|a, b| a.class == b.class) {
            text += &format!("\n{}\n", group[0].class.heading());
            for finding in group {
                let key = finding.key.escape_debug().to_string();
                let place = finding.place().filter(|_| finding.class >= Class::Ignored);
                let place = place.map(|place| format!("{place}: ")).unwrap_or_default();
                text += &format!("  {key:<width$}  {place}{}\n", finding.consequence);
            }
        }

        if !self.security_warnings.is_empty() {
            text += "\nSecurity warnings\n";
            for warning in &self.security_warnings {
                text += &format!("  {warning}\n");
            }
        }

        let verb = if self.written { "Wrote" } else { "Would write" };
        let files: Vec<String> = self.files.iter().map(|path| path.display().to_string()).collect();
        text += &format!("\n{verb} {}.\n", files.join(", "));
        text += &self.verdict();

        text += "\nNext steps\n";
        for (index, step) in self.next_steps.iter().enumerate() {
            text += &format!("  {}. {step}\n", index + 1);
        }
        text
    }

    /// Returns the lines that say whether the behaviour stays the same.
    fn verdict(&self) -> String {
        let mut text = String::new();
        for (class, verb, noun) in [
            (Class::Unsupported, "Decide about", "unsupported key"),
            (Class::Differs, "Review", "difference"),
            (Class::Unchecked, "Look into", "unchecked part"),
        ] {
            let count = self.keys.iter().filter(|key| key.class == class).count();
            if count > 0 {
                text += &format!("{verb} {} before you switch.\n", plural(count, noun));
            }
        }
        if text.is_empty() { "Nothing was lost.\n".into() } else { text }
    }
}

impl OutputFile {
    /// Returns the private file in `dir` with the converted configuration of `role`. Comments at
    /// its top list the unsupported keys and the warnings.
    pub fn configuration(role: Role, conversion: &Conversion, dir: &Path) -> Self {
        let mut text = format!("# Imported from the configuration of a Salt {role}.\n");
        for finding in conversion.unsupported() {
            text += &format!("# Not supported: {}\n", finding.key.escape_debug());
        }
        for warning in &conversion.security_warnings {
            text += &format!("# Warning: {warning}\n");
        }
        text += &conversion.to_yaml();

        Self { path: dir.join(format!("{role}.yaml")), text }
    }

    /// Fails if the file exists with content that would be lost. The packages install a file with
    /// nothing but comments, which may be replaced.
    fn check_replaceable(&self) -> Result<(), ImportError> {
        let existing = match fs::read_to_string(&self.path) {
            Ok(text) => text,
            Err(cause) if cause.kind() == ErrorKind::NotFound => return Ok(()),
            Err(cause) => return Err(ImportError::Write { path: self.path.clone(), cause }),
        };

        let is_yaml = self.path.extension().is_some_and(|extension| extension == "yaml");
        let is_comment = |line: &str| line.is_empty() || line.starts_with('#');
        if existing == self.text || (is_yaml && existing.lines().map(str::trim).all(is_comment)) {
            return Ok(());
        }
        Err(ImportError::Exists(self.path.clone()))
    }

    fn write(&self) -> io::Result<()> {
        let dir = self.path.parent().unwrap_or(Path::new("."));
        fs::create_dir_all(dir)?;

        // A temporary file is private from the start.
        let mut new = AtomicFile::random_in(dir)?;
        new.write_all(self.text.as_bytes())?;
        new.commit(&self.path)?;
        Ok(())
    }
}

/// Fails if writing `files` would change Salt's directory, or replace a file without permission.
fn check_writable(files: &[OutputFile], options: &ImportOptions) -> Result<(), ImportError> {
    if options.dry_run {
        return Ok(());
    }
    if is_inside(&options.output_dir, &options.salt_dir) {
        return Err(ImportError::InsideSource(options.output_dir.clone()));
    }
    files.iter().filter(|_| !options.force).try_for_each(OutputFile::check_replaceable)
}

/// Returns whether `path`, which need not exist, is `dir` or lies below it.
fn is_inside(path: &Path, dir: &Path) -> bool {
    let path = std::path::absolute(path).unwrap_or_default();
    let existing = path.ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    existing.zip(dir.canonicalize().ok()).is_some_and(|(path, dir)| path.starts_with(dir))
}

/// Returns the steps that lead from the imported configuration to a managed host.
fn minion_steps(conversion: &Conversion, output_dir: &Path) -> Vec<String> {
    let drop_in = output_dir.join("minion.d/cluster.yaml");
    let drop_in = drop_in.display();

    let mut steps = Vec::new();
    if !conversion.keys.contains_key("id") {
        steps.push(
            "Salt's files have no id, so the minion is named after its host. Compare that with \
             `salt-call --local grains.get id`."
                .into(),
        );
    }

    if conversion.keys.get("file_client").is_some_and(|client| client == "local") {
        steps.push("Compare a dry run with Salt's: saltern-minion call state.shadow".into());
        if !conversion.keys.contains_key("master") {
            steps.push(
                "If the host has schedules, beacons or `startup_states`, stop salt-minion and \
                 start the service saltern-minion."
                    .into(),
            );
        }
        return steps;
    }

    steps.push(format!(
        "Put the addresses of Saltern's masters (`master`) and the `ca_fingerprint` from `saltern \
         cluster status` into {drop_in}."
    ));
    steps.push("Add `shadow: true` there while salt-minion still manages this host.".into());
    steps.push(
        "Start the service saltern-minion, and accept its key with `saltern key accept`. The key \
         is new; Salt's key in pki/ is not used, and stays valid for going back."
            .into(),
    );
    steps
}

/// Returns the steps that lead from the imported files in `dir` to new machines.
fn cloud_steps(dir: &Path) -> Vec<String> {
    let dir = dir.display();
    vec![
        format!(
            "Put {dir} on the minion that is to run the drivers, and name it there in \
             `cloud_config_dir`. Keep it out of git and the state tree, because it has credentials."
        ),
        "Add that minion to the cluster's setting `cloud_minions`.".into(),
        "Run `saltern machine plan` with each map. It checks the keys of the providers and \
         profiles, which the import has not done."
            .into(),
        "Remove the machines that salt-cloud has created from the maps. Saltern does not see \
         them at the provider, and would create them again."
            .into(),
    ]
}
