"""The cause and the remedy of a failed request to S3. obstore reports both the status and the error code only as text.

A response may quote the signed request, including its token. So only its status and its error code are ever shown.
"""

import re
from typing import NamedTuple

STALE_KEY = ("ExpiredToken", "InvalidToken", "TokenRefreshRequired", "InvalidAccessKeyId", "SignatureDoesNotMatch")
"""Error codes after which the source of the credentials may have newer ones."""
_CHECK_ACCESS = "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY or AWS_PROFILE, and the permissions of that key"
_CHECK_SERVER = "check that the server is running, and that AWS_ENDPOINT_URL, AWS_REGION and the credentials are set"
CHECK_HEALTH = "check that the server is healthy and not full"
_REMEDIES = {
    "renew the temporary credentials in their file, or renew AWS_SESSION_TOKEN and restart": (
        "ExpiredToken InvalidToken TokenRefreshRequired"
    ),
    _CHECK_ACCESS: "AccessDenied AllAccessDisabled InvalidAccessKeyId SignatureDoesNotMatch InvalidSecurity 401 403",
    "set AWS_REGION to the region of the bucket, and check AWS_ENDPOINT_URL": (
        "PermanentRedirect TemporaryRedirect Redirect AuthorizationHeaderMalformed IllegalLocationConstraintException "
        "IncorrectEndpoint InvalidRegion InvalidRegionName 301 302 307 308"
    ),
    "create the bucket, or correct its name": "NoSuchBucket InvalidBucketName 404",
    "synchronise this machine's clock with the server's": "RequestTimeTooSkewed RequestExpired",
    "the server limits the requests; if this persists, lengthen --backup-interval": (
        "SlowDown SlowDownRead SlowDownWrite TooManyRequests RequestLimitExceeded 429"
    ),
    "check the network between this machine and the server": "RequestTimeout IncompleteBody BadDigest 408",
    "raise the limit on the size of a request, in the server and in any proxy": "EntityTooLarge 413",
    "restore the object from its storage class, and let no lifecycle rule move the archive": "InvalidObjectState",
    "check that the bucket's KMS key is enabled, and that these credentials may use it": "KMS",
    "ask the provider why the account is blocked": "AccountProblem NotSignedUp UserSuspended",
    "check that AWS_ENDPOINT_URL names the S3 API of the server": "NotImplemented MethodNotAllowed 405 501",
    CHECK_HEALTH: "InternalError ServiceUnavailable QuotaExceeded XMinioStorageFull XMinioAdminBucketQuotaExceeded",
}
"""Each remedy with its error codes, and with the statuses that call for it if the code is unknown."""
_REMEDY_OF = {key: remedy for remedy, keys in _REMEDIES.items() for key in keys.split()}
_TRUST = "set AWS_CA_BUNDLE to a file with the certificate of the CA that has signed it"
_RENEW = "renew the certificate, or correct this machine's clock"
_CERTIFICATE = {
    "NotValidForName": "use a host name in AWS_ENDPOINT_URL that the certificate has as a subject alternative name",
    "Expired": _RENEW,
    "NotValidYet": _RENEW,
    "CaUsedAsEndEntity": "give the server a certificate that is not a CA's own (CA:FALSE)",
}
"""Remedies other than `_TRUST`, by the reason for which rustls refuses a certificate."""


class Response(NamedTuple):
    """What the server has answered to a failed request."""

    status: int
    code: str
    """S3's error code; empty if there is none."""

    @property
    def remedy(self) -> str | None:
        """What the operator should do; None if the response does not tell."""
        return _REMEDY_OF.get(self.code.partition(".")[0]) or _REMEDY_OF.get(str(self.status))

    @property
    def refuses_form(self) -> bool:
        """Whether the server may accept the same request with other headers. Stores have many codes for that."""
        return self.status == 501 or (self.status == 400 and (self.remedy is None or self.code == "NotImplemented"))

    @property
    def refuses_batch(self) -> bool:
        """Whether single deletions may work. A store without DeleteObjects may answer it with almost any status."""
        if self.status == 200:
            return self.remedy is None or self.code == "NotImplemented"
        return self.status not in (429, 503)


def response_of(error: Exception) -> Response | None:
    """Return the response behind an error of obstore; None if there was none."""
    summary = _summary(error)
    code = re.search(r"(?:<Code>|\(code: )([A-Za-z][A-Za-z0-9.]{0,59})[<)]", summary)
    if status := re.search(r"status code: (\d{3})", summary):
        return Response(int(status[1]), code[1] if code else "")
    if "redirect without LOCATION" in summary:
        # obstore drops this response. Amazon sends it for a bucket in another region.
        return Response(301, "PermanentRedirect")
    if code or re.search(r"error response:|request failed for key|Got invalid \w+ response|ETag Header", summary):
        return Response(200, code[1] if code else "")
    return None


def explain(error: Exception) -> tuple[str, str]:
    """Return the cause and the remedy for an error of obstore."""
    summary, text = _summary(error), str(error)
    if (response := response_of(error)) is not None:
        code = response.code or ("but no valid response" if response.status == 200 else "")
        cause = ", ".join(filter(None, [f"HTTP status {response.status}", code]))
        return cause, response.remedy or f"{CHECK_HEALTH}, and that AWS_REGION is correct"
    if "object with invalid path" in summary:
        return repr(summary[:200]), "remove that object, or give the archive a folder of its own"
    if certificate := re.search(r"InvalidCertificate\(\s*(?:Other\(\s*OtherError\(\s*)?(\w+)", text):
        reason = certificate[1].removesuffix("Context")
        return f"the server's certificate is refused: {reason}", _CERTIFICATE.get(reason, _TRUST)
    return _connection_failure(summary, text), _CHECK_SERVER


def _summary(error: Exception) -> str:
    return str(error).partition("\n\nDebug source")[0]


def _connection_failure(summary: str, text: str) -> str:
    """Return why a request got no response. Only the debug part of obstore's `text` says that."""
    found = re.search(r"Error performing [A-Z]+ (https?://[^/\s@]+)/", summary)
    if re.search(r"kind: Timeout|TimedOut", text):
        return f"{found[1] if found else 'the server'} did not respond in time"
    if found:
        reason = re.search(r'(?:message|error): "([\w :-]{1,100})"', text)
        return f"no response from {found[1]}" + (f": {reason[1]}" if reason else "")
    return re.sub(r"(?<=://)[^/\s]*@|\?\S*", "", summary.partition("\n")[0])
