#!/usr/bin/env bash
# Runs the tests that need Terraform. They belong to the release tier, because the AWS provider takes 1.3 GB.
#   ./cluster/scripts/terraform.sh          the module against moto: validation by Terraform and OpenTofu, an upgrade from the
#                                           previous release, a second plan, a fourth member, wrong arguments, untracked, a second
#                                           Elastic IP, destroy
#   ./cluster/scripts/terraform.sh text     only the first part of that: the boot script, the manual's setup_script and
#                                           haproxy_filter, in real programs (tests/terraform/text)
#   ./cluster/scripts/terraform.sh trial    cluster/trial against moto (tests/trial/moto.sh)
#   ./cluster/scripts/terraform.sh booted [STEP...]    cluster/trial on booted Debian 13 hosts (tests/trial/booted), as root
# Run the first after each change of the module, and commit tests/terraform/applied: tests/pack/terraform.rs compares that
# with the module. They need micromamba, and ip (iproute2).
set -euo pipefail
export LC_ALL=C
cd "$(dirname "$0")/../.."
cache="${XDG_CACHE_HOME:-$HOME/.cache}/vipd"
packages=(terraform=1.15.5 opentofu=1.11.5 terraform-provider-aws=6.46.0)

if [ "${1:-}" != --isolated ]; then
    ./cluster/setup.sh python3-venv moto awscli jq openssh-client dpkg-dev curl haproxy
    if [ "$(cat "$cache/terraform/version" 2>/dev/null)" != "${packages[*]}" ]; then
        if ! command -v micromamba >/dev/null; then
            echo "error: Terraform and its provider come from conda-forge, and micromamba is missing" >&2
            echo "next: install micromamba, and run this again" >&2
            exit 2
        fi
        rm -rf "$cache/terraform"
        micromamba create --quiet --yes --prefix "$cache/terraform" --channel conda-forge "${packages[@]}"
        # OpenTofu looks for the same provider under its own registry's name.
        cp -al "$cache"/terraform/plugins/registry.{terraform.io,opentofu.org}
        echo "${packages[*]}" >"$cache/terraform/version"
    fi
    package=''
    if [ "${1:-}" = trial ] || [ "${1:-}" = booted ]; then
        export RUSTC_WRAPPER="${RUSTC_WRAPPER-$PWD/cluster/scripts/rustc.sh}"
        cargo build --workspace --bins
        package="$(./cluster/packaging/deb/build.sh dev "${CARGO_TARGET_DIR:-target}/tmp/deb")"
    fi
    if [ "${1:-}" = booted ]; then
        ./cluster/setup.sh haproxy nftables ethtool procps systemd-container debian-13
        target="$(realpath "${CARGO_TARGET_DIR:-target}")"
        PATH="$target/debug:$cache/terraform/bin:$PATH" CHECKPOINT_DISABLE=1 \
            exec tests/trial/booted/run.sh "$cache/debian-13" "$package" "$target/test-logs/booted" "${@:2}"
    fi
    # Without a network, no call can reach a real account.
    exec unshare --map-root-user --net ./cluster/scripts/terraform.sh --isolated "$package" "${1:-}"
fi

ip link set lo up
repository="$PWD"
work="$(mktemp -d)"
export PATH="$cache/terraform/bin:$cache/moto/bin:$PATH" TF_CLI_CONFIG_FILE="$work/terraformrc" TF_IN_AUTOMATION=1
export CHECKPOINT_DISABLE=1 AWS_EC2_METADATA_DISABLED=true AWS_ENDPOINT_URL=http://127.0.0.1:5000
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_DEFAULT_REGION=eu-west-1
printf 'provider_installation {\n  filesystem_mirror { path = "%s" }\n}\n' "$cache/terraform/plugins" >"$TF_CLI_CONFIG_FILE"
terraform fmt -check -diff -recursive cluster/terraform cluster/trial tests/terraform
cp -r --parents cluster/terraform tests/terraform "$work"
cd "$work/tests/terraform"
MOTO_AMIS_PATH="$repository/tests/trial/amis.json" python server.py >"$work/moto.log" 2>&1 &
trap 'kill $!; rm -rf "$work"' EXIT

until curl --silent --output /dev/null "$AWS_ENDPOINT_URL/moto-api/"; do kill -0 $! && sleep 0.5; done
if [ -n "$2" ]; then
    PATH="$cache/awscli/bin:$PATH" "$repository/tests/trial/moto.sh" "$2"
    exit
fi

# step NAME ARGUMENTS...: runs Terraform, and shows its output only if it fails.
step() {
    echo "terraform: $1"
    terraform "${@:2}" -no-color >"$work/step.log" 2>&1 || { tail -n 40 "$work/step.log" >&2 && return 1; }
}

echo "terraform: users' text, and the manual's setup_script"
python -B text/main.py "$repository/docs"
if [ "$3" = text ]; then exit; fi

for tool in tofu terraform; do
    echo "$tool: validate"
    rm -rf .terraform .terraform.lock.hcl
    "$tool" init >"$work/step.log"
    "$tool" validate -json | jq -e '.diagnostics | if . == [] then true else error end' >/dev/null
done

# The hosts and the settings of a user who applied the previous release's module have to stay.
previous="$(sed -n '/^declare -gA RELEASED=(/,/^)/s/.*\]=\([0-9a-f]*\).*/\1/p' "$repository/cluster/setup.sh" | tail -n 1)"
mv "$work/cluster/terraform" "$work/module"
git -C "$repository" archive "$previous" cluster/terraform | tar -x -C "$work"
step "apply the previous release's module" apply -auto-approve -parallelism=40 -target module.vipd
rm -r "$work/cluster/terraform"
mv "$work/module" "$work/cluster/terraform"
step "plan the upgrade" plan -target module.vipd -out plan
terraform show -json plan | python check.py upgraded
step "destroy the previous release's cluster" destroy -auto-approve -parallelism=40

step "a first plan" plan
tr -s ' \n' ' ' <"$work/step.log" | grep -qF "untracked = true ends that"

# The provider mostly waits, so all groups are made at once.
step apply apply -auto-approve -parallelism=40
terraform output -json >outputs.json
python check.py made outputs.json
step "a second plan, after routes and Elastic IPs have moved" plan -out plan
terraform show -json plan >plan.json
python check.py plan <plan.json
python check.py warned clients_are_not_tracked vipd <plan.json
python check.py warned elastic_ips_fit_the_quota <plan.json
step "clients from everywhere, and a small quota" plan -refresh=false -var client_cidr=0.0.0.0/0 -var elastic_ip_quota=3 -out plan
terraform show -json plan >plan.json
python check.py warned clients_are_not_tracked <plan.json
python check.py warned elastic_ips_fit_the_quota zonal <plan.json
step "a fourth member" plan -refresh=false -var members=4
grep -q 'An even number' "$work/step.log"
echo "terraform: wrong arguments"
{ terraform plan -json -refresh=false -var mistakes=true || true; } | python check.py refused
step "a new address" plan -refresh=false -var bare_host=11
grep -qF 'module.vipd.aws_instance.member["bare"] will be replaced' "$work/step.log"
grep -qF 'module.vipd.aws_network_interface.member["bare"] will be replaced' "$work/step.log"
sed -n '/module.vipd.aws_network_interface.member\["bare"\] will/,/^$/p' "$work/step.log" | grep -q '"10.0.3.11"'
step "the end of the tracking" apply -auto-approve -var untracked=true -target module.vipd.aws_vpc_security_group_ingress_rule.service
neighbour="$(python check.py untracked outputs.json)"
if step "a public neighbour" plan -refresh=false -var untracked=true 2>/dev/null; then false; fi
tr -s ' \n' ' ' <"$work/step.log" | grep -qF "to the internet: $neighbour has a public address"
"$cache/awscli/bin/aws" ec2 delete-network-interface --network-interface-id "$neighbour"
cp terraform.tfstate earlier.json
step "a second Elastic IP" apply -auto-approve -var elastic_ip_count=2 -target module.public.aws_network_interface.member
python check.py kept earlier.json 2
step destroy destroy -auto-approve -parallelism=40
python check.py destroyed <"$work/step.log"

# The sum is that of the copy, which is what was applied.
cd "$work"
cat cluster/terraform/*.tf cluster/terraform/*.tftpl | sha256sum >"$repository/tests/terraform/applied"
echo "the module applies, and a second plan changes nothing"
