# shellcheck shell=sh
# Sets up a host of the trial on Debian's stock image. main.tf puts a first line before it, and sets DEADLINE and, on a
# member, PACKAGE_URL.

# The host stops at the deadline even if the operator's machine is gone. A unit also works after the trial's reboots.
cat >/etc/systemd/system/trial-deadline.service <<END
[Service]
ExecStart=/bin/sh -c 'while [ \$\$(date +%%s) -lt $(date -d "$DEADLINE" +%s) ]; do sleep 5; done; systemctl poweroff --no-block'
[Install]
WantedBy=multi-user.target
END
systemctl enable --now trial-deadline
[ -n "$PACKAGE_URL" ] || exit 0

# The client serves the package as soon as run.sh has reached it.
curl --fail --silent --show-error --retry 120 --retry-delay 5 --retry-all-errors --output /tmp/vipd.deb "$PACKAGE_URL"
export DEBIAN_FRONTEND=noninteractive
# A timer of the new host may hold apt's lock, and the mirror may not be reachable yet.
until apt-get update --error-on=any; do sleep 5; done
apt-get -o DPkg::Lock::Timeout=300 install --yes haproxy chrony awscli nftables /tmp/vipd.deb

# A killed HAProxy has to stay dead until the trial starts it.
mkdir -p /etc/systemd/system/haproxy.service.d
printf '[Service]\nRestart=no\n' >/etc/systemd/system/haproxy.service.d/trial.conf
cat >/etc/haproxy/haproxy.cfg <<'END'
global
    user haproxy
    group haproxy
    maxconn 4000
    stats socket /run/haproxy/admin.sock user haproxy group haproxy mode 660 level user
defaults
    mode http
    timeout connect 2s
    timeout client 1h
    timeout server 10s
frontend trial
    bind *:80
    option clitcpka
    clitcpka-idle 10s
    clitcpka-intvl 5s
    clitcpka-cnt 4
    http-request return status 200 content-type text/plain string "vipd trial\n"
# This frontend has no keepalives, because AWS would never see an idle connection with them.
frontend idle
    bind *:81
    http-request return status 200 content-type text/plain string "vipd trial\n"
END
systemctl daemon-reload
systemctl enable haproxy
systemctl restart haproxy
