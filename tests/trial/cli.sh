#!/usr/bin/env bash
# Checks the parts of cluster/trial/preflight.sh that depend on the real AWS CLI: its profiles, and the count of Elastic IPs.
# moto.sh starts this in its network namespace. moto knows no address that a service manages, so a small server plays EC2.
set -euo pipefail
# shellcheck source=cluster/trial/preflight.sh
source "$(dirname "$0")/../../cluster/trial/preflight.sh"
work="$(mktemp -d)"
export AWS_CONFIG_FILE="$work/config" AWS_SHARED_CREDENTIALS_FILE="$work/credentials" AWS_EC2_METADATA_DISABLED=true
export AWS_ENDPOINT_URL=http://127.0.0.1:5001 AWS_DEFAULT_REGION=eu-west-1 AWS_DEFAULT_OUTPUT=text
unset AWS_PROFILE AWS_DEFAULT_PROFILE

fail() {
    echo "error: $1" >&2
    exit 1
}

python3 - <<'END' &
import http.server

ADDRESSES = [
    "<publicIpv4Pool>amazon</publicIpv4Pool>",
    "",
    "<publicIpv4Pool>amazon</publicIpv4Pool><serviceManaged>alb</serviceManaged>",
    "<publicIpv4Pool>ipv4pool-ec2-0a</publicIpv4Pool>",
    "<customerOwnedIp>192.0.2.1</customerOwnedIp>",
]


class Ec2(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.send_response(200)
        self.end_headers()
        items = "".join(f"<item><domain>vpc</domain>{fields}</item>" for fields in ADDRESSES)
        self.wfile.write(f"<Response><addressesSet>{items}</addressesSet></Response>".encode())

    def log_message(self, *_):
        pass


http.server.HTTPServer(("127.0.0.1", 5001), Ec2).serve_forever()
END
server=$!
trap 'kill "$server"; rm -rf "$work"' EXIT

cat >"$AWS_SHARED_CREDENTIALS_FILE" <<END
[default]
aws_access_key_id = test
aws_secret_access_key = test
[pasted]
aws_access_key_id = test
aws_secret_access_key = test
aws_session_token = test
END
cat >"$AWS_CONFIG_FILE" <<END
[profile pasted-in-config]
aws_access_key_id = test
aws_secret_access_key = test
aws_session_token = test
[profile role-from-pasted]
role_arn = arn:aws:iam::123456789012:role/trial
source_profile = pasted
[profile role]
role_arn = arn:aws:iam::123456789012:role/trial
source_profile = default
[profile sso]
sso_session = company
[profile process]
credential_process = false
END

echo "trial: only pasted credentials count as temporary"
for name in pasted pasted-in-config role-from-pasted; do
    AWS_PROFILE="$name" profile_stores_token || fail "the profile $name gets no warning"
done
for name in default role sso process; do
    if AWS_PROFILE="$name" profile_stores_token; then fail "the profile $name gets a warning"; fi
done

echo "trial: only the account's addresses from Amazon's pool count against the quota"
until curl --silent --request POST --output /dev/null "$AWS_ENDPOINT_URL"; do
    kill -0 "$server"
    sleep 0.2
done
count="$(count_addresses)"
[[ "$count" == 2 ]] || fail "the trial counts $count addresses instead of 2"
