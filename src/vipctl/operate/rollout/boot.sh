# shellcheck shell=sh
# Tells vipctl rollout run which boot this is, and whether the host is about to shut down.
fact boot "$(cat /proc/sys/kernel/random/boot_id)"

# While a program such as unattended-upgrades delays a shutdown, only logind knows of it.
is_delayed() {
    busctl --auto-start=no get-property org.freedesktop.login1 /org/freedesktop/login1 org.freedesktop.login1.Manager \
        PreparingForShutdown 2>/dev/null | grep -q true
}

if [ -e /run/systemd/shutdown/scheduled ] || is_delayed || [ "$(systemctl is-system-running)" = stopping ]; then
    fact is_leaving yes
fi
