"""Runs a scene of the tour, and lets it wait for events in the real cluster."""

import contextlib
import threading
from collections.abc import Callable, Generator
from typing import NamedTuple

from raftkv.admin.console.site import Json, SiteError
from raftkv.lab.cluster import LabCluster
from raftkv.lab.traffic import Traffic
from raftkv.testing import until

STEP_SECONDS = 30.0
"""Maximum time that a scene waits for each event that it expects."""
ATTEMPTS = 3
"""Maximum runs of a scene. On an overloaded machine, an unplanned election can prevent the expected events."""

type Observations = Generator[str | tuple[str, float]]
"""A running script. It yields a text for each observed event, optionally with its time in the log (default: now)."""


class Cancelled(Exception):
    """The user has cancelled the scene."""


class Scene(NamedTuple):
    """One demonstration of the guided tour. `tour.scene` describes the fields.

    `script` causes the faults. For each item of `look_for`, it waits for the event and yields a description of it.
    """

    title: str
    text: str
    action: str
    look_for: tuple[str, ...]
    source: str
    script: Callable[[Stage], Observations]
    slow_motion: bool = False
    """Whether the scene is too quick to follow, so that the page replays it afterwards."""


class Stage:
    """A script's interface to the cluster. The constructor waits until the cluster is healthy.

    Methods block. They raise TimeoutError after `STEP_SECONDS`, and `Cancelled` once `cancelled` is set.
    """

    def __init__(self, cluster: LabCluster, traffic: Traffic, cancelled: threading.Event) -> None:
        self.cancelled = cancelled
        self.cluster = cluster
        self.traffic = traffic
        self.state = cluster.state
        self.now = cluster.event_log.now
        self.wait(lambda: not cluster.damaged())
        for member in cluster.names():
            self.caught_up(member)
        self.leader = cluster.leader().name
        self.followers = cluster.names(self.leader)
        self.term = self.wait(lambda: self.state(self.leader)["role"] == "leader" and self.state(self.leader)["term"])
        self.quorum = len(cluster.members) // 2 + 1
        self.began = self.now()

    def wait[T](self, condition: Callable[[], T | None]) -> T:
        """Return the first true result of `condition`."""

        def checked() -> T | None:
            self.check()
            return condition()

        return until(checked, seconds=STEP_SECONDS)

    def check(self) -> None:
        """End the script here if the user has cancelled the scene, or if it cannot go on.

        Raises:
            Cancelled: `cancelled` is set.
            ValueError: a client has enabled authentication.
        """
        self.cluster.check_access()
        if self.cancelled.is_set():
            raise Cancelled

    def events(self, **fields: object) -> list[Json]:
        """Return the events of this scene so far that have these fields."""
        return [event for event in self.cluster.event_log.since(self.began) if fields.items() <= event.items()]

    def event(self, where: Callable[[Json], object] = bool, **fields: object) -> Json:
        """Wait for the first event of this scene that has these fields and satisfies `where`."""
        return self.wait(lambda: next(filter(where, self.events(**fields)), None))

    def new_leader(self) -> tuple[str, int]:
        """Wait for a leader of a later term. Return its name and term."""
        elected = self.event(lambda state: state["term"] > self.term, role="leader")
        return elected["track"], elected["term"]

    def write(self) -> Json:
        """Wait for a write that begins from now on and succeeds."""
        now = self.now()
        return self.event(lambda operation: operation["began"] > now, kind="put", outcome="ok")

    def caught_up(self, member: str) -> int:
        """Wait until a member has committed everything that is committed now, and return that index."""
        commit: int = max(self.state(name)["commit"] for name in self.cluster.names())
        self.wait(lambda: self.state(member)["commit"] >= commit)
        return commit


def perform(scene: Scene, cluster: LabCluster, traffic: Traffic, cancelled: threading.Event) -> None:
    """Heal the cluster and run a scene, recording its progress in the event log's track `scene`.

    Args:
        scene: the scene to run, up to `ATTEMPTS` times.
        traffic: the clients, which are switched on for the scene.
        cancelled: once this is set, the scene ends its faults and the function returns.

    Raises:
        SiteError: the scene fails.
    """
    event_log = cluster.event_log
    state: Json = {"title": scene.title, "running": True}

    def report(**changes: object) -> None:
        state.update(changes)
        # The event log keeps only the last state of a track forever, so each scene also has a track of its own.
        for track in (f"scene {scene.title}", "scene"):
            event_log.set(track, dict(state))

    try:
        for attempt in range(1, ATTEMPTS + 1):
            report(attempt=attempt, began=event_log.now(), observed=[])
            if cluster.faults or cluster.alarms() or any(map(cluster.absence, cluster.members)):
                cluster.heal()
            with contextlib.suppress(TimeoutError), traffic.switched(on=True):
                stage = Stage(cluster, traffic, cancelled)
                report(began=stage.began)
                with contextlib.closing(scene.script(stage)) as script:
                    for seen in script:
                        text, time = (seen, cluster.sample()) if isinstance(seen, str) else seen
                        report(observed=[*state["observed"], {"time": time, "text": text}])
                        stage.check()
                return
        raise SiteError(f"The cluster did not do what the scene describes, in {ATTEMPTS} attempts.", 500)
    except Cancelled:
        state["cancelled"] = True
    finally:
        report(running=False)
