//! Maps the branches and tags of a git remote to Salt environments, following the remote's gitfs
//! options.

use saltern_config::sources::{RefType, Remote};
use saltern_wire::files::{Environment, ObjectId};
use saltern_wire::target::Glob;
use std::collections::{BTreeMap, BTreeSet};

/// The branches and tags of a remote: a map from full ref name (`refs/heads/main`) to commit.
pub(super) struct Refs(BTreeMap<String, ObjectId>);

/// The rule for serving one environment from one remote: which ref to use, and which directory of
/// it.
#[derive(Clone)]
pub(super) struct RefMapping {
    /// The name under which the remote's files are published. It includes the configured ref, root
    /// and mountpoint, so it changes whenever the same commit would produce different files.
    pub(super) name: String,
    /// The directory of the repository that is served. Empty for the whole repository.
    pub(super) root: String,
    /// The path below `salt://` at which the files appear.
    pub(super) mountpoint: String,
    /// The possible names of the branch or tag. The first that exists is used.
    pub(super) candidates: Vec<String>,
    /// Whether the configuration names the ref explicitly. If so, a missing ref is an error.
    pub(super) is_explicit: bool,
}

impl Refs {
    /// Parses the output of `git ls-remote`.
    ///
    /// An annotated tag is listed twice: first the tag object, then its commit. The commit replaces
    /// the tag object.
    pub(super) fn parse(text: &str) -> Self {
        let pairs = text.lines().filter_map(|line| line.split_once('\t'));
        Self(
            pairs
                .filter_map(|(id, name)| {
                    Some((name.trim_end_matches("^{}").into(), id.parse().ok()?))
                })
                .collect(),
        )
    }

    /// Returns the environments that `remote` may serve: `base`, those named in its `saltenv`
    /// option, and one for each remaining ref. A ref whose name is not a valid environment name,
    /// such as `feature/x`, is skipped.
    pub(super) fn environments(&self, remote: &Remote) -> BTreeSet<Environment> {
        let types = remote.options.ref_types.as_deref().unwrap_or(&[RefType::Branch]);
        let prefixes = types
            .iter()
            .map(|kind| if *kind == RefType::Branch { "refs/heads/" } else { "refs/tags/" });

        // A ref that serves `base` or a configured environment does not also become an environment
        // of its own.
        let configured = || remote.options.saltenv.keys().cloned().chain([Environment::base()]);
        let used_refs: Vec<_> = configured()
            .filter_map(|name| Some(self.find(&RefMapping::unfiltered(remote, &name))?.0))
            .collect();
        let unused_refs = || self.0.keys().filter(|name| !used_refs.contains(name));
        let names = prefixes
            .flat_map(|prefix| unused_refs().filter_map(move |name| name.strip_prefix(prefix)));
        names.filter_map(|name| name.parse().ok()).chain(configured()).collect()
    }

    /// Returns the full name and the commit of the first candidate ref of `mapping` that exists.
    /// Branches take precedence over tags.
    pub(super) fn find(&self, mapping: &RefMapping) -> Option<(String, ObjectId)> {
        let full_names =
            |kind| mapping.candidates.iter().map(move |name| format!("refs/{kind}/{name}"));
        full_names("heads")
            .chain(full_names("tags"))
            .find_map(|name| self.0.get(&name).map(|id| (name, *id)))
    }
}

impl RefMapping {
    /// Returns the mapping of `remote` for `environment`, or `None` if the remote's options
    /// (whitelist, blacklist, `disable_saltenv_mapping`) exclude the environment.
    pub(super) fn of(remote: &Remote, environment: &Environment) -> Option<Self> {
        let options = &remote.options;
        let matches_any = |globs: &Vec<String>| {
            globs.iter().any(|glob| Glob::new(glob).matches(environment.as_str()))
        };
        let is_named =
            *environment == Environment::base() || options.saltenv.contains_key(environment);
        let is_served = (is_named || !options.disable_saltenv_mapping)
            && options
                .saltenv_whitelist
                .as_ref()
                .is_none_or(|globs| globs.is_empty() || matches_any(globs))
            && !options.saltenv_blacklist.as_ref().is_some_and(matches_any);
        is_served.then(|| Self::unfiltered(remote, environment))
    }

    /// Returns which ref and which directory of the Git `remote` serve the Salt `environment`, even
    /// if the remote's options exclude that environment.
    fn unfiltered(remote: &Remote, environment: &Environment) -> Self {
        let options = &remote.options;
        let is_base = *environment == Environment::base();

        // The options for this environment override those of the remote.
        let overrides = options.saltenv.get(environment).cloned().unwrap_or_default();
        let root = overrides.root.or(options.root.clone()).unwrap_or_default();
        let mountpoint = overrides
            .mountpoint
            .or(options.mountpoint.clone())
            .unwrap_or_default()
            .replace("salt://", "");
        let explicit_ref = overrides.reference.or(options.base.clone().filter(|_| is_base));

        // The name includes every option that affects the files served.
        let mut name = options.name.as_ref().unwrap_or(&remote.url).clone();
        let details = [
            ("ref", explicit_ref.as_deref().unwrap_or_default()),
            ("root", &root),
            ("mountpoint", &mountpoint),
        ];

        name.extend(
            details
                .iter()
                .filter(|(_, value)| !value.is_empty())
                .map(|(key, value)| format!(" {key}={value}")),
        );

        // Without an explicit ref, `base` uses the default branch, and any other environment the
        // ref of its own name.
        let candidates = match &explicit_ref {
            Some(reference) => vec![reference.clone()],
            None if is_base => vec!["master".into(), "main".into()],
            None => vec![environment.to_string()],
        };
        Self { name, root, mountpoint, candidates, is_explicit: explicit_ref.is_some() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use saltern_config::sources::{RemoteEntry, RemoteOptions};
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

        assert_eq!(served, ["base=heads/main", "dev=heads/dev", "prod=heads/prod"]);
    }

    #[test]
    fn a_branch_that_serves_a_named_environment_serves_no_other() {
        let options = json!([{"base": "prod"}, {"saltenv": [{"test": [{"ref": "dev"}]}]}]);

        let served = served(&remote(options));

        assert_eq!(served, ["base=heads/prod", "main=heads/main", "test=heads/dev"]);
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
    fn disable_saltenv_mapping_leaves_only_base() {
        let served = served(&remote(json!([{"disable_saltenv_mapping": true}])));

        assert_eq!(served, ["base=heads/main"]);
    }

    #[test]
    fn an_item_of_git_pillar_serves_only_its_branch() {
        let entry: RemoteEntry = serde_json::from_value(json!(format!("dev {URL}"))).unwrap();

        assert_eq!(served(&entry.for_pillar().unwrap()), ["dev=heads/dev"]);
    }

    #[test]
    fn an_annotated_tag_resolves_to_its_commit() {
        let tag = ObjectId([1; 20]);
        let commit = ObjectId([2; 20]);

        let refs = Refs::parse(&format!("{tag}\trefs/tags/v1\n{commit}\trefs/tags/v1^{{}}\n"));

        assert_eq!(refs.0, [("refs/tags/v1".to_owned(), commit)].into());
    }
}
