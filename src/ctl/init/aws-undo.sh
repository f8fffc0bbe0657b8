export AWS_PAGER='' AWS_DEFAULT_OUTPUT=text

fail() { echo "error: $*" >&2; exit 1; }

added=$(dirname "$0")/aws.added kept='' is_dry=''
case $* in
'') ;;
--dry-run) is_dry=yes ;;
# aws.sh --prune lists there what the group still needs.
--except-stdin) kept=$(cat) ;;
*) fail "the only option is --dry-run" ;;
esac
[ -f "$added" ] || fail "$added is missing: aws.sh has not run here, or it was that of version 0.3, which kept no list"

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

# The newest comes first, because it may depend on older ones.
things=$(sed -n '1!G;h;$p' "$added") removed=0 failed=0
while read -r thing; do
    if [ -z "$thing" ] || printf '%s\n' "$kept" | grep -qxF "$thing"; then continue; fi
    if [ -n "$is_dry" ]; then echo "would remove $thing"; continue; fi
    # It is no error if the thing is gone already.
    error=$(undo $thing 2>&1 >/dev/null </dev/null) || case $error in
    *NotFound* | *NoSuchEntity*) ;;
    *) echo "error: $thing stays: $error" >&2; failed=$((failed + 1)); continue ;;
    esac
    grep -vxF "$thing" "$added" >"$added.new" || [ $? = 1 ]
    mv "$added.new" "$added"
    removed=$((removed + 1))
    echo "removed $thing"
done <<END
$things
END
[ "$failed" = 0 ] || fail "$failed could not be removed, and $added still lists them: run this again"
[ -n "$is_dry" ] || echo "removals: $removed"
