//! The desired content of a managed file. It comes from a source file, from the state's own
//! arguments, from pillar or grains, or from serialized data.

use super::diff::SHOWN_BYTES_MAX;
use super::{TextFile, accumulated, ownership, text};
use crate::host::{BinarySource, cannot, without_password};
use crate::source::{self, ContentSource};
use crate::{Args, ArgumentError, Fetched, FunctionError, Host, python};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::io::{self, Read};

/// The desired content of a file, either in memory or in a fetched file.
pub(crate) enum Content {
    Bytes(Vec<u8>),
    File(Fetched),
}

impl Content {
    /// Returns the content of the source `origin` for the managed file `name`. The source is
    /// rendered if the `template` argument is set.
    ///
    /// Fails if the source cannot be fetched or rendered.
    pub(crate) fn from_source(
        host: &Host,
        args: &Args,
        origin: &ContentSource,
        name: &str,
    ) -> Result<Self, FunctionError> {
        if args.non_empty("template").is_none() {
            return origin.fetch(host).map(Self::File);
        }

        // The template gets the state's extra arguments and the variables that Salt provides.
        let mut variables = args.keywords().clone();
        let mode = ownership::mode(args, "mode").ok().flatten().map(|mode| format!("{mode:04o}"));
        let own = [
            ("name", json!(name)),
            ("source", json!(without_password(&origin.url))),
            ("mode", json!(mode)),
        ];
        let given = ["user", "group", "attrs"].map(|key| (key, json!(args.get(key))));
        variables.extend(own.into_iter().chain(given).map(|(key, value)| (key.to_owned(), value)));
        variables.extend(accumulated::template_variable(host, name));
        Ok(Self::Bytes(origin.render(host, variables)?))
    }

    /// Returns the content given by `contents`, `contents_pillar` or `contents_grains`, or `None`
    /// if none of them is set.
    ///
    /// Fails if a pillar key or grain is missing, if the content is empty and that is not allowed,
    /// or if it cannot be rendered or encoded.
    pub(crate) fn inline(host: &Host, args: &Args) -> Result<Option<Self>, FunctionError> {
        if let Some(bytes) = inline_binary(host, args)? {
            if args.non_empty("template").is_some() {
                return Err(FunctionError::Failed(
                    "The contents are binary data, which cannot be rendered; remove `template`"
                        .into(),
                ));
            }
            return Ok(Some(Self::Bytes(bytes)));
        }

        let Some(value) = inline_value(host, args)? else { return Ok(None) };
        if value == json!([]) || !(python::is_true(&value) || args.flag("allow_empty", true)?) {
            return Err(FunctionError::Failed(format!(
                "The value {value} would result in empty contents: specify some text, or use an \
                 empty string with allow_empty set to True"
            )));
        }

        // As in Salt, a string with a zero byte is binary data, and is written as it is.
        if let Some(text) = value.as_str().filter(|text| text.contains('\0')) {
            return Ok(Some(Self::Bytes(text.into())));
        }

        let parts = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
        let mut text: String =
            parts.iter().map(|part| python::normalize_line_endings(&python::text(part))).collect();
        if !args.flag("contents_newline", true)? {
            text.truncate(text.trim_end_matches('\n').len());
        }
        if args.non_empty("template").is_some() {
            text = source::render(host, args, &text, None, Map::new())?;
        }

        Ok(Some(Self::Bytes(text::encode(args, &text)?)))
    }

    /// Returns the data in `dataset` or `dataset_pillar`, serialized as YAML, JSON or INI.
    ///
    /// With `merge_if_exists`, the data is first merged into that of the existing file `name`.
    /// Returns `None` if the merge changes nothing. If two mappings were merged, the second value
    /// describes the keys that changed.
    ///
    /// Fails if the data is missing, or if it cannot be parsed or serialized.
    pub(crate) fn serialized(
        host: &Host,
        args: &Args,
        name: &str,
    ) -> Result<Option<(Self, Option<Value>)>, FunctionError> {
        // Reject conflicting arguments. `formatter` is an older name of `serializer`.
        args.at_most_one(&["dataset", "dataset_pillar"])?;
        let argument = args.at_most_one(&["serializer", "formatter"])?.unwrap_or("serializer");
        let format = args.choice(argument, &["yaml", "json", "configparser"])?.unwrap_or("yaml");

        let mut data = match args.non_empty_text("dataset_pillar")? {
            Some(key) => require_value("Pillar", &key, host.tree().pillar(&key, ":")?)?,
            None => args.get("dataset").cloned().ok_or_else(|| {
                ArgumentError("either dataset or dataset_pillar is required".into())
            })?,
        };

        let mut data_diff = None;
        if args.flag("merge_if_exists", false)?
            && let Some(file) = TextFile::read(host, args, name)?
        {
            let old = host.tree().call_value(
                "slsutil.deserialize",
                vec![format.into(), file.text.into()],
                args.mapping("deserializer_opts")?,
            )?;
            data = deep_merge(old.clone(), data);
            if data == old {
                return Ok(None);
            }
            data_diff = (old.is_object() && data.is_object()).then(|| changed_values(&old, &data));
        }

        // The caller's `serializer_opts` override the default options of the format.
        let is_encoded = args.get("encoding").is_some();
        let defaults = match format {
            "json" => json!({"indent": 2, "sort_keys": true, "ensure_ascii": false}),
            "configparser" => json!({}),
            _ => json!({"default_flow_style": false, "allow_unicode": is_encoded}),
        };
        let mut options = defaults.as_object().cloned().unwrap_or_default();
        options.extend(args.mapping("serializer_opts")?);
        let text =
            host.tree().call_value("slsutil.serialize", vec![format.into(), data], options)?;
        Ok(Some((Self::Bytes(text::encode(args, &(python::text(&text) + "\n"))?), data_diff)))
    }

    /// Returns a reader for the content.
    ///
    /// Fails if the fetched file cannot be opened.
    pub(super) fn open(&self) -> Result<Box<dyn Read + '_>, FunctionError> {
        Ok(match self {
            Self::Bytes(bytes) => Box::new(bytes.as_slice()),
            Self::File(fetched) => Box::new(fetched.open()?),
        })
    }

    /// Compares this content with the reader `old`, one chunk at a time. Returns `None` if they are
    /// equal.
    ///
    /// Otherwise, returns the beginnings of the old and the new content, for the diff. Each has at
    /// most `SHOWN_BYTES_MAX + 1` bytes, so that the caller can detect a file that is too large to
    /// show.
    ///
    /// Fails if either cannot be read. `name` is the file name for that error.
    pub(super) fn differs_from(
        &self,
        mut old: impl Read,
        name: &str,
    ) -> Result<Option<[Vec<u8>; 2]>, FunctionError> {
        let mut new = self.open()?;
        let mut next_chunks = || -> io::Result<[Vec<u8>; 2]> {
            let mut chunks = [Vec::new(), Vec::new()];
            old.by_ref().take(SHOWN_BYTES_MAX + 1).read_to_end(&mut chunks[0])?;
            new.by_ref().take(SHOWN_BYTES_MAX + 1).read_to_end(&mut chunks[1])?;
            Ok(chunks)
        };

        let first = next_chunks().map_err(cannot("compare", name))?;
        let mut is_equal = first[0] == first[1];
        while is_equal {
            let [old, new] = next_chunks().map_err(cannot("compare", name))?;
            if old.is_empty() && new.is_empty() {
                return Ok(None);
            }
            is_equal = old == new;
        }

        Ok(Some(first))
    }
}

/// Returns the bytes of `contents`, or of the only key in `contents_pillar`, if they are not UTF-8.
fn inline_binary(host: &Host, args: &Args) -> Result<Option<Vec<u8>>, FunctionError> {
    let delimiter = &contents_delimiter(args)?;
    match &args.texts("contents_pillar")?[..] {
        [key] => host.tree().binary(BinarySource::Pillar { key, delimiter }),
        [] if args.get("contents").is_some() => host.tree().binary(BinarySource::Contents),
        _ => Ok(None),
    }
}

/// Returns the separator of the levels in the keys of `contents_pillar` and `contents_grains`.
fn contents_delimiter(args: &Args) -> Result<String, ArgumentError> {
    Ok(args.non_empty_text("contents_delimiter")?.unwrap_or_else(|| ":".into()))
}

/// Returns the value that `contents_pillar` or `contents_grains` refers to, or else the `contents`
/// argument. The values of several keys are joined with newlines.
fn inline_value(host: &Host, args: &Args) -> Result<Option<Value>, FunctionError> {
    let delimiter = contents_delimiter(args)?;
    let mut values = Vec::new();
    for key in args.texts("contents_pillar")? {
        values.push(require_value("Pillar", &key, host.tree().pillar(&key, &delimiter)?)?);
    }

    for key in args.texts("contents_grains")? {
        let grain = crate::grains::lookup(&host.grains()?, &key, &delimiter).cloned();
        values.push(require_value("Grain", &key, grain.unwrap_or_default())?);
    }

    Ok(match values.len() {
        0 => args.get("contents").cloned(),
        1 => values.pop(),
        _ => Some(values.iter().map(python::text).collect::<Vec<_>>().join("\n").into()),
    })
}

/// Returns `value`, or fails if it is `null`. `kind` and `key` name the pillar key or grain in the
/// error.
fn require_value(kind: &str, key: &str, value: Value) -> Result<Value, FunctionError> {
    if value.is_null() {
        Err(FunctionError::Failed(format!("{kind} {key} does not exist")))
    } else {
        Ok(value)
    }
}

/// Returns `{"old": …, "new": …}` for each value that `new` adds or changes, nested like the data.
/// As in Salt, the old value of an added key is `<_null_>`.
fn changed_values(old: &Value, new: &Value) -> Value {
    let (Some(old_map), Some(new_map)) = (old.as_object(), new.as_object()) else {
        return json!({"new": new, "old": old});
    };

    let absent = json!("<_null_>");
    new_map
        .iter()
        .filter(|(key, value)| old_map.get(*key) != Some(*value))
        .map(|(key, value)| {
            (key.clone(), changed_values(old_map.get(key).unwrap_or(&absent), value))
        })
        .collect()
}

/// Merges `overlay` into `base`. Objects are merged recursively, and in all other cases `overlay`
/// wins.
fn deep_merge(base: Value, overlay: Value) -> Value {
    match (base, overlay) {
        (Value::Object(mut base), Value::Object(overlay)) => {
            for (key, value) in overlay {
                let slot = base.entry(key).or_insert(Value::Null);
                *slot = deep_merge(slot.take(), value);
            }
            base.into()
        }
        (_, overlay) => overlay,
    }
}
