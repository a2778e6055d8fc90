"""A TCP proxy whose connections share one rate in each direction."""

import contextlib
import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from urllib.parse import urlsplit

CHUNK_BYTES = 4096


class SlowLink:
    """The state of the proxy, which a test may change at any time."""

    def __init__(self, bytes_per_second: float) -> None:
        self.bytes_per_second = bytes_per_second
        self.endpoint = ""
        self.black_hole = False
        """Whether everything is accepted and dropped."""
        self._free_at = [0.0, 0.0]
        self._lock = threading.Lock()

    def carry(self, source: socket.socket, target: socket.socket, direction: int) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(CHUNK_BYTES):
                with self._lock:
                    # The credit makes up for sleeps that take too long.
                    start = max(self._free_at[direction], time.monotonic() - 0.02)
                    end = self._free_at[direction] = start + len(data) / self.bytes_per_second
                time.sleep(max(0, end - time.monotonic()))
                if not self.black_hole:
                    target.sendall(data)
        if direction == 0 or not self.black_hole:
            with contextlib.suppress(OSError):
                target.shutdown(socket.SHUT_WR)


@contextlib.contextmanager
def slow_link(endpoint: str, bytes_per_second: float) -> Iterator[SlowLink]:
    """Forward connections to an http:// URL."""
    link = SlowLink(bytes_per_second)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
                back = threading.Thread(target=link.carry, args=(server, self.request, 1), daemon=True)
                back.start()
                link.carry(self.request, server, 0)
                back.join()

    port = urlsplit(endpoint).port or 80
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, args=(0.02,)).start()
        link.endpoint = f"http://127.0.0.1:{proxy.server_address[1]}"
        try:
            yield link
        finally:
            link.bytes_per_second = float("inf")
            proxy.shutdown()
