# shellcheck shell=bash disable=SC2154,SC2034,SC2016
# What the trial checks before it builds or creates anything in AWS: this machine, the credentials, and the account.
# It refuses only what is certain to fail. All that it infers about the account is a guess, which leads to a warning at most.

HOSTS=4 ELASTIC_IPS=4
# The time that the build of the package may take.
BUILD_S=1800
# The instance families that share the quota "Running On-Demand Standard instances".
STANDARD_TYPE='^([acdhimrtz]|im|is)[0-9]'
# The longest chain of `source_profile` that the trial follows. A profile may name itself.
MAX_SOURCE_PROFILES=5
# The exit code of a check that has found a problem. The AWS CLI does not use it.
DOUBTED=98
GO_ON="go on: if the creation fails, the trial removes what it has created"

# Checks all that needs no file, and asks the user.
site_prepare() {
    local answer builders=() warnings=()
    [[ "$region" =~ ^[a-z]+(-[a-z]+)+-[0-9]+$ ]] || refuse "the trial needs a region" "$0 --region eu-west-1"
    if [[ -z "$package" ]]; then builders=(cargo cc dpkg-architecture); fi
    log_in dpkg-deb "${builders[@]}"
    if [[ -n "$package" && "$(dpkg-deb --show --showformat '${Package} ${Architecture}' "$package")" != "vipd amd64" ]]; then
        refuse "$package is not vipd's package for amd64" "name its .deb, or leave --package out to build one"
    fi
    account="$(cut -d: -f5 <<<"$caller")"
    ssh_from="${ssh_from:-$(curl --silent --max-time 10 https://checkip.amazonaws.com || true)}"
    [[ "$ssh_from" =~ ^([0-9]{1,3}\.){3}[0-9]{1,3}$ ]] || refuse "this machine's public IPv4 address is unknown" "name it with --ssh-from"
    check_credentials
    guess "$region has room for $ELASTIC_IPS Elastic IPs" check_addresses
    guess "$region has room for one VPC" check_vpcs
    guess "$region offers $instance_type and has vCPUs for $HOSTS of them" check_vcpus
    guess "EC2 would launch the hosts" check_launch
    guess "Auto Scaling may use the default key for disks" check_disk_key
    keep_awake
    cat >&2 <<END
account   $account, as $caller
creates   in $region, with the tag vipd-trial=$id: a VPC, $HOSTS instances of $instance_type, $ELASTIC_IPS Elastic IPs,
          3 IAM roles, 3 parameters and an Auto Scaling group. It changes nothing else.
opens     SSH on the client to $ssh_from. No port is open to the whole internet: a security group
          allows port 80 from 0.0.0.0/0 to end its tracking, but a network ACL denies that.
needs     this machine and the credentials for two hours${builders:+, after half an hour for the build}.
costs     about 0.60 USD with c7i.large, in about 90 minutes. It then removes everything.
          If it is killed, the instances stop by themselves after two hours.
END
    if ((${#warnings[@]} > 0)); then printf '%s\n' "${warnings[@]}" >&2; fi
    if ((!yes)); then
        read -rp 'Go on? [y/N] ' answer || true
        [[ "$answer" == [yY] || "$answer" == yes ]] || refuse "nothing was created" "answer y, or add --yes"
    fi
}

# warn PROBLEM NEXT_STEP: keeps a warning, which the user sees right above the prompt.
warn() { warnings+=("warning: $1"$'\n'"next: $2"); }

# doubt PROBLEM NEXT_STEP: ends a guess with a warning.
doubt() {
    printf '\n%s\n%s' "$1" "$2"
    exit "$DOUBTED"
}

# guess CLAIM CHECK: runs the check in a subshell, which stops at its first error. However the check ends, the trial goes on.
# Bash would ignore the check's errors if a caller tested this function's result.
guess() {
    local output code lines
    set +e
    output="$(set -e && "$2" 2>&1 </dev/null)"
    code=$?
    set -e
    if ((code == DOUBTED)); then
        mapfile -t lines <<<"$output"
        warn "${lines[-2]}" "${lines[-1]}"
    elif ((code != 0)); then
        warn "the trial could not check that $1: $(one_line "${output:-exit code $code}")" "check that yourself, or $GO_ON"
    fi
}

# Prints an error of the AWS CLI on one line, without the encoded part that would fill the screen.
one_line() { awk '{ sub(/ *Encoded authorization failure message.*/, "") } NF { printf "%s%s", gap, $0; gap = " " }' <<<"$1"; }

# Nothing renews a session token that is stored in the environment or in a profile. Keys in the environment take precedence.
check_credentials() {
    local end needed="$LIFETIME_S" risk="If they expire, the hosts stay until you run --destroy"
    local temporary="are temporary. They often last only one hour. $risk"
    local renewing="set AWS_PROFILE to a profile that renews its credentials through SSO, a role or credential_process"
    if [[ -z "${AWS_ACCESS_KEY_ID:+set}" ]]; then
        if profile_stores_token; then warn "the credentials that are pasted into your AWS profile $temporary" "$renewing"; fi
        return
    fi
    [[ -n "${AWS_SESSION_TOKEN:+set}" ]] || return 0
    renewing="unset AWS_ACCESS_KEY_ID and AWS_SESSION_TOKEN, and $renewing"
    if [[ -z "$package" ]]; then needed=$((needed + BUILD_S)); fi
    if [[ -z "${AWS_CREDENTIAL_EXPIRATION:-}" ]] || ! end="$(date -d "$AWS_CREDENTIAL_EXPIRATION" +%s 2>/dev/null)"; then
        warn "the credentials in the environment $temporary" "$renewing"
    elif ((end < $(date +%s) + needed)); then
        warn "the credentials end at $AWS_CREDENTIAL_EXPIRATION, and the trial may need them for $((needed / 60)) minutes. $risk" "$renewing"
    fi
}

# A role can be renewed only as long as the credentials of its source profile last, so the last profile of the chain decides.
profile_stores_token() {
    local hop source profile=()
    for ((hop = 0; hop < MAX_SOURCE_PROFILES; hop++)); do
        source="$(aws configure get source_profile "${profile[@]}" 2>/dev/null || true)"
        [[ -n "$source" ]] || break
        profile=(--profile "$source")
    done
    # Only the count leaves the pipe, so not even `bash -x` shows the token.
    (($(aws configure get aws_session_token "${profile[@]}" 2>/dev/null | wc -w) > 0))
}

# check_quota SERVICE CODE WHAT IN_USE NEEDED
check_quota() {
    local quota
    quota="$(aws service-quotas get-service-quota --service-code "$1" --quota-code "$2" --query Quota.Value)"
    quota="${quota%.*}"
    if [[ ! "$quota $4" =~ ^[0-9]+\ [0-9]+$ ]]; then
        echo "AWS reports a quota of \"$quota\", and \"$4\" in use" >&2
        return 1
    elif (($4 + $5 > quota)); then
        doubt "$region allows $quota $3, $4 are in use, and the trial needs $5" \
            "choose another --region, raise the quota $2 of $1 in Service Quotas, or $GO_ON"
    fi
}

# The quota leaves out the addresses that a service manages, such as a load balancer's, and those from the customer's own pools.
count_addresses() {
    aws ec2 describe-addresses \
        --query "length(Addresses[?!ServiceManaged && !CustomerOwnedIp && (!PublicIpv4Pool || PublicIpv4Pool == 'amazon')])"
}

check_addresses() {
    local addresses
    addresses="$(count_addresses)"
    check_quota ec2 L-0263D0A3 "Elastic IPs" "$addresses" "$ELASTIC_IPS"
}

check_vpcs() {
    local vpcs
    vpcs="$(aws ec2 describe-vpcs --filters "Name=owner-id,Values=$account" --query 'Vpcs[].VpcId' | wc -w)"
    check_quota vpc L-F678F1CE VPCs "$vpcs" 1
}

check_vcpus() {
    local vcpus running
    vcpus="$(aws ec2 describe-instance-types --instance-types "$instance_type" --query 'InstanceTypes[0].VCpuInfo.DefaultVCpus')"
    [[ "$instance_type" =~ $STANDARD_TYPE ]] || return 0
    running="$(aws ec2 describe-instances --filters Name=instance-state-name,Values=pending,running \
        --query 'Reservations[].Instances[?!InstanceLifecycle][].[InstanceType, CpuOptions.CoreCount, CpuOptions.ThreadsPerCore]' |
        awk -v standard="$STANDARD_TYPE" '$1 ~ standard { sum += $2 * $3 } END { print sum + 0 }')"
    check_quota ec2 L-1216C47A vCPUs "$running" $((HOSTS * ${vcpus:-2}))
}

# A dry run can show an organization's policy, the limits of the account's plan, and a verification that is still pending.
# It asks for what main.tf and the module launch: the client's public address, the members' hop limit, and for all hosts the
# newest image, the tags, and an encrypted root disk with the image's type and size.
check_launch() {
    local newest image device answer tag="{Key=vipd-trial,Value=$id}"
    newest="$(aws ec2 describe-images --owners 136693071363 --filters 'Name=name,Values=debian-13-amd64-2*' \
        --query 'sort_by(Images, &CreationDate)[-1].[ImageId, RootDeviceName]')"
    read -r image device <<<"$newest"
    if [[ "$image" == None ]]; then
        doubt "EC2 lists no image of Debian 13 in $region" "choose another --region, or allow the images of Debian's account 136693071363"
    fi
    if answer="$(aws ec2 run-instances --dry-run --image-id "$image" --instance-type "$instance_type" --associate-public-ip-address \
        --block-device-mappings "DeviceName=$device,Ebs={Encrypted=true}" \
        --metadata-options HttpEndpoint=enabled,HttpTokens=required,HttpPutResponseHopLimit=1 \
        --tag-specifications "ResourceType=instance,Tags=[$tag,{Key=Name,Value=vipd-$id-client}]" "ResourceType=volume,Tags=[$tag]" \
        2>&1)"; then return 0; fi
    case "$answer" in
    *DryRunOperation*) ;;
    *VPCIdNotSpecified* | *MissingInput*)
        doubt "the trial could not check that EC2 would launch the hosts, because the dry run needs a default VPC in $region" \
            "go on: the trial itself needs no default VPC"
        ;;
    *"Free Tier"*) doubt "the account's free plan does not seem to allow $instance_type" "add --instance-type c7i-flex.large, or $GO_ON" ;;
    # The trial's VPC, key pair and roles do not exist yet, so a policy that demands them denies only the dry run.
    *)
        doubt "the dry run of a launch of $instance_type failed: $(one_line "$answer")" \
            "choose another --instance-type, --region or account, or $GO_ON"
        ;;
    esac
}

check_disk_key() {
    local key manager
    key="$(aws ec2 get-ebs-default-kms-key-id --query KmsKeyId)"
    [[ "$key" != *alias/aws/ebs ]] || return 0
    manager="$(aws kms describe-key --key-id "$key" --query KeyMetadata.KeyManager)"
    if [[ "$manager" == CUSTOMER ]]; then
        doubt "disks in $region are encrypted with $key. The trial fails unless AWSServiceRoleForAutoScaling may use that key" \
            "allow that in the key's policy, or choose another --region"
    fi
}

# Holds off sleep until this script ends. The inhibitor has a session of its own, so it outlasts ^C for the removal.
keep_awake() {
    local what
    for what in sleep:handle-lid-switch sleep; do
        if setsid --wait systemd-inhibit --what "$what" true </dev/null >/dev/null 2>&1; then
            setsid --fork systemd-inhibit --what "$what" --who vipd --why "A trial runs in AWS" \
                tail --pid $$ --follow /dev/null </dev/null >/dev/null 2>&1
            return
        fi
    done
    warn "the trial cannot keep this machine awake" "if it is a laptop, turn its automatic sleep off"
}

# Lets Terraform plan the creation, and only then builds the package.
site_rehearse() {
    local file private="$dir/private"
    # The run keeps its own copy, so that a later checkout cannot change what it removes.
    mkdir "$private"/{trial,terraform,pki}
    cp "$here"/{main.tf,host.sh} "$private/trial"
    cp "$here"/../terraform/*.{tf,tftpl} "$private/terraform"
    ssh-keygen -q -t ed25519 -N '' -C "$id" -f "$private/ssh"
    # The real certificates need the package's vipctl.
    for file in ca "${MEMBERS[@]}"; do echo placeholder | tee "$private/pki/$file".{pem,key} >/dev/null; done
    write_variables
    echo "asking Terraform for its plan" >&2
    if ! { (tf init) && (tf plan); } >"$dir/logs/plan.log" 2>&1 </dev/null; then
        show_errors "$dir/logs/plan.log"
        refuse "Terraform cannot plan the trial, for the reason above" "correct that, and run this again"
    fi
    if [[ -z "$package" ]]; then
        package="$("$here/../release.sh" deb 9>&-)" ||
            refuse "the package could not be built" "see the errors above, or name one with --package"
    fi
}
