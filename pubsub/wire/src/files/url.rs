//! The `salt://` URLs by which states, templates and rules name files of the state tree.

/// The parts of a `salt://` URL. Neither of them has been validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaltUrl<'a> {
    /// The path in the environment, without slashes at either end.
    pub path: &'a str,
    /// The environment that `?saltenv=` names, or `None` if the caller's environment applies.
    pub saltenv: Option<&'a str>,
}

impl<'a> SaltUrl<'a> {
    /// Splits `url` into its parts, or returns `None` if it does not begin with `salt://`.
    ///
    /// A `|` at the start of the path is Salt's escape for unusual file names, and is dropped.
    pub fn parse(url: &'a str) -> Option<Self> {
        let rest = url.strip_prefix("salt://")?;
        let (path, saltenv) = match rest.split_once("?saltenv=") {
            Some((path, saltenv)) => (path, Some(saltenv)),
            None => (rest, None),
        };
        Some(Self { path: path.trim_start_matches('|').trim_matches('/'), saltenv })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_path_are_equal() {
        for (url, saltenv) in [
            ("salt://web/conf", None),
            ("salt:///web/conf/", None),
            ("salt://|web/conf", None),
            ("salt://web/conf/?saltenv=dev", Some("dev")),
        ] {
            assert_eq!(SaltUrl::parse(url), Some(SaltUrl { path: "web/conf", saltenv }), "{url}");
        }
        assert_eq!(SaltUrl::parse("/web/conf"), None);
    }
}
