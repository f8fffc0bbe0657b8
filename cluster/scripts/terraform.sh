#!/usr/bin/env bash
# Applies cluster/terraform to moto: apply, a second plan, a fourth member, destroy. Run it after each change of the module,
# and commit tests/terraform/applied: tests/pack/terraform.rs compares that with the module.
# The AWS provider takes 1.3 GB, so ./cluster/test.sh does not run this. It needs micromamba, and ip (iproute2).
set -euo pipefail
export LC_ALL=C
cd "$(dirname "$0")/../.."
cache="${XDG_CACHE_HOME:-$HOME/.cache}/vipd"
packages=(terraform=1.15.5 terraform-provider-aws=6.46.0)

if [ "${1:-}" != --isolated ]; then
    ./cluster/setup.sh python3-venv moto
    if [ "$(cat "$cache/terraform/version" 2>/dev/null)" != "${packages[*]}" ]; then
        if ! command -v micromamba >/dev/null; then
            echo "error: Terraform and its provider come from conda-forge, and micromamba is missing" >&2
            echo "next: install micromamba, and run this again" >&2
            exit 2
        fi
        rm -rf "$cache/terraform"
        micromamba create --quiet --yes --prefix "$cache/terraform" --channel conda-forge "${packages[@]}"
        echo "${packages[*]}" >"$cache/terraform/version"
    fi
    # Without a network, no call can reach a real account.
    exec unshare --map-root-user --net ./cluster/scripts/terraform.sh --isolated
fi

ip link set lo up
repository="$PWD"
work="$(mktemp -d)"
export PATH="$cache/terraform/bin:$cache/moto/bin:$PATH" TF_CLI_CONFIG_FILE="$work/terraformrc" TF_IN_AUTOMATION=1
export CHECKPOINT_DISABLE=1 AWS_EC2_METADATA_DISABLED=true AWS_ENDPOINT_URL=http://127.0.0.1:5000
printf 'provider_installation {\n  filesystem_mirror { path = "%s" }\n}\n' "$cache/terraform/plugins" >"$TF_CLI_CONFIG_FILE"
terraform fmt -check -diff cluster/terraform tests/terraform
cp -r --parents cluster/terraform tests/terraform "$work"
cd "$work/tests/terraform"
python server.py >"$work/moto.log" 2>&1 &
trap 'kill $!; rm -rf "$work"' EXIT

# step NAME ARGUMENTS...: runs Terraform, and shows its output only if it fails.
step() {
    echo "terraform: $1"
    terraform "${@:2}" -no-color >"$work/step.log" 2>&1 || { tail -n 40 "$work/step.log" >&2 && return 1; }
}

step init init
step validate validate
step apply apply -auto-approve
python check.py made
step "a second plan, after the route has moved" plan -out plan
terraform show -json plan | python check.py plan
step "a fourth member" plan -var members=4
grep -q 'An even number' "$work/step.log"
step destroy destroy -auto-approve

cd "$repository"
cat cluster/terraform/*.tf cluster/terraform/*.tftpl | sha256sum >tests/terraform/applied
echo "the module applies, and a second plan changes nothing"
