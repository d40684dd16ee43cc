# The words of the transcripts. HOST, SOCKET and DATA hold the address, socket and data directory of masters 1 to 3.
cd "$LAB" || exit
umask 022
export GIT_CONFIG_NOSYSTEM=1 GIT_CONFIG_GLOBAL=/dev/null GIT_TERMINAL_PROMPT=0 GIT_SSL_CAINFO=${DATA[1]}/ca.pem LC_ALL=C no_proxy='*'
export GIT_AUTHOR_NAME=Ada GIT_AUTHOR_EMAIL=ada@example.org GIT_COMMITTER_NAME=Ada GIT_COMMITTER_EMAIL=ada@example.org

# Repeats a command while it meets an election, as an operator would.
again() {
    local code errors=$LAB/errors.$BASHPID
    for _ in $(seq 60); do
        "$@" 2>"$errors" && code=0 || code=$?
        grep -qE 'no quorum|outcome is unknown|(ask|try|use) another master|required voters' "$errors" || break
        sleep 1
    done
    cat "$errors" >&2
    return "$code"
}

saltern() { again command saltern --consistent "$@"; }
token() { saltern token create "$@" >"$LAB/$1.token"; }
# at MASTER WORDS…
at() { SALTERN_SERVER=unix://${SOCKET[$1]} saltern "${@:2}"; }
# as TOKEN WORDS…
as() { SALTERN_SERVER=https://${HOST[2]} SALTERN_TOKEN=$(cat "$LAB/$1.token") saltern --ca-file "$GIT_SSL_CAINFO" "${@:2}"; }
# url TOKEN MASTER [PATH]
url() { echo "https://git:$(cat "$LAB/$1.token")@${HOST[$2]}/git/${3:-files}"; }
# push TOKEN MASTER WORDS…
push() { again git push "$(url "$1" "$2")" "${@:3}"; }
# put PATH LINE…
put() { mkdir -p "$(dirname "$1")" && printf '%s\n' "${@:2}" >"$1"; }
commit() { git add -A && git commit -qm "$1"; }
# submodule PATH URL COMMIT: stages a submodule that is not checked out.
submodule() {
    mkdir -p "$1" && git update-index --add --cacheinfo "160000,$3,$1" &&
        git config -f .gitmodules "submodule.$1.path" "$1" && git config -f .gitmodules "submodule.$1.url" "$2"
}
# Pushes what was changed, and then takes it back.
try() { commit trial && (trap 'git reset -q --hard HEAD~ && git clean -qffd' EXIT; push ci 1 main); }
# everywhere CONTENT WORDS…
everywhere() { for n in 1 2 3; do [ "$(at $n files show "${@:2}")" = "$1" ] || return; done; }
http() { curl -sS --cacert "$GIT_SSL_CAINFO" -w ' status %{http_code}\n' "$@"; }
problems() { saltern doctor --no-local -o ndjson | grep '"sources"'; }
# plan_of WORDS…: makes a plan for minion-1, and prints its id.
plan_of() { saltern plan minion-1 -t 120 "$@" 2>&1 | grep -oPm1 'saltern apply \K\S+'; }
# Has a master read a file with these lines.
configure() { put trial.yaml "$@" && "$MASTER" check --config trial.yaml --data-dir "$LAB/absent"; }
# edit FILE WORD NUMBER: overwrites the number after WORD, and keeps the file's inode and size.
edit() { local text; text=$(sed -E "s/$2[0-9]{4}/$2$3/" "$1") && printf '%s\n' "$text" 1<>"$1"; }
# edit_and_apply ROUNDS: edits a state or the pillar, and applies at once through a random master.
edit_and_apply() {
    local round word output
    for round in $(seq -f %04g "$1"); do
        if ((RANDOM % 2)); then word=state; else word=pillar; fi
        case $word in
            state) edit salt/app.sls state "$round" ;;
            pillar) edit pillar/data.sls pillar "$round" ;;
        esac
        output=$(SALTERN_SERVER=unix://${SOCKET[RANDOM % 3 + 1]} again salt minion-1 state.apply app 2>&1)
        grep -q "$word$round" <<<"$output" || { echo "round $round missed the $word: $output"; return 1; }
    done
}
