//! The files that `saltern migrate import` writes for a master, and what the operator does next.

use crate::convert::{
    LDAP_PASSWORD_FILE, MasterConversion, SecretValue, convert_master, ldap_password, review_steps,
};
use saltern_model::access::AccessRules;
use saltern_salt_config::convert::Check;
use saltern_salt_config::{
    Import, ImportError, ImportOptions, OUTPUT_DIR_DEFAULT, OutputFile, Role, SaltConfig,
};
use std::path::{Path, PathBuf};

/// The name of the file with the definitions of automations.
const AUTOMATION_FILE: &str = "automation.yaml";

/// The name of the file with the access rules.
const ACCESS_FILE: &str = "access.yaml";

/// Reads and converts the configuration of a master, without writing anything.
///
/// Fails if the configuration is missing or cannot be read. Unless this is a dry run, also fails if
/// writing would change Salt's directory, or replace a file without permission.
pub fn prepare_master(options: &ImportOptions, check: Check<'_>) -> Result<Import, ImportError> {
    let salt = options.read(Role::Master)?;
    let mut conversion = convert_master(&salt, check);
    let pillar_step = crate::pillar_keys::propose(&mut conversion.config);
    crate::trees::check(&salt, &mut conversion.config);

    let files = output_files(&salt, &conversion, &options.output_dir);
    let next_steps = master_steps(&salt, &conversion, &files[0], &options.output_dir, pillar_step);
    Import::new(salt, conversion.config, files, next_steps, options)
}

/// Returns the configuration file, followed by the automations, the access rules and a file for
/// each password.
fn output_files(salt: &SaltConfig, conversion: &MasterConversion, dir: &Path) -> Vec<OutputFile> {
    let mut files = vec![OutputFile::configuration(Role::Master, &conversion.config, dir)];

    if let Some(rules) = conversion.automation_yaml() {
        let text = format!("# Imported from Salt, for `saltern automation push`.\n{rules}");
        files.push(OutputFile { path: dir.join(AUTOMATION_FILE), text });
    }

    if conversion.access != AccessRules::default() {
        let rules = conversion.access.to_yaml();
        let text = format!("# Imported from Salt, for `saltern access push`.\n{rules}");
        files.push(OutputFile { path: dir.join(ACCESS_FILE), text });
    }
    if let Some(text) =
        ldap_password(salt).filter(|_| conversion.config.keys.contains_key("auth_ldap"))
    {
        files.push(OutputFile { path: dir.join(LDAP_PASSWORD_FILE), text });
    }

    for secret in &conversion.secrets {
        if let SecretValue::Text(text) = &secret.value {
            let path = secret_path(dir, &secret.name);
            files.push(OutputFile { path, text: text.clone() });
        }
    }
    files
}

fn secret_path(dir: &Path, name: &str) -> PathBuf {
    dir.join("secrets").join(name)
}

/// Returns `path` as one word of a command that the operator pastes into a shell.
fn shell_word(path: &Path) -> String {
    let path = path.to_string_lossy();
    shlex::try_quote(&path).unwrap_or_default().into_owned()
}

/// Returns the steps that lead from the imported `file` to a running cluster.
fn master_steps(
    salt: &SaltConfig,
    conversion: &MasterConversion,
    file: &OutputFile,
    output_dir: &Path,
    pillar_step: Option<String>,
) -> Vec<String> {
    let has = |key: &str| conversion.config.keys.contains_key(key);
    let source = shell_word(&salt.dir);
    let path = shell_word(&file.path);

    let mut steps = vec![
        format!("Check the states and the pillar: saltern migrate assess --salt-config {source}"),
        format!("Let the master read its configuration: chgrp saltern {path}; chmod 640 {path}"),
    ];
    let roots = ["file_roots", "pillar_roots", "reactor_roots"].into_iter().filter(|key| has(key));
    let roots: Vec<String> = roots.map(|key| format!("`{key}`")).collect();
    if let Some((last, others)) = roots.split_last() {
        let keys = match others {
            [] => last.clone(),
            _ => format!("{} and {last}", others.join(", ")),
        };
        steps.push(format!(
            "Keep {keys} on one master only, and let the user saltern read those directories."
        ));
    }
    if !has("gpg_keydir") && salt.dir.join("gpgkeys").is_dir() {
        steps.push(format!(
            "Copy {source}/gpgkeys to /var/lib/saltern/gpgkeys on every master, owned by the user \
             saltern."
        ));
    }
    if has("auth_ldap") && ldap_password(salt).is_some() {
        steps.push(format!(
            "Put the file {LDAP_PASSWORD_FILE} into {OUTPUT_DIR_DEFAULT} on every master, owned by \
             the user saltern."
        ));
    }
    if has("auth_pam") {
        steps.push("Set up the service saltern-pam on every master; see how-to/pam.md.".into());
    }
    if conversion.config.keys.get("salt_api").is_some_and(|api| api.get("ssl_key").is_some()) {
        steps.push("Let the user saltern read `ssl_crt` and `ssl_key` of `salt_api`.".into());
    }
    if conversion.config.keys.contains_key("salt_api") {
        steps.push(
            "If a web application on another origin calls salt-api, list that origin in \
             `cors_origins` of `salt_api`."
                .into(),
        );
    }
    steps.push(
        "Create the cluster with `saltern-master init`, on a host or on ports that Salt's master \
         does not use."
            .into(),
    );
    steps.extend(pillar_step);

    for secret in &conversion.secrets {
        let command = format!("saltern secret set {}", secret.name);
        steps.push(match &secret.value {
            SecretValue::Text(_) => {
                let path = shell_word(&secret_path(output_dir, &secret.name));
                format!("Store a password, then delete its file: {command} < {path}")
            }
            SecretValue::File(path) => format!(
                "Store an SSH key, and add its server to /etc/ssh/ssh_known_hosts on every \
                 master: {command} < {}",
                shell_word(path)
            ),
        });
    }

    if !conversion.automation.is_empty() {
        steps.push(format!(
            "Before the first host moves, start the rules and returners; schedules stay paused: \
             saltern automation push {}",
            shell_word(&output_dir.join(AUTOMATION_FILE))
        ));
    }

    steps.extend(review_steps(&conversion.access));
    if conversion.access != AccessRules::default() {
        let path = shell_word(&output_dir.join(ACCESS_FILE));
        steps.push(format!("Give users their permissions: saltern access push {path}"));
    }

    steps.push(format!(
        "Replace the master first. Set `salt_gateway: true`, and import Salt's keys: saltern \
         migrate import {source} --role keys"
    ));
    steps.push(
        "Point `master` of each salt-minion at the new masters, a few hosts at a time. Stop Salt's \
         master after the last one."
            .into(),
    );
    if conversion.automation.contains_key("schedule") {
        steps.push(
            "Only then start the schedules: saltern automation resume --all --kind schedule".into(),
        );
    }
    steps.push("Replace the minions later, at your own pace: saltern migrate adopt TARGET".into());
    steps
}
