"""A browser UI for any etcd v3 cluster. It reaches the cluster through `raftkv.client`; see docs/guides/console.md.

site       the web server, which exposes Python functions to the page as JSON calls
header     the calls that name the cluster and the user
overview   the call for the health of the members
keys       the calls that browse, edit and watch keys
values     converts keys and values to and from text
listings   the calls for leases, locks, users and roles
diagnosis  the calls for the Doctor, Top and Space pages
static/    the page itself, beginning with main.js
"""

from collections.abc import Callable
from pathlib import Path

from raftkv.admin.console.diagnosis import Diagnosis
from raftkv.admin.console.header import Header
from raftkv.admin.console.keys import KeyBrowser
from raftkv.admin.console.listings import Listings
from raftkv.admin.console.overview import Overview
from raftkv.admin.console.site import Site
from raftkv.admin.console.values import ObjectFormat
from raftkv.client import AsyncClient, ClientTls


def console_pages() -> Site:
    """Return a site with the pages of the console. They work once it is connected to a cluster."""
    site = Site()
    site.add_files(Path(__file__).with_name("static"))
    return site


def connect(
    site: Site,
    client: AsyncClient,
    endpoints: list[str],
    tls: ClientTls | None = None,
    objects: ObjectFormat | None = None,
    *,
    user: str = "",
    read_only: bool = False,
    complete: Callable[[str], str] = str,
) -> None:
    """Register the console's calls for a cluster, replacing those of an earlier `connect`.

    Args:
        site: the result of `console_pages`.
        client: client of the cluster. The caller closes it.
        endpoints: addresses that the overview prefers to the members' advertised URLs.
        tls: TLS settings of `client`, for HTTP requests such as /metrics.
        objects: shows stored objects as YAML; None: all values are shown as text or hexadecimal.
        user: the login of `client`; empty: none, or that of its certificate.
        read_only: refuse the calls that write.
        complete: returns a suggested command with the flags that it needs to reach this cluster.
    """
    keys, listings, diagnosis = KeyBrowser(client, objects), Listings(client), Diagnosis(client, tls, complete)
    site.add_calls(keys.children, keys.value, keys.history, keys.diff, keys.changes)
    if read_only:
        site.refuse_calls("This console was started with --read-only.", keys.save, keys.delete)
    else:
        site.add_calls(keys.save, keys.delete)
    header = Header(client, tls, user, read_only=read_only)
    site.add_calls(header.session, header.pulse)
    site.add_calls(Overview(client, endpoints, tls).overview, listings.leases, listings.access)
    site.add_calls(diagnosis.doctor, diagnosis.top, diagnosis.usage)
