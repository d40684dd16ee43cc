# Starts the minion on a host, and receives it first if the host does not have it. `mod.rs`
# describes the dialogue with the caller.
#
# The login shell may be csh or fish, and gets this script as one line in single quotes. So every
# command ends with a semicolon, comments have lines of their own, and the code contains no single
# quote, backslash or exclamation mark. It uses only programs that BusyBox has too.

reply() { echo; echo "saltern-login $*"; };
fail() { reply "$@"; exit 1; };

# The mode is `plain`, `wait` or `terminal`. In the last two, the caller waits for `ready`.
login=$1;
[ "$login" = terminal ] && { stty raw -echo -iexten || fail tool stty; };
[ "$login" = plain ] || reply ready;

# A password that sudo has not read must never be taken for a directory.
read -r action || exit 1;
case "$action" in keep|replace) ;; *) exit 1;; esac;
IFS= read -r wanted && read -r names && IFS= read -r search && read -r mask || exit 1;

system=$(uname -sm) || fail tool uname;
name=;
for candidate in $names; do
    case "$system" in "Linux ${candidate%-*}") name=${candidate%:*}; bytes=${candidate##*:};; esac;
done;
[ -n "$name" ] || fail system "$system";

user=$(id -u) || fail tool id;

# Enters `directory`, and sets `exposed` to a path through which another user could replace the
# program. The check covers the directory and every directory above it, before and after symbolic
# links are resolved. It lists the directory both as `.` and by its paths, because in /tmp another
# user can swap it for a link. Only relative paths are used afterwards: that user can change a link
# on the way, or take the name in /tmp when another login has removed the directory.
inspect() {
    exposed=$directory;
    [ -h "$directory" ] && return;
    cd -P "$directory" 2>/dev/null && resolved=$(pwd -P) || return;
    exposed=$(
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
    ) || exposed=$directory;
};

# Makes `directory` ready for the program, or returns 1 if the next one should be tried. Raises
# `made` to the number of directories that were missing, and sets `cached` if the program is there.
#
# Another login may remove the directory at any time, during a wipe or after finding `noexec`. The
# directory then seems exposed or unwritable, so in both cases the function returns 2 to ask for a
# retry, except in the `last` attempt.
prepare() {
    missing=0;
    above=$directory;
    until [ -z "$above" ] || [ -d "$above" ]; do
        missing=$((missing + 1));
        case "$above" in */*) above=${above%/*};; *) above=;; esac;
    done;
    [ "$missing" -le "$made" ] || made=$missing;

    # A master on the same host needs to enter /var/lib/saltern, so root does not make parents
    # private. A full disk is no reason to try the next directory, because the data of earlier calls
    # would be lost.
    [ "$missing" = 0 ] || problem=$(
        exec 2>&1;
        export LC_ALL=C;
        if [ "$user" = 0 ]; then umask 022; else umask 077; fi;
        mkdir -p "${directory%/*}/" && umask 077 && mkdir -p "$directory";
    ) || {
        case "$wanted:$problem" in
            /*|*"No space"*|*[Qq]"uota exceeded"*) echo "$problem" >&2; fail write "$directory";;
        esac;
        return 1;
    };

    # Another user may have created a fallback directory first, such as the one in /tmp.
    inspect;
    [ -z "$exposed" ] || [ "$attempt" = last ] || return 2;
    [ -z "$exposed" ] || { [ -n "$tried" ] || fail exposed "$exposed"; return 1; };

    program=./saltern-minion-$name;
    cached=;
    set -- $(unset BLOCK_SIZE LS_BLOCK_SIZE; LC_ALL=C ls -Lln "$program" 2>/dev/null);
    [ "$action" = keep ] && [ "$5" = "$bytes" ] && { cached=yes; return 0; };

    for tool in mktemp head sha256sum; do
        command -v "$tool" >/dev/null || fail tool "$tool";
    done;

    # Running an empty file gives 126 only where programs are not allowed.
    probe=$(mktemp ./saltern-upload.XXXXXX) || {
        [ "$attempt" = last ] || return 2;
        fail write "$directory";
    };
    chmod 700 "$probe";
    "$probe" 2>/dev/null </dev/null;
    status=$?;
    rm -f "$probe";
    [ "$status" = 126 ] && { rm -f "$program"; return 1; };

    # A wipe removes the directory only if this file is in it. The file holds the number of parent
    # directories to remove as well.
    [ "$made" = 0 ] || echo "$((made - 1))" >>saltern-created;
    return 0;
};

case "$user:$wanted" in
    0:) set -- /var/lib/saltern/ssh /usr/local/lib/saltern-ssh /opt/saltern-ssh /run/saltern-ssh;;
    *:) set -- "$HOME/.cache/saltern";
        for above in /var/tmp /tmp /dev/shm; do set -- "$@" "$above/saltern-$user"; done;;
    *) set -- "$wanted";;
esac;

found=;
tried=;
for directory in "$@"; do
    made=0;
    for attempt in 1 2 3 4 5 6 7 last; do
        prepare;
        case "$?" in 0) found=yes; break;; 1) break;; esac;
    done;
    [ -z "$found" ] || break;

    tried="${tried:+$tried, }$directory";
    while [ "$made" -gt 0 ] && rmdir "$directory" 2>/dev/null; do
        directory=${directory%/*};
        made=$((made - 1));
    done;
done;
[ -n "$found" ] || fail noexec "$tried";

[ -n "$cached" ] || (
    # Each login has a file of its own, and only a complete and verified file gets the final name.
    upload=$(mktemp ./saltern-upload.XXXXXX) || fail write "$directory";
    discard() { rm -f "$upload"; };
    trap discard EXIT;
    trap exit HUP INT PIPE TERM;

    reply upload "$name";
    read -r size digest || exit 1;
    reply ready;
    head -c "$size" >"$upload" || fail write "$directory";
    case "$(sha256sum <"$upload")" in "$digest "*) ;; *) fail damaged "$directory";; esac;
    sync "$upload" 2>/dev/null;
    chmod 700 "$upload" && mv -f "$upload" "$program" || fail write "$directory";

    # The previous program stays, because a job or another caller may still use it. Only a name
    # with an id of 16 or more digits is that of an upload. Other files may belong to the operator.
    ls -t | {
        others=;
        four="[0-9a-f][0-9a-f][0-9a-f][0-9a-f]";
        id=$four$four$four$four;
        while read -r file; do
            case "$file" in
                "saltern-minion-$name") ;;
                saltern-minion-*.*) ;;
                saltern-minion-*-$id*) [ -z "$others" ] || rm -f "$file"; others=yes;;
                saltern-upload.??????) find "$file" -mtime +0 -exec rm -f "{}" ";" 2>/dev/null;;
            esac;
        done;
    };
    exit 0;
) || exit 1;

# States are written for a Bourne shell, whatever the login shell is.
case "${SHELL##*/}" in sh|bash|dash|ash|ksh|ksh93|mksh|zsh) ;; *) export SHELL=/bin/sh;; esac;

# The minion passes these on to its commands. As in Salt, the shell expands `set_path`.
[ -z "$search" ] || { eval "SALTERN_SSH_PATH=$search" </dev/null; export SALTERN_SSH_PATH; };
[ -z "$mask" ] || export SALTERN_SSH_UMASK="$mask";

# From here on, only the minion may write to standard output, or to a terminal.
reply start "$directory";
[ "$login" = terminal ] && exec 2>saltern-errors;

# The script starts the minion without `exec`, because the leader of a process group cannot leave
# its terminal. SIGILL, SIGBUS and SIGSEGV suggest a damaged file, which the next login then
# replaces.
"$program" stdio;
status=$?;
case "$status" in 132|135|139) rm -f "$program";; esac;
exit "$status";
