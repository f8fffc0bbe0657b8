added=$(dirname "$0")/aws.added kept='' account='' mode=$*
case $mode in
-h | --help) exec sed -En '2,/^set /s/^# ?//p' "$0" ;;
'' | --yes | --dry-run) ;;
# aws.sh --prune lists there what the group still needs. That script has checked the account.
--except-stdin) kept=$(cat) ;;
*) fail "the options are --yes and --dry-run" ;;
esac
[ -f "$added" ] || fail "$added is missing: aws.sh has not run here, or it was that of version 0.3, which kept no list"

# In another account or region, everything would seem to be gone already.
check_account() {
    [ -z "$account" ] || return 0
    listed=$(sed -n 's/^account //p' "$added" | sort -u)
    [ -n "$listed" ] || fail "$added names no account, so nothing was removed: add the line \"account ID\", with the hosts' account"
    region=$(sed -n 's/^region //p' "$added" | head -n 1)
    [ -z "$region" ] || export AWS_REGION="$region" AWS_DEFAULT_REGION="$region"
    account=$(aws sts get-caller-identity --query Account </dev/null)
    [ "$account" = "$listed" ] ||
        fail "these credentials are for the account $account, but $added is for $listed, so nothing was removed"
}

# in_words THING: what is removed.
in_words() {
    case $1 in
    no-source-dest-check*) echo "the exemption of ${1#* } from the source/dest check" ;;
    *) echo "$1" ;;
    esac
}

# undo KIND ARGUMENTS: one line of aws.added.
undo() {
    case $1 in
    route)
        case $3 in *:*) destination=--destination-ipv6-cidr-block ;; *) destination=--destination-cidr-block ;; esac
        aws ec2 delete-route --route-table-id "$2" "$destination" "$3"
        ;;
    rule) aws ec2 revoke-security-group-ingress --group-id "$2" --ip-permissions "$3" ;;
    no-source-dest-check) aws ec2 modify-network-interface-attribute --network-interface-id "$2" --source-dest-check ;;
    address)
        present=$(aws ec2 describe-network-interfaces --network-interface-ids "$2" \
            --query "NetworkInterfaces[0].PrivateIpAddresses[?PrivateIpAddress=='$3'].PrivateIpAddress") || return
        [ -z "$present" ] || aws ec2 unassign-private-ip-addresses --network-interface-id "$2" --private-ip-addresses "$3"
        ;;
    policy) aws iam delete-role-policy --role-name "$2" --policy-name "$3" ;;
    profile-of-instance)
        # The instance may have another profile by now.
        association=$(aws ec2 describe-iam-instance-profile-associations --filters "Name=instance-id,Values=$2" \
            --query "IamInstanceProfileAssociations[?InstanceId=='$2' && ends_with(IamInstanceProfile.Arn, '/$3')].AssociationId") ||
            return
        [ -z "$association" ] || aws ec2 disassociate-iam-instance-profile --association-id "$association"
        ;;
    role-in-profile) aws iam remove-role-from-instance-profile --instance-profile-name "$2" --role-name "$2" ;;
    profile) aws iam delete-instance-profile --instance-profile-name "$2" ;;
    role) aws iam delete-role --role-name "$2" ;;
    *) echo "this script does not know such a line" >&2 && return 1 ;;
    esac
}

# vipd creates the routes in the tables with the tag, so aws.added does not list those.
created='' vpc=$(sed -n 's/^vpc //p' "$added" | head -n 1)
if [ -n "$creating_tag" ] && [ -n "$vpc" ] && [ "$mode" != --except-stdin ]; then
    check_account
    created=$(tagged_routes "$vpc" $vips)
fi

# The policies go first and the routes last, or a vipd that still runs would create the routes again. Otherwise the
# newest comes first, because it may depend on older ones.
things=$({
    sed -n '/^policy /p' "$added"
    sed -e '/^policy /d' -e '/^route /d' "$added" | sed -n '1!G;h;$p'
    { sed -n '/^route /p' "$added" && echo "$created"; } | sort -u
} | while read -r thing; do
    case $thing in '' | account* | region* | vpc* | host* | untracked*) continue ;; esac
    printf '%s\n' "$kept" | grep -qxF "$thing" || echo "$thing"
done)
if [ -z "$things" ]; then echo "removals: 0"; exit; fi

case $mode in '' | --dry-run) echo "$things" | while read -r thing; do echo "would remove $(in_words "$thing")"; done ;; esac
case $mode in
--dry-run) exit ;;
'' | --yes) check_account ;;
esac
if [ -z "$mode" ]; then
    printf 'If the group still runs, its clients lose the VIP. Remove all this from the account %s? Type yes: ' "$account"
    read -r answer || echo
    [ "$answer" = yes ] || fail "nothing was removed. To go on without this question, add --yes"
fi

forget_state "$added"
removed=0 failed=0
while read -r thing; do
    # It is no error if the thing is gone already.
    error=$(undo $thing 2>&1 >/dev/null </dev/null) || case $error in
    *NotFound* | *NoSuchEntity*) ;;
    *) echo "error: $(in_words "$thing") stays: $error" >&2; failed=$((failed + 1)); continue ;;
    esac
    grep -vxF -e "$thing" -e "untracked $thing" "$added" >"$added.new" || [ $? = 1 ]
    mv "$added.new" "$added"
    removed=$((removed + 1))
    echo "removed $(in_words "$thing")"
done <<END
$things
END
[ "$failed" = 0 ] || fail "$failed could not be removed, and $added still lists them: run this again"
echo "removals: $removed"
