# A rule applies to every interface in its security group, and a policy to every instance with its role. These functions
# find out whether the script would give something to an instance that is no member. They change nothing.

tab=$(printf '\t')

# list_all ARGUMENTS: runs aws ec2, and includes the instances that services such as EKS and ECS manage. EC2 hides those by
# default. An AWS CLI from before April 2026 refuses the option by name.
list_all() {
    { refusal=$(aws ec2 "$@" --include-managed-resources 2>&1 >&3); } 3>&1 && return
    case $refusal in *--include-managed-resources*) aws ec2 "$@" ;; *) fail "$refusal" ;; esac
}

# others_in GROUP: prints the interfaces in a security group that belong to no member.
others_in() {
    rows=$(list_all describe-network-interfaces --filters "Name=group-id,Values=$1" \
        --query 'NetworkInterfaces[].[NetworkInterfaceId,Attachment.InstanceId,PrivateIpAddress]') || return
    echo "$rows" | while read -r eni instance address; do
        if [ -z "$eni" ] || is_among "$eni" $members; then continue; fi
        if [ "$instance" = None ]; then
            echo "$eni ($address)"
        elif ! is_among "$instance" $members; then
            echo "$instance ($address)"
        fi
    done
}

# profiles_of ROLE: prints the ARNs of its instance profiles, if the role exists.
profiles_of() {
    arns=$(aws iam list-instance-profiles-for-role --role-name "$1" --query 'InstanceProfiles[].Arn' 2>&1) ||
        case $arns in *NoSuchEntity*) arns='' ;; *) fail "$arns" ;; esac
    echo "$arns"
}

# others_with ROLE: prints the region's instances that have a role and are no members.
others_with() {
    arns=$(profiles_of "$1") || return
    [ -n "$arns" ] || return 0
    rows=$(list_all describe-instances --filters Name=instance-state-name,Values=pending,running,stopping,stopped \
        --query 'Reservations[].Instances[].[InstanceId,IamInstanceProfile.Arn,PrivateIpAddress]') || return
    echo "$rows" | while read -r instance arn address; do
        if is_among "$arn" $arns && ! is_among "$instance" $members; then echo "$instance ($address)"; fi
    done
}

# new_rules GROUP: prints the rules that a security group still lacks.
new_rules() {
    rows=$(aws ec2 describe-security-groups --group-ids "$1" --query "SecurityGroups[0].IpPermissions[].[IpProtocol,FromPort,ToPort,
        join(' ', [IpRanges[].CidrIp, Ipv6Ranges[].CidrIpv6, UserIdGroupPairs[].GroupId][])]") || return
    present=$(echo "$rows" | sed 's/^58/icmpv6/' | while read -r protocol from to sources; do
        for source in $sources; do echo "$protocol $from $to $source"; done
    done)
    rules | cut -d ' ' -f 1-4 | grep -vxF "${present:-none}" || true
}

# is_granted ACTION RESOURCE CONDITION: by one of the rows in $statements.
is_granted() {
    while IFS=$tab read -r actions patterns condition; do
        is_among "$1" $actions || continue
        [ "$condition" = null ] || [ "$condition" = "$3" ] || continue
        for pattern in $patterns; do
            # shellcheck disable=SC2254 # IAM's wildcards are the shell's.
            case $2 in $pattern) return ;; esac
        done
    done <<END
$statements
END
    return 1
}

# new_grants ROLE: prints the permissions that this script's policy in a role still lacks.
new_grants() {
    statements=$(aws iam get-role-policy --role-name "$1" --policy-name "$name" --query \
        "PolicyDocument.Statement[?Effect=='Allow'].[join(' ', to_array(Action)), join(' ', to_array(Resource)), to_string(Condition)]" 2>&1) ||
        case $statements in *NoSuchEntity*) statements='' ;; *) fail "$statements" ;; esac
    printf '%s\n' "$grants" | while read -r action resource wanted; do
        case $resource in
        */MEMBER) resources=$(for eni in $targets; do echo "${resource%MEMBER}$eni"; done) ;;
        *) resources=$resource ;;
        esac
        for resource in $resources; do is_granted "$action" "$resource" "$wanted" || echo "$action $resource"; done
    done
}

listing() { echo "$1" | paste -s -d , - | sed 's/,/, /g'; }

# warn_if_added KIND NAME OTHERS: an earlier run may have added to something that is shared by now.
warn_if_added() {
    grep -qs "^$1 $2 " "$dir/aws.added" || return 0
    echo "warning: what this script has added to $2 also applies to $(listing "$3"). To end that, give the members" \
        "their own security group or role with the name $name, and run this script with --prune" >&2
}

# check_groups: adds to $findings and $shared_groups. A group gains by a new rule of its own, and by one that admits it.
check_groups() {
    additions=''
    for group in $groups; do
        [ "$group" != None ] || continue
        others=$(others_in "$group")
        [ -n "$others" ] || continue
        [ -n "$additions" ] || additions=$(for one in $groups; do
            new=$(new_rules "$one") || exit
            [ -z "$new" ] || echo "$one" $new
        done)
        is_among "$group" $additions || { warn_if_added rule "$group" "$others"; continue; }
        shared_groups="$shared_groups $group"
        findings="$findings
  The rules for the security group $group would also apply to $(listing "$others")."
    done
}

# check_roles: adds to $findings and $shared_roles.
check_roles() {
    for role in $roles; do
        others=$(others_with "$role")
        [ -n "$others" ] || continue
        new=$(new_grants "$role")
        [ -n "$new" ] || { warn_if_added policy "$role" "$others"; continue; }
        shared_roles="$shared_roles $role"
        findings="$findings
  The policy for the role $role would also apply to $(listing "$others")."
    done
}

# advise_group: prints the commands that add a group of their own to the members. They keep their other groups.
advise_group() {
    own=$(aws ec2 describe-security-groups --filters "Name=vpc-id,Values=$vpc" "Name=group-name,Values=$name" \
        --query 'SecurityGroups[].GroupId')
    if is_among "$own" $shared_groups; then
        echo "  # $own is meant for the members alone: take it away from the others."
    fi
    if [ -n "$own" ]; then
        echo "  group=$own"
    else
        echo "  group=\$($cli ec2 create-security-group --vpc-id $vpc --group-name $name --description $name --query GroupId --output text)"
        echo "  # A new group allows all outbound traffic. Leave that to the groups that the members have."
        echo "  outbound=\$($cli ec2 describe-security-groups --group-ids \$group --query 'SecurityGroups[0].IpPermissionsEgress' --output json)"
        echo "  $cli ec2 revoke-security-group-egress --group-id \$group --ip-permissions \"\$outbound\""
    fi
    for pair in $group_of_interface; do
        if [ "${pair#*=}" = "$own" ] || ! is_among "${pair#*=}" $shared_groups; then continue; fi
        present=$(aws ec2 describe-network-interfaces --network-interface-ids "${pair%=*}" --query 'NetworkInterfaces[0].Groups[].GroupId')
        echo "  $cli ec2 modify-network-interface-attribute --network-interface-id ${pair%=*} --groups \$group" $present
    done
}

# advise_role: prints the commands that give the members a role of their own, in place of the shared one.
advise_role() {
    if is_among "$name" $shared_roles; then
        echo "  # The role $name is meant for the members alone: take it away from the others."
    fi
    own=$(profiles_of "$name")
    if [ -z "$own" ]; then
        echo "  $cli iam create-role --role-name $name --assume-role-policy-document '$trust'"
        echo "  $cli iam create-instance-profile --instance-profile-name $name"
        echo "  $cli iam add-role-to-instance-profile --instance-profile-name $name --role-name $name"
        echo "  sleep 10    # until EC2 knows the profile"
    fi
    for pair in $role_of_instance; do
        if [ "${pair#*=}" = "$name" ] || ! is_among "${pair#*=}" $shared_roles; then continue; fi
        association=$(aws ec2 describe-iam-instance-profile-associations --filters "Name=instance-id,Values=${pair%%=*}" \
            --query "IamInstanceProfileAssociations[?InstanceId=='${pair%%=*}' && State=='associated'].AssociationId")
        echo "  # ${pair%%=*} loses the permissions of ${pair#*=}. First give $name those that it needs, such as for Systems Manager."
        echo "  $cli ec2 replace-iam-instance-profile-association --association-id $association --iam-instance-profile Name=$name"
    done
}

refuse_sharing() {
    findings='' shared_groups='' shared_roles=''
    check_groups
    check_roles
    [ -n "$findings" ] || return 0
    cli="aws${region:+ --region $region}${AWS_PROFILE:+ --profile $AWS_PROFILE}"
    {
        echo "error: nothing was changed, because instances that are no members would gain access:$findings"
        echo "next: give the members their own with these commands, and run this script again:"
        [ -z "$shared_groups" ] || advise_group
        [ -z "$shared_roles" ] || advise_role
        echo "Or accept that the others gain the same access: vipctl init --dir $dir --accept-sharing"
    } >&2
    exit 1
}
