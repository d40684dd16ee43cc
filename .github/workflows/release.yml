# Makes a release for a tag, tests it, and publishes it with GitHub Pages. CONTRIBUTING.md lists the
# settings that this needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

# Each release builds on the one before it.
concurrency: release

defaults:
  run:
    shell: bash

env:
  GH_REPO: ${{ github.repository }}

jobs:
  previous:
    runs-on: ubuntu-latest
    steps:
      - name: Fetch the previous release, whose packages stay in the repositories
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          tag=$(gh release list --exclude-drafts --json tagName,publishedAt \
              --jq 'max_by(.publishedAt).tagName // empty')
          if [ -n "$tag" ]; then
              gh release download "$tag" --pattern dist.tar
          else
              touch dist.tar
          fi

      - uses: actions/upload-artifact@v4
        with:
          name: previous
          path: dist.tar

  build:
    needs: previous
    runs-on: ubuntu-latest
    environment: release
    timeout-minutes: 240
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - name: Check that the tag names the version in Cargo.toml
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

      - name: Check that the formats of this version are frozen
        run: ls "jepsen/formats/fixtures/${GITHUB_REF_NAME#v}"

      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none

      - name: Install the security updates of glibc, which the static minion contains
        run: apt-get update && apt-get install --yes libc6-dev

      - name: Compile the programs
        run: ops/deploy/build

      - uses: actions/download-artifact@v4
        with:
          name: previous
          path: target

      - name: Make and sign the release
        env:
          KEY: ${{ secrets.RELEASE_KEY }}
          SALTERN_KEY_PASSPHRASE: ${{ secrets.RELEASE_KEY_PASSPHRASE }}
          URL: ${{ vars.RELEASE_URL }}
        run: |
          mkdir target/dist
          [ ! -s target/dist.tar ] ||
              tar --extract --file target/dist.tar --directory target/dist ./apt ./files ./rpm
          env -u KEY ops/release --key <(printenv KEY) --url "$URL" --built target/release
          tar --create --file target/dist.tar --directory target/dist .

      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist.tar

  # The tests install many tools, so they run in a job that does not have the key.
  test:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      # As in ci.yml.
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4

      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none

      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: target

      - name: Test the release
        run: |
          mkdir target/dist
          tar --extract --file target/dist.tar --directory target/dist
          SALTERN_RELEASE=target/dist ops/test release

      - name: Check the dependencies for security advisories
        run: cargo deny --locked --all-features check advisories

  publish:
    needs: test
    runs-on: ubuntu-latest
    environment: github-pages
    permissions:
      contents: write
      id-token: write
      pages: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist

      - run: tar --extract --file dist.tar --one-top-level=dist

      - uses: actions/upload-pages-artifact@v3
        with:
          path: dist

      - uses: actions/deploy-pages@v4

      - name: Keep the files with the tag
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file dist/files/CHANGELOG.md \
              dist.tar dist/saltern.asc dist/files/*
