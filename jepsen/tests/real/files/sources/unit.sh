#!/bin/bash
# Runs on a throwaway machine: a master under the shipped unit, with a directory that it cannot read and a remote that asks for a key.
set -eux
test -e /machine/run
trap 'journalctl -u saltern-master --no-pager | tail -20' EXIT
apt-get install -y -qq --no-install-recommends git acl openssh-server >/dev/null
ln -s /opt/saltern /opt/saltern-master /usr/bin/
echo /opt/libraries >/etc/ld.so.conf.d/00-saltern.conf && ldconfig
cp /opt/units/saltern-master.service /etc/systemd/system/
systemd-sysusers /opt/units/saltern.sysusers
systemd-tmpfiles --create /opt/units/saltern-master.tmpfiles

export HOME=/root
git config --global user.name Ada && git config --global user.email ada@example.org
git init -qb main /srv/states && cd /srv/states && echo remote >version && git add . && git commit -qm one
install -d -m 700 /srv/salt ~/.ssh && echo watched >/srv/salt/motd
for name in right wrong; do ssh-keygen -qt ed25519 -N '' -f ~/$name; done
cp ~/right.pub ~/.ssh/authorized_keys
systemctl start ssh

mkdir -p /etc/saltern
cat >/etc/saltern/master.yaml <<END
id: m1
interface: 127.0.0.1
disk_reserve_mib: 16
backup_dir: /var/backups/saltern
file_roots: {base: [/srv/salt]}
gitfs_remotes:
  - /srv/states:
    - mountpoint: local
  - root@127.0.0.1:/srv/states:
    - privkey_secret: deploy
    - known_hosts: 127.0.0.1 $(cat /etc/ssh/ssh_host_ed25519_key.pub)
git_pillar:
  - main ssh://root@127.0.0.1/srv/states
END
echo "only for this test" | saltern-master init --root-key /tmp/root.key
systemctl start saltern-master
update() { saltern files update >~/said 2>&1 || cat ~/said; }

until saltern secret set deploy <~/wrong; do sleep 1; done
update
grep 'cannot read /srv/salt.*Permission denied' ~/said
grep 'gitfs_remotes: .*the remote requires an authorised SSH key' ~/said
grep 'git_pillar: .*Host key verification failed.*known_hosts' ~/said

# The command that the message names mends the directory.
$(grep -o 'setfacl[^`]*' ~/said)
saltern secret set deploy <~/right
update
test "$(for file in motd version local/version; do saltern files show $file; done | xargs)" = 'watched remote remote'

export GIT_SSL_CAINFO=/var/lib/saltern/master/ca.pem
url=https://git:$(saltern token create ci --role operator --push files/dev)@127.0.0.1:4511/git/files
git push "$url" main:dev
git clone -b dev "$url" ~/copy
cmp ~/copy/version version

# The unit lets the master write its scheduled backups.
timeout 120 sh -c 'until ls /var/backups/saltern/*.archive; do sleep 1; done'

# gpg starts its agent within the unit, and finds its keys where the unit may write.
apt-get install -y -qq --no-install-recommends gpg gpg-agent >/dev/null
as_master() { runuser -u saltern -- env GNUPGHOME=/var/lib/saltern/gpgkeys "$@"; }
as_master gpg -q --batch --passphrase '' --quick-gen-key pillar future-default
as_master gpgconf --kill gpg-agent
mkdir /srv/pillar && echo "base: {'*': [gpg]}" >/srv/pillar/top.sls
{ printf '#!yaml|gpg\nword: |\n' && echo decrypted | as_master gpg -qear pillar | sed 's/^/  /'; } >/srv/pillar/gpg.sls
saltern files push --pillar /srv/pillar
saltern config set auto_accept true
pinned=$(saltern cluster status -o json | grep -oP '"ca_fingerprint": *"\K[^"]+')
systemd-run /opt/saltern-minion run --id web --master 127.0.0.1 --ca-fingerprint "$pinned"

# The remote that has never been read fails the pillar, until it is removed.
timeout 120 sh -c 'until saltern pillar show web 2>&1 | grep "never been published"; do sleep 1; done'
sed -i '/^git_pillar:/,$d' /etc/saltern/master.yaml
systemctl restart saltern-master

# A value is masked once gpg has decrypted it.
timeout 120 sh -c 'until saltern pillar show web | grep -F "(secret)"; do sleep 1; done'
