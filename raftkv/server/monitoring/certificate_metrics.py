"""The metrics of the validity of a member's certificates and CAs."""

import contextlib

from raftkv.server.config import Config
from raftkv.server.config.tls import check_files
from raftkv.server.monitoring.metrics import gauge
lazy from raftkv.system import pem


class CertificateMetrics:
    """Follows the files. While they cannot be used, it reports the previous ones, which the listeners still use."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._paths = {
            "cert-file": config.cert_file,
            "trusted-ca-file": config.trusted_ca_file,
            "peer-cert-file": config.peer_cert_file,
            "peer-client-cert-file": config.peer_client_cert_file,
            "peer-trusted-ca-file": config.peer_trusted_ca_file,
        }
        self._contents: dict[str, bytes] = {}
        self._text = ""

    def render(self) -> bytes:
        """Return the metrics in Prometheus' text format; nothing for a member without certificates."""
        with contextlib.suppress(OSError, ValueError):
            contents = {flag: pem.contents(path) for flag, path in self._paths.items() if path}
            if contents != self._contents:
                if self._text:
                    check_files(self._config)
                self._text, self._contents = _render(contents), contents
        return self._text.encode()


def _render(contents: dict[str, bytes]) -> str:
    starts, ends = [], []
    for flag, data in contents.items():
        # OpenSSL accepts some files that this library does not. They must not hide the others.
        with contextlib.suppress(ValueError):
            by_expiry = sorted(pem.certificates(data), key=lambda one: one.not_valid_after_utc)
            # A renewed CA supersedes the one with the same subject.
            latest = {one.subject.rfc4514_string(): one for one in by_expiry}
            for subject, certificate in latest.items():
                labels = {"flag": flag, "subject": subject}
                starts.append((labels, certificate.not_valid_before_utc.timestamp()))
                ends.append((labels, certificate.not_valid_after_utc.timestamp()))
    start = gauge("raftkv_certificate_start_timestamp_seconds", "Time from which a certificate is valid.", starts)
    return start + gauge("raftkv_certificate_expiry_timestamp_seconds", "Time at which a certificate expires.", ends)
