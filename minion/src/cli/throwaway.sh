# Runs COMMAND on an overlay of this machine's files, whose changes stay in memory. This protects
# against mistakes, not against malicious code.
#
# Usage, in new mount, PID, IPC and UTS namespaces: sh -c THIS - EMPTY-DIR COMMAND…
set -eu
scratch=$1 root=$1/root
shift
points=$(findmnt --raw --noheadings --output TARGET | grep -Ev '^/(proc|sys|dev|run)(/|$)' | LC_ALL=C sort -u)
mount -t tmpfs throwaway "$scratch"
mkdir "$root"
printf '%s\n' "$points" | while read -r point; do
  point=$(env printf %b "$point") layer=$(mktemp -d -p "$scratch")
  if [ -f "$point" ]; then
    cat "$point" > "$root$point"
  elif [ -d "$point" ]; then
    mkdir "$layer/lower" "$layer/upper" "$layer/work"
    chmod --reference="$point" "$layer/upper"
    mount --bind "$point" "$layer/lower"
    # A file system that overlayfs does not support, such as FAT on /boot/efi, stays empty.
    mount -t overlay -o "lowerdir=$layer/lower,upperdir=$layer/upper,workdir=$layer/work" throwaway "$root$point" || [ "$point" != / ]
  fi
done
mount -t proc proc "$root/proc"
mount --bind -o ro /proc/sys "$root/proc/sys"
mount --bind -o ro /sys "$root/sys"
# Hide the sockets in /run, so that no program can reach the host's systemd or Docker.
mount -t tmpfs -o mode=755 run "$root/run"
mount -t tmpfs -o mode=755 dev "$root/dev"
mkdir -m 1777 "$root/run/lock" "$root/dev/shm"
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/fd /dev/stdin /dev/stdout /dev/stderr "$root/dev"
[ ! -e /etc/resolv.conf ] || cp --remove-destination /etc/resolv.conf "$root/etc/resolv.conf"
# The firewall, kernel modules, swap, disks and clock are shared with the host, so drop the
# capabilities that can change them.
unwanted=-net_admin,-sys_admin,-sys_module,-sys_time,-sys_rawio,-mknod
chroot "$root" setpriv --bounding-set "$unwanted" --inh-caps "$unwanted" "$@"
