"""Logins and tokens on one member whose user store is controlled by the test."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import cast

import bcrypt
import pytest

from raftkv import errors
from raftkv.load.policy import SIGNATURE_COST, SIGNATURES
from raftkv.load.scheduler import Scheduler
from raftkv.pb import log_pb2
from raftkv.protocol.overload import Overloaded
from raftkv.replica.auth import authentication as module
from raftkv.replica.auth.authentication import Authenticator
from raftkv.replica.auth.password_checker import Origin, PasswordChecker
from raftkv.replica.state.state_machine import apply_login
from raftkv.store.auth import AuthStore, Caller, passwords
from raftkv.store.auth.tokens import JwtTokens, SimpleTokens

KEY = b"a secret of at least sixty-four bytes, the minimum length for HS512"
COST = 5


class TwoUsers:
    """A store at revision 7 in which ann and bob have a password. Work for threads waits until the test runs it."""

    def __init__(self, tokens: SimpleTokens | JwtTokens, threads: int = 1) -> None:
        hashed = passwords.decode_hash(passwords.hash_password("right", COST))
        self.hashes = {"ann": hashed, "bob": hashed, "unset": b""}
        self.store = SimpleNamespace(enabled=True, revision=7, password_hash=self.hashes.get, subscribe=lambda _: None)
        self.without_permissions: set[str] = set()
        self.store.user_permissions = lambda name: SimpleNamespace(empty=name in self.without_permissions)
        self.proposals: list[tuple[log_pb2.LogIn, asyncio.Future[list[bytes]]]] = []
        self.bcrypts = 0
        self.work: list[tuple[Callable[[], None], Callable[[BaseException | None], None]]] = []
        self.authenticator = Authenticator(
            cast(AuthStore, self.store),
            tokens,
            scheduler=Scheduler(),
            propose=self.propose,
            linearizable=self.linearizable,
            passwords=PasswordChecker(lambda work, done: self.work.append((work, done)), threads, COST),
        )

    def linearizable(self) -> asyncio.Future[None]:
        done = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    def propose(self, operation: str, request: bytes, caller: Caller | None = None) -> asyncio.Future[list[bytes]]:
        self.proposals.append((log_pb2.LogIn.FromString(request), asyncio.get_running_loop().create_future()))
        return self.proposals[-1][1]

    def log_in(
        self, name: str, password: str, host: str = "", port: str = "", *, logged_in: bool = False
    ) -> asyncio.Task[str]:
        return asyncio.create_task(self.authenticator.log_in(name, password, Origin(host, port, logged_in)))

    async def run_bcrypt(self) -> None:
        """Finish the oldest job of the threads, if there is one."""
        await settle()
        if self.work:
            work, report = self.work.pop(0)
            work()
            self.bcrypts += 1
            report(None)
        await settle()

    def apply(self) -> None:
        proposals, self.proposals = self.proposals, []
        for request, future in proposals:
            try:
                future.set_result([b"", apply_login(cast(AuthStore, self.store), None, request, 1).encode()])
            except errors.AuthOldRevision as error:
                future.set_exception(error)

    async def outcomes(self, logins: list[asyncio.Task[str]]) -> list[bool]:
        """Work until these logins have ended, and return which have succeeded."""
        for _ in range(1000):
            await settle()
            if all(login.done() for login in logins):
                break
            if self.proposals:
                self.apply()
            else:
                await self.run_bcrypt()
        assert all(isinstance(login.exception(), errors.AuthFailed | None) for login in logins)
        return [login.exception() is None for login in logins]


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


def simple() -> SimpleTokens:
    return SimpleTokens(300.0, lambda: 0.0)


@pytest.mark.parametrize("name", ["ann", "unset", "nobody"])
async def test_every_login_checks_one_hash_of_the_same_cost_in_a_thread(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This includes the first login after a start.

    Guarantees: safe-logins.
    """
    world, check = TwoUsers(simple()), bcrypt.checkpw
    checked: list[bytes] = []

    def record(password: bytes, hashed: bytes) -> bool:
        checked.append(hashed[:7])
        return check(password, hashed)

    monkeypatch.setattr(bcrypt, "checkpw", record)
    assert await world.outcomes([world.log_in(name, "wrong")]) == [False]
    assert world.bcrypts == 1
    assert checked == [b"$2b$%02d$" % COST]


@pytest.mark.loop("virtual")
async def test_a_user_without_permissions_cannot_fill_the_log_with_logins() -> None:
    """Guarantees: limited-readers."""
    world = TwoUsers(simple())
    world.without_permissions = {"ann", "bob"}
    # An attacker's guess does not use up the allowance.
    assert await world.outcomes([world.log_in("ann", "wrong")]) == [False]
    assert all(await world.outcomes([world.log_in("ann", "right") for _ in range(module.NO_PERMISSION_LOGINS)]))
    with pytest.raises(Overloaded):
        await asyncio.wait_for(world.log_in("ann", "right"), 1)
    assert not world.proposals
    assert await world.outcomes([world.log_in("bob", "right")]) == [True]
    await asyncio.sleep(1.5 / module.NO_PERMISSION_LOGINS_PER_SECOND)
    assert await world.outcomes([world.log_in("ann", "right")]) == [True]
    world.without_permissions.clear()
    assert await world.outcomes([world.log_in("ann", "right")]) == [True]


@pytest.mark.slow
@pytest.mark.parametrize("threads", [1, 4])
@pytest.mark.loop("virtual")
async def test_a_storm_with_one_password_costs_one_bcrypt(threads: int) -> None:
    world = TwoUsers(simple(), threads)
    for _ in range(2):
        assert all(await world.outcomes([world.log_in("ann", "right", f"host {n}") for n in range(1000)]))
    assert world.bcrypts == 1


@pytest.mark.loop("virtual")
async def test_a_storm_with_one_outdated_password_costs_one_bcrypt() -> None:
    world = TwoUsers(simple())
    assert not any(await world.outcomes([world.log_in("ann", "outdated", f"host {n}") for n in range(100)]))
    assert world.bcrypts == 1


@pytest.mark.loop("virtual")
async def test_only_the_same_user_password_and_hash_are_remembered() -> None:
    world = TwoUsers(simple())
    attempts = [("ann", "right"), ("ann", "wrong"), ("ann", "wrong"), ("bob", "right"), ("an", "nright")]
    assert [await world.outcomes([world.log_in(*one)]) for one in attempts] == [
        [True],
        [False],
        [False],
        [True],
        [False],
    ]
    assert world.bcrypts == len(attempts)
    world.hashes["ann"] = passwords.decode_hash(passwords.hash_password("new", COST))
    del world.hashes["bob"]
    assert await world.outcomes([world.log_in("ann", "right"), world.log_in("bob", "right")]) == [False, False]


@pytest.mark.parametrize("stage", ["bcrypt", "log"])
@pytest.mark.parametrize("password_changes", [False, True])
@pytest.mark.loop("virtual")
async def test_a_login_is_checked_again_if_users_change_meanwhile(stage: str, password_changes: bool) -> None:
    world = TwoUsers(simple())
    login = world.log_in("ann", "right")
    await (settle() if stage == "bcrypt" else world.run_bcrypt())
    world.store.revision += 1
    if password_changes:
        world.hashes["ann"] = passwords.decode_hash(passwords.hash_password("new", COST))
    assert await world.outcomes([login]) == [not password_changes]
    assert world.bcrypts == 1 + password_changes


@pytest.mark.parametrize(
    "flood",
    [
        lambda n: (f"user {n}", "wrong", "other host", str(n)),
        lambda n: ("bob", f"wrong {n}", "host", str(n)),
        lambda n: ("ann", f"wrong {n}", "host", "other port"),
    ],
    ids=["host", "user", "connection"],
)
@pytest.mark.loop("virtual")
async def test_wrong_passwords_do_not_starve_other_logins(flood: Callable[[int], tuple[str, str, str, str]]) -> None:
    """Guarantees: safe-logins."""
    world = TwoUsers(simple())
    wrong = [world.log_in(*flood(n)) for n in range(100)]
    assert all(await world.outcomes([world.log_in("ann", "right", "host", str(n)) for n in range(100)]))
    assert sum(not login.cancel() and login.exception() is not None for login in wrong) <= 3


@pytest.mark.parametrize("remembered", [False, True])
@pytest.mark.loop("virtual")
async def test_guesses_from_the_same_address_do_not_delay_clients_with_a_token(
    remembered: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The attackers use a connection for each guess, and fill all places that their host may use."""
    monkeypatch.setattr(module, "MAX_WAITING_LOGINS", 400)
    world = TwoUsers(simple())
    if remembered:
        assert await world.outcomes([world.log_in("ann", "right")]) == [True]
    before = world.bcrypts
    wrong = [world.log_in("ann", f"wrong {n}", "proxy", str(n)) for n in range(200)]
    assert await world.outcomes([world.log_in("ann", "right", "proxy", "x", logged_in=True)]) == [True]
    assert world.bcrypts - before == (0 if remembered else 4)
    for login in wrong:
        assert login.cancel() or login.exception()


def test_only_a_valid_token_of_the_same_user_counts() -> None:
    known, signed = simple(), JwtTokens(method="HS256", private=KEY, public=KEY, ttl_seconds=300, now=lambda: 1000.0)
    known.assign("prefix.1", "ann")
    for authenticator, token in (
        (TwoUsers(known).authenticator, "prefix.1"),
        (TwoUsers(signed).authenticator, signed.sign("ann", 7)),
    ):
        assert authenticator.token_user({"token": token}) == "ann"
        assert authenticator.token_user({"token": "x" + token}) is None
        assert authenticator.token_user({}) is None


@pytest.mark.loop("virtual")
async def test_a_connection_gains_no_turns_by_inventing_users() -> None:
    world = TwoUsers(simple())
    for n in range(100):
        world.log_in(f"user {n}", "wrong", "host", "other port")
    assert await world.outcomes([world.log_in("ann", "right", "host", "port")]) == [True]
    assert world.bcrypts == 4, "the one that had started, one turn in each queue, and the valid login"


@pytest.mark.loop("virtual")
async def test_a_remembered_password_needs_no_turn() -> None:
    world = TwoUsers(simple())
    assert await world.outcomes([world.log_in("ann", "right")]) == [True]
    world.log_in("bob", "wrong")
    assert await world.outcomes([world.log_in("ann", "right")]) == [True]
    assert world.bcrypts == 1


@pytest.mark.loop("virtual")
async def test_abandoned_logins_cost_no_bcrypt() -> None:
    world = TwoUsers(simple())
    logins = [world.log_in("ann", f"wrong {n}") for n in range(100)]
    await settle()
    for login in logins:
        login.cancel()
    assert await world.outcomes([world.log_in("ann", "right")]) == [True]
    assert world.bcrypts == 2, "only the first one had started"


@pytest.mark.parametrize("logged_in", [False, True])
@pytest.mark.loop("virtual")
async def test_guesses_at_a_remembered_password_are_not_answered_without_bcrypt(logged_in: bool) -> None:
    """Guarantees: safe-logins."""
    world = TwoUsers(simple())
    assert await world.outcomes([world.log_in("ann", "right")]) == [True]
    guesses = [world.log_in("ann", guess, logged_in=logged_in) for guess in ("wrong 1", "nul\0", "wrong 2", "right")]
    await settle()
    assert isinstance(guesses.pop(1).exception(), errors.AuthFailed)
    assert not world.proposals
    assert await world.outcomes(guesses) == [False, False, True]
    assert world.bcrypts == 3


@pytest.mark.loop("virtual")
async def test_few_logins_of_a_storm_are_ahead_of_a_write() -> None:
    world = TwoUsers(simple())
    logins = [world.log_in("ann", "right") for _ in range(1000)]
    await world.run_bcrypt()
    assert len(world.proposals) == module.MAX_PROPOSED_LOGINS
    assert all(await world.outcomes(logins))


@pytest.mark.loop("virtual")
async def test_a_login_fails_if_its_password_changes_while_it_waits_for_a_signature() -> None:
    world = TwoUsers(JwtTokens(method="HS256", private=KEY, public=KEY, ttl_seconds=300, now=lambda: 1000.0))
    logins = [world.log_in("ann", "right") for _ in range(60)]
    await world.run_bcrypt()
    waiting = [login for login in logins if not login.done()]
    world.store.revision += 1
    world.hashes["ann"] = passwords.decode_hash(passwords.hash_password("new", COST))
    assert set(await world.outcomes(waiting)) == {False}


@pytest.mark.loop("virtual")
async def test_few_tokens_are_signed_in_one_iteration() -> None:
    world = TwoUsers(JwtTokens(method="HS256", private=KEY, public=KEY, ttl_seconds=300, now=lambda: 1000.0))
    logins = [world.log_in("ann", "right") for _ in range(200)]
    await world.run_bcrypt()
    assert not logins[-1].done()
    while (before := sum(login.done() for login in logins)) < len(logins):
        await asyncio.sleep(0)
        assert sum(login.done() for login in logins) - before <= SIGNATURES.cost // SIGNATURE_COST
    assert await world.authenticator.identify({"token": logins[-1].result()}) == Caller("ann", 7)


@pytest.mark.loop("virtual")
async def test_waiting_logins_are_limited_and_one_host_cannot_take_all_places(monkeypatch: pytest.MonkeyPatch) -> None:
    """Guarantees: safe-logins."""
    monkeypatch.setattr(module, "MAX_WAITING_LOGINS", 6)
    monkeypatch.setattr(module, "RESERVED_LOGINS", 2)
    world = TwoUsers(simple())
    for _ in range(2):
        logins = [world.log_in("ann", "wrong", host, str(port)) for port, host in enumerate("aaaabbbcc")]
        await settle()
        assert [login.done() for login in logins] == [False, False, False, True, False, False, True, False, True]
        assert all(isinstance(login.exception(), Overloaded) for login in logins if login.done())
        assert not any(await world.outcomes([login for login in logins if not login.done()]))


@pytest.mark.loop("virtual")
async def test_one_connection_cannot_take_all_places_of_its_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_WAITING_LOGINS", 100)
    world = TwoUsers(simple())
    wrong = [world.log_in("ann", f"wrong {n}", "proxy", "1") for n in range(100)]
    assert await world.outcomes([world.log_in("ann", "right", "proxy", "2")]) == [True]
    assert sum(not login.cancel() and isinstance(login.exception(), Overloaded) for login in wrong) == 75


async def test_a_login_fails_if_users_changed_before_it_is_applied() -> None:
    world = TwoUsers(simple())
    with pytest.raises(errors.AuthOldRevision):
        apply_login(cast(AuthStore, world.store), simple(), log_pb2.LogIn(name="ann", token_prefix="p", revision=6), 5)
    assert (
        apply_login(cast(AuthStore, world.store), simple(), log_pb2.LogIn(name="ann", token_prefix="p", revision=7), 5)
        == "p.5"
    )


async def test_a_token_with_a_future_revision_is_invalid() -> None:
    tokens = JwtTokens(method="HS256", private=KEY, public=KEY, ttl_seconds=300, now=lambda: 1000.0)
    world = TwoUsers(tokens)
    assert await world.authenticator.identify({"token": tokens.sign("ann", 7)}) == Caller("ann", 7)
    with pytest.raises(errors.InvalidAuthToken):
        await world.authenticator.identify({"token": tokens.sign("ann", 8)})
