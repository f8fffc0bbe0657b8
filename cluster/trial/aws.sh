# shellcheck shell=bash disable=SC2154,SC2034,SC2016
# The trial in AWS: creates and removes main.tf, reaches its hosts, and causes the faults. Every call that changes
# something names a resource by its id from Terraform's state.

# The ports of the two frontends in host.sh.
PORT=80 IDLE_PORT=81
# How long the cluster may take to recover; the wait before a fault; the watch of a fault and of a shutdown; the rest.
RECOVERY_S=900 HOLD_S=15 WATCH_S=30 SHUTDOWN_S=120 REST_S=600
# How many drills measure the speed of a move. Each makes two moves.
DRILLS=5
# How long the trial waits for this machine's network, and how long the hosts run at most.
NETWORK_S=300 LIFETIME_S=7200
# This is termination_wait_s in main.tf.
TERMINATION_WAIT_S=30

# shellcheck source=cluster/trial/preflight.sh
source "$here/preflight.sh"

export AWS_PAGER='' AWS_DEFAULT_OUTPUT=text TF_IN_AUTOMATION=1
# These would move the state, or change the commands.
unset TF_WORKSPACE TF_DATA_DIR "${!TF_CLI_ARGS@}"

site_name() { echo "It ran in $region, on $instance_type with Debian 13."; }

# log_in [PROGRAM...]: checks the tools and the credentials, and sets `terraform` and `caller`.
log_in() {
    terraform="$(command -v tofu || command -v terraform)" || refuse "neither tofu nor terraform is installed" "install one of them"
    need aws ssh ssh-keygen curl setsid "$@"
    export AWS_REGION="$region" AWS_DEFAULT_REGION="$region"
    caller="$(aws sts get-caller-identity --query Arn)" ||
        refuse "the AWS CLI has no credentials that work in $region" "log in, or set AWS_PROFILE"
}

site_resume() {
    log_in
    [[ "$(cut -d: -f5 <<<"$caller")" == "$account" ]] ||
        refuse "the trial ran in account $account, and these credentials are $caller" "set AWS_PROFILE to that account"
}

is_in_time() { [[ "$(date -u +%FT%TZ)" < "$(jq -r .deadline "$dir/private/trial/terraform.tfvars.json")" ]]; }

# Whether AWS answers. Its refusal of the credentials counts too, because waiting does not cure that.
api_answers() {
    local answer
    answer="$(aws sts get-caller-identity 2>&1)" || [[ "$answer" == *"An error occurred"* ]]
}
client_answers() { ! is_in_time || on_client true; }

# These two wait until this machine has its network again.
site_await_api() { patiently api "$NETWORK_S" api_answers || true; }
site_await() {
    site_await_api
    patiently client "$NETWORK_S" client_answers || true
}

# Ends the step if the trial can no longer tell what AWS does.
site_is_usable() {
    is_in_time || give_up "the two hours were over"
    api_answers || break_off "this machine did not reach AWS"
    aws sts get-caller-identity >/dev/null || give_up "the credentials no longer worked"
    on_client true || break_off "SSH to the client no longer worked"
}

# A host that Auto Scaling could not launch says nothing about vipd.
site_check_hosts() {
    [[ "$(instance_of "$REPLACED")" == i-* ]] || give_up "Auto Scaling launched no host: see logs/auto-scaling.json"
}

# Terraform runs in a session of its own, so no signal reaches it. It would cancel its calls, and its state
# would lack what AWS has created all the same.
tf() { exec setsid "$terraform" -chdir="$dir/private/trial" "$1" -no-color -input=false "${@:2}"; }

apply() {
    local next_word=$((SECONDS + 60))
    tf apply -auto-approve &
    trap 'trap "" INT TERM HUP; echo "Terraform has to finish first; please wait" >&3 || true; wait $!; exit $INTERRUPTED' INT TERM HUP
    while kill -0 $! 2>/dev/null; do
        sleep 0.2
        if ((SECONDS >= next_word)); then
            echo "  $(tail -n 1 "$dir/logs/boot.log")" >&3
            next_word=$((SECONDS + 60))
        fi
    done
    # Many of AWS's errors are transient, and no list of them is complete, so every failure gets the step's second attempt.
    wait $! || break_off "Terraform could not create the hosts: see logs/boot.log"
    trap 'exit $INTERRUPTED' INT TERM HUP
}

# Writes Terraform's variables. The hosts' lifetime counts from now.
write_variables() {
    jq -n '$ARGS.named' --arg id "$id" --arg account "$account" --arg instance_type "$instance_type" --arg ssh_from "$ssh_from" \
        --arg deadline "$(date -u -d "$LIFETIME_S seconds" +%FT%TZ)" >"$dir/private/trial/terraform.tfvars.json"
}

# fact PATH: a value of main.tf's output.
fact() { jq -er "$1" "$dir/private/facts.json"; }

make_certificates() {
    local member private="$dir/private"
    rm -rf "$private/pki"
    dpkg-deb --extract "$package" "$private/package"
    "$private/package/usr/bin/vipctl" certs init --cluster "$id" --dir "$private/pki"
    "$private/package/usr/bin/vipctl" certs issue operator trial --dir "$private/pki"
    for member in "${MEMBERS[@]}"; do "$private/package/usr/bin/vipctl" certs issue member "$member" --dir "$private/pki"; done
}

site_create() {
    local private="$dir/private"
    site_await_api
    # A second attempt keeps the CA and the deadline, because some hosts may have them already.
    if [[ ! -e "$private/trial/terraform.tfstate" ]]; then
        make_certificates
        write_variables
    fi
    apply
    "$terraform" -chdir="$private/trial" output -json facts >"$private/facts.json"
}

# Reaches the client, and gives it the package and the operator's certificate.
site_connect() {
    local private="$dir/private"
    cat >"$private/ssh_config" <<END
Host client
    HostName $(fact .client)
    UserKnownHostsFile known_hosts
# A replaced member has a new host key, and only the client reaches the members.
Host 10.0.*
    ProxyJump client
    UserKnownHostsFile /dev/null
Host *
    User admin
    IdentityFile ssh
    IdentitiesOnly yes
    BatchMode yes
    StrictHostKeyChecking accept-new
    ConnectTimeout 10
    ServerAliveInterval 5
    LogLevel ERROR
END
    patiently client "$NETWORK_S" on_client true
    # The members fetch the package from the client, so that it needs no bucket.
    on_client install -D -m 644 /dev/stdin /srv/trial/vipd.deb <"$package"
    tar --create --directory "$private/pki" ca.pem operator-trial.{pem,key} | on_client tar --extract --directory /root
    on_client dpkg-deb --extract /srv/trial/vipd.deb /root/vipd
    on_client systemctl is-active trial-package || on_client systemd-run --unit trial-package python3 -m http.server --directory /srv/trial 8000
}

# Only a running instance has the latest output.
save_console() {
    local get=(aws ec2 get-console-output --instance-id "$1" --query Output)
    { "${get[@]}" --latest || "${get[@]}"; } >"$dir/logs/console-$1.log"
}

site_save() {
    local member instance
    for instance in $(instances); do
        save_console "$instance"
    done
    [[ -s "$dir/private/ssh_config" ]] || return 0
    aws autoscaling describe-scaling-activities --auto-scaling-group-name "$(fact .group)" --output json >"$dir/logs/auto-scaling.json"
    for member in "${MEMBERS[@]}"; do
        on "$member" cat /var/log/cloud-init-output.log >"$dir/logs/boot-$member.log"
        on "$member" vipctl report --out - >"$dir/reports/$member.tar.gz"
    done
}

instances() {
    aws ec2 describe-instances --query 'Reservations[].Instances[].InstanceId' \
        --filters "Name=tag:vipd-trial,Values=$id" Name=instance-state-name,Values=pending,running,stopping,stopped
}

scaling_group() {
    aws autoscaling describe-auto-scaling-groups --auto-scaling-group-names "vipd-$id-$REPLACED" --query 'AutoScalingGroups[].AutoScalingGroupName'
}

# Prints what still has the trial's tag or name. The VPC stands for everything in it.
leftovers() {
    local tagged=(--filters "Name=tag:vipd-trial,Values=$id")
    instances &&
        aws ec2 describe-vpcs "${tagged[@]}" --query 'Vpcs[].VpcId' &&
        aws ec2 describe-internet-gateways "${tagged[@]}" --query 'InternetGateways[].InternetGatewayId' &&
        aws ec2 describe-volumes "${tagged[@]}" --query "Volumes[?State!='deleting'].VolumeId" &&
        aws ec2 describe-addresses "${tagged[@]}" --query 'Addresses[].AllocationId' &&
        aws ec2 describe-key-pairs "${tagged[@]}" --query 'KeyPairs[].KeyName' &&
        aws ec2 describe-launch-templates "${tagged[@]}" --query 'LaunchTemplates[].LaunchTemplateId' &&
        scaling_group &&
        aws ssm describe-parameters --parameter-filters "Key=Name,Option=BeginsWith,Values=/vipd-$id/" --query 'Parameters[].Name' &&
        aws iam list-roles --query "Roles[?starts_with(RoleName, 'vipd-$id-')].RoleName" &&
        aws iam list-instance-profiles --query "InstanceProfiles[?starts_with(InstanceProfileName, 'vipd-$id-')].InstanceProfileName"
}

group_is_gone() { [[ -z "$(scaling_group)" ]]; }

remove() {
    # Terraform deletes the network ACLs first, and that would open port 80.
    if [[ -s "$dir/private/facts.json" ]]; then HOLD_S=0 track; fi
    # Terraform would wait for the launch hook of a host that never came up, and time out.
    aws autoscaling delete-auto-scaling-group --force-delete --auto-scaling-group-name "vipd-$id-$REPLACED" && within 600 group_is_gone
    # The second attempt uses only the state, so nothing that has changed in the account can stop it.
    (tf destroy -auto-approve) || { site_await_api && (tf destroy -auto-approve -refresh=false); }
}

site_destroy() {
    local left
    if [[ -e "$dir/private/trial/terraform.tfstate" ]]; then
        if ! remove >>"$dir/logs/destroy.log" 2>&1 </dev/null; then
            echo "Terraform has failed: see $dir/logs/destroy.log" >&2
            show_errors "$dir/logs/destroy.log"
        fi
    fi
    if ! left="$(leftovers | xargs)"; then
        echo "error: AWS does not say what is left of $id in $region" >&2
    elif [[ -n "$left" ]]; then
        echo "error: these are left of $id in $region, and may cost money: $left" >&2
    else
        rm -rf "$dir/private"
        echo "Nothing is left of $id in $region." >&2
        return 0
    fi
    echo "next: $(destroy_command); remove by hand what remains after that" >&2
    return 1
}

# as_root HOST COMMAND...: the paths are relative, because OpenSSH passes them to its jump without quotes.
as_root() { env --chdir "$dir/private" ssh -F ssh_config "$1" "sudo $(printf '%q ' "${@:2}")"; }
on() { as_root "$(fact ".members[\"$1\"].address")" "${@:2}"; }
on_client() { as_root client "$@"; }

ctl() {
    on_client env VIPCTL_ENDPOINTS="$(fact '[.members[] | "https://\(.address):7401"] | join(",")')" VIPCTL_CA=/root/ca.pem \
        VIPCTL_CERT=/root/operator-trial.pem VIPCTL_KEY=/root/operator-trial.key /root/vipd/usr/bin/vipctl "$@"
}
# The client reaches the Elastic IP through the internet gateway.
ctl_outside() { ctl "$@"; }

# A security group tracks no connection to a port that is open to everywhere. The network ACLs keep the internet out.
everywhere() {
    aws ec2 "$1-security-group-ingress" --group-id "$(fact .security_group)" --protocol tcp --port 80 --cidr 0.0.0.0/0 && sleep "$HOLD_S"
}
open_rules() {
    aws ec2 describe-security-groups --group-ids "$(fact .security_group)" --query 'length(SecurityGroups[0].IpPermissions[?FromPort==`80`])'
}
track() { [[ "$(open_rules)" == 0 ]] || everywhere revoke; }
untrack() { [[ "$(open_rules)" == 1 ]] || everywhere authorize; }

kill_haproxy() { on "$1" systemctl kill --signal KILL haproxy; }
start_haproxy() { on "$1" systemctl start haproxy; }
restart_haproxy() { within 60 on "$1" systemctl restart haproxy; }

block_ec2() {
    local member rule='table inet trial { chain out { type filter hook output priority 0; tcp dport 443 drop; }; }'
    for member in "${MEMBERS[@]}"; do on "$member" nft "$rule"; done
}
unblock_ec2() { for member in "${MEMBERS[@]}"; do on "$member" nft delete table inet trial || true; done; }

# The first rule has to silence the host, or the gap would include the time until the second.
isolate_host() {
    local direction
    for direction in --egress --ingress; do
        aws ec2 create-network-acl-entry --network-acl-id "$(fact ".members[\"$1\"].acl")" "$direction" --rule-number 1 \
            --protocol -1 --cidr-block 0.0.0.0/0 --rule-action deny
    done
}
reconnect_host() {
    local direction
    for direction in --ingress --egress; do
        aws ec2 delete-network-acl-entry --network-acl-id "$(fact ".members[\"$1\"].acl")" "$direction" --rule-number 1
    done
}

# The instance that has this member's interface now.
instance_of() {
    aws ec2 describe-network-interfaces --network-interface-ids "$(fact ".members[\"$1\"].interface")" \
        --query 'NetworkInterfaces[0].Attachment.InstanceId'
}

# sysrq MEMBER KEY: the kernel acts at once, after SSH has returned.
sysrq() { on "$1" systemd-run --on-active=1 --timer-property=AccuracySec=1ms sh -c "echo $2 >/proc/sysrq-trigger"; }
crash_host() { sysrq "$1" b; }
power_off() { sysrq "$1" o; }
# The hosts keep the default of policy.shutdown_wait_s.
shutdown_wait_s() { echo 30; }
reboot_host() { aws ec2 reboot-instances --instance-ids "$(instance_of "$1")"; }
stop_host() { aws ec2 stop-instances --instance-ids "$(instance_of "$1")"; }
start_host() {
    aws ec2 wait instance-stopped --instance-ids "$(instance_of "$1")"
    aws ec2 start-instances --instance-ids "$(instance_of "$1")"
}

# change_type MEMBER TYPE
change_type() {
    stop_host "$1"
    aws ec2 wait instance-stopped --instance-ids "$(instance_of "$1")"
    aws ec2 modify-instance-attribute --instance-id "$(instance_of "$1")" --instance-type "Value=$2"
    start_host "$1"
}

# Keeps the evidence of a host that the step is going to lose, and sets `lost` for the functions below.
prepare_to_lose() {
    lost="$(instance_of "$1")"
    on "$1" vipctl report --out - >"$dir/reports/$1-before-$step.tar.gz" || true
    trap 'save_console "$lost"' EXIT
}

terminate_host() { aws ec2 terminate-instances --instance-ids "$lost"; }

# Returns when the termination hook has been completed, or has timed out. Sets `hook_began`.
scale_in() {
    hook_began=$SECONDS
    aws autoscaling terminate-instance-in-auto-scaling-group --instance-id "$lost" --no-should-decrement-desired-capacity
    within 180 has_reached_hook
    if ! has_passed_hook; then hook_began=$SECONDS; fi
    within 180 has_passed_hook
}

lifecycle_of() {
    aws autoscaling describe-auto-scaling-instances --instance-ids "$1" --query 'AutoScalingInstances[0].LifecycleState'
}
has_reached_hook() { [[ "$(lifecycle_of "$lost")" == Terminating:Wait ]] || has_passed_hook; }
has_passed_hook() { [[ "$(lifecycle_of "$lost")" =~ ^(Terminating:Proceed|Terminated|None)$ ]]; }
has_successor() {
    local now
    now="$(instance_of "$1")" && [[ "$now" == i-* && "$now" != "$lost" && "$(lifecycle_of "$now")" == InService ]]
}

# use_elastic_ip yes|no
use_elastic_ip() {
    local member edit='s/^elastic_ips/#&/'
    if [[ "$1" == yes ]]; then edit='s/^#elastic_ips/elastic_ips/'; fi
    for member in "${MEMBERS[@]}"; do
        on "$member" sed -i "$edit" /etc/vipd/vipd.toml
        on "$member" systemctl restart vipd
    done
}

use_zonal_routing() {
    local member
    for member in "${MEMBERS[@]}"; do
        on "$member" sed -i -e '/^routing = /d' -e '/^\[vip\]/a routing = "zonal"' /etc/vipd/vipd.toml
        on "$member" systemctl reload vipd
    done
}

# route_target VIP: the interface to which the client's table points.
route_target() {
    aws ec2 describe-route-tables --route-table-ids "$(fact .table)" \
        --query "RouteTables[0].Routes[?DestinationCidrBlock=='$1/32'].NetworkInterfaceId"
}

# Prepares a second cluster on the trial's hosts, in the way of the README, and undoes that.
try_scripts() {
    local answer second=192.168.77.11 files="$dir/private/init"
    if answer="$(aws ec2 create-route --route-table-id "$(fact .table)" --destination-cidr-block "$VIP/32" \
        --network-interface-id "$(route_target "$VIP")" 2>&1)"; then
        record repeat true accepted
    elif [[ "$answer" == *"An error occurred"* ]]; then
        record repeat false "$answer"
    else
        break_off "this machine did not reach AWS"
    fi
    # shellcheck disable=SC2046
    if "$dir/private/package/usr/bin/vipctl" init $(fact '.members[].address') --vpc "$(fact .vpc)" --vip "$second" \
        --route-table "$(fact .table)" --port 8080 --required-backend trial --cluster "$id" --dir "$files" &&
        sh "$files/aws.sh" && sh "$files/aws.sh" && [[ -n "$(route_target "$second")" ]] &&
        sh "$files/aws-undo.sh" --yes && sh "$files/aws-undo.sh" --yes && answer="$(route_target "$second")" && [[ -z "$answer" ]]; then
        record scripts true "they did"
    elif grep -qsE 'Could not connect to the endpoint|timeout on endpoint' "$dir/logs/$step.log"; then
        break_off "this machine did not reach AWS"
    else
        record scripts false "see logs/scripts.log"
    fi
}
