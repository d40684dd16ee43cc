//! The limits of the `slsutil.*` functions. The template renderer implements the functions
//! themselves.

use crate::file::limits::unsupported_serialization;
use crate::limit::{Limit, Query};

pub(crate) const LIMITS: &[Limit] = &[
    Limit::check(other_serializer).of_functions(&["slsutil.serialize"]),
    Limit::check(other_deserializer).of_functions(&["slsutil.deserialize"]),
    Limit::check(other_merging_strategy).of_functions(&["slsutil.merge", "slsutil.merge_all"]),
];

fn other_serializer(query: &Query<'_>) -> Option<String> {
    unsupported_serialization(&query.text("serializer")?, query.args.keywords())
}

fn other_deserializer(query: &Query<'_>) -> Option<String> {
    let serializer = query.text("serializer")?;
    if !matches!(serializer.as_str(), "yaml" | "json" | "configparser") {
        return Some(format!("the serializer '{serializer}'"));
    }

    let is_supported = |name: &str| serializer == "configparser" && name == "defaults";
    let option = query.args.keywords().keys().find(|name| !is_supported(name))?;
    Some(format!("the option '{option}' of slsutil.deserialize"))
}

fn other_merging_strategy(query: &Query<'_>) -> Option<String> {
    let is_yamlex =
        |renderer: String| renderer.ends_with("yamlex") || renderer.starts_with("yamlex_");
    let strategy = query.text("strategy").unwrap_or_else(|| "smart".into());
    let strategy = match strategy.as_str() {
        "smart" if query.text("renderer").is_some_and(is_yamlex) => "aggregate",
        "smart" | "recurse" | "overwrite" | "none" => return None,
        other => other,
    };
    Some(format!("the merging strategy '{strategy}'"))
}
