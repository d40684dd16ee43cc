# Makes a release for a tag, tests it, and publishes it with GitHub Pages. CONTRIBUTING.md lists the
# settings that this needs.
#
# The jobs `build` and `test` run the code of dependencies, so they have neither the key nor the
# permission to publish. Each job fetches artifacts by their ids, because `test` could replace an
# artifact with another of the same name.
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
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container: rust:1.100-bookworm
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false

      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - name: Check that the tag names the version in Cargo.toml
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

      - name: Check that the formats of this version are frozen
        run: ls "jepsen/formats/fixtures/${GITHUB_REF_NAME#v}"

      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none

      - name: Install the security updates of glibc, which the static minion contains
        run: apt-get update && apt-get install --yes libc6-dev

      - name: Compile the programs, and make the unsigned packages and the site
        run: ops/package --out target/package

      - id: upload
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: packages
          path: target/package

  previous:
    needs: build
    runs-on: ubuntu-latest
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}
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

      - id: upload
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: previous
          path: dist.tar

  # This job has a fresh checkout and no compiler. It only reads what `build` has made.
  sign:
    needs: [build, previous]
    runs-on: ubuntu-latest
    environment: release
    container: debian:12
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false

      - name: Install Debian's tools for repositories and signatures
        run: ops/setup --signing

      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.build.outputs.artifact }}
          path: target/package

      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.previous.outputs.artifact }}
          path: target

      - name: Unpack the previous release
        run: |
          mkdir target/dist
          [ ! -s target/dist.tar ] ||
              tar --extract --file target/dist.tar --directory target/dist ./apt ./files ./rpm

      - name: Sign the release
        env:
          KEY: ${{ secrets.RELEASE_KEY }}
          SALTERN_KEY_PASSPHRASE: ${{ secrets.RELEASE_KEY_PASSPHRASE }}
          URL: ${{ vars.RELEASE_URL }}
        run: |
          env -u KEY ops/release --key <(printenv KEY) --url "$URL"
          tar --create --file target/dist.tar --directory target/dist .

      - id: upload
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: dist
          path: target/dist.tar

  test:
    needs: sign
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      # As in ci.yml.
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false

      - name: Let git read the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none

      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.sign.outputs.artifact }}
          path: target

      - name: Test the release
        run: |
          mkdir target/dist
          tar --extract --file target/dist.tar --directory target/dist
          SALTERN_RELEASE=target/dist ops/test release

      - name: Check the dependencies for security advisories
        run: cargo deny --locked --all-features check advisories

  publish:
    needs: [sign, test]
    runs-on: ubuntu-latest
    environment: github-pages
    permissions:
      contents: write
      id-token: write
      pages: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.sign.outputs.artifact }}

      - run: tar --extract --file dist.tar --one-top-level=dist

      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with:
          path: dist

      - uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0

      - name: Attach the packages and the static minions to the tag
        env:
          GH_TOKEN: ${{ github.token }}
          URL: ${{ vars.RELEASE_URL }}
        run: |
          version=${GITHUB_REF_NAME#v}
          fingerprint=$(gpg --show-keys --with-colons dist/saltern.asc | awk -F: '/^fpr:/ { print $10 }')
          {
              echo "[Install Saltern]($URL/docs/how-to/install.html) from the files below, or from"
              echo "the repositories with \`RELEASE_URL=$URL\`. The signing key has the fingerprint"
              echo "\`$fingerprint\`."
              echo
              cat dist/files/CHANGELOG.md
          } >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md \
              dist/apt/pool/*_"$version"_*.deb dist/rpm/packages/*-"$version"-*.rpm \
              dist/files/* dist/saltern.asc dist.tar
