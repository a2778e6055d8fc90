"""IDs of members and clusters. The expected ones are those that etcd prints for the same flags."""

import pytest

from raftkv.pb.rpc_pb2 import Member
from raftkv.server.config.flags import parse
from raftkv.server.datadir.identity import Identity, cluster_id, ignored_settings, member_id, mistaken_for


def test_the_default_member_has_the_same_ids_as_in_etcd() -> None:
    member = member_id(["http://localhost:2380"], "etcd-cluster")
    assert f"{member:x}" == "8e9e05c52164694d"
    assert f"{cluster_id([member]):x}" == "cdf818194e3a8c32"


def test_the_order_of_urls_and_members_does_not_matter() -> None:
    urls = ["http://10.0.0.1:2380", "http://10.0.0.2:2380"]
    assert member_id(urls, "t") == member_id(reversed(urls), "t")
    ids = [member_id([url], "t") for url in urls]
    assert cluster_id(ids) == cluster_id(reversed(ids))


@pytest.mark.parametrize("other", [(["http://localhost:2381"], "t"), (["http://localhost:2380"], "u")])
def test_an_id_depends_on_urls_and_token(other: tuple[list[str], str]) -> None:
    assert member_id(["http://localhost:2380"], "t") != member_id(*other)


def test_only_the_name_and_url_of_another_member_are_refused() -> None:
    identity = Identity(cluster_id=9, member_id=1, cluster_token="")
    own, other = (Member(ID=n, name=f"m{n}", peerURLs=[f"http://h{n}:1"]) for n in (1, 2))
    moved = "--initial-advertise-peer-urls=http://h2:1"
    assert mistaken_for(parse(["--name=m2", moved], {}), identity, [own, other]) == 2
    # Two pods have swapped their addresses.
    assert not mistaken_for(parse(["--name=m1", moved], {}), identity, [own, other])
    assert "member update 1 " in ignored_settings(parse(["--name=m1", moved], {}), identity, [own, other])[-1]
    # A new member has the URL of a removed one, and has applied neither change yet.
    assert not mistaken_for(parse(["--name=m3", moved], {}), identity, [other])
