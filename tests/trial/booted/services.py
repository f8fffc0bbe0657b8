"""Plays Parameter Store and Auto Scaling's lifecycle hooks for the booted members.

usage: services.py WORLD
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

WORLD = Path(sys.argv[1])


def get_parameter(request: str) -> str:
    """Returns the member's certificate and key."""
    member = json.loads(request)["Name"].split("/")[-1]
    files = (WORLD / f"vipd-trial/private/pki/{member}.{suffix}" for suffix in ("pem", "key"))
    return json.dumps({"Parameter": {"Value": "".join(file.read_text() for file in files)}})


def complete_lifecycle_action(request: str) -> str:
    """Leaves a file that account.sh and host.sh wait for."""
    fields = dict(parse_qsl(request))
    (WORLD / f"hooks/{fields['LifecycleHookName']}.{fields['InstanceId']}").touch()
    return "<CompleteLifecycleActionResponse><CompleteLifecycleActionResult/></CompleteLifecycleActionResponse>"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        request = self.rfile.read(int(self.headers["Content-Length"])).decode()
        action = get_parameter if self.headers["X-Amz-Target"] else complete_lifecycle_action
        response = action(request).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)


ThreadingHTTPServer(("10.0.0.2", 5001), Handler).serve_forever()
