dir=$(dirname "$0") needed='' changes=0
# What the earlier configurations need counts only until --prune has run.
if grep -qsxF "vpc-pruned $needs_id" "$dir/aws.added"; then
    former_hosts='' former_witnesses='' former_vips='' policy_until_pruned='' grants_until_pruned=''
fi
case $* in
-h | --help) exec sed -En '2,/^set /s/^# ?//p' "$0" ;;
--prune) prunes=yes ;;
'') prunes='' policy=${policy_until_pruned:-$policy} grants=${grants_until_pruned:-$grants} ;;
*) fail "the only option is --prune" ;;
esac
trust='{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"Service":"ec2.amazonaws.com"},"Action":"sts:AssumeRole"}]}'

# aws-undo.sh must look in the same account and region, or it would take everything for gone already.
account=$(aws sts get-caller-identity --query Account)
region=${AWS_REGION:-${AWS_DEFAULT_REGION:-$(aws configure get region || true)}}
listed=$([ ! -f "$dir/aws.added" ] || sed -n 's/^account //p' "$dir/aws.added" | sort -u)
[ "${listed:-$account}" = "$account" ] ||
    fail "these credentials are for the account $account, but $dir/aws.added is for $listed: use that account's"

# record LINE: adds a line to aws.added.
record() { grep -qxF "$1" "$dir/aws.added" || echo "$1" >>"$dir/aws.added"; }

# need THING: --prune keeps it.
need() {
    needed="$needed$1
"
}

# added THING: aws-undo.sh removes it.
added() {
    record "$1"
    changes=$((changes + 1))
    case $1 in
    no-source-dest-check*) echo "switched the source/dest check of ${1#* } off" ;;
    *) echo "added $1" ;;
    esac
}

# add THING ARGUMENTS: runs the AWS CLI. It is no error if the thing exists already.
add() {
    thing=$1
    shift
    need "$thing"
    if error=$(aws "$@" 2>&1 >/dev/null); then
        added "$thing"
    else
        case $error in *Duplicate* | *AlreadyExists*) ;; *) fail "$error" ;; esac
    fi
}

# interface ADDRESS: prints the interface, its security group, its instance and its source/dest check; or None.
# The group is the one with the cluster's name, or else the first.
interface() {
    aws ec2 describe-network-interfaces --filters "Name=vpc-id,Values=$vpc" "Name=private-ip-address,Values=$1" \
        --query "NetworkInterfaces[0].[NetworkInterfaceId,(Groups[?GroupName=='$name'].GroupId | [0]) || Groups[0].GroupId,Attachment.InstanceId,SourceDestCheck]"
}

# rules: prints what each security group needs, as PROTOCOL FROM TO SOURCE [untracked]. ICMP has its type and code there.
rules() {
    for source in $groups $outside; do echo "tcp $peer_port $peer_port $source"; done
    for source in $groups; do echo "udp $peer_port $peer_port $source"; done
    for port in $ports; do
        for source in $clients $groups; do echo "tcp $port $port $source"; done
        for source in $untracked; do echo "tcp $port $port $source untracked"; done
    done
    for source in $operators; do echo "tcp $admin_port $admin_port $source"; done
    # ICMP "too big" may come from any router. Without it, large responses hang on a path with a smaller MTU.
    echo "icmp 3 4 0.0.0.0/0"
    echo "icmpv6 2 0 ::/0"
}

# allow PROTOCOL FROM TO SOURCE [untracked]: in the security group $group. It marks a rule of untracked that is its own.
allow() {
    case $4 in
    *:*) source="Ipv6Ranges=[{CidrIpv6=$4}]" ;;
    */*) source="IpRanges=[{CidrIp=$4}]" ;;
    *) source="UserIdGroupPairs=[{GroupId=$4}]" ;;
    esac
    rule="IpProtocol=$1,FromPort=$2,ToPort=$3,$source"
    add "rule $group $rule" ec2 authorize-security-group-ingress --group-id "$group" --ip-permissions "$rule"
    if [ -n "${5:-}" ] && grep -qxF "rule $group $rule" "$dir/aws.added"; then record "untracked rule $group $rule"; fi
}

# give_role INSTANCE: for an instance that has none.
give_role() {
    add "role $name" iam create-role --role-name "$name" --assume-role-policy-document "$trust"
    add "profile $name" iam create-instance-profile --instance-profile-name "$name"
    [ "$(role_of "$name")" != None ] ||
        add "role-in-profile $name" iam add-role-to-instance-profile --instance-profile-name "$name" --role-name "$name"
    # EC2 learns of a new profile within some seconds.
    for _ in 1 2 3 4 5 6; do
        if error=$(aws ec2 associate-iam-instance-profile --instance-id "$1" --iam-instance-profile "Name=$name" 2>&1); then
            added "profile-of-instance $1 $name"
            return
        fi
        sleep 5
    done
    fail "$error"
}

role_of() { aws iam get-instance-profile --instance-profile-name "$1" --query 'InstanceProfile.Roles[0].RoleName'; }

count() { echo $#; }

# give_addresses INTERFACE: one secondary address for each Elastic IP.
give_addresses() {
    present=$(aws ec2 describe-network-interfaces --network-interface-ids "$1" \
        --query 'NetworkInterfaces[0].PrivateIpAddresses[].PrivateIpAddress')
    missing=$(($(count $elastic_ips) + 1 - $(count $present))) assigned=''
    [ "$missing" -le 0 ] || assigned=$(aws ec2 assign-private-ip-addresses --network-interface-id "$1" \
        --secondary-private-ip-address-count "$missing" --query 'AssignedPrivateIpAddresses[].PrivateIpAddress')
    for address in $assigned; do is_among "$address" None $present || added "address $1 $address"; done
    for address in $present $assigned; do need "address $1 $address"; done
}

# refuse_public GROUP NETWORK: fails if a rule for NETWORK, which is everywhere, would open an interface to the internet.
refuse_public() {
    case $2 in *:*) is_public=Ipv6Addresses ;; *) is_public='Association || PrivateIpAddresses[?Association]' ;; esac
    exposed=$(list_all describe-network-interfaces --filters "Name=group-id,Values=$1" \
        --query "NetworkInterfaces[?$is_public].NetworkInterfaceId")
    [ -z "$exposed" ] || fail "a rule for $2 in $1 opens $exposed to the internet: delete untracked from group.toml, and run vipctl init"
}

if [ -n "$tables" ]; then
    # This fails before the first change if a table does not exist.
    vpc=$(aws ec2 describe-route-tables --route-table-ids $tables --query 'RouteTables[0].VpcId')
elif [ -z "$vpc" ]; then
    vpc=$(aws ec2 describe-network-interfaces --filters "Name=private-ip-address,Values=${hosts%% *}" \
        --query 'NetworkInterfaces[].VpcId')
    [ "$(count $vpc)" = 1 ] ||
        fail "$(count $vpc) VPCs have the address ${hosts%% *}: check the region, or run vipctl init again with --vpc ID"
fi
# So does this if an allocation does not exist.
[ -z "$elastic_ips" ] || aws ec2 describe-addresses --allocation-ids $elastic_ips >/dev/null
# IAM is global, and another VPC may have a cluster of the same name.
name=$name-$vpc

# Read what the hosts have. $members gets their interfaces and instances, and $targets the interfaces for the policy.
servers='' first='' members='' targets=$named_interfaces group_of_interface='' role_of_instance='' outside='' gone=''
for host in $hosts; do
    found=$(interface "$host")
    if [ "$found" = None ]; then
        # The instance of a member may be terminated while the others need a change.
        grep -qsxF "host $host" "$dir/aws.added" || fail "$vpc has no network interface with the address $host"
        gone="$gone $host"
        continue
    fi
    set -- $found
    profile=$(aws ec2 describe-instances --instance-ids "$3" --query 'Reservations[0].Instances[0].IamInstanceProfile.Arn')
    if [ "$profile" = None ]; then role=$name; else role=$(role_of "${profile##*/}"); fi
    servers="$servers $host,$1,$3,${4:-},${profile##*/}"
    members="$members $1 $3" targets="$targets $1" first=${first:-$1}
    group_of_interface="$group_of_interface $1=$2" role_of_instance="$role_of_instance $3=$role"
done
[ -n "$servers" ] || fail "$vpc has no network interface with any of the addresses $hosts"

for host in $witnesses; do
    found=$(interface "$host")
    if [ "$found" = None ]; then
        echo "warning: $host is outside $vpc: open TCP $peer_port there yourself, for $hosts"
        outside="$outside $host/32"
    else
        set -- $found
        members="$members $1 $3" group_of_interface="$group_of_interface $1=$2"
    fi
done

# A host that is about to leave counts as a member until --prune has run.
for host in $former_hosts $former_witnesses; do
    found=$(interface "$host")
    [ "$found" != None ] || continue
    set -- $found
    members="$members $1 $3"
    if [ -z "$prunes" ] && is_among "$host" $former_hosts; then targets="$targets $1"; fi
done

groups=$(for pair in $group_of_interface; do echo "${pair#*=}"; done | sort -u)
roles=$(for pair in $role_of_instance; do echo "${pair#*=}"; done | sort -u)
targets=$(printf '%s\n' $targets | sort -u)
each_target=$(printf '"\\1%s", ' $targets)
policy=$(printf '%s\n' "$policy" | sed "s|\"\([^\"]*:network-interface/\)MEMBER\"|${each_target%, }|")

# An interface may have got a public address since vipctl init has checked.
for network in $untracked; do for group in $groups; do refuse_public "$group" "$network"; done; done
[ -n "$accept_sharing" ] || refuse_sharing

# The changes begin here.
touch "$dir/aws.added" || fail "nothing was changed, because aws-undo.sh could not undo it"
forget_state "$dir/aws.added"
record "account $account"
[ -z "$region" ] || record "region $region"
[ -z "$creating_tag" ] || record "vpc $vpc"

for server in $servers; do
    IFS=, read -r host eni instance is_checked profile <<END
$server
END
    record "host $host"
    if [ -n "$vips" ]; then
        need "no-source-dest-check $eni"
        [ "$is_checked" = False ] ||
            add "no-source-dest-check $eni" ec2 modify-network-interface-attribute --network-interface-id "$eni" --no-source-dest-check
    fi
    [ -z "$elastic_ips" ] || give_addresses "$eni"
    if [ "$profile" = None ]; then give_role "$instance"; profile=$name; fi
    if [ "$profile" = "$name" ]; then
        for kind in role profile role-in-profile "profile-of-instance $instance"; do need "$kind $name"; done
    fi
done

for role in $roles; do
    need "policy $role $name"
    policies=$(aws iam list-role-policies --role-name "$role" --query PolicyNames)
    aws iam put-role-policy --role-name "$role" --policy-name "$name" --policy-document "$policy"
    if is_among "$name" $policies; then echo "wrote policy $role $name again"; else added "policy $role $name"; fi
done

for group in $groups; do
    for line in $(rules | tr ' ' ,); do
        # shellcheck disable=SC2046
        allow $(echo "$line" | tr , ' ')
    done
done

# A former rule of untracked does not wait for --prune. The clients do not need it, and the next steps may bring an Elastic IP.
former=$(sed -n 's/^untracked //p' "$dir/aws.added" | grep -vxF "$needed" || true)
[ -z "$former" ] || grep -vxF "$former" "$dir/aws.added" | sh "$dir/aws-undo.sh" --except-stdin

for table in $tables; do
    target=$first
    # With zonal routing, a route starts at the member in its table's zone.
    for home in $homes; do
        [ "${home%=*}" = "$table" ] || continue
        found=$(interface "${home#*=}")
        set -- $found
        [ "$1" = None ] || target=$1
    done
    # EC2 accepts the repeat of an existing route, so only a read shows whether the route is new.
    routed=$(aws ec2 describe-route-tables --route-table-ids "$table" --query \
        "RouteTables[0].Routes[?Origin!='EnableVgwRoutePropagation' && Origin!='Advertisement'].[DestinationCidrBlock,DestinationIpv6CidrBlock]")
    for vip in $vips; do
        if is_among "$vip" $routed; then need "route $table $vip"; continue; fi
        case $vip in *:*) destination=--destination-ipv6-cidr-block ;; *) destination=--destination-cidr-block ;; esac
        add "route $table $vip" ec2 create-route --route-table-id "$table" "$destination" "$vip" --network-interface-id "$target"
    done
done

# The successor of a missing host may need its role and its interface's settings. Routes and rules that nobody needs still go.
[ -z "$gone" ] || need "$(grep -Ev '^(route|rule|account|region|vpc|host|untracked)' "$dir/aws.added")"

if [ -n "$prunes" ] && [ -n "$creating_tag" ]; then
    created=$(tagged_routes "$vpc" $former_vips)
    echo "$created" | while read -r route; do [ -z "$route" ] || record "$route"; done
fi

# Any table may have the tag, so a route stays as long as its VIP does.
if [ -n "$prunes" ] && [ -n "$has_tag" ]; then
    while read -r kind table vip; do
        if [ "$kind" = route ] && is_among "$vip" $vips && ! is_among "$table" $tables; then
            need "route $table $vip"
            echo "warning: kept route $table $vip: delete it yourself if the table is not meant to have the tag"
        fi
    done <"$dir/aws.added"
fi

[ -z "$prunes" ] || printf %s "$needed" | sh "$dir/aws-undo.sh" --except-stdin

# vipctl apply reads this line.
left_over=$(grep -Ev '^(account|region|vpc|host|untracked)' "$dir/aws.added" | grep -vxF "$needed" || true)
if [ -n "$prunes" ] || [ -z "$left_over$former_hosts$former_witnesses$former_vips$policy_until_pruned" ]; then
    record "vpc-pruned $needs_id"
else
    record "vpc-prepared $needs_id"
fi
for host in $gone; do
    echo "warning: $vpc has no network interface with the address $host: run this again once that host exists" >&2
done
echo "AWS is prepared; additions: $changes"
