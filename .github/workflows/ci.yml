name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    # The first run compiles every dependency; later runs take them from the cache.
    timeout-minutes: 120
    container:
      # ops/setup expects Debian 12. Tests create network namespaces and mounts, which needs
      # privileges, and they kill processes whose children an init process has to reap.
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4

      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - name: Install micromamba, with which ops/setup fetches RocksDB and the Cargo tools
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none

      - name: Cache the compiled dependencies
        uses: actions/cache@v4
        with:
          path: ~/.cache/saltern/target
          key: target-${{ hashFiles('Cargo.lock') }}
          restore-keys: target-

      - name: Run the lints and the tests
        run: .ci/run

      - name: Lint the code of the tests, and run the seeds that once found a bug
        if: ${{ !cancelled() }}
        run: .ci/run clippy seeds

      # This needs the internet and can fail without a change to the code, so ops/test omits it.
      - name: Check the dependencies for security advisories
        if: ${{ !cancelled() }}
        run: cargo deny --locked check advisories
