//! Maps the branches and tags of a git remote to Salt environments, following the remote's gitfs
//! options.

use super::{RefType, Remote};
use fancy_regex::Regex;
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::target::Glob;
use std::collections::{BTreeMap, BTreeSet};

/// The branches and tags of a remote: a map from full ref name (`refs/heads/main`) to commit.
pub struct Refs(BTreeMap<String, ObjectId>);

/// The rule for serving one environment from one remote: which ref to use, and which directory of
/// it.
#[derive(Clone)]
pub struct RefMapping {
    /// The name under which the remote's files are published. It includes the configured ref, root
    /// and mountpoint, so it changes whenever the same commit would produce different files.
    pub name: String,
    /// The directory of the repository that is served. Empty for the whole repository.
    pub root: String,
    /// The path below `salt://` at which the files appear.
    pub mountpoint: String,
    /// The possible names of the branch or tag. The first that exists is used.
    pub candidates: Vec<String>,
    /// The branch or tag that is used if none of the candidates exists.
    pub fallback: Option<String>,
    /// Whether the remote's own options name the ref. If so, a missing ref is an error.
    pub is_explicit: bool,
}

impl Refs {
    /// Parses the output of `git ls-remote`.
    ///
    /// An annotated tag is listed twice: first the tag object, then its commit. The commit replaces
    /// the tag object.
    pub fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once('\t'));
        Self(
            pairs
                .filter_map(|(id, name)| {
                    Some((name.trim_end_matches("^{}").into(), id.parse().ok()?))
                })
                .collect(),
        )
    }

    /// Returns the environments that `remote` brings into being: `base`, those named in its
    /// `saltenv` option, and one for each remaining ref with a valid name.
    pub fn environments(&self, remote: &Remote) -> BTreeSet<Environment> {
        let options = &remote.options;
        let configured = options.saltenv.keys().cloned().chain([Environment::base()]);
        let mut environments: BTreeSet<_> = configured.collect();
        if options.disable_saltenv_mapping != Some(true) {
            let names = self.unassigned(remote).into_iter();
            environments.extend(names.filter_map(|(_, name)| Environment::new(name).ok()));
        }

        environments.retain(|environment| RefMapping::of(remote, environment).is_some());
        environments
    }

    /// Returns a message for each ref that would be an environment, if another ref did not serve
    /// the environment of its name.
    pub fn collisions(&self, remote: &Remote) -> Vec<String> {
        let options = &remote.options;
        if options.disable_saltenv_mapping == Some(true) || options.all_saltenvs.is_some() {
            return Vec::new();
        }

        let collision = |(full_name, name): (&str, &str)| {
            let environment: Environment = name.parse().ok()?;
            let mapping = RefMapping::of(remote, &environment)?;
            let (winner, commit) = self.find_among(&mapping.candidates)?;

            // An environment that the options assign to another ref is no accident.
            let is_hidden = self.0.get(full_name) != Some(&commit)
                && !options.saltenv.contains_key(&environment);
            is_hidden.then(|| {
                format!(
                    "{full_name} is not served, because {winner} is the environment {name}; \
                     rename or delete one of them"
                )
            })
        };
        self.unassigned(remote).into_iter().filter_map(collision).collect()
    }

    /// Returns the refs that would be environments if their names were valid.
    pub fn invalid_names(&self, remote: &Remote) -> BTreeSet<String> {
        let mut names = self.unassigned(remote);
        names.retain(|(_, name)| {
            remote.options.disable_saltenv_mapping != Some(true)
                && is_listed(remote, name)
                && (Environment::new(*name).is_err() || is_commit_id(name))
        });
        names.into_iter().map(|(full_name, _)| full_name.to_owned()).collect()
    }

    /// Returns the full name and the commit of the ref that `mapping` selects, if it exists.
    pub fn find(&self, mapping: &RefMapping) -> Option<(String, ObjectId)> {
        self.find_among(&mapping.candidates)
            .or_else(|| self.find_among(mapping.fallback.as_slice()))
    }

    /// Returns the full name and the commit of the first of `names` that exists. Branches take
    /// precedence over tags. A commit id is its own name, and is assumed to exist. It takes
    /// precedence over both, so that a branch of that name cannot replace a pinned commit.
    fn find_among(&self, names: &[String]) -> Option<(String, ObjectId)> {
        let full_names = |kind| names.iter().map(move |name| format!("refs/{kind}/{name}"));
        let mut refs = full_names("heads").chain(full_names("tags"));
        let pinned = names.iter().find_map(|name| Some((name.clone(), name.parse().ok()?)));
        pinned.or_else(|| refs.find_map(|name| self.0.get(&name).map(|id| (name, *id))))
    }

    /// Returns the full and the short name of each ref that has one of the remote's `ref_types`,
    /// and that serves neither `base` nor a configured environment.
    fn unassigned(&self, remote: &Remote) -> Vec<(&str, &str)> {
        let configured = remote.options.saltenv.keys().cloned().chain([Environment::base()]);
        let assigned: Vec<_> = configured
            .filter_map(|name| Some(self.find_among(&own_candidates(remote, &name).0)?.0))
            .collect();

        let mut refs = Vec::new();
        for kind in remote.options.ref_types.as_deref().unwrap_or(&[RefType::Branch]) {
            let prefix = match kind {
                RefType::Branch => "refs/heads/",
                RefType::Tag => "refs/tags/",
                RefType::Sha => continue,
            };
            let names = self.0.keys().filter(|name| !assigned.contains(name));
            refs.extend(names.filter_map(|name| Some((name.as_str(), name.strip_prefix(prefix)?))));
        }
        refs
    }
}

/// Returns whether the whitelist and the blacklist of `remote` allow the environment `name`.
fn is_listed(remote: &Remote, name: &str) -> bool {
    let options = &remote.options;
    let matches_any = |list: &Vec<String>| list.iter().any(|pattern| matches(pattern, name));
    options.saltenv_whitelist.as_ref().is_none_or(|list| list.is_empty() || matches_any(list))
        && !options.saltenv_blacklist.as_ref().is_some_and(matches_any)
}

/// Returns whether `name` is a full commit id. Such a name never selects a ref as an environment's
/// name, because a branch in one repository could then publish any commit of another.
fn is_commit_id(name: &str) -> bool {
    name.parse::<ObjectId>().is_ok()
}

/// Returns whether `pattern` matches `name` as a glob or, as in Salt, as a regular expression.
fn matches(pattern: &str, name: &str) -> bool {
    Glob::new(pattern).matches(name)
        || Regex::new(&format!("^(?:{pattern}$)"))
            .is_ok_and(|regex| regex.is_match(name).unwrap_or(false))
}

/// Returns the possible names of the ref for `environment`, without regard to `all_saltenvs`, and
/// whether the remote's own options name it.
fn own_candidates(remote: &Remote, environment: &Environment) -> (Vec<String>, bool) {
    let options = &remote.options;
    if let Some(location) = options.saltenv.get(environment)
        && let Some(reference) = &location.reference
    {
        return (vec![reference.clone()], !location.is_reference_global);
    }

    match &options.base {
        _ if *environment != Environment::base() => (vec![environment.to_string()], false),
        Some(base) => (vec![base.clone()], !options.is_base_global),
        None => (vec!["master".into(), "main".into()], false),
    }
}

impl RefMapping {
    /// Returns the mapping of `remote` for `environment`, or `None` if the remote's options
    /// (whitelist, blacklist, `disable_saltenv_mapping`) exclude the environment.
    pub fn of(remote: &Remote, environment: &Environment) -> Option<Self> {
        let options = &remote.options;
        let is_named = *environment == Environment::base()
            || options.saltenv.contains_key(environment)
            || options.all_saltenvs.is_some();
        let is_mapped = is_named
            || (options.disable_saltenv_mapping != Some(true)
                && !is_commit_id(environment.as_str()));
        if !is_mapped || !is_listed(remote, environment.as_str()) {
            return None;
        }

        // The options for this environment override those of the remote.
        let overrides = options.saltenv.get(environment).cloned().unwrap_or_default();
        let root = overrides.root.or(options.root.clone()).unwrap_or_default();
        let mountpoint = overrides
            .mountpoint
            .or(options.mountpoint.clone())
            .unwrap_or_default()
            .replace("salt://", "");
        let (candidates, is_explicit) = match &options.all_saltenvs {
            Some(reference) => (vec![reference.clone()], true),
            None => own_candidates(remote, environment),
        };

        // The name includes every option that affects the files served.
        let mut name = options.name.as_ref().unwrap_or(&remote.url).clone();
        let details = [
            ("ref", if is_explicit { candidates[0].as_str() } else { "" }),
            ("root", &root),
            ("mountpoint", &mountpoint),
            ("submodules", if options.submodules == Some(false) { "false" } else { "" }),
        ];

        name.extend(
            details
                .iter()
                .filter(|(_, value)| !value.is_empty())
                .map(|(key, value)| format!(" {key}={value}")),
        );

        let fallback = options.fallback.clone();
        Some(Self { name, root, mountpoint, candidates, fallback, is_explicit })
    }

    /// Returns the root and the mountpoint that a mapping's `name` lists. Each is empty if the
    /// remote does not set it.
    pub fn location_in(name: &str) -> (&str, &str) {
        let name = name.strip_suffix(" submodules=false").unwrap_or(name);
        let (name, mountpoint) = name.rsplit_once(" mountpoint=").unwrap_or((name, ""));
        (name.rsplit_once(" root=").map_or("", |(_, root)| root), mountpoint)
    }

    /// Returns whether `remote` sets `all_saltenvs` or `fallback`. Such a remote also serves
    /// environments for which it has no branch, if another source has created them.
    pub fn serves_any(remote: &Remote) -> bool {
        remote.options.all_saltenvs.is_some() || remote.options.fallback.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::{RemoteEntry, RemoteOptions};
    use serde_json::{Value, json};

    const URL: &str = "https://git.test/salt";

    /// Builds a `gitfs_remotes` entry from a list of options in Salt's format.
    fn remote(options: Value) -> Remote {
        let entry: RemoteEntry = serde_json::from_value(json!({URL: options})).unwrap();
        entry.for_files(RemoteOptions::default()).unwrap()
    }

    /// Returns each environment that `remote` serves, as `environment=ref`.
    fn served(remote: &Remote) -> Vec<String> {
        let names = ["heads/main", "heads/dev", "heads/prod", "heads/feature/x", "tags/v1"];
        let refs = Refs(names.map(|name| (format!("refs/{name}"), ObjectId([1; 20]))).into());

        let describe = |environment: Environment| {
            let (reference, _) = refs.find(&RefMapping::of(remote, &environment)?)?;
            Some(format!("{environment}={}", reference.trim_start_matches("refs/")))
        };
        refs.environments(remote).into_iter().filter_map(describe).collect()
    }

    #[test]
    fn main_serves_base_and_other_branches_serve_their_names() {
        let served = served(&remote(json!({})));

        assert_eq!(
            served,
            ["base=heads/main", "dev=heads/dev", "feature/x=heads/feature/x", "prod=heads/prod"]
        );
    }

    #[test]
    fn a_branch_that_serves_a_named_environment_serves_no_other() {
        let options = json!([{"base": "prod"}, {"saltenv": [{"test": [{"ref": "dev"}]}]}]);

        let served = served(&remote(options));

        assert_eq!(
            served,
            ["base=heads/prod", "feature/x=heads/feature/x", "main=heads/main", "test=heads/dev"]
        );
    }

    #[test]
    fn ref_types_chooses_between_branches_and_tags() {
        let served = served(&remote(json!([{"ref_types": ["tag"]}])));

        assert_eq!(served, ["base=heads/main", "v1=tags/v1"]);
    }

    #[test]
    fn the_blacklist_wins_over_the_whitelist() {
        let options = json!([{"saltenv_whitelist": ["d*", "p*"]}, {"saltenv_blacklist": ["prod"]}]);

        assert_eq!(served(&remote(options)), ["dev=heads/dev"]);
    }

    #[test]
    fn the_lists_also_take_regular_expressions() {
        let options =
            json!([{"saltenv_whitelist": ["(dev|prod)", "b"]}, {"saltenv_blacklist": ["p.+"]}]);

        assert_eq!(served(&remote(options)), ["dev=heads/dev"]);
    }

    #[test]
    fn disable_saltenv_mapping_leaves_only_base() {
        let served = served(&remote(json!([{"disable_saltenv_mapping": true}])));

        assert_eq!(served, ["base=heads/main"]);
    }

    #[test]
    fn an_item_of_git_pillar_serves_only_its_branch() {
        let entry: RemoteEntry = serde_json::from_value(json!(format!("dev {URL}"))).unwrap();

        assert_eq!(
            served(&entry.for_pillar(RemoteOptions::default(), None).unwrap()),
            ["dev=heads/dev"]
        );
    }

    /// Returns refs with the given names, each at a commit of its own.
    fn refs(names: &[&str]) -> Refs {
        Refs(
            (1..).zip(names).map(|(n, name)| (format!("refs/{name}"), ObjectId([n; 20]))).collect(),
        )
    }

    /// Returns the ref with which `remote` serves `environment`.
    fn ref_for(remote: &Remote, environment: &str) -> Option<String> {
        let mapping = RefMapping::of(remote, &environment.parse().unwrap())?;
        Some(refs(&["heads/main", "heads/dev", "tags/v1"]).find(&mapping)?.0)
    }

    #[test]
    fn all_saltenvs_replaces_every_ref_and_fallback_only_a_missing_one() {
        let pinned = remote(json!([{"all_saltenvs": "v1"}]));
        let with_fallback = remote(json!([{"fallback": "v1"}]));

        assert_eq!(ref_for(&pinned, "dev").unwrap(), "refs/tags/v1");
        assert_eq!(ref_for(&with_fallback, "dev").unwrap(), "refs/heads/dev");
        assert_eq!(ref_for(&with_fallback, "test").unwrap(), "refs/tags/v1");
        assert_eq!(ref_for(&remote(json!({})), "test"), None);
    }

    #[test]
    fn a_ref_can_be_a_commit_id() {
        let commit = ObjectId([0xab; 20]).to_string();

        assert_eq!(ref_for(&remote(json!([{"base": commit}])), "base"), Some(commit));
    }

    #[test]
    fn a_branch_named_like_a_commit_neither_selects_nor_replaces_it() {
        let commit = ObjectId([0xab; 20]);
        let name = commit.to_string();
        let refs = refs(&["heads/main", &format!("heads/{name}")]);
        let pinned = remote(json!([{"all_saltenvs": name}]));

        let found = refs.find(&RefMapping::of(&pinned, &Environment::base()).unwrap());

        assert_eq!(found, Some((name.clone(), commit)));
        assert_eq!(ref_for(&remote(json!([{"fallback": "main"}])), &name), None);
    }

    #[test]
    fn refs_that_cannot_be_environments_are_named() {
        let remote = remote(json!([{"ref_types": ["branch", "tag"]}]));
        let refs = refs(&["heads/main", "heads/base", "heads/v1", "tags/v1", "heads/a+b"]);

        assert_eq!(
            refs.collisions(&remote),
            [
                "refs/heads/base is not served, because refs/heads/main is the environment base; \
                 rename or delete one of them",
                "refs/tags/v1 is not served, because refs/heads/v1 is the environment v1; rename \
                 or delete one of them",
            ]
        );
        assert_eq!(refs.invalid_names(&remote), ["refs/heads/a+b".to_owned()].into());
    }

    #[test]
    fn an_annotated_tag_resolves_to_its_commit() {
        let tag = ObjectId([1; 20]);
        let commit = ObjectId([2; 20]);

        let refs = Refs::parse(&format!("{tag}\trefs/tags/v1\n{commit}\trefs/tags/v1^{{}}\n"));

        assert_eq!(refs.0, [("refs/tags/v1".to_owned(), commit)].into());
    }
}
