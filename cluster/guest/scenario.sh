#!/usr/bin/env bash
# A group forms, forwards and fails over.
# shellcheck source=cluster/guest/lab.sh
source "$(dirname "${BASH_SOURCE[0]}")/lab.sh"

enters_at() { [[ "$(lab routes | jq -r '.[0].effective_member')" == "$1" ]]; }
can_forward() {
    local said
    said="$(lab vipctl "$1" -- transfer-leader --to "$2" --dry-run 2>&1)" && [[ "$said" != *reset* ]]
}

# shellcheck disable=SC2119
up
eventually "the group forms" is_steady

old="$(ctl az-a status | jq -r .owner)"
if [[ "$old" == az-a ]]; then new=az-b; else new=az-a; fi
eventually "$old answers" is_answered_by "$old"
eventually "a move would keep connections" can_forward "$old" "$new"

# One connection with a request every second. For each request, curl writes who answered, and whether it had to connect.
vip-lab --name "guest$$" --dir "$dir" ns client -- curl --silent --fail-early --max-time 20 --rate 1/s --no-buffer --write-out '%{stderr}%{num_connects}\n' \
    "http://$VIP:8080/?[1-600]" >"$dir/answers" 2>"$dir/connects" &
held=$!
eventually "a connection to $old is open" test -s "$dir/answers"
quietly ec2 lag 15000
ctl "$old" transfer-leader --to "$new" --wait 60s >/dev/null
eventually "$new answers new connections" is_answered_by "$new"
PATIENCE=0 eventually "their packets still enter at $old" enters_at "$old"
eventually "the route takes effect" enters_at "$new"
answers="$(wc -l <"$dir/answers")"
has_more_answers() { (($(wc -l <"$dir/answers") > answers + 1)); }
eventually "the open connection carries more requests" has_more_answers
kill "$held"
has_stayed() { [[ "$(sort -u "$dir/answers")" == "$old" && "$(grep -cv '^0$' "$dir/connects")" == 1 ]]; }
PATIENCE=0 eventually "it is the same connection, and $old answers it" has_stayed

quietly ec2 lag 0
quietly cut "$new"
quietly kill "$new"
eventually "another member answers after $new is lost" is_answered_by "az-[!${new#az-}]"
has_new_owner() { [[ "$(ctl "$old" status | jq -r .owner)" == "$(answer)" ]]; }
eventually "that member owns the VIP" has_new_owner
