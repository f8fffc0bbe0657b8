# shellcheck shell=bash disable=SC2154
# The part of tests/trial/stand-in.sh that turns the operator's calls of Terraform and AWS into actions on the booted hosts.
# The id of an instance is i-HOST.NUMBER. That of an interface or a network ACL is the host's name.

# Descriptor 9 is the trial's lock, which no lasting process may inherit.
exec 9>&-
lab() { vip-lab --name "$LAB" "$@" >/dev/null; }
host() { "$HERE/host.sh" "$@"; }
host_of() { sed -E 's/^i-(.*)\.[0-9]+$/\1/' <<<"$1"; }

# render TEMPLATE ARGUMENTS: Terraform itself fills in the module's template.
render() {
    echo "base64encode(templatefile(\"$trial/../terraform/$1\", {$2}))" | tr -d '\n' |
        terraform -chdir="$WORLD/hooks" console | tr -d '"' | base64 --decode
}

# setup_script PACKAGE_URL: as main.tf completes it.
setup_script() {
    printf "#!/bin/sh -e\nDEADLINE='%s' PACKAGE_URL='%s'\n" "$(jq -r .deadline "$trial/terraform.tfvars.json")" "$1"
    cat "$trial/host.sh"
}

# The module's vipd.toml, with the lab's EC2, and with timings that tolerate a busy machine.
shared_configuration() {
    render vipd.toml.tftpl "cluster = \"$id\", vips = [\"192.168.77.10/32\"], elastic_ips = [\"eipalloc-01\"], overlay = true,
        members = {for n, name in [\"az-a\", \"az-b\", \"az-c\"]: name => {private_ip = \"10.0.\${n + 1}.10\", witness = false}},
        routing = \"single\", table_zones = \"\", route_tables = [\"rtb-0a\", \"rtb-0b\", \"rtb-0c\"], route_table_tag = null,
        backends = [\"trial\", \"idle\"],
        assume_role_arn = null, create_missing = true, service_ports = [80, 81], operators = true, monitoring = false, crl = false" |
        sed -e '/^\[aws\]/a endpoint_url = "http://10.0.0.2:443"' \
            -e 's/^\[health\]/[raft]\nheartbeat_ms = 100\nelection_ms = [400, 800]\n\n&\ntimeout_ms = 600/'
}

apply() {
    local name group
    id="$(jq -r .id "$trial/terraform.tfvars.json")"
    setup_script '' >"$WORLD/user-data.client"
    setup_script http://10.0.9.10:8000/vipd.deb >"$WORLD/setup"
    shared_configuration >"$WORLD/shared.toml"
    for name in az-a az-b az-c; do
        if [[ "$name" == az-c ]]; then group="vipd-$id-$name"; else group=''; fi
        render boot.sh.tftpl "vipd_toml = \"member = \\\"$name\\\"\\n\${file(\"$WORLD/shared.toml\")}\", group = \"$group\",
            ca_pem = file(\"$trial/../pki/ca.pem\"), crl_pem = \"\", setup = filebase64(\"$WORLD/setup\"), wait_s = 30,
            secret_arn = \"arn:aws:ssm:eu-west-1:123456789012:parameter/vipd-$id/$name\"" >"$WORLD/user-data.$name"
    done
    lab security-groups track
    for name in client az-a az-b az-c; do host launch "$name"; done
}

facts() {
    jq -n '{vpc: "vpc-0a", client: "10.0.9.10", table: "rtb-0a", security_group: "sg-0a", group: "group",
        members: ({"az-a": 1, "az-b": 2, "az-c": 3} | with_entries(.value = {address: "10.0.\(.value).10", interface: .key, acl: .key}))}'
}

lifecycle_of() {
    if [[ -e "$WORLD/hooks/passed.$1" ]]; then
        echo Terminating:Proceed
    elif [[ -e "$WORLD/hooks/waits.$1" ]]; then
        echo Terminating:Wait
    elif [[ -e "$WORLD/hooks/in-service.$1" ]]; then
        echo InService
    else
        echo Pending:Wait
    fi
}

case "$call" in
"tofu "*" apply "*) trial="${1#-chdir=}" && apply ;;
"tofu "*" output "*) facts && exit ;;
"aws ec2 describe-security-groups "*) [[ ! -e "$WORLD/open" ]] || exec echo 1 ;;
"aws ec2 authorize-"*) touch "$WORLD/open" && lab security-groups untrack ;;
"aws ec2 revoke-"*) rm "$WORLD/open" && lab security-groups track ;;
"aws ec2 create-network-acl-entry "*) lab cut "$4" ;;
"aws ec2 delete-network-acl-entry "*) lab heal "$4" ;;
"aws ec2 describe-network-interfaces "*) cat "$WORLD/hosts/$4/id" ;;
"aws ec2 reboot-instances "*) host later reboot "$(host_of "$4")" ;;
"aws ec2 stop-instances "*) host later stop "$(host_of "$4")" ;;
"aws ec2 wait instance-stopped "*) host stop "$(host_of "$5")" ;;
"aws ec2 start-instances "*) host later run "$(host_of "$4")" ;;
"aws ec2 terminate-instances "*) host later terminate "$(host_of "$4")" ;;
"aws autoscaling terminate-"*) host later scale_in "$(host_of "$4")" ;;
"aws autoscaling describe-auto-scaling-instances "*) lifecycle_of "$4" ;;
esac
