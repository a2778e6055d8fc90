"""--discovery-srv, with a DNS server in this process."""

import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import dns.message
import dns.resolver
import dns.rrset
import pytest

from raftctl.failure import Failure
from raftctl.session import Session
from tests.support.folders import prepare

RECORDS = {
    "_etcd-client-ssl._tcp.example.test.": ["20 0 2379 b.example.test.", "10 0 2380 a.example.test."],
    "_etcd-client._tcp.example.test.": ["0 0 2379 plain.example.test."],
    "_etcd-client-blue._tcp.example.test.": ["0 0 2379 blue.example.test."],
}


@pytest.fixture(autouse=True)
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        listener.bind(("127.0.0.1", 0))

        def serve() -> None:
            while data := listener.recvfrom(4096):
                if not data[0]:
                    return
                query = dns.message.from_wire(data[0])
                response = dns.message.make_response(query)
                name = query.question[0].name
                if found := RECORDS.get(str(name)):
                    response.answer.append(dns.rrset.from_text(name, 60, "IN", "SRV", *found))
                listener.sendto(response.to_wire(), data[1])

        resolver = dns.resolver.Resolver(configure=False)
        resolver.nameservers = ["127.0.0.1"]
        resolver.port = listener.getsockname()[1]
        monkeypatch.setattr(dns.resolver, "default_resolver", resolver)
        thread = threading.Thread(target=serve)
        thread.start()
        yield
        listener.sendto(b"", listener.getsockname())
        thread.join()


def endpoints(**flags: str) -> list[str]:
    session = Session()
    for name, value in flags.items():
        session.give(name.replace("_", "-"), value)
    return session.endpoints


def test_endpoints_are_sorted_by_scheme_and_priority() -> None:
    assert endpoints(discovery_srv="example.test", endpoints="ignored:1") == [
        "https://a.example.test:2380",
        "https://b.example.test:2379",
        "http://plain.example.test:2379",
    ]


def test_a_domain_in_the_environment_does_not_replace_named_endpoints(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = str(prepare(tmp_path, "a=a.example.test:2380,b=b.example.test:2379") / "users/root")
    listed = ["https://a.example.test:2380", "https://b.example.test:2379"]
    monkeypatch.setenv("ETCDCTL_DISCOVERY_SRV", "example.test")
    assert len(endpoints()) == 3
    assert endpoints(endpoints="named:1") == ["named:1"]
    assert endpoints(credentials=folder) == listed
    monkeypatch.setenv("RAFTCTL_CREDENTIALS", folder)
    assert endpoints(insecure_discovery="false") == listed
    with pytest.raises(Failure, match=r"ETCDCTL_DISCOVERY_SRV names .*plain\.example\.test"):
        endpoints()
    monkeypatch.setenv("RAFTCTL_ENDPOINTS", "named:2")
    assert endpoints() == ["named:2"]


def test_insecure_endpoints_can_be_excluded() -> None:
    found = endpoints(discovery_srv="example.test", insecure_discovery="false")
    assert [one.partition(":")[0] for one in found] == ["https", "https"]


def test_the_service_can_have_a_suffix() -> None:
    assert endpoints(discovery_srv="example.test", discovery_srv_name="blue") == ["http://blue.example.test:2379"]


def test_missing_records_are_an_error() -> None:
    with pytest.raises(Failure, match=r"^--discovery-srv other\.test: .*_etcd-client-ssl\._tcp\.other\.test"):
        endpoints(discovery_srv="other.test")
