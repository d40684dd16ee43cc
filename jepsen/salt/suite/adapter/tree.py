"""Hides the Python modules for minions that the tests' standard state tree contains.

Without the bridge, a minion cannot run them, and warns about them in every `saltutil.sync_all`.
The modules that a test writes itself are served.
"""

import pathlib
import re
import shutil

import pytest

TREE = pathlib.Path("/src/tests/integration/files/file/base")
HIDDEN = pathlib.Path("/run/hidden-modules")
DIRECTORIES = ["_executors", "_modules", "_states"]
# The tests that expect the names of these modules.
LISTING_TESTS = re.compile(
    r"saltutil/test_modules.py::test_sync_all|FileserverTest::test_dir_list|test_list_master\["
)


def move_modules(source, target):
    target.mkdir(exist_ok=True)
    for name in DIRECTORIES:
        shutil.move(source / name, target / name)


def pytest_sessionstart():
    move_modules(TREE, HIDDEN)


@pytest.fixture(autouse=True)
def modules_for_listing_tests(request):
    if not LISTING_TESTS.search(request.node.nodeid):
        yield
        return

    move_modules(HIDDEN, TREE)
    yield
    move_modules(TREE, HIDDEN)
