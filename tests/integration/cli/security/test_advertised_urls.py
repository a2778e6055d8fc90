"""Tools that were given only TLS endpoints send no login to a plain URL that a member advertises."""

from pathlib import Path

from raftkv.admin.console.overview import Overview
from raftkv.client import AsyncClient, ClientTls
from raftkv.testing import until
from tests.support.certificates import Authority
from tests.support.programs.processes import CALL_SECONDS, Cluster, free_ports
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.zygote import raftctl

PASSWORD = "s3cret"


async def test_a_login_stays_encrypted(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "ca")
    certificate, key = authority.issue("server")
    tls = ClientTls(ca=authority.file)
    with Cluster(tmp_path, 2, "--cert-file", str(certificate), "--key-file", str(key), tls=tls) as running:
        secure = [f"https://{member.endpoint}" for member in running.members]
        plain = [f"http://127.0.0.1:{port}" for port in free_ports(2)]
        for member, *urls in zip(running.members, plain, secure, strict=True):
            member.set_flag("--listen-client-urls", ",".join(urls))
            member.set_flag("--advertise-client-urls", ",".join(urls))
        second = running.members[1]
        second.set_flag("--advertise-client-urls", plain[1])
        running.start()

        def health(*flags: str, endpoints: str = secure[0]) -> list[str] | str:
            """Return the endpoints that were asked, or the error."""
            given = "--endpoints", endpoints, "--cacert", str(authority.file), *LONG_TIMEOUTS
            done = raftctl("endpoint", "health", *given, *flags)
            return done.stderr if done.status else sorted(line.split()[0] for line in done.stdout.decode().splitlines())

        async def shown() -> list[tuple[str, str | None]]:
            async with AsyncClient(secure[0], tls=tls, user="root", password=PASSWORD, timeout=CALL_SECONDS) as client:
                members = (await Overview(client, tls).overview())["members"]
            return [(one["endpoint"], one.get("problem")) for one in members]

        assert health("--cluster") == sorted([*plain, secure[0]]), "without a secret, all URLs count as in etcdctl"
        with running.client() as client:
            client.auth.add_user("root", PASSWORD)
            client.auth.grant_role("root", "root")
            client.auth.enable()
        login = f"--user=root:{PASSWORD}"
        assert "name the members in --endpoints instead, or add https" in health("--cluster", login)
        assert health(login, endpoints=",".join(secure)) == sorted(secure)
        (first, _), other = await shown()
        assert (first, other) == (secure[0], ("", "it advertises no client URL that can be used"))

        second.stop()
        second.set_flag("--advertise-client-urls", f"{plain[1]},{secure[1]}")
        second.start()
        until(lambda: health("--cluster", login) == sorted(secure), "the member has published its https URL")
