#!/bin/sh
# Installs and starts the Saltern minion. Keep this script private if it has an enrolment token.
set -eu
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
program=saltern-minion

warn() { echo "saltern bootstrap: $*" >&2; }
fail() { warn "$@"; exit 1; }
has() { command -v "$1" > /dev/null; }

# Some hosts do not execute files in /tmp.
umask 022
mkdir -p /usr/local/lib
work=$(mktemp -d /usr/local/lib/saltern-bootstrap.XXXXXX)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM PIPE

run_script() {
  printf %s "$1" > "$work/script"
  chmod 700 "$work/script"
  "$work/script" < /dev/null || fail "your own user data exited with $?; correct that script"
}

fetch() (
  # The download is not verified yet, so it must not fill the disk. This is 512 MiB or more.
  ulimit -f 1048576
  # The minion will not use a proxy either.
  unset http_proxy all_proxy ALL_PROXY
  if has curl; then
    curl -fgsS --connect-timeout 10 --speed-time 60 -o "$program" "$1"
  elif wget --version > /dev/null 2>&1; then
    wget -nv -t 1 -T 60 --connect-timeout 10 -O "$program" "$1"
  else
    # In some builds of BusyBox, the option -T crashes.
    timeout 300 wget -q -O "$program" "$1"
  fi
)

# Tries each master in turn, for ten minutes.
download() {
  [ -n "$sha256" ] ||
    fail "there is no minion for $(uname -m); add one with 'saltern minion binaries upload'"
  has curl || has wget || fail "neither curl nor wget was found; add one to the image"
  has sha256sum || fail "sha256sum was not found; add it to the image"

  program=$work/saltern-minion
  IFS=. read -r started _ < /proc/uptime
  now=$started
  while [ $((now - started)) -lt 600 ]; do
    for url; do
      if ! fetch "$url/$sha256" < /dev/null; then
        warn "cannot download $url/$sha256"
      elif [ "$(sha256sum < "$program")" != "$sha256  -" ]; then
        warn "the file from $url has the wrong SHA-256"
      else
        chmod 700 "$program"
        return
      fi
    done
    sleep 3
    IFS=. read -r now _ < /proc/uptime
  done
  fail "cannot download the minion from $*; check the network and 'saltern minion binaries'"
}
