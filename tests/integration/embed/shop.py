"""A Django application in one module. It reads the arguments of its member from the file that SHOP names."""

import contextlib
import itertools
import json
import os
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

from raftkv.client import ClientError
from raftkv.embed import EmbeddedMember

urlpatterns: list[object] = []


def create() -> object:
    file = Path(os.environ["SHOP"])
    options = json.loads(file.read_text())
    member = EmbeddedMember.from_folder(**options) if "folder" in options else EmbeddedMember(**options)
    client = contextlib.ExitStack().enter_context(member)

    def order(_: object, number: int) -> object:
        client.put(f"orders/{number}", "")
        return HttpResponse("ordered")

    def report() -> None:
        # After any error, the term ends. So only the fence keeps a report from being written twice.
        while True:
            with contextlib.suppress(ClientError), client.election("reporter", ttl=5).campaign("") as term:
                for number in itertools.count(client.count("reports/")):
                    if term.wait_lost(1):
                        break
                    client.put(f"reports/{number}", "", fence=term)
                    with (file.parent / "completed").open("a") as completed:
                        completed.write(f"reports/{number}\n")
            time.sleep(0.1)

    _in_each_worker(lambda: threading.Thread(target=report, daemon=True).start())
    urlpatterns.append(path("<int:number>", order))
    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], DEBUG_PROPAGATE_EXCEPTIONS=True)
    return get_wsgi_application()


def _in_each_worker(function: Callable[[], object]) -> None:
    if "uwsgi" in sys.modules:
        # Like `uwsgidecorators`, this replaces the hook of raftkv, which must then notice the fork by itself.
        vars(sys.modules["uwsgi"])["post_fork_hook"] = function
    else:
        function()
