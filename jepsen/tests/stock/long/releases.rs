//! Repeats the checks of the quick tests with the older releases of Salt, and takes minions
//! through every fault in each configuration.

use crate::failover::{check_every_fault, check_long_outage};
use crate::fleet::Masters;
use crate::{jobs, keys, plans, promises, reports, silence, states};

/// Defines the module `$name` with a test for each release, which calls `$check` with the release.
macro_rules! for_releases {
    ($name:ident, $check:expr, [$($test:ident: $release:ident),+]) => {
        mod $name {
            use super::*;
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $test() -> anyhow::Result<()> {
                    let check = $check;
                    check(saltern_lab::stock::Release::$release).await
                }
            )+
        }
    };
}

macro_rules! for_older_releases {
    ($name:ident, $check:expr) => {
        for_releases!($name, $check, [salt_3006: V3006, salt_3007: V3007]);
    };
}

macro_rules! for_all_releases {
    ($name:ident, $check:expr) => {
        for_releases!($name, $check, [salt_3006: V3006, salt_3007: V3007, salt_3008: V3008]);
    };
}

for_older_releases!(keys_are_obeyed, keys::check_keys);
for_older_releases!(jobs_run, jobs::check_jobs);
for_older_releases!(killed_jobs_are_interrupted, jobs::check_interruptions);
for_older_releases!(queued_jobs_are_found, silence::check_silent_jobs);
for_older_releases!(states_are_applied, states::check);
for_older_releases!(left_out_sources_are_not_skipped, states::check_left_out_sources);
for_older_releases!(plans_are_applied, plans::check_plans);
for_older_releases!(plans_are_rolled_out, plans::check_rollouts);
for_older_releases!(staged_pillar_is_taken_back, plans::check_staged_pillar);

for_all_releases!(reports_arrive, reports::check);
for_all_releases!(promises_hold, promises::check);
for_all_releases!(faults_with_all_masters, |release| check_every_fault(release, Masters::All));
for_all_releases!(faults_with_a_balancer, |release| check_every_fault(release, Masters::Balanced));
for_all_releases!(faults_in_failover_mode, |release| check_every_fault(release, Masters::Failover));

// Salt 3006 does not sign in again until the master is back, and 3007 can hang when it does.
for_releases!(outages_end_no_minion, check_long_outage, [salt_3008: V3008]);
