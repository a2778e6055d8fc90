"""A machine with containerd, a kubelet and kube-proxy."""

import json
import shutil
from pathlib import Path

import pytest

from tests.support.machines import Network, cgroups_of
from tests.support.nodes import registry
from tests.support.programs.control_plane import programs

_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
"""The kubelet does not start unless it reads these values. Setting them would change the host."""
_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "cgroupfs",
    "clusterDNS": [Network.address],
    "clusterDomain": "cluster.local",
    "protectKernelDefaults": True,
    # Lowering the score needs a capability that root may lack in a container.
    "oomScoreAdj": 0,
    # The host's swap and free space are not the node's concern.
    "failSwapOn": False,
    "evictionHard": {"memory.available": "0%", "nodefs.available": "0%", "imagefs.available": "0%"},
    "imageGCHighThresholdPercent": 100,
    "localStorageCapacityIsolation": False,
}
_CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
disable_apparmor = true
restrict_oom_score_adj = true
cni.bin_dir = "{plugins}"
registry.config_path = "/etc/containerd/hosts"
"""
_INIT = """
export PATH="$PATH:{programs}"
echo 1 >/proc/sys/net/ipv4/ip_forward
containerd --log-level=warn &
# The limits of connection tracking belong to the host.
kube-proxy --kubeconfig={config} --proxy-mode=iptables --cluster-cidr=10.244.0.0/16 --oom-score-adj=0 \\
    --conntrack-max-per-core=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0 \\
    --iptables-localhost-nodeports=false &
until [ -S /run/containerd/containerd.sock ]; do sleep 0.1; done
kubelet --kubeconfig={config} --config=/etc/kubelet.json --node-ip={address} --housekeeping-interval=1m &
wait
"""


def skip_unless_possible() -> None:
    """Skip the test if this host cannot run nodes."""
    if not {"cpuset", "devices", "memory", "pids"} <= set(cgroups_of()):
        pytest.skip("nodes are not permitted here: they need cgroup v1, whose controllers work without delegation")
    if missing := [name for name in ("containerd", "runc", "xtables-legacy-multi") if not shutil.which(name)]:
        pytest.skip(f"nodes need {', '.join(missing)}: run .ci/install")


def start_node(network: Network, config: Path, plugins: Path, pause: str) -> None:
    """Boot the next node, with the kubeconfig `config`, the CNI plugins in `plugins` and the sandbox image `pause`."""
    number = len(network.machines) + 1
    node = network.machine(f"node-{number}", shared=[programs().parent, plugins, config.parent], sysctls=_SYSCTLS)
    pods = f"10.244.{number}.0/24"
    # Unlike a bridge, `ptp` routes all packets, so Services work without the kernel module br_netfilter.
    plugin = {"type": "ptp", "ipam": {"type": "host-local", "subnet": pods, "routes": [{"dst": "0.0.0.0/0"}]}}
    node.write("/etc/cni/net.d/pods.conflist", json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [plugin]}))
    node.write("/etc/containerd/config.toml", _CONTAINERD.format(pause=pause, plugins=plugins))
    mirror = f'[host."http://{network.address}:{registry.PORT}"]\n'
    node.write(f"/etc/containerd/hosts/{registry.HOST}/hosts.toml", mirror)
    node.write("/etc/kubelet.json", json.dumps(_KUBELET))
    node.write("/etc/resolv.conf", f"nameserver {network.address}\n")
    for name in ("iptables", "iptables-save", "iptables-restore", "ip6tables", "ip6tables-save", "ip6tables-restore"):
        node.write(f"/usr/local/sbin/{name}", f'#!/bin/sh\nexec xtables-legacy-multi {name} "$@"\n', 0o755)
    node.boot("sh", "-c", _INIT.format(programs=programs(), config=config, address=node.address))
    network.run("ip", "route", "add", pods, "via", node.address)
