# boot.sh DIRECTORY PACKAGES SYSTEM NAME PORT
#
# Builds a throwaway root in memory and runs an OpenSSH server in it. This script is process 1 of
# new mount, PID, UTS and IPC namespaces. It prints `ready` once the server listens, and it exits
# when its standard input is closed, which ends every process of the host.
#
# DIRECTORY holds the keys and the password. PACKAGES holds the Debian packages that ops/setup has
# unpacked. SYSTEM is `debian` or `busybox`.
set -euo pipefail
directory=$1 packages=$2 system=$3 name=$4 port=$5
password=$(cat "$directory/password")
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
umask 022

# make_skeleton ROOT: Creates the directories, the devices and the kernel's file systems.
make_skeleton() {
    mkdir -p "$1"/{dev/pts,dev/shm,etc,home,opt,proc,root,run,srv,sys,tmp,usr}
    mkdir -p "$1"/var/{cache,lib,log,tmp}
    chmod 1777 "$1"/{tmp,var/tmp,dev/shm}
    chmod 700 "$1/root"

    cp -a /dev/{null,zero,full,random,urandom,tty} "$1/dev/"
    ln -s /proc/self/fd pts/ptmx "$1/dev/"
    ln -s fd/0 "$1/dev/stdin"
    ln -s fd/1 "$1/dev/stdout"
    ln -s fd/2 "$1/dev/stderr"
    mount -t devpts -o newinstance,ptmxmode=666 none "$1/dev/pts"

    # The kernel is shared with the real machine, so its settings are read-only.
    mount -t proc none "$1/proc"
    mount --bind -o ro "$1/proc/sys" "$1/proc/sys"
    mount --bind -o ro /sys "$1/sys"
}

# The host sees the programs and the settings of the real machine, and none of its other files.
cd "$directory"
mkdir -p memory
mount -t tmpfs none memory
cd memory
mkdir root
mount -t tmpfs -o mode=755 none root
make_skeleton root
for tree in usr etc; do
    mkdir "$tree.upper" "$tree.work"
    mount -t overlay none "root/$tree" \
        -o "lowerdir=$packages/$tree:/$tree,upperdir=$tree.upper,workdir=$tree.work"
done
ln -s usr/{bin,sbin,lib,lib64} root/

mkdir root/run/sshd root/run/keys
cp "$directory/host_key" "$directory/client_key.pub" root/run/keys/
cp "$packages/bin/busybox" root/run/
[ ! -e "$packages/bin/tcsh" ] || cp "$packages/bin/tcsh" root/usr/bin/
mkdir root/old
pivot_root root root/old
cd /
umount --lazy /old
rmdir /old

# Only the system's own accounts are kept, and the accounts for tests are added.
shell=/bin/bash
[ "$system" = debian ] || shell=/bin/sh
accounts=$(awk -F: '$3 > 0 && $3 < 100 || $3 == 65534' /etc/passwd)
groups=$(awk -F: '$3 < 100 || $3 == 65534 { print $1 ":x:" $3 ":" }' /etc/group)
rm -rf /etc/{passwd,group,shadow,gshadow}{,-} /etc/ssh/ssh_host_* /etc/sudoers.d/* /etc/salt{,ern}
printf '%s\n' "root:x:0:0::/root:$shell" "$accounts" "sshd:x:100:65534::/run/sshd:/bin/false" \
    >/etc/passwd
echo "$groups" >/etc/group
homes=/home
id=1000
for user in deploy guarded plain; do
    echo "$user:x:$id:$id::$homes/$user:$shell" >>/etc/passwd
    echo "$user:x:$id:" >>/etc/group
    install -d -o $id -g $id "$homes/$user"
    id=$((id + 1))
done
(umask 077 && sed 's/:.*/:*:20000::::::/' /etc/passwd >/etc/shadow)
printf "%s:$password\n" root deploy guarded plain | chpasswd --crypt-method SHA512

printf '%s\n' 'Defaults env_reset' "Defaults secure_path=/usr/local/sbin:/usr/local/bin:$PATH" \
    'root ALL=(ALL:ALL) ALL' 'deploy ALL=(ALL:ALL) NOPASSWD: ALL' 'guarded ALL=(ALL:ALL) ALL' \
    '@includedir /etc/sudoers.d' >/etc/sudoers
chmod 440 /etc/sudoers

hostname "$name"
echo "$name" >/etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$name" >/etc/hosts

# The server shows a banner only if a test creates the file.
cat >/run/sshd/config <<EOF
ListenAddress 127.0.0.1:$port
HostKey /run/keys/host_key
AuthorizedKeysFile /run/keys/client_key.pub .ssh/authorized_keys
PidFile /run/sshd/pid
Banner /etc/banner
PermitRootLogin yes
StrictModes no
UsePAM no
MaxStartups 200
Subsystem sftp internal-sftp
EOF

# The server needs its libraries, so it stays outside and confines the sessions.
if [ "$system" = busybox ]; then
    mkdir -p /busybox/bin
    mount --bind /busybox /busybox
    make_skeleton /busybox
    cp /run/busybox /busybox/bin/
    chroot /busybox /bin/busybox --install -s /bin
    cp -a /etc/{passwd,group,hostname,hosts} /busybox/etc/
    cp -a /home /busybox/
    echo "ChrootDirectory /busybox" >>/run/sshd/config
fi

setpriv --bounding-set -sys_time,-sys_module,-sys_boot \
    /usr/sbin/sshd -D -e -f /run/sshd/config </dev/null >&2 &
until [ -s /run/sshd/pid ]; do
    kill -0 $!
    sleep 0.02
done
echo ready

# The shell reaps orphans while it waits for `cat`.
cat >/dev/null
exit
