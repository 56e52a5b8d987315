"""The manual's firewall, in the network namespace of a test host."""

import re
import shutil

from tests.pipelines.hosts import PROJECT, Host

_FIREWALL = """
table inet firewall
delete table inet firewall
table inet firewall {{
    chain input {{
        type filter hook input priority 0; policy drop
        iif lo accept
        ct state established,related accept
        tcp dport {{ {ports} }} accept
        meta l4proto tcp counter
    }}
}}
"""


def close_other_ports(host: Host, *, trains: bool = False) -> None:
    """Drop all that arrives, except on the ports that the manual lists. It replaces earlier rules."""
    assert shutil.which("nft"), "no nft: apt-get install nftables (deploy/system-packages.sh does it)"
    manual = (PROJECT / "docs/reference/clusters.md").read_text()
    sources = "other (?:training )?nodes" if trains else "other nodes"
    ports = re.findall(rf"(?m)^\| (\d+(?:-\d+)?) \|.*\| {sources} \|$", manual)
    host.file("/srv/firewall").write_text(_FIREWALL.format(ports=", ".join(ports)))
    host.run("nft", "-f", "/srv/firewall")


def dropped_packets(host: Host) -> int:
    return int(re.search(r"counter packets (\d+)", host.run("nft", "list", "ruleset"))[1])
