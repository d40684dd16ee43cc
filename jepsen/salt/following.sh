# Functions for the scripts that follow a page of the documentation on throwaway machines.
#
# The script sets `here` to this directory, and PRELUDE to code that runs before each command. Its
# working directory has one directory for each host, which `machine … serve` watches.

# The longest wait for a command or a condition, which is enough for a busy machine.
readonly WAIT_S=600

fail() { echo "${0##*/}: $1" >&2; exit 1; }
step() { echo "== $1 (after $SECONDS s)"; }

# on HOST CODE: runs CODE as root on HOST, and prints its output. Ends the script if CODE fails.
on() {
  local request deadline=$((SECONDS + WAIT_S))
  request=$(mktemp "$1/XXXXXXXX")
  printf 'set -e\n%s\n%s\n' "$PRELUDE" "$2" > "$request"
  mv "$request" "$request.sh"
  until [ -e "$request.code" ]; do
    ((SECONDS < deadline)) || fail "$1 did not finish: $2"$'\n'"$(tail -n 30 "$request.out")"
    sleep 0.2
  done
  [ "$(< "$request.code")" = 0 ] || fail "this failed on $1: $2"$'\n'"$(< "$request.out")"
  cat "$request.out"
}

# expect HOST CODE PATTERN: checks that the output of CODE matches the regular expression PATTERN.
expect() {
  local output
  output=$(on "$1" "$2")
  [[ $output =~ $3 ]] || fail "on $1, \`$2\` did not print $3, but: $output"
}

# wait_for HOST CODE PATTERN: repeats CODE until its output matches PATTERN.
wait_for() {
  on "$1" "pattern=${3@Q}
    until [[ \$($2 2>&1 | tee /tmp/last) =~ \$pattern ]]; do cat /tmp/last; sleep 1; done" > /dev/null
}

# block PAGE TEXT: prints the first code block of PAGE that contains TEXT. Of a `console` block, it
# prints only the commands. The file `followed` records the use of the block.
block() {
  awk -v page="$1" -v text="$2" '
    /^ *```$/ && index(code, text) { printf "%s", code; print page, NR >> "followed"; found = 1; exit }
    /^ *```/ { kind = $1; code = ""; next }
    kind != "```console" || sub(/^ *\$ /, "") { code = code $0 "\n" }
    END { exit !found }' "$here/../../ops/docs/$1.md" || fail "$1.md has no block with \`$2\`"
}

# follow HOST PAGE TEXT [EDIT]: runs a block on HOST, after applying the sed script EDIT to it.
follow() {
  local code
  code=$(block "$2" "$3" | sed -E "${4:-}")
  on "$1" "$code"
}

# expect_followed PAGE: checks that every code block of PAGE has been used.
expect_followed() {
  local skipped
  skipped=$(awk -v page="$1" '/^ *```$/ { print page, NR }' "$here/../../ops/docs/$1.md" |
    grep -vxFf followed || true)
  [ -z "$skipped" ] || fail "no step runs the blocks that end at these lines: $skipped"
}
