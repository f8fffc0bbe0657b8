export AWS_PAGER='' AWS_DEFAULT_OUTPUT=text

fail() { echo "error: $*" >&2; exit 1; }

# Runs the AWS CLI. It is no error if the thing exists already.
add() {
    error=$(aws "$@" 2>&1 >/dev/null) || case $error in *Duplicate* | *AlreadyExists*) ;; *) fail "$error" ;; esac
}

# interface ADDRESS: prints the interface, its first security group and its instance; or None.
interface() {
    aws ec2 describe-network-interfaces --filters "Name=vpc-id,Values=$vpc" "Name=private-ip-address,Values=$1" \
        --query 'NetworkInterfaces[0].[NetworkInterfaceId,Groups[0].GroupId,Attachment.InstanceId]'
}

# allow PROTOCOL PORT SOURCE: in the security group $group.
allow() {
    case $3 in
    *:*) source="Ipv6Ranges=[{CidrIpv6=$3}]" ;;
    */*) source="IpRanges=[{CidrIp=$3}]" ;;
    *) source="UserIdGroupPairs=[{GroupId=$3}]" ;;
    esac
    add ec2 authorize-security-group-ingress --group-id "$group" --ip-permissions "IpProtocol=$1,FromPort=$2,ToPort=$2,$source"
}

# give_role INSTANCE: for an instance that has none.
give_role() {
    add iam create-role --role-name "$name" --assume-role-policy-document \
        '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"Service":"ec2.amazonaws.com"},"Action":"sts:AssumeRole"}]}'
    add iam create-instance-profile --instance-profile-name "$name"
    [ "$(role_of "$name")" != None ] || add iam add-role-to-instance-profile --instance-profile-name "$name" --role-name "$name"
    # EC2 learns of a new profile within some seconds.
    for _ in 1 2 3 4 5 6; do
        error=$(aws ec2 associate-iam-instance-profile --instance-id "$1" --iam-instance-profile "Name=$name" 2>&1) && return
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
    missing=$(($(count $elastic_ips) + 1 - $(count $present)))
    [ "$missing" -le 0 ] ||
        add ec2 assign-private-ip-addresses --network-interface-id "$1" --secondary-private-ip-address-count "$missing"
}

if [ -n "$tables" ]; then
    vpc=$(aws ec2 describe-route-tables --route-table-ids "${tables%% *}" --query 'RouteTables[0].VpcId')
elif [ -z "$vpc" ]; then
    vpc=$(aws ec2 describe-network-interfaces --filters "Name=private-ip-address,Values=${hosts%% *}" \
        --query 'NetworkInterfaces[].VpcId')
    [ "$(count $vpc)" = 1 ] ||
        fail "$(count $vpc) VPCs have the address ${hosts%% *}: check the region, or run vipctl init again with --vpc ID"
fi
# This fails before the first change if an allocation does not exist.
[ -z "$elastic_ips" ] || aws ec2 describe-addresses --allocation-ids $elastic_ips >/dev/null
# IAM is global, and another VPC may have a group of the same name.
name=$(printf %.42s "$name")-$vpc
groups='' outside='' first=''

for host in $hosts; do
    found=$(interface "$host")
    [ "$found" != None ] || fail "$vpc has no network interface with the address $host"
    set -- $found
    groups="$groups $2" first=${first:-$1}
    if [ -n "$vips" ]; then
        echo "$host: source/dest check off, and permission to change the routes"
        aws ec2 modify-network-interface-attribute --network-interface-id "$1" --no-source-dest-check
    fi
    if [ -n "$elastic_ips" ]; then
        echo "$host: a secondary address for each Elastic IP, and permission to move the Elastic IPs"
        give_addresses "$1"
    fi
    profile=$(aws ec2 describe-instances --instance-ids "$3" --query 'Reservations[0].Instances[0].IamInstanceProfile.Arn')
    if [ "$profile" = None ]; then give_role "$3"; profile=$name; fi
    # Every instance with this role gets the permission.
    role=$(role_of "${profile##*/}")
    aws iam put-role-policy --role-name "$role" --policy-name "$name" --policy-document "$policy"
done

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
    echo "$group: rules for members, clients and operators"
    for source in $groups $outside; do allow tcp "$peer_port" "$source"; done
    for source in $groups; do allow udp "$peer_port" "$source"; done
    for port in $ports; do for source in $clients $groups; do allow tcp "$port" "$source"; done; done
    for source in $operators; do allow tcp "$admin_port" "$source"; done
done

for table in $tables; do
    target=$first
    # With zonal routing, a route starts at the member in its table's zone.
    for home in $homes; do
        [ "${home%=*}" = "$table" ] || continue
        found=$(interface "${home#*=}")
        set -- $found
        target=$1
    done
    for vip in $vips; do
        echo "$table: a route for $vip"
        case $vip in *:*) destination=--destination-ipv6-cidr-block ;; *) destination=--destination-cidr-block ;; esac
        add ec2 create-route --route-table-id "$table" "$destination" "$vip" --network-interface-id "$target"
    done
done
