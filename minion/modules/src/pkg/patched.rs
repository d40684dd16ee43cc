//! The state `pkg.patched`, which installs updates in exactly the versions that its check has
//! shown (ADR 150).
//!
//! Without `planned`, the check selects the pending updates and resolves them into a transaction.
//! With `planned`, it rebuilds the transaction from the changes of such an earlier check.
//!
//! **Invariants.** Either way, the transaction comes from [`Resolver::simulate`], which refuses to
//! downgrade a package, to override a hold and to remove the running kernel. The package manager is
//! never asked to remove anything. So `planned` can permit a removal, but cannot cause one.

use super::provider::{PackageProvider, Versions};
use super::requested::package_name;
use super::update_provider::{Simulation, Transaction, one_line};
use super::{
    available_versions, difference, inventory, is_newer_than_all, kernel, provider, refresh_record,
    rpm, states, version_of,
};
use crate::validate::checked_word;
use crate::{
    Args, ArgumentError, Change, CheckOutcome, CheckResult, FunctionError, Host, HostMut,
    StateResult,
};
use saltern_wire::packages::InstalledPackage;
use saltern_wire::target::Glob;
use saltern_wire::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The content of the argument `planned`.
#[derive(Default)]
struct Planned {
    /// The new versions of the packages that were installed when the plan was made.
    upgrades: Versions,
    /// The versions of the packages that were not.
    dependencies: Versions,
    /// The name and version of each package that may disappear.
    removals: BTreeSet<(String, String)>,
}

/// The facts about a host that decide which transactions are allowed on it.
struct Resolver<'a> {
    host: &'a Host,
    args: &'a Args,
    provider: &'static dyn PackageProvider,
    packages: Vec<InstalledPackage>,
    installed: Versions,
    /// The packages that must not change, each with the reason, such as "is on hold".
    blocked: BTreeMap<String, &'static str>,
    running_kernel: String,
}

/// Checks the `pkg.patched` state.
pub(super) fn patched(host: &Host, args: &Args) -> CheckResult {
    let planned = args.get("planned").map(Planned::parse).transpose()?;
    let is_security_only = args.flag("security", false)?;
    let only = args.get("only").map(|_| args.items("only")).transpose()?;

    let provider = provider(host)?;
    provider.check_patchable(host, args)?;
    if args.flag("refresh", planned.is_none())? {
        refresh_record::refresh_strictly(host, args)?;
    }

    let mut resolver = Resolver::new(host, args)?;
    let (transaction, mut warnings) = match &planned {
        Some(planned) => (resolver.follow_plan(planned)?, Vec::new()),
        None => resolver.resolve(resolver.select(is_security_only, only.as_deref())?)?,
    };

    let left_out = match warnings.len() {
        0 => String::new(),
        count => format!(", except for {count} that must be left out"),
    };
    if planned.is_none()
        && let Some(updater) = provider.automatic_updater(host)?
    {
        warnings.push(format!(
            "{updater} is enabled, so this host also installs updates that no plan has shown; \
             turn it off"
        ));
    }

    if transaction.install.is_empty() {
        let comment = format!("No updates to install{left_out}");
        if warnings.is_empty() {
            return CheckOutcome::in_sync(comment);
        }

        // Only a change can carry warnings, so this is one that does nothing.
        let result = StateResult { warnings, ..StateResult::unchanged(comment) };
        return Ok(CheckOutcome::NeedsChange(Change::new(result.clone(), |_| Ok(result))));
    }

    let names = transaction.install.keys().map(String::as_str);
    let kernels = Vec::from_iter(names.filter(|name| provider.is_kernel_image(name)));
    kernel::check_boot_space(host, &kernels)?;

    let comment = format!("Updates would be installed{left_out}");
    let predicted = StateResult::new(comment, resolver.changes(&transaction));
    let args = args.clone();
    let outcome = CheckOutcome::needs_change(predicted, move |host| {
        let comment = format!("Updates were installed{left_out}");
        let mut result = states::transaction(host, comment, || apply(host, &transaction, &args))?;

        // dnf may have imported a repository's key, which no plan shows.
        if let Value::Object(changes) = &mut result.changes {
            changes.shift_remove(rpm::KEY_PACKAGE);
        }
        Ok(result)
    })?;
    Ok(outcome.map_result(move |result| StateResult { warnings: warnings.clone(), ..result }))
}

/// Runs `transaction`. Fails unless the package database has its versions afterwards, and has lost
/// no other package.
fn apply(host: &HostMut, transaction: &Transaction, args: &Args) -> Result<(), FunctionError> {
    let before = inventory(host)?;
    provider(host)?.apply(host, transaction, args)?;
    let after = inventory(host)?;

    // The package manager resolves the request again, possibly after waiting for another one.
    let lost = describe(before.installed.iter().filter(|(name, _)| {
        !after.installed.contains_key(*name)
            && !transaction.remove.iter().any(|(removed, _)| removed == *name)
    }));
    if !lost.is_empty() {
        return Err(FunctionError::Failed(format!(
            "{lost} disappeared during the update, which the check had not shown; see the package \
             manager's log"
        )));
    }

    let missing = describe(transaction.install.iter().filter(|(name, version)| {
        !split_versions(version_of(&after.installed, name)).contains(version.as_str())
    }));
    if missing.is_empty() {
        return Ok(());
    }
    Err(FunctionError::Failed(format!(
        "the package manager reported success, but has not installed {missing}; check its \
         configuration and its log"
    )))
}

impl Planned {
    /// Parses changes of the form `{name: {old, new}}`. Fails if they have another form, or if the
    /// package manager could take a name or a version for something else.
    fn parse(changes: &Value) -> Result<Self, ArgumentError> {
        let malformed = |value: &Value| {
            ArgumentError(format!(
                "argument planned must map each package to the strings old and new, with at most \
                 one new version, but has {value}; pass the changes of a dry run"
            ))
        };

        let mut planned = Self::default();
        for (name, change) in changes.as_object().ok_or_else(|| malformed(changes))? {
            let name = package_name(name)?;
            let old = split_versions(change["old"].as_str().ok_or_else(|| malformed(change))?);
            let new = split_versions(change["new"].as_str().ok_or_else(|| malformed(change))?);

            let list =
                if old.is_empty() { &mut planned.dependencies } else { &mut planned.upgrades };
            for version in new.difference(&old) {
                let version = checked_word("a version", version, ".+-_:~^")?;
                if list.insert(name.clone(), version).is_some() {
                    return Err(malformed(change));
                }
            }

            let removed = old.difference(&new);
            planned.removals.extend(removed.map(|version| (name.clone(), (*version).to_owned())));
        }
        Ok(planned)
    }
}

impl<'a> Resolver<'a> {
    fn new(host: &'a Host, args: &'a Args) -> Result<Self, FunctionError> {
        let provider = provider(host)?;
        let packages = provider.packages(host)?;

        // A hold can also keep a package from being installed. dnf cannot list holds without its
        // plugin, and a hold with a condition is left to the package manager.
        let mut holds = provider.holds(host).unwrap_or_default();
        holds.retain(|_, condition| condition.is_empty());
        let held = packages.iter().filter(|package| package.is_held);
        let held = held.map(|held| provider.qualified_name(host, &held.name, &held.architecture));
        let blocked = held.chain(holds.into_keys()).map(|name| (name, "is on hold")).collect();

        let installed = provider.inventory(host)?.installed;
        let running_kernel = kernel::running_release(host)?;
        Ok(Self { host, args, provider, packages, installed, blocked, running_kernel })
    }

    /// Returns the pending updates that the state asks for. `only` has globs for the names of
    /// packages or of their sources.
    ///
    /// Fails if the updates are unknown, or if the security updates cannot be told from the others.
    fn select(
        &self,
        is_security_only: bool,
        only: Option<&[String]>,
    ) -> Result<Versions, FunctionError> {
        if is_security_only {
            self.provider.check_security_source(self.host)?;
        }

        let is_named = |name: &str| {
            only.is_none_or(|globs| globs.iter().any(|glob| Glob::new(glob).matches(name)))
        };
        let by_source = self.packages.iter().filter(|package| is_named(&package.source));
        let by_source = BTreeSet::from_iter(by_source.map(|package| &package.name));

        let mut selected = Versions::new();
        for update in self.provider.updates(self.host, &self.packages)? {
            let name = self.provider.qualified_name(self.host, &update.name, &update.architecture);
            let is_installed_named =
                is_named(&name) || is_named(&update.name) || by_source.contains(&update.name);
            let name = update.successor.unwrap_or(name);
            if !is_installed_named && !is_named(&name) {
                continue;
            }

            if is_security_only && update.is_security.is_none() {
                return Err(FunctionError::Failed(format!(
                    "cannot tell whether {name} {} is a security update, because no repository of \
                     this host marks those; add the security repository, or install all updates",
                    update.version
                )));
            }
            if !is_security_only || update.is_security == Some(true) {
                // Of several versions of a successor, the one that no lock blocks comes first.
                selected.entry(name).or_insert(update.version);
            }
        }
        Ok(selected)
    }

    /// Returns a transaction with as many of `updates` as are allowed, and a warning for each of
    /// the others.
    fn resolve(&mut self, updates: Versions) -> Result<(Transaction, Vec<String>), FunctionError> {
        for name in self.provider.deferred(self.host, &updates)? {
            self.blocked.entry(name).or_insert("has a phased update that is not due on this host");
        }

        let mut left_out = BTreeMap::new();
        let mut candidates = Vec::new();
        for (name, version) in updates {
            if let Some(reason) = self.objection_to(&name, &version) {
                left_out.insert((name, version), reason);
            } else {
                candidates.push((name, version));
            }
        }

        // Usually all updates fit together, and one simulation is enough. Otherwise bisect, so that
        // one broken update does not hold up the rest.
        let mut transaction = Transaction::default();
        let mut groups = Vec::from_iter((!candidates.is_empty()).then_some(&candidates[..]));
        while let Some(group) = groups.pop() {
            let mut install = transaction.install.clone();
            install.extend(group.iter().cloned());
            match (self.simulate(&install)?, group) {
                (Simulation::Possible(larger), _) => transaction = larger,
                (Simulation::Impossible(reason), [update]) => {
                    left_out.insert(update.clone(), reason);
                }
                (Simulation::Impossible(_), _) => {
                    let (first, second) = group.split_at(group.len() / 2);
                    groups.extend([second, first]);
                }
            }
        }

        // An update that is impossible alone may have come along with a later one.
        left_out.retain(|(name, version), _| transaction.install.get(name) != Some(version));
        let warnings = Vec::from_iter(left_out.iter().map(|((name, version), reason)| {
            format!("the update of {name} to {version} is left out: {reason}")
        }));
        Ok((transaction, warnings))
    }

    /// Returns the transaction for the part of `planned` that is still to do.
    ///
    /// Fails if a version is no longer available or allowed, or if it needs a change that the plan
    /// does not have.
    fn follow_plan(&self, planned: &Planned) -> Result<Transaction, FunctionError> {
        let refusal = |reason: String| {
            FunctionError::Failed(format!(
                "cannot install the planned updates: {reason}; make a new plan"
            ))
        };

        let install = self.remaining(planned)?;
        if install.is_empty() {
            return Ok(Transaction::default());
        }

        // Look for holds first, because dnf hides the versions that a hold excludes.
        if let Some(reason) = install.iter().find_map(|(name, new)| self.objection_to(name, new)) {
            return Err(refusal(reason));
        }

        // dnf would refresh an expired index here, and skip a repository that it cannot reach.
        let settings = vec!["*.metadata_expire=-1", "*.skip_if_unavailable=0"];
        let args = self.args.clone().with("setopt", settings);
        let names = Vec::from_iter(install.keys().cloned());
        let offers = available_versions(self.host, &names, &args)?;
        let gone = describe(install.iter().filter(|(name, version)| {
            offers.get(*name).is_none_or(|offer| !offer.versions.contains(version))
        }));
        if !gone.is_empty() {
            return Err(refusal(format!("the host's repositories no longer offer {gone}")));
        }

        let transaction = match self.simulate(&install)? {
            Simulation::Possible(transaction) => transaction,
            Simulation::Impossible(reason) => return Err(refusal(reason)),
        };

        let added = describe(transaction.install.iter().filter(|(name, version)| {
            install.get(*name).or(planned.dependencies.get(*name)) != Some(version)
        }));
        if !added.is_empty() {
            return Err(refusal(format!("they now also need {added}")));
        }

        let removed = transaction.remove.difference(&planned.removals);
        let removed = describe(removed.map(|(name, version)| (name, version)));
        if !removed.is_empty() {
            return Err(refusal(format!("they would now also remove {removed}")));
        }
        Ok(transaction)
    }

    /// Returns the versions in `planned`, except for the packages that have been upgraded or
    /// removed since, and for the dependencies that only those needed.
    fn remaining(&self, planned: &Planned) -> Result<Versions, FunctionError> {
        let mut upgrades = planned.upgrades.clone();
        upgrades.retain(|name, new| self.installed.contains_key(name) && self.is_newer(name, new));
        let mut dependencies = planned.dependencies.clone();
        dependencies.retain(|name, new| self.is_newer(name, new));

        let is_installed = |(name, version): &(String, String)| {
            split_versions(version_of(&self.installed, name)).contains(version.as_str())
        };
        let is_as_planned =
            upgrades.len() == planned.upgrades.len() && planned.removals.iter().all(is_installed);
        if is_as_planned || dependencies.is_empty() {
            upgrades.extend(dependencies);
            return Ok(upgrades);
        }

        // A new package that obsoletes an installed one is an upgrade under another name.
        let mut obsoleted = planned.removals.iter().filter(|removal| is_installed(removal));
        if obsoleted.any(|(name, _)| !planned.upgrades.contains_key(name)) {
            for (name, version) in &dependencies {
                let alone = Versions::from([(name.clone(), version.clone())]);
                match self.simulate(&alone)? {
                    Simulation::Possible(transaction) if transaction.remove.is_empty() => {}
                    Simulation::Possible(_) | Simulation::Impossible(_) => upgrades.extend(alone),
                }
            }
        }
        if upgrades.is_empty() {
            return Ok(upgrades);
        }

        if let Simulation::Possible(needed) = self.simulate(&upgrades)? {
            dependencies.retain(|name, _| needed.install.contains_key(name));
        }
        upgrades.extend(dependencies);
        Ok(upgrades)
    }

    /// Asks the package manager for the transaction that installs `install`. One that breaks a rule
    /// of this state counts as impossible.
    fn simulate(&self, install: &Versions) -> Result<Simulation, FunctionError> {
        let transaction = match self.provider.simulate(self.host, install, self.args)? {
            Simulation::Possible(transaction) => transaction,
            Simulation::Impossible(reason) => {
                return Ok(Simulation::Impossible(one_line(&reason)));
            }
        };

        let skipped = install
            .iter()
            .filter(|(name, version)| transaction.install.get(*name) != Some(version))
            .map(|(name, version)| format!("the package manager would skip {name} {version}"));
        let installed = transaction.install.iter();
        let removed = transaction.remove.iter();
        let objection = skipped
            .chain(installed.filter_map(|(name, version)| self.objection_to(name, version)))
            .chain(removed.filter_map(|(name, version)| self.objection_to_removal(name, version)))
            .next();
        Ok(objection.map_or(Simulation::Possible(transaction), Simulation::Impossible))
    }

    /// Returns the reason why `version` of the package `name` must not be installed, if any.
    fn objection_to(&self, name: &str, version: &str) -> Option<String> {
        if !self.is_newer(name, version) {
            return Some(format!("{name} would be downgraded to {version}"));
        }
        self.blocked.get(name).map(|reason| format!("{name} {reason}"))
    }

    /// Returns the reason why `version` of the package `name` must not be removed, if any.
    fn objection_to_removal(&self, name: &str, version: &str) -> Option<String> {
        if kernel::is_part_of(&self.running_kernel, name, version) {
            return Some(format!("{name} {version} would be removed, but is the running kernel"));
        }
        self.blocked.get(name).map(|reason| format!("{name} would be removed, but {reason}"))
    }

    /// Returns whether `version` is newer than every installed version of the package `name`.
    fn is_newer(&self, name: &str, version: &str) -> bool {
        let installed = self.installed.get(name);
        installed.is_none_or(|old| is_newer_than_all(self.provider.scheme(), version, old))
    }

    /// Returns the changes that `transaction` would make.
    fn changes(&self, transaction: &Transaction) -> Map {
        let mut after = self.installed.clone();
        for (name, removed) in &transaction.remove {
            let kept = version_of(&after, name).split(',').filter(|version| version != removed);
            let kept = Vec::from_iter(kept).join(",");
            after.insert(name.clone(), kept);
        }

        for (name, version) in &transaction.install {
            let versions = after.entry(name.clone()).or_default();
            *versions = if transaction.alongside.contains(name) && !versions.is_empty() {
                format!("{versions},{version}")
            } else {
                version.clone()
            };
        }
        difference(&self.installed, &after)
    }
}

/// Splits the comma-separated versions of one package. An empty string has none.
fn split_versions(versions: &str) -> BTreeSet<&str> {
    versions.split_terminator(',').collect()
}

/// Returns names and versions as a list for a message, such as `bash 5.2-1, sed 4.9-1`.
fn describe<'a>(packages: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    Vec::from_iter(packages.map(|(name, version)| format!("{name} {version}"))).join(", ")
}
