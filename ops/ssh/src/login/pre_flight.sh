# Runs the roster's `ssh_pre_flight`, unless the host already has a directory for the minion. The
# rules of `start.sh` apply, and so does its list of directories.
#
# The input has a line each for the directory (empty for the default, or `always`), for the user of
# sudo (empty without sudo) and for the number of arguments. A line for each argument follows, and
# then the script.

IFS= read -r wanted && read -r runas && read -r count || exit 1;

# The user of sudo may not exist yet, because the script may be what creates it.
user=$(id -u $runas 2>/dev/null) || wanted=always;
home=$HOME;
[ -z "$runas" ] || eval "home=~$runas";
case "$user:$wanted" in
    *:always) set --;;
    0:) set -- /var/lib/saltern/ssh /usr/local/lib/saltern-ssh /opt/saltern-ssh /run/saltern-ssh;;
    *:) set -- "$home/.cache/saltern";
        # Any user can create these, also as links.
        for above in /var/tmp /tmp /dev/shm; do
            ls -ldn "$above/saltern-$user" 2>/dev/null |
                grep -q "^d[^ ]*  *[0-9]*  *$user " && exit 0;
        done;;
    *) set -- "$wanted";;
esac;
for directory in "$@"; do [ -d "$directory" ] && exit 0; done;

set --;
while [ "$#" -lt "$count" ]; do
    IFS= read -r argument || exit 1;
    set -- "$@" "$argument";
done;

# Only this user can read or replace the file.
file=$(mktemp) || exit 1;
discard() { rm -f "$file"; };
trap discard EXIT;
trap exit HUP INT PIPE TERM;
cat >"$file" || exit 1;
/bin/sh "$file" "$@" </dev/null;
