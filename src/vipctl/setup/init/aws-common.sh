export AWS_PAGER='' AWS_DEFAULT_OUTPUT=text

fail() { echo "error: $*" >&2; exit 1; }

# is_among WORD WORDS...
is_among() {
    word=$1
    shift
    case " $* " in *" $word "*) [ -n "$word" ] ;; *) return 1 ;; esac
}

# forget_state FILE: deletes the line of aws.added by which vipctl apply knows that AWS is prepared.
forget_state() {
    grep -v '^vpc-pr' "$1" >"$1.new" || [ $? = 1 ]
    mv "$1.new" "$1"
}

# tagged_routes VPC VIP...: prints the routes that vipd has created by itself, as aws.added would list them.
tagged_routes() {
    within=$1
    shift
    for vip; do
        case $vip in *:*) field=DestinationIpv6CidrBlock ;; *) field=DestinationCidrBlock ;; esac
        having=$(aws ec2 describe-route-tables \
            --filters "Name=vpc-id,Values=$within" "Name=tag:${creating_tag%%=*},Values=${creating_tag#*=}" \
            --query "RouteTables[?Routes[?$field=='$vip' && NetworkInterfaceId]].RouteTableId" </dev/null) || return
        for table in $having; do echo "route $table $vip"; done
    done
}
