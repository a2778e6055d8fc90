"""The certificates, CAs and revocations that a member has loaded. Its listeners and its dialer share them."""

import asyncio
import os
from pathlib import Path

from raftkv.protocol.tls_report import PortReport, TlsReport, describe_pem
from raftkv.server.config import Config, StartError
from raftkv.server.config.tls import dial_tls, listener_tls
from raftkv.server.config.tls_settings import PREFIXES, Port
from raftkv.server.datadir.data_dir import REVOKED
from raftkv.transport.http.revocations import CHECK_SECONDS, Revocations
from raftkv.transport.http.tls import ListenerTls
from raftkv.transport.peer.connection import Dialer


class MemberTls:
    """Loads each file when it is first needed, and keeps it, so that a repair cannot fail on half-rotated files."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._listeners: dict[Port, ListenerTls] = {}
        self._revocations: dict[Port, Revocations] = {}
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Record each revocation list until `stop`. The data directory must be locked.

        Raises:
            StartError: a list, or the record of earlier ones, cannot be read.
        """
        try:
            for port in PREFIXES:
                self._revocations_of(port)
        except ValueError as error:
            raise StartError(str(error)) from error
        self._check()

    def stop(self) -> None:
        """Record the lists a last time, and end `start`."""
        if self._timer is not None:
            self._timer.cancel()
            self._reload()

    def _check(self) -> None:
        # A list must be seen even if no client connects before an older one replaces it.
        self._reload()
        if self._revocations:
            self._timer = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check)

    def _reload(self) -> None:
        for revocations in self._revocations.values():
            revocations.reload()

    def listener(self, port: Port, url: str) -> ListenerTls | None:
        """Return the TLS of a listener; None for an http URL. Raise ValueError if its files cannot be loaded."""
        rules = listener_tls(self._config, port, url)
        if rules is None:
            return None
        # All https URLs of a port have the same rules.
        if port not in self._listeners:
            self._listeners[port] = ListenerTls(rules, self._revocations_of(port))
        return self._listeners[port]

    def dialer(self) -> Dialer:
        """Return a dialer for the other members."""
        return Dialer(dial_tls(self._config), self._revocations_of("peer"))

    def _revocations_of(self, port: Port) -> Revocations | None:
        config = self._config
        file = config.client_crl_file if port == "client" else config.peer_crl_file
        authority = config.trusted_ca_file if port == "client" else config.peer_trusted_ca_file
        record = Path(config.data_dir).absolute() / REVOKED / port
        # Older settings without the list must not undo a revocation either.
        if port not in self._revocations and authority and (file or os.path.lexists(record)):
            # A copy brings both lists. Once one port shows its effect, a crash must not lose the other's list.
            self._revocations[port] = Revocations(Path(file) if file else None, record, self._reload)
        return self._revocations.get(port)

    def report(self, *, auth_enabled: bool | None, refused_calls: int) -> TlsReport:
        """Return what the next connection would meet. The arguments are fields of the result."""
        config = self._config
        port_folder = Path(config.peer_cert_file).absolute().parent
        folder = str(port_folder.parent) if port_folder.name == "peer" and config.fail_closed else ""
        client, peer = self._port_report("client"), self._port_report("peer")
        return TlsReport(config.name, config.fail_closed, auth_enabled, refused_calls, folder, client, peer)

    def _port_report(self, port: Port) -> PortReport | None:
        listener = self._listeners.get(port)
        if listener is None:
            return None
        listener.current_context()
        chain, authorities = map(describe_pem, listener.loaded)
        if not chain:
            return None
        if (revocations := self._revocations.get(port)) is None:
            return PortReport(chain[0], authorities, frozenset())
        revocations.reload()
        return PortReport(chain[0], authorities, revocations.serials, revocations.unlisted)
