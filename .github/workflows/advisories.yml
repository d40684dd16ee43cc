# Checks the dependencies of the main branch and of the latest release for security advisories. An
# advisory can appear without any change to the code, so this runs every day.
name: Advisories

on:
  schedule:
    - cron: "43 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        source: [main, release]
    name: ${{ matrix.source }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0
          persist-credentials: false

      - name: Check out the latest release, if there is one
        if: matrix.source == 'release'
        run: |
          tag=$(git tag --list 'v*' --sort=version:refname | tail -n 1)
          [ -z "$tag" ] || git checkout --detach "$tag"

      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          environment-name: deny
          create-args: cargo-deny

      - name: Check the dependencies, including the OpenSSL that a release contains
        shell: micromamba-shell {0}
        run: cargo deny --locked --all-features check advisories
