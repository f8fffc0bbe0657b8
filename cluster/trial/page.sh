# shellcheck shell=bash disable=SC2154,SC2034
# The trial's assumptions, their results, and the page that shows both.

# The row's name, its step, the assumption, and the assumed figure.
ROWS="\
boot|boot|The hosts boot, form a cluster, and pass \`vipctl doctor\` with its dry runs|no \`fail\`
tracked|tracked|**Open connections survive a move behind a security group that tracks them**|none breaks
tracked-second|tracked_second|**They do so on the other generation of hosts too,** before Nitro v6 or with it|none breaks
untracked|untracked|Forwarding works, and open connections survive a move without tracking|none breaks
call|speed|**\`ReplaceRoute\` is quick**|150 ms; a median up to 500 ms holds
lag|speed|**Packets follow a changed route soon**|within 2000 ms
reboot|reboot|**A host keeps its network while EC2 reboots it**|no gap; none breaks early; at most 1 hangs at the end
stop|stop|**A host keeps its network while EC2 stops it**|no gap; none breaks early; at most 1 hangs at the end
terminate|terminate|**A host keeps its network while EC2 terminates it**|no gap; none breaks early; at most 1 hangs at the end
rest|rest|The default timings cause no election in an idle cluster|none
idle|rest|An idle, tracked connection without keepalives survives a move after more than 350 s|it does
entries|rest|The members' probes release their tracking entries|fewer than 1000 stay in use
haproxy|haproxy|A dead HAProxy costs little|100 ms; up to 300 ms holds
haproxy-no-ec2|haproxy_no_ec2|The same holds while EC2 is unreachable|100 ms; up to 300 ms holds
crash|crash|A route leaves a dead host quickly|2500 ms; up to 4000 ms holds
isolation|isolation|A route leaves an isolated host quickly|2500 ms; up to 4000 ms holds
elastic-ip|elastic_ip|Packets follow a moved Elastic IP soon|the new member answers within 8000 ms
zonal|zonal|Zonal routing finds the tables' zones, and a drain breaks nothing|3 members serve; none breaks
notice|scale_in|Auto Scaling announces a termination, and the clients leave that host|no gap; none breaks early; at most 1 hangs at the end
hook|scale_in|That host completes its lifecycle hook|within 75 s; it times out after 90
successor|scale_in|Its successor gets the interface and joins|within 20 minutes
successor-of-dead|dead_host|The successor of a dead host joins|within 20 minutes
repeat|scripts|\`CreateRoute\` accepts a route that exists|it does
scripts|scripts|\`vipctl init\`, \`aws.sh\` and \`aws-undo.sh\` work, also when repeated|they add a route and remove it"

# record ROW true|false MEASURED: the only way in which a row gets a verdict.
record() {
    local verdict='**FAILS**'
    [[ "$2" == true || "$2" == false ]] || return 1
    # The repetition of a step must not replace a verdict.
    [[ ! -e "$dir/results/$1" ]] || return 0
    # A failure counts against AWS only if the trial itself could still look.
    if [[ "$2" == true ]]; then verdict=holds; else site_is_usable; fi
    printf '%s | %s\n' "$(tr '|\n' '/ ' <<<"$3" | sed 's/ *$//')" "$verdict" >"$dir/results/$1"
    printf '  %s: %s\n' "$1" "$(<"$dir/results/$1")" >&3
}

# The exit codes of a step that a second attempt would not help: it gave up, or the user pressed ^C.
GAVE_UP=99 INTERRUPTED=130

# leave_unmeasured REASON: the step's rows that get no verdict show this reason.
leave_unmeasured() { echo "$1" >"$dir/results/$step.why"; }

# give_up REASON [EXIT_CODE]: ends the step for good.
give_up() {
    leave_unmeasured "$1"
    exit "${2:-$GAVE_UP}"
}

# Like give_up, but the step gets a second attempt.
break_off() { give_up "$1" 1; }

all_hold() {
    local row step
    while IFS='|' read -r row step _; do
        [[ " boot $steps " != *" $step "* ]] || grep -qs '| holds$' "$dir/results/$row" || return 1
    done <<<"$ROWS"
}

# Prints the last two cells of a row.
result() {
    if [[ -s "$dir/results/$1" ]]; then
        cat "$dir/results/$1"
    elif [[ -s "$dir/results/$2.why" ]]; then
        echo "$(<"$dir/results/$2.why") | not measured"
    elif [[ -e "$dir/logs/$2.log" ]]; then
        echo "the step broke off: see logs/$2.log | not measured"
    else
        echo "the step did not run | not measured"
    fi
}

write_page() {
    local row step assumption assumed member
    printf '# Trial of vipd\n\n%s, begun %s. %s\n\n' "$(cat "$dir/results/version" 2>/dev/null || echo vipd)" "$began" "$(site_name)"
    printf '| assumption | assumed | measured | verdict |\n|---|---|---|---|\n'
    while IFS='|' read -r row step assumption assumed; do
        printf '| %s | %s | %s |\n' "$assumption" "$assumed" "$(result "$row" "$step")"
    done <<<"$ROWS"
    printf '\nA gap is a time in which new connections failed or took a second or more. A connection breaks early if it\n'
    printf 'hangs, is reset or fails before the leaving host has finished its wait for open connections. A break in the last\n'
    printf 'three seconds of that wait can go unnoticed. The members'\'' reports:\n\n'
    for member in "${MEMBERS[@]}"; do
        if [[ -s "$dir/reports/$member.tar.gz" ]]; then echo "- reports/$member.tar.gz"; else echo "- $member gave none"; fi
    done
}
