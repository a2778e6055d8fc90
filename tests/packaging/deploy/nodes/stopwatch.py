"""Deletes the pod with a given DNS name. Prints as JSON when the next one starts, serves a put, and is ready.

It runs on the bridge, where it sees the processes of all nodes. Kubernetes reports a pod's address too late, and its
times only in whole seconds.
"""

import contextlib
import http.client
import json
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

_PAUSE_SECONDS = 0.05


def _addresses(host: str) -> set[str]:
    """Return the addresses of the running containers whose /etc/hosts gives them the name `host`."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            lines = (process / "root/etc/hosts").read_text().splitlines()
            found |= {line.split()[0] for line in lines if host in line.split()}
    return found


def _resolve(host: str) -> str | None:
    try:
        return socket.gethostbyname(host)
    except socket.gaierror:
        return None


def _put(address: str, served: threading.Event) -> None:
    connection = http.client.HTTPConnection(address, 2379, timeout=2)
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request("POST", "/v3/kv/put", json.dumps({"key": "YQ=="}))
        if connection.getresponse().status == 200:
            served.set()


def _measure(host: str) -> dict[str, float]:
    pod = f"pod/{host.partition('.')[0]}"
    (old,) = _addresses(host)
    # Fill the cache, as the lookups of a busy cluster would.
    _resolve(host)
    subprocess.run(["kubectl", "delete", pod, "--wait=false"], stdout=sys.stderr, check=True)
    deleted = time.monotonic()
    while not (new := _addresses(host) - {old}):
        time.sleep(_PAUSE_SECONDS)
    started = time.monotonic()
    stale = _resolve(host) not in new
    served = threading.Event()
    while not served.wait(_PAUSE_SECONDS):
        # An early put may hang until its timeout, so the next one does not wait for it.
        threading.Thread(target=_put, args=(*new, served), daemon=True).start()
    serving = time.monotonic()
    subprocess.run(["kubectl", "wait", "--for=condition=Ready", pod, "--timeout=5m"], stdout=sys.stderr, check=True)
    ready = time.monotonic()
    return {"deleted": deleted, "started": started, "serving": serving, "ready": ready, "stale": stale}


if __name__ == "__main__":
    print(json.dumps(_measure(sys.argv[1])))
