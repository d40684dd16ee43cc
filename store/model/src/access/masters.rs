//! The permissions for work on the masters: sending events, deciding on minion keys, requesting
//! URLs, starting runners, and creating and destroying machines. Function patterns imply none of
//! them, because they cover only jobs.

use super::MasterAction;
use super::PatternList;
use super::format_patterns;
use super::{AccessError, Denied, Grant, PATTERNS_MAX, ReadScope, Role, check_globs, excerpt};
use saltern_wire::MinionId;
use saltern_wire::id::MASTER_ID;
use saltern_wire::limits::{FUNCTION_NAME_BYTES_MAX, MINION_ID_BYTES_MAX};
use saltern_wire::runner::catalog::SALT_CMD;
use saltern_wire::sensitive::Sensitive;
use saltern_wire::target::Glob;
use saltern_wire::value::MASK;

/// The maximum length in bytes of a glob of event tags, and of a URL prefix.
const PATTERN_BYTES_MAX: usize = 255;

/// Salt's own runners whose arguments choose code, files or secrets of the master. An entry that
/// ends with a dot stands for a whole module. The state machine reads this list, so a change needs
/// a new feature level.
const PRIVILEGED_RUNNERS: [&str; 14] = [
    SALT_CMD,
    "ddns.",
    "digicertapi.",
    "drac.",
    "http.update_ca_bundle",
    "lxc.",
    "nacl.",
    "network.wollist",
    "sdb.",
    "test.get_opts",
    "thin.",
    "vault.",
    "venafiapi.",
    "virt.",
];

impl Grant {
    /// Returns whether the holder of this grant may see the masters' pillar and run code on their
    /// hosts. It must be allowed every job, or have the id of the masters among its targets. A glob
    /// that matches this id does not count, because it was written for minions.
    pub fn is_trusted_with_masters(&self) -> bool {
        self.allows_any_job() || self.all_targets().iter().any(|id| id == MASTER_ID)
    }

    /// Checks that this grant allows sending an event with `tag`. `caller` is the name of the
    /// grant's holder, for the error message.
    ///
    /// Fails unless the role is admin, or a pattern in `events` matches.
    pub fn may_send_event(&self, caller: &str, tag: &str) -> Result<(), Denied> {
        let is_listed = any_glob_matches(&self.events, tag);
        self.require_listed(caller, is_listed, MasterAction::SendEvent, tag, &self.events)
    }

    /// Checks that this grant allows accepting, rejecting and deleting the keys of `minion`.
    ///
    /// Fails unless the role is admin, or a pattern in `keys` matches.
    pub fn may_change_key(&self, caller: &str, minion: &MinionId) -> Result<(), Denied> {
        let id = minion.as_str();
        let is_listed = any_glob_matches(&self.keys, id);
        self.require_listed(caller, is_listed, MasterAction::ChangeKey, id, &self.keys)
    }

    /// Checks that this grant allows a master to send an HTTP request to `url`.
    ///
    /// Fails unless the role is admin, or `url` stays below one of the prefixes in `urls`.
    pub fn may_request_url(&self, caller: &str, url: &str) -> Result<(), Denied> {
        self.require_url(caller, self.url_prefixes_of(url).next().is_some(), url)
    }

    /// Does the same as [`Self::may_request_url`] for a URL that a master has sealed.
    ///
    /// Fails unless the role is admin, or that master has found the URL below one of `urls`.
    pub fn may_request_sealed_url(&self, caller: &str, url: &Sensitive) -> Result<(), Denied> {
        let is_listed = self.urls.iter().any(|prefix| prefix == "*" || url.matches(prefix));
        self.require_url(caller, is_listed, &url.to_string())
    }

    /// Returns the prefixes in `urls` that allow `url`.
    pub(crate) fn url_prefixes_of(&self, url: &str) -> impl Iterator<Item = &String> {
        self.urls.iter().filter(move |prefix| *prefix == "*" || is_below(prefix, url))
    }

    /// Allows a request for `url` to admins, and to operators for whom it `is_listed`.
    fn require_url(&self, caller: &str, is_listed: bool, url: &str) -> Result<(), Denied> {
        // The path and the user information of a URL often contain a password.
        // Viewers can read this message in the history of a rule.
        let allowed: Vec<String> = self.urls.iter().map(|prefix| site_of(prefix)).collect();
        let site = site_of(url);
        self.require_listed(caller, is_listed, MasterAction::RequestUrl, &site, &allowed)
    }

    /// Checks that this grant allows starting the runner `function`, such as `fileserver.update`.
    ///
    /// Fails unless the role is admin, or a pattern in `runners` matches.
    pub fn may_start_runner(&self, caller: &str, function: &str) -> Result<(), Denied> {
        let is_listed = any_glob_matches(&self.runners, function);
        self.require_listed(caller, is_listed, MasterAction::StartRunner, function, &self.runners)
    }

    /// Checks that this grant allows running the runner `function` in a master's own processes.
    ///
    /// Fails like [`Self::may_start_runner`]. Unless the holder is trusted with the masters, it
    /// also fails for a privileged runner that only a glob matches, and for `salt.cmd`.
    pub fn may_run_on_master(&self, caller: &str, function: &str) -> Result<(), Denied> {
        self.may_start_runner(caller, function)?;

        // The name `salt.cmd` may have been given for its jobs on the orchestration minion.
        let is_named = function != SALT_CMD && self.runners.iter().any(|name| name == function);
        if is_named || !is_privileged_runner(function) || self.is_trusted_with_masters() {
            return Ok(());
        }
        Err(Denied::PrivilegedRunner { who: caller.into(), function: excerpt(function) })
    }

    /// Checks that this grant allows planning, creating, recording and starting the machine `name`.
    ///
    /// Fails unless the role is admin, or a pattern in `create_machines` matches.
    pub fn may_create_machine(&self, caller: &str, name: &MinionId) -> Result<(), Denied> {
        let is_listed = any_glob_matches(&self.create_machines, name.as_str());
        let action = MasterAction::CreateMachine;
        self.require_listed(caller, is_listed, action, name.as_str(), &self.create_machines)
    }

    /// Checks that this grant allows destroying, pruning, forgetting and stopping the machine
    /// `name`.
    ///
    /// Fails unless the role is admin, or a pattern in `destroy_machines` matches.
    pub fn may_destroy_machine(&self, caller: &str, name: &MinionId) -> Result<(), Denied> {
        let is_listed = any_glob_matches(&self.destroy_machines, name.as_str());
        let action = MasterAction::DestroyMachine;
        self.require_listed(caller, is_listed, action, name.as_str(), &self.destroy_machines)
    }

    /// Returns the names of the machines that the holder of this grant may see: those of the
    /// minions that it may read, and those that it may create or destroy.
    pub fn machine_scope(&self) -> ReadScope {
        let targets =
            [&self.all_targets()[..], &self.create_machines, &self.destroy_machines].concat();
        Self { targets, ..Self::from_role(self.role) }.read_scope()
    }

    /// Returns the patterns for work on the masters, each like `events:deploy/*`, for display.
    pub fn master_permissions(&self) -> Vec<String> {
        let mut all = Vec::new();
        for (kind, patterns) in self.master_patterns() {
            all.extend(patterns.iter().map(|pattern| format!("{kind}:{pattern}")));
        }
        all
    }

    /// Returns [`Self::master_permissions`] as viewers may see them: without the paths of URLs.
    pub fn public_master_permissions(&self) -> Vec<String> {
        let urls = self.urls.iter().map(String::as_str).map(masked_url).collect();
        Self { urls, ..self.clone() }.master_permissions()
    }

    /// Validates the patterns for work on the masters. Fails if a role other than operator has any,
    /// if there are too many, or if one is malformed.
    pub(super) fn check_master_patterns(&self) -> Result<(), AccessError> {
        for (kind, patterns) in self.master_patterns() {
            if !patterns.is_empty() && self.role != Role::Operator {
                return Err(AccessError::PatternsNotAllowed(self.role, kind));
            }
        }

        check_globs(PatternList::Events, &self.events, PATTERN_BYTES_MAX)?;
        check_globs(PatternList::Keys, &self.keys, MINION_ID_BYTES_MAX)?;
        check_globs(PatternList::Runners, &self.runners, FUNCTION_NAME_BYTES_MAX)?;
        check_globs(PatternList::CreateMachines, &self.create_machines, MINION_ID_BYTES_MAX)?;
        check_globs(PatternList::DestroyMachines, &self.destroy_machines, MINION_ID_BYTES_MAX)?;
        if self.urls.len() > PATTERNS_MAX {
            return Err(AccessError::TooManyPatterns(self.urls.len(), PatternList::Urls));
        }
        match self.urls.iter().find(|prefix| !is_url_prefix(prefix)) {
            Some(invalid) => Err(AccessError::UrlPrefix(excerpt(invalid))),
            None => Ok(()),
        }
    }

    fn master_patterns(&self) -> [(PatternList, &[String]); 6] {
        [
            (PatternList::Events, &self.events),
            (PatternList::Keys, &self.keys),
            (PatternList::Urls, &self.urls),
            (PatternList::Runners, &self.runners),
            (PatternList::CreateMachines, &self.create_machines),
            (PatternList::DestroyMachines, &self.destroy_machines),
        ]
    }

    /// Allows an action to admins, and to operators whose patterns list its object.
    fn require_listed(
        &self,
        caller: &str,
        is_listed: bool,
        action: MasterAction,
        object: &str,
        patterns: &[String],
    ) -> Result<(), Denied> {
        self.require(caller, Role::Operator)?;
        if self.role == Role::Admin || is_listed {
            return Ok(());
        }

        Err(Denied::Unlisted {
            who: caller.into(),
            action,
            object: excerpt(object),
            allowed: format_patterns(patterns),
        })
    }
}

/// Returns whether `function` is one of Salt's runners that a glob does not allow, because its
/// arguments choose code, files or secrets of the master.
pub fn is_privileged_runner(function: &str) -> bool {
    let covers =
        |entry: &str| entry == function || (entry.ends_with('.') && function.starts_with(entry));
    PRIVILEGED_RUNNERS.into_iter().any(covers)
}

/// Returns `url` without its user information, path and query, which often hold a password.
pub(crate) fn masked_url(url: &str) -> String {
    let site = site_of(url);
    let is_public = url == "*" || matches!(url.strip_prefix(site.as_str()), Some("" | "/"));
    if is_public { url.to_owned() } else { format!("{site}/{MASK}") }
}

/// Returns the scheme, the host and the port of `url`.
pub fn site_of(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    format!("{scheme}://{}", authority.rsplit('@').next().unwrap_or_default())
}

fn any_glob_matches(patterns: &[String], text: &str) -> bool {
    patterns.iter().any(|pattern| Glob::new(pattern).matches(text))
}

/// Returns whether `prefix` is `*`, or a URL that includes the slash after its host. Without that
/// slash, `https://example.com` would also allow `https://example.com.evil.org`.
fn is_url_prefix(prefix: &str) -> bool {
    let rest = prefix.strip_prefix("https://").or_else(|| prefix.strip_prefix("http://"));
    let has_host = rest.and_then(|rest| rest.find('/')).is_some_and(|slash| slash > 0);
    let is_plain = prefix.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'*');
    prefix == "*" || (has_host && is_plain && prefix.len() <= PATTERN_BYTES_MAX)
}

/// Returns whether `url` begins with `prefix`, and has no `..` segment that leads out of it.
fn is_below(prefix: &str, url: &str) -> bool {
    let path = url.split(['?', '#']).next().unwrap_or_default().to_ascii_lowercase();
    let path = path.replace("%2e", ".").replace("%2f", "/").replace("%5c", "/");
    url.starts_with(prefix) && !path.split(['/', '\\', ';']).any(|segment| segment == "..")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_urls(prefix: &str) -> Grant {
        Grant { urls: vec![prefix.into()], ..Grant::from_role(Role::Operator) }
    }

    #[test]
    fn a_url_prefix_allows_only_the_urls_below_it() {
        let grant = with_urls("https://example.com/hooks/");
        assert_eq!(grant.check(), Ok(()));
        for (url, is_allowed) in [
            ("https://example.com/hooks/a?next=../b", true),
            ("https://example.com/hooks/../admin", false),
            ("https://example.com/hooks/%2E%2e/admin", false),
            ("https://example.com.evil.org/hooks/", false),
        ] {
            assert_eq!(grant.may_request_url("ci", url).is_ok(), is_allowed, "{url}");
        }

        let denied = grant.may_request_url("ci", "https://a:password@evil.org/secret");
        assert_eq!(
            denied.expect_err("another host").to_string(),
            "ci is not allowed to request this URL of https://evil.org (allowed urls: some of \
             https://example.com); ask an admin to add it to those permissions"
        );
    }

    #[test]
    fn viewers_see_only_the_site_of_a_url_prefix() {
        for (prefix, shown) in [
            ("*", "urls:*"),
            ("https://example.com/", "urls:https://example.com/"),
            ("https://example.com/hooks/password", "urls:https://example.com/(secret)"),
            ("https://me:password@example.com/", "urls:https://example.com/(secret)"),
        ] {
            assert_eq!(with_urls(prefix).public_master_permissions(), [shown]);
        }
    }

    #[test]
    fn a_url_prefix_must_end_its_host() {
        assert_eq!(
            with_urls("https://example.com").check().expect_err("no slash").to_string(),
            "invalid URL prefix \"https://example.com\"; write it up to at least the slash after \
             the host, as in https://example.com/, or use '*' to allow all"
        );
    }

    #[test]
    fn creating_and_destroying_machines_are_separate_permissions() {
        let [web, db] = ["web-1", "db-1"].map(|name| MinionId::new(name).expect("an id"));
        let creates =
            Grant { create_machines: vec!["web-*".into()], ..Grant::from_role(Role::Operator) };
        assert_eq!(creates.check(), Ok(()));
        assert_eq!(creates.may_create_machine("ci", &web), Ok(()));
        assert!(creates.may_create_machine("ci", &db).is_err());
        assert!(creates.may_destroy_machine("ci", &web).is_err());

        assert!(creates.machine_scope().contains(&web) && !creates.machine_scope().contains(&db));
        assert!(!creates.read_scope().contains(&web));
        assert!(Grant { role: Role::Viewer, ..creates }.check().is_err());
    }

    #[test]
    fn function_patterns_allow_nothing_on_the_masters() {
        let all = vec!["*".to_owned()];
        let jobs = Grant { functions: all.clone(), targets: all, ..with_urls("http://a/") };
        let minion: MinionId = "web-1".parse().expect("an id");
        assert!(jobs.may_send_event("ci", "deploy/web").is_err());
        assert!(jobs.may_change_key("ci", &minion).is_err());
        assert!(jobs.may_start_runner("ci", "fileserver.update").is_err());

        let wider = Grant {
            events: vec!["deploy/*".into()],
            keys: vec!["web-*".into()],
            runners: vec!["fileserver.*".into()],
            ..jobs
        };
        assert_eq!(wider.may_send_event("ci", "deploy/web"), Ok(()));
        assert_eq!(wider.may_change_key("ci", &minion), Ok(()));
        assert_eq!(wider.may_start_runner("ci", "fileserver.update"), Ok(()));
        assert!(Grant { role: Role::Viewer, ..wider }.check().is_err());
    }
}
