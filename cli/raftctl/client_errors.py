"""Converts errors of the client to messages and exit statuses."""

import contextlib
from collections.abc import Iterator

from raftctl.failure import BAD_CONNECTION, ERROR, Failure
from raftctl.session import session
from raftkv import errors
from raftkv.client import ClientError, NotConnected, OutcomeUnknown
from raftkv.protocol.status import Code

LOGIN_FAILED = (errors.AuthFailed, errors.NoPasswordUser)


def text(error: ClientError) -> str:
    """Return the message of a client error."""
    return "no response within --command-timeout" if error.code is Code.DEADLINE_EXCEEDED else error.message


def failure(error: ClientError) -> Failure:
    """Return the Failure that reports a client error."""
    # With --user, etcdctl logs in while it connects, and exits with BAD_CONNECTION if either step fails.
    if isinstance(error, NotConnected):
        causes = tuple(f"{endpoint}: {cause}" for endpoint, cause in error.causes.items())
        status = BAD_CONNECTION if session().logs_in else ERROR
        return Failure(f"could not connect to {', '.join(error.causes)}", status, notes=causes)
    notes: tuple[str, ...] = ()
    if isinstance(error, OutcomeUnknown):
        notes = ("the request was sent, but there was no response: it may have taken effect, and was not sent again",)
    if isinstance(error, errors.AuthFailed) and session().password_has_marks:
        notes = ("the password has a BOM or a final CR: save the file that it comes from with LF and without a BOM",)
    return Failure(text(error), BAD_CONNECTION if isinstance(error, LOGIN_FAILED) else ERROR, notes=notes)


@contextlib.contextmanager
def failing(status: int, form: str = "{}") -> Iterator[None]:
    """Turn a client error in the block into a Failure with `status`. Its message replaces the {} in `form`."""
    try:
        yield
    except ClientError as error:
        plain = failure(error)
        raise Failure(form.format(plain), status, notes=plain.notes) from error
