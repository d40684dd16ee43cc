# The functions that the driver saltify runs on a host. The variable `tag` is set before them.
set -eu
umask 022
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
marker=/etc/saltern/machine

refuse() { echo "$*" >&2; exit 1; }
is_ours() { [ -e $marker ] && [ "$(cat $marker)" = "$tag" ]; }

[ "$(id -u)" = 0 ] || refuse "the minion needs root; log in as root, or set sudo: true"

# Fails if the host is another machine, or has a minion from elsewhere.
check() {
    if is_ours; then
        return
    elif [ -e $marker ]; then
        refuse "the host is already another machine; destroy that one first, or correct ssh_host"
    elif [ -e /var/lib/saltern/minion/minion.key ] || [ -e /etc/saltern/minion.d/install.yaml ]; then
        refuse "the host already has a minion; remove that one first, or correct ssh_host"
    fi
}

# Writes the marker. If two machines name this host at once, `set -C` lets only one succeed.
claim() {
    check
    mkdir -p /etc/saltern
    is_ours || (set -C && echo "$tag" > $marker)
}

# release NAME: Removes the minion and the marker. A host without our marker is left alone.
release() {
    is_ours || return 0
    if command -v saltern-minion > /dev/null; then
        saltern-minion uninstall -- "$1" < /dev/null
    fi
    rm $marker
}
