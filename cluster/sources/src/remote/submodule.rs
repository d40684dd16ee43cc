//! Decides from where, and with which credentials, the submodules of a git remote are fetched.
//!
//! Any author of the repository can write `.gitmodules`, so its URLs are not trusted. An HTTPS URL
//! is fetched without credentials. Every other URL, including each path on the master, must match
//! the remote's option `submodule_urls`. Only such a URL gets the remote's credentials, and only on
//! the remote's own server, because they can often read more than the author may publish.

use crate::publish::invalid;
use saltern_api_types::ApiError;
use saltern_config::sources::Remote;
use saltern_wire::files::ObjectId;
use saltern_wire::target::Glob;
use std::collections::BTreeMap;

/// The maximum number of submodules that the served files of one commit may need. Each is a fetch.
pub(super) const SUBMODULES_MAX: usize = 128;

/// The maximum nesting of submodules. Each level takes another walk through the commit.
pub(super) const DEPTH_MAX: usize = 4;

/// The maximum length of a submodule's URL, in bytes.
const URL_BYTES_MAX: usize = 1024;

/// A commit of the remote or of a submodule, and the URL that it came from.
pub(super) struct Origin {
    pub(super) url: String,
    pub(super) commit: ObjectId,
}

/// The way in which a submodule may be fetched.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Access {
    /// The absolute URL.
    pub(super) url: String,
    /// The only transport that git may use, also after a redirect.
    pub(super) protocol: &'static str,
    /// Whether the submodule is on the remote's own server.
    pub(super) is_own_server: bool,
    /// Whether the server gets the remote's password or key.
    pub(super) sends_credentials: bool,
}

/// A git URL, split where its path begins.
struct Url<'a> {
    protocol: &'static str,
    /// The text before the path, such as `https://host:8443/` or `git@host:`.
    server: &'a str,
    path: &'a str,
}

impl Access {
    /// Decides how to fetch the submodule at `path` of the repository at `parent_url`, which is
    /// `remote` or one of its submodules. `declared` is that repository's `.gitmodules`, as
    /// `git config --null --list` prints it. `private` has the URLs and paths that must not be
    /// published, even if `submodule_urls` matches them.
    ///
    /// Fails if the submodule has no URL, or one that is invalid or not allowed.
    pub(super) fn of(
        remote: &Remote,
        parent_url: &str,
        declared: &str,
        path: &str,
        private: &[String],
    ) -> Result<Self, ApiError> {
        let written = declared_url(declared, path).ok_or_else(|| {
            invalid("it has no URL in .gitmodules; add one, or remove the submodule")
        })?;

        // The URL is not quoted, because it may contain a password.
        let malformed = || {
            invalid(
                "its URL in .gitmodules is invalid or contains credentials; use a relative URL, \
                 https:// or ssh",
            )
        };
        let url = resolve(parent_url, written).ok_or_else(malformed)?;
        let parsed = Url::parse(&url).filter(Url::is_plain).ok_or_else(malformed)?;
        let protocol = parsed.protocol;

        let repository = parsed.repository();
        let mut private = private.iter().filter_map(|other| Url::parse(other));
        if private.any(|other| other.repository() == repository) {
            return Err(invalid(
                "it is a source of the pillar, and every minion can read the state tree; remove \
                 the submodule",
            ));
        }

        let mut globs = remote.options.submodule_urls.iter().flatten();
        let is_listed = globs.any(|glob| Glob::new(glob).matches(&url));
        if !is_listed && protocol != "https" {
            return Err(invalid(format!(
                "{url} is not an https:// URL; change it in .gitmodules, or allow it with the \
                 remote's option submodule_urls"
            )));
        }

        let is_own_server = protocol != "file"
            && Url::parse(&remote.url).is_some_and(|own| own.server == parsed.server);
        Ok(Self { url, protocol, is_own_server, sends_credentials: is_listed && is_own_server })
    }
}

impl<'a> Url<'a> {
    /// Splits `url`. Returns `None` unless it uses one of git's built-in transports.
    fn parse(url: &'a str) -> Option<Self> {
        let (protocol, path_start) = if url.starts_with('/') {
            ("file", 1)
        } else if let Some((scheme, rest)) = url.split_once("://") {
            let known = ["file", "git", "http", "https", "ssh"];
            let protocol = known.into_iter().find(|known| *known == scheme)?;
            (protocol, url.len() - rest.len() + rest.find('/')? + 1)
        } else {
            // Git reads `host:path` as ssh, unless there is a slash before the colon. It reads
            // `name::address` as a call of a helper program.
            let (host, path) = url.split_once(':')?;
            if host.is_empty() || host.contains('/') || path.starts_with(':') {
                return None;
            }
            ("ssh", host.len() + 1)
        };

        let (server, path) = url.split_at(path_start);
        Some(Self { protocol, server, path })
    }

    /// Returns the host and the path, in a form that is equal for the usual spellings of one
    /// repository. A server may have further aliases, so this only guards against mistakes.
    fn repository(&self) -> String {
        let authority = self.server.rsplit("://").next().unwrap_or_default();
        let address = authority.rsplit('@').next().unwrap_or_default();
        let host = address.split([':', '/']).next().unwrap_or_default();

        let path = self.path.to_lowercase();
        let names = path.trim_end_matches('/').trim_end_matches(".git").split('/');
        let names: Vec<_> = names.filter(|name| !matches!(*name, "" | ".")).collect();
        format!("{}/{}", host.to_lowercase(), names.join("/"))
    }

    /// Returns whether the URL has no credentials, and nothing that git, ssh or a server could read
    /// as an option, an escape or a way to another directory.
    fn is_plain(&self) -> bool {
        let Self { protocol, server, path } = *self;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+-./:@[]_~".contains(&byte);
        let authority = server.split_once("://").map_or(server, |(_, authority)| authority);
        let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let has_credentials = user.contains(':') || (protocol != "ssh" && !user.is_empty());

        // Hosting services have `%20` in the names of projects.
        server.bytes().chain(path.replace("%20", "").bytes()).all(is_allowed)
            && server.len() + path.len() <= URL_BYTES_MAX
            && !has_credentials
            && ![user, host, path].iter().any(|part| part.starts_with('-'))
            && path.split('/').all(|name| name != "..")
    }
}

/// Returns the innermost of `origins` that contains `path`, and the rest of the path. `origins` is
/// keyed by path, and has the remote itself under the empty one.
pub(super) fn parent_of<'a>(
    origins: &'a BTreeMap<String, Origin>,
    path: &'a str,
) -> (&'a Origin, &'a str) {
    let within = |(dir, origin): (&String, &'a Origin)| {
        Some((origin, path.strip_prefix(dir.as_str())?.strip_prefix('/')?))
    };
    origins.iter().rev().find_map(within).unwrap_or_else(|| (&origins[""], path))
}

/// Builds the error for a commit whose submodules exceed the limits.
pub(super) fn too_many() -> ApiError {
    invalid(format!(
        "the commit exceeds the limit of {SUBMODULES_MAX} submodules in {DEPTH_MAX} levels; remove \
         some, or set `submodules: false` for the remote"
    ))
}

/// Returns the URL of the submodule at `path` in the settings `declared`.
fn declared_url<'a>(declared: &'a str, path: &str) -> Option<&'a str> {
    // Each setting is a key such as `submodule.NAME.url`, a line break and a value.
    let settings = || declared.rsplit('\0').filter_map(|setting| setting.split_once('\n'));
    let section =
        settings().find_map(|(key, value)| key.strip_suffix(".path").filter(|_| value == path))?;
    settings().find(|(key, _)| key.strip_suffix(".url") == Some(section)).map(|(_, url)| url)
}

/// Resolves `written` against `parent_url` if it begins with `./` or `../`. Returns `None` if it
/// climbs above the path, which would change the server.
fn resolve(parent_url: &str, written: &str) -> Option<String> {
    if !written.starts_with("./") && !written.starts_with("../") {
        return Some(written.into());
    }

    let parent = Url::parse(parent_url)?;
    let mut names: Vec<_> = parent.path.trim_end_matches('/').split('/').collect();
    for name in written.split('/') {
        match name {
            "" | "." => {}
            ".." => names.truncate(names.len().checked_sub(1)?),
            name => names.push(name),
        }
    }
    Some(format!("{}{}", parent.server, names.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_config::sources::RemoteOptions;

    const HTTPS: &str = "https://git.test/ops/salt.git";

    /// Decides about a submodule with the URL `written` in a remote at `url`, which allows every
    /// directory named `formulas`. Returns the URL, and whether it gets the credentials.
    fn access(url: &str, written: &str) -> Result<(String, bool), String> {
        let submodule_urls = Some(vec!["*formulas/*".into()]);
        let options = RemoteOptions { submodule_urls, ..RemoteOptions::default() };
        let remote = Remote { url: url.into(), options, top_file: None };
        let declared = format!("submodule.a.b.path\nlib\0submodule.a.b.url\n{written}\0");
        let private = ["git@git.test:formulas/pillar.git", "/srv/formulas/data"].map(String::from);

        let access = Access::of(&remote, url, &declared, "lib", &private);
        access.map(|access| (access.url, access.sends_credentials)).map_err(|error| error.message)
    }

    #[test]
    fn only_a_listed_url_on_the_remotes_own_server_gets_its_credentials() {
        let cases = [
            (HTTPS, "../formulas/web.git", "https://git.test/ops/formulas/web.git", true),
            ("git@git.test:ops/salt", "../../formulas/web", "git@git.test:formulas/web", true),
            (HTTPS, "../secrets.git", "https://git.test/ops/secrets.git", false),
            (HTTPS, "https://git.test:8/formulas/a", "https://git.test:8/formulas/a", false),
            (HTTPS, "https://git.test.x/formulas/a", "https://git.test.x/formulas/a", false),
            ("/srv/salt", "../formulas/web", "/srv/formulas/web", false),
        ];

        for (url, written, resolved, sends_credentials) in cases {
            assert_eq!(access(url, written), Ok((resolved.into(), sends_credentials)));
        }
    }

    #[test]
    fn local_paths_and_other_transports_need_the_admins_permission() {
        let cases = [
            (HTTPS, "/var/lib/saltern/master/pillar.git"),
            (HTTPS, "file:///etc"),
            (HTTPS, "http://git.test/web"),
            (HTTPS, "git://10.0.0.1/web"),
            (HTTPS, "root@db:web"),
            ("git@git.test:ops/salt", "../secrets"),
            ("/srv/salt", "../pillar"),
        ];

        for (url, written) in cases {
            let error = access(url, written).unwrap_err();

            let expected = "is not an https:// URL; change it in .gitmodules, or allow it with \
                            the remote's option submodule_urls";
            assert!(error.ends_with(expected), "{written}: {error}");
        }
    }

    #[test]
    fn a_source_of_the_pillar_is_refused_even_if_it_is_listed() {
        let spellings = [
            "../../formulas/pillar",
            "https://GIT.test:443/formulas//./Pillar.git/",
            "ssh://git@git.test/formulas/pillar.git",
            "file:///srv/formulas/data/.git",
        ];

        for written in spellings {
            let expected = "it is a source of the pillar, and every minion can read the state \
                            tree; remove the submodule";
            assert_eq!(access(HTTPS, written).unwrap_err(), expected, "{written}");
        }
    }

    #[test]
    fn urls_that_could_mislead_git_are_refused() {
        let refused = [
            "ext::sh -c id",
            "ext::id",
            "ftp://git.test/web",
            "-u:x",
            "ssh://-oProxyCommand/x",
            "../../../evil.test/web",
            "/srv/formulas/../../etc",
            "/srv/formulas/%2e%2e/x",
            "https://git.test@evil.test/web",
            "https://ada:hunter2@git.test/web",
            "web",
        ];

        for written in refused {
            let expected = "its URL in .gitmodules is invalid or contains credentials; use a \
                            relative URL, https:// or ssh";
            assert_eq!(access(HTTPS, written).unwrap_err(), expected, "{written}");
        }
    }

    #[test]
    fn a_nested_submodule_belongs_to_the_innermost_repository() {
        let origin = |url: &str| Origin { url: url.into(), commit: ObjectId([1; 20]) };
        let origins = ["", "a", "a/b"].map(|dir| (dir.to_owned(), origin(dir))).into();

        let parents = ["ab", "a/c", "a/b/c"].map(|path| {
            let (parent, rest) = parent_of(&origins, path);
            (parent.url.clone(), rest.to_owned())
        });

        let expected = [("", "ab"), ("a", "c"), ("a/b", "c")];
        assert_eq!(parents, expected.map(|(url, rest)| (url.to_owned(), rest.to_owned())));
    }
}
