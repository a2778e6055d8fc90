"""console: a browser UI for the cluster."""

import base64
import contextlib
import json

import click

from raftctl.client_errors import failure
from raftctl.console_objects import Objects
from raftctl.failure import BAD_ARGUMENTS, Failure, warn
from raftctl.flags import Command, switch
from raftctl.session import session
from raftctl.signals import Interrupted
from raftkv.admin.console import connect, console_pages
from raftkv.admin.console.site import bind, run_until_signal, serve
from raftkv.admin.doctor.gather import may_pass
from raftkv.admin.relays import list_members
from raftkv.client import ClientError


@click.command("console", cls=Command)
@click.option("--listen", default="0", metavar="[HOST:]PORT", help="Address of the page; default: a port on loopback.")
@switch("--no-browser", help="Print the URL without opening it.")
@switch("--read-only", help="Refuse to change keys.")
def console(*, listen: str, no_browser: bool, read_only: bool) -> None:
    """Browse, watch and edit the cluster in a web browser.

    The page acts with the credentials of this command. Its URL contains a secret token: treat it like a password.

    \b
    Examples:
      raftctl console
      raftctl console --credentials raftkv-cluster/users/root --read-only
      raftctl console --endpoints https://10.0.0.1:2379 --cacert ca.pem --user root
      raftctl console --listen 8080 --no-browser
    """
    client = session().async_client()
    site = console_pages()
    objects = Objects(click.get_current_context().with_resource(session().client()), session().view)
    tls, complete = session().tls(), session().command
    connect(site, client, tls, objects, user=_user(), read_only=read_only, complete=complete, describe=_describe)
    try:
        listener = bind(listen)
    except ValueError as error:
        raise Failure(str(error), BAD_ARGUMENTS) from error

    async def run() -> None:
        async with client:
            # Report a wrong endpoint or password in the terminal, where it can be corrected.
            try:
                await list_members(client)
            except ClientError as error:
                if not may_pass(error):
                    raise
                warn(f"{error}; the console starts anyway, and keeps trying")
            await serve(site, listener, browser=not no_browser)

    if number := run_until_signal(run):
        raise Interrupted(number)


def _describe(error: ClientError) -> str:
    """Return the lines with which a command ends after an error."""
    failed = failure(error)
    return "\n".join([*failed.notes, f"Error: {failed}"])


def _user() -> str:
    """Return the user that logs in, or that a token names; empty without either."""
    if token := session()["auth-jwt-token"]:
        # Only the members can verify the token. The name is just shown, and used to read its roles.
        with contextlib.suppress(ValueError, LookupError, TypeError):
            return str(json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["username"])
        return "of the token"
    return session().user
