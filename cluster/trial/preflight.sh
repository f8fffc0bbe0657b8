# shellcheck shell=bash disable=SC2154,SC2034,SC2016
# What the trial checks before it builds or creates anything in AWS: this machine, the credentials, and the account.

HOSTS=4 ELASTIC_IPS=4
# The time that the build of the package may take.
BUILD_S=1800
# The instance families that share the quota "Running On-Demand Standard instances".
STANDARD_TYPE='^([acdhimrtz]|im|is)[0-9]'

warn() { echo "warning: $1" >&2; }

# Checks all that needs no file, and asks the user.
site_prepare() {
    local answer builders=()
    [[ "$region" =~ ^[a-z]+(-[a-z]+)+-[0-9]+$ ]] || refuse "the trial needs a region" "$0 --region eu-west-1"
    if [[ -z "$package" ]]; then builders=(cargo cc dpkg-architecture); fi
    log_in dpkg-deb "${builders[@]}"
    if [[ -n "$package" && "$(dpkg-deb --show --showformat '${Package} ${Architecture}' "$package")" != "vipd amd64" ]]; then
        refuse "$package is not vipd's package for amd64" "name its .deb, or leave --package out to build one"
    fi
    account="$(cut -d: -f5 <<<"$caller")"
    check_credentials
    check_quotas
    check_instance_type
    check_disk_key
    ssh_from="${ssh_from:-$(curl --silent --max-time 10 https://checkip.amazonaws.com || true)}"
    [[ "$ssh_from" =~ ^([0-9]{1,3}\.){3}[0-9]{1,3}$ ]] || refuse "this machine's public IPv4 address is unknown" "name it with --ssh-from"
    keep_awake
    cat >&2 <<END
account   $account, as $caller
creates   in $region, with the tag vipd-trial=$id: a VPC, $HOSTS instances of $instance_type, $ELASTIC_IPS Elastic IPs,
          3 IAM roles, 3 parameters and an Auto Scaling group. It changes nothing else.
opens     SSH on the client to $ssh_from. No port is open to the whole internet: a security group
          allows port 80 from 0.0.0.0/0 to end its tracking, but a network ACL denies that.
needs     this machine and the credentials for two hours${builders:+, after half an hour for the build}.
costs     about 0.60 USD with c7i.large, in about 80 minutes. It then removes everything.
          If it is killed, the instances stop by themselves after two hours.
END
    if ((!yes)); then
        read -rp 'Go on? [y/N] ' answer || true
        [[ "$answer" == [yY] || "$answer" == yes ]] || refuse "nothing was created" "answer y, or add --yes"
    fi
}

# A profile renews its credentials, but those in the environment end.
check_credentials() {
    local end needed="$LIFETIME_S"
    [[ -n "${AWS_SESSION_TOKEN:-}" ]] || return 0
    if [[ -z "$package" ]]; then needed=$((needed + BUILD_S)); fi
    if [[ -z "${AWS_CREDENTIAL_EXPIRATION:-}" ]] || ! end="$(date -d "$AWS_CREDENTIAL_EXPIRATION" +%s 2>/dev/null)"; then
        warn "the credentials in the environment are temporary, and often last only one hour. A profile renews its own."
    elif ((end < $(date +%s) + needed)); then
        refuse "the credentials end at $AWS_CREDENTIAL_EXPIRATION, and the trial needs them for $((needed / 60)) minutes" \
            "unset AWS_ACCESS_KEY_ID and AWS_SESSION_TOKEN, and set AWS_PROFILE to a profile that renews them"
    fi
}

# check_quota SERVICE CODE WHAT IN_USE NEEDED
check_quota() {
    local quota
    quota="$(aws service-quotas get-service-quota --service-code "$1" --quota-code "$2" --query Quota.Value 2>/dev/null || true)"
    quota="${quota%.*}"
    if [[ ! "$quota" =~ ^[0-9]+$ ]]; then
        warn "AWS does not tell the quota of $3. The trial needs $5, and $4 are in use."
    elif (($4 + $5 > quota)); then
        refuse "$region allows $quota $3, $4 are in use, and the trial needs $5" \
            "choose another --region, or raise the quota $2 of $1 in Service Quotas"
    fi
}

check_quotas() {
    local addresses vpcs vcpus running
    addresses="$(aws ec2 describe-addresses --query 'length(Addresses)')" ||
        refuse "$caller may not read EC2 in $region" "use an administrator's credentials"
    check_quota ec2 L-0263D0A3 "Elastic IPs" "$addresses" "$ELASTIC_IPS"
    vpcs="$(aws ec2 describe-vpcs --filters "Name=owner-id,Values=$account" --query 'Vpcs[].VpcId' | wc -w)"
    check_quota vpc L-F678F1CE VPCs "$vpcs" 1
    vcpus="$(aws ec2 describe-instance-types --instance-types "$instance_type" --query 'InstanceTypes[0].VCpuInfo.DefaultVCpus')" ||
        refuse "$region does not offer $instance_type" "choose another --instance-type or --region"
    [[ "$instance_type" =~ $STANDARD_TYPE ]] || return 0
    running="$(aws ec2 describe-instances --filters Name=instance-state-name,Values=pending,running \
        --query 'Reservations[].Instances[?!InstanceLifecycle][].[InstanceType, CpuOptions.CoreCount, CpuOptions.ThreadsPerCore]' |
        awk -v standard="$STANDARD_TYPE" '$1 ~ standard { sum += $2 * $3 } END { print sum + 0 }')"
    check_quota ec2 L-1216C47A vCPUs "$running" $((HOSTS * ${vcpus:-2}))
}

# A dry run shows the limits of the account's plan, and a verification that is still pending.
check_instance_type() {
    local image answer
    image="$(aws ec2 describe-images --owners 136693071363 --filters 'Name=name,Values=debian-13-amd64-2*' --query 'Images[0].ImageId')"
    if answer="$(aws ec2 run-instances --dry-run --image-id "$image" --instance-type "$instance_type" \
        --metadata-options HttpTokens=required 2>&1)"; then return 0; fi
    case "$answer" in
    *DryRunOperation*) ;;
    # The dry run uses the default VPC, which the trial itself does not need.
    *VPCIdNotSpecified* | *MissingInput*) warn "$instance_type was not checked, because $region has no default VPC." ;;
    *"Free Tier"*) refuse "the account's free plan does not allow $instance_type" "add --instance-type c7i-flex.large" ;;
    *) refuse "EC2 would not start $instance_type: ${answer//$'\n'/}" "choose another --instance-type, --region or account" ;;
    esac
}

check_disk_key() {
    local key
    key="$(aws ec2 get-ebs-default-kms-key-id --query KmsKeyId 2>/dev/null)" || return 0
    if [[ "$(aws kms describe-key --key-id "$key" --query KeyMetadata.KeyManager 2>/dev/null)" == CUSTOMER ]]; then
        warn "disks in $region are encrypted with $key. The trial fails unless AWSServiceRoleForAutoScaling may use that key."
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
    warn "the trial cannot keep this machine awake. If it is a laptop, turn its automatic sleep off."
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
