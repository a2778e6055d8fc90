"""Which CA files let a client pass as a member."""

from raftkv.server.config import Config
from raftkv.server.config.shared_ca import clients_pass_as_members
from tests.support.certificates import Authority


def test_a_ca_is_shared_through_a_bundle_or_its_issuer_but_not_by_its_name(tmp_path):
    """Guarantees: separate-peers."""
    root, namesake = Authority(tmp_path), Authority(tmp_path / "other")
    east, west = (Authority(tmp_path, name, root).file for name in ("east", "west"))
    bundle = tmp_path / "bundle"
    bundle.write_bytes(west.read_bytes() + east.read_bytes())

    def shared(clients, peers):
        return clients_pass_as_members(Config(trusted_ca_file=str(clients), peer_trusted_ca_file=str(peers)))

    assert shared(east, bundle)
    assert shared(east, root.file)
    assert not shared(east, west)
    assert not shared(root.file, namesake.file)
