export AWS_PAGER='' AWS_DEFAULT_OUTPUT=text

fail() { echo "error: $*" >&2; exit 1; }

case $* in
-h | --help) exec sed -En '2,/^set /s/^# ?//p' "$0" ;;
--prune) prunes=yes ;;
'') prunes='' policy=${policy_until_pruned:-$policy} ;;
*) fail "the only option is --prune" ;;
esac
dir=$(dirname "$0") needed='' changes=0
touch "$dir/aws.added" || fail "nothing was changed, because aws-undo.sh could not undo it"

# aws-undo.sh must look in the same account and region, or it would take everything for gone already.
account=$(aws sts get-caller-identity --query Account)
region=${AWS_REGION:-${AWS_DEFAULT_REGION:-$(aws configure get region || true)}}
listed=$(sed -n 's/^account //p' "$dir/aws.added" | sort -u)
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

# interface ADDRESS: prints the interface, its first security group, its instance and its source/dest check; or None.
interface() {
    aws ec2 describe-network-interfaces --filters "Name=vpc-id,Values=$vpc" "Name=private-ip-address,Values=$1" \
        --query 'NetworkInterfaces[0].[NetworkInterfaceId,Groups[0].GroupId,Attachment.InstanceId,SourceDestCheck]'
}

# allow PROTOCOL PORT SOURCE [CODE]: in the security group $group. For ICMP, PORT is the type.
allow() {
    case $3 in
    *:*) source="Ipv6Ranges=[{CidrIpv6=$3}]" ;;
    */*) source="IpRanges=[{CidrIp=$3}]" ;;
    *) source="UserIdGroupPairs=[{GroupId=$3}]" ;;
    esac
    rule="IpProtocol=$1,FromPort=$2,ToPort=${4:-$2},$source"
    add "rule $group $rule" ec2 authorize-security-group-ingress --group-id "$group" --ip-permissions "$rule"
}

# give_role INSTANCE: for an instance that has none.
give_role() {
    add "role $name" iam create-role --role-name "$name" --assume-role-policy-document \
        '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"Service":"ec2.amazonaws.com"},"Action":"sts:AssumeRole"}]}'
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

# is_among WORD WORDS...
is_among() {
    word=$1
    shift
    case " $* " in *" $word "*) ;; *) return 1 ;; esac
}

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

# allow_untracked PORT NETWORK: like allow, and marks the rule if it is this script's own.
allow_untracked() {
    allow tcp "$1" "$2"
    if grep -qxF "rule $group $rule" "$dir/aws.added"; then record "untracked rule $group $rule"; fi
}

# refuse_public GROUP NETWORK: fails if a rule for NETWORK, which is everywhere, would open an interface to the internet.
refuse_public() {
    case $2 in *:*) is_public=Ipv6Addresses ;; *) is_public='Association || PrivateIpAddresses[?Association]' ;; esac
    exposed=$(aws ec2 describe-network-interfaces --filters "Name=group-id,Values=$1" \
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
# An interface may have got a public address since vipctl init has checked.
for network in $untracked; do
    for host in $hosts $witnesses; do
        found=$(interface "$host")
        set -- $found
        [ "$1" = None ] || refuse_public "$2" "$network"
    done
done
# IAM is global, and another VPC may have a group of the same name.
name=$(printf %.42s "$name")-$vpc
groups='' outside='' first='' roles='' gone=''

for host in $hosts; do
    found=$(interface "$host")
    if [ "$found" = None ]; then
        # The instance of a member may be terminated while the others need a change.
        grep -qxF "host $host" "$dir/aws.added" || fail "$vpc has no network interface with the address $host"
        gone="$gone $host"
        continue
    fi
    record "account $account"
    record "host $host"
    [ -z "$region" ] || record "region $region"
    set -- $found
    groups="$groups $2" first=${first:-$1}
    if [ -n "$vips" ]; then
        need "no-source-dest-check $1"
        [ "${4:-}" = False ] ||
            add "no-source-dest-check $1" ec2 modify-network-interface-attribute --network-interface-id "$1" --no-source-dest-check
    fi
    [ -z "$elastic_ips" ] || give_addresses "$1"
    profile=$(aws ec2 describe-instances --instance-ids "$3" --query 'Reservations[0].Instances[0].IamInstanceProfile.Arn')
    if [ "$profile" = None ]; then give_role "$3"; profile=$name; fi
    if [ "${profile##*/}" = "$name" ]; then
        for kind in role profile role-in-profile "profile-of-instance $3"; do need "$kind $name"; done
    fi
    # Every instance with this role gets the permission.
    role=$(role_of "${profile##*/}")
    is_among "$role" $roles && continue
    roles="$roles $role"
    need "policy $role $name"
    policies=$(aws iam list-role-policies --role-name "$role" --query PolicyNames)
    aws iam put-role-policy --role-name "$role" --policy-name "$name" --policy-document "$policy"
    if is_among "$name" $policies; then echo "wrote policy $role $name again"; else added "policy $role $name"; fi
done
[ -n "$first" ] || fail "$vpc has no network interface with any of the addresses $hosts"

for host in $witnesses; do
    found=$(interface "$host")
    if [ "$found" = None ]; then
        echo "$host is outside $vpc: open TCP $peer_port there yourself, for $hosts"
        outside="$outside $host/32"
    else
        set -- $found
        groups="$groups $2"
    fi
done

groups=$(printf '%s\n' $groups | sort -u)
for group in $groups; do
    for source in $groups $outside; do allow tcp "$peer_port" "$source"; done
    for source in $groups; do allow udp "$peer_port" "$source"; done
    for port in $ports; do for source in $clients $groups; do allow tcp "$port" "$source"; done; done
    for port in $ports; do for source in $untracked; do allow_untracked "$port" "$source"; done; done
    for source in $operators; do allow tcp "$admin_port" "$source"; done
    # ICMP "too big" may come from any router. Without it, large responses hang on a path with a smaller MTU.
    allow icmp 3 0.0.0.0/0 4
    allow icmpv6 2 ::/0 0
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

if [ -n "$prunes" ] && [ -n "$gone" ]; then
    echo "warning: nothing is removed while a host is missing, because its successor may need it" >&2
    prunes=''
fi

# Any table may have the tag, so a route stays as long as its VIP does.
if [ -n "$prunes" ] && [ -n "$has_tag" ]; then
    while read -r kind table vip; do
        if [ "$kind" = route ] && is_among "$vip" $vips && ! is_among "$table" $tables; then
            need "route $table $vip"
            echo "kept route $table $vip: delete it yourself if the table is not meant to have the tag"
        fi
    done <"$dir/aws.added"
fi

# The missing files tell vipctl init how far its steps have been carried out.
if [ -n "$prunes" ]; then
    printf %s "$needed" | sh "$dir/aws-undo.sh" --except-stdin
    rm -f "$dir/state/unpruned.json"
fi
rm -f "$dir/state/pending.json"
for host in $gone; do
    echo "warning: $vpc has no network interface with the address $host: run this again once that host exists" >&2
done
echo "AWS is prepared; additions: $changes"
