"""A browser UI for any etcd v3 cluster. It reaches the cluster through `raftkv.client`.

site       the web server, which exposes Python functions to the page as JSON calls
header     the calls that name the cluster and the user, and the pulse that tells whether the cluster works
overview   the call for the health of the members
keys       the calls that browse and edit keys
changes    the call that watches keys
search     finds text in keys and values
values     converts keys and values to and from text
leases     the calls for leases and locks
access     the call for users and roles
rights     narrows reads to what the user may read, and explains refusals
diagnosis  the calls for the Doctor, Top and Space pages
static/    the page itself, beginning with main.js
"""

from collections.abc import Callable
from pathlib import Path

from raftkv.admin.console.access import Access
from raftkv.admin.console.changes import Changes
from raftkv.admin.console.diagnosis import Diagnosis
from raftkv.admin.console.header import Header
from raftkv.admin.console.keys import KeyBrowser
from raftkv.admin.console.leases import Leases
from raftkv.admin.console.overview import Overview
from raftkv.admin.console.rights import Rights
from raftkv.admin.console.site import Site
from raftkv.admin.console.values import ObjectFormat
from raftkv.admin.doctor.folders import read_own_files
from raftkv.client import AsyncClient, ClientError, ClientTls


def console_pages() -> Site:
    """Return a site with the pages of the console. They work once it is connected to a cluster."""
    site = Site()
    site.add_files(Path(__file__).with_name("static"))
    return site


def connect(
    site: Site,
    client: AsyncClient,
    tls: ClientTls | None = None,
    objects: ObjectFormat | None = None,
    *,
    user: str = "",
    read_only: bool = False,
    complete: Callable[[str], str] = str,
    describe: Callable[[ClientError], str] = str,
) -> None:
    """Register the console's calls for a cluster, replacing those of an earlier `connect`.

    Args:
        site: the result of `console_pages`.
        client: client of the cluster. The caller closes it.
        tls: TLS settings of `client`, for HTTP requests such as /metrics.
        objects: shows stored objects as YAML; None: all values are shown as text or hexadecimal.
        user: the login of `client`; empty: none, or that of its certificate.
        read_only: refuse the calls that write.
        complete: returns a suggested command with the flags that it needs to reach this cluster.
        describe: returns what `raftctl doctor` prints for an error.
    """
    user = user or next((one.subject for one in read_own_files(tls).chain), "")
    rights = Rights(client, user, complete)
    keys = KeyBrowser(client, objects, rights)
    site.add_calls(keys.children, keys.value, keys.history, keys.diff, keys.conflict, keys.search)
    if read_only:
        site.refuse_calls("This console was started with --read-only.", keys.save, keys.delete)
    else:
        site.add_calls(keys.save, keys.delete)
    header, changes = Header(client, user, read_only=read_only), Changes(client, rights)
    leases, diagnosis = Leases(client, rights, changes), Diagnosis(client, tls, rights, complete, describe)
    site.add_calls(header.session, header.pulse, changes.changes, leases.leases, leases.locks)
    site.add_calls(Overview(client, tls).overview, Access(client, user).access)
    site.add_calls(diagnosis.doctor, diagnosis.top, diagnosis.usage)
