//! The answers that a host gave to the templates of its last highstate. With them, a master can
//! render the host's states for a preview without contacting the host.
//!
//! A call is stored as a digest, so its answer can be found only by repeating the call exactly.
//! The minion writes the record, so a reader must not trust its content.

use crate::catalog::{self, Runner};
use crate::codec::Encoded;
use crate::function::Invocation;
use crate::limits::TEMPLATE_ANSWERS_BYTES_MAX;
use crate::value::{TooDeep, check_depth};
use crate::{Map, MinionId, Value, master_options};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The options of a minion that hold no credentials, in addition to the [`master_options`]. They
/// decide how states are rendered, or describe the installation.
const PUBLIC_OPTIONS: [&str; 21] = [
    "__cli",
    "__role",
    "backup_mode",
    "cachedir",
    "config_dir",
    "disabled_requisites",
    "file_client",
    "file_roots",
    "global_state_conditions",
    "id",
    "local",
    "log_level",
    "master",
    "master_port",
    "nodegroups",
    "pillar_raise_on_missing",
    "pillar_roots",
    "saltenv",
    "state_root",
    "test",
    "user",
];

/// The record of one host. `Debug` prints none of its values.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TemplateAnswers {
    /// The minion's public options and those that a template has read, before the cluster's options
    /// are applied.
    pub options: Map,
    /// The names of the minion's other options.
    pub withheld_options: BTreeSet<String>,
    /// The values that execution functions returned to templates.
    pub calls: BTreeMap<CallDigest, Value>,
    /// Whether the minion passes the functions that are not built in to stock Salt.
    pub has_bridge: bool,
}

impl Encoded for TemplateAnswers {
    const KIND: u8 = 169;
}

/// The BLAKE3 hash of a function's name and arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CallDigest(#[serde(with = "serde_bytes")] [u8; 32]);

/// The reason why a minion's [`TemplateAnswers`] cannot be stored.
#[derive(Debug, thiserror::Error)]
pub enum InvalidAnswers {
    /// The encoded record has this many bytes, which is too many.
    #[error(
        "the answers to templates have {0} bytes, which exceeds the limit of \
         {TEMPLATE_ANSWERS_BYTES_MAX}; remove large options from the minion's configuration"
    )]
    Large(usize),
    /// A value is nested too deeply.
    #[error(transparent)]
    Deep(#[from] TooDeep),
}

impl CallDigest {
    /// Returns the digest of `call`. The order of its keyword arguments does not matter.
    pub fn of(call: &Invocation) -> Self {
        let keywords: BTreeMap<&String, &Value> = call.keywords.iter().collect();
        let text = serde_json::json!([call.function, call.arguments, keywords]).to_string();
        Self(blake3::hash(text.as_bytes()).into())
    }
}

impl TemplateAnswers {
    /// Returns the value that the host returned for `call`, or `None` if none is recorded. Check
    /// `Grant::may_read_answer` first.
    pub fn answer(&self, call: &Invocation) -> Option<&Value> {
        self.calls.get(&CallDigest::of(call))
    }

    /// Returns the minion's options as its templates see them in `opts`. A withheld option is null.
    pub fn opts(&self) -> Map {
        let withheld = self.withheld_options.iter().map(|name| (name.clone(), Value::Null));
        self.options.clone().into_iter().chain(withheld).collect()
    }

    /// Keeps only the name of each option for whose name and value `is_withheld` returns true.
    pub fn withhold_options(&mut self, mut is_withheld: impl FnMut(&str, &Value) -> bool) {
        for (name, value) in std::mem::take(&mut self.options) {
            if is_withheld(&name, &value) {
                self.withheld_options.insert(name);
            } else {
                self.options.insert(name, value);
            }
        }
    }

    /// Returns the values of all options and calls.
    pub fn values(&self) -> impl Iterator<Item = &Value> {
        self.options.values().chain(self.calls.values())
    }

    /// Fails if the record is too large, or if one of its values is nested too deeply.
    pub fn check(&self) -> Result<(), InvalidAnswers> {
        check_depth(self.values())?;
        let bytes = crate::encode(self).len();
        if bytes > TEMPLATE_ANSWERS_BYTES_MAX {
            return Err(InvalidAnswers::Large(bytes));
        }
        Ok(())
    }
}

impl fmt::Debug for TemplateAnswers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "TemplateAnswers({} options, {} calls)", self.options.len(), self.calls.len())
    }
}

/// Returns whether the option `name` is always recorded, and available to every preview of the
/// minion.
pub fn is_public_option(name: &str) -> bool {
    PUBLIC_OPTIONS.contains(&name) || master_options::names().any(|public| public == name)
}

/// Returns the options that a job has on the minion `id` whatever its installation is like, unless
/// its configuration overrides them.
pub fn default_options(id: &MinionId) -> Map {
    let options = [
        ("id", id.as_str().into()),
        ("file_client", "remote".into()),
        ("test", false.into()),
        ("saltenv", Value::Null),
        ("pillarenv", Value::Null),
        ("__cli", "salt-minion".into()),
        ("config_dir", "/etc/saltern".into()),
        ("__role", "minion".into()),
        ("local", false.into()),
    ];
    options.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Returns whether a minion with masters runs `function` for its templates without stock Salt. This
/// does not cover the functions that the renderer implements itself, such as `pillar.get`.
pub fn is_built_in(function: &str) -> bool {
    match catalog::runner_of(function) {
        Some(Runner::Module | Runner::Agent) => true,
        Some(Runner::Engine) => matches!(
            function.split_once('.'),
            Some(
                ("saltutil" | "schedule" | "event" | "key" | "publish" | "sdb" | "vault", _)
                    | ("cp", "push")
                    | ("state", "sls_exists" | "id_exists")
            )
        ),
        None => false,
    }
}

#[cfg(test)]
saltern_formats::fixtures!(crate::codec, "wire-template-answers" => TemplateAnswers);

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn call(line: &str) -> Invocation {
        let words: Vec<String> = line.split(' ').map(Into::into).collect();
        Invocation::from_words(&words[0], &words[1..]).unwrap()
    }

    #[test]
    fn only_the_same_call_finds_an_answer() {
        let calls = [(CallDigest::of(&call("cmd.run id cwd=/ runas=www")), json!("33"))].into();
        let bytes = crate::encode(&TemplateAnswers { calls, ..TemplateAnswers::default() });
        let answers: TemplateAnswers = crate::decode(&bytes).unwrap();

        assert_eq!(answers.answer(&call("cmd.run id runas=www cwd=/")), Some(&json!("33")));
        for other in
            ["cmd.run id cwd=/", "cmd.run ls cwd=/ runas=www", "cmd.shell id cwd=/ runas=www"]
        {
            assert_eq!(answers.answer(&call(other)), None, "{other}");
        }
    }
}
