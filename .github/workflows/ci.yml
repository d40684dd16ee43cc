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
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1

      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - name: Install micromamba, with which ops/setup fetches RocksDB and the Cargo tools
        uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none

      - name: Cache the compiled dependencies
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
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
