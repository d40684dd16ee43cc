"""Says which tests and commands belong to which stage.

A test is named by its binary and its path, as in `real jobs::batch::a_batch_completes`. The
patterns below are globs over such names.

The stage `quick` is what plain `ops/test` runs. It has the unit tests and a fixed sample of the
others. Every test that is not a unit test belongs to the first of the other stages that matches it.
"""

from dataclasses import dataclass
from fnmatch import fnmatchcase


@dataclass(frozen=True)
class Command:
    """A check that is a program of its own, such as a lint."""

    name: str
    arguments: tuple[str, ...]
    # Whether it runs at the lowest priority beside the tests, which often wait.
    in_background: bool = False
    # The reason that is reported if it exits with 69. Without one, that code is a failure.
    unavailable: str | None = None


@dataclass(frozen=True)
class Stage:
    """A part of the full run. It should take at most 40 minutes on two cores."""

    name: str
    description: str
    tests: tuple[str, ...] = ()
    commands: tuple[Command, ...] = ()
    # The level of ops/setup that installs its tools.
    setup: str = "--services"
    # Whether its tests are simulations that are built with .config/sim.toml.
    is_optimised: bool = False
    # Whether a test that cannot run counts as skipped, rather than as failed.
    may_skip: bool = True


# The tests that start clusters, or that take long. All others are unit tests.
SLOW = (
    "access *",
    "real *",
    "sim *",
    "stock *",
    "saltern operator::*",
    "* long::*",
    "*::long::*",
    "* packaged::*",
)

CLIPPY = ("cargo", "clippy", "--locked", "--workspace")

QUICK = Stage(
    "quick",
    "lints, unit tests, a test of each capability, a mix of faults, simulations",
    setup="--tests",
    commands=(
        Command("rustfmt", ("cargo", "fmt", "--all", "--check")),
        # Advisories need the internet, so only the workflows in .github check them.
        Command("deny", ("cargo", "deny", "--locked", "check", "bans", "licenses", "sources")),
        Command("site", ("ops/site",)),
        Command("runner", ("python3", "-B", "jepsen/runner/test_runner.py")),
        Command("clippy", (*CLIPPY, "--", "-D", "warnings"), in_background=True),
    ),
    # None of these may need a tool that only `ops/setup --services` installs.
    tests=(
        # The cluster.
        "real cli::demo::*",
        "real consensus::quorum::a_master_that_missed_*",
        "real consensus::quorum::without_a_quorum_*",
        "real consensus::corruption::damage_to_the_log_*",
        "real consensus::request_ids::a_retry_at_another_master_*",
        "real consensus::data_compatibility::data_directories_*",
        "real members::membership::members_come_and_go_*",
        "real members::backup::a_backup_taken_under_load_*",
        "real members::recovery::*",
        "real members::monitoring::*",
        "real members::drill::a_drill_fails_on_masters_that_drop_returns",
        # Keys, permissions and the interfaces.
        "real security::keys::a_key_is_submitted_*",
        "real security::permissions::signing_out_*",
        "real security::quotas::a_token_or_webhook_*",
        "real cli::api::token_permissions_*",
        "real cli::salt_workflows::scripts_get_one_json_document_*",
        "real cli::everyday::*",
        "real cli::rules::*",
        "real cli::runners::runners_read_and_act_*",
        "real cli::python_runners::*_without_salt",
        "real states::python_on_masters::*_without_salt",
        "access clients::*",
        "saltern operator::schema::*",
        "saltern operator::tutorials::tutorials_work_*",
        # Jobs and minions.
        "real jobs::delivery::whichever_master_dies_*",
        "real jobs::batch::*",
        "real jobs::offline_minions::*",
        "real minions::crashes::mine_data_*",
        "real minions::standby::minions_fail_over_*",
        "real minions::quic::blocked_udp_*",
        "real minions::peers::a_state_waits_*",
        "real minions::upgrade::with_a_real_binary_the_upgrade_keeps_*",
        "stock jobs::a_stock_minion_runs_jobs_*",
        "stock plans::a_mixed_fleet_is_planned_*",
        "real cli::imported::*",
        "real ssh::call::a_highstate_*",
        "real ssh::hardened::a_state_applies_*",
        "real machines::life_cycle::salt_cloud_*",
        # Files and states.
        "real files::sources::directories_and_remotes_*",
        "real states::runs::commands::*",
        "real states::pillar::a_minion_gets_exactly_*",
        "real states::runs::guarded::a_run_is_kept_only_*",
        "real states::runs::kept::*",
        "real states::preview::any_branch_*",
        "real states::rollout_freeze::*",
        "real states::health::*",
        "real cli::packages::packages_are_found_*",
        # Automations and statistics.
        "real cli::events::events_and_webhooks_*",
        "real minions::beacons::a_rule_repairs_*",
        "real minions::schedules::the_schedules_of_a_pillar_*",
        "real jobs::python_returners::a_returner_of_the_tree_*",
        "real cli::recorded::orchestrations_*",
        "real states::rollout::a_failed_check_*",
        "real statistics::command::*",
        # Faults.
        "real consensus::mix::*::jobs_start_once_*",
        "sim seeds::four_seeds_*",
        "sim runs::the_same_seed_*",
    ),
)

STAGES = (
    QUICK,
    Stage(
        "clippy",
        "Clippy for the code of tests and benchmarks",
        setup="--tests",
        commands=(Command("clippy", (*CLIPPY, "--all-targets", "--", "-D", "warnings")),),
    ),
    Stage("mixes", "mixes of faults on real processes", ("real consensus::mix::*",)),
    Stage("everything", "all capabilities at once, under faults", ("real everything::*",)),
    Stage("consensus", "quorum, snapshots, disks, clocks and regions", ("real consensus::*",)),
    Stage(
        "upgrade",
        "builds a made-up next version, and upgrades a cluster to it",
        ("real members::upgrade::*_with_other_code_*",),
    ),
    Stage("members", "membership, backups, recovery, upgrades and drills", ("real members::*",)),
    Stage("minions", "failover, transports, beacons and schedules", ("real minions::*",)),
    Stage("jobs", "jobs, batches, returners and files", ("real jobs::*", "real files::*")),
    Stage("states", "state runs, pillar, orchestrations and rollouts", ("real states::*",)),
    Stage("security", "keys, permissions, quotas and attacks", ("real security::*",)),
    Stage("cli", "the command line, the API and the web UI", ("real cli::*",)),
    Stage("operator", "the commands and tutorials of the documentation", ("saltern operator::*",)),
    Stage("statistics", "statistics, with monitoring systems", ("real statistics::*",)),
    Stage("ssh", "salt-ssh and salt-cloud", ("real ssh::*", "real machines::*")),
    Stage(
        "access",
        "salt-api, LDAP, PAM, single sign-on and third-party clients",
        ("access *",),
        setup="--all",
    ),
    Stage(
        "old-minions",
        "stock minions of each supported release",
        ("stock long::releases::*",),
        setup="--all",
    ),
    Stage("stock", "stock minions", ("stock *",), setup="--all"),
    Stage("clouds", "the drivers for EC2 and OpenStack", ("real long::clouds::*",), setup="--all"),
    Stage(
        "hypervisors",
        "LXC, libvirt and cloud-init, in a throwaway hypervisor",
        (
            "* long::*lxc::*",
            "* long::*virt::*",
            "real long::cloud_init::*",
            "saltern long::the_machines_tutorial_*",
        ),
        setup="--all",
    ),
    Stage(
        "hosts",
        "packages, services and reboots, on throwaway machines",
        ("* long::*machine::*", "real long::install::*"),
        setup="--all",
    ),
    Stage(
        "lockout",
        "throwaway machines that a state run cuts off from their masters",
        ("real long::lockout::*", "real long::lockout_drill::*"),
        setup="--all",
    ),
    Stage(
        "patching",
        "patch runs on throwaway machines, with apt and reboots",
        ("real long::patching::*",),
        setup="--all",
    ),
    Stage("arm", "builds the minion for aarch64, and emulates it", ("real long::arm::*",)),
    Stage("scale", "clusters at full size", ("real long::*",), setup="--all"),
    Stage(
        "seeds",
        "the simulation with the seeds that once found a bug, and with others",
        ("sim seeds::*",),
        setup="--tests",
        is_optimised=True,
    ),
    Stage(
        "planted",
        "the simulation has to find each planted bug",
        ("sim planted::*",),
        setup="--tests",
        is_optimised=True,
    ),
    Stage(
        "long-simulations",
        "simulations with a thousand faults each, and 200 seeds of revisions",
        ("sim long::*",),
        setup="--tests",
        is_optimised=True,
    ),
    Stage(
        "simulations",
        "simulations of files, runs and automations",
        ("sim *",),
        setup="--tests",
        is_optimised=True,
    ),
    Stage(
        "long",
        "comparisons with stock Salt, and the other long tests of single crates",
        ("* long::*", "*::long::*"),
        setup="--all",
    ),
    Stage(
        "salt-suite",
        "Salt's own test suite",
        setup="--all",
        commands=(
            Command(
                "salt-suite",
                ("jepsen/salt/suite/run", "--set", "modules"),
                unavailable="it needs a throwaway machine",
            ),
        ),
    ),
    Stage(
        "salt-installations",
        "Salt's tests of whole installations",
        setup="--all",
        commands=(
            Command(
                "salt-installations",
                ("jepsen/salt/suite/run", "--set", "installations"),
                unavailable="it needs a throwaway machine",
            ),
        ),
    ),
    Stage("release", "builds a release and tests it", ("* packaged::*",), may_skip=False),
)

BY_NAME = {stage.name: stage for stage in STAGES}


def matches(test: str, patterns: tuple[str, ...]) -> bool:
    """Returns whether one of the patterns matches the name `test`."""
    return any(fnmatchcase(test, pattern) for pattern in patterns)


def home_of(test: str) -> Stage | None:
    """Returns the stage that the test belongs to, or `None` if no stage matches a slow test."""
    if not matches(test, SLOW):
        return QUICK

    # Any test of a release needs that release, whatever its binary.
    candidates = (BY_NAME["release"], *STAGES[1:])
    return next((stage for stage in candidates if matches(test, stage.tests)), None)


def select(stage: Stage, tests: list[str]) -> list[str]:
    """Returns those of `tests` that the stage runs."""
    sample = stage.tests if stage is QUICK else ()
    return [test for test in tests if home_of(test) is stage or matches(test, sample)]


def problems(tests: list[str]) -> list[str]:
    """Returns a message for each test that no stage runs, and each pattern that selects no test."""
    messages = [f"no stage runs `{test}`" for test in tests if home_of(test) is None]

    slow_tests = [test for test in tests if matches(test, SLOW)]
    for stage in STAGES:
        selected = select(stage, slow_tests)
        for pattern in stage.tests:
            if not any(fnmatchcase(test, pattern) for test in selected):
                messages.append(f"`{pattern}` selects no test for the stage {stage.name}")

    return messages
