name: Fuzz

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: whole-path, options: --minutes 90 --coverage}
          - {name: planted, options: --minutes 30 --planted}
          - {name: parsers, options: --minutes 60 --parsers}
    name: ${{ matrix.name }}
    container:
      # ops/setup expects Debian 12.
      image: rust:1.100-bookworm
      options: --init
    env:
      SALTERN_FUZZ_DIR: /var/tmp/fuzz
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1

      - name: Install micromamba, with which ops/setup fetches RocksDB
        uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none

      - name: Continue with the corpus of the last run
        uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: /var/tmp/fuzz/corpus
          key: corpus-${{ matrix.name }}-${{ github.run_id }}
          restore-keys: corpus-${{ matrix.name }}-

      - name: Run the fuzzers
        run: jepsen/fuzz ${{ matrix.options }}

      - name: Keep the findings, the logs and the coverage
        if: ${{ !cancelled() }}
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: fuzz-${{ matrix.name }}
          path: |
            /var/tmp/fuzz/findings
            /var/tmp/fuzz/logs
            /var/tmp/fuzz/coverage.txt
