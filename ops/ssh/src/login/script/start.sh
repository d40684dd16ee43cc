# Starts the minion on a host, and receives it first if the host does not have it. `mod.rs`
# describes the dialogue with the caller.
#
# The login shell may be csh or fish, and gets this script as one line in single quotes. So every
# command ends with a semicolon, comments have lines of their own, and the code contains no single
# quote, backslash or exclamation mark. It uses only programs that BusyBox has too.

reply() { echo; echo "saltern-login $*"; };
fail() { reply "$@"; exit 1; };

IFS= read -r directory && read -r names || exit 1;

system=$(uname -sm) || fail tool uname;
name=;
for candidate in $names; do
    case "$system" in "Linux ${candidate%-*}") name=$candidate;; esac;
done;
[ -n "$name" ] || fail system "$system";

user=$(id -u) || fail tool id;
case "$user:$directory" in
    0:) directory=/var/lib/saltern/ssh;;
    *:) directory=$HOME/.cache/saltern;;
esac;

# A master on the same host needs to enter /var/lib/saltern, so root does not make parents private.
[ -d "$directory" ] || (
    if [ "$user" = 0 ]; then umask 022; else umask 077; fi;
    mkdir -p "${directory%/*}/" && umask 077 && mkdir -p "$directory";
) || fail write "$directory";

# No other user may be able to replace the program. That depends on the directory itself, and on
# every directory above it, before and after symbolic links are resolved. A user who owns a link on
# the way can change it at any time, so only the resolved path is used after the check. The check
# also lists the directory by its names, because in /tmp such a user can swap it for a link.
[ -h "$directory" ] && fail exposed "$directory";
resolved=$(cd -P "$directory" && pwd -P) || fail exposed "$directory";
exposed=$(
    cd -P "$resolved" || exit 1;
    set -- . "$directory" "$resolved";
    for above in "$directory" "$resolved"; do
        while above=${above%/*}; [ -n "$above" ]; do set -- "$@" "$above"; done;
    done;
    listing=$(QUOTING_STYLE=literal LC_ALL=C ls -ldn "$@") || exit 1;
    printf %s "$listing" | while read -r mode links owner group rest || [ -n "$mode" ]; do
        case "$rest" in
            *" /"*) path=/${rest#*" /"};;
            *) case "$owner:$mode" in "$user":drwx--[-S]---*) continue;; esac;
                echo "$directory";
                break;;
        esac;
        case "$owner" in 0|"$user") ;; *) echo "${path%%" -> "*}"; break;; esac;
        case "$user:$group:$mode" in
            *:l*|*:d????????[tT]*) ;;
            *:d???????w*|0:*:d????w????+) echo "$path"; break;;
            0:0:*) ;;
            0:*:d????w*) echo "$path"; break;;
        esac;
    done;
) || fail exposed "$directory";
[ -z "$exposed" ] || fail exposed "$exposed";

program=$resolved/saltern-minion-$name;
[ -s "$program" ] || (
    for tool in mktemp head sha256sum; do
        command -v "$tool" >/dev/null || fail tool "$tool";
    done;

    # Each login has a file of its own, and only a complete and verified file gets the final name.
    upload=$(mktemp "$resolved/upload.XXXXXX") || fail write "$directory";
    discard() { rm -f "$upload"; };
    trap discard EXIT;
    trap exit HUP INT PIPE TERM;

    reply upload "$name";
    read -r size digest || exit 1;
    head -c "$size" >"$upload" || fail write "$directory";
    case "$(sha256sum <"$upload")" in "$digest "*) ;; *) fail damaged "$directory";; esac;
    sync "$upload" 2>/dev/null;
    chmod 700 "$upload" && mv -f "$upload" "$program" || fail write "$directory";

    # The previous program stays, because a job or another caller may still use it.
    cd "$resolved" || exit 1;
    ls -t | {
        others=;
        while read -r file; do
            case "$file" in
                "saltern-minion-$name") ;;
                saltern-minion-*-*) [ -z "$others" ] || rm -f "$file"; others=yes;;
                upload.??????) find "$file" -mtime +0 -exec rm -f "{}" ";" 2>/dev/null;;
            esac;
        done;
    };
    exit 0;
) || exit 1;

reply start "$directory";
exec "$program" stdio;
