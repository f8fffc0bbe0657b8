"""Plans the module, and gives what it renders to the programs that read it on a host.

usage: main.py DOCS [TEST...]   cluster/scripts/terraform.sh runs a copy of this, in a network namespace with moto
"""

import base64
import functools
import http.server
import json
import re
import socket
import subprocess
import sys
import tempfile
import threading
import tomllib
import unittest
from pathlib import Path
from typing import Any

from host import CERTIFICATE, KEY, PACKAGE_URL, Host

HERE = Path(__file__).parent
DOCS = Path(sys.argv.pop(1))

# What means something to a shell, to a here-document, to TOML or to Terraform's templates.
ODD = "O'Brien '\\'' \"ü😀\" $HOME $(touch /ran) `touch /ran` ${x} %{x} %s \\n \\ <&> \x01\x7f\t\r\nEND-OF-CA\nEND-OF-VIPD-TOML\nEND\n#."
# The module turns the line ends of Windows into those of Linux.
WRITTEN = ODD.replace("\r\n", "\n")
HAPROXY_CFG = f"# {ODD}\n"
WINDOWS = {"vipd_toml": "cluster = 1\n[vip]", "ca_pem": "the\nCA", "crl_pem": "the\nlist", "setup_script": '#!/bin/sh\ncp "$0" /run/setup\n'}
SECRET = f"arn:aws:ssm:eu-west-1:123456789012:parameter/{ODD.splitlines()[0]}"


def networks(count: int) -> list[str]:
    return [f"172.{2 * number}.0.0/16" for number in range(count)]


# Each filter also admits three members, the VIP and two local networks. With one port, 47 networks fill HAProxy's line.
FILTERS: dict[str, dict[str, Any]] = {
    "full_line": {"client_cidrs": networks(47)},
    "with_comment": {"client_cidrs": networks(47), "additional_security_group_ids": ["sg-0a"]},
    "one_more": {"client_cidrs": networks(48)},
    "fifty": {"client_cidrs": networks(49) + ["::/0"], "additional_security_group_ids": ["sg-0a"]},
    "many_ports": {"client_cidrs": networks(1), "service_ports": list(range(80, 150))},
}

ACCEPTED: dict[str, dict[str, Any]] = {
    **FILTERS,
    "manual": {},
    "own_file": {
        "vipd_toml": ODD,
        "ca_pem": ODD,
        "crl_pem": ODD,
        "secret_arn": SECRET,
        "setup_script": f"#!/bin/sh\nexec cp \"$0\" /run/setup\n{ODD}",
    },
    "windows": {name: "\ufeff" + text.replace("\n", "\r\n") for name, text in WINDOWS.items()},
    "own_user_data": {"user_data": "\ufeff#!/bin/sh\r\ntrue\r\n"},
    "modules_file": {"route_table_tag": {"key": "team's name", "value": ODD}, "assume_role_arn": f"arn:aws:iam::123456789012:role/{ODD}"},
    "tagged": {"route_table_tag": {"key": "vipd", "value": "edge"}},
    "tagged_and_asked": {"route_table_tag": {"key": "vipd", "value": "edge"}, "create_missing": True},
    "other_account": {"assume_role_arn": "arn:aws:iam::210987654321:role/routes"},
    "longest_name": {"cluster": "0" + "-" * 62},
    # vipd never sees these names.
    "labels_beside_own_file": {"cluster": "Edge_1", "names": ["a", "B", "c"], "vipd_toml": ""},
    "labels_of_bare_hosts": {"cluster": "Edge_1", "names": ["a", "B", "c"], "auto_scaling": False},
}

# The arguments, and how the error begins. They need two plans, because an invalid variable keeps the preconditions from running.
WRONG_NAMES: list[tuple[dict[str, Any], str]] = [
    *(
        ({"cluster": name}, f'Invalid value for variable cluster: vipd would refuse "{name}"')
        for name in ("Edge", "edge_1", "edge.1", "-edge", "", "e" * 64)
    ),
    ({"names": ["a", "B", "c"]}, 'Invalid value for variable members: vipd would refuse ["B"]'),
    ({"names": ["A", "b", "c"], "vipd_toml": ""}, 'Invalid value for variable members: vipd would refuse ["A"]'),
]
WRONG_VALUES: list[tuple[dict[str, Any], str]] = [
    ({"cluster": "e" * 100 + "'", "vipd_toml": ""}, "cluster has a character that AWS refuses"),
    ({"private_ips": ['10.0.1.10"\n']}, "Each private_ip must be one IPv4 address"),
    ({"vips": ["192.168.77.10/32 }\n10.0.0.0/32"]}, "A VIP is one address"),
    ({"client_cidrs": ["10.0.0.0/16 10.1.0.0/16"]}, "client_cidrs takes CIDRs"),
    ({"additional_security_group_ids": ["sg-0a\n"]}, "additional_security_group_ids takes ids"),
]


def terraform(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["terraform", *arguments], cwd=HERE, capture_output=True, text=True, check=False)


def setUpModule() -> None:
    routes = subprocess.run(["ip", "route"], capture_output=True, text=True, check=True).stdout
    assert not routes, "these tests need a network namespace of their own: run ./cluster/scripts/terraform.sh text"
    (example,) = re.findall(r"```hcl\n(setup_script = .*?)```", (DOCS / "TERRAFORM.md").read_text(), re.DOTALL)
    (HERE / "page.tf").write_text(f"locals {{\n{example}}}\n")
    (HERE / "haproxy.cfg").write_bytes(HAPROXY_CFG.encode())
    result = terraform("init")
    assert result.returncode == 0, result.stderr


def plan(cases: dict[str, dict[str, Any]]) -> list[str]:
    """Returns the errors."""
    (HERE / "terraform.tfvars.json").write_text(json.dumps({"cases": cases, "vipd_package_url": PACKAGE_URL}))
    lines = map(json.loads, terraform("plan", "-json", "-out", "plan").stdout.splitlines())
    diagnostics = [line["diagnostic"] for line in lines if line["type"] == "diagnostic"]
    return [one["detail"] or one["summary"] for one in diagnostics if one["severity"] == "error"]


@functools.cache
def accepted() -> dict[str, Any]:
    errors = plan(ACCEPTED)
    assert not errors, errors
    planned: dict[str, Any] = json.loads(terraform("show", "-json", "plan").stdout)
    return planned


def outputs(case: str) -> dict[str, Any]:
    values: dict[str, Any] = accepted()["output_changes"]["cases"]["after"][case]
    return values


def user_data(case: str) -> str:
    address = f'module.case["{case}"].aws_launch_template.member["a"]'
    (template,) = (one for one in accepted()["resource_changes"] if one["address"] == address)
    return base64.b64decode(template["change"]["after"]["user_data"]).decode()


class BootScript(unittest.TestCase):
    def new_host(self) -> Host:
        return Host(Path(self.enterContext(tempfile.TemporaryDirectory())))

    def boot(self, host: Host, case: str) -> None:
        code, output = host.boot(user_data(case))
        self.assertFalse((host.root / "ran").exists(), "a user's text ran as a command")
        self.assertEqual(code, 0, output)
        self.assertEqual((host.read("/etc/vipd/member.pem"), host.read("/etc/vipd/member.key")), (CERTIFICATE, KEY))
        self.assertIn("enable --now vipd\n", host.read("/var/log/systemctl"))
        self.assertIn("vipd-edge-a --lifecycle-hook-name in-service", host.read("/var/log/aws"))

    def test_users_files_arrive_unchanged(self) -> None:
        host = self.new_host()
        host.use_own_image()
        self.boot(host, "own_file")
        self.assertEqual(host.read("/etc/vipd/vipd.toml"), f'member = "a"\n{WRITTEN}\n')
        self.assertEqual(host.read("/etc/vipd/ca.pem"), f"{WRITTEN}\n")
        self.assertEqual(host.read("/etc/vipd/crl.pem"), f"{WRITTEN}\n")
        self.assertEqual(host.read("/run/setup"), ACCEPTED["own_file"]["setup_script"].replace(ODD, WRITTEN))
        self.assertIn(f"--name {SECRET} --with-decryption", host.read("/var/log/aws"))

    def test_a_crash_during_the_start_does_not_give_the_host_up(self) -> None:
        host = self.new_host()
        host.use_own_image()
        host.write("/run/vipd-crashes", "")
        self.boot(host, "own_file")

    def test_text_from_windows_works(self) -> None:
        host = self.new_host()
        host.use_own_image()
        self.boot(host, "windows")
        self.assertEqual(host.read("/etc/vipd/vipd.toml"), f'member = "a"\n{WINDOWS["vipd_toml"]}\n')
        self.assertEqual(host.read("/etc/vipd/ca.pem") + host.read("/etc/vipd/crl.pem"), "the\nCA\nthe\nlist\n")
        self.assertEqual(host.read("/run/setup"), WINDOWS["setup_script"])

    def test_user_data_from_windows_works(self) -> None:
        address = 'module.case["own_user_data"].aws_instance.member["b"]'
        (instance,) = (one for one in accepted()["resource_changes"] if one["address"] == address)
        self.assertEqual(instance["change"]["after"]["user_data"], "#!/bin/sh\ntrue\n")

    def test_arguments_arrive_unchanged_in_vipd_toml(self) -> None:
        host = self.new_host()
        host.use_own_image()
        self.boot(host, "modules_file")
        text = host.read("/etc/vipd/vipd.toml")
        self.assertEqual(text, outputs("modules_file")["vipd_toml"]["a"] + "\n")
        aws = tomllib.loads(text)["aws"]
        self.assertEqual(aws["route_table_tag"], f"team's name={ODD}")
        self.assertEqual(aws["assume_role_arn"], ACCEPTED["modules_file"]["assume_role_arn"])

    def test_vipd_creates_by_default_only_routes_that_destroy_removes(self) -> None:
        for case, expected in {"manual": True, "tagged": False, "other_account": False, "tagged_and_asked": True}.items():
            self.assertEqual(tomllib.loads(outputs(case)["vipd_toml"]["a"])["aws"]["create_missing"], expected, case)

    def boot_stock_image(self, host: Host, aws: str) -> None:
        self.boot(host, "manual")
        self.assertEqual(host.read("/run/haproxy/haproxy.cfg"), HAPROXY_CFG)
        self.assertIn(f"--wait 300s && {aws} autoscaling", host.read("/etc/systemd/system/vipd-termination.service"))

    def test_manuals_script_runs_on_debian(self) -> None:
        host = self.new_host()
        host.use_stock_image("debian")
        self.boot_stock_image(host, "/opt/bin/aws")

    def test_manuals_script_runs_on_ubuntu(self) -> None:
        host = self.new_host()
        host.use_stock_image("ubuntu")
        self.boot_stock_image(host, "/snap/bin/aws")

    def test_manuals_script_waits_for_apts_locks(self) -> None:
        host = self.new_host()
        host.use_stock_image("debian")
        host.hold_apt_locks()
        self.boot_stock_image(host, "/opt/bin/aws")
        self.assertEqual(list(host.locks), [], "apt never met these locks")

    def test_missing_package_stops_the_boot(self) -> None:
        host = self.new_host()
        host.use_stock_image("debian")
        (host.root / "srv/vipd.deb").unlink()
        code, output = host.boot(user_data("manual"))
        self.assertEqual(code, 1, output)
        self.assertFalse((host.root / "var/log/systemctl").exists(), output)

    def test_empty_package_stops_the_boot(self) -> None:
        host = self.new_host()
        host.use_stock_image("debian")
        host.write("/srv/vipd.deb", "")
        code, output = host.boot(user_data("manual"))
        self.assertEqual((code, output.splitlines()[-1]), (1, "the package is empty"), output)

    def test_manuals_download_follows_a_redirection(self) -> None:
        server = self.enterContext(http.server.HTTPServer(("127.0.0.1", 0), Redirects))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        (options,) = re.findall(r"retry curl (.*) --output", (DOCS / "TERRAFORM.md").read_text())
        command = ["curl", *options.split(), "--silent", "--noproxy", "*", f"http://127.0.0.1:{server.server_port}/moved"]
        self.assertEqual(subprocess.run(command, capture_output=True, check=True).stdout, b"the package")


class Redirects(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        is_moved = self.path == "/moved"
        self.send_response_only(302 if is_moved else 200)
        self.send_header("Location", "/file")
        self.end_headers()
        self.wfile.write(b"" if is_moved else b"the package")


class Filter(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        # A client can then bind any address of these networks.
        for network in ("172.0.0.1/8", "10.0.0.1/16", "192.168.77.10/32"):
            subprocess.run(["ip", "address", "add", network, "dev", "lo"], check=True)
            cls.addClassCleanup(subprocess.run, ["ip", "address", "delete", network, "dev", "lo"], check=True)

    def is_admitted(self, listener: socket.socket, source: str) -> bool:
        with socket.socket() as client:
            client.settimeout(30)
            client.bind((source, 0))
            try:
                client.connect(listener.getsockname())
                client.sendall(b"GET / HTTP/1.0\r\n\r\n")
                return b" 200 " in client.recv(100)
            except ConnectionError:
                return False

    def start_haproxy(self, lines: str, listeners: list[socket.socket]) -> None:
        """HAProxy inherits the listeners, so a client does not have to wait for its start."""
        file = HERE / "filter.cfg"
        descriptors = [one.fileno() for one in listeners]
        binds = ",".join(f"fd@{one}" for one in descriptors)
        file.write_text(
            f"global\n maxconn 100\nfrontend web\n mode http\n timeout client 30s\n bind {binds}\n"
            f"{lines}\n http-request return status 200\n"
        )
        command = ["/usr/sbin/haproxy", "-f", str(file)]
        checked = subprocess.run([*command, "-c"], pass_fds=descriptors, capture_output=True, text=True, check=False)
        self.assertEqual(checked.returncode, 0, checked.stderr)
        haproxy = self.enterContext(subprocess.Popen([*command, "-db"], pass_fds=descriptors))
        self.addCleanup(haproxy.kill)

    def check(self, case: str) -> None:
        port = FILTERS[case].get("service_ports", [80])[-1]
        service, other = (self.enterContext(socket.create_server(("127.0.0.1", one))) for one in (port, 8000))
        self.start_haproxy(outputs(case)["haproxy_filter"], [service, other])
        clients = [cidr.replace(".0/16", ".5") for cidr in FILTERS[case]["client_cidrs"] if cidr != "::/0"]
        for source in [*clients, "10.0.3.10", "192.168.77.10", "127.0.0.1"]:
            self.assertTrue(self.is_admitted(service, source), source)
        self.assertFalse(self.is_admitted(service, "172.1.0.5"))
        self.assertTrue(self.is_admitted(other, "172.1.0.5"))

    def test_filter_stays_one_line_while_that_fits(self) -> None:
        self.assertNotIn("\n", outputs("full_line")["haproxy_filter"])
        self.check("full_line")

    def test_filter_takes_a_comment_after_a_full_line(self) -> None:
        self.check("with_comment")

    def test_filter_takes_one_network_more(self) -> None:
        self.check("one_more")

    def test_filter_takes_fifty_networks(self) -> None:
        self.check("fifty")

    def test_filter_takes_seventy_ports(self) -> None:
        self.check("many_ports")


class Plan(unittest.TestCase):
    def check_refused(self, cases: list[tuple[dict[str, Any], str]]) -> None:
        errors = plan({str(number): arguments for number, (arguments, _) in enumerate(cases)})
        missing = [start for _, start in cases if not any(error.startswith(start) for error in errors)]
        self.assertEqual(missing, [], errors)

    def test_plan_refuses_names_that_vipd_would(self) -> None:
        self.check_refused(WRONG_NAMES)

    def test_plan_refuses_text_in_place_of_an_address_or_id(self) -> None:
        self.check_refused(WRONG_VALUES)

    def test_plan_refuses_more_user_data_than_ec2_takes(self) -> None:
        room = 16384 - len(user_data("longest_name").encode())
        cluster = ACCEPTED["longest_name"]["cluster"]
        # The module's CA has six bytes, and each of these letters has two.
        cases = {str(more): {"cluster": cluster, "ca_pem": "ü" * 100 + "x" * (room + 6 - 200 + more)} for more in (0, 1)}
        (error,) = plan(cases)
        self.assertRegex(error, r"^The user data of a has 16385 bytes\..* ca_pem \d{5} ")

    def test_plan_refuses_too_much_user_data_beside_unknown_values(self) -> None:
        (error,) = plan({str(size): {"is_secret_new": True, "setup_script": "#" * size} for size in (3_000, 12_000)})
        self.assertRegex(error, r"^The user data of a has more than \d{5} bytes\..* setup_script takes 16000,")

    def test_page_gives_the_room_for_haproxy_cfg(self) -> None:
        (kilobytes,) = re.findall(r"leaves (\d+) KB for `haproxy.cfg`", (DOCS / "TERRAFORM.md").read_text())
        self.addCleanup((HERE / "haproxy.cfg").write_bytes, HAPROXY_CFG.encode())
        for size, is_refused in ((int(kilobytes), False), (int(kilobytes) + 1, True)):
            (HERE / "haproxy.cfg").write_text("#" * size * 1000)
            # That is the size of a certificate of `vipctl certs init`.
            errors = plan({"manual": {"ca_pem": "x" * 700}})
            self.assertEqual(["setup_script takes" in error for error in errors], [True] * is_refused, errors)

    def test_plan_only_warns_of_names_that_reach_no_host(self) -> None:
        (check,) = (one for one in accepted()["checks"] if one["address"]["name"] == "names_suit_vipd")
        warned = [one["address"]["module"] for one in check["instances"] if one["status"] != "pass"]
        self.assertEqual(warned, ['module.case["labels_of_bare_hosts"]'])


unittest.main()
