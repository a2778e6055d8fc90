"""The router and the pages for operators, with a replica whose state is set by the test."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from raftkv import __version__, errors
from raftkv.server.monitoring.health import HealthChecks
from raftkv.server.monitoring.pages import client_pages, metrics_pages
from raftkv.server.router import Router
from raftkv.transport.grpc import Admission, Multiplexer
from raftkv.transport.http.exchange import Exchange, respond
from raftkv.transport.http.frames import Headers
from raftkv.transport.http.websocket import WebSocket
from tests.support.serving import MemoryExchange, grpc_app
from tests.unit.transport.http.http1_client import Client
from tests.unit.transport.http.websocket_frames import UPGRADE


class HealthReplica:
    """The components of a replica that the health checks use."""

    def __init__(self) -> None:
        self.status = SimpleNamespace(leader=1, learner=False)
        self.quota = SimpleNamespace(flush_problem="")
        self.active_alarms: list[str] = []
        self.state = SimpleNamespace(
            store=SimpleNamespace(range=lambda request: []), alarms=SimpleNamespace(names=lambda: self.active_alarms)
        )
        self.consensus = self
        self.stuck: Exception | None = None
        self.problem = ""

    async def unready(self) -> str:
        return self.problem

    async def linearizable(self) -> None:
        if self.stuck is not None:
            raise self.stuck


class Site:
    """The routers of the client port and of the metrics port."""

    def __init__(self, *, debug: bool = False, origins: tuple[str, ...] = ("*",)) -> None:
        self.server = HealthReplica()
        self.alarms = self.server.active_alarms
        self.checks = HealthChecks(lambda: self.server, lambda: "this member has not started yet", self.server.unready)  # type: ignore[arg-type,return-value]
        self.client = Router(
            client_pages(self.checks, lambda: b"metrics\n", debug=debug), gateway=self._gateway, origins=origins
        )
        self.monitoring = Router(metrics_pages(self.checks, lambda: b"metrics\n"))

    async def _gateway(self, exchange: Exchange, admission: Admission, cors: Headers) -> None:
        if isinstance(exchange, WebSocket):
            exchange.accept()
        respond(exchange, 200, exchange.request.path.encode(), cors)

    def ask(
        self, target: str, method: str = "GET", router: Router | None = None, origin: str = ""
    ) -> tuple[int, bytes, dict[str, str]]:
        exchange = MemoryExchange(target, method, [(b"origin", origin.encode())] if origin else [])
        exchange.send(b"")
        asyncio.run(exchange.serve(Multiplexer(grpc_app({}), router or self.client)))
        headers = {name.decode(): value.decode() for name, value in exchange.headers.items()}
        return exchange.status, exchange.take_body(), headers

    def get(self, target: str) -> tuple[int, bytes]:
        return self.ask(target)[:2]


def test_health_has_the_json_of_etcd() -> None:
    site = Site()
    status, body, headers = site.ask("/health")
    assert (status, body) == (200, b'{"health":"true","reason":""}')
    assert headers["content-type"] == "text/plain; charset=utf-8"


def test_health_without_a_leader() -> None:
    site = Site()
    site.server.status.leader = 0
    assert site.get("/health") == (503, b'{"health":"false","reason":"RAFT NO LEADER"}\n')
    assert site.get("/health?serializable=true") == (200, b'{"health":"true","reason":""}')
    assert site.get("/health?serializable=TRUE")[0] == 503
    assert (site.checks.health_failures, site.checks.health_successes) == (2, 1)


def test_health_when_reads_time_out() -> None:
    site = Site()
    site.server.stuck = errors.Timeout()
    assert site.get("/health") == (503, b'{"health":"false","reason":"RANGE ERROR:etcdserver: request timed out"}\n')
    assert site.get("/health?serializable=true")[0] == 200


def test_alarms_make_a_member_unhealthy_unless_they_are_excluded() -> None:
    site = Site()
    site.alarms.append("NOSPACE")
    site.server.status.leader = 0
    assert site.get("/health") == (503, b'{"health":"false","reason":"ALARM NOSPACE"}\n')
    assert site.get("/health?exclude=nospace")[0] == 503
    assert site.get("/health?exclude=CORRUPT&exclude=NOSPACE&serializable=true")[0] == 200
    assert site.get("/health?exclude=CORRUPT&serializable=true")[0] == 503


def test_livez_and_readyz() -> None:
    site = Site()
    status, body, headers = site.ask("/readyz")
    assert (status, body, headers["content-type"]) == (200, b"ok\n", "text/plain; charset=utf-8")
    assert headers["x-content-type-options"] == "nosniff"
    assert site.get("/livez") == (200, b"ok\n")
    assert site.get("/livez?verbose") == (200, b"[+]serializable_read ok\nok\n")
    assert site.get("/readyz?verbose=0") == (
        200,
        b"[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\n"
        b"[+]store_writable ok\nok\n",
    )


def test_each_check_has_its_own_path() -> None:
    site = Site()
    for name in ("data_corruption", "serializable_read", "linearizable_read", "non_learner", "store_writable"):
        assert site.get(f"/readyz/{name}") == (200, b"ok\n")
        assert site.get(f"/readyz/{name}?verbose") == (200, f"[+]{name} ok\nok\n".encode())
    assert site.get("/livez/serializable_read") == (200, b"ok\n")
    for path in ("/livez/linearizable_read", "/readyz/nosuch", "/readyz/", "/health/", "/version/x", "/nosuch"):
        assert site.get(path) == (404, b"404 page not found\n")


def test_a_member_that_cannot_read_is_live_but_not_ready() -> None:
    site = Site()
    site.server.stuck = errors.NoLeader()
    failed = b"[-]linearizable_read failed: etcdserver: no leader\n"
    assert site.get("/readyz") == (
        503,
        b"[+]data_corruption ok\n[+]serializable_read ok\n" + failed + b"[+]non_learner ok\n[+]store_writable ok\n\n",
    )
    assert site.get("/readyz/linearizable_read") == (503, failed + b"\n")
    assert site.get("/livez") == (200, b"ok\n")
    assert site.get("/readyz?exclude=linearizable_read&exclude=nosuch") == (200, b"ok\n")
    assert site.get("/readyz?allowlist=non_learner&allowlist=data_corruption") == (200, b"ok\n")
    assert site.get("/readyz?allowlist=linearizable_read&exclude=linearizable_read&verbose") == (200, b"ok\n")
    assert site.checks.last["readyz", "linearizable_read"] is False
    assert site.checks.results["readyz", "linearizable_read", "error"] == 2


def test_a_member_with_a_stalled_disk_is_live_but_not_ready() -> None:
    site = Site()
    site.server.problem = "the disk is stalled"
    failed = b"[-]linearizable_read failed: raftkv: the disk is stalled\n"
    status, body = site.get("/readyz")
    assert (status, failed in body) == (503, True)
    assert site.get("/health")[0] == 503
    assert site.get("/livez") == (200, b"ok\n")


def test_corruption_and_learners_are_not_ready() -> None:
    site = Site()
    site.alarms += ["NOSPACE", "CORRUPT"]
    assert site.get("/readyz/data_corruption") == (503, b"[-]data_corruption failed: alarm activated: CORRUPT\n\n")
    site.alarms.remove("CORRUPT")
    assert site.get("/readyz")[0] == 200
    site.server.status.learner = True
    assert site.get("/readyz/non_learner") == (503, b"[-]non_learner failed: not supported for learner\n\n")


def test_version_has_the_keys_of_etcd() -> None:
    status, body, headers = Site().ask("/version")
    versions = json.loads(body)
    assert status == 200
    assert headers["content-type"] == "application/json"
    assert list(versions) == ["etcdserver", "etcdcluster", "storage"], "etcd3-py fails on a key that it does not know"
    assert headers["x-raftkv-version"] == __version__
    assert versions["etcdserver"].startswith("3.")


@pytest.mark.parametrize("path", ["/health", "/livez", "/readyz", "/readyz/non_learner", "/version"])
@pytest.mark.parametrize("method", ["POST", "HEAD", "PUT"])
def test_pages_refuse_other_methods(path: str, method: str) -> None:
    status, body, headers = Site().ask(path, method)
    assert (status, body, headers["allow"]) == (405, b"Method Not Allowed\n", "GET")
    assert headers["x-content-type-options"] == "nosniff"


def test_metrics_accept_any_method() -> None:
    status, body, headers = Site().ask("/metrics", "POST")
    assert (status, body) == (200, b"metrics\n")
    assert headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8; escaping=underscores"


def test_cors_headers_allow_all_origins_with_an_asterisk() -> None:
    site = Site()
    for path in ("/v3/kv/range", "/nosuch"):
        status, body, headers = site.ask(path, "OPTIONS")
        assert (status, body) == (200, b"")
        assert headers["access-control-allow-origin"] == "*"
    assert site.ask("/health")[2]["access-control-allow-methods"] == "POST, GET, OPTIONS, PUT, DELETE"


def test_the_gateway_gets_v3_and_v3beta() -> None:
    site = Site()
    assert site.get("/v3/kv/range") == (200, b"/v3/kv/range")
    assert site.get("/v3beta/kv/range") == (200, b"/v3beta/kv/range")
    assert site.get("/v3alpha/kv/range")[0] == 404


def test_the_metrics_port_only_serves_monitoring() -> None:
    site = Site(debug=True)
    for path, status in (("/metrics", 200), ("/health", 200), ("/livez", 200), ("/readyz", 200)):
        assert site.ask(path, router=site.monitoring)[0] == status
    for path in ("/version", "/v3/kv/range", "/debug/stacks"):
        assert site.ask(path, router=site.monitoring)[0] == 404
    assert "access-control-allow-origin" not in site.ask("/health", router=site.monitoring)[2]


def test_cors_headers_are_limited_to_allowed_origins() -> None:
    site = Site(origins=("http://a.example", "http://b.example"))
    for path in ("/health", "/v3/kv/range", "/nosuch"):
        for method in ("GET", "OPTIONS"):
            headers = site.ask(path, method, origin="http://b.example")[2]
            assert headers["access-control-allow-origin"] == "http://b.example"
            assert headers["access-control-allow-methods"] == "POST, GET, OPTIONS, PUT, DELETE"
            for origin in ("http://c.example", "http://b.example.org", "*", ""):
                assert not any(name.startswith("access") for name in site.ask(path, method, origin=origin)[2])
    assert site.ask("/nosuch", "OPTIONS", origin="http://c.example")[0] == 403
    assert Site().ask("/health", origin="http://c.example")[2]["access-control-allow-origin"] == "*"


def test_stack_traces_contain_no_values() -> None:
    assert Site().get("/debug/stacks")[0] == 404
    secret = "hunter2"
    status, body = Site(debug=True).get("/debug/stacks")
    assert status == 200
    assert b"in _stacks" in body
    assert b"Stack for <Task" in body
    assert secret.encode() not in body


async def test_the_gateway_refuses_certificates_with_a_common_name_while_authentication_is_enabled() -> None:
    """The gateway cannot use the name to authenticate clients, so it refuses them over HTTP and WebSockets."""
    site, users = Site(), [True]
    router = Router({}, gateway=site._gateway, auth_enabled=lambda: users[0])

    async def statuses(user: str) -> list[int]:
        found = []
        for request in (b"POST /v3/watch HTTP/1.1\r\nHost: x\r\n\r\n", UPGRADE):
            answer = await Client(Multiplexer(grpc_app({}), router), user).ask(request)
            found.append(int(answer.split()[1]))
        return found

    assert await statuses("ann") == [400, 403]
    assert await statuses("") == [200, 101]
    users[0] = False
    assert await statuses("ann") == [200, 101]


def test_a_waiting_member_logs_its_reason_once_for_all_checks_and_probes(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    checks = HealthChecks(lambda: None, lambda: "this member is waiting", HealthReplica().unready)
    for _ in range(3):
        asyncio.run(checks.run("readyz", list(checks.by_kind["readyz"])))
        for serializable in (False, True):
            asyncio.run(checks.health((), serializable=serializable))
    assert caplog.text.count("this member is waiting") == caplog.text.count("RAFT NO LEADER") == 1
