"""IDs of members and clusters. The expected ones are those that etcd prints for the same flags."""

import pytest

from raftkv.pb.rpc_pb2 import Member
from raftkv.server.config import StartError
from raftkv.server.config.flags import parse
from raftkv.server.datadir.identity import Identity, check_settings, cluster_id, member_id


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
    with pytest.raises(StartError, match="belongs to member 1, but the flags name member 2"):
        check_settings(parse(["--name=m2", moved], {}), identity, [own, other])
    # Two pods have swapped their addresses.
    assert "member update 1 " in check_settings(parse(["--name=m1", moved], {}), identity, [own, other])[-1]
    # A new member has the URL of a removed one, and has applied neither change yet.
    assert check_settings(parse(["--name=m3", moved], {}), identity, [other]) == []


@pytest.mark.parametrize(
    ("listed", "refused"),
    [
        ("a=http://h:1,b=http://h:2,c=http://h:3", False),  # the founders, of which b and c were replaced
        ("a=http://h:1,d=http://h:7,e=http://h:8", False),  # d has moved
        ("a=http://h:1,x=http://h:4,e=http://h:8", False),  # d has another name
        ("a=http://h:1,x=http://h:7", False),
        ("a=http://h:1,x=http://h:7,y=http://h:8", True),
    ],
)
def test_a_strict_initial_cluster_has_no_majority_of_strangers(listed, refused):
    founded = cluster_id(member_id([f"http://h:{port}"], "etcd-cluster") for port in (1, 2, 3))
    identity = Identity(cluster_id=founded, member_id=1, cluster_token="etcd-cluster")
    members = [Member(ID=n, name=name, peerURLs=[f"http://h:{n}"]) for n, name in ((1, "a"), (4, "d"))]
    flags = ["--name=a", "--initial-advertise-peer-urls=http://h:1", f"--initial-cluster={listed}"]
    warnings = check_settings(parse(flags, {}), identity, members)
    strict = parse([*flags, "--strict-initial-cluster"], {})
    if refused:
        with pytest.raises(StartError, match="without x, y"):
            check_settings(strict, identity, members)
    else:
        assert check_settings(strict, identity, members) == warnings
