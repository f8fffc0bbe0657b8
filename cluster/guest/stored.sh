#!/usr/bin/env bash
# A group opens the data directories that another machine has written.
#   stored.sh write DIRECTORY    forms a group, drains its owner, and copies the data and the history to DIRECTORY
#   stored.sh open DIRECTORY     starts a group from that copy
# shellcheck source=cluster/guest/lab.sh
source "$(dirname "${BASH_SOURCE[0]}")/lab.sh"

copy="$2"
moves() { ctl az-a history | jq -c '.[] | [.epoch, .from, .to, .reason]'; }
drain() { ctl az-a drain "$1" >/dev/null; }
has_old_moves() { [[ -s "$copy/moves" ]] && ! grep -qvxFf <(moves) "$copy/moves"; }
has_old_drain() { ctl az-a status | jq -e 'any(.members[]; .drained)' >/dev/null; }

if [[ "$1" == write ]]; then
    up
    eventually "the group forms" is_steady
    eventually "its owner is drained" drain "$(ctl az-a status | jq -r .owner)"
    mkdir -p "$copy"
    moves >"$copy/moves"
    quietly kill all --only vipd
    (cd "$dir" && cp -a --parents az-?/data "$copy")
else
    up --no-vipd
    cp -a "$copy"/az-? "$dir"
    quietly start all --only vipd
    eventually "a group starts from the other machine's data, and answers" is_answered_by "az-?"
    eventually "it has the stored moves" has_old_moves
    eventually "it has the stored drain" has_old_drain
fi
