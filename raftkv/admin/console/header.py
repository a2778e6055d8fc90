"""The calls behind the line on every page that names the cluster and the user."""

from raftkv.admin.console.overview import PROBE_SECONDS
from raftkv.admin.console.site import Json
from raftkv.admin.doctor.folders import read_own_files
from raftkv.admin.relays import list_members
from raftkv.client import AsyncClient, ClientTls
from raftkv.client._core.endpoints import HTTPS


class Header:
    """Says where the console acts, and as whom."""

    def __init__(self, client: AsyncClient, tls: ClientTls | None, user: str, *, read_only: bool) -> None:
        """Describe one run of the console.

        Args:
            client, tls: the client of the cluster, and its TLS settings.
            user: the login of `client`; empty: its certificate names the user, if it has one.
            read_only: whether the console refuses writes.
        """
        self._client = client
        self._user = user or next((one.subject for one in read_own_files(tls).chain), "")
        self._read_only = read_only

    async def session(self) -> Json:
        """Return what the command was given. This needs no member."""
        endpoints = [endpoint.removeprefix(HTTPS) for endpoint in self._client.endpoints]
        return {"endpoints": endpoints, "user": self._user, "readOnly": self._read_only}

    async def cluster(self) -> Json:
        """Return the ID of the cluster in hexadecimal, and the names of its members.

        Raises:
            ClientError: no member responds.
        """
        status = await self._client.admin.status(timeout=PROBE_SECONDS)
        names = sorted(member.name for member in await list_members(self._client) if member.name)
        return {"id": f"{status.cluster_id:x}", "members": names}
