//! Builds the file content of a state before the run begins, to find missing templates and pillar
//! keys early. It uses the state's own code for this.
//!
//! This module does not read local sources, download files or check signatures, because earlier
//! states may still provide what those steps need.

use crate::file::content::Content;
use crate::file::text;
use crate::source::ContentSource;
use crate::{Args, FunctionError, Host, cmd, pip};
use saltern_wire::Value;

pub use crate::file::recurse::managed_files;

/// Builds and discards the content that the state `function` would write, if that content only
/// depends on the state tree and the pillar. If `source` is a list of alternatives, the caller must
/// already have replaced it with the chosen one.
///
/// Fails if the state is certain to fail because of one of its templates or a missing pillar key.
pub fn check_content(host: &Host, function: &str, args: &Args) -> Result<(), FunctionError> {
    // Switch off signature checks. Each arm below also switches off arguments that would read the
    // host.
    let args = &args.clone().with("signature", Value::Null);
    let is_set = |name: &str| args.non_empty(name).is_some();
    let is_tree_url = |url: &Value| url.as_str().is_some_and(|url| url.starts_with("salt://"));
    let is_from_tree = |name: &str| is_set(name) && args.list(name).iter().all(is_tree_url);

    // The content is dropped, because only the errors from building it matter.
    match function {
        "file.managed" | "file.patch" if is_from_tree("source") && is_set("template") => {
            Content::from_source(
                host,
                args,
                &ContentSource::choose(host, args)?,
                &args.required_text("name")?,
            )
            .map(drop)
        }
        "file.managed"
            if is_set("contents_pillar") || (is_set("contents") && is_set("template")) =>
        {
            Content::inline(host, args).map(drop)
        }
        "file.serialize" if is_set("dataset_pillar") => {
            Content::serialized(host, &args.clone().with("merge_if_exists", false), "").map(drop)
        }
        "file.append" | "file.prepend" | "file.blockreplace"
            if is_from_tree("source") || is_from_tree("sources") =>
        {
            text::render_sources(host, args).map(drop)
        }
        "cmd.script" | "cmd.wait_script" if is_from_tree("source") && is_set("template") => {
            cmd::script::fetch_content(host, args).map(drop)
        }
        "pip.installed" | "pip.removed" | "virtualenv.managed"
            if args.list("requirements").iter().any(is_tree_url) =>
        {
            pip::requirements::requirement_options(host, &args.clone().with("user", Value::Null))
                .map(drop)
        }
        _ => Ok(()),
    }
}
