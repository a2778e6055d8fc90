"""An upgrade cuts no member off from a peer port that trusts the CA of the users."""

import contextlib

from raftkv.server.member.peer_certificates import NOT_A_MEMBER
from raftkv.supervision.program import RAFTKV
from raftkv.testing import until
from tests.support.programs.processes import wait_log
from tests.support.released.builds import Build
from tests.support.shared_ca import WARNING, Site


def test_users_pass_with_a_warning_until_the_last_member_is_upgraded(tmp_path):
    older = Build(tmp_path / "release").program
    with contextlib.ExitStack() as stack:
        site = Site(tmp_path, stack, 3)
        for member in site.members:
            member.start(older)
        site.start()
        first = site.members[0]
        for member in site.members:
            assert b"value" in site.call(first, site.ann)
            member.stop()
            member.start(RAFTKV)
            site.check_serving()
            wait_log(first, f"{WARNING}, because the member at {site.members[-1].peer_url!r} runs an older release")
        for member in site.members:
            until(lambda: site.call(member, site.ann) == NOT_A_MEMBER, f"{member} refuses users")  # noqa: B023
        site.check_serving()
