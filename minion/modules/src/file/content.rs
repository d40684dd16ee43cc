//! What a managed file is to hold: from a source, from the state itself, from pillar or grains, or
//! serialized data.

use super::diff::SHOWN_BYTES_MAX;
use super::{TextFile, accumulated, ownership, text};
use crate::host::{cannot, without_password};
use crate::source::{self, Origin};
use crate::{Args, ArgumentError, Fetched, FunctionError, Host, python};
use saltern_wire::{Map, Value};
use serde_json::json;
use std::io::{self, Read};

/// The wanted content of a file.
pub(crate) enum Content {
    Bytes(Vec<u8>),
    File(Fetched),
}

impl Content {
    /// That of a source, rendered if `template` says so.
    pub(crate) fn of_source(
        host: &Host,
        args: &Args,
        origin: &Origin,
        name: &str,
    ) -> Result<Self, FunctionError> {
        if args.filled("template").is_none() {
            return origin.fetch(host).map(Self::File);
        }

        let mut variables = args.keywords().clone();
        let mode = ownership::mode(args, "mode").ok().flatten().map(|mode| format!("{mode:04o}"));
        let own = [
            ("name", json!(name)),
            ("source", json!(without_password(&origin.url))),
            ("mode", json!(mode)),
        ];
        let given = ["user", "group", "attrs"].map(|key| (key, json!(args.get(key))));
        variables.extend(own.into_iter().chain(given).map(|(key, value)| (key.to_owned(), value)));
        variables.extend(accumulated::variable(host, name));
        Ok(Self::Bytes(origin.render(host, variables)?.into()))
    }

    /// That of `contents`, `contents_pillar` or `contents_grains`, if one of them is given.
    pub(crate) fn inline(host: &Host, args: &Args) -> Result<Option<Self>, FunctionError> {
        let Some(value) = inline_value(host, args)? else { return Ok(None) };
        if value == json!([]) || !(python::is_true(&value) || args.flag("allow_empty", true)?) {
            return Err(FunctionError::Failed(format!(
                "The value {value} would result in empty contents: give a text, \
                 and set allow_empty to True"
            )));
        }

        let parts = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
        let mut text: String =
            parts.iter().map(|part| python::whole_lines(&python::text(part))).collect();
        if !args.flag("contents_newline", true)? {
            text.truncate(text.trim_end_matches('\n').len());
        }
        if args.filled("template").is_some() {
            text = source::render(host, args, &text, None, Map::new())?;
        }

        Ok(Some(Self::Bytes(text::encode(args, &text)?)))
    }

    /// That of `dataset` or `dataset_pillar`; `None` if it is to be merged into a file that has it
    /// all.
    pub(crate) fn serialized(
        host: &Host,
        args: &Args,
        name: &str,
    ) -> Result<Option<Self>, FunctionError> {
        args.at_most_one(&["dataset", "dataset_pillar"])?;
        let argument = args.at_most_one(&["serializer", "formatter"])?.unwrap_or("serializer");
        let format = args.choice(argument, &["yaml", "json"])?.unwrap_or("yaml");

        let mut data = match args.filled_text("dataset_pillar")? {
            Some(key) => present("Pillar", &key, host.tree().pillar(&key, ":")?)?,
            None => args
                .get("dataset")
                .cloned()
                .ok_or_else(|| ArgumentError("it needs dataset or dataset_pillar".into()))?,
        };

        if args.flag("merge_if_exists", false)?
            && let Some(file) = TextFile::read(host, args, name)?
        {
            let old = host.tree().ask(
                "slsutil.deserialize",
                vec![format.into(), file.text.into()],
                args.mapping("deserializer_opts")?,
            )?;
            data = merged(old.clone(), data);
            if data == old {
                return Ok(None);
            }
        }

        let is_encoded = args.get("encoding").is_some();
        let defaults = match format {
            "json" => json!({"indent": 2, "sort_keys": true, "ensure_ascii": false}),
            _ => json!({"default_flow_style": false, "allow_unicode": is_encoded}),
        };
        let mut options = defaults.as_object().cloned().unwrap_or_default();
        options.extend(args.mapping("serializer_opts")?);
        let text = host.tree().ask("slsutil.serialize", vec![format.into(), data], options)?;
        Ok(Some(Self::Bytes(text::encode(args, &(python::text(&text) + "\n"))?)))
    }

    pub(super) fn open(&self) -> Result<Box<dyn Read + '_>, FunctionError> {
        Ok(match self {
            Self::Bytes(bytes) => Box::new(bytes.as_slice()),
            Self::File(fetched) => Box::new(fetched.open()?),
        })
    }

    /// Compares it with `old` piece by piece. If they differ: as much of both as a difference is
    /// shown of, and a byte more.
    pub(super) fn differs_from(
        &self,
        mut old: impl Read,
        name: &str,
    ) -> Result<Option<[Vec<u8>; 2]>, FunctionError> {
        let mut new = self.open()?;
        let mut next = || -> io::Result<[Vec<u8>; 2]> {
            let mut pieces = [Vec::new(), Vec::new()];
            old.by_ref().take(SHOWN_BYTES_MAX + 1).read_to_end(&mut pieces[0])?;
            new.by_ref().take(SHOWN_BYTES_MAX + 1).read_to_end(&mut pieces[1])?;
            Ok(pieces)
        };

        let first = next().map_err(cannot("compare", name))?;
        let mut is_equal = first[0] == first[1];
        while is_equal {
            let [old, new] = next().map_err(cannot("compare", name))?;
            if old.is_empty() && new.is_empty() {
                return Ok(None);
            }
            is_equal = old == new;
        }

        Ok(Some(first))
    }
}

fn inline_value(host: &Host, args: &Args) -> Result<Option<Value>, FunctionError> {
    let delimiter = args.filled_text("contents_delimiter")?.unwrap_or_else(|| ":".into());
    let mut values = Vec::new();
    for key in args.texts("contents_pillar")? {
        values.push(present("Pillar", &key, host.tree().pillar(&key, &delimiter)?)?);
    }

    for key in args.texts("contents_grains")? {
        let pointer: String = key
            .split(&delimiter)
            .map(|part| format!("/{}", part.replace('~', "~0").replace('/', "~1")))
            .collect();
        values.push(present("Grain", &key, json!(json!(*host.context.grains).pointer(&pointer)))?);
    }

    Ok(match values.len() {
        0 => args.get("contents").cloned(),
        1 => values.pop(),
        _ => Some(values.iter().map(python::text).collect::<Vec<_>>().join("\n").into()),
    })
}

fn present(kind: &str, key: &str, value: Value) -> Result<Value, FunctionError> {
    if value.is_null() {
        Err(FunctionError::Failed(format!("{kind} {key} does not exist")))
    } else {
        Ok(value)
    }
}

fn merged(under: Value, over: Value) -> Value {
    match (under, over) {
        (Value::Object(mut under), Value::Object(over)) => {
            for (key, value) in over {
                let slot = under.entry(key).or_insert(Value::Null);
                *slot = merged(slot.take(), value);
            }
            under.into()
        }
        (_, over) => over,
    }
}
