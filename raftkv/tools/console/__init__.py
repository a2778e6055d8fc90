"""A browser UI for any etcd v3 cluster. It reaches the cluster through `raftkv.client`; see docs/guides/console.md."""

from pathlib import Path

from raftkv.client import AsyncClient, ClientTls
from raftkv.tools.console.diagnosis import Diagnosis
from raftkv.tools.console.keys import KeyBrowser
from raftkv.tools.console.listings import Listings
from raftkv.tools.console.overview import Overview
from raftkv.tools.console.site import Site
from raftkv.tools.console.values import ObjectFormat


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
) -> None:
    """From now on, show the cluster that `client` reaches at `endpoints`. `objects` shows values as YAML."""
    keys, listings, diagnosis = KeyBrowser(client, objects), Listings(client), Diagnosis(client, tls)
    site.add_calls(keys.children, keys.value, keys.history, keys.diff, keys.save, keys.delete, keys.changes)
    site.add_calls(Overview(client, endpoints, tls).overview, listings.leases, listings.access)
    site.add_calls(diagnosis.doctor, diagnosis.usage)
