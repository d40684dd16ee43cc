//! Parses the packages that a `pkg` state or function requests. They are given by `name` and
//! `version`, by `pkgs`, or by `sources`.

use super::provider;
use super::version::VersionConstraint;
use crate::validate::checked_word;
use crate::{Args, ArgumentError, FunctionError, Host};
use saltern_wire::Value;
use std::collections::BTreeSet;
use std::fmt;

/// A package that a `pkg` state or function requests.
#[derive(Debug, Clone)]
pub(super) struct RequestedPackage {
    pub(super) name: String,
    pub(super) version: VersionRequest,
}

/// The requested version of a package.
#[derive(Debug, Clone)]
pub(super) enum VersionRequest {
    /// Any version is acceptable.
    Any,
    /// The newest version that the repositories have.
    Latest,
    /// A version that meets this constraint.
    Within(VersionConstraint),
    /// The version in the package file at this URL.
    File(String),
}

impl RequestedPackage {
    /// Reads the requested packages from `sources`, from `pkgs`, or else from `name` and `version`.
    ///
    /// Fails if both `pkgs` and `sources` are given, if a name or version is malformed, or if the
    /// host has no supported package manager.
    pub(super) fn read(host: &Host, args: &Args) -> Result<Vec<Self>, FunctionError> {
        args.at_most_one(&["pkgs", "sources"])?;
        let provider = provider(host)?;

        // An empty list requests nothing, but any other empty value counts as unset.
        let is_set = |name: &str| {
            args.non_empty(name).is_some() || args.get(name).is_some_and(Value::is_array)
        };

        // Collect pairs of a name and a version, or of a name and a URL for `sources`.
        let uses_sources = is_set("sources") && args.non_empty("pkgs").is_none();
        let pairs = if uses_sources {
            args.texts_by_name("sources")?
        } else if is_set("pkgs") {
            args.list("pkgs").iter().map(parse_pkgs_item).collect::<Result<_, _>>()?
        } else {
            let version = args.non_empty_text("version")?.unwrap_or_default();
            args.required_text("name")?
                .split(',')
                .map(|name| (name.trim().into(), version.clone()))
                .collect()
        };

        let parse_package = |(name, version): (String, String)| {
            let version = match version.as_str() {
                _ if uses_sources => VersionRequest::File(version),
                "" => VersionRequest::Any,
                "latest" => VersionRequest::Latest,
                _ => VersionRequest::Within(VersionConstraint::parse(
                    &version,
                    args.optional_flag("ignore_epoch")?,
                )?),
            };

            let name =
                if args.flag("normalize", true)? { provider.normalize(host, &name) } else { &name };
            Ok(Self { name: package_name(name)?, version })
        };

        pairs.into_iter().map(parse_package).collect()
    }

    /// Does the same as [`Self::read`], but also fails if `pkgs` has a package twice.
    ///
    /// Salt fails such a state. Running it here would change packages that Salt has left alone.
    pub(super) fn read_distinct(host: &Host, args: &Args) -> Result<Vec<Self>, FunctionError> {
        let requested = Self::read(host, args)?;
        let mut seen = BTreeSet::new();
        if args.non_empty("pkgs").is_some()
            && let Some(Self { name, .. }) = requested.iter().find(|one| !seen.insert(&one.name))
        {
            return Err(FunctionError::Failed(format!(
                "pkgs has the package {name} twice; remove one"
            )));
        }
        Ok(requested)
    }
}

impl fmt::Display for RequestedPackage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let VersionRequest::Within(VersionConstraint { written, .. }) = &self.version else {
            return out.write_str(&self.name);
        };

        write!(
            out,
            "{}{}{written}",
            self.name,
            if written.starts_with(['<', '>', '=', '!']) { "" } else { "=" }
        )
    }
}

/// Validates a package name.
///
/// Fails if a package manager would interpret it as more than a name: a path, a pattern, or apt's
/// `name-`, which removes the package.
pub(super) fn package_name(name: &str) -> Result<String, ArgumentError> {
    if name.starts_with('.') || ["-", ".deb", ".rpm"].iter().any(|end| name.ends_with(end)) {
        return Err(ArgumentError(format!(
            "invalid package name {name:?}; to install a package file, list it in sources"
        )));
    }
    checked_word("a package", name, ".+-_:@()")
}

/// Parses an item of `pkgs`, which is a name or `name: version`. Returns the name and the version,
/// which is empty if there is none.
fn parse_pkgs_item(item: &Value) -> Result<(String, String), ArgumentError> {
    let entry = item.as_object().filter(|map| map.len() == 1).and_then(|map| map.iter().next());
    match (item, entry) {
        (Value::String(name), _) | (_, Some((name, Value::Null))) => {
            Ok((name.clone(), String::new()))
        }
        (_, Some((name, Value::String(version)))) => Ok((name.clone(), version.clone())),
        (_, Some((name, Value::Number(version)))) => Ok((name.clone(), version.to_string())),
        _ => Err(ArgumentError(format!(
            "invalid item {item} in pkgs; use a package name or `name: version`"
        ))),
    }
}
