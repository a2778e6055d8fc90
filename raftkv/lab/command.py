"""The `raftkv lab` command."""

import asyncio
import socket
import sys
from collections.abc import Callable
from pathlib import Path

import click

from raftkv.admin.console import connect, console_pages
from raftkv.admin.console.site import Site, bind, run_until_signal, serve
from raftkv.client import AsyncClient
from raftkv.lab.cluster import LabCluster
from raftkv.lab.controls import MAX_MEMBERS, MIN_MEMBERS, Controls, in_background
from raftkv.lab.event_log import EventLog
from raftkv.lab.export import standalone_page
from raftkv.lab.tour import SCENES
from raftkv.lab.traffic import Traffic

_MEMBERS_SECONDS = 0.1
"""Interval at which the list of members is polled."""


@click.command(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.option(
    "--members",
    type=click.IntRange(MIN_MEMBERS, MAX_MEMBERS),
    default=3,
    metavar="N",
    help="Number of members; default: 3.",
)
@click.option("--listen", default="0", metavar="[HOST:]PORT", help="Address of the page; default: a port on loopback.")
@click.option("--no-browser", is_flag=True, help="Print the URL without opening it.")
def lab(members: int, listen: str, no_browser: bool) -> None:
    """Start a cluster, and watch and break it in a web browser.

    The members are real processes. Their data is temporary, and is deleted when the command ends.

    \b
    Examples:
      raftkv lab
      raftkv lab --members 5
      raftkv lab --listen 8080 --no-browser
    """
    try:
        listener = bind(listen)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    print(f"Starting {members} members …", file=sys.stderr)
    run_until_signal(lambda: _run(members, listener, browser=not no_browser))


async def _run(members: int, listener: socket.socket, *, browser: bool) -> None:
    async def export() -> str:
        return standalone_page(site.files, event_log.batch())

    event_log = EventLog()
    event_log.set("tour", {"scenes": [scene._asdict() | {"script": None} for scene in SCENES]})
    with LabCluster(members, event_log) as cluster:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(cluster.record())
            await in_background(cluster.start)
            traffic = Traffic(cluster)
            tasks.create_task(traffic.run())
            controls = Controls(cluster, traffic)
            site = console_pages()
            site.add_files(Path(__file__).with_name("static"), "lab/")
            site.add_calls(event_log.events, export, controls.act, controls.undo, controls.play, controls.cancel)
            site.add_calls(controls.traffic, controls.write)
            tasks.create_task(follow_members(site, lambda: cluster.endpoints))
            print(f"For your own clients: export RAFTCTL_ENDPOINTS={cluster.endpoints}")
            await serve(site, listener, browser=browser)


async def follow_members(site: Site, endpoints: Callable[[], str]) -> None:
    """Keep the console connected to exactly the current members, until cancelled.

    Each membership change gets a new client. The client's own `follow_members` option would keep the initial endpoints,
    and the Doctor page would report those of removed members.
    """
    while True:
        current = endpoints()
        async with AsyncClient(current) as client:
            connect(site, client)
            while endpoints() == current:
                await asyncio.sleep(_MEMBERS_SECONDS)
