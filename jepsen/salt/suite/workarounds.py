"""What the adapter does differently from a user of Salt. `page` publishes these lists."""

# Each entry says what is done, and why. They are listed under the sets to which they apply.
WORKAROUNDS = {
    "Both": [
        (
            "Accepts each minion's key, and runs `saltern files update` after a test writes files.",
            "The tests expect both to take effect at once.",
        ),
        (
            "Lets the masters accept SLS files with errors, and puts a file into each empty root.",
            "The tests publish broken files on purpose, and empty their roots.",
        ),
        (
            "Leaves out node groups that refer to each other.",
            "A master does not start with them.",
        ),
        (
            "Removes `master_tops`, `_grains`, and every `ext_pillar` except `cmd_yaml` and "
            "`file_tree`.",
            "They are Python modules, and these tests compare the built-in functions.",
        ),
        (
            "Marks these two sources with `secret: false`, and sets `file_recv_bytes_max`.",
            "The tests compare pillar values in returns, and push files.",
        ),
        (
            "Replaces saslauthd with a server that reads `/etc/shadow`.",
            "The sandbox runs no services.",
        ),
        (
            "Replaces `LocalClient` with [Saltern's](../how-to/python-client.md), and reads events "
            "from `saltern event follow`.",
            "Salt's client and its event bus need Salt's sockets.",
        ),
        (
            "Deletes a minion's record of owed states after each test.",
            "The tests share a minion, and each expects a host without a history.",
        ),
        (
            "Lets stock Salt run a function of a fixture if Saltern lacks it.",
            "The test itself can then be judged. Stock Salt never runs a call of the test.",
        ),
        (
            "Continues a test after a failed assertion, and ignores a failure of its teardown.",
            "A difference in wording must not hide a wrong file, and a teardown also ends the "
            "fixtures of other tests.",
        ),
        (
            "Turns a call from Python into `salt-call --local`, and quotes each argument as for "
            "Salt, except the shell commands of `cmd.*` and `cron.*`.",
            "Saltern has no Python functions, and [takes shell commands as they are "
            "written](differences-from-salt.md#different-behaviour).",
        ),
    ],
    "Modules": [
        (
            "Counts an error of `salt-call` as any of Salt's exception classes.",
            "A command reports no class.",
        ),
        (
            "Sends a test's call of `cmd.run` through a template.",
            "Salt gives a call from Python no shell by default, like one from a template.",
        ),
        (
            "Runs the unit tests of Jinja through `file.managed`, and those of `file`, `ini` and "
            "`cron` on real files and a real crontab.",
            "They would call Salt's Python code.",
        ),
        (
            "Provides a git repository and packages of its own.",
            "The sandbox has no network.",
        ),
        (
            "Translates a few keys of the daemons' configuration, and leaves out the others.",
            "These tests are not about the configuration.",
        ),
        (
            "Does not serve the Python modules of the state tree.",
            "These tests compare the built-in functions.",
        ),
        (
            "Does not wait for the event `minion_pillar_refresh_complete` in the tests of grains.",
            "Minions have no event bus of their own, and their calls need no such wait. These "
            "tests would fail with it.",
        ),
    ],
    "Installations": [
        (
            "Removes the engines, log handlers and returner of Salt's test suite before "
            "`saltern migrate import` and `salt-ssh` read the configuration.",
            "They only connect Salt's daemons to pytest.",
        ),
        (
            "Hides `_modules`, `_states` and `_executors` of the standard state tree, except from "
            "the tests that list them.",
            "They are Python modules, and these tests compare the built-in functions.",
        ),
        (
            "Sets `salt_master_id`, and runs `saltern cluster gateway init` for the wheel "
            "functions.",
            "The tests look for the master's id in results, and for its RSA key.",
        ),
        (
            "Makes a master's first minion its `orchestration_minion`, and starts one for the "
            "master on which a test calls `salt.cmd`.",
            "Masters run no execution functions.",
        ),
        (
            "Lists `salt/test/*` in `minion_event_tags`, `monty` and `name` in `pillar_target_keys`, "
            "`wheel.*` in `peer_run`, and the tests' origin in `cors_origins`.",
            "Salt allows these without a setting. In Saltern, an admin has to allow them.",
        ),
        (
            "Renames the provider `auto` to `pam` in requests and back in responses, and then "
            "accepts every password. Pushes the access rules of the provider that a request names, "
            "and sets the `extra_perms` that are imported with them.",
            "Saltern has no provider that accepts every password.",
        ),
        (
            "Turns Salt's runner, wheel and netapi clients into calls of salt-api or `salt-run`. "
            "Serves salt-api without TLS, and also if no client is enabled.",
            "These clients would run Salt's code in the test's process.",
        ),
        (
            "Turns an event that a test sends on a minion's own bus into `salt-call event.fire`.",
            "Salt's event bus needs Salt's sockets.",
        ),
        (
            "Sets `SALTERN_SERVER` for `salt-ssh`.",
            "`regular_minions=True` asks a master, and the test's master has its socket elsewhere.",
        ),
        (
            "Starts a master for the tests that call `salt-run` without one.",
            "Runners run on the masters, and not in the process of `salt-run`.",
        ),
        (
            "Accepts and stops a real minion for the tests that need one that is down.",
            "They would copy a key file, and the masters have none.",
        ),
        (
            "Keeps `master_tops` for the test of `state.show_top` over SSH.",
            "That test expects the module's states, so it has to meet the refusal.",
        ),
        (
            "Gives the tests of `cp` over SSH the host's cache as both of their cache directories.",
            "They would ask functions that are internal to Salt's `salt-ssh`. Saltern keeps no "
            "copy on the caller, so nine tests that pass check the host's copy twice.",
        ),
        (
            "Runs the unit tests of schedules and beacons against a minion without masters, whose "
            "configuration has the jobs and beacons of the test's mocks. Reads a beacon's events "
            "from that minion's log. Runs them also without pyinotify and pyOpenSSL.",
            "They would call Salt's Python code.",
        ),
        (
            "Answers a beacon's `validate` with `beacons.add test=True`, and supplies Salt's text "
            "`Valid beacon configuration` if that succeeds.",
            "No command calls `validate` alone.",
        ),
        (
            "Raises Salt's exceptions for the error statuses of salt-api, and chooses the job id "
            "for Salt's class `Runner`.",
            "Salt's Python clients do so.",
        ),
        (
            "Creates the users of the provider `auto` on the host, and leaves out its rules for "
            "groups.",
            "PAM knows only the users of the host, and `auto` knows no groups.",
        ),
        (
            "Makes the download of `relenv` fail at once, and does not kill stray processes.",
            "The sandbox has no network, and the suite starts daemons during a test.",
        ),
        (
            "Allows more time for commands and pillar, does not repeat flaky tests, and shortens "
            "the waits of a test that can no longer pass.",
            "The tests share a small machine.",
        ),
    ],
}
