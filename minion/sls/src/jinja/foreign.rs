//! Renderers and filters of Salt that are not built in. The host runs them if it has the bridge.

use super::arguments::Arguments;
use super::{Document, Renderer, current_host, secrets};
use crate::data::{Value, from_json, to_json};
use crate::error::{Error, Feature, Place};
use minijinja::Environment;
use minijinja::value::{Kwargs, Rest};
use saltern_wire::function::Invocation;

/// Salt's filters that are not built in. A host knows `x` as the execution function `__filter__.x`.
pub const FOREIGN_FILTERS: [&str; 31] = [
    "check_whitelist_blacklist",
    "combinations",
    "combinations_with_replacement",
    "compress",
    "dns_check",
    "file_hashsum",
    "filter_by_networks",
    "gen_mac",
    "get_uid",
    "http_query",
    "ip_host",
    "is_bin_file",
    "is_empty",
    "is_text_file",
    "json_decode_dict",
    "json_decode_list",
    "json_encode_dict",
    "json_encode_list",
    "list_files",
    "mac_str_to_bytes",
    "method_call",
    "mysql_to_dict",
    "permutations",
    "product",
    "python",
    "rand_str",
    "random_hash",
    "random_sample",
    "skip",
    "sorted_ignorecase",
    "xml",
];

/// An SLS for renderers that are not built in.
#[derive(Debug, Clone, Copy)]
pub struct Foreign<'a> {
    /// Its environment.
    pub environment: &'a str,
    /// Its name with dots.
    pub sls: &'a str,
    /// Its path in the tree.
    pub path: &'a str,
    /// Its text, whose first line names the renderers.
    pub source: &'a str,
    /// A map of further variables, or undefined.
    pub names: &'a Value,
}

impl Renderer {
    /// Renders through `pipe`; the source of `sls` lacks the text of its first line. Jinja at the
    /// head of a pipe is ours, so that its imports come from this tree.
    pub(super) fn foreign(&self, pipe: &str, sls: Foreign<'_>) -> Result<Document, Error> {
        let source = match pipe.split_once('|').filter(|(first, _)| first.trim() == "jinja") {
            Some((_, rest)) => {
                format!(
                    "#!{rest}\n{}",
                    self.as_sls(sls.environment, sls.sls, sls.path, sls.source, sls.names)?.text
                )
            }
            None => format!("#!{pipe}\n{}", sls.source.strip_prefix('\n').unwrap_or(sls.source)),
        };

        let place = Place { file: sls.path.into(), line: 1 };
        let data = self.0.host.render(&self.0.minion, &Foreign { source: &source, ..sls });
        let Some(data) = data else {
            return Err(
                Error::not_built_in(Feature::Renderer, format!("the renderer '{pipe}'")).at(&place)
            );
        };

        Ok(Document::foreign(
            sls.path,
            sls.source,
            from_json(&data.map_err(|cause| place.refuse(cause))?, true),
        ))
    }

    /// Whether the host says that a state module may react to `watch`.
    pub(crate) fn reacts(&self, module: &str) -> bool {
        self.0.host.reacts(module)
    }
}

pub(super) fn add_filters(environment: &mut Environment<'_>) {
    for name in FOREIGN_FILTERS {
        environment.add_filter(name, move |mut values: Rest<Value>, named: Kwargs| {
            let host = current_host()?;
            let function = format!("__filter__.{name}");
            if !host.has(&function) {
                return Err(Error::not_built_in(Feature::Other, format!("the filter '{name}'"))
                    .into_jinja());
            }

            values.push(named.into());
            let given = Arguments::of(&values);
            let arguments = given.by_place.iter().map(to_json).collect();
            let keywords =
                given.by_name.iter().map(|(name, value)| (name.clone(), to_json(value))).collect();
            let returned = host
                .call(Invocation { function, arguments, keywords })
                .map_err(Error::into_jinja)?;
            let result = from_json(&returned, false);
            secrets::follow(None, &values, &result);
            Ok(result)
        });
    }
}
