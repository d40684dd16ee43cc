//! Decides which findings of a conversion count against the hosts in `saltern migrate assess`.
//!
//! An unsupported key counts against every host if it affects states or pillar, because rendering
//! the tree may not reveal the difference. All other findings are reported for the installation.

use super::Conversion;
use saltern_config_loader::salt::Role;
use saltern_wire::master_options;
use saltern_wire::migration::{FindingKind, ServedTrees};

/// The keys of a master or a minion that affect states or pillar, in addition to those in
/// [`master_options::names`].
const FOR_RENDERING: &str = "
    decrypt_pillar exclude_ext_pillar ext_pillar file_roots git_pillar gitfs_remotes master_tops
    master_tops_first pillar_opts pillar_roots use_yamlloader_old";

/// The keys with which a minion decides its grains, and how its states run.
const FOR_MINIONS: &str = "
    cmd_safe disable_modules disable_states grains grains_blacklist grains_deep_merge grains_dirs
    module_dirs module_executors providers render_dirs skip_grains snapper_states states_dirs
    sudo_user user whitelist_modules whitelist_state_modules";

impl Conversion {
    /// Adds the findings about a configuration of this `role` to `served`.
    pub fn add_to_assessment(&self, role: Role, served: &mut ServedTrees) {
        for finding in self.unsupported() {
            let key = finding.key.split(':').next().unwrap_or_default();
            let is_in = |keys: &str| keys.split_whitespace().any(|one| one == key);

            // Salt serves nothing from a missing directory either.
            let affects_hosts = (is_in(FOR_RENDERING) && !finding.key.ends_with(":missing"))
                || master_options::names().any(|name| name == key)
                || (role == Role::Minion && is_in(FOR_MINIONS));

            served.lacks_files |= key == "fileserver_backend";
            let list = if affects_hosts { &mut served.host_findings } else { &mut served.findings };
            list.push(finding.in_assessment(FindingKind::Refused));
        }
        served.findings.extend(self.differences());
    }
}
