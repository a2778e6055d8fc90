"""Logins and tokens on one member whose user store is controlled by the test."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import cast

import bcrypt
import pytest

from raftkv import errors
from raftkv.pb import log_pb2
from raftkv.replica.requests import authentication as module
from raftkv.replica.requests.authentication import Authenticator
from raftkv.replica.state.state_machine import apply_login
from raftkv.store.auth import AuthStore, Caller, passwords
from raftkv.store.auth.tokens import JwtTokens, SimpleTokens

KEY = b"a secret of at least sixty-four bytes, the minimum length for HS512"
COST = 5


class World:
    """A store at revision 7 in which only ann has a password. Work for threads waits until the test runs it."""

    def __init__(self, tokens: SimpleTokens | JwtTokens) -> None:
        hashed = passwords.decode_hash(passwords.hash_password("right", COST))
        self.store = SimpleNamespace(enabled=True, revision=7, password_hash={"ann": hashed, "unset": b""}.get)
        self.work: list[tuple[Callable[[], None], Callable[[BaseException | None], None]]] = []
        self.authenticator = Authenticator(
            cast(AuthStore, self.store),
            tokens,
            propose=self.propose,
            linearizable=self.linearizable,
            threads=lambda work, done: self.work.append((work, done)),
            bcrypt_cost=COST,
        )

    def linearizable(self) -> "asyncio.Future[None]":
        done = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    def propose(self, *arguments: object) -> "asyncio.Future[tuple[int, bytes]]":
        raise AssertionError("no proposal is expected")

    async def checks(self, name: str) -> int:
        """Return the number of passwords that are hashed or compared before a login is refused."""
        login, done = asyncio.create_task(self.authenticator.log_in(name, "wrong")), 0
        while not login.done():
            await asyncio.sleep(0)
            while self.work:
                work, report = self.work.pop(0)
                work()
                report(None)
                done += 1
        assert isinstance(login.exception(), errors.AuthFailed)
        return done


def simple() -> SimpleTokens:
    return SimpleTokens(300.0, lambda: 0.0)


@pytest.mark.parametrize("name", ["ann", "unset", "nobody"])
def test_every_login_checks_one_hash_of_the_same_cost_in_a_thread(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """This includes the first login after a start."""
    world, check = World(simple()), bcrypt.checkpw
    checked: list[bytes] = []

    def record(password: bytes, hashed: bytes) -> bool:
        checked.append(hashed[:7])
        return check(password, hashed)

    monkeypatch.setattr(bcrypt, "checkpw", record)
    assert asyncio.run(world.checks(name)) == 1
    assert checked == [b"$2b$%02d$" % COST]


def test_the_number_of_waiting_password_checks_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_CHECKS", 2)

    async def scenario() -> None:
        world = World(simple())
        waiting = [asyncio.create_task(world.authenticator.log_in("ann", "wrong")) for _ in range(2)]
        await asyncio.sleep(0)
        with pytest.raises(errors.RequestTooManyRequests):
            await asyncio.wait_for(world.authenticator.log_in("ann", "wrong"), 90)
        for work, report in world.work:
            work()
            report(None)
        assert all(isinstance(one, errors.AuthFailed) for one in await asyncio.gather(*waiting, return_exceptions=True))

    asyncio.run(scenario())


def test_a_login_fails_if_users_changed_before_it_is_applied() -> None:
    async def scenario() -> None:
        world = World(simple())
        with pytest.raises(errors.AuthOldRevision):
            apply_login(
                cast(AuthStore, world.store), simple(), log_pb2.LogIn(name="ann", token_prefix="p", revision=6), 5
            )
        assert (
            apply_login(
                cast(AuthStore, world.store), simple(), log_pb2.LogIn(name="ann", token_prefix="p", revision=7), 5
            )
            == "p.5"
        )

    asyncio.run(scenario())


def test_a_token_with_a_future_revision_is_invalid() -> None:
    async def scenario() -> None:
        tokens = JwtTokens(method="HS256", private=KEY, public=KEY, ttl_seconds=300, now=lambda: 1000.0)
        world = World(tokens)
        assert await world.authenticator.identify({"token": tokens.sign("ann", 7)}) == Caller("ann", 7)
        with pytest.raises(errors.InvalidAuthToken):
            await world.authenticator.identify({"token": tokens.sign("ann", 8)})

    asyncio.run(scenario())
