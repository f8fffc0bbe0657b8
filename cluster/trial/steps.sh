# shellcheck shell=bash disable=SC2154,SC2016,SC2034
# The trial's steps. Each causes one fault and judges what a client saw. aws.sh and lab.sh supply the faults.

# The most important steps come first. Those that replace a host come late, because no step can follow if that fails.
STEPS=(boot tracked untracked speed reboot stop tracked_second rest haproxy haproxy_no_ec2 crash isolation elastic_ip terminate
    scale_in dead_host zonal scripts)
MEMBERS=(az-a az-b az-c)
# Auto Scaling replaces this member. The others are plain instances.
REPLACED=az-c
VIP=192.168.77.10

# A step that breaks off gets a second attempt. The next step runs in any case.
run_step() {
    local step="$1" code log
    echo "$(date -u +%R) $step" >&2
    attempt
    if ((code != 0 && code != GAVE_UP && code != INTERRUPTED)); then
        echo "  it broke off, and is tried once more" >&2
        for log in "$dir/logs/$step".{log,json}; do [[ ! -e "$log" ]] || mv "$log" "$log.first"; done
        rm -f "$dir/results/$step.why"
        attempt
    fi
    if ((code != 0)); then echo "  not finished: $(cat "$dir/results/$step.why" 2>/dev/null || echo "see $dir/logs/$step.log")" >&2; fi
}

# Runs the step in a subshell, which stops at its first error, and sets `code`. Bash would ignore the errors if the
# caller tested this function's result.
attempt() {
    set +e
    (
        set -eE
        trap 'echo "failed in ${FUNCNAME[0]}: $BASH_COMMAND" >&2' ERR
        # ssh catches ^C, and the step would take that for one more failed command.
        trap 'exit $INTERRUPTED' INT
        if [[ "$step" != boot ]]; then
            [[ -e "$dir/results/version" ]] || give_up "the hosts did not come up"
            site_await
            site_is_usable
            is_ready || give_up "the cluster was not in service"
            # Only the steps that are about tracking run with it.
            if [[ "$step" == tracked* || "$step" == rest ]]; then track; else untrack; fi
        fi
        "step_$step"
    ) 3>&2 >"$dir/logs/$step.log" 2>&1 </dev/null
    code=$?
    set -e
}

# afterwards COMMANDS: repairs the step's fault, however the step ends.
afterwards() {
    # shellcheck disable=SC2064
    trap "site_await; $1" EXIT
}

# is_true FILTER [FILE]: like `jq -e`, whose version 1.6 accepts empty input.
is_true() { jq --slurp -e "length > 0 and all($1)" "${@:2}"; }

is_steady() { ctl in-service --all && ctl status -o json | is_true '.state == "steady"'; }

# Waits for the cluster to recover from the previous step.
is_ready() { patiently cluster "$RECOVERY_S" is_steady; }

owner() { ctl status -o json | jq -er .owner; }

# Makes this member the owner, and waits until vipd allows the next move.
own() {
    # The transfer reports a slow call to EC2 as an error, and vipd then repeats that call.
    [[ "$(owner)" == "$1" ]] || ctl transfer-leader --to "$1" --wait 1m || within 60 is_steady
    sleep "$HOLD_S"
    [[ "$(owner)" == "$1" ]]
}

# judge ROW FILE HOLDS MEASURED: the last two are jq expressions on the list of the file's values.
judge() {
    local holds measured
    is_true 'type == "object"' "$2" || break_off "nothing was measured: see logs/$step.log"
    holds="$(jq --slurp "$3" "$2")"
    measured="$(jq --slurp -r "$4" "$2")"
    record "$1" "$holds" "$measured"
}

# drill CTL OPTION...: appends each move of a drill to logs/STEP.json. A drill also exits with 1 if connections broke.
drill() {
    local page
    page="$("$1" -o json drill --port "$PORT" --force "${@:2}" || true)"
    echo "$page"
    is_true '.moves | length > 0' <<<"$page" || break_off "the drill measured no move: see logs/$step.log"
    jq '.moves[]' <<<"$page" >>"$dir/logs/$step.json"
}

UNHARMED='all(.has_followed and .held_kept == 10 and .new_failed == 0)'
HARM='def sum(f): map(f) | add;
    "\(sum(.held_broken)) of \(sum(.held_kept + .held_broken)) broke (\(sum(.held_hung)) hung) in \(length) moves; \(sum(.new_failed)) new ones failed"
    + if sum(.held_closed) > 0 then "; HAProxy closed \(sum(.held_closed))" else "" end
    + if all(.has_followed) then "" else "; packets stayed on the old route" end'
ONTO='"; onto \(map(.instance_type // "an unknown type") | unique | join(" and "))"'

clients_run() { (($(on_client ss -Htn state established dst "$VIP" | wc -l) >= 10)); }

# watch_fault ROW SECONDS FAULT...: watches the VIP for SECONDS while the fault happens, and writes logs/ROW.json. Sets
# fault_began and fault_ended for the steps that also judge a duration.
watch_fault() {
    local seen="$dir/logs/$1.json" watch
    # The watch of an attempt that broke off may still run, and its connections would pass for this one's.
    flock "$dir/private/watch.lock" true
    { flock 8 && ctl -o json drill --port "$PORT" --vip "$VIP" --watch "$2s"; } 8>"$dir/private/watch.lock" >"$seen" &
    watch=$!
    within 20 clients_run
    fault_began=$SECONDS
    "${@:3}"
    fault_ended=$SECONDS
    # A watch also exits with 1 if it has seen a gap.
    wait "$watch" || true
    is_true '.new_answered > 0' "$seen" || break_off "the client measured nothing: see logs/$step.log"
    is_true '.moves_unknown == null or .gaps != []' "$seen" || give_up "the cluster's history could not be read"
    is_true '.moves + .gaps != []' "$seen" || give_up "the fault had no effect within $2 s"
}

# describe_watch HELD: prints the jq expression for a watch's cell. HELD is a jq expression about the held connections.
describe_watch() {
    echo '.[0] |
        (if .gaps == [] then "no gap" else "gap of \(.longest_gap_ms) ms\(if .gaps[-1].is_open then " or more" else "" end)" end)
        + ", \(.new_failed) of \(.new_failed + .new_answered) failed, " + ('"$1"') + "; "
        + (.moves[0].reason // "no move" | split(": ")[0])'
}

# measure_gap ROW LIMIT_MS FAULT...: the row holds if new connections are served again within LIMIT_MS.
measure_gap() {
    watch_fault "$1" "$WATCH_S" "${@:3}"
    judge "$1" "$dir/logs/$1.json" ".[0] | all(.gaps[]; .is_open | not) and .longest_gap_ms <= $2" \
        "$(describe_watch '"\(.held_broken + .held_closed) held ones ended (\(.held_hung) hung)"')"
}

# Defines after_move, the seconds from the move to a time. The two times come from different hosts' clocks.
AFTER_MOVE='def seconds: (.[:19] + "Z" | fromdate) + ("0" + .[19:-1] | tonumber);
    def after_move(time): (.moves[0].at // empty | seconds) as $moved | (time // empty | seconds) - $moved;'

# judge_departure ROW WAIT_S [CONDITION]: judges the watch of a host that leaves in order. CONDITION is a further jq expression.
#
# The host has to serve its open connections for WAIT_S after the move, and then ends them itself. So only the time tells an
# outage from that end: a connection to a host without a network may hang, or the new owner may reset it first. A single
# connection hangs at the end if its request meets the moment at which the host goes off.
judge_departure() {
    local seen="$dir/logs/$1.json" early holds
    # The host's wait begins before the move, by up to a second.
    early="($AFTER_MOVE [after_move(.breaks[] | range(.connections) as \$_ | .at) | select(. < $2 - 1)])"
    holds=".gaps == [] and $early == [] and .held_hung <= 1 and (${3:-true})"
    if is_true "$holds and ($AFTER_MOVE any(after_move(.first_closed_at); . < $2 - 1))" "$seen"; then
        leave_unmeasured "HAProxy closed the held connections early"
        return
    elif is_true "$holds and .held_broken + .held_closed < 10" "$seen"; then
        leave_unmeasured "the host still served at the end of the watch"
        return
    fi
    judge "$1" "$seen" ".[0] | $holds" "$(describe_watch "$early"' as $early |
        "\($early | length) held ones broke early"
        + if $early == [] then "" else ", from \($early | min | round) s after the move" end + " (\(.held_hung) hung)"')"
}

# measure_shutdown ROW FAULT...
measure_shutdown() {
    watch_fault "$1" "$SHUTDOWN_S" "${@:2}"
    judge_departure "$1" "$(shutdown_wait_s)"
}

# vipd asks EC2 about a few permissions with each run of the doctor.
knows_permissions() {
    ctl doctor -o json >"$dir/logs/boot.json"
    is_true '.findings | all(.check != "permission" or .level != "warn")' "$dir/logs/boot.json" || { sleep 5 && false; }
}

step_boot() {
    if [[ ! -e "$dir/results/created" ]]; then
        site_create
        touch "$dir/results/created"
    fi
    site_connect
    ctl --version >"$dir/logs/version"
    sed 's/vipctl/vipd/' "$dir/logs/version" >"$dir/results/version"
    if ! is_ready; then
        site_check_hosts
        record boot false "the members were not in service after $RECOVERY_S s"
        return
    fi
    within 180 knows_permissions || give_up "vipd did not learn its permissions: see logs/boot.json"
    judge boot "$dir/logs/boot.json" '.[0].verdict != "fail"' \
        'def checks(level): [.[0].findings[] | select(.level == level) | .check] | unique | if . == [] then "none" else join(", ") end;
        "fail: \(checks("fail")); warn: \(checks("warn"))"'
}

step_tracked() {
    drill ctl --vip "$VIP"
    judge tracked "$dir/logs/tracked.json" "$UNHARMED" "$HARM + $ONTO"
}

# Hosts before Nitro v6 may pick a connection up in the middle, and newer ones probably do not. So one says nothing of the other.
step_tracked_second() {
    own az-a
    afterwards 'change_type az-b "$instance_type"'
    change_type az-b "$second_type"
    is_ready || give_up "az-b was not in service as $second_type"
    own az-a
    drill ctl --vip "$VIP" --to az-b
    judge tracked-second "$dir/logs/tracked_second.json" ".[:1] | $UNHARMED" ".[:1] | $HARM + $ONTO"
}

step_untracked() {
    drill ctl --vip "$VIP"
    judge untracked "$dir/logs/untracked.json" "$UNHARMED" "$HARM"
}

# The times of a move include the slowest call, so the cluster gives up its Elastic IP for this step.
step_speed() {
    local median='sort | .[length / 2 | floor]' figures lags
    figures="\"median \($median | round) ms, at most \(max | round) ms, in \(length) moves\""
    # vipd counts the lag from its read of the new route, so the time of that read is added.
    lags='map(select(.route_lag_ms) | .route_lag_ms + .move.phases_ms.verify)'
    afterwards 'use_elastic_ip yes'
    use_elastic_ip no
    for _ in $(seq "$DRILLS"); do
        is_ready
        drill ctl --vip "$VIP"
    done
    judge call "$dir/logs/speed.json" "map(.move.phases_ms.route // error) | $median <= 500" "map(.move.phases_ms.route) | $figures"
    jq --slurp -e 'any(.route_lag_ms or (.has_followed | not))' "$dir/logs/speed.json" || give_up "no member saw packets on the old route"
    judge lag "$dir/logs/speed.json" "all(.has_followed) and ($lags | max <= 2000)" \
        "if all(.has_followed) then $lags | $figures else \"not within 2 minutes\" end"
}

step_reboot() {
    own az-a
    measure_shutdown reboot reboot_host az-a
}

step_stop() {
    own az-b
    afterwards 'start_host az-b'
    measure_shutdown stop stop_host az-b
}

step_terminate() {
    own "$REPLACED"
    prepare_to_lose "$REPLACED"
    measure_shutdown terminate terminate_host "$REPLACED"
    within 1200 has_successor "$REPLACED"
}

# Sends a request, waits for a line on standard input, and sends another request on the same connection.
IDLE_CLIENT='exec 4<>"/dev/tcp/$0/$1"
    ask() { printf "GET / HTTP/1.1\r\nHost: trial\r\n\r\n" >&4 && timeout 3 cat <&4 | grep -q "^HTTP/1.1 200"; }
    ask && read -r _ && if (ask); then echo true; else echo false; fi'

free_entries() {
    on az-a curl --silent 127.0.0.1:9407/metrics | awk '/^vipd_ena_conntrack_allowance_available/ { print $2 }'
}

term() { ctl status -o json | jq -e .term; }

rest_and_move() {
    local before after
    before="$(term)"
    sleep "$REST_S"
    after="$(term)"
    record rest "$(jq -n "$before == $after")" "$((after - before)) elections in $REST_S s"
    own az-b
}

step_rest() {
    local before after survived used
    own az-a
    before="$(free_entries)"
    survived="$({
        rest_and_move >&2
        echo
    } | on_client bash -c "$IDLE_CLIENT" "$VIP" "$IDLE_PORT")"
    record idle "$survived" "it $([[ "$survived" == true ]] && echo survived || echo broke) after $REST_S s, on $instance_type"
    after="$(free_entries)"
    [[ -n "$before" && -n "$after" ]] || give_up "vipd reads no counters of ENA on these hosts"
    used="$(jq -n "$before - $after")"
    record entries "$(jq -n "$used < 1000")" "$used more in use on az-a after $REST_S s"
}

step_haproxy() {
    own az-a
    afterwards 'start_haproxy az-a'
    measure_gap haproxy 300 kill_haproxy az-a
}

step_haproxy_no_ec2() {
    own az-b
    afterwards 'unblock_ec2; start_haproxy az-b'
    block_ec2
    measure_gap haproxy-no-ec2 300 kill_haproxy az-b
}

step_crash() {
    own az-a
    measure_gap crash 4000 crash_host az-a
}

step_isolation() {
    own az-b
    # az-b misses the resets of its clients. Its dead sockets would swallow later connections from the same ports.
    afterwards 'reconnect_host az-b; restart_haproxy az-b || true'
    measure_gap isolation 4000 isolate_host az-b
}

step_elastic_ip() {
    ctl rebalance
    sleep "$HOLD_S"
    drill ctl_outside --vip "$(ctl routes -o json | jq -r '.[] | select(.allocation).address | split("/")[0]')"
    judge elastic-ip "$dir/logs/elastic_ip.json" 'all(.has_followed and .route_lag_ms and .route_lag_ms <= 8000)' \
        'map("EC2 took \(.ec2_ms | if . then round else "an unknown number of" end) ms, and the new member answered \(.route_lag_ms // "an unknown number of") ms later") | join("; ")'
}

# await_successor ROW: judges the time since the fault.
await_successor() {
    if within 1200 has_successor "$REPLACED" && within 60 is_steady; then
        record "$1" true "after $((SECONDS - fault_began)) s"
    else
        record "$1" false "not after $((SECONDS - fault_began)) s"
    fi
}

step_scale_in() {
    own "$REPLACED"
    prepare_to_lose "$REPLACED"
    watch_fault notice $((TERMINATION_WAIT_S + SHUTDOWN_S)) scale_in "$REPLACED"
    judge_departure notice $((TERMINATION_WAIT_S + $(shutdown_wait_s))) '.moves[0].reason | contains("notice")'
    # Both times come from polling, so the hook's timeout of 90 s may read as a few seconds less.
    record hook "$(jq -n "$fault_ended - $hook_began <= 75")" "after $((fault_ended - hook_began)) s"
    await_successor successor
}

step_dead_host() {
    prepare_to_lose "$REPLACED"
    fault_began=$SECONDS
    power_off "$REPLACED"
    await_successor successor-of-dead
}

serving() { ctl routes -o json | jq '.[0].routes | map(select(.in_sync).member) | unique | length'; }
all_serve() { [[ "$(serving)" == 3 ]]; }

step_zonal() {
    use_zonal_routing
    within 120 all_serve || { record zonal false "only $(serving) of the members serve" && return; }
    is_ready
    sleep "$HOLD_S"
    drill ctl --vip "$VIP" --from az-a
    judge zonal "$dir/logs/zonal.json" "$UNHARMED" "\"3 members serve; \" + ($HARM)"
}

step_scripts() { try_scripts; }
