"""What a member serves beside gRPC: its HTTP pages, such as /metrics, and its certificate."""

import asyncio
import contextlib
import re
from pathlib import Path
from urllib.parse import unquote, urlsplit

lazy from prometheus_client.parser import text_string_to_metric_families

from raftkv.client import AsyncClient, ClientError, ClientTls
from raftkv.client.internal import HTTPS, RELAY, split_relayed, target
from raftkv.protocol.status import Code
from raftkv.system import sockets
from raftkv.transport.http.tls import DialTls

_SAMPLE = re.compile(r"(?P<name>[\w:]+)(\{.*\})?\s+([-+.\deE]+|[-+]?Inf|NaN)(\s+-?\d+)?\s*")
"""A line with a sample: its name, labels, value and time."""


class MetricsPage:
    """One response to /metrics. It is empty if the member served none."""

    def __init__(self, text: str = "") -> None:
        # A page has 2,000 samples, of which few are read. So each metric is parsed at its first use.
        self._lines: dict[str, list[str]] = {}
        self._samples: dict[str, list[tuple[dict[str, str], float]]] = {}
        for line in text.split("\n"):
            if sample := _SAMPLE.fullmatch(line):
                self._lines.setdefault(sample["name"], []).append(line)
            elif line.strip() and not line.startswith("#"):
                # This is another page, such as the error of a proxy.
                self._lines.clear()
                break

    def __bool__(self) -> bool:
        return bool(self._lines)

    def __contains__(self, name: str) -> bool:
        return name in self._lines

    def samples(self, name: str) -> list[tuple[dict[str, str], float]]:
        """Return the labels and the value of each sample of a metric; none if a label is malformed."""
        if name not in self._samples:
            # Given the types, the parser would append _total to the names of those counters of etcd that lack it.
            families = text_string_to_metric_families("\n".join(self._lines.get(name, ())))
            self._samples[name] = []
            with contextlib.suppress(ValueError, IndexError):
                self._samples[name] = [(one.labels, float(one.value)) for family in families for one in family.samples]
        return [(dict(labels), value) for labels, value in self._samples[name]]

    def total(self, name: str, **labels: str) -> float:
        """Return the sum of the samples that have these labels; 0 if there are none."""
        return sum(value for found, value in self.samples(name) if labels.items() <= found.items())


async def get(endpoint: str, path: str, tls: ClientTls | None, seconds: float) -> str | None:
    """Return the body of a page, whatever its HTTP status; empty if the connection fails, and None on a timeout.

    Args:
        endpoint: client endpoint of the member.
        path: path and query, such as /metrics.
        tls: TLS settings; None: use TLS only for an https:// endpoint.
        seconds: time limit for connecting and reading together.
    """
    try:
        async with asyncio.timeout(seconds):
            reader, writer, host = await _connect(endpoint, tls)
            with contextlib.closing(writer):
                # A response in HTTP/1.0 has no chunks, and ends with the connection.
                writer.write(f"GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n".encode())
                return (await reader.read()).partition(b"\r\n\r\n")[2].decode(errors="replace")
    except TimeoutError:
        return None
    except OSError, ValueError:
        return ""


async def fetch(client: AsyncClient, endpoint: str, path: str, tls: ClientTls | None, seconds: float) -> str | None:
    """Like `get`, but also for an endpoint that leads through another member.

    Args:
        client: calls that other member.
        endpoint, path, tls, seconds: as for `get`.
    """
    endpoint, member = split_relayed(endpoint)
    if not member:
        return await get(endpoint, path, tls, seconds)
    try:
        page = await client.call(RELAY, RELAY.request(member_id=member, path=path), endpoint=endpoint, timeout=seconds)
    except ClientError as error:
        return None if error.code is Code.DEADLINE_EXCEEDED else ""
    return page.response.decode(errors="replace")


async def certificate(url: str, tls: ClientTls, seconds: float) -> bytes | None:
    """Return the certificate (DER) of an https:// URL without verifying it; None if there is none within `seconds`."""
    with contextlib.suppress(OSError, ValueError):
        async with asyncio.timeout(seconds):
            _, writer, _ = await _connect(url, tls, verify=False)
            found: bytes | None = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
            writer.transport.abort()
            return found
    return None


async def _connect(
    endpoint: str, tls: ClientTls | None, *, verify: bool = True
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter, str]:
    address = target(endpoint, tls=tls is not None)
    if address.startswith("unix:"):
        return *await sockets.open_unix_connection(unquote(address.removeprefix("unix:"))), "localhost"
    url = urlsplit("//" + address.removeprefix(HTTPS))
    if not address.startswith(HTTPS):
        return *await asyncio.open_connection(url.hostname, url.port), url.netloc
    tls = tls or ClientTls()
    own, key, ca = (Path(file) if file else None for file in (tls.certificate, tls.key, tls.ca))
    context = DialTls(certificate=own, key=key, ca=ca, verify=verify and tls.verify).context()
    context.set_alpn_protocols(["http/1.1"])
    name = tls.server_name or url.hostname
    return *await asyncio.open_connection(url.hostname, url.port, ssl=context, server_hostname=name), url.netloc
