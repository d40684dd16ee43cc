#!/bin/bash
# Runs on a throwaway machine: users sign in with pam_unix, under the shipped units.
set -eux
test -e /machine/run
trap 'journalctl -u saltern-master -u saltern-pam --no-pager | tail -60' EXIT

apt-get install -y -qq --no-install-recommends git curl sasl2-bin >/dev/null
ln -s /opt/saltern /opt/saltern-master /usr/bin/
echo /opt/libraries >/etc/ld.so.conf.d/00-saltern.conf && ldconfig
cp /opt/deploy/systemd/saltern-{master,pam}.service /etc/systemd/system/
cp /opt/deploy/pam/saltern /etc/pam.d/
systemd-sysusers /opt/deploy/systemd/saltern.sysusers
systemd-tmpfiles --create /opt/deploy/systemd/saltern-master.tmpfiles

groupadd web
groupadd db
for user in operator1 operator2 guest locked expired stale passwordless; do
    useradd -G web $user
    echo $user:test-password | chpasswd
done
usermod -aG db,saltern operator1
usermod -G '' guest
systemctl enable --now saltern-pam

# Only the master reaches the socket. A member of the master's group does not.
ask() { runuser -u "$1" -- testsaslauthd -f /run/saltern-pam/mux -s saltern -u guest -p test-password; }
ask saltern | grep OK
ask operator1 2>&1 | grep 'Permission denied'
runuser -u saltern -- test ! -w /run/saltern-pam -a ! -r /etc/shadow

mkdir -p /etc/saltern
cat >/etc/saltern/master.yaml <<END
id: m1
interface: 127.0.0.1
disk_reserve_mib: 16
auto_accept: true
auth_pam: {}
END
echo "only for this test" | saltern-master init --root-key /tmp/root.key
saltern-master check-config
systemctl start saltern-master
test "$(stat -c %U "/proc/$(systemctl show -P MainPID saltern-master)")" = saltern

cat >access.yaml <<END
rules:
  - {provider: pam, groups: [web], role: operator, functions: [test.ping], targets: ['web-*']}
  - {provider: pam, groups: [db], role: operator, functions: [test.version], targets: ['db-*']}
END
until saltern access push access.yaml --yes; do sleep 1; done
pinned=$(saltern cluster status -o json | grep -oP '"ca_fingerprint": *"\K[^"]+')
for id in web-1 db-1; do
    systemd-run /opt/saltern-minion run --id $id --data-dir /tmp/$id --master 127.0.0.1 \
        --ca-fingerprint "$pinned"
    until saltern run $id test.ping; do sleep 1; done
done

# post PATH JSON ARGUMENT...: Prints the status of the response, and saves its body.
post() {
    curl -sS --insecure -o body -w '%{http_code}' "https://127.0.0.1:4511$1" --json "${@:2}"
}

# log_in USER [PASSWORD]: Prints the status of a sign-in.
log_in() {
    post /v1/login '{"provider": "pam", "user": "'"$1"'", "password": "'"${2-test-password}"'"}'
}

# token_of USER: Signs the user in, and prints the login's secret.
token_of() {
    test "$(log_in "$1")" = 200 && grep -oP '"token": *"\K[^"]+' body
}

# allowed_calls TOKEN: Tries two functions on two minions, and prints the calls that are accepted.
allowed_calls() {
    for call in {web-1,db-1}:{test.ping,test.version}; do
        job='{"target": {"expression": "'${call%:*}'"}, "function": "'${call#*:}'"}'
        test "$(post /v1/jobs "$job" --oauth2-bearer "$1")" != 200 || echo $call
    done | xargs
}

# A user gets exactly the permissions of their groups.
both=$(token_of operator1)
test "$(allowed_calls "$both")" = 'web-1:test.ping db-1:test.version'
test "$(allowed_calls "$(token_of operator2)")" = web-1:test.ping
test "$(log_in guest)" = 403

test "$(log_in operator1 wrong)" = 401
test "$(log_in operator1 '')" = 401
test "$(log_in operator1 'test-password\u0000more')" = 401
test "$(log_in unknown)" = 401

# The state of an account counts from the next sign-in on.
for change in 'usermod --lock locked' 'usermod --expiredate 2001-01-01 expired' \
    'passwd --expire stale' 'passwd --delete passwordless'; do
    test "$(log_in "${change##* }")" = 200
    $change
    test "$(log_in "${change##* }")" = 401
done

# A directory that accepts the password does not decide about a local user of the same name.
sed -i 's/pam_sss.so.*/pam_permit.so/' /etc/pam.d/saltern
test "$(log_in operator1 wrong)" = 401
cp /opt/deploy/pam/saltern /etc/pam.d/

# Without saslauthd, tokens and existing logins keep working.
systemctl stop saltern-pam
test "$(log_in operator2)" = 503
test "$(allowed_calls "$(saltern token create ci --role admin)" | wc -w)" = 4
test "$(allowed_calls "$both" | wc -w)" = 2
systemctl start saltern-pam
test "$(log_in operator2)" = 200

# Guessing is limited.
for _ in {1..30}; do
    status=$(log_in operator2 wrong)
    test "$status" = 401 || break
done
test "$status" = 429
test "$(journalctl --no-pager | grep -c test-password)" = 0
