//! Makes the content of a state before the run begins, by the state's own code, to see whether tree
//! and pillar have all for it.
//!
//! **It refuses** to read sources of the host, to download, and to check signatures: earlier states
//! may still bring what those need.

use crate::file::content::Content;
use crate::file::text;
use crate::source::Origin;
use crate::{Args, FunctionError, Host, cmd, pip};
use saltern_wire::Value;

pub use crate::file::recurse::managed_files;

/// Fails if the state `function` is bound to fail for its templates or for a key of the pillar.
/// Where `source` lists alternatives, the caller has put the chosen one in their place.
pub fn make_content(host: &Host, function: &str, args: &Args) -> Result<(), FunctionError> {
    let args = &args.clone().with("signature", Value::Null);
    let has = |name: &str| args.filled(name).is_some();
    let is_tree_url = |url: &Value| url.as_str().is_some_and(|url| url.starts_with("salt://"));
    let in_tree = |name: &str| has(name) && args.list(name).iter().all(is_tree_url);
    match function {
        "file.managed" if in_tree("source") && has("template") => Content::of_source(
            host,
            args,
            &Origin::choose(host, args)?,
            &args.required_text("name")?,
        )
        .map(drop),
        "file.managed" if has("contents_pillar") || (has("contents") && has("template")) => {
            Content::inline(host, args).map(drop)
        }
        "file.serialize" if has("dataset_pillar") => {
            Content::serialized(host, &args.clone().with("merge_if_exists", false), "").map(drop)
        }
        "file.append" | "file.prepend" | "file.blockreplace"
            if in_tree("source") || in_tree("sources") =>
        {
            text::of_sources(host, args).map(drop)
        }
        "cmd.script" | "cmd.wait_script" if in_tree("source") && has("template") => {
            cmd::script::content(host, args).map(drop)
        }
        "pip.installed" | "pip.removed" | "virtualenv.managed"
            if args.list("requirements").iter().any(is_tree_url) =>
        {
            pip::requirements::files(host, &args.clone().with("user", Value::Null)).map(drop)
        }
        _ => Ok(()),
    }
}
