"""Generates a substitute for the repository saltstack/salt-test-repo, which the tests of `git` clone.

It has the branches and the file that those tests name. Its commit ids are different.
"""

import os
import pathlib
import subprocess
import tempfile

PATH = "/srv/salt-test-repo.git"


def substitute(module):
    """Makes the tests of `module` clone the generated repository."""
    if not os.path.exists(PATH):
        generate()

    # The tests skip themselves unless the URL's host can be resolved.
    module.TEST_REPO = f"file://localhost{PATH}"


def generate():
    with tempfile.TemporaryDirectory() as directory:

        def git(*arguments):
            identity = ["-c", "user.name=Saltern", "-c", "user.email=saltern@example.org"]
            subprocess.run(["git", *identity, *arguments], cwd=directory, check=True)

        def commit(file_name):
            pathlib.Path(directory, file_name).write_text(f"This is {file_name}.\n")
            git("add", file_name)
            git("commit", "--quiet", "--message", f"Add {file_name}")

        git("init", "--quiet", "--initial-branch", "master")
        commit("LICENSE")
        git("branch", "0.11")
        commit("README")
        git("checkout", "--quiet", "-b", "non-default-branch")
        commit("other")
        git("checkout", "--quiet", "-b", "develop", "master")
        commit("newest")
        git("clone", "--quiet", "--bare", ".", PATH)
